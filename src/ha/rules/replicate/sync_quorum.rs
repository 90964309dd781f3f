//! `synchronous_mode: quorum`: commits wait for any N listed standbys, and a candidate needs enough votes from the
//! key's members to include one of them. [`crate::ha::quorum`] computes the steps.

use super::standby_names::{self, List};
use super::sync;
use crate::cluster::{NodeStatus, SyncState};
use crate::config::settings::{STRICT_PLACEHOLDER_NAME, SynchronousMode};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::quorum::{Goal, QuorumState, Transition, transitions};
use crate::ha::rules::elect::candidates;
use crate::ha::sync::{NameSet, Observed, names};
use crate::types::Mono;
use std::time::Duration;

/// The retry interval while no standby has confirmed the list.
const RESTART: Duration = Duration::from_secs(1);

/// Adapts the list and the key to the active standbys. After a promotion they get `loop_wait` to reconnect.
pub fn maintain(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let now = cycle.view.now;
    let since = cycle.memory.sync.observe_quorum_mode(now);
    let confirming = cycle.memory.sync.end_confirmation().filter(|until| now < *until);
    // If names are kept, standbys that have not reconnected are not dropped, so there is no need to wait.
    let patient = !cycle.view.global.keeps_sync_names();
    if patient && since != now && now.since(since) <= cycle.view.global.loop_wait && confirming.is_none() {
        return Ok(());
    }
    if !sync::activate(cycle)? {
        return Ok(());
    }
    let Some(mut observed) = sync::observe(cycle, true) else { return Ok(()) };
    if cycle.cluster.sync.leader_matches(cycle.me()) {
        if patient && since == now && are_coming_back(cycle, &observed) {
            return Ok(());
        }
        let voters = sync::voters(&cycle.cluster.sync);
        let num = voters.len().saturating_sub(cycle.cluster.sync.quorum as usize).max(1);
        let held = names::any_of(num, &voters, cycle.facts.version, sync::filler(cycle));
        if sync::hold(cycle, &observed, &held)? {
            return Ok(());
        }
    }
    let mut confirm_until = confirming;
    let mut changed = false;
    loop {
        match take_steps(cycle, &observed, confirm_until.unwrap_or(now + cycle.view.global.loop_wait))? {
            // Confirmations under the previous list do not apply to this one. Standbys that connected or left since are
            // handled in the next cycle.
            Taken::List(seen) => {
                observed = Observed { active: observed.active, ..*seen };
                (changed, confirm_until) = (true, Some(now + cycle.view.global.loop_wait));
            }
            Taken::Some => return Ok(()),
            Taken::All if changed => break,
            Taken::All => {
                mind_strictness(cycle, &observed)?;
                break;
            }
        }
    }
    let state = state(cycle, &observed);
    let expected = i64::try_from(state.sync.len()).unwrap_or(i64::MAX) - state.numsync;
    if let Some(until) = confirm_until.filter(|_| state.quorum > expected) {
        // More votes are required until the standbys have caught up.
        cycle.memory.sync.await_confirmation(until);
        cycle.wake_within(RESTART);
    }
    Ok(())
}

/// Whether no listed standby is connected although some still have member keys. After a promotion they need a moment to
/// follow the new leader.
fn are_coming_back(cycle: &Cycle<'_>, observed: &Observed) -> bool {
    let there = |name: &str| cycle.cluster.member(name).is_some();
    observed.listed.intersection(&observed.active).is_empty() && observed.listed.iter().any(there)
}

/// How many steps were taken.
enum Taken {
    All,
    /// The rest follows in a later cycle.
    Some,
    /// Up to a new list, with the server's state after it.
    List(Box<Observed>),
}

/// The steps to the goal, up to the first that sets the list.
fn take_steps(cycle: &mut Cycle<'_>, observed: &Observed, confirm_until: Mono) -> Result<Taken, EarlyExit> {
    let (steps, broken) = transitions(state(cycle, observed), goal(cycle, observed));
    if let Some(why) = broken {
        cycle.warn(why);
    }
    for step in &steps {
        if !sync::may_go_on(cycle) {
            return Ok(Taken::Some);
        }
        match step {
            Transition::Quorum { quorum, voters, .. } if needs_every_vote(*quorum, voters) => {
                if !keep_voters(cycle, observed, voters)? {
                    cycle.wake_within(sync::LOOK);
                    return Ok(Taken::Some);
                }
            }
            Transition::Quorum { leader, quorum, voters } => {
                if !write(cycle, leader, *quorum, voters)? {
                    return Ok(Taken::Some);
                }
            }
            Transition::Sync { num, names } => {
                let observed = set_list(cycle, *num, names)?;
                return Ok(observed.map_or(Taken::Some, |observed| Taken::List(Box::new(observed))));
            }
            Transition::Restart => {
                cycle.memory.sync.await_confirmation(confirm_until);
                cycle.wake_within(RESTART);
            }
        }
    }
    Ok(Taken::All)
}

/// Whether a key would require the votes of all standbys and of the leader. No standby could then take over without the
/// leader. Python Patroni rejects such a key, and lets commits wait for no standby as long as it finds it.
fn needs_every_vote(quorum: i64, voters: &NameSet) -> bool {
    quorum > 0 && quorum >= count(voters)
}

fn count(names: &NameSet) -> i64 {
    i64::try_from(names.len()).unwrap_or(i64::MAX)
}

/// Replaces a step that would need every vote, because none of its `voters` is known to have the commits of those that it
/// drops. The present key still proves who has all commits, so the lost voters stay until another one has caught up.
/// Returns whether the next steps may follow.
fn keep_voters(cycle: &mut Cycle<'_>, observed: &Observed, voters: &NameSet) -> Result<bool, EarlyExit> {
    let now = state(cycle, observed);
    let dropped = now.voters.difference(voters);
    let is_proof = now.quorum + now.numsync >= count(&now.voters.union(&now.sync)) && now.quorum < count(&now.voters);
    let are_fit = observed.untrusted.union(&sync::unfit(cycle)).intersection(&dropped).is_empty();
    if !is_proof || !are_fit || !cycle.cluster.sync.leader_matches(cycle.me()) {
        write(cycle, cycle.me(), 0, &NameSet::default())?;
        return Ok(false);
    }
    if observed.active.is_subset(&now.sync) {
        return Ok(false);
    }
    // A new standby can be listed at once if the key requires the votes of all standbys.
    let all = now.voters.union(voters).union(&observed.active);
    let quorum = count(&all) - 1;
    Ok((quorum, &all) == (now.quorum, &now.voters) || write(cycle, cycle.me(), quorum, &all)?)
}

fn state(cycle: &Cycle<'_>, observed: &Observed) -> QuorumState {
    let state = &cycle.cluster.sync;
    QuorumState {
        leader: state.leader.clone().unwrap_or_default(),
        quorum: i64::from(state.quorum),
        voters: sync::voters(state),
        numsync: i64::try_from(observed.num).unwrap_or(i64::MAX),
        sync: observed.listed.clone(),
    }
}

fn goal(cycle: &Cycle<'_>, observed: &Observed) -> Goal {
    Goal {
        confirmed: i64::try_from(observed.confirmed.intersection(&observed.listed).len()).unwrap_or(i64::MAX),
        active: observed.active.clone(),
        sync_wanted: i64::from(cycle.view.global.synchronous_node_count),
        leader: cycle.me().to_owned(),
    }
}

pub fn write(cycle: &mut Cycle<'_>, leader: &str, quorum: i64, voters: &NameSet) -> Result<bool, EarlyExit> {
    cycle.info(format!("Setting leader to {leader}, quorum to {quorum} of {} ({})", voters.len(), voters.joined()));
    let state = SyncState {
        leader: Some(leader.to_owned()),
        sync_standby: voters.to_vec(),
        quorum: u32::try_from(quorum).unwrap_or(0),
        revision: cycle.cluster.sync.revision,
    };
    let written = sync::write(cycle, state)?;
    if !written {
        cycle.info("Synchronous replication key updated by someone else.");
    }
    Ok(written)
}

/// `None`: the list is not in effect.
fn set_list(cycle: &mut Cycle<'_>, num: i64, of: &NameSet) -> Result<Option<Observed>, EarlyExit> {
    cycle.info(format!("Setting synchronous replication to {num} of {} ({})", of.len(), of.joined()));
    let mut num = usize::try_from(num).unwrap_or(0);
    if cycle.view.global.synchronous_mode_strict && num < 1 {
        cycle.warn(format!(
            "Replication factor 2 requested, but {num} synchronous standbys available. Commits will be delayed."
        ));
        num = 1;
    }
    let text = names::any_of(num, of, cycle.facts.version, sync::filler(cycle));
    Ok(if standby_names::set(cycle, List::Primary(&text))? { sync::observe(cycle, true) } else { None })
}

/// `synchronous_mode_strict` was switched on or off while there is no standby.
fn mind_strictness(cycle: &mut Cycle<'_>, observed: &Observed) -> Result<(), EarlyExit> {
    let strict = cycle.view.global.synchronous_mode_strict;
    let alone = observed.listed.is_empty() && observed.active.is_empty();
    // A list that requires a standby but has no `*` can never be satisfied here.
    let settled = if strict { observed.star } else { observed.num == 0 };
    if alone && !settled && sync::may_go_on(cycle) {
        set_list(cycle, 0, &NameSet::default())?;
    }
    Ok(())
}

/// The list for a promotion: it waits for as many of the key's other members as the key promises. This member first
/// writes itself into the key as the leader. A late write by the former leader then fails, and the former leader can no
/// longer use the key as proof that it was the last leader. `None`: the write failed.
pub fn list_to_promote_with(cycle: &mut Cycle<'_>) -> Result<Option<String>, EarlyExit> {
    let (key, text) = plan_promotion(cycle);
    Ok(sync::write(cycle, key)?.then_some(text))
}

/// The list has no effect on a standby, and is emptied to avoid confusing operators. A strict mode with the placeholder
/// keeps that instead, so that a promotion by hand acknowledges nothing. A new list takes a moment to come into force,
/// so the candidate of a switchover sets its own while the leader stops.
pub fn set_list_of_standby(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let Some(status) = cycle.view.status.as_ref().filter(|status| status.in_recovery) else { return Ok(()) };
    let has_placeholder = status.synchronous_standby_names == STRICT_PLACEHOLDER_NAME;
    // Without the DCS, a new agent does not know whether strict mode is on by default.
    if cycle.facts.has_lock || cycle.job.is_some() || has_placeholder && cycle.view.cluster.is_err() {
        return Ok(());
    }
    if sync::mode(cycle) == SynchronousMode::Off {
        if has_placeholder && !cycle.memory.sync.has_given_list_back() {
            standby_names::set(cycle, List::UsersUnchecked)?;
        }
        return Ok(());
    }
    let is_candidate = candidates::request(cycle).is_some_and(|request| request.candidate == Some(cycle.me()));
    let text = match () {
        () if is_candidate && sync::quorum_is_active(cycle) => plan_promotion(cycle).1,
        () if cycle.view.global.keeps_sync_names() => STRICT_PLACEHOLDER_NAME.to_owned(),
        () => String::new(),
    };
    if status.synchronous_standby_names != text {
        standby_names::set(cycle, List::Standby(&text))?;
    }
    Ok(())
}

/// For the same reason, the holder of the lock sets its list while the voters detach. Returns whether it changes.
/// The placeholder stays until the promotion: replacing it takes no wait.
pub fn prepare_list(cycle: &mut Cycle<'_>, status: &NodeStatus) -> Result<bool, EarlyExit> {
    let text = plan_promotion(cycle).1;
    let is_useful = sync::quorum_is_active(cycle) && !cycle.view.global.keeps_sync_names();
    let changes = is_useful && status.synchronous_standby_names != text;
    if changes {
        standby_names::set(cycle, List::Standby(&text))?;
    }
    Ok(changes)
}

fn plan_promotion(cycle: &Cycle<'_>) -> (SyncState, String) {
    let state = &cycle.cluster.sync;
    let members = sync::members(state);
    let others = members.without(cycle.me());
    // A primary that was only restarted keeps waiting for a standby, even if its key was in the middle of a change.
    let was_waiting = state.leader_matches(cycle.me()) && !others.is_empty();
    // The members stay the same, so commit sets and votes still overlap. A leader from outside the key adds one vote.
    let quorum = state.quorum + u32::from(!members.contains(cycle.me()));
    let num = i64::try_from(others.len()).unwrap_or(i64::MAX) - i64::from(quorum);
    let strict = cycle.view.global.synchronous_mode_strict;
    let needs_placeholder = others.is_empty() || cycle.view.global.strict_placeholder;
    let must_block = strict && needs_placeholder;
    let least = i64::from(was_waiting || must_block);
    let num = usize::try_from(num.max(least)).unwrap_or(0);
    // A shorter list keeps that overlap. If too few names are left, no other member may take over.
    let listed = others.difference(&sync::unfit(cycle));
    let has_enough_names = listed == others || listed.len() >= num.max(1);
    let (key, num, listed) = match has_enough_names && !needs_every_vote(i64::from(quorum), &others) {
        true => (SyncState { sync_standby: others.to_vec(), quorum, ..sync::alone(cycle) }, num, listed),
        false => (sync::alone(cycle), usize::from(strict), NameSet::default()),
    };
    (key, names::any_of(num, &listed, cycle.facts.version, sync::filler(cycle)))
}
