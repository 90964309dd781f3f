//! The only way in which the rules change `synchronous_standby_names` (the list).
//!
//! The list says which standbys a commit waits for. The `sync` key says which members an election must consult. No commit
//! is lost as long as every set of members that can have acknowledged a commit overlaps every set that can decide an
//! election, because the winner must have as much WAL as those whom it has consulted. The list and the key are in different
//! places and cannot change together, so each caller of [`set`] keeps the overlap by the order of its steps:
//!
//! - With `synchronous_mode: on`, a commit waits for every standby in the list. A standby leaves the key **before** it
//!   leaves the list. It enters the key only **after** the list is in effect, and it has confirmed all WAL up to then.
//! - In quorum mode, whatever strengthens the overlap comes **before** whatever relies on it. Fewer names in the list,
//!   more confirmations and more votes strengthen it. [`crate::ha::quorum`] computes those steps.
//! - A promotion keeps in the key only members that have every commit so far. It sets the list **before** the server
//!   accepts writes. If that fails while the key lets another member take over, it writes a key that names only itself.
//! - The user's list returns only when the mode is off, in which an election ignores the key.
//!
//! "In effect" is what [`set`] returns for a primary. It reads the value back, because `ALTER SYSTEM` can override it, and
//! commits do not wait for a first list until the checkpointer has read it. If the outcome is unknown, no further step is
//! taken until the list has been set again.

use crate::cluster::SyncNames;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::{Command, Level, call};
use std::time::Duration;

/// How soon an unconfirmed change is retried.
pub const RETRY: Duration = Duration::from_secs(1);
/// The list of a server whose commits wait for any one standby.
pub const ANY: &str = "*";

/// A value of the list, by the reason for which it is safe.
#[derive(Clone, Copy, Debug)]
pub enum List<'a> {
    /// For the holder of the lock in a synchronous mode, which keeps the order above.
    Primary(&'a str),
    /// For a primary without a synchronous mode that has lost the DCS. Commits only wait for more than before.
    AnyStandby,
    /// A standby acknowledges no commit. The list matters only for its promotion, by the agent or by hand.
    Standby(&'a str),
    /// The mode is off.
    Users,
    /// The same for a standby that has nothing but the placeholder, so that the cycle need not wait for the result.
    UsersUnchecked,
}

/// Sets the list. Returns whether it is known to be in effect: the changes that run at the end of the cycle are not.
pub fn set(cycle: &mut Cycle<'_>, list: List<'_>) -> Result<bool, EarlyExit> {
    let memory = &mut cycle.memory.sync;
    let deferred = match list {
        List::Primary(text) => return set_and_check(cycle, text),
        List::Users => {
            let is_restored = cycle.ask(call::set_sync_names(SyncNames::Users))?.is_ok();
            if is_restored {
                cycle.memory.sync.give_list_back();
            }
            return Ok(is_restored);
        }
        List::AnyStandby => {
            memory.own_list();
            SyncNames::Own(ANY.to_owned())
        }
        List::Standby(text) => {
            memory.own_standby_list();
            SyncNames::Own(text.to_owned())
        }
        List::UsersUnchecked => {
            memory.offer_list_back();
            SyncNames::Users
        }
    };
    cycle.defer(Command::SetSyncNames(deferred));
    Ok(false)
}

fn set_and_check(cycle: &mut Cycle<'_>, text: &str) -> Result<bool, EarlyExit> {
    let outcome = cycle.ask(call::set_sync_names(SyncNames::Own(text.to_owned())))?;
    cycle.memory.sync.own_list();
    let status = match outcome {
        Ok(status) => status,
        Err(failure) => {
            cycle.memory.sync.unsettle();
            cycle.log(Level::Error, format!("failed to set synchronous_standby_names: {failure}"));
            cycle.wake_within(RETRY);
            return Ok(false);
        }
    };
    let taken = status.synchronous_standby_names == text;
    if !taken {
        cycle.warn(format!(
            "synchronous_standby_names should be '{text}', but PostgreSQL has '{}'",
            status.synchronous_standby_names
        ));
    }
    let in_force = !status.waits_for_nobody_yet;
    if taken && !in_force {
        cycle.info("Commits do not wait for standbys yet: PostgreSQL's checkpointer is busy".to_owned());
        cycle.wake_within(RETRY);
    }
    cycle.latest_status = Some(status);
    Ok(taken && in_force)
}
