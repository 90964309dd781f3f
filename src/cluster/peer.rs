//! A member's response to a GET on its `api_url`.

use super::{MemberId, MemberTags, Role, TimelineStart};
use crate::types::{Lsn, SystemId, Timeline, Wall};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// PostgreSQL's default `wal_block_size`.
pub const WAL_PAGE: u64 = 8192;

/// A member's response to a GET on its `api_url`, as used in the leader race.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub name: String,
    /// The member responded with JSON that has the required fields.
    pub reachable: bool,
    /// `Some(false)` on a primary.
    pub in_recovery: Option<bool>,
    /// The end of a standby's last complete record, or what it has received if it does not report that. 0 on a primary.
    pub position: Lsn,
    /// What a standby has received, if it has checked where its last complete record ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<Lsn>,
    /// The replayed position of a standby, or the written position of a primary.
    #[serde(default)]
    pub replayed: Lsn,
    pub timeline: Option<Timeline>,
    pub tags: MemberTags,
    pub watchdog_failed: bool,
    pub disk_full: bool,
    /// The test write to `pg_wal` that a stalled primary has requested does not complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_stalled: bool,
    /// The member has more WAL than its position shows.
    #[serde(default)]
    pub replays_own_wal: bool,
    /// `None` if absent or not recognized.
    pub role: Option<Role>,
    /// When the member responded, for display.
    pub at: Option<Wall>,
    /// The agent responded, whatever the state of its server.
    #[serde(default)]
    pub answered: bool,
    /// The newest timeline in the member's data directory, even if its server is stopped. 0 if it has no data; `None`
    /// if it is not reported.
    #[serde(default)]
    pub newest_timeline: Option<Timeline>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline_start: Option<TimelineStart>,
    /// The last lines of the history file of that timeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub switch_points: Vec<(Timeline, Lsn)>,
    /// The ballot for which the standby has detached, or 0. `None`: it cannot detach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ballot: Option<u64>,
    /// A former leader whose agent is down and whose server this member found writable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfenced_primary: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system_id: Option<SystemId>,
    /// The member's server runs, but did not respond to its agent in time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// A synchronous or quorum standby is connected to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sync_standby: bool,
    /// The start of the last WAL record of a primary that has shut down cleanly and has not been started again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_checkpoint: Option<Lsn>,
    /// The age of the member's last completed test write to `pg_wal`, from its start; `Duration::MAX` if none has
    /// completed. `None` if the member was not asked, or its agent has no such test.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_write_age: Option<Duration>,
}

impl PeerStatus {
    /// A member that could not be queried or did not respond.
    #[must_use]
    pub fn unreachable(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// The newest timeline that had a primary, according to this member's server or data directory. 0 if it has no
    /// data; `None` if it is unknown.
    #[must_use]
    pub fn highest_timeline(&self) -> Option<Timeline> {
        self.timeline.filter(|t| t.0 > 0).max(self.newest_timeline)
    }

    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.reachable && self.in_recovery == Some(false)
    }

    /// How far the standby certainly has complete records. Streaming stops inside a record only at a page boundary.
    #[must_use]
    pub fn proven_position(&self) -> Lsn {
        let may_be_inside_record = self.received.is_none() && self.position.0.is_multiple_of(WAL_PAGE);
        if may_be_inside_record { self.replayed } else { self.position }
    }

    /// [`Self::parse_in`] for any scope.
    #[must_use]
    pub fn parse(name: &str, body: &[u8], now: Wall) -> Option<Self> {
        Self::parse_in(None, name, body, now)
    }

    /// Parses the response. If it has no WAL position, the rules treat the member as unreachable. Returns `None` if the
    /// body is not a JSON object, or if another member has responded, whose vote and position prove nothing about this
    /// one. A primary counts under any name: it has no vote, and forbids a promotion.
    #[must_use]
    pub fn parse_in(scope: Option<&str>, name: &str, body: &[u8], now: Wall) -> Option<Self> {
        let Value::Object(response) = serde_json::from_slice(body).ok()? else { return None };
        let is_other_member = MemberId::of_status(&response).contradicts(&MemberId::new(name, scope));
        let status = Self::read(name, &response, now);
        (!is_other_member || status.is_primary()).then_some(status)
    }

    fn read(name: &str, response: &Map<String, Value>, now: Wall) -> Self {
        let filled = |key: &str| response.get(key).and_then(Value::as_object).filter(|o| !o.is_empty());
        let timeline = |key: &str| {
            let number = response.get(key).and_then(Value::as_u64);
            number.and_then(|t| u32::try_from(t).ok()).map(Timeline)
        };
        let newest_timeline = timeline("newest_timeline");
        let tags = MemberTags(response.get("tags").and_then(Value::as_object).cloned().unwrap_or_default());
        let role: Option<Role> = typed(response, "role");
        let system_id = response.get("database_system_identifier").and_then(Value::as_str).and_then(SystemId::parse);
        // Agents before 4.1 call it `xlog`, which may be empty.
        let Some(wal) = filled("wal").or_else(|| response.get("xlog").and_then(Value::as_object)) else {
            return Self {
                answered: true,
                newest_timeline,
                role,
                system_id,
                tags,
                at: Some(now),
                is_busy: response.get("state").and_then(Value::as_str) == Some("unknown"),
                shutdown_checkpoint: typed(response, "shutdown_checkpoint"),
                ..Self::unreachable(name)
            };
        };
        let in_recovery = !(position(wal, "location") > Lsn(0) || role == Some(Role::Primary));
        let standby = position(wal, "received_location").max(position(wal, "replayed_location"));
        let complete: Option<Lsn> = typed(response, "complete_location");
        let mut senders = response.get("replication").and_then(Value::as_array).into_iter().flatten();
        let flag = |key: &str| response.get(key).and_then(Value::as_bool).unwrap_or(false);
        Self {
            name: name.to_owned(),
            reachable: true,
            in_recovery: Some(in_recovery),
            position: if in_recovery { complete.unwrap_or(standby) } else { Lsn(0) },
            received: complete.map(|_| standby),
            replayed: position(wal, if in_recovery { "replayed_location" } else { "location" }),
            timeline: timeline("timeline"),
            tags,
            watchdog_failed: flag("watchdog_failed"),
            disk_full: flag("disk_full"),
            disk_stalled: flag("disk_stalled"),
            replays_own_wal: flag("replays_own_wal"),
            role,
            at: Some(now),
            answered: true,
            newest_timeline,
            timeline_start: typed(response, "timeline_start"),
            switch_points: typed(response, "switch_points").unwrap_or_default(),
            ballot: typed(response, "ballot"),
            unfenced_primary: response.get("unfenced_primary").and_then(Value::as_str).map(str::to_owned),
            site: response.get("site").and_then(Value::as_str).map(str::to_owned),
            system_id,
            is_busy: false,
            has_sync_standby: senders.any(|row| row.get("sync_state").is_some_and(|it| it == "sync" || it == "quorum")),
            shutdown_checkpoint: None,
            disk_write_age: response.get("disk_write_age").map(|age| seconds(age).unwrap_or(Duration::MAX)),
        }
    }
}

fn seconds(value: &Value) -> Option<Duration> {
    Duration::try_from_secs_f64(value.as_f64()?).ok()
}

fn position(wal: &Map<String, Value>, key: &str) -> Lsn {
    Lsn(wal.get(key).and_then(Value::as_u64).unwrap_or(0))
}

fn typed<T: serde::de::DeserializeOwned>(response: &Map<String, Value>, key: &str) -> Option<T> {
    T::deserialize(response.get(key)?).ok()
}
