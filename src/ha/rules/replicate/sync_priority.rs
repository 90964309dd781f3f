//! `synchronous_mode: on`: commits wait for every listed standby, and each member in the key has all commits.

use super::standby_names::{self, List};
use super::sync;
use crate::cluster::SyncState;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::sync::{NameSet, Observed, names};

/// Adapts the list and the key to the active standbys. A name is removed from the key before commits stop waiting for
/// it. It is added only after the standby has confirmed all WAL up to the time it was listed.
pub fn maintain(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    if !sync::activate(cycle)? {
        return Ok(());
    }
    let Some(observed) = sync::observe(cycle, false) else { return Ok(()) };
    let Some(voters) = correct(cycle, &observed)? else { return Ok(()) };
    let held = names::all_of(&voters, cycle.facts.version, Some(sync::filler(cycle)));
    if sync::hold(cycle, &observed, &held)? {
        return Ok(());
    }
    let picked = &observed.active;
    let strict = cycle.view.global.synchronous_mode_strict;
    let star = picked.is_empty() && strict;
    let settled = *picked == voters && *picked == observed.listed && observed.num == picked.len();
    let lacks_star = star && !observed.star;
    if settled && !lacks_star {
        cycle.memory.sync.end_confirmation();
        return Ok(());
    }
    let common = voters.intersection(&observed.confirmed);
    if common != voters {
        let text = "Updating synchronous privilege temporarily from";
        cycle.info(format!("{text} {} to {}", voters.as_list(), common.as_list()));
        if !write(cycle, &common)? {
            cycle.info("Synchronous replication key updated by someone else.");
            return Ok(());
        }
    }
    assign(cycle, &observed, &common, star)
}

/// Corrects a key that names another leader or unconfirmed standbys. `None`: the write failed.
fn correct(cycle: &mut Cycle<'_>, observed: &Observed) -> Result<Option<NameSet>, EarlyExit> {
    let state = cycle.cluster.sync.clone();
    let mut voters = sync::voters(&state);
    if !state.leader_matches(cycle.me()) {
        let leader = state.leader.unwrap_or_default();
        let me = cycle.me();
        cycle.warn(format!(
            "Inconsistent state of /sync key detected, leader = {leader} doesn't match {me}, \
             updating synchronous replication key"
        ));
        voters = NameSet::default();
        if !write(cycle, &voters)? {
            cycle.warn("Updating sync state failed");
            return Ok(None);
        }
    }
    let names_unconfirmed = observed.active == voters && voters != observed.confirmed;
    if names_unconfirmed || cycle.cluster.sync.quorum != 0 {
        let confirmed = voters.intersection(&observed.confirmed);
        cycle.warn(format!(
            "Inconsistent state between synchronous_standby_names = {} and /sync = {} key detected, \
             updating synchronous replication key...",
            observed.confirmed.as_list(),
            voters.as_list()
        ));
        if !write(cycle, &confirmed)? {
            cycle.warn("Updating sync state failed");
            return Ok(None);
        }
        voters = confirmed;
    }
    Ok(Some(voters))
}

/// Sets the list, then writes the key with the standbys that are confirmed by then.
fn assign(cycle: &mut Cycle<'_>, observed: &Observed, common: &NameSet, star: bool) -> Result<(), EarlyExit> {
    let picked = &observed.active;
    if star {
        cycle.warn("No standbys available!");
    }
    let text = names::all_of(picked, cycle.facts.version, star.then(|| sync::filler(cycle)));
    let status = cycle.view.status.as_ref();
    let changes = status.is_none_or(|status| status.synchronous_standby_names != text);
    let mut now = observed.clone();
    if changes {
        let shown = if star { "['*']".to_owned() } else { picked.as_list() };
        cycle.info(format!("Assigning synchronous standby status to {shown}"));
        if !standby_names::set(cycle, List::Primary(&text))? {
            return Ok(());
        }
        cycle.memory.sync.await_confirmation(cycle.view.now + sync::CONFIRM);
        let Some(observed) = sync::observe(cycle, false) else { return Ok(()) };
        now = observed;
    }
    // The list was built from `picked`. Standbys that connected or left since are handled in the next cycle.
    let confirmed = now.confirmed.intersection(picked);
    if *picked != confirmed && cycle.memory.sync.confirm_until().is_some_and(|until| cycle.view.now < until) {
        cycle.wake_within(sync::LOOK);
    }
    if confirmed.is_empty() || confirmed == *common {
        return Ok(());
    }
    if write(cycle, &confirmed)? {
        cycle.info(format!("Synchronous standby status assigned to {}", confirmed.as_list()));
    } else {
        cycle.info("Synchronous replication key updated by someone else");
    }
    Ok(())
}

fn write(cycle: &mut Cycle<'_>, standbys: &NameSet) -> Result<bool, EarlyExit> {
    let state = SyncState { sync_standby: standbys.to_vec(), ..sync::alone(cycle) };
    sync::write(cycle, state)
}
