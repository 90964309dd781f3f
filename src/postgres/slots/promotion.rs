//! An election ignores the state of the copies. So the winner drops each copy that would skip commits, and its
//! consumer gets an error instead.

use super::list::load;
use super::logical::{self, LogicalMemory};
use super::verify::Verdict;
use crate::cluster::local_slots::drops::may_be_copy;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use std::cell::RefCell;
use std::time::Duration;
use tracing::{error, warn};

/// The cluster has no primary meanwhile.
const TEST_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_millis(20);
const RELEASE_ATTEMPTS: u32 = 50;
/// 11 and later. Ends the agent's own advance of the slot, and returns a row while that has not ended.
const RELEASE: &str = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_replication_slots \
    JOIN pg_catalog.pg_stat_activity ON pid = active_pid WHERE slot_name = {name} AND application_name = 'Patroni'";
const DROP: &str = "SELECT pg_catalog.pg_drop_replication_slot({name})";

/// Calls `give_up` with the name of each slot before it drops that slot.
pub(super) async fn drop_skipping_copies(
    connection: &LocalConnection,
    memory: &RefCell<LogicalMemory>,
    give_up: impl Fn(&str),
) -> Result<(), SqlError> {
    let (instance, session) = (connection.instance(), connection.heartbeat().await?);
    if !session.version().at_least(110_000) {
        return Ok(());
    }
    let mut slots = load(&session).await?;
    slots.retain(|slot| may_be_copy(slot, &instance.settings().global));
    if slots.is_empty() {
        return Ok(());
    }
    logical::note_start(memory, &session).await?;
    slots.retain(|slot| !memory.borrow().is_ready(&slot.name));
    // The time can run out.
    slots.sort_by_key(|slot| memory.borrow().last_verdict(&slot.name) != Some(Verdict::Skips));
    for slot in slots {
        let name = &slot.name;
        release(&session, name).await?;
        if let Err(reason) = logical::test(instance, memory, &slot, TEST_TIMEOUT).await {
            warn!("Could not test logical slot {name} before the promotion: {reason}");
        }
        // Any doubt keeps the slot, because it may be the original of a primary that has crashed.
        if memory.borrow().last_verdict(name) != Some(Verdict::Skips) {
            continue;
        }
        error!("Dropping logical slot {name}, because it would skip changes. Its consumer must take a new snapshot");
        give_up(name);
        release(&session, name).await?;
        if let Err(reason) = session.query(&DROP.replace("{name}", &literal(name))).await {
            error!("Failed to drop logical slot {name}. Stop its consumer, and drop the slot: {reason}");
        }
    }
    Ok(())
}

async fn release(session: &Session, name: &str) -> Result<(), SqlError> {
    for _ in 0..RELEASE_ATTEMPTS {
        if session.query(&RELEASE.replace("{name}", &literal(name))).await?.is_empty() {
            break;
        }
        tokio::time::sleep(RELEASE_POLL).await;
    }
    Ok(())
}
