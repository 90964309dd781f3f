//! The demotion of a primary whose cluster became a standby cluster. The shutdown checkpoint is archived, so that the
//! remote cluster can replay it and no member needs a rewind. The leader keeps the lock.

use super::{announce_stop, begin_wait, during_stop, follow, wait_or_follow};
use crate::cluster::Status;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, Step};
use crate::ha::memory::{Archiving, Demotion};
use crate::ha::{Command, Job, JobResult};

/// The name of this demotion in the log.
pub(super) const ACTION: &str = "demoting to a standby cluster";

/// Whether the segment with the shutdown checkpoint must be archived. If the query fails, archiving is assumed to be
/// on, and the job checks it.
pub(super) fn archiving(cycle: &mut Cycle<'_>) -> Result<Archiving, EarlyExit> {
    let off = cycle.ask(call::query_archiving())? == Ok(false);
    Ok(if off { Archiving::Off } else { Archiving::Due })
}

pub(super) fn is_archiving(cycle: &Cycle<'_>, demotion: &Demotion) -> bool {
    matches!(demotion.archiving(), Archiving::Begun(id) if cycle.job == Some(id))
}

/// After the stop: archive, publish the end of WAL, and start as a standby of the remote server, keeping the lock.
pub(super) fn after_stop(cycle: &mut Cycle<'_>, demotion: &Demotion) -> Step {
    if !matches!(demotion.archiving(), Archiving::Begun(_)) {
        announce_stop(cycle, demotion);
        if begin_archiving(cycle, demotion)? {
            return Ok(during_stop(cycle));
        }
    }
    if demotion.is_released() {
        begin_wait(cycle);
        return wait_or_follow(cycle);
    }
    if let Some(JobResult::Stopped { checkpoint, .. }) = demotion.stop().result().cloned()
        && cycle.facts.has_lock
    {
        cycle.defer(Command::WriteStatus(Status { optime: Some(checkpoint), ..cycle.cluster.status.clone() }));
    }
    follow(cycle)
}

/// A server that was not shut down cleanly has no checkpoint to archive.
fn begin_archiving(cycle: &mut Cycle<'_>, demotion: &Demotion) -> Result<bool, EarlyExit> {
    if demotion.archiving() == Archiving::Off {
        cycle.info("Not archiving latest checkpoint WAL file. Archiving is not configured.");
        return Ok(false);
    }
    if !matches!(demotion.stop().result(), Some(JobResult::Stopped { .. })) {
        return Ok(false);
    }
    let Ok(id) = cycle.start(ACTION, Job::ArchiveCheckpoint)? else { return Ok(false) };
    cycle.memory.demotion.archiving_started(id);
    Ok(true)
}
