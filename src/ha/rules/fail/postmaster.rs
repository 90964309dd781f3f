//! Whether the leader's postmaster hangs. Existing sessions keep working then.

use crate::ha::JobPhase;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::elect::candidates;

/// Whether the postmaster has accepted no connection for `ttl`. An overloaded one is not replaced sooner than after
/// 20 s, even with a short lease.
pub fn accepts_no_connection(cycle: &Cycle<'_>) -> bool {
    cycle.view.server.connection_wait >= cycle.view.global.regular_ttl()
}

/// For a planned stop. After the shutdown checkpoint, a healthy postmaster accepts no connections.
pub fn hangs_in_stop(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let phase = cycle.view.server.job.as_ref().map(|job| &job.phase);
    let is_stopping = cycle.facts.has_lock && matches!(phase, Some(JobPhase::Checkpoint | JobPhase::Stopping));
    Ok(is_stopping && is_hung_and_replaceable(cycle)?)
}

pub fn is_hung_and_replaceable(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    if !accepts_no_connection(cycle) {
        return Ok(false);
    }
    let is_replaceable = !cycle.facts.paused && candidates::has_replacement(cycle)?;
    // A requested member needs no votes for the stop to begin. In maintenance mode, that stop would hang too.
    let needs_request = !is_replaceable && !cycle.facts.paused && cycle.job.is_none();
    let advice = if needs_request {
        ". No member can take over automatically. If a standby is streaming, run `patronictl switchover \
         --candidate MEMBER`"
    } else {
        ""
    };
    let seconds = cycle.view.server.connection_wait.as_secs();
    cycle.warn(format!(
        "PostgreSQL has accepted no new connection for {seconds} s. Check the postmaster process{advice}"
    ));
    Ok(is_replaceable)
}
