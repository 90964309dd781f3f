//! Failover slots (version 17 and later), which PostgreSQL itself synchronizes to standbys.
//!
//! The agent does not create, copy or advance them. On a standby, it drops any other slot of the same name, which would
//! block their synchronization.

use super::step::{Slot, is_ignored};
use crate::cluster::SlotPlan;
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::SqlError;
use std::borrow::Cow;

const SYNCHRONIZES: &str = "SELECT pg_catalog.current_setting('sync_replication_slots')::boolean";

/// Whether this server is set to synchronize failover slots while it is a standby.
pub(super) async fn synchronizes(session: &Session) -> Result<bool, SqlError> {
    Ok(session.version().at_least(170_000) && session.query(SYNCHRONIZES).await?.first().is_some_and(|row| row.flag(0)))
}

/// The failover slots left over from when this standby was a primary. Nothing advances them, so they retain WAL here
/// and hold back vacuum on the primary. `ignore_slots` protects such a slot only if it does not block synchronization.
pub(super) async fn outdated<'a>(
    session: &Session,
    plan: &SlotPlan,
    failover_slots: &'a [Slot],
) -> Result<Vec<&'a Slot>, SqlError> {
    let mut outdated: Vec<&Slot> = failover_slots.iter().filter(|slot| plan.follows_primary && !slot.synced).collect();
    if outdated.iter().any(|slot| is_ignored(slot, &plan.ignore)) && !synchronizes(session).await? {
        outdated.retain(|slot| !is_ignored(slot, &plan.ignore));
    }
    Ok(outdated)
}

/// The plan without the slots that are failover slots on this server.
pub(super) fn leave_out<'a>(plan: &'a SlotPlan, failover_slots: &[Slot]) -> Cow<'a, SlotPlan> {
    let mut plan = Cow::Borrowed(plan);
    for slot in failover_slots {
        if plan.wanted(&slot.name).is_some() {
            plan.to_mut().slots.retain(|wanted| wanted.name != slot.name);
        }
    }
    plan
}
