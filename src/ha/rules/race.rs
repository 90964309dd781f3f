//! No leader: who takes over? The rules and their reasons stand in docs/rules.md.

use super::{candidates, comparison, failover, failsafe, full_disk, leader, replica, returning, sync};
use crate::cluster::{Failover, NodeStatus};
use crate::ha::cycle::{Cycle, Lease, Maybe, Step, Stop};
use crate::ha::{Command, Rule};
use crate::types::lease::scaled;
use std::time::Duration;

/// Positions of others that are older than this are asked for again before a promotion.
const ANSWERS_HOLD: Duration = Duration::from_secs(3);

/// Nobody has the lock.
pub(super) fn rule(cycle: &mut Cycle<'_>) -> Maybe {
    if !cycle.facts.unlocked {
        cycle.memory.newer_awaited_since = None;
        return Ok(None);
    }
    if let Some(left) = backoff(cycle) {
        cycle.wake_within(left);
        return Ok(Some(Rule::RaceBackoff(left.as_secs_f64().round() as u64)));
    }
    if !is_healthiest(cycle)? || !failsafe::may_race(cycle)? {
        return stand_back(cycle).map(Some);
    }
    match cycle.acquire()? {
        Some(lease) if !is_still_first(cycle, lease)? => {
            cycle.warn("The store was slow, and I am not the healthiest node any more: releasing the leader key");
            cycle.release(None)?;
            stand_back(cycle).map(Some)
        }
        Some(lease) => won(cycle, lease).map(Some),
        None => {
            cycle.reload()?;
            replica::follow(cycle, Rule::LostRaceDemoted, Rule::LostRaceFollowing).map(Some)
        }
    }
}

/// What the others said holds no longer when the store took its time to give the key: somebody may have led in between.
fn is_still_first(cycle: &mut Cycle<'_>, lease: Lease) -> Result<bool, Stop> {
    let fresh = lease.took <= scaled(ANSWERS_HOLD, cycle.view.global.ttl);
    if fresh || cycle.facts.is_primary || candidates::request(&cycle.cluster).is_some() {
        return Ok(true);
    }
    is_healthiest(cycle)
}

/// How long a standby leaves the lost key alone still: its primary may only have an agent that hangs. It does so as long as
/// WAL comes in, within `primary_race_backoff`, and in any case for the first `loop_wait` of it, since the key may have run
/// out right after the cycle before.
fn backoff(cycle: &mut Cycle<'_>) -> Option<Duration> {
    let global = &cycle.view.global;
    let wanted = global.primary_race_backoff;
    let chosen = candidates::request(&cycle.cluster).and_then(|k| candidates::named(k.candidate.as_deref())).is_some();
    let before = cycle.view.memory.position?;
    if wanted.is_zero() || chosen || cycle.facts.paused || cycle.facts.is_primary || global.standby_cluster.is_some() {
        return None;
    }
    let since = *cycle.memory.backing_off_since.get_or_insert(cycle.view.now);
    let left = wanted.saturating_sub(cycle.view.now.since(since));
    let receives = |s: &NodeStatus| s.receiver.as_ref().is_some_and(|r| r.status == "streaming");
    let moves = cycle.view.status.as_ref().is_some_and(receives) && cycle.facts.position > Some(before);
    let first = left > wanted.saturating_sub(global.loop_wait);
    (!left.is_zero() && (moves || first)).then_some(left)
}

fn stand_back(cycle: &mut Cycle<'_>) -> Step {
    let key = candidates::request(&cycle.cluster);
    let chosen = key.is_some_and(|k| candidates::named(k.candidate.as_deref()).is_some());
    // A new leader by choice need not be ahead of everybody, and a member that never leads may be ahead of all.
    if chosen || cycle.facts.nofailover && !cycle.facts.paused {
        cycle.memory.rewind.arm(cycle.facts.wants_repair);
    }
    if cycle.facts.nofailover {
        return replica::follow(cycle, Rule::NotAllowedDemoted, Rule::NotAllowedFollowing);
    }
    replica::follow(cycle, Rule::NotHealthiestDemoted, Rule::NotHealthiestFollowing)
}

fn won(cycle: &mut Cycle<'_>, lease: Lease) -> Step {
    failsafe::end(cycle);
    // A primary that took its own key back has a switchover from it still before it.
    let me = cycle.me();
    let open = |key: &&Failover| cycle.facts.is_primary && !cycle.facts.paused && key.leader.as_deref() == Some(me);
    if let Some(key) = candidates::request(&cycle.cluster).filter(|key| !open(key)).cloned() {
        let expect = Some(key.revision);
        let promotes = !cycle.in_standby_cluster();
        if cycle.facts.paused && promotes && key.leader.is_some() && key.candidate.is_some() {
            cycle.info("Updating failover key after acquiring leader lock...");
            // Without its time a request for later would be one for now.
            let (candidate, scheduled_at) = (key.candidate, key.scheduled_text);
            cycle.tail(Command::WriteFailover { leader: None, candidate, scheduled_at, expect });
        } else {
            cycle.info("Cleaning up failover key after acquiring leader lock...");
            cycle.tail(Command::WriteFailover { leader: None, candidate: None, scheduled_at: None, expect });
        }
    }
    if cycle.in_standby_cluster() {
        // Who leads it follows the remote server from now on.
        cycle.reload()?;
        return replica::follow(cycle, Rule::DemotingCluster, Rule::AcquiredStandbyLock);
    }
    leader::enforce(cycle, lease, Rule::AcquiredLock, Rule::Promoted)
}

/// The questions of docs/rules.md, in their order.
fn is_healthiest(cycle: &mut Cycle<'_>) -> Result<bool, Stop> {
    if cycle.memory.no_race_until.is_some_and(|until| cycle.view.now < until) {
        let text = "backoff: skip leader race after pre_promote script failure and releasing the lock voluntarily";
        cycle.info(text);
        return Ok(false);
    }
    let key = candidates::request(&cycle.cluster).cloned();
    if let Some(key) = &key
        && cycle.facts.paused
        && !cycle.facts.nofailover
        && key.scheduled_at.is_none()
        && let Some(answer) = failover::without_leader(cycle, key)?
    {
        return Ok(answer);
    }
    if cycle.facts.starting {
        return Ok(false);
    }
    if cycle.facts.is_primary {
        return returning::may_lead(cycle);
    }
    if cycle.facts.paused || cycle.facts.nofailover {
        return Ok(false);
    }
    let chosen = key.as_ref().and_then(|k| candidates::named(k.candidate.as_deref())) == Some(cycle.me());
    if !chosen && returning::must_await_members(cycle) {
        return Ok(false);
    }
    if let Some(key) = &key {
        // A switchover in a synchronous mode is a matter of synchronous members and the former leader.
        let switchover = candidates::named(key.leader.as_deref()).is_some();
        if switchover && sync::is_active(cycle) && !cycle.cluster.sync.matches(cycle.me(), true) {
            return Ok(false);
        }
        return Ok(failover::without_leader(cycle, key)?.unwrap_or(false));
    }
    if cycle.view.watchdog.required && !cycle.view.watchdog.healthy {
        cycle.warn("Watchdog device is not usable");
        return Ok(false);
    }
    if full_disk::gives_way(cycle)? {
        return Ok(false);
    }
    if sync::excludes_me(cycle) {
        return Ok(false);
    }
    let last_led = cycle.memory.last_led.clone();
    let former = last_led.as_ref().and_then(|c| c.leader_name()).map(|n| n.as_str().to_owned());
    let mut members = comparison::known_members(cycle);
    if sync::is_active(cycle) {
        members.retain(|m| cycle.cluster.sync.matches(m.name.as_str(), true));
    }
    comparison::nobody_is_better(cycle, &members, true, former.as_deref())
}
