//! The record of a switch between two clusters. Each cluster has one, and both have the same `id`.

use crate::types::{Lsn, SystemId, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Switch {
    pub side: Side,
    pub step: SwitchStep,
    pub other: OtherCluster,
    /// This cluster's leader at the beginning.
    pub leader: String,
    /// The permanent slot on the target that the source will stream from.
    pub slot: Option<String>,
    /// Target: `slot` was not configured before, so it is removed again if the switch is reverted.
    pub adds_slot: bool,
    /// The slot on the source that the target has streamed from.
    pub old_slot: Option<String>,
    /// Source: where its checkpoint began or ended. The target replays that far before it holds its clients.
    pub position: Option<Lsn>,
    pub stop: Option<StopPoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The cluster that has the primary at the beginning.
    Source,
    /// The source's standby cluster.
    Target,
}

/// docs/internals/stored-operations.md describes the steps of each side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchStep {
    Prepare,
    Checkpoint,
    Ready,
    Hold,
    Stop,
    Stopped,
    Promote,
    Follow,
    Revert,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OtherCluster {
    pub name: String,
    pub servers: Vec<RemoteServer>,
}

/// A member of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoteServer {
    pub host: String,
    pub port: u16,
    pub api_url: String,
}

/// The shutdown checkpoint of the source's primary, which is its last WAL record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopPoint {
    pub system_id: SystemId,
    pub timeline: Timeline,
    pub checkpoint: Lsn,
}

impl Switch {
    pub(super) fn title(&self) -> String {
        format!("switch {} {}", if self.side == Side::Source { "to" } else { "from" }, self.other.name)
    }

    pub(super) fn progress(&self) -> String {
        let other = &self.other.name;
        match (self.side, self.step) {
            (Side::Source, SwitchStep::Prepare) => format!("waiting for {other} to be ready"),
            (Side::Target, SwitchStep::Prepare) => "creating the replication slot".to_owned(),
            (_, SwitchStep::Checkpoint) => "running a checkpoint".to_owned(),
            (Side::Source, SwitchStep::Ready) => format!("waiting for {other} to catch up"),
            (Side::Target, SwitchStep::Ready) => format!("waiting for the checkpoint of {other}"),
            (_, SwitchStep::Hold) => format!("waiting for the shutdown checkpoint of {other}"),
            (_, SwitchStep::Stop) => "stopping the primary".to_owned(),
            (_, SwitchStep::Stopped) => format!("waiting for {other} to replay the shutdown checkpoint and promote"),
            (_, SwitchStep::Promote) => "promoting a member that has replayed the shutdown checkpoint".to_owned(),
            (_, SwitchStep::Follow) => format!("following {other}"),
            (_, SwitchStep::Revert) => "reverting".to_owned(),
        }
    }

    pub(super) fn holds_clients(&self) -> bool {
        use SwitchStep::{Follow, Hold, Promote, Stop, Stopped};
        matches!(self.step, Hold | Stop | Stopped | Promote | Follow)
    }

    /// The `standby_cluster` section that makes the source follow the target.
    #[must_use]
    pub fn section(&self) -> Value {
        let all = |part: fn(&RemoteServer) -> String| self.other.servers.iter().map(part).collect::<Vec<_>>();
        let mut section = json!({
            "host": all(|server| server.host.clone()).join(","),
            "port": all(|server| server.port.to_string()).join(","),
            "api_urls": all(|server| server.api_url.clone()),
        });
        if let Some((fields, slot)) = section.as_object_mut().zip(self.slot.as_ref()) {
            fields.insert("primary_slot_name".to_owned(), json!(slot));
        }
        section
    }
}
