//! A standby that has fetched the history file of a timeline which the cluster then abandoned. PostgreSQL keeps that
//! timeline as its recovery target and rejects the leader's ("is not a child of database system timeline") until it is
//! restarted.

use crate::cluster::{Role, Upstream};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::StartEvent;
use crate::ha::{Cause, Job};
use crate::types::Timeline;

/// The maximum number of skipped timelines that are checked.
const MAX_FILES: usize = 8;

/// Restarts such a standby, once for each timeline of the cluster.
pub fn restart(cycle: &mut Cycle<'_>, upstream: Option<Upstream>, own: Timeline) -> Result<(), EarlyExit> {
    let cluster = cycle.facts.cluster_timeline;
    // After the restart PostgreSQL takes the newest history file, so it must have the leader's.
    let has_file = cycle.view.server.facts.newest_timeline >= Some(cluster);
    let is_due = has_file && cycle.memory.repair.restarted_for() != Some(cluster) && cycle.memory.fault.get().is_none();
    if !is_due || cycle.facts.paused || cycle.facts.starting || cycle.in_standby_cluster() {
        return Ok(());
    }
    let lines = || cycle.cluster.history.iter().flat_map(|history| &history.lines);
    let numbers = (own.0..cluster.0).skip(1).map(Timeline);
    let skipped = numbers.filter(|number| lines().all(|line| line.timeline != *number)).take(MAX_FILES);
    let files = cycle.ask(Vec::from_iter(skipped.map(call::read_history)))?;
    if files.iter().flatten().all(|file| file.lines.is_empty()) {
        return Ok(());
    }
    let job = Job::Follow { upstream: upstream.map(Box::new), role: Role::Replica, timeout: None };
    if cycle.stop_for(Cause::Restart, "restarting to leave an abandoned timeline", job)?.is_ok() {
        cycle.info(format!("Restarting PostgreSQL so that it follows timeline {cluster} instead of an abandoned one"));
        cycle.memory.repair.restart_for(cluster);
        cycle.memory.callbacks.expect(StartEvent::Restart);
    }
    Ok(())
}
