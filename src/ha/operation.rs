//! An operator's requests to begin, abort or continue an operation. Each gives the next record, or the reason why it is
//! refused. The members advance the record in `rules::operation`.

use super::membership::{plan_removal, plan_rotation};
use super::switch::{self, SwitchWish};
use crate::cluster::membership::Rotated;
use crate::cluster::operation::{
    Direction, OperationKind, OperationState, Participant, RemovalStep, RollingRestart, Switch, SwitchStep, Turn,
    Upgrade, UpgradeStep,
};
use crate::cluster::{Cluster, Member, Operation, PendingRestart, sync_list};
use crate::config::Global;
use crate::config::settings::SynchronousMode;
use crate::types::Wall;
use std::time::Duration;

/// The oldest versions to upgrade from and to. From 15 on, `pg_upgrade` keeps the OIDs of tablespaces.
const OLDEST_SOURCE: u32 = 13;
const OLDEST_TARGET: u32 = 15;
/// How many earlier upgrades the record names.
const KEPT_UPGRADES: usize = 8;
/// A standby cannot start with a lower value of these than its primary runs with.
const LIMITS: [&str; 5] = [
    "max_connections",
    "max_prepared_transactions",
    "max_locks_per_transaction",
    "max_worker_processes",
    "max_wal_senders",
];

/// What the operator asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum Wish {
    Restart { pending_only: bool, timeout: Option<Duration> },
    Upgrade { to: u32, check_only: bool, keep: Option<String> },
    Rotate(Rotated),
    Remove { member: String },
    Switch(SwitchWish),
}

impl Wish {
    /// The value of `kind` in the record.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Restart { .. } => "restart",
            Self::Upgrade { .. } => "upgrade",
            Self::Rotate(_) => "rotate",
            Self::Remove { .. } => "remove",
            Self::Switch(_) => "switch",
        }
    }
}

/// What the member that receives a request knows.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub cluster: &'a Cluster,
    pub global: &'a Global,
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
pub fn begin(situation: &Situation<'_>, wish: &Wish, id: String, requested_by: String) -> Result<Operation, String> {
    let Situation { cluster, global, .. } = *situation;
    if let Some(other) = cluster.running_operation() {
        return Err(format!("another operation is under way ({}); see patronictl operation", other.summary()));
    }
    if global.pause {
        return Err("the cluster is in maintenance mode; run patronictl resume first".to_owned());
    }
    if cluster.failover.as_ref().is_some_and(|key| !key.is_empty()) {
        return Err(
            "a switchover is scheduled or under way; wait for it, or cancel it with patronictl flush".to_owned()
        );
    }
    let leader = cluster.leader_member().ok_or("the cluster has no leader; see patronictl explain")?;
    // A rotation and a removal restart no server, and are needed when a member is broken.
    let restarts = matches!(wish, Wish::Restart { .. } | Wish::Upgrade { .. } | Wish::Switch(_));
    for member in cluster.members.iter().filter(|_| restarts) {
        let name = &member.name;
        if member.data.scheduled_restart.is_some() {
            return Err(format!("a restart of {name} is scheduled; cancel it with patronictl flush"));
        }
        if !is_in_service(cluster, member) {
            return Err(format!(
                "{name} is not running or not streaming; repair it, or stop its agent to leave it out"
            ));
        }
    }
    let kind = match wish {
        Wish::Restart { pending_only, timeout } => {
            let timeout = timeout.unwrap_or(global.primary_start_timeout.max(global.usual_ttl())).as_secs();
            let names: Vec<&str> = cluster.members.iter().map(|member| member.name.as_str()).collect();
            let pending = leader.data.pending_restart_reason.clone().unwrap_or_default();
            let (pending_only, turns) = (*pending_only, turns(cluster, &names, leader, &pending));
            OperationKind::Restart(RollingRestart {
                pending_only,
                timeout,
                turns,
                awaits_plan: true,
                done: 0,
                postmaster: None,
                position: None,
            })
        }
        Wish::Upgrade { to, check_only, keep } => {
            let plan = plan_upgrade(situation, leader, *to, keep.as_deref())?;
            OperationKind::Upgrade(Box::new(Upgrade { check_only: *check_only, ..plan }))
        }
        Wish::Rotate(what) => {
            OperationKind::Rotate(plan_rotation(cluster, global, cluster.require_enrolled()?, *what)?)
        }
        Wish::Remove { member } => {
            OperationKind::Remove(plan_removal(cluster, global, cluster.require_enrolled()?, member)?)
        }
        Wish::Switch(_) if situation.is_citus => {
            return Err("the groups of a Citus cluster cannot be switched together".to_owned());
        }
        Wish::Switch(wish) => {
            OperationKind::Switch(Box::new(switch::plan(cluster, global, &leader.name.to_string(), wish)?))
        }
    };
    let revision = cluster.operation.as_ref().and_then(|last| last.revision);
    let (started_at, state) = (situation.now, OperationState::Running);
    let mut earlier_upgrades: Vec<_> = cluster.operation.iter().flat_map(|last| last.upgrades()).collect();
    earlier_upgrades.drain(..earlier_upgrades.len().saturating_sub(KEPT_UPGRADES));
    Ok(Operation { revision, id, requested_by, started_at, state, error: None, earlier_upgrades, kind })
}

/// Whether a member's key shows that it leads, streams, or runs without streaming on purpose.
#[must_use]
pub fn is_in_service(cluster: &Cluster, member: &Member) -> bool {
    let streams = member.data.replication_state.as_deref() == Some("streaming");
    member.is_running() && (streams || member.data.tags.nostream() || cluster.leader_name() == Some(&member.name))
}

fn standbys<'c>(cluster: &'c Cluster, leader: &'c Member) -> impl Iterator<Item = &'c Member> {
    cluster.members.iter().filter(move |member| member.name != leader.name)
}

/// The standbys come first, the synchronous ones last among them. A limit that is lowered takes effect on a standby only
/// after the primary has restarted with it, which a switchover cannot achieve.
#[must_use]
pub fn turns(cluster: &Cluster, members: &[&str], leader: &Member, pending: &PendingRestart) -> Vec<Turn> {
    let turn = |member: &Member, in_place| Turn { member: member.name.to_string(), in_place };
    let names = members.iter().filter(|name| leader.name != **name);
    let mut others: Vec<Turn> = names.map(|name| Turn { member: (*name).to_owned(), in_place: false }).collect();
    others.sort_by_key(|turn| cluster.sync.matches(&turn.member, false));
    let pending = pending.iter().filter(|(name, _)| LIMITS.contains(&name.as_str()));
    let number = |text: &str| text.parse::<u64>().ok();
    let lowered: Vec<bool> = pending.map(|(_, value)| number(&value.new_value) < number(&value.old_value)).collect();
    match (lowered.contains(&true) && leader.is_primary(), lowered.contains(&false)) {
        (false, _) => [others, vec![turn(leader, false)]].concat(),
        (true, false) => [vec![turn(leader, true)], others].concat(),
        (true, true) => [others.clone(), vec![turn(leader, true)], others].concat(),
    }
}

fn plan_upgrade(situation: &Situation<'_>, leader: &Member, to: u32, keep: Option<&str>) -> Result<Upgrade, String> {
    let Situation { cluster, global, .. } = *situation;
    if situation.is_citus {
        return Err("a Citus cluster cannot be upgraded this way: its metadata must be saved and restored on all \
                    groups together. Follow Citus's upgrade procedure"
            .to_owned());
    }
    if global.standby_cluster.is_some() {
        return Err("a standby cluster cannot be upgraded: pg_upgrade needs a primary. Upgrade its source, then \
                    create the standby cluster again"
            .to_owned());
    }
    let from = situation.major.ok_or("this member has no data directory; send the request to the leader")?;
    if to <= from {
        return Err(format!("the cluster runs PostgreSQL {from}, so the new version must be {} or later", from + 1));
    }
    if from < OLDEST_SOURCE || to < OLDEST_TARGET {
        return Err(format!(
            "only upgrades from PostgreSQL {OLDEST_SOURCE} or later to {OLDEST_TARGET} or later are supported; \
             upgrade manually"
        ));
    }
    if let Some(member) = standbys(cluster, leader).find(|member| member.data.tags.nostream()) {
        return Err(format!("{} has the tag nostream; remove it, or stop its agent to leave it out", member.name));
    }
    let kept = kept(situation, leader, keep)?;
    let participant = |member: &Member| {
        let name = member.name.to_string();
        let warning = (Some(&name) == kept.as_ref()).then(|| cost_of_keeping(cluster, leader, &name)).flatten();
        (name, Participant { warnings: warning.into_iter().collect(), ..Participant::default() })
    };
    let members = cluster.members.iter().map(participant).collect();
    Ok(Upgrade {
        from,
        to,
        check_only: false,
        step: UpgradeStep::Check,
        direction: Direction::Forward,
        leader: leader.name.to_string(),
        kept,
        old_system_id: cluster.system_id().ok_or("the cluster is not initialized")?.to_string(),
        estimate: None,
        checkpoint: None,
        new: None,
        stopped_at: None,
        members,
    })
}

/// The standby that stays on the old version. By default it is one that neither commits nor other standbys depend on.
fn kept(situation: &Situation<'_>, leader: &Member, wanted: Option<&str>) -> Result<Option<String>, String> {
    let cluster = situation.cluster;
    let all: Vec<&Member> = standbys(cluster, leader).collect();
    if let Some(name) = wanted {
        return match all.iter().any(|member| member.name == name) {
            false => Err(format!("{name} is not a standby of this cluster")),
            true if !can_commit_without(situation, &all, name) => {
                Err(format!("{name} cannot stay on the old version, because commits need it as a synchronous standby"))
            }
            true => Ok(Some(name.to_owned())),
        };
    }
    let is_needed = |member: &Member| {
        let name = member.name.as_str();
        let is_upstream = all.iter().any(|other| other.data.tags.replicatefrom() == Some(name));
        (is_upstream, cluster.sync.matches(name, false), member.data.tags.nofailover())
    };
    let possible = all.iter().rev().filter(|member| can_commit_without(situation, &all, member.name.as_str()));
    let best = possible.min_by_key(|member| is_needed(member)).filter(|_| all.len() >= 2);
    Ok(best.map(|member| member.name.to_string()))
}

fn can_commit_without(situation: &Situation<'_>, standbys: &[&Member], name: &str) -> bool {
    let others = standbys.iter().filter(|other| other.name != name);
    if situation.global.synchronous_mode != SynchronousMode::Off {
        return others.filter(|other| !other.data.tags.nosync()).count() > 0;
    }
    let Ok(list) = sync_list::parse(situation.standby_names) else { return true };
    let is_listed = |name: &str| list.star || list.names.contains(name);
    !is_listed(name) || others.filter(|other| is_listed(other.name.as_str())).count() >= list.num
}

fn cost_of_keeping(cluster: &Cluster, leader: &Member, name: &str) -> Option<String> {
    let has_successor = standbys(cluster, leader).any(|other| other.name != name && !other.data.tags.nofailover());
    (!has_successor).then(|| "it stays on the old version, so no failover is possible until --finish".to_owned())
}

/// A request about the operation that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Abort,
    Finish,
    Rollback,
}

/// The record after a request.
///
/// # Errors
/// The reason for a refusal, with its remedy.
pub fn act(cluster: &Cluster, action: Action) -> Result<Operation, String> {
    let mut next = cluster.running_operation().ok_or("no operation is under way")?.clone();
    let summary = next.summary();
    match (&mut next.kind, action) {
        (OperationKind::Remove(removal), Action::Abort) if removal.step != RemovalStep::Switchover => {
            return Err("the removal can no longer be undone; wait for it, and let the host join again".to_owned());
        }
        (OperationKind::Restart(_) | OperationKind::Rotate(_) | OperationKind::Remove(_), Action::Abort) => {
            next.state = OperationState::Aborted
        }
        (OperationKind::Upgrade(upgrade), _) => next.state = act_on_upgrade(cluster, upgrade, action)?,
        (OperationKind::Switch(switch), Action::Abort) => next.state = abort_switch(cluster, switch)?,
        (OperationKind::Unknown, _) => return Err("a newer agent began this operation; ask such a member".to_owned()),
        _ => return Err(format!("no upgrade is under way, but a {summary}")),
    }
    Ok(next)
}

/// Once the source has stopped, only the target can decide to go back. The source then stays a standby cluster.
fn abort_switch(cluster: &Cluster, switch: &mut Switch) -> Result<OperationState, String> {
    use SwitchStep::{Follow, Promote, Stopped};
    let is_standby_cluster = cluster.config.as_ref().is_some_and(|config| config.data.contains_key("standby_cluster"));
    match switch.step {
        Stopped | Follow if !is_standby_cluster => Err("standby_cluster is being restored; try again".to_owned()),
        Stopped | Follow | Promote => Ok(OperationState::Aborted),
        _ => {
            switch.step = SwitchStep::Revert;
            Ok(OperationState::Running)
        }
    }
}

fn act_on_upgrade(cluster: &Cluster, upgrade: &mut Upgrade, action: Action) -> Result<OperationState, String> {
    use UpgradeStep::{Finalize, Finish, Follow, Revert, Rollback, Start, Wait};
    let is_new = upgrade.direction == Direction::Forward;
    match (action, upgrade.step) {
        (Action::Abort | Action::Rollback, step) if step.can_be_undone() => {
            (upgrade.step, upgrade.direction) = (Revert, Direction::Aborted);
        }
        // The members complete these steps even if the record has ended.
        (Action::Abort, Finish | Revert) => return Ok(OperationState::Aborted),
        // The primary is stopped only after the kept standby has started, and nothing is lost until that has the lock.
        (Action::Abort, Rollback) => upgrade.step = Follow,
        (Action::Abort, _) if is_new => {
            return Err("the new version has been started; use patronictl upgrade --finish or --rollback".to_owned());
        }
        (Action::Finish, Wait) => upgrade.step = Finish,
        (Action::Finish, Finalize) => {
            let text = "post_upgrade, the updates of extensions or vacuumdb had not finished; repeat them manually";
            upgrade.members.get_mut(&upgrade.leader).into_iter().for_each(|it| it.warnings.push(text.to_owned()));
            upgrade.step = Finish;
        }
        (Action::Rollback, Start | Follow | Finalize | Wait) if is_new => {
            let kept = upgrade.kept.as_deref().ok_or("no standby was kept on the old version; restore a backup")?;
            cluster.member(kept).ok_or(format!("the agent of {kept}, which has the old version, is not running"))?;
            upgrade.step = Rollback;
        }
        _ => return Err("the upgrade is at another step; wait for it with patronictl operation --wait".to_owned()),
    }
    Ok(OperationState::Running)
}

#[cfg(test)]
#[path = "operation_tests.rs"]
mod tests;
