//! An asynchronous primary that cannot reach the DCS may be partitioned from all members. Another member then takes
//! over, and the commits that this primary acknowledges until its lease expires are lost.
//!
//! To prevent that, commits wait for any one standby until the DCS responds. If a standby is reachable, this costs a
//! round trip. Otherwise no commit is acknowledged: it completes when the network recovers, or its connection is closed
//! when the server stops.

use crate::cluster::ReplicationConnection;
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::replicate::standby_names::{self, List};
use crate::ha::rules::replicate::sync;
use crate::ha::sync::appearance::Changed;
use crate::ha::sync::senders::Context;

/// Makes commits wait for a standby. Skipped if no other member was streaming, because none could confirm them.
pub fn hold_commits(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let view = cycle.view;
    let Some(status) = view.status.as_ref().filter(|s| !s.in_recovery && s.synchronous_standby_names.is_empty()) else {
        return Ok(());
    };
    if sync::mode(cycle) != SynchronousMode::Off {
        return Ok(());
    }
    let Some(cluster) = cycle.memory.last_led.clone() else { return Ok(()) };
    let renamed = Changed::of(&cluster, cycle.facts.version);
    let me = cycle.me();
    let context = Context { cluster: &cluster, global: &view.global, version: cycle.facts.version, me, now: view.now };
    let is_member = |row: &ReplicationConnection| {
        let name = renamed.member(&row.application_name);
        let is_fit = cluster.member(name).is_some_and(|member| member.data.replication_fault.is_none());
        name != me && is_fit && context.fits_slot(row, name)
    };
    let streams = status.replication.iter().any(|row| row.state == "streaming" && is_member(row));
    if !streams || cycle.in_standby_cluster() {
        return Ok(());
    }
    cycle.info("The DCS is unreachable: commits wait for a standby until it responds, so that a failover loses none");
    standby_names::set(cycle, List::AnyStandby).map(drop)
}

/// A standby restores the `synchronous_standby_names` that it overrode as a primary. A primary does so after it has
/// renewed its lease.
pub fn end_on_standby(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let held = |s: &crate::cluster::NodeStatus| s.in_recovery && s.synchronous_standby_names == standby_names::ANY;
    let ours = cycle.memory.sync.owns_list() || !cycle.memory.sync.has_given_list_back();
    let held = ours && cycle.view.status.as_ref().is_some_and(held);
    if held && sync::mode(cycle) == SynchronousMode::Off && cycle.job.is_none() {
        standby_names::set(cycle, List::Users)?;
    }
    Ok(())
}
