//! Immediate and scheduled restarts, and the time window of scheduled actions.

use super::restart_primary;
use crate::ha::cycle::{Cycle, EarlyExit, Step};
use crate::ha::memory::StartEvent;
use crate::ha::request::RestartFilter;
use crate::ha::rules::replicate::sync;
use crate::ha::rules::start::primary;
use crate::ha::{Cause, Decision, Event, Job, JobId};
use crate::types::{PgVersion, Wall};
use std::time::Duration;

/// Whether a scheduled action is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    Now,
    /// Not yet, or the cluster is paused.
    Later,
    /// Too late; the action is discarded.
    Stale,
}

/// An action is due from its scheduled time, and stale when more than 1.5 `loop_wait` late. A cycle is scheduled for
/// that time.
pub fn due(cycle: &mut Cycle<'_>, action: &str, at: Wall, text: Option<&str>) -> Due {
    if cycle.facts.paused {
        return Due::Later;
    }
    let shown = text.map_or_else(|| isoformat(at), str::to_owned);
    let ahead = at.duration_since(cycle.view.wall);
    if ahead.is_positive() {
        let length = Duration::try_from(ahead).unwrap_or(Duration::MAX);
        if length > cycle.view.global.loop_wait {
            let seconds = length.as_secs_f64().round();
            cycle.info(format!("Awaiting {action} at {shown} (in {seconds:.0} seconds)"));
        }
        cycle.wake_within(length);
        return Due::Later;
    }
    let late = Duration::try_from(-ahead).unwrap_or(Duration::MAX);
    let tolerated = cycle.view.global.loop_wait.as_secs() * 3 / 2;
    if late > Duration::from_secs(tolerated) {
        cycle.warn(format!("Found a stale {action} value, cleaning up: {shown}"));
        return Due::Stale;
    }
    cycle.info(format!("Manual scheduled {action} at {shown}"));
    Due::Now
}

/// ISO 8601 with a numeric UTC offset, as Python writes it.
pub fn isoformat(at: Wall) -> String {
    let text = at.to_string();
    text.strip_suffix('Z').map_or_else(|| text.clone(), |rest| format!("{rest}+00:00"))
}

/// Starts a scheduled restart that is due, at the end of a cycle that started no job.
pub fn scheduled(cycle: &mut Cycle<'_>, rule: Decision) -> Step {
    let Some(restart) = cycle.memory.scheduled_restart.clone() else { return Ok(rule) };
    // Without a leader or the DCS, the leader race has priority.
    let idle =
        cycle.job.is_none() && !cycle.memory.demotion.is_under_way() && cycle.facts.running && !cycle.facts.unlocked;
    let idle = idle && !cycle.memory.operation.owns_server();
    if !idle || cycle.memory.process_end.is_some() || cycle.memory.bootstrap.is_running() || cycle.exit.is_some() {
        return Ok(rule);
    }
    let started = cycle.view.status.as_ref().and_then(|s| s.postmaster_start_time.clone());
    if let (Some(now), Some(then)) = (&started, &restart.data.postmaster_start_time)
        && now != then
    {
        cycle.info(format!("Cancelling scheduled restart: postgres restart has already happened at {now}"));
        cycle.memory.scheduled_restart = None;
        return Ok(rule);
    }
    let filter = filter_of(&restart.data.rest);
    let leaving = cycle.memory.sync.is_leaving() && restart.at <= cycle.view.wall;
    let due = if leaving { Due::Now } else { due(cycle, "restart", restart.at, Some(&restart.data.schedule)) };
    match due {
        Due::Later => return Ok(rule),
        Due::Stale => {
            cycle.memory.scheduled_restart = None;
            return Ok(rule);
        }
        Due::Now if must_wait(cycle, &filter) => return Ok(rule),
        Due::Now => cycle.memory.scheduled_restart = None,
    }
    let seconds = restart.data.rest.get("timeout").and_then(serde_json::Value::as_u64);
    match start(cycle, &filter, seconds.map(Duration::from_secs))? {
        Ok(_) => Ok(Decision::RestartInitiated),
        Err(reason) => {
            cycle.warn(format!("Scheduled restart: {reason}"));
            Ok(rule)
        }
    }
}

/// The conditions that a scheduled restart carries in the member key.
fn filter_of(rest: &serde_json::Map<String, serde_json::Value>) -> RestartFilter {
    RestartFilter {
        role: rest.get("role").and_then(|role| serde_json::from_value(role.clone()).ok()),
        postgres_version: rest.get("postgres_version").and_then(|v| v.as_str()).map(str::to_owned),
        restart_pending: rest.contains_key("restart_pending"),
    }
}

/// Whether a restart whose conditions hold must wait until this standby is no longer synchronous, or for a new view of the
/// lock.
pub fn must_wait(cycle: &mut Cycle<'_>, filter: &RestartFilter) -> bool {
    if mismatch(cycle, filter).is_some() || cycle.job.is_some() {
        return false;
    }
    restart_primary::awaits_release(cycle) || sync::must_wait_for_release(cycle)
}

/// Starts a restart if its conditions hold. Otherwise returns the reason.
pub fn start(
    cycle: &mut Cycle<'_>,
    filter: &RestartFilter,
    timeout: Option<Duration>,
) -> Result<Result<JobId, String>, EarlyExit> {
    if let Some(reason) = mismatch(cycle, filter) {
        cycle.info(format!("not proceeding with the restart: {reason}"));
        return Ok(Err("restart conditions are not satisfied".to_owned()));
    }
    if cycle.job.is_some() {
        return Ok(Err(format!("{} already in progress", cycle.action())));
    }
    let timeout = timeout.unwrap_or(cycle.view.global.primary_start_timeout);
    // A timeout of 0 is meant for crashes. A requested restart then uses `pg_ctl_timeout`.
    let limit = Some(timeout).filter(|timeout| !timeout.is_zero());
    let started = if cycle.view.server.facts.recovery_files {
        cycle.start("restart", Job::Restart { timeout: limit })?
    } else {
        match restart_primary::right(cycle, limit)? {
            Ok(right) => primary::start(cycle, "restart", right)?,
            Err(reason) => return Ok(Err(reason)),
        }
    };
    match started {
        Ok(id) => {
            cycle.emit(Event::Stopping(Cause::Restart));
            cycle.memory.start.attempt_restart(timeout);
            cycle.memory.callbacks.expect(StartEvent::Restart);
            Ok(Ok(id))
        }
        Err(Decision::JobRefused(_, other)) => Ok(Err(format!("{other} already in progress"))),
        Err(_) => Ok(Err("restart failed".to_owned())),
    }
}

fn mismatch(cycle: &Cycle<'_>, filter: &RestartFilter) -> Option<&'static str> {
    let mut reason = None;
    if filter.role.is_some_and(|role| role != cycle.role) {
        reason = Some("host role mismatch");
    }
    let wanted = filter.postgres_version.as_deref().and_then(PgVersion::from_full);
    if let (Some(wanted), Some(mine)) = (wanted, cycle.facts.version)
        && wanted <= mine
    {
        reason = Some("postgres version mismatch");
    }
    if filter.restart_pending && cycle.view.server.pending_restart.is_empty() {
        reason = Some("pending restart flag is not set");
    }
    reason
}
