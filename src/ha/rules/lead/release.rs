//! The only way to release the leader lock. Another member can be promoted at once, so the local server must be unable
//! to accept writes. `demote::resign` stops a server that can.

use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::invariant::is_paused_with_other_cluster;
use crate::ha::{Decision, Level, Proof, Writes};
use crate::types::Lsn;

/// Releases the lock, and publishes `optime` as the end of this member's WAL. If the DCS does not confirm that, the lock is
/// no longer renewed and expires. Without a proof, the lock is renewed instead and the cycle ends.
pub fn now(cycle: &mut Cycle<'_>, optime: Option<Lsn>) -> Result<(), EarlyExit> {
    if !is_allowed(cycle) {
        cycle.renew()?;
        return Err(EarlyExit::End(Box::new(Decision::LockKept)));
    }
    let outcome = cycle.ask(call::release_leader(optime))?;
    cycle.is_lock_attended = true;
    cycle.forget_lease();
    match outcome {
        Ok(()) | Err(Failure::Conflict) => cycle.info("Leader key released"),
        Err(failure) => cycle.log(Level::Error, format!("failed to release the leader key: {failure}")),
    }
    Ok(())
}

pub fn is_allowed(cycle: &Cycle<'_>) -> bool {
    match cycle.view.writes() {
        Writes::Impossible(Proof::NoProcess | Proof::ShutDown) => true,
        Writes::Impossible(Proof::UnsignalledStandby) => !may_have_unrecorded_signal(cycle),
        // As in Patroni: its writes are not this cluster's.
        Writes::Possible(_) => is_paused_with_other_cluster(cycle.view),
    }
}

/// An earlier agent that held this lock can have signalled the server without a record: Python Patroni keeps none, and a
/// full disk takes none. That does not hold up an operator who works in maintenance mode or with a recovery target.
fn may_have_unrecorded_signal(cycle: &Cycle<'_>) -> bool {
    let is_left_to_operator = cycle.facts.paused || cycle.view.server.facts.recovery_target.is_some();
    cycle.memory.promotion.was_down() && !is_left_to_operator
}
