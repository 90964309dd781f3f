//! Whether a requested restart may start the server as a primary.
//!
//! In maintenance mode nothing would demote a second primary. At the resume one of the two is rewound, and the commits
//! that it has acknowledged are lost.

use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::failsafe::unfenced_primary_advice;
use crate::ha::invariant::restarts_without_lease;
use crate::ha::rules::elect::{poll, probe};
use crate::ha::rules::start::primary::{self, Start};
use std::time::Duration;

const OTHER_LEADER: &str = "another member is the leader, and this server would start as a second primary. Run \
    patronictl resume, and the agent starts it as a standby";

fn is_stopped_in_pause(cycle: &Cycle<'_>) -> bool {
    cycle.facts.paused && !cycle.facts.running && !cycle.view.server.facts.recovery_files
}

/// Whether the restart needs the lock, which this cycle has released because the server is stopped.
pub fn awaits_release(cycle: &mut Cycle<'_>) -> bool {
    let waits = is_stopped_in_pause(cycle) && cycle.facts.has_lock && !restarts_without_lease(cycle.view);
    if waits {
        cycle.wake_within(Duration::ZERO);
    }
    waits
}

/// The right to restart a server without recovery files. Otherwise the reason, and what to do.
pub fn right(cycle: &mut Cycle<'_>, timeout: Option<Duration>) -> Result<Result<Start, String>, EarlyExit> {
    if is_stopped_in_pause(cycle)
        && let Some(reason) = successor_in_dcs(cycle)
    {
        return Ok(Err(reason.to_owned()));
    }
    if restarts_without_lease(cycle.view) {
        return Ok(Ok(Start::RestartInPause(timeout)));
    }
    if is_stopped_in_pause(cycle) {
        if let Some(reason) = successor_on_hosts(cycle)? {
            return Ok(Err(reason));
        }
        // The lock keeps a manual failover from promoting another member meanwhile.
        return Ok(cycle.acquire()?.map(|lease| Start::Restart(lease, timeout)).ok_or_else(|| OTHER_LEADER.to_owned()));
    }
    let lease = match cycle.lease() {
        None if cycle.facts.has_lock && !cycle.is_lock_attended => cycle.renew()?,
        lease => lease,
    };
    let refusal =
        "this server would start as a primary without the leader lock. Try again when the cluster has a leader";
    Ok(lease.map(|lease| Start::Restart(lease, timeout)).ok_or_else(|| refusal.to_owned()))
}

/// A successor keeps running in maintenance mode when its agent stops and its lock expires.
fn successor_in_dcs(cycle: &Cycle<'_>) -> Option<&'static str> {
    if !cycle.facts.unlocked {
        return (!cycle.facts.has_lock).then_some(OTHER_LEADER);
    }
    let lineage = cycle.cluster.lineage();
    let control = cycle.view.server.facts.control.as_ref();
    let is_on_earlier_timeline = control.is_some_and(|control| control.timeline < lineage.timeline());
    (is_on_earlier_timeline && lineage.is_begun_by_other(lineage.timeline(), cycle.me())).then_some(
        "another member was promoted after this one, so this server could start as a second primary. Start the agent \
         and the server of that member, which patronictl history names. Do not resume before it is the leader again, \
         unless its server is stopped",
    )
}

/// A standby can have been promoted by hand, without a trace in the DCS. So the others are asked, as in an election.
fn successor_on_hosts(cycle: &mut Cycle<'_>) -> Result<Option<String>, EarlyExit> {
    let facts = &cycle.view.server.facts;
    let Some(control) = &facts.control else {
        return Ok(Some("the data directory has no readable control file. Check that it is mounted".to_owned()));
    };
    if let Some(other) = primary::unfenced_rival(cycle) {
        return Ok(Some(unfenced_primary_advice(other)));
    }
    let members = poll::members(cycle);
    let responses = poll::ask(cycle, &members)?;
    let running = match responses.iter().find(|peer| peer.is_primary()) {
        Some(peer) => Some(peer.name.clone()),
        None => probe::writable(cycle, probe::servers_without_agent(cycle, &responses))?,
    };
    if let Some(name) = running {
        return Ok(Some(format!(
            "PostgreSQL on {name} accepts writes, and this server would start as a second primary. Start the agent of \
             {name} if it is down, and run patronictl resume. The agent then starts this server as a standby"
        )));
    }
    let lineage = cycle.cluster.lineage();
    let known = facts.newest_timeline.max(Some(control.timeline)).max(Some(lineage.highest()));
    let reserved = lineage.reservation().filter(|(number, member)| Some(*number) > known && *member != cycle.me());
    let promoted = responses.iter().find(|peer| peer.highest_timeline() > known).map(|peer| peer.name.as_str());
    Ok(reserved.map(|(_, member)| member).or(promoted).map(|name| {
        format!(
            "{name} is on a later timeline, and can have commits that this server lacks. Start its server, or run \
             patronictl resume, and the members elect a leader"
        )
    }))
}
