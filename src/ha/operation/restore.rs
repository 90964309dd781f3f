//! The requests of a point-in-time restore. Its steps are in `rules::operation::restore`.

use super::{Action, Situation, is_in_service};
use crate::cluster::backup::{ArchiveMark, Target};
use crate::cluster::operation::{OperationKind, OperationState, Restore, RestoreStep, Second, abridged};
use crate::cluster::{Cluster, Member, Operation, PgState, slot_name};
use crate::config::backup::Policy;
use crate::config::settings::CrossSite;
use crate::ha::permanent_slots;
use crate::ha::refusal::RestoreRefusal;
use crate::types::Timeline;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq)]
pub struct RestoreRequest {
    pub target: Target,
    pub timeline: Option<Timeline>,
    pub backup: Option<String>,
    pub repository: Option<String>,
    pub member: Option<String>,
    pub is_confirmed: bool,
    pub needs_way_back: bool,
    pub commit_alone: bool,
    /// `None`: no primary is running.
    pub mark: Option<ArchiveMark>,
}

pub(super) fn plan(situation: &Situation<'_>, requested: &RestoreRequest) -> Result<Restore, RestoreRefusal> {
    let cluster = situation.cluster;
    if situation.is_citus {
        return Err(RestoreRefusal::Citus);
    }
    if situation.global.standby_cluster.is_some() {
        return Err(RestoreRefusal::StandbyCluster);
    }
    let policy = cluster.config.as_ref().and_then(|config| Policy::of_dynamic(&config.data, ""));
    if policy.is_none() || cluster.system_id().is_none() {
        return Err(RestoreRefusal::NoBackups);
    }
    if matches!(requested.target, Target::Time(time) if time > situation.now) {
        return Err(RestoreRefusal::Future(requested.target.to_string()));
    }
    if requested.needs_way_back && requested.mark.as_ref().is_some_and(|mark| !mark.is_archived) {
        return Err(RestoreRefusal::ArchiveBehind);
    }
    let member = choose_member(cluster, requested.member.as_deref(), None)?;
    Ok(Restore {
        target: requested.target.clone(),
        timeline: requested.timeline,
        backup: requested.backup.clone(),
        repository: requested.repository.clone(),
        second: choose_second(cluster, &member),
        member,
        step: RestoreStep::Recover,
        serial: 0,
        attempt: 0,
        is_confirmed: requested.is_confirmed,
        is_rollback: false,
        needs_way_back: requested.needs_way_back,
        marker: requested.mark.as_ref().map(|mark| mark.marker),
        way_back: None,
        plan: None,
        is_resolved: false,
        parcel: None,
        prepared: None,
        activity: String::new(),
        warnings: readers(cluster, requested.mark.as_ref()).into_iter().collect(),
    })
}

/// A standby in the leader's site is preferred. `last` has recovered before, and has less space or has failed.
fn choose_member(cluster: &Cluster, wanted: Option<&str>, last: Option<&str>) -> Result<String, RestoreRefusal> {
    let drawbacks = |member: &&Member| {
        let name = member.name.as_str();
        let lacks_repository = cluster.backup.as_ref().is_some_and(|state| state.problems.contains_key(name));
        let is_remote = member.data.site != cluster.status.current_site;
        let leads = cluster.leader_name() == Some(&member.name);
        (lacks_repository, is_remote, last == Some(name), !is_in_service(cluster, member), !member.is_running(), leads)
    };
    let is_allowed = |member: &&Member| !member.data.tags.nofailover() && wanted.is_none_or(|it| member.name == it);
    let best = cluster.members.iter().filter(is_allowed).min_by_key(drawbacks);
    best.map(|member| member.name.to_string()).ok_or(RestoreRefusal::NoMember)
}

/// A member that can confirm the commits of `first`. The leader's disk is used only if commits would otherwise wait.
fn choose_second(cluster: &Cluster, first: &str) -> Option<Second> {
    let (sites, needs_standby) = (cluster.global().0.synchronous_cross_site, cluster.needs_standby());
    let site = &cluster.member(first)?.data.site;
    let leads = |member: &Member| cluster.leader_name() == Some(&member.name);
    let is_allowed = |member: &&Member| {
        let name = member.name.as_str();
        let lacks_repository = cluster.backup.as_ref().is_some_and(|state| state.problems.contains_key(name));
        let may_confirm = member.data.tags.may_confirm() && !member.is_delayed() && !cluster.is_reporting(name);
        name != first && may_confirm && !lacks_repository && (needs_standby || !leads(member))
    };
    let drawbacks = |member: &&Member| {
        let is_excluded = sites.is_exclusive() && (member.data.site == *site) != (sites == CrossSite::LocalOnly);
        let is_being_copied = member.data.state == Some(PgState::CreatingReplica);
        (is_excluded, is_being_copied, leads(member), member.data.tags.nofailover(), !is_in_service(cluster, member))
    };
    let best = cluster.members.iter().filter(is_allowed).min_by_key(drawbacks)?;
    Some(Second::new(best.name.to_string()))
}

/// Names those who have read WAL that the restore discards.
fn readers(cluster: &Cluster, mark: Option<&ArchiveMark>) -> Option<String> {
    let is_member = |name: &str| {
        let is_retained = cluster.status.retain_slots.iter().flatten().any(|slot| slot == name);
        is_retained || cluster.members.iter().any(|it| it.name == name || slot_name(it.name.as_str()) == name)
    };
    let found = mark.iter().flat_map(|mark| &mark.readers).filter(|(_, name)| !is_member(name));
    let mut names: BTreeSet<String> = found.map(|(kind, name)| format!("{kind} {name}")).collect();
    let permanent = cluster.config.iter().flat_map(|config| permanent_slots::logical(&config.data));
    names.extend(permanent.map(|(name, _)| format!("logical slot {name}")));
    let list = Vec::from_iter(names).join(", ");
    let advice = "logical slots are removed, and subscribers and standby clusters must be created again";
    (!list.is_empty()).then(|| abridged(&format!("{advice}. This affects: {list}")))
}

pub(super) fn act(
    cluster: &Cluster,
    operation: &Operation,
    restore: &Restore,
    action: Action,
) -> Result<Operation, RestoreRefusal> {
    let mut next = restore.clone();
    let mut state = OperationState::Running;
    let can_be_undone = restore.can_be_undone();
    match action {
        Action::Confirm if restore.step == RestoreStep::Confirm => {
            next.is_confirmed = true;
            next.go_to(RestoreStep::Prepare);
        }
        Action::Rollback if can_be_undone && restore.is_rollback => return Err(RestoreRefusal::OtherStep),
        Action::Abort | Action::Rollback if can_be_undone => return Ok(operation.cancel_restore(None)),
        Action::Abort => return Err(RestoreRefusal::Started),
        Action::Rollback => {
            restore.way_back.ok_or(RestoreRefusal::NoWayBack)?;
            (next.member, next.is_rollback) = (choose_member(cluster, None, Some(&restore.member))?, true);
            next.second = choose_second(cluster, &next.member);
            next.recover_again();
        }
        Action::Finish if can_be_undone => return Err(RestoreRefusal::OtherStep),
        // In `Install` this would remove the recovered data, so it is accepted only after that step has failed.
        Action::Finish if restore.step != RestoreStep::Install || operation.error.is_some() => {
            state = OperationState::Done;
            next.go_to(RestoreStep::Wait);
        }
        _ => return Err(RestoreRefusal::OtherStep),
    }
    Ok(Operation { state, error: None, kind: OperationKind::Restore(Box::new(next)), ..operation.clone() })
}
