//! State that is carried from one cycle to the next.
//!
//! A part that several rules change has a module of its own here. Its fields are private, so its methods are all of its
//! transitions, and the head of the module explains them. Only a part that one or two files write has public fields.

/// Lets the tests of the rules start from any state, without the transitions that lead there.
#[cfg(test)]
macro_rules! open_to_tests {
    ($(#[$outer:meta])* pub struct $name:ident { $($(#[$inner:meta])* $field:ident: $type:ty),+ $(,)? }) => {
        $(#[$outer])*
        pub struct $name { $($(#[$inner])* pub(crate) $field: $type),+ }
    };
}

mod bootstrap;
mod callbacks;
mod candidacy;
mod delay;
mod demotion;
mod fault;
mod follow;
mod health;
mod jobs;
mod leader;
mod logical;
mod operation;
mod pause;
mod promotion;
mod race;
mod repair;
mod rewind;
mod slots;
mod start;
mod stop;
mod switchover;
mod sync;
mod takeover;
mod timeline;

pub use bootstrap::BootstrapMemory;
pub use callbacks::{CallbackMemory, StartEvent, StopEvent};
pub use candidacy::CandidacyMemory;
pub use delay::DelayMemory;
pub use demotion::{Archiving, DemoteMode, Demotion, DemotionMemory, StopJob};
pub use fault::{FaultMemory, Stall};
pub use follow::{ArchiveMemory, ArchiveStall, Attachment, Link};
pub use health::{HealthMemory, WalStall};
pub use jobs::JobMemory;
pub use leader::{FailsafeCaller, FailsafeMemory, LockMemory};
pub use logical::{Handover, LogicalMemory};
pub use operation::{OperationMemory, ReplayTrial, ServerClaim};
pub use pause::{PauseFence, PauseMemory};
pub use promotion::PromotionMemory;
pub use race::RaceMemory;
pub use repair::RepairMemory;
pub use rewind::{Divergence, Rewind, RewindState};
pub use slots::SlotMemory;
pub use start::StartMemory;
pub use stop::{LinkCheck, ProcessEnd, ScheduledRestart};
pub use switchover::SwitchoverMemory;
pub use sync::SyncMemory;
pub use takeover::{CatchUp, Evidence, Origin, RequiredWal, Stage, Takeover, TakeoverMemory};
pub use timeline::KnownTimeline;

use super::Outcome;
use crate::cluster::{Cluster, Member};
use crate::types::{Lsn, Mono};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The rules' state between cycles. It is part of the journal, whose keys `flatten` and `rename` keep stable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Memory {
    /// When this member's leader lease expires.
    pub lease_until: Option<Mono>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub lock: LockMemory,
    /// The last cluster state that had a leader.
    pub last_led: Option<Arc<Cluster>>,
    /// Members that have dropped out of `last_led` under a short lease, and when.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expired_members: Vec<(Member, Mono)>,
    pub scheduled_restart: Option<ScheduledRestart>,
    pub last_timeline: KnownTimeline,
    /// The last known local WAL position.
    pub position: Option<Lsn>,
    /// Divergence from the leader, and the checkpoint after a promotion.
    pub rewind: Rewind,
    pub demotion: DemotionMemory,
    #[serde(default, skip_serializing_if = "is_default")]
    pub switchover: SwitchoverMemory,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_check: Option<LinkCheck>,
    #[serde(default)]
    pub race: RaceMemory,
    #[serde(default, skip_serializing_if = "is_default")]
    pub takeover: TakeoverMemory,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attachment: Attachment,
    #[serde(default, skip_serializing_if = "is_default")]
    pub archive: ArchiveMemory,
    /// The progress of the agent's shutdown.
    pub process_end: Option<ProcessEnd>,
    pub sync: SyncMemory,
    #[serde(default)]
    pub failsafe: FailsafeMemory,
    #[serde(default, skip_serializing_if = "is_default")]
    pub operation: OperationMemory,
    /// At the last check, the DCS knew of the saved switch, and the cluster had the role that this switch gave it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub saw_switched_role: bool,
    #[serde(flatten)]
    pub jobs: JobMemory,
    #[serde(flatten)]
    pub bootstrap: BootstrapMemory,
    #[serde(flatten)]
    pub start: StartMemory,
    #[serde(flatten)]
    pub callbacks: CallbackMemory,
    #[serde(flatten)]
    pub pause: PauseMemory,
    #[serde(flatten)]
    pub health: HealthMemory,
    #[serde(flatten)]
    pub candidacy: CandidacyMemory,
    #[serde(flatten)]
    pub promotion: PromotionMemory,
    #[serde(flatten)]
    pub fault: FaultMemory,
    #[serde(flatten)]
    pub delay: DelayMemory,
    #[serde(flatten)]
    pub repair: RepairMemory,
    #[serde(flatten)]
    pub slots: SlotMemory,
    #[serde(rename = "logical_slots", default, skip_serializing_if = "is_default")]
    pub logical: LogicalMemory,
}

impl Memory {
    /// When the right to lead expires, whether it comes from the leader lock or from failsafe mode.
    #[must_use]
    pub fn leads_until(&self) -> Option<Mono> {
        self.lease_until.max(self.failsafe.until)
    }

    /// The right to lead as reported to the REST API and proxies: `None` as soon as a demotion starts. The recorded
    /// lease lasts longer, so that the fence does not act early.
    #[must_use]
    pub fn shown_lease(&self) -> Option<Mono> {
        self.leads_until().filter(|_| !self.demotion.is_under_way())
    }

    /// Until when failsafe mode is reported as active for this primary.
    #[must_use]
    pub fn shown_failsafe(&self) -> Option<Mono> {
        self.failsafe.until.filter(|_| !self.demotion.is_under_way())
    }

    /// Records the right to lead that an outcome gives, if any.
    pub fn note_right(&mut self, outcome: &Outcome) {
        match outcome.right_to_lead() {
            Some(until) if matches!(outcome, Outcome::Failsafe { .. }) => self.failsafe.until = Some(until),
            Some(until) => self.lease_until = Some(until),
            None => {}
        }
    }
}

/// For fields that the journal omits.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
