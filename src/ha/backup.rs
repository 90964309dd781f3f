//! When backups and verifications run, and on which member. The backup manager carries this out, outside the HA cycle.

use super::operation::is_in_service;
use crate::cluster::backup::{Backup, BackupState, Catalog, Job, Request, Run, Window};
use crate::cluster::operation::{OperationKind, RestoreStep, UpgradeStep};
use crate::cluster::{Cluster, Member};
use crate::config::backup::{Policy, keep_secrets_ids};
use crate::types::{Lsn, Timeline, Wall};
use std::time::Duration;

/// The pause after a failed backup, and after a failed verification.
const BACKUP_RETRY: Duration = Duration::from_mins(5);
const VERIFY_RETRY: Duration = Duration::from_hours(6);
/// A later time than this in the future was written under a wrong clock.
const MAX_SKEW: i64 = 600;

#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub cluster: &'a Cluster,
    pub state: &'a BackupState,
    pub policy: &'a Policy,
    /// The repository with this state and this policy. `None`: the first.
    pub repository: Option<&'a str>,
    pub me: &'a str,
    /// For how long this member has been a primary with the leader lock.
    pub leads_for: Option<Duration>,
    pub ttl: Duration,
    /// The ID of the run that this agent is working on.
    pub running: Option<&'a str>,
    pub now: Wall,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    Claim(Run),
    Start(Run),
    /// Stop the local run.
    Cancel,
    /// Remove the claim. A request stays.
    Release,
    Refuse(Request, String),
}

#[must_use]
pub fn next(situation: &Situation<'_>) -> Option<Next> {
    let Situation { cluster, state, me, leads_for, .. } = *situation;
    let may_run = |job| job == Job::Verify || leads_for.is_some();
    let is_possible = |run: &Run| run.member == me && may_run(run.job);
    match (situation.running, &state.run) {
        (Some(id), Some(run)) if run.id == id && is_possible(run) && !must_yield(situation, run) => None,
        (Some(_), _) => Some(Next::Cancel),
        (None, Some(run)) if is_possible(run) => (!must_yield(situation, run)).then(|| Next::Start(run.clone())),
        (None, Some(run)) if run.member == me => Some(Next::Release),
        (None, Some(run)) => {
            // A former leader ends its backup when it loses the lock.
            let is_orphaned = run.job != Job::Verify || cluster.member(&run.member).is_none();
            (is_orphaned && leads_for? >= situation.ttl).then_some(Next::Release)
        }
        (None, None) => leads_for.and_then(|_| claim(situation)),
    }
}

/// pgBackRest takes one backup of a server at a time, and each verification needs space for a copy. So a run is
/// interrupted by one of its kind for an earlier repository, and continues afterwards. A slow repository then never
/// delays the first.
fn must_yield(situation: &Situation<'_>, run: &Run) -> bool {
    let (Some(own), Some(all), Some(config)) =
        (situation.repository, &situation.cluster.backup, &situation.cluster.config)
    else {
        return false;
    };
    let earlier = Policy::names(&config.data).into_iter().filter(|name| *name < own);
    let states = earlier.filter_map(|name| all.repositories.get(name)).chain([&**all]);
    states.flat_map(|state| &state.run).any(|other| (other.job == Job::Verify) == (run.job == Job::Verify))
}

fn claim(situation: &Situation<'_>) -> Option<Next> {
    let Situation { cluster, state, me, now, .. } = *situation;
    if let Some(reason) = state.problems.get(me).cloned().or_else(|| blocking_operation(cluster)) {
        return Some(Next::Refuse(state.request.clone()?, reason));
    }
    if !state.ready.contains(me) {
        return None;
    }
    let catalog = state.catalog.as_ref().filter(|catalog| is_current(cluster, situation.policy, catalog))?;
    let mut request = match &state.request {
        Some(request) => request.clone(),
        None => Request::new(format!("{me} {}", now.as_millisecond()), due(situation, catalog)?),
    };
    // A differential backup would share the damaged files of its full one.
    if request.job == Job::Diff && (lacks_base(cluster, catalog) || is_in_doubt(state, catalog)) {
        request.job = Job::Full;
    }
    let can_verify = |member: &&Member| {
        member.name != me && is_in_service(cluster, member) && state.ready.contains(member.name.as_str())
    };
    let standby = if request.job == Job::Verify { cluster.members.iter().rfind(can_verify) } else { None };
    let member = standby.map_or(me, |member| member.name.as_str()).to_owned();
    Some(Next::Claim(Run::new(request, member)))
}

/// Whether the catalog describes this repository and this generation of the data.
#[must_use]
pub fn is_current(cluster: &Cluster, policy: &Policy, catalog: &Catalog) -> bool {
    let follows_restore = cluster.restored().is_none_or(|restored| catalog.timeline >= restored.timeline);
    catalog.place == policy.place() && cluster.initialize.as_ref() == Some(&catalog.system_id) && follows_restore
}

/// Keeps each repository's `secrets_id` in a new dynamic configuration, for every writer except `backup enable`.
pub fn keep_secrets(cluster: &Cluster, new: &mut serde_json::Map<String, serde_json::Value>) {
    let stored = |name: Option<&str>| Policy::section(&cluster.config.as_ref()?.data, name).cloned();
    keep_secrets_ids(new, |name| stored(name).or_else(|| cluster.backup.as_ref()?.of(name).disabled));
}

/// An operation that is about to stop the primary.
fn blocking_operation(cluster: &Cluster) -> Option<String> {
    let operation = cluster.running_operation()?;
    let blocks = match &operation.kind {
        OperationKind::Upgrade(upgrade) => !upgrade.has_started() || upgrade.step == UpgradeStep::Rollback,
        OperationKind::Restore(restore) => restore.step != RestoreStep::Wait,
        OperationKind::Restart(_) | OperationKind::Switch(_) => true,
        OperationKind::Rotate(_) | OperationKind::Remove(_) | OperationKind::Set(_) | OperationKind::Unknown => false,
    };
    blocks.then(|| format!("an operation is under way ({}); try again when it has ended", operation.summary()))
}

/// Older backups stay while a rollback can need them, and while the newest ones are not known to replace them.
#[must_use]
pub fn may_expire(cluster: &Cluster, catalog: &Catalog) -> bool {
    let (Some(full), Some(last)) = (catalog.last_full(), catalog.backups.last()) else { return false };
    let is_sound = !full.has_bad_pages && !last.has_bad_pages && catalog.open_window().is_some();
    is_sound && cluster.running_operation().is_none_or(|it| it.restore().is_none() && it.upgrade().is_none())
}

/// The default retention was not chosen for the backups that the stanza had before the cluster used it.
#[must_use]
pub fn is_expiry_suspended(state: &BackupState, policy: &Policy) -> bool {
    state.has_inherited && !policy.has_retention
}

/// The highest timeline that another server has begun in any of the cluster's repositories, or 0.
#[must_use]
pub fn highest_foreign_timeline(cluster: &Cluster) -> Timeline {
    let states = cluster.backup.iter().flat_map(|all| all.repositories.values().chain([&**all]));
    let catalogs =
        states.flat_map(|state| &state.catalog).filter(|it| cluster.initialize.as_ref() == Some(&it.system_id));
    catalogs.filter_map(|catalog| catalog.foreign_timeline).max().unwrap_or_default()
}

/// The further repositories with backups that may lack WAL from before the leader's shutdown checkpoint.
#[must_use]
pub fn uncopied(cluster: &Cluster, checkpoint: Lsn) -> Vec<(&str, &BackupState)> {
    let names = cluster.config.iter().flat_map(|config| Policy::names(&config.data));
    let states = names.filter_map(|name| Some((name, cluster.backup.as_ref()?.repositories.get(name)?)));
    let has_backups = |state: &BackupState| state.catalog.as_ref().is_some_and(|it| !it.backups.is_empty());
    states.filter(|(_, state)| has_backups(state) && state.copied_for_stop != Some(checkpoint)).collect()
}

/// Whether a test restore has failed since the last full backup.
#[must_use]
pub fn is_in_doubt(state: &BackupState, catalog: &Catalog) -> bool {
    let failed_at = state.last_verification.as_ref().filter(|end| end.error.is_some()).map(|end| end.at);
    failed_at > catalog.last_full().map(|full| full.ended_at)
}

/// Whether this generation of the data has no full backup.
fn lacks_base(cluster: &Cluster, catalog: &Catalog) -> bool {
    let first = cluster.restored().map(|restored| restored.timeline).unwrap_or_default();
    catalog.last_full().is_none_or(|full| full.timeline < first)
}

/// A time in the future counts as long ago, so that it cannot suspend the schedule.
#[must_use]
pub fn age(time: Wall, now: Wall) -> Duration {
    match now.duration_since(time).as_secs() {
        seconds if seconds < -MAX_SKEW => Duration::MAX,
        seconds => Duration::from_secs(seconds.max(0).unsigned_abs()),
    }
}

fn due(situation: &Situation<'_>, catalog: &Catalog) -> Option<Job> {
    let Situation { cluster, state, policy, now, .. } = *situation;
    let last_run = state.last_backup.as_ref().map(|end| (age(end.at, now), end.error.is_some()));
    let (since_run, has_failed) = last_run.unwrap_or((Duration::MAX, false));
    if has_failed && since_run < BACKUP_RETRY {
        return None;
    }
    let (Some(last), Some(full), false) = (catalog.backups.last(), catalog.last_full(), lacks_base(cluster, catalog))
    else {
        return Some(Job::Full);
    };
    // A success that the catalog does not show, as under a wrong clock, must not be repeated at once.
    let has_paused = has_failed || since_run >= policy.every.min(policy.full_every) / 10;
    // The leader supplies a missing history file within seconds.
    let has_gap = catalog.open_window().is_none() && !catalog.windows.last().is_some_and(Window::lacks_history);
    if is_past_interval(policy, last, now) && has_paused || has_gap || catalog.lacks_tablespace {
        // Half an interval of tolerance keeps full backups on the same weekday.
        let is_full = age(full.started_at, now).saturating_add(policy.every / 2) >= policy.full_every;
        return Some(if is_full { Job::Full } else { Job::Diff });
    }
    let interval = policy.verify_every?;
    let is_due = state
        .last_verification
        .as_ref()
        .is_none_or(|end| age(end.at, now) >= if end.error.is_some() { interval.min(VERIFY_RETRY) } else { interval });
    is_due.then_some(Job::Verify)
}

/// Whether the schedule asks for a backup after `last`.
#[must_use]
pub fn is_past_interval(policy: &Policy, last: &Backup, now: Wall) -> bool {
    let every = policy.every.min(policy.full_every);
    let age = age(last.started_at, now);
    let Some(at) = policy.at else { return age >= every };
    let since_anchor = now.as_second().unsigned_abs().saturating_sub(at.as_secs());
    age.as_secs() > since_anchor % every.as_secs().max(1)
}

#[cfg(test)]
#[path = "backup_tests.rs"]
mod tests;
