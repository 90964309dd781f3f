//! Tells the slots of a first table synchronization that began on a primary from those of a standby's own subscribers.

use crate::cluster::local_slots::step::Slot;
use crate::cluster::{SlotPlan, is_table_sync_slot};
use crate::postgres::files;
use crate::sys::durable;
use crate::types::PgVersion;
use std::path::Path;
use tracing::debug;

/// It is in the slot's directory, so that PostgreSQL removes it with the slot.
const MARKER: &str = "patroni.primary";

/// Marks these slots on a primary, and sets [`Slot::is_from_primary`] on a standby.
pub(super) async fn note_origin(data_dir: &Path, version: PgVersion, plan: &SlotPlan, slots: &mut [Slot]) {
    for slot in slots.iter_mut().filter(|slot| is_table_sync_slot(&slot.name)) {
        let marker = data_dir.join("pg_replslot").join(&slot.name).join(MARKER);
        // Older standbys cannot have subscribers.
        slot.is_from_primary = !version.at_least(160_000) || tokio::fs::try_exists(&marker).await.unwrap_or(false);
        if plan.primary && !slot.is_from_primary {
            let mode = files::data_file_mode(data_dir);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || durable::replace(&marker, b"", mode)).await {
                debug!("could not mark slot {}, which may be gone: {error}", slot.name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_origin_of_a_slot_is_kept_on_disk() {
        let data_dir = tempfile::tempdir().unwrap();
        let name = "pg_1_sync_2_3";
        std::fs::create_dir_all(data_dir.path().join("pg_replslot").join(name)).unwrap();
        let is_from_primary = async |version, primary| {
            let mut slots = [Slot { name: name.to_owned(), ..Slot::default() }];
            let plan = SlotPlan { primary, ..SlotPlan::default() };
            note_origin(data_dir.path(), PgVersion(version), &plan, &mut slots).await;
            slots[0].is_from_primary
        };
        assert!(is_from_primary(150_000, false).await && !is_from_primary(160_000, false).await);
        is_from_primary(160_000, true).await;
        assert!(is_from_primary(160_000, false).await);
    }
}
