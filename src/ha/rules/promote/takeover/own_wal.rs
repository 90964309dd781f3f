//! A promotion forks where replay ends, and a received position only counts bytes: the archive can have overwritten
//! them, and a standby sends a damaged segment like any other. So the holder needs proof of the WAL between its replay
//! position and the last commit that it must keep. Replay gives it, and so does reading `pg_wal`, which is faster and
//! also works while replay is paused, delayed or blocked by a query.

use super::{Count, NextStep, archive, manual, refuse};
use crate::cluster::{ControlData, NodeStatus};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::{RequiredWal, Takeover};
use crate::types::Lsn;
use std::time::Duration;

/// How long replay may stand still before WAL that cannot be read. PostgreSQL tries its sources again every 5 s.
const TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_SEGMENT: u64 = 16 << 20;

/// What the holder must prove. A member on a later timeline has replayed all WAL before its fork.
pub(super) fn required(cycle: &Cycle<'_>, takeover: &Takeover, count: &Count<'_>) -> Option<RequiredWal> {
    let shared = count.own.shared?;
    let until = match takeover.request() {
        None => count.election.confirmed()?,
        // The leader has published the end of its WAL.
        Some(request) if request.leader.is_some() => {
            count.election.confirmed().unwrap_or_default().max(cycle.cluster.last_lsn().min(shared))
        }
        Some(_) => shared.min(takeover.furthest_standby()?),
    };
    let own = count.election.responses.iter().find(|peer| peer.name == cycle.me())?;
    let timeline = own.wal_end().timeline().unwrap_or(count.election.cluster.lineage().timeline());
    Some(RequiredWal { timeline, until, read_until: Lsn(0), replay: None })
}

/// Reads one segment in each cycle, so that the lock is renewed in between.
pub(super) fn prove(
    cycle: &mut Cycle<'_>,
    takeover: &mut Takeover,
    status: &NodeStatus,
) -> Result<NextStep, EarlyExit> {
    let Some(wal) = takeover.required_wal() else { return Ok(NextStep::Promote) };
    let replayed = status.replay_lsn.unwrap_or_default();
    let proven = replayed.max(wal.read_until);
    if proven >= wal.until {
        return Ok(NextStep::Promote);
    }
    let size = cycle.view.server.facts.control.as_ref().and_then(ControlData::segment_size);
    let segment_end = (proven.0 + 1).checked_next_multiple_of(size.unwrap_or(DEFAULT_SEGMENT));
    let next = segment_end.map_or(wal.until, Lsn).min(wal.until);
    let problem = match cycle.ask(call::own_wal_reaches(wal.timeline, next))? {
        Ok(true) => {
            if next < wal.until {
                cycle.info(format!("Checking the WAL that is not yet replayed: at {next} of {}", wal.until));
            }
            takeover.wal_is_intact(next);
            cycle.wake_within(Duration::ZERO);
            return Ok(NextStep::Wait);
        }
        Ok(false) => format!("its WAL is damaged or missing before {next}"),
        Err(failure) => failure.to_string(),
    };
    // Only the server can read encrypted WAL, and the archive can have an intact copy.
    let replay = takeover.wal_is_unreadable(replayed, cycle.view.now);
    if replay.duration(cycle.view.now) < TIMEOUT || archive::is_fetching(cycle) {
        return Ok(NextStep::Wait);
    }
    let reason = format!("this member has not replayed the confirmed position {}, and {problem}", wal.until);
    if takeover.is_manual_failover() {
        cycle.warn(format!("The failover can lose commits: {reason}"));
        takeover.give_up_wal();
        manual::leave_ahead(cycle, takeover, proven);
        return Ok(NextStep::Promote);
    }
    Ok(match refuse(cycle, status, reason) {
        NextStep::Release(reason) => NextStep::RestartAsStandby(reason),
        other => other,
    })
}
