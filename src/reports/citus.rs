//! Events exchanged between the members of a Citus cluster, and the rows of `pg_dist_node`.

use crate::cluster::json;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Upper limit on how long an event may block clients.
const LONGEST: Duration = Duration::from_secs(3600);

/// The stage of a primary change in a worker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerChange {
    /// The primary will be shut down.
    BeforeDemote,
    /// A standby will be promoted.
    BeforePromote,
    /// There is a primary that accepts writes.
    AfterPromote,
}

impl WorkerChange {
    const ALL: [Self; 3] = [Self::BeforeDemote, Self::BeforePromote, Self::AfterPromote];

    /// The `type` field of the event.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BeforeDemote => "before_demote",
            Self::BeforePromote => "before_promote",
            Self::AfterPromote => "after_promote",
        }
    }
}

/// Sent by the leader of a worker group to the leader of the coordinator (`POST /citus`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerEvent {
    pub change: WorkerChange,
    pub group: u32,
    /// The sender.
    pub leader: String,
    /// How long clients may be blocked.
    pub timeout: Duration,
    /// After this time, statements that block the change are cancelled.
    pub cooldown: Duration,
}

impl WorkerEvent {
    /// Parses the request body.
    ///
    /// # Errors
    /// The name of the field that is missing or invalid.
    pub fn parse(body: &Map<String, Value>) -> Result<Self, &'static str> {
        let seconds = |key: &'static str| {
            let number = body.get(key).and_then(Value::as_f64).filter(|n| n.is_finite() && *n >= 0.0);
            number.map(|n| Duration::from_secs_f64(n.min(LONGEST.as_secs_f64()))).ok_or(key)
        };
        let change = body.get("type").and_then(Value::as_str);
        Ok(Self {
            change: WorkerChange::ALL.into_iter().find(|known| Some(known.as_str()) == change).ok_or("type")?,
            group: json::integer(body.get("group")).and_then(|n| u32::try_from(n).ok()).ok_or("group")?,
            leader: json::text(body.get("leader")).ok_or("leader")?,
            timeout: seconds("timeout")?,
            cooldown: seconds("cooldown")?,
        })
    }

    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "type": self.change.as_str(),
            "group": self.group,
            "leader": self.leader,
            "timeout": self.timeout.as_secs(),
            "cooldown": self.cooldown.as_secs(),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeAddress {
    pub host: String,
    pub port: u16,
}

impl NodeAddress {
    /// An unreachable address. Writing it to a primary's row blocks clients: their statements wait until the
    /// transaction that wrote it ends.
    #[must_use]
    pub fn suspended(&self) -> Self {
        Self { host: format!("{}-demoted", self.host), port: self.port }
    }
}

/// A row of `pg_dist_node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    /// `nodeid`
    pub id: i32,
    /// `groupid`
    pub group: u32,
    /// `nodename` and `nodeport`
    pub address: NodeAddress,
    /// `noderole` is "primary".
    pub is_primary: bool,
    /// The node's metadata is in sync. Nodes cannot be added or removed while any node is out of sync.
    pub is_synced: bool,
}

/// A change of `pg_dist_node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeStep {
    /// Changes the address of the row with this id. For a primary, it waits for statements that use the node.
    Update(i32, NodeAddress),
    /// Adds a node to a group.
    Add(u32, NodeAddress, bool),
    Remove(NodeAddress),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: Value) -> Result<WorkerEvent, &'static str> {
        WorkerEvent::parse(body.as_object().unwrap())
    }

    #[test]
    fn events_are_read_and_written_as_patroni_does() {
        let body = json!({"type": "before_demote", "group": 1, "leader": "b", "timeout": 30, "cooldown": 10});
        let event = parse(body.clone()).unwrap();
        assert_eq!((event.change, event.timeout), (WorkerChange::BeforeDemote, Duration::from_secs(30)));
        assert_eq!(event.to_json(), body);
        let changed = |key: &str, value: Value| {
            let mut body = body.clone();
            body[key] = value;
            parse(body)
        };
        for (key, value) in [
            ("type", json!("x")),
            ("group", json!(-1)),
            ("leader", json!("")),
            ("timeout", json!("soon")),
            ("cooldown", json!(-1)),
        ] {
            assert_eq!(changed(key, value), Err(key));
        }
        assert_eq!(changed("timeout", json!(1e300)).unwrap().timeout, LONGEST);
    }
}
