//! The failover slots (version 17 and later) that PostgreSQL itself synchronizes to standbys.
//!
//! The agent does not create, copy or advance them. On a standby, it drops any other slot of the same name, which would
//! block their synchronization. With `keep_logical_slots`, that applies only while `sync_replication_slots` is on.

use crate::cluster::SlotPlan;
use crate::cluster::local_slots::drops::is_outdated;
use crate::cluster::local_slots::step::Slot;
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::SqlError;
use std::borrow::Cow;
use std::collections::BTreeSet;

const SYNCHRONIZES: &str = "SELECT pg_catalog.current_setting('sync_replication_slots')::boolean";

/// Whether this server is set to synchronize failover slots while it is a standby.
pub(super) async fn synchronizes(session: &Session) -> Result<bool, SqlError> {
    Ok(session.version().at_least(170_000) && session.query(SYNCHRONIZES).await?.first().is_some_and(|row| row.flag(0)))
}

/// The names of the slots that are left to PostgreSQL, and whether it is known to synchronize them.
pub(super) async fn left_alone(
    session: &Session,
    plan: &SlotPlan,
    slots: &[Slot],
) -> Result<(BTreeSet<String>, bool), SqlError> {
    let local = slots.iter().filter(|slot| slot.failover);
    let mut names: BTreeSet<String> = local.clone().map(|slot| slot.name.clone()).collect();
    let Some(kept) = &plan.kept else { return Ok((names, false)) };
    names.extend(kept.originals.iter().filter(|(_, original)| original.failover).map(|(name, _)| name.clone()));
    if !plan.primary && !names.is_empty() && synchronizes(session).await? {
        return Ok((names, true));
    }
    // A standby can neither advance nor drop a slot that PostgreSQL has synchronized before.
    Ok((local.filter(|slot| slot.synced && !plan.primary).map(|slot| slot.name.clone()).collect(), false))
}

/// The failover slots that are left over from when this standby was a primary.
pub(super) async fn outdated<'a>(
    session: &Session,
    plan: &SlotPlan,
    failover_slots: &'a [Slot],
) -> Result<Vec<&'a Slot>, SqlError> {
    let mut outdated: Vec<&Slot> = failover_slots.iter().filter(|slot| is_outdated(slot, plan, true)).collect();
    if !outdated.is_empty() && !synchronizes(session).await? {
        outdated.retain(|slot| is_outdated(slot, plan, false));
    }
    Ok(outdated)
}

/// The plan without these slots.
pub(super) fn leave_out<'a>(plan: &'a SlotPlan, names: &BTreeSet<String>) -> Cow<'a, SlotPlan> {
    let mut plan = Cow::Borrowed(plan);
    if names.iter().any(|name| plan.wanted(name).is_some()) {
        plan.to_mut().slots.retain(|wanted| !names.contains(&wanted.name));
    }
    plan
}
