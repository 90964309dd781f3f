//! Synchronous replication: what both modes share, and the standby's part.
//!
//! In these modules "the list" is `synchronous_standby_names`, and "the key" is the `sync` key in the DCS.

use super::standby_names::{self, List};
use crate::cluster::{NodeStatus, SyncState};
use crate::config::settings::SynchronousMode;
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::ServerClaim;
use crate::ha::sync::names::Filler;
use crate::ha::sync::senders::Context;
use crate::ha::sync::{NameSet, Observed, SitePolicy, Wanted, placeholder};
use crate::ha::{Command, Level, MAX_ROUNDS, Request};
use std::sync::Arc;
use std::time::Duration;

pub use super::standby_names::RETRY;

/// For how long, and how often, a newly listed standby is checked for confirmation.
pub const CONFIRM: Duration = Duration::from_secs(2);
pub const LOOK: Duration = Duration::from_millis(500);
/// How often a standby that is about to stop checks whether it has been released.
const LEAVE_LOOK: Duration = Duration::from_secs(2);
/// Rounds that are reserved for the rest of the cycle.
const RESERVED_ROUNDS: usize = 5;

// --- current state ---

/// The effective mode. It is off in a standby cluster, and quorum mode needs PostgreSQL 9.6.
pub fn mode(cycle: &Cycle<'_>) -> SynchronousMode {
    let global = &cycle.view.global;
    match global.synchronous_mode {
        _ if global.standby_cluster.is_some() => SynchronousMode::Off,
        SynchronousMode::Quorum if !cycle.facts.version_at_least(90_600) => SynchronousMode::On,
        mode => mode,
    }
}

/// Whether a synchronous mode is on and a primary has written the key.
pub fn is_active(cycle: &Cycle<'_>) -> bool {
    mode(cycle) != SynchronousMode::Off && !cycle.cluster.sync.is_empty()
}

/// Whether an election needs a quorum. The mode that the key was written in applies until a leader rewrites it.
pub fn quorum_is_active(cycle: &Cycle<'_>) -> bool {
    let uses_quorum = mode(cycle) == SynchronousMode::Quorum || cycle.cluster.sync.quorum > 0;
    is_active(cycle) && uses_quorum
}

/// Voters and leader of the key.
pub fn members(state: &SyncState) -> NameSet {
    state.sync_standby.iter().chain(&state.leader).collect()
}

/// The key's standbys.
pub fn voters(state: &SyncState) -> NameSet {
    state.sync_standby.iter().collect()
}

fn site_policy<'a>(cycle: &Cycle<'a>) -> SitePolicy<'a> {
    SitePolicy::new(cycle.view.global.synchronous_cross_site, cycle.view.me.site.as_deref())
}

/// The members that must not confirm this primary's commits, although the key may name them.
pub fn unfit(cycle: &Cycle<'_>) -> NameSet {
    site_policy(cycle).excluded(&cycle.cluster).union(cycle.memory.sync.ahead())
}

// --- steps of a primary ---

/// What the list contains in strict mode when there is no standby to name.
pub fn filler(cycle: &Cycle<'_>) -> Filler {
    if cycle.view.global.strict_placeholder { Filler::Nobody } else { Filler::Anybody }
}

/// In a strict mode that keeps its names, leaves the list as in the key while no standby is active, so commits wait.
/// Returns whether that applies; the caller then does nothing else.
pub fn hold(cycle: &mut Cycle<'_>, observed: &Observed, text: &str) -> Result<bool, EarlyExit> {
    if !cycle.view.global.keeps_sync_names() || !observed.active.is_empty() {
        cycle.memory.sync.release_names();
        return Ok(false);
    }
    if !observed.untrusted.union(&unfit(cycle)).intersection(&voters(&cycle.cluster.sync)).is_empty() {
        // A name that would be kept must not confirm commits. The next cycle derives the list from the new key.
        let alone = alone(cycle);
        if write(cycle, alone)? {
            cycle.wake_within(Duration::ZERO);
        }
        return Ok(true);
    }
    let status = cycle.latest_status.as_deref().or(cycle.view.status.as_ref());
    let kept = status.is_some_and(|status| status.synchronous_standby_names == text);
    if cycle.memory.sync.hold_names() {
        let old = format!("Continue using old value of synchronous_standby_names=\"{text}\". ");
        let old = if kept && !voters(&cycle.cluster.sync).is_empty() { old } else { String::new() };
        cycle.warn(format!(
            "No active replication connections from Patroni members and synchronous_mode_strict is requested. \
             {old}Commits will be delayed."
        ));
    }
    if !kept && may_go_on(cycle) {
        cycle.info(format!("Assigning synchronous_standby_names to {text}"));
        if standby_names::set(cycle, List::Primary(text))? {
            // The tracker must see every value of the list.
            observe(cycle, mode(cycle) == SynchronousMode::Quorum);
        } else if !cycle.memory.sync.is_unsettled() && !voters(&cycle.cluster.sync).is_empty() {
            // Commits are not waiting for the standbys in the key.
            let alone = alone(cycle);
            write(cycle, alone)?;
        }
    }
    Ok(true)
}

/// A key that names only this member.
pub fn alone(cycle: &Cycle<'_>) -> SyncState {
    let leader = Some(cycle.me().to_owned());
    SyncState { leader, sync_standby: Vec::new(), quorum: 0, revision: cycle.cluster.sync.revision }
}

/// Writes the key if it is empty. Otherwise a cluster that never had a standby would never have a key.
pub fn activate(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    if !cycle.cluster.sync.is_empty() {
        return Ok(true);
    }
    let alone = alone(cycle);
    let written = write(cycle, alone)?;
    if written {
        cycle.info("Enabled synchronous replication");
    } else {
        cycle.warn("Updating sync state failed");
    }
    Ok(written)
}

/// Compare-and-swaps the key. Any failure ends the synchronous replication steps of this cycle. An unknown outcome must
/// be settled before the next change.
pub fn write(cycle: &mut Cycle<'_>, state: SyncState) -> Result<bool, EarlyExit> {
    let failure = match cycle.ask(call::write_sync(state.clone()))? {
        Ok(revision) => {
            Arc::make_mut(&mut cycle.cluster).sync = SyncState { revision: Some(revision), ..state };
            return Ok(true);
        }
        Err(failure) => failure,
    };
    if failure != Failure::Conflict {
        cycle.log(Level::Error, format!("failed to write the sync key: {failure}"));
    }
    if matches!(failure, Failure::Unknown(_) | Failure::Failed(_)) {
        cycle.memory.sync.unsettle();
    }
    cycle.wake_within(RETRY);
    Ok(false)
}

/// Evaluates the newest server status.
pub fn observe(cycle: &mut Cycle<'_>, quorum: bool) -> Option<Observed> {
    let status = cycle.latest_status.take().or_else(|| cycle.view.status.clone().map(Box::new))?;
    let several = cycle.facts.version_at_least(90_600);
    let global = &cycle.view.global;
    let wanted = Wanted {
        me: cycle.me(),
        quorum,
        count: if several { global.synchronous_node_count as usize } else { 1 },
        max_lag: global.maximum_lag_on_syncnode,
        knows_any: cycle.facts.version_at_least(100_000),
        version: cycle.facts.version,
        sites: site_policy(cycle),
    };
    let cluster = Arc::clone(&cycle.cluster);
    examine_senders(cycle, &status);
    let (observed, changed, error) = cycle.memory.sync.observe(&status, &cluster, wanted);
    cycle.latest_status = Some(status);
    if let Some(error) = error {
        cycle.warn(error);
    }
    if changed {
        cycle.defer(Command::ProduceWal);
    }
    Some(observed)
}

/// Checks which connections belong to the members whose names they use.
pub fn examine_senders(cycle: &mut Cycle<'_>, status: &NodeStatus) {
    let cluster = Arc::clone(&cycle.cluster);
    let context = Context {
        cluster: &cluster,
        global: &cycle.view.global,
        version: cycle.facts.version,
        me: cycle.me(),
        now: cycle.view.now,
    };
    let findings = cycle.memory.sync.examine_senders(status, context);
    for warning in findings.warnings {
        cycle.warn(warning);
    }
    if findings.needs_wal {
        cycle.defer(Command::ProduceWal);
    }
}

/// Whether this cycle has rounds left for another step. If not, the next cycle starts at once.
pub fn may_go_on(cycle: &mut Cycle<'_>) -> bool {
    let has_rounds_left = cycle.rounds() + RESERVED_ROUNDS < MAX_ROUNDS;
    if !has_rounds_left {
        cycle.wake_within(Duration::ZERO);
    }
    has_rounds_left
}

// --- the standby's part ---

/// In each cycle: clears the primary's state unless this member is a primary that holds the lock.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let has_lost_lock = !cycle.facts.has_lock && cycle.view.cluster.is_ok();
    if !cycle.facts.is_primary || has_lost_lock {
        cycle.memory.sync.forget_primary();
    }
    if !cycle.facts.has_lock && !cycle.facts.unlocked {
        cycle.memory.sync.forget_ahead();
    }
    // Standbys cannot reconnect while the primary does not respond.
    if cycle.view.status.is_none() {
        cycle.memory.sync.forget_missing();
    }
    let asked = cycle.view.requests.iter().any(|r| matches!(r.request, Request::Restart { .. }));
    let due = cycle.memory.scheduled_restart.as_ref().is_some_and(|restart| restart.at <= cycle.view.wall);
    let is_copier = cycle.cluster.status.logical.as_ref().is_some_and(|it| it.copier.as_deref() == Some(cycle.me()));
    let due = due || is_copier || cycle.memory.operation.claimed() == Some(ServerClaim::Restart);
    if cycle.memory.process_end.is_none() && !asked && !due && cycle.view.server.job.is_none() {
        cycle.memory.sync.stay();
    }
    warn_of_placeholder(cycle);
}

/// A standby that is about to stop has the tag `nosync` for a moment, so the reason must last for two cycles.
fn warn_of_placeholder(cycle: &mut Cycle<'_>) {
    let view = cycle.view;
    let rows = view.status.iter().filter(|status| !status.in_recovery).flat_map(|status| &status.replication);
    let receivers = rows.map(|row| row.application_name.as_str());
    let doubt = placeholder::doubt(&cycle.cluster, &view.global, cycle.facts.version, receivers);
    let is_due = cycle.memory.sync.observe_doubt(doubt.is_some(), view.global.loop_wait * 2, view.now);
    if let Some(doubt) = doubt.filter(|_| is_due) {
        cycle.warn(format!("{doubt}. {}", placeholder::ADVICE));
    }
}

/// A synchronous standby that is about to stop first asks to be released, so that commits do not block on it. Returns
/// whether it must still wait.
pub fn must_wait_for_release(cycle: &mut Cycle<'_>) -> bool {
    let wanted = mode(cycle) != SynchronousMode::Off && !cycle.facts.has_lock && !cycle.facts.is_primary;
    if !wanted || cycle.view.cluster.is_err() || !cycle.facts.running || cycle.view.me.tags.nosync() {
        return false;
    }
    let led = cycle.facts.leader.as_deref().is_some_and(|leader| cycle.cluster.sync.leader_matches(leader));
    if !led || !cycle.cluster.sync.matches(cycle.me(), false) {
        return false;
    }
    let now = cycle.view.now;
    let is_new = !cycle.memory.sync.is_leaving();
    let until = cycle.memory.sync.leave(now + cycle.view.global.loop_wait * 2);
    if now >= until {
        return false;
    }
    cycle.info("Waiting for primary to release us from synchronous standby");
    // The member key with `nosync` is written at the end of the first cycle.
    cycle.wake_within(if is_new { Duration::ZERO } else { LEAVE_LOOK.min(until.since(now)) });
    let is_published = cycle.cluster.member(cycle.me()).is_some_and(|own| own.data.tags.nosync());
    let leader = cycle.cluster.leader_member().and_then(|leader| leader.data.api_url.clone());
    if let Some(url) = leader.filter(|_| is_published && cycle.memory.sync.wake_leader()) {
        cycle.defer(Command::WakePeer(url));
    }
    true
}
