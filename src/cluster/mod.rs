//! The cluster state in the DCS: immutable values, their JSON and the key layout. No I/O.
//!
//! Parsers are lenient. As in Patroni, an invalid value is treated as absent.

#[cfg(test)]
mod arbitrary;
pub mod archive;
pub mod archive_gaps;
pub mod backup;
mod conn_url;
pub mod defaults;
mod dynamic;
mod failover;
mod guard;
mod history;
pub mod json;
mod json_text;
mod keys;
mod lineage;
mod load;
pub mod local_slots;
mod logical_slots;
pub mod logins;
mod member;
mod member_id;
mod member_json;
pub mod membership;
mod name_set;
mod node;
pub mod operation;
mod peer;
pub mod purpose;
mod queries;
mod schedule;
mod sites;
mod slot;
mod slot_kind;
mod slot_name;
mod status;
mod strict;
mod sync;
pub mod sync_list;
mod tags;
mod timeline;
mod upgrade_files;
mod view;

pub use conn_url::conn_kwargs;
pub use dynamic::Modes;
pub use failover::{Failover, NewerCommits, SwitchoverState};
pub use guard::GuardState;
pub use history::{History, HistoryLine};
pub use json::compact as compact_json;
pub use json_text::json_text;
pub use keys::Keys;
pub use lineage::{Branch, Fork, Lineage, SenderWal, TimelineOrigin, WalEnd, WalPosition};
pub use load::{Groups, NamedCluster, RawKey, clusters_from_keys, groups_from_keys};
pub use logical_slots::{
    CopyState, LogicalPlan, LogicalSlot, SlotCopies, SlotDefinition, SlotEntry, SlotRecord, SlotState,
};
pub use member::{
    CopyObstacle, Member, MemberData, MemberTags, PendingRestart, PendingRestartValue, PgState, ReplicationFault, Role,
    ScheduledRestartData,
};
pub use member_id::MemberId;
pub use name_set::NameSet;
pub use node::{
    ArchiveAccess, CallbackEvent, CommitWait, ControlData, ControlState, DataDir, NodeStatus, Postmaster,
    ProcessStarts, Readiness, ReplicationConnection, ServerFacts, StopMode, SyncNames, TimelineStart, Unfinished,
    Upstream, WalFlush, WalReceiver,
};
pub use operation::{Milestone, Operation};
pub use peer::{PeerStatus, WAL_PAGE};
pub use schedule::ScheduleTime;
pub use slot::{SlotCopy, SlotPlan, SlotProof, SlotReport, WantedSlot};
pub use slot_kind::SlotKind;
pub use slot_name::{is_table_sync_slot, slot_name};
pub use status::{Confirmed, Status};
pub use strict::STRICT_FROM;
pub use sync::SyncState;
pub use timeline::{PublishedTimeline, TimelineState, UnfencedServer};
pub use upgrade_files::{RestoreDirectory, SavedRestore, SavedSwitch, SavedUpgrade, UpgradeFiles};
pub use view::{ClusterView, MemberView, Position, Positions, ScheduledSwitchover, host_and_port};

use crate::types::{Lsn, MemberName, SystemId, Timeline};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A version of one key, for compare-and-swap (etcd3: `mod_revision`). Only the DCS back end interprets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revision(pub u64);

/// The holder of the leader lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Leader {
    /// The member's name, which is the value of the key.
    pub name: MemberName,
    /// Whether the lock is attached to this agent's current session or lease.
    pub own_session: bool,
    /// Version of the `leader` key.
    pub revision: Revision,
}

/// The dynamic configuration, stored under `config`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// Version of the `config` key.
    pub revision: Revision,
    /// The JSON object with its keys in their original order; empty if the value is not an object. Shared between
    /// successive reads.
    pub data: Arc<serde_json::Map<String, serde_json::Value>>,
}

/// One read of all keys of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// `initialize`: absent, empty during bootstrap, or the system identifier.
    pub initialize: Option<String>,
    pub config: Option<ClusterConfig>,
    pub leader: Option<Leader>,
    /// `status` (or the legacy `optime/leader`).
    pub status: Status,
    /// `members/*`, sorted by name.
    pub members: Vec<Member>,
    /// `failover`. Present whenever the key exists, even if it holds no request.
    pub failover: Option<Failover>,
    /// `sync`; empty when the key is absent.
    pub sync: SyncState,
    /// `history`. It grows with every failover, so successive reads share it.
    pub history: Option<Arc<History>>,
    /// `timeline`; empty when the key is absent.
    #[serde(default)]
    pub timeline_state: TimelineState,
    /// `failsafe`: the API URL of each member, if the value is an object.
    pub failsafe: Option<indexmap::IndexMap<String, String>>,
    /// `operation`: the current or the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Arc<Operation>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Arc<membership::Membership>>,
    /// The rules need only `has_backup`, so the journal omits it.
    #[serde(skip)]
    pub backup: Option<Arc<backup::BackupState>>,
    /// Backups are enabled, and `backup` lists one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_backup: bool,
    /// Neither the journal nor GET /state may have the digests.
    #[serde(skip)]
    pub logins: Option<Arc<logins::Logins>>,
}

impl Cluster {
    /// The hosts of the servers. With a `membership` key, also those that are down.
    #[must_use]
    pub fn server_hosts(&self) -> std::collections::BTreeSet<String> {
        let enrolled =
            self.enrolled().into_iter().flat_map(|it| it.servers().map(|(_, server)| server.address.clone()));
        let running = self.members.iter().filter_map(|member| host_and_port(member.data.conn_url.as_deref()?).0);
        enrolled.chain(running).collect()
    }

    /// The `membership` key, if it is valid.
    #[must_use]
    pub fn enrolled(&self) -> Option<&membership::Membership> {
        self.membership.as_deref().filter(|membership| !membership.id.is_empty())
    }

    /// Like [`Cluster::enrolled`].
    ///
    /// # Errors
    /// A message for the operator.
    pub fn require_enrolled(&self) -> Result<&membership::Membership, &'static str> {
        self.enrolled().ok_or("this needs a cluster that `patroni init` created")
    }

    /// Whether the leader lock is free.
    #[must_use]
    pub fn is_unlocked(&self) -> bool {
        self.leader.as_ref().is_none_or(|l| l.name.as_str().is_empty())
    }

    /// The name of the lock holder.
    #[must_use]
    pub fn leader_name(&self) -> Option<&MemberName> {
        self.leader.as_ref().map(|l| &l.name).filter(|n| !n.as_str().is_empty())
    }

    #[must_use]
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|m| m.name.as_str() == name)
    }

    /// The member that holds the lock, if its key exists.
    #[must_use]
    pub fn leader_member(&self) -> Option<&Member> {
        self.leader_name().and_then(|n| self.member(n.as_str()))
    }

    /// `initialize`, if it is a valid system identifier.
    #[must_use]
    pub fn system_id(&self) -> Option<SystemId> {
        self.initialize.as_deref().and_then(SystemId::parse)
    }

    /// The timeline that the cluster is on; 0 if it is unknown.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        self.lineage().timeline()
    }

    /// The operation that is under way.
    #[must_use]
    pub fn running_operation(&self) -> Option<&Operation> {
        self.operation.as_deref().filter(|operation| operation.is_running())
    }

    /// The generation of the data that the last restore has begun.
    #[must_use]
    pub fn restored(&self) -> Option<&operation::Restored> {
        self.operation.as_ref()?.restored.as_ref().filter(|it| self.initialize.as_ref() == Some(&it.system_id))
    }

    /// The old major version, if an upgrade keeps this member stopped on it.
    #[must_use]
    pub fn kept_version(&self, member: &str) -> Option<u32> {
        self.running_operation()?.upgrade().filter(|upgrade| upgrade.keeps(member)).map(|upgrade| upgrade.from)
    }

    /// The last position that the leader published.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        self.status.optime.unwrap_or_default()
    }
}
