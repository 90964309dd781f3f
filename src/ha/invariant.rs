//! Safety invariants. They are checked in tests, in the simulation and at run time. A promotion, rewind or deletion
//! that violates one is refused. Any other violation is only logged, so that no stop is ever prevented.

mod tasks;

use super::memory::RewindState;
use super::{Command, Decision, Job, Outcome, Round, View, Why, Writes, failsafe};
use crate::cluster::{DataDir, Unfinished};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Invariant {
    /// INV-1: at most one primary accepts writes under a valid lease.
    OneWritablePrimary,
    /// INV-2: a promotion starts only in a cycle that acquired or renewed the leader lock.
    PromotesOnlyWithLease,
    /// INV-3: a primary that learns that it has lost the lock stops in the same cycle, except in maintenance mode.
    StopsWithoutLock,
    /// INV-4: in maintenance mode the server is started or stopped only on request, or to end a pending promotion.
    PausedLeavesServer,
    /// INV-5: the data directory is removed or overwritten only if it is empty, if its creation was interrupted, or if
    /// a request, a setting or an operation asks for it. It is rewound only after a comparison with the leader.
    KeepsData,
    /// INV-6: the leader lock is not renewed in the cycle that released it.
    ReleasedStaysReleased,
    /// INV-7: the member key is the last thing that a cycle writes.
    MemberKeyLast,
    /// INV-8: a cycle starts one job at most.
    OneJobPerCycle,
    /// INV-9: a new primary is not behind the position at which its predecessor released the lock.
    NoLossOnSwitchover,
    /// INV-10: a member never rewinds from itself, and the lock holder rewinds only from a remote cluster.
    RewindsFromAnotherLeader,
    /// INV-11: in failsafe mode a primary keeps running only with the consent of all members that could replace it.
    FailsafeTakesAll,
    /// INV-12: a member that has accepted a failsafe request does not try to acquire the lock.
    KeepsPromise,
    /// INV-13: if a watchdog is required, a promotion starts only while it is active, except in maintenance mode.
    PromotesOnlyWatched,
    /// INV-14: no job creates a primary in a standby cluster.
    StandbyClusterHasNoPrimary,
    /// INV-15: the leader lock is released, and the watchdog disabled, only if the server cannot accept writes.
    ReleasesOnlyWithProof,
    /// INV-16: a server is started as a primary only in a cycle that acquired or renewed the leader lock. The exceptions
    /// are a bootstrap, and a restart that the operator requests in maintenance mode.
    StartsPrimaryOnlyWithLease,
    /// INV-17: no server becomes a primary while the `timeline` key records another one as unfenced.
    NoPrimaryBesideUnfenced,
}

impl Invariant {
    #[must_use]
    pub fn forbids_promotion(self) -> bool {
        use Invariant::{
            NoPrimaryBesideUnfenced, PromotesOnlyWatched, PromotesOnlyWithLease, StandbyClusterHasNoPrimary,
        };
        matches!(
            self,
            PromotesOnlyWithLease | PromotesOnlyWatched | StandbyClusterHasNoPrimary | NoPrimaryBesideUnfenced
        )
    }

    /// The id in logs and metrics.
    #[must_use]
    pub fn id(self) -> &'static str {
        match self {
            Self::OneWritablePrimary => "INV-1",
            Self::PromotesOnlyWithLease => "INV-2",
            Self::StopsWithoutLock => "INV-3",
            Self::PausedLeavesServer => "INV-4",
            Self::KeepsData => "INV-5",
            Self::ReleasedStaysReleased => "INV-6",
            Self::MemberKeyLast => "INV-7",
            Self::OneJobPerCycle => "INV-8",
            Self::NoLossOnSwitchover => "INV-9",
            Self::RewindsFromAnotherLeader => "INV-10",
            Self::FailsafeTakesAll => "INV-11",
            Self::KeepsPromise => "INV-12",
            Self::PromotesOnlyWatched => "INV-13",
            Self::StandbyClusterHasNoPrimary => "INV-14",
            Self::ReleasesOnlyWithProof => "INV-15",
            Self::StartsPrimaryOnlyWithLease => "INV-16",
            Self::NoPrimaryBesideUnfenced => "INV-17",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    pub invariant: Invariant,
    pub detail: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.invariant.id(), self.detail)
    }
}

/// Checks the invariants that concern one round of one member.
#[must_use]
pub fn check_round(view: &View, round: &Round) -> Vec<Violation> {
    let (asked, finish) = match round {
        Round::Need { commands, .. } => (commands.as_slice(), None),
        Round::Done(finish) => (&[][..], Some(finish)),
    };
    let jobs: Vec<&Job> = asked.iter().filter_map(job_of).collect();
    let mut violations: Vec<Violation> = jobs.iter().filter_map(|job| forbids(view, job)).collect();
    violations.extend(asked.iter().filter_map(|command| forbids_task(view, command)));
    violations.extend(finish.and_then(|finish| finish.refused.clone()));
    let mut broken = |invariant, detail: &str| violations.push(Violation { invariant, detail: detail.to_owned() });

    for job in jobs.iter().filter(|job| view.global.pause && !was_asked_for(view) && touches_server(view, job)) {
        broken(Invariant::PausedLeavesServer, &format!("{:?} in pause", job.kind()));
    }
    if failsafe::caller(view).is_some() && asked.contains(&Command::AcquireLeader) {
        broken(Invariant::KeepsPromise, "tries to acquire the lock despite a failsafe consent");
    }
    let issued = || asked.iter().chain(finish.iter().flat_map(|finish| &finish.commands));
    if issued().any(|c| matches!(c, Command::ReleaseLeader { .. })) && !may_release(view) {
        broken(Invariant::ReleasesOnlyWithProof, &format!("released the lock with {:?}", view.writes()));
    }
    if issued().any(|c| *c == Command::WatchdogDisable) && needs_watchdog(view) {
        broken(Invariant::ReleasesOnlyWithProof, &format!("disabled the watchdog with {:?}", view.writes()));
    }
    let released = view.done.iter().any(|(c, _)| matches!(c, Command::ReleaseLeader { .. }));
    if released && asked.iter().any(|c| matches!(c, Command::RenewLeader | Command::AcquireLeader)) {
        broken(Invariant::ReleasedStaysReleased, "renewed after a release");
    }
    let started = view.done.iter().filter(|(c, o)| job_of(c).is_some() && matches!(o, Outcome::JobStarted(_))).count();
    if started + jobs.len() > 1 {
        broken(Invariant::OneJobPerCycle, "a second job");
    }
    if let Some(finish) = finish {
        let key = finish.commands.iter().position(|c| matches!(c, Command::TouchMember(_)));
        if key.is_some_and(|at| at + 1 != finish.commands.len()) {
            broken(Invariant::MemberKeyLast, "something is written after the member key");
        }
        if finish.commands.iter().any(|c| job_of(c).is_some()) {
            broken(Invariant::OneJobPerCycle, "a job is started by a deferred command");
        }
        if finish.rule == Decision::FailsafeLeader && !has_new_consent(view) {
            broken(Invariant::FailsafeTakesAll, "a primary continues without the DCS and without consent");
        }
        if lock_lost(view) && view.writes().need_lock() && !view.global.pause && !stops(view) {
            broken(Invariant::StopsWithoutLock, "a primary continues without the lock");
        }
    }
    violations
}

/// The violation for which this job must not start after the commands in [`View::done`].
#[must_use]
pub fn forbids(view: &View, job: &Job) -> Option<Violation> {
    let kind = job.kind();
    let is_own_source = |name: &str| name == view.me.name || lease_in(view);
    let (invariant, detail) = match job {
        _ if kind.is_part_of_promotion() && !lease_in(view) => {
            (Invariant::PromotesOnlyWithLease, "a promotion without a lease from this cycle".to_owned())
        }
        Job::Promote { .. } if !view.global.pause && !is_watched(view) => {
            (Invariant::PromotesOnlyWatched, "a promotion without the required watchdog".to_owned())
        }
        Job::Promote { .. } | Job::StartPrimary { .. } | Job::Bootstrap if view.global.standby_cluster.is_some() => {
            (Invariant::StandbyClusterHasNoPrimary, format!("{kind:?}"))
        }
        _ if job.starts_primary(&view.server.facts) && !lease_in(view) && !needs_no_lease(view, job) => {
            (Invariant::StartsPrimaryOnlyWithLease, format!("{kind:?} without a lease from this cycle"))
        }
        _ if adds_primary(view, job)
            && let Some(other) = unfenced_primary(view) =>
        {
            (Invariant::NoPrimaryBesideUnfenced, format!("{kind:?} while {other} may accept writes"))
        }
        Job::Rewind { upstream } if upstream.is_member && is_own_source(&upstream.name) => {
            (Invariant::RewindsFromAnotherLeader, format!("from {}", upstream.name))
        }
        _ if !may_destroy(view, job) => (Invariant::KeepsData, format!("{kind:?} on existing data")),
        _ => return None,
    };
    Some(Violation { invariant, detail })
}

/// The exceptions of `rules::start::primary`.
fn needs_no_lease(view: &View, job: &Job) -> bool {
    let is_initialized = |(c, o): &(Command, Outcome)| matches!(c, Command::Initialize { .. }) && *o == Outcome::Ok;
    match job {
        Job::Bootstrap => view.done.iter().any(is_initialized),
        Job::Restart { .. } => restarts_without_lease(view),
        _ => false,
    }
}

/// Whether maintenance mode leaves the restart of a primary to the operator. With `strict_failover`, that does not hold for
/// a stopped server of this cluster, which would be a further primary.
pub(super) fn restarts_without_lease(view: &View) -> bool {
    let is_running = view.server.facts.postmaster.is_some();
    view.global.pause && (is_running || !view.global.has_strict_failover() || is_paused_with_other_cluster(view))
}

/// Whether the job makes a primary of this cluster out of a standby or a stopped server.
fn adds_primary(view: &View, job: &Job) -> bool {
    match job {
        Job::Promote { .. } | Job::StartPrimary { .. } => true,
        Job::Restart { .. } => {
            let facts = &view.server.facts;
            job.starts_primary(facts) && facts.postmaster.is_none() && !is_paused_with_other_cluster(view)
        }
        _ => false,
    }
}

/// Another member that the `timeline` key records as unfenced, after the reads and writes of this cycle.
fn unfenced_primary(view: &View) -> Option<&str> {
    let latest = view.done.iter().rev().find_map(|done| match done {
        (Command::WriteTimeline(state), Outcome::Written(_)) => Some(&**state),
        (Command::ReloadCluster, Outcome::Cluster(cluster)) => Some(&cluster.timeline_state),
        _ => None,
    });
    let state = latest.or(view.cluster.as_ref().ok().map(|cluster| &cluster.timeline_state))?;
    state.unfenced_beside(Some(&view.me.name), &view.global)
}

/// The violation for which this task of an upgrade or a restore must not run.
#[must_use]
pub fn forbids_task(view: &View, task: &Command) -> Option<Violation> {
    let detail = "a task that the stored operation does not call for";
    (!tasks::is_permitted(view, task)).then(|| Violation { invariant: Invariant::KeepsData, detail: detail.to_owned() })
}

fn may_release(view: &View) -> bool {
    !view.writes().are_possible() || is_paused_with_other_cluster(view)
}

/// Whether the operator has put the data of another cluster in place, as in a manual pg_upgrade.
pub(super) fn is_paused_with_other_cluster(view: &View) -> bool {
    let ours = view.cluster.as_ref().ok().and_then(|cluster| cluster.system_id());
    let local = view.server.facts.control.as_ref().and_then(|control| control.system_id);
    view.global.pause && ours.zip(local).is_some_and(|(ours, local)| ours != local)
}

/// As in Patroni, the watchdog is off in maintenance mode, and once all sessions of a stopping server have ended.
pub(super) fn needs_watchdog(view: &View) -> bool {
    view.writes().are_possible() && !view.global.pause && !view.server.no_clients
}

fn job_of(command: &Command) -> Option<&Job> {
    match command {
        Command::StartJob(job) => Some(job),
        _ => None,
    }
}

/// Whether the last command on the lock in this cycle returned a lease.
fn lease_in(view: &View) -> bool {
    let words = |(c, _): &&(Command, Outcome)| {
        matches!(c, Command::RenewLeader | Command::AcquireLeader | Command::ReleaseLeader { .. })
    };
    matches!(view.done.iter().rfind(words), Some((_, Outcome::Leased { .. })))
}

/// Whether the watchdog is optional, is active, or was activated in this cycle.
fn is_watched(view: &View) -> bool {
    let activated = |(c, o): &(Command, Outcome)| *c == Command::WatchdogActivate && *o == Outcome::Ok;
    !view.watchdog.required || view.watchdog.active || view.done.iter().any(activated)
}

/// Whether a request, a switchover, or work that is already under way justifies a start or stop.
fn was_asked_for(view: &View) -> bool {
    let key = view.cluster.as_ref().ok().and_then(|c| c.failover.as_ref()).is_some_and(|f| !f.is_empty());
    let memory = &view.memory;
    key || !view.requests.is_empty()
        || view.writes() == Writes::Possible(Why::Signalled)
        || view.stopping
        || !memory.pause.drops_fence(&view.global) && view.writes().are_possible()
        // The `failover` key is cleared when the candidate takes the lock.
        || memory.takeover.get().is_some_and(|takeover| takeover.request().is_some())
        || memory.demotion.is_under_way()
        || memory.pause.has_switched_over()
        || memory.process_end.is_some()
        || memory.repair.is_removal_due()
        || memory.bootstrap.is_running()
}

/// Whether a job starts or stops the server. A running standby may be restarted to follow another leader.
fn touches_server(view: &View, job: &Job) -> bool {
    let running = view.server.facts.postmaster.is_some();
    !(matches!(job, Job::Follow { .. }) && running)
}

fn may_destroy(view: &View, job: &Job) -> bool {
    let empty = view.server.facts.data_dir == DataDir::Empty;
    let asked = view.requests.iter().any(|r| matches!(r.request, super::Request::Reinitialize { .. }));
    let unfinished = view.server.facts.unfinished;
    match job {
        Job::Clone { .. } | Job::Bootstrap => empty,
        Job::Reinitialize { .. } => {
            let allowed = view.global.remove_data_directory_on_diverged_timelines || wal_is_missing(view);
            empty || asked || allowed || is_left_behind_by_upgrade(view) || is_left_behind_by_restore(view)
        }
        Job::CopyBeside { .. } => wal_is_missing(view),
        Job::Rewind { .. } => {
            let has_compared = view.done.iter().any(|(command, _)| matches!(command, Command::QueryLeader(_)));
            has_compared || view.memory.rewind.state() == RewindState::Need
        }
        Job::Redirect { fork, .. } => {
            let has_fork = |wal: &crate::cluster::SenderWal| wal.fork_of(fork.parent) == Some(*fork);
            view.done.iter().any(|(_, outcome)| matches!(outcome, Outcome::SenderWal(wal) if has_fork(wal)))
        }
        Job::MoveDataAside => {
            view.memory.bootstrap.is_running() || unfinished == Some(Unfinished::Started) || is_replaced(view)
        }
        Job::RemoveData => {
            view.memory.repair.is_removal_due() || rewind_failed(view) || unfinished == Some(Unfinished::NeverStarted)
        }
        _ => true,
    }
}

/// Whether an upgrade has brought the cluster to a version that this data directory does not have.
fn is_left_behind_by_upgrade(view: &View) -> bool {
    let Ok(cluster) = &view.cluster else { return false };
    let Some(upgrade) = cluster.operation.as_ref().and_then(|operation| operation.upgrade()) else { return false };
    let has_target = view.server.facts.data_dir.major() == Some(upgrade.target());
    !has_target && cluster.initialize.is_some() && cluster.initialize.as_deref() == upgrade.target_system_id()
}

/// Whether a server has just reported a restored timeline that this data directory has not reached.
fn is_left_behind_by_restore(view: &View) -> bool {
    let Some(restored) = view.cluster.as_ref().ok().and_then(|cluster| view.restored(cluster)) else { return false };
    let is_source = |outcome: &Outcome| matches!(outcome, Outcome::SenderWal(it) if it.timeline >= restored.timeline);
    let facts = &view.server.facts;
    let is_behind =
        facts.data_dir.major().is_none() || facts.control.as_ref().is_none_or(|it| it.timeline < restored.timeline);
    is_behind && view.done.iter().any(|(_, outcome)| is_source(outcome))
}

/// Whether a recorded upgrade or rollback has replaced this member's system identifier, and a primary runs.
fn is_replaced(view: &View) -> bool {
    let Ok(cluster) = &view.cluster else { return false };
    let own = view.server.facts.control.as_ref().and_then(|control| control.system_id);
    let Some(own) = own.filter(|own| cluster.system_id().is_some_and(|current| current != *own)) else { return false };
    let mut upgrades = cluster.operation.iter().flat_map(|operation| operation.upgrades());
    upgrades.any(|upgrade| upgrade.replaced_system_id == Some(own.to_string()))
        && cluster.leader_member().is_some_and(|leader| leader.is_primary() && leader.is_running())
}

/// Whether the setting is on, and this cycle found the WAL removed and the leader ahead on the same history.
fn wal_is_missing(view: &View) -> bool {
    let leader = view.cluster.as_ref().ok().and_then(|cluster| cluster.leader_name());
    let of_leader = |done: &(Command, Outcome)| match done {
        (Command::ProbeWal { upstream, .. }, Outcome::WalRemoved(_)) => {
            leader.is_some_and(|leader| *leader == upstream.name.as_str())
        }
        _ => false,
    };
    let removed = view.done.iter().any(|(_, outcome)| *outcome == Outcome::WalRemoved(true));
    view.global.remove_data_directory_on_missing_wal && !view.global.pause && removed && view.done.iter().any(of_leader)
}

fn rewind_failed(view: &View) -> bool {
    let global = &view.global;
    let allowed = global.remove_data_directory_on_rewind_failure || global.remove_data_directory_on_diverged_timelines;
    allowed && view.server.ended.iter().any(|end| matches!(end.job, Job::Rewind { .. }))
}

/// Whether the last attempt in this cycle to acquire or renew the lock was refused.
fn lock_lost(view: &View) -> bool {
    let words = |(c, _): &&(Command, Outcome)| matches!(c, Command::RenewLeader | Command::AcquireLeader);
    match view.done.iter().rfind(words) {
        Some((_, Outcome::Conflict)) => true,
        // The key has expired, and no other member has it.
        Some((_, Outcome::Cluster(_))) => {
            view.memory.failsafe.until.is_none_or(|until| until <= view.now) && !has_new_consent(view)
        }
        _ => false,
    }
}

/// Whether all members have agreed to a failsafe request of this cycle.
fn has_new_consent(view: &View) -> bool {
    view.done.iter().any(|(command, outcome)| {
        matches!(command, Command::CallFailsafe { .. }) && outcome.right_to_lead().is_some_and(|until| until > view.now)
    })
}

/// Whether a stop was requested, is running, or is pending.
fn stops(view: &View) -> bool {
    let asked = |(c, _): &(Command, Outcome)| matches!(c, Command::StartJob(Job::Stop { .. }));
    let runs = view.server.job.as_ref().is_some_and(|j| matches!(j.job, Job::Stop { .. }));
    runs || view.done.iter().any(asked)
        || view.memory.demotion.is_under_way()
        || view.memory.bootstrap.is_running()
        || view.memory.process_end.is_some()
}
