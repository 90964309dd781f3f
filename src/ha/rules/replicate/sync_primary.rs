//! The primary's part in synchronous replication.
//!
//! Two values must agree: `synchronous_standby_names` lists which standbys commits wait for, and the `sync` key lists
//! which members may take over. They are changed one after the other, the key by compare-and-swap. A change with an
//! unknown outcome may still take effect, so `settle` rules that out before anything else is decided.

use super::standby_names::{self, List};
use super::sync::{self, alone, filler, mode, quorum_is_active, voters, write};
use super::{sync_blocked, sync_priority, sync_quorum, sync_reconnect};
use crate::cluster::SyncState;
use crate::config::settings::SynchronousMode;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::sync::appearance::Changed;
use crate::ha::sync::{NameSet, names};
use std::sync::Arc;

/// Runs on a primary after it has renewed the lock.
pub fn maintain(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    sync_blocked::report(cycle);
    if !settle(cycle)? {
        return Ok(());
    }
    match mode(cycle) {
        SynchronousMode::Off => switch_off(cycle),
        _ if !is_in_force(cycle)? || sync_reconnect::awaits_standby(cycle)? => Ok(()),
        SynchronousMode::On if super::logical::handover::holds_sync_list(cycle) => Ok(()),
        SynchronousMode::On => sync_priority::maintain(cycle),
        SynchronousMode::Quorum => sync_quorum::maintain(cycle),
    }
}

/// Whether the list that the server shows is in effect. Until then only this member is known to have all commits.
fn is_in_force(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let Some(status) = cycle.view.status.as_ref().filter(|status| status.waits_for_nobody_yet) else { return Ok(true) };
    let listed = names::parse(&status.synchronous_standby_names).unwrap_or_default();
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let named: NameSet = listed.names.iter().map(|name| renamed.member(name)).collect();
    let is_listed = |name: &str| listed.star || named.contains(renamed.member(name));
    let there = status.replication.iter().filter(|row| is_listed(&row.application_name));
    let in_vain = there.count() < listed.num && !cycle.view.global.synchronous_mode_strict;
    let until = cycle.memory.sync.confirm_until().unwrap_or(cycle.view.now + cycle.view.global.loop_wait);
    cycle.memory.sync.await_confirmation(until);
    if cycle.view.now < until {
        cycle.wake_within(sync::RETRY);
    }
    // Names that an earlier agent process wrote to the key were valid, so they stay.
    if cycle.memory.sync.owns_list() && !voters(&cycle.cluster.sync).is_empty() {
        let alone = alone(cycle);
        if !write(cycle, alone)? {
            return Ok(false);
        }
    }
    // Commits may be waiting anyway, with too few standbys to confirm them.
    if in_vain && voters(&cycle.cluster.sync).is_empty() {
        standby_names::set(cycle, List::Primary(""))?;
    }
    Ok(false)
}

/// Returns whether the server may be promoted: either the key allows no other member to take over, or the list already
/// waits for as many standbys as the key promises.
pub fn before_promotion(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    cycle.memory.sync.forget_primary();
    // The key and the list are both written below, which supersedes any unconfirmed change.
    cycle.memory.sync.settle();
    if mode(cycle) == SynchronousMode::Off {
        switch_off(cycle)?;
        return Ok(true);
    }
    let strict = cycle.view.global.synchronous_mode_strict;
    let version = cycle.facts.version;
    let mut others_may_take_over = quorum_is_active(cycle);
    let Some(text) = (if quorum_is_active(cycle) {
        sync_quorum::list_to_promote_with(cycle)?
    } else if mode(cycle) == SynchronousMode::Quorum {
        // A former standby cluster has no key, and without one any standby could take over after the first commits.
        let is_switching = cycle.cluster.running_operation().is_some_and(|operation| operation.switch().is_some());
        let needs_key = is_switching || cycle.role == crate::cluster::Role::StandbyLeader;
        let key = alone(cycle);
        let may_go_on = !needs_key || write(cycle, key)?;
        may_go_on.then(|| names::any_of(usize::from(strict), &NameSet::default(), version, filler(cycle)))
    } else {
        let kept = kept_standbys(cycle);
        others_may_take_over |= !kept.is_empty();
        let state = SyncState { sync_standby: kept.to_vec(), ..alone(cycle) };
        write(cycle, state)?.then(|| names::all_of(&kept, version, strict.then(|| filler(cycle))))
    }) else {
        return Ok(false);
    };
    if standby_names::set(cycle, List::Primary(&text))? {
        return Ok(true);
    }
    // The first commits may not wait for any standby, so no other member may take over until the list is in effect. The
    // promotion does not wait for that: with a full disk this member would keep the lock and never become a primary.
    if others_may_take_over {
        let alone = alone(cycle);
        return write(cycle, alone);
    }
    Ok(true)
}

/// The standbys that are synchronous from the start of a promotion in priority mode. These are all members that have
/// the former leader's acknowledged commits, if strict mode keeps its names or this member was that leader and was only
/// restarted. Otherwise none.
fn kept_standbys(cycle: &Cycle<'_>) -> NameSet {
    let state = &cycle.cluster.sync;
    if !cycle.view.global.keeps_sync_names() && !state.leader_matches(cycle.me()) {
        return NameSet::default();
    }
    let others = sync::members(state).without(cycle.me()).difference(&sync::unfit(cycle));
    // Before 9.6 a server waits for one standby only.
    if cycle.facts.version_at_least(90_600) || others.len() < 2 {
        return others;
    }
    let one = state.leader.as_deref().filter(|leader| others.contains(leader)).or_else(|| others.iter().next());
    one.into_iter().collect()
}

/// Deletes the key first, so that it no longer restricts a failover. Then restores the user's list.
fn switch_off(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let state = cycle.cluster.sync.clone();
    // An earlier agent process may have left its own list. If the list is the user's, nothing changes.
    let left_behind = !cycle.memory.sync.has_given_list_back()
        && state.is_empty()
        && cycle.view.status.as_ref().is_some_and(|status| !status.synchronous_standby_names.is_empty());
    let mut give_back = cycle.memory.sync.owns_list() || left_behind;
    if let Some(revision) = state.revision
        && !state.is_empty()
    {
        match cycle.ask(call::delete_sync(revision))? {
            Ok(()) => {
                cycle.info("Disabled synchronous replication");
                Arc::make_mut(&mut cycle.cluster).sync = SyncState::default();
                give_back = true;
            }
            Err(failure) => cycle.warn(format!("the sync key could not be deleted: {failure}")),
        }
    }
    if give_back && standby_names::set(cycle, List::Users)? {
        cycle.memory.sync.switch_off();
    }
    Ok(())
}

/// An unconfirmed change from an earlier cycle could take effect at any time. Rewriting the key unchanged gives it a
/// new revision, so the old write fails. Changes of the list are applied in order, so setting it again has the same
/// effect.
fn settle(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    if !cycle.memory.sync.is_unsettled() {
        return Ok(true);
    }
    cycle.memory.sync.settle();
    let state = cycle.cluster.sync.clone();
    if state.revision.is_some() && !write(cycle, state)? {
        cycle.memory.sync.unsettle();
        return Ok(false);
    }
    let Some(status) = &cycle.view.status else { return Ok(false) };
    let text = status.synchronous_standby_names.clone();
    standby_names::set(cycle, List::Primary(&text))
}
