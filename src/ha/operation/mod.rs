//! An operator's requests to begin, abort or continue an operation. Each gives the next record, or the reason why it is
//! refused. The members advance the record in `rules::operation`.

mod restart;
mod restore;
pub mod switch;
#[cfg(test)]
mod tests;
mod upgrade;

pub use restart::turns;
pub use restore::RestoreRequest;

use super::membership::{plan_assignment, plan_removal, plan_rotation};
use super::refusal::{MembershipRefusal, Refusal, SwitchRefusal};
use crate::cluster::membership::Rotated;
use crate::cluster::operation::{
    Direction, OperationKind, OperationState, RemovalStep, Upgrade, UpgradeStep, WAITS_FOR_COPY,
};
use crate::cluster::purpose::PurposeChange;
use crate::cluster::{Cluster, Member, Operation};
use crate::config::DynamicConfig;
use crate::types::Wall;
use std::time::Duration;
use switch::SwitchRequest;

/// How many earlier upgrades the record names.
const KEPT_UPGRADES: usize = 8;

/// What the operator asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum OperationRequest {
    Restart { pending_only: bool, timeout: Option<Duration> },
    Upgrade { to: u32, check_only: bool, keep: Option<String> },
    Rotate(Rotated),
    Remove { member: String },
    Set { member: String, change: PurposeChange },
    Switch(SwitchRequest),
    Restore(Box<RestoreRequest>),
}

impl OperationRequest {
    /// The value of `kind` in the record.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Restart { .. } => "restart",
            Self::Upgrade { .. } => "upgrade",
            Self::Rotate(_) => "rotate",
            Self::Remove { .. } => "remove",
            Self::Set { .. } => "set",
            Self::Switch(_) => "switch",
            Self::Restore(_) => "restore",
        }
    }
}

/// What the member that receives a request knows.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub cluster: &'a Cluster,
    pub global: &'a DynamicConfig,
    /// The major version of its data directory.
    pub major: Option<u32>,
    pub is_citus: bool,
    /// `synchronous_standby_names` in its configuration.
    pub standby_names: &'a str,
    pub now: Wall,
}

/// The first record of an operation.
///
/// # Errors
/// The reason for a refusal, with its remedy.
pub fn begin(
    situation: &Situation<'_>,
    requested: &OperationRequest,
    id: String,
    requested_by: String,
) -> Result<Operation, Refusal> {
    let Situation { cluster, global, .. } = *situation;
    if let Some(other) = cluster.running_operation() {
        return Err(Refusal::Busy(other.summary()));
    }
    if global.pause {
        return Err(Refusal::Paused);
    }
    if cluster.failover.as_ref().is_some_and(|key| !key.is_empty()) {
        return Err(Refusal::SwitchoverPending);
    }
    let kind = plan(situation, requested)?;
    let last = cluster.operation.as_deref();
    let mut earlier_upgrades: Vec<_> = last.iter().flat_map(|last| last.upgrades()).collect();
    earlier_upgrades.drain(..earlier_upgrades.len().saturating_sub(KEPT_UPGRADES));
    let commit_alone = match requested {
        OperationRequest::Restore(requested) => requested.commit_alone,
        OperationRequest::Upgrade { .. } => false,
        _ => cluster.commits_alone(),
    };
    Ok(Operation {
        revision: last.and_then(|last| last.revision),
        id,
        requested_by,
        started_at: situation.now,
        state: OperationState::Running,
        error: None,
        earlier_upgrades,
        restores: last
            .map_or(0, |last| last.restores)
            .saturating_add(matches!(requested, OperationRequest::Restore(_)).into()),
        restored: cluster.restored().cloned(),
        commit_alone,
        kind,
    })
}

fn plan(situation: &Situation<'_>, requested: &OperationRequest) -> Result<OperationKind, Refusal> {
    let Situation { cluster, global, .. } = *situation;
    let leader = cluster.leader_member().ok_or(Refusal::NoLeader);
    if leader.is_err() && !matches!(requested, OperationRequest::Restore(_)) {
        return Err(Refusal::NoLeader);
    }
    // A rotation, a removal and a change of role restart no server, and are needed when a member is broken.
    if let OperationRequest::Restart { .. } | OperationRequest::Upgrade { .. } | OperationRequest::Switch(_) = requested
    {
        let is_restart = matches!(requested, OperationRequest::Restart { .. });
        for member in cluster.members.iter().filter(|member| !(is_restart && restart::leaves_out(cluster, member))) {
            if member.data.scheduled_restart.is_some() {
                return Err(Refusal::RestartScheduled(member.name.to_string()));
            }
            if !is_in_service(cluster, member) {
                return Err(Refusal::OutOfService(member.name.to_string()));
            }
        }
    }
    let enrolled = cluster.enrolled().ok_or(MembershipRefusal::NotEnrolled);
    Ok(match requested {
        OperationRequest::Restore(requested) => OperationKind::Restore(Box::new(restore::plan(situation, requested)?)),
        OperationRequest::Restart { pending_only, timeout } => {
            OperationKind::Restart(restart::plan(situation, leader?, *pending_only, *timeout))
        }
        OperationRequest::Upgrade { to, check_only, keep } => {
            let plan = upgrade::plan(situation, leader?, *to, keep.as_deref())?;
            OperationKind::Upgrade(Box::new(Upgrade { check_only: *check_only, ..plan }))
        }
        OperationRequest::Rotate(what) => OperationKind::Rotate(plan_rotation(cluster, global, enrolled?, *what)?),
        OperationRequest::Remove { member } => OperationKind::Remove(plan_removal(cluster, global, enrolled?, member)?),
        OperationRequest::Set { member, change } => {
            OperationKind::Set(plan_assignment(cluster, global, enrolled?, member, change)?)
        }
        OperationRequest::Switch(_) if situation.is_citus => {
            return Err(SwitchRefusal::Citus.into());
        }
        OperationRequest::Switch(requested) => {
            OperationKind::Switch(Box::new(switch::plan(cluster, global, &leader?.name.to_string(), requested)?))
        }
    })
}

/// Whether a member's key shows that it leads, streams, or runs without streaming on purpose.
#[must_use]
pub fn is_in_service(cluster: &Cluster, member: &Member) -> bool {
    let streams = member.data.replication_state.as_deref() == Some("streaming");
    let is_current =
        streams || member.data.tags.nostream() || member.awaits_delay() || cluster.leader_name() == Some(&member.name);
    member.is_running() && is_current
}

/// A request about the operation that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Abort,
    Confirm,
    Finish,
    Rollback,
    /// Also accepted after the operation has ended, because a copy can outlast it.
    CommitAlone,
}

/// The record after a request.
///
/// # Errors
/// The reason for a refusal, with its remedy.
pub fn act(cluster: &Cluster, action: Action) -> Result<Operation, Refusal> {
    if action == Action::CommitAlone {
        return commit_alone(cluster.operation.as_deref().ok_or(Refusal::Idle)?.clone());
    }
    let is_open = |last: &&Operation| {
        let aborts_stranded =
            action == Action::Abort && last.upgrade().is_some_and(|it| upgrade::is_stranded(cluster, it));
        last.is_running() || aborts_stranded
    };
    let mut next = cluster.operation.as_deref().filter(is_open).ok_or(Refusal::Idle)?.clone();
    // The operator decides again for each replacement of the data.
    next.commit_alone &= action != Action::Rollback;
    if let Some(restore) = next.restore() {
        return Ok(restore::act(cluster, &next, restore, action)?);
    }
    let summary = next.summary();
    match (&mut next.kind, action) {
        (OperationKind::Remove(removal), Action::Abort) if removal.step != RemovalStep::Switchover => {
            return Err(MembershipRefusal::Irreversible.into());
        }
        (
            OperationKind::Restart(_) | OperationKind::Rotate(_) | OperationKind::Remove(_) | OperationKind::Set(_),
            Action::Abort,
        ) => next.state = OperationState::Aborted,
        (OperationKind::Upgrade(upgrade), _) => next.state = upgrade::act(cluster, upgrade, action)?,
        (OperationKind::Switch(switch), Action::Abort) => next.state = switch::abort(cluster, switch)?,
        (OperationKind::Unknown, _) => return Err(Refusal::UnknownKind),
        _ => return Err(Refusal::OtherKind(summary)),
    }
    Ok(next)
}

/// The record with the operator's consent to commits without a standby.
///
/// # Errors
/// The operation does not replace the data of the standbys.
pub fn commit_alone(operation: Operation) -> Result<Operation, Refusal> {
    let restores = operation.restore().is_some_and(|restore| operation.is_running() || !restore.can_be_undone());
    let rolls_back =
        operation.upgrade().is_some_and(|it| it.step == UpgradeStep::Rollback || it.direction == Direction::RolledBack);
    if !restores && !rolls_back {
        return Err(Refusal::KeepsStandbys);
    }
    let mut next = Operation { commit_alone: true, ..operation };
    if let OperationKind::Restore(restore) = &mut next.kind {
        restore.warnings.retain(|text| text != WAITS_FOR_COPY);
    }
    Ok(next)
}
