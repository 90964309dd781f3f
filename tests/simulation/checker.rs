//! The invariants, which are checked after every step of the world.

use super::world::{DEFAULT_TTL, Inner, World};
use patroni::types::Mono;
use std::time::Duration;

/// The time within which an agent stops a primary without a lease. The agent knows before the lease expires, and an
/// immediate stop takes at most half a second in the model. A stop that the server ignores takes 10 s more.
const UNLEASED_BOUND: Duration = Duration::from_secs(2);
/// The longest interval between cycles: one cycle in which every wait times out.
const CYCLE_BOUND: Duration = Duration::from_secs(90);

/// The time to correct manual changes after maintenance mode ends.
const AFTER_PAUSE: Duration = Duration::from_secs(60);

pub fn check(world: &World) {
    let now = world.now();
    let mut inner = world.lock();
    check_leases(&mut inner, now);
    check_promises(&mut inner, now);
    check_outage(&mut inner, now);
    check_primaries(&mut inner, now);
    check_split(&mut inner, now);
    inner.check_standby(now);
    inner.check_takeover(now);
    inner.check_holder(now);
    inner.check_readers(now);
    for node in 0..inner.nodes.len() {
        check_unleased(&mut inner, node, now);
        check_cycles(&mut inner, node, now);
    }
}

/// The DCS gives the key to one session at a time.
pub fn check_leases(inner: &mut Inner, now: Mono) {
    let holders: Vec<usize> = (0..inner.nodes.len()).filter(|n| inner.has_lease(*n, now)).collect();
    if holders.windows(2).any(|pair| inner.cluster_of(pair[0]) == inner.cluster_of(pair[1])) {
        let holders: Vec<String> = holders.into_iter().map(|n| inner.name(n)).collect();
        inner.violate_once(now, format!("the leader key is held by {}", holders.join(" and ")));
    }
}

/// The leader key is released, and the fence disarmed, only for a server that cannot write and has no promotion pending.
/// `step` names which of the two has happened.
pub fn check_cannot_write(inner: &mut Inner, node: usize, now: Mono, step: &str) {
    let server = &inner.nodes[node].server;
    let Some(process) = &server.process else { return };
    let is_shut_down = process.stopping.is_some_and(|stop| stop.shut);
    // No agent can know of a promotion by hand before its next cycle.
    let is_by_hand = server.end().is_some_and(|end| inner.is_foreign(end));
    let state = match process.promote_at {
        _ if is_shut_down || is_by_hand => return,
        Some(_) => "is being promoted",
        None if !process.in_recovery => "is a primary",
        None => return,
    };
    inner.violate_once(now, format!("{} {step} while its server {state}", inner.name(node)));
}

/// No member acquires the key while a writable primary has the failsafe promise of all others.
pub fn check_promises(inner: &mut Inner, now: Mono) {
    let promised = |n: &usize| inner.nodes[*n].server.writable(now) && inner.is_promised(*n, now);
    let Some(primary) = (0..inner.nodes.len()).find(promised) else { return };
    let holder = (0..inner.nodes.len()).find(|n| *n != primary && inner.has_lease(*n, now));
    if let Some(holder) = holder {
        let text = format!("{} holds the key while {} was left in the lead", inner.name(holder), inner.name(primary));
        inner.violate_once(now, text);
    }
}

/// A primary that all members reach stays the primary during a DCS outage.
fn check_outage(inner: &mut Inner, now: Mono) {
    if let Some(primary) = inner.failsafe.must_stay.filter(|n| !inner.nodes[*n].server.writable(now)) {
        let text = format!("{} stepped down although all members were reached", inner.name(primary));
        inner.violate_once(now, text);
        inner.failsafe.must_stay = None;
    }
}

/// INV-1: there are never two writable primaries that each have a valid lease, according to the DCS or to the agents. A
/// lease that was wiped with the DCS is not valid.
fn check_primaries(inner: &mut Inner, now: Mono) {
    let believes = |inner: &Inner, n: usize| {
        let snapshot = inner.nodes[n].snapshot.as_ref().filter(|_| inner.nodes[n].agent);
        snapshot.is_some_and(|s| s.borrow().lease_until.is_some_and(|until| now < until))
    };
    let primaries: Vec<String> = (0..inner.nodes.len())
        .filter(|n| inner.nodes[*n].server.writable(now) && (inner.has_lease(*n, now) || believes(inner, *n)))
        .filter(|n| inner.has_lease(*n, now) || !inner.has_wiped_lease(*n, now))
        .map(|n| inner.name(n))
        .collect();
    if primaries.len() > 1 {
        inner.violate_once(now, format!("two writable primaries under a lease: {}", primaries.join(" and ")));
    }
}

/// Whether an agent may still act as in maintenance mode.
pub fn may_be_paused(inner: &Inner, now: Mono) -> bool {
    inner.paused_since.is_some() || inner.resumed_at.is_some_and(|at| now.since(at) < inner.grace(AFTER_PAUSE))
}

/// With guards, two servers never accept writes at once, whatever happens to their agents. The exceptions are a primary
/// that maintenance mode has left running without `strict_failover`, and the remaining time of a lease that was wiped with the DCS.
fn check_split(inner: &mut Inner, now: Mono) {
    let wiped = (0..inner.members()).any(|n| inner.has_wiped_lease(n, now));
    let is_unprotected = may_be_paused(inner, now) && !inner.expects_strict_failover();
    if !inner.guards || is_unprotected || inner.maintenance.has_hidden_primary || wiped {
        return;
    }
    let writable: Vec<String> =
        (0..inner.members()).filter(|n| inner.serves_writes(*n, now)).map(|n| inner.name(n)).collect();
    if writable.len() > 1 {
        inner.violate_once(now, format!("two servers accept writes: {}", writable.join(" and ")));
    }
}

/// A writable primary whose lease has expired stops within the bound, unless the cluster is or just was paused or its
/// agent is down. The first primary of a new cluster has no lease until its bootstrap is complete.
pub fn check_unleased(inner: &mut Inner, node: usize, now: Mono) {
    // Without a guard, an agent that starts on a disk that hangs cannot find the server. It counts as starting when the disk works.
    let it = &mut inner.nodes[node];
    if !inner.guards && it.server.dead_disk && it.server.writable(now) && it.fence.postmaster.is_none() {
        it.agent_since = now;
    }
    // For this agent the pause has not ended yet. Its record keeps the others from being promoted.
    if inner.has_missed_resume(node) {
        inner.nodes[node].agent_since = now;
    }
    let it = &inner.nodes[node];
    let alone = !it.agent && (!inner.guards || it.is_unguarded) || inner.paused_since.is_some();
    let bootstrap = it.server.data.as_ref().is_some_and(|d| inner.wal.timeline(d.end.branch).0 == 1)
        && inner.promotions == 0
        && inner.nodes.iter().all(|n| n.lease.is_none());
    // A server that was promoted by hand has no lease before its first election.
    let is_by_hand = it.server.end().is_some_and(|end| inner.is_foreign(end));
    let is_first = bootstrap || is_by_hand && super::checked_rules::awaits_members(&inner.name(node));
    if !it.server.writable(now) || inner.may_lead(node, now) || inner.is_promised(node, now) || alone || is_first {
        inner.nodes[node].unleased_since = None;
        return;
    }
    let since = *inner.nodes[node].unleased_since.get_or_insert(now);
    // An agent that has just started or left maintenance mode needs a cycle to find out, and the read may take its full
    // timeout.
    let since = since.max(inner.nodes[node].agent_since + inner.grace(DEFAULT_TTL));
    if now.since(since) > UNLEASED_BOUND {
        let name = inner.name(node);
        inner.violate_once(now, format!("{name} is a writable primary without a lease for too long"));
        inner.nodes[node].unleased_since = None;
    }
}

/// Every running agent keeps starting cycles.
pub fn check_cycles(inner: &mut Inner, node: usize, now: Mono) {
    let it = &inner.nodes[node];
    let started =
        it.snapshot.as_ref().filter(|_| it.agent).map(|s| s.borrow().cycle_started.max(it.availability.stalled));
    if started.is_some_and(|at| now.since(at) > CYCLE_BOUND) {
        let name = inner.name(node);
        inner.violate_once(now, format!("{name} has begun no cycle for {} s", CYCLE_BOUND.as_secs()));
    }
}

/// A healthy cluster has one leader with the key, and all other members stream from it on the same timeline.
pub fn healthy(world: &World) -> Result<(), String> {
    let now = world.now();
    let inner = world.lock();
    let leaders: Vec<usize> = (0..inner.members()).filter(|n| inner.nodes[*n].server.writable(now)).collect();
    let [leader] = leaders[..] else { return Err(format!("{} writable primaries", leaders.len())) };
    if !inner.has_lease(leader, now) {
        return Err(format!("{} does not hold the leader key", inner.name(leader)));
    }
    let end = inner.nodes[leader].server.end();
    for node in (0..inner.members()).filter(|n| *n != leader) {
        if !inner.nodes[node].agent {
            return Err(format!("the agent of {} does not run", inner.name(node)));
        }
        if inner.streams_from(node, now) != Some(leader) {
            return Err(format!("{} does not stream from {}", inner.name(node), inner.name(leader)));
        }
        let mine = inner.nodes[node].server.end();
        if mine.map(|e| e.branch) != end.map(|e| e.branch) {
            return Err(format!("{} is on another timeline", inner.name(node)));
        }
    }
    Ok(())
}
