//! Parsing and serialization of a member key.

use super::json::{integer, object, position, text};
use super::{MemberData, MemberTags, Role};
use crate::config::python::truth;
use crate::types::Timeline;
use crate::types::conn_url::decode_lossy;
use serde_json::{Map, Value};

impl MemberData {
    /// Parses a member key. An invalid field is treated as absent, and a value that is not an object as empty. The
    /// legacy form `postgres://...?application_name=<api_url>` is also accepted.
    #[must_use]
    pub fn parse(value: &[u8]) -> Self {
        if value.starts_with(b"postgres") {
            return Self::parse_legacy(&String::from_utf8_lossy(value));
        }
        serde_json::from_slice(value).map(|fields| Self::from_fields(&fields)).unwrap_or_default()
    }

    fn parse_legacy(value: &str) -> Self {
        let (conn_url, query) = value.split_once('?').unwrap_or((value, ""));
        let (query, fragment) = query.split_once('#').map_or((query, None), |(q, f)| (q, Some(f)));
        let api_url = query.split('&').filter_map(|pair| pair.split_once('=')).find(|(k, _)| *k == "application_name");
        Self {
            conn_url: Some(fragment.map_or_else(|| conn_url.to_owned(), |f| format!("{conn_url}#{f}"))),
            api_url: api_url.map(|(_, url)| decode_lossy(&url.replace('+', " "))).filter(|url| !url.is_empty()),
            ..Self::default()
        }
    }

    fn from_fields(fields: &Map<String, Value>) -> Self {
        let get = |name: &str| fields.get(name);
        let lsn = |name: &str| position(get(name));
        Self {
            conn_url: text(get("conn_url")).or_else(|| url_from_kwargs(get("conn_kwargs"))),
            api_url: text(get("api_url")),
            state: typed(get("state")),
            role: typed::<Role>(get("role")),
            version: text(get("version")),
            proxy_url: text(get("proxy_url")),
            checkpoint_after_promote: get("checkpoint_after_promote").and_then(Value::as_bool),
            tags: MemberTags(get("tags").and_then(Value::as_object).cloned().unwrap_or_default()),
            pending_restart: get("pending_restart").is_some_and(truth).then_some(true),
            pending_restart_reason: typed(get("pending_restart_reason")),
            xlog_location: lsn("xlog_location"),
            replay_lsn: lsn("replay_lsn"),
            receive_lsn: lsn("receive_lsn"),
            replication_state: text(get("replication_state")),
            timeline: integer(get("timeline")).and_then(|n| u32::try_from(n).ok()).map(Timeline),
            scheduled_restart: typed(get("scheduled_restart")),
            pause: get("pause").is_some_and(truth).then_some(true),
            guard: typed(get("guard")),
            short_leases: get("short_leases").is_some_and(truth).then_some(true),
            replication_fault: typed(get("replication_fault")),
            copy_obstacle: typed(get("copy_obstacle")),
            site: text(get("site")),
            raft_address: text(get("raft_address")),
            reserves_timelines: get("reserves_timelines").is_some_and(truth).then_some(true),
            records_unfenced: get("records_unfenced").is_some_and(truth).then_some(true),
            ballot: typed(get("ballot")),
            archive: typed(get("archive")),
            logical_slots: typed(get("logical_slots")).unwrap_or_default(),
            delayed: get("delayed").is_some_and(truth).then_some(true),
            awaits_delay: get("awaits_delay").is_some_and(truth).then_some(true),
            delay_ended: get("delay_ended").is_some_and(truth).then_some(true),
        }
    }

    /// The value of the member key: compact JSON without absent fields. Tags are written unfiltered, so the caller
    /// passes [`MemberTags::published`].
    #[must_use]
    pub fn to_json(&self) -> String {
        object(self)
    }
}

fn typed<T: serde::de::DeserializeOwned>(value: Option<&Value>) -> Option<T> {
    value.and_then(|v| T::deserialize(v).ok())
}

/// Converts `conn_kwargs`, the form that describes the remote member of a standby cluster.
fn url_from_kwargs(value: Option<&Value>) -> Option<String> {
    let fields = value?.as_object()?;
    let host = text(fields.get("host"))?;
    let port = integer(fields.get("port")).unwrap_or(5432);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    Some(format!("postgresql://{host}:{port}"))
}

#[cfg(test)]
#[path = "member_json_tests.rs"]
mod tests;
