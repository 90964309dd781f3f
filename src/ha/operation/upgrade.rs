//! The requests of a major upgrade. Its steps are in `rules::operation::upgrade`.

use super::{Action, Situation};
use crate::cluster::operation::{Direction, OperationState, Participant, Upgrade, UpgradeStep};
use crate::cluster::{Cluster, Member, sync_list};
use crate::config::settings::SynchronousMode;
use crate::ha::refusal::UpgradeRefusal;

/// The oldest versions to upgrade from and to. From 15 on, `pg_upgrade` keeps the OIDs of tablespaces.
const OLDEST_SOURCE: u32 = 13;
const OLDEST_TARGET: u32 = 15;
/// A standby with more WAL to replay is not up to date.
const NORMAL_BACKLOG: u64 = 16 << 20;

pub(super) fn plan(
    situation: &Situation<'_>,
    leader: &Member,
    to: u32,
    keep: Option<&str>,
) -> Result<Upgrade, UpgradeRefusal> {
    let Situation { cluster, global, .. } = *situation;
    if situation.is_citus {
        return Err(UpgradeRefusal::Citus);
    }
    if global.standby_cluster.is_some() {
        return Err(UpgradeRefusal::StandbyCluster);
    }
    let from = situation.major.ok_or(UpgradeRefusal::NoDataDirectory)?;
    if to <= from {
        return Err(UpgradeRefusal::NotNewer { from });
    }
    if from < OLDEST_SOURCE || to < OLDEST_TARGET {
        return Err(UpgradeRefusal::TooOld { from: OLDEST_SOURCE, to: OLDEST_TARGET });
    }
    if let Some(member) = standbys(cluster, leader).find(|member| member.data.tags.nostream()) {
        return Err(UpgradeRefusal::Nostream(member.name.to_string()));
    }
    let kept = kept(situation, leader, keep)?;
    let participant = |member: &Member| {
        let name = member.name.to_string();
        let warnings =
            if Some(&name) == kept.as_ref() { costs_of_keeping(cluster, leader, member) } else { Vec::new() };
        (name, Participant { warnings, ..Participant::default() })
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
        old_system_id: cluster.system_id().ok_or(UpgradeRefusal::NotInitialized)?.to_string(),
        estimate: None,
        parcel_estimate: None,
        checkpoint: None,
        new: None,
        stopped_at: None,
        members,
        failed_rollbacks: 0,
        gives_up_rollback: false,
    })
}

/// The standby that stays on the old version. By default it is one that may lead, and that neither commits nor other
/// standbys depend on.
fn kept(situation: &Situation<'_>, leader: &Member, wanted: Option<&str>) -> Result<Option<String>, UpgradeRefusal> {
    let cluster = situation.cluster;
    let all: Vec<&Member> = standbys(cluster, leader).collect();
    let is_fit = |member: &Member| !member.is_delayed() && !cluster.is_reporting(member.name.as_str());
    if let Some(name) = wanted {
        return match all.iter().find(|member| member.name == name) {
            None => Err(UpgradeRefusal::NotStandby(name.to_owned())),
            Some(member) if !is_fit(member) => Err(UpgradeRefusal::UnfitToKeep(name.to_owned())),
            Some(_) if !can_commit_without(situation, &all, name) => {
                Err(UpgradeRefusal::NeededForCommits(name.to_owned()))
            }
            Some(_) => Ok(Some(name.to_owned())),
        };
    }
    let drawbacks = |member: &Member| {
        let name = member.name.as_str();
        let is_upstream = all.iter().any(|other| other.data.tags.replicatefrom() == Some(name));
        // Both positions are from the same moment, which those of different members are not.
        let positions = member.data.receive_lsn.zip(member.data.replay_lsn);
        let is_behind = positions.is_some_and(|(received, replayed)| received.ahead_of(replayed) > NORMAL_BACKLOG);
        (is_upstream, member.data.tags.nofailover(), cluster.sync.matches(name, false), is_behind)
    };
    let fit = || all.iter().rev().filter(|member| is_fit(member));
    let possible = fit().filter(|member| can_commit_without(situation, &all, member.name.as_str()));
    let best = if fit().count() >= 2 { possible.min_by_key(|member| drawbacks(member)) } else { None };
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

fn costs_of_keeping(cluster: &Cluster, leader: &Member, kept: &Member) -> Vec<String> {
    let has_successor = standbys(cluster, leader).any(|other| other.name != kept.name && !other.data.tags.nofailover());
    let costs = [
        (!has_successor, "it stays on the old version, so no failover is possible until --finish"),
        (
            kept.data.tags.nofailover(),
            "it has the tag nofailover, but a rollback makes it the primary; --keep chooses another",
        ),
    ];
    costs.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

fn standbys<'c>(cluster: &'c Cluster, leader: &'c Member) -> impl Iterator<Item = &'c Member> {
    cluster.members.iter().filter(move |member| member.name != leader.name)
}

/// Whether the kept standby was lost after a rollback, before any member was copied from it.
pub(super) fn is_stranded(cluster: &Cluster, upgrade: &Upgrade) -> bool {
    upgrade.depends_on_kept() && cluster.is_unlocked()
}

pub(super) fn act(cluster: &Cluster, upgrade: &mut Upgrade, action: Action) -> Result<OperationState, UpgradeRefusal> {
    use UpgradeStep::{Finalize, Finish, Follow, Revert, Rollback, Start, Wait};
    let is_new = upgrade.direction == Direction::Forward;
    match (action, upgrade.step) {
        (Action::Abort | Action::Rollback, step) if step.can_be_undone() => {
            (upgrade.step, upgrade.direction) = (Revert, Direction::Aborted);
        }
        (Action::Abort, _) if is_stranded(cluster, upgrade) => upgrade.gives_up_rollback = true,
        // The members complete these steps even if the record has ended.
        (Action::Abort, Finish | Revert) => return Ok(OperationState::Aborted),
        // The primary is stopped only after the kept standby has started, and nothing is lost until that has the lock.
        (Action::Abort, Rollback) => upgrade.cancel_rollback(),
        (Action::Abort, _) if is_new => {
            return Err(UpgradeRefusal::Started);
        }
        (Action::Abort, _) => return Err(UpgradeRefusal::RolledBack),
        (Action::Finish, Wait) => upgrade.step = Finish,
        (Action::Finish, Finalize) => {
            let text =
                "post_upgrade, the updates of extensions, vacuumdb or REINDEX had not finished; repeat them manually";
            upgrade.members.get_mut(&upgrade.leader).into_iter().for_each(|it| it.warnings.push(text.to_owned()));
            upgrade.step = Finish;
        }
        (Action::Rollback, Start | Follow | Finalize | Wait) if is_new => {
            let kept = upgrade.kept.as_deref().ok_or(UpgradeRefusal::NoneKept)?;
            cluster.member(kept).ok_or(UpgradeRefusal::KeptIsAbsent(kept.to_owned()))?;
            upgrade.step = Rollback;
        }
        _ => return Err(UpgradeRefusal::OtherStep),
    }
    Ok(OperationState::Running)
}
