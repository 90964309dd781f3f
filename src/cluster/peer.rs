//! Parses a member's response to a GET on its `api_url`.

use super::{MemberTags, PeerStatus, Role};
use crate::types::{Lsn, Timeline, Wall};
use serde_json::{Map, Value};

impl PeerStatus {
    /// Parses the response. If it has no WAL position, the rules treat the member as unreachable. Returns `None` if the
    /// body is not a JSON object.
    #[must_use]
    pub fn parse(name: &str, body: &[u8], now: Wall) -> Option<Self> {
        let Value::Object(answer) = serde_json::from_slice(body).ok()? else { return None };
        let filled = |key: &str| answer.get(key).and_then(Value::as_object).filter(|o| !o.is_empty());
        let timeline = |key: &str| {
            let number = answer.get(key).and_then(Value::as_u64);
            number.and_then(|t| u32::try_from(t).ok()).map(Timeline)
        };
        let newest_timeline = timeline("newest_timeline");
        let tags = MemberTags(answer.get("tags").and_then(Value::as_object).cloned().unwrap_or_default());
        // Agents before 4.1 call it `xlog`, which may be empty.
        let Some(wal) = filled("wal").or_else(|| answer.get("xlog").and_then(Value::as_object)) else {
            return Some(Self { answered: true, newest_timeline, tags, at: Some(now), ..Self::unreachable(name) });
        };
        let role = answer.get("role").and_then(|r| serde_json::from_value::<Role>(r.clone()).ok());
        let in_recovery = !(position(wal, "location") > Lsn(0) || role == Some(Role::Primary));
        let standby = position(wal, "received_location").max(position(wal, "replayed_location"));
        let says = |key: &str| answer.get(key).and_then(Value::as_bool).unwrap_or(false);
        Some(Self {
            name: name.to_owned(),
            reachable: true,
            in_recovery: Some(in_recovery),
            position: if in_recovery { standby } else { Lsn(0) },
            replayed: position(wal, if in_recovery { "replayed_location" } else { "location" }),
            timeline: timeline("timeline"),
            tags,
            watchdog_failed: says("watchdog_failed"),
            disk_full: says("disk_full"),
            replays_own_wal: says("replays_own_wal"),
            role,
            at: Some(now),
            answered: true,
            newest_timeline,
            timeline_start: answer.get("timeline_start").and_then(|start| serde_json::from_value(start.clone()).ok()),
            unfenced_primary: answer.get("unfenced_primary").and_then(Value::as_str).map(str::to_owned),
            site: answer.get("site").and_then(Value::as_str).map(str::to_owned),
        })
    }
}

fn position(wal: &Map<String, Value>, key: &str) -> Lsn {
    Lsn(wal.get(key).and_then(Value::as_u64).unwrap_or(0))
}
