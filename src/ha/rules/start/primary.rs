//! The only way to start a server as a primary, other than a promotion. Such a server accepts writes as soon as it is
//! up, so it needs a lease from this cycle, or one of the exceptions that [`Start`] names. `ha::invariant` checks both.

use crate::ha::cycle::{Cycle, EarlyExit, Lease};
use crate::ha::rules::every_cycle::unfenced;
use crate::ha::{Decision, Job, JobId};
use std::time::Duration;

/// The right to start a primary, and the timeout of the start.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// The holder of the lock starts its stopped server.
    Holder(Lease, Duration),
    /// The holder of the lock restarts its server.
    Restart(Lease, Option<Duration>),
    /// An exception: the operator restarts a server in maintenance mode, as far as `invariant::restarts_without_lease`
    /// allows.
    RestartInPause(Option<Duration>),
    /// An exception: this member has just created the `initialize` key, which keeps all others from doing the same.
    Bootstrap,
}

/// Starts the job, which the log calls `action`. The inner `Err` means that it could not be started.
pub fn start(cycle: &mut Cycle<'_>, action: &str, start: Start) -> Result<Result<JobId, Decision>, EarlyExit> {
    let job = match start {
        Start::Holder(_lease, timeout) => Job::StartPrimary { timeout },
        Start::Restart(_lease, timeout) => Job::Restart { timeout },
        Start::RestartInPause(timeout) => return cycle.start(action, Job::Restart { timeout }),
        Start::Bootstrap => return cycle.start(action, Job::Bootstrap),
    };
    if !cycle.facts.running && !may_add_primary(cycle)? {
        return Ok(Err(Decision::FailedStart));
    }
    cycle.start(action, job)
}

/// For the holder of the lock: the lease proves nothing about a primary without a fence, and would not fence this one in
/// maintenance mode.
pub fn may_add_primary(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    Ok(unfenced_rival(cycle).is_none() && unfenced::record(cycle)?)
}

/// Another member that may accept writes without a fence.
pub fn unfenced_rival<'c>(cycle: &'c Cycle<'_>) -> Option<&'c str> {
    cycle.cluster.timeline_state.unfenced_beside(Some(cycle.me()), &cycle.view.global)
}
