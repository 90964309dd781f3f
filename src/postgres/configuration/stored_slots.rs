//! PostgreSQL does not start if its parameters do not allow for the slots in its data directory. Dropping a slot needs
//! a running server, so the parameters are raised until the next restart.

use super::parameters::{self, Parameters};
use crate::types::{Lsn, PgVersion};
use std::path::Path;
use tracing::warn;

/// The offset of the database's OID in a slot's state file, in all versions. The slot's persistency follows.
const DATABASE_AT: usize = 80;
const RESTART_LSN_AT: usize = 96;
/// The offset of the file's version, which follows the checksum and is the first byte that it covers.
const VERSION_AT: usize = 8;
/// The file's version in PostgreSQL 17 to 19.
const VERSION_WITH_SYNCED: u32 = 5;
const SYNCED_AT: usize = 193;
const ZERO: &[u8] = &[0; 4];

/// Whether this state file is that of a logical slot that outlasts a restart.
pub(crate) fn is_lasting_logical(state: &[u8]) -> bool {
    let fields = state.get(DATABASE_AT..DATABASE_AT + 8).map(|fields| fields.split_at(4));
    fields.is_some_and(|(database, persistency)| database != ZERO && persistency == ZERO)
}

/// `restart_lsn` in a state file.
pub(crate) fn restart_lsn(state: &[u8]) -> Option<Lsn> {
    Some(Lsn(u64::from_ne_bytes(*state.get(RESTART_LSN_AT..)?.first_chunk()?)))
}

/// Clears `synced` in a state file. A promoted standby keeps that flag, and a standby cannot advance a slot that has it.
pub(crate) fn not_synced(mut state: Vec<u8>) -> Vec<u8> {
    let has_flag = state.get(VERSION_AT..VERSION_AT + 4) == Some(&VERSION_WITH_SYNCED.to_ne_bytes());
    if let Some(synced) = state.get_mut(SYNCED_AT).filter(|_| has_flag) {
        *synced = 0;
        let checksum = crc32c::crc32c(state.get(VERSION_AT..).unwrap_or_default());
        state.splice(VERSION_AT - 4..VERSION_AT, checksum.to_ne_bytes());
    }
    state
}

pub(super) async fn raise(data_dir: &Path, parameters: &mut Parameters, version: PgVersion) {
    let Ok(mut entries) = tokio::fs::read_dir(data_dir.join("pg_replslot")).await else { return };
    let (mut count, mut logical) = (0_u32, None);
    while let Ok(Some(entry)) = entries.next_entry().await {
        let Ok(state) = tokio::fs::read(entry.path().join("state")).await else { continue };
        count += 1;
        logical = logical.or(is_lasting_logical(&state).then(|| entry.file_name()));
    }
    let Some(slot) = logical else { return };
    if parameters::get(parameters, "wal_level") != Some("logical") && !version.at_least(190_000) {
        warn!(
            "Starting with wal_level=logical because of logical slot {}. Drop it on the primary first",
            slot.display()
        );
        parameters::set(parameters, "wal_level", "logical".to_owned());
    }
    let limit = parameters::get(parameters, "max_replication_slots").and_then(|value| value.parse::<u32>().ok());
    if limit.is_some_and(|limit| limit < count) {
        warn!("Starting with max_replication_slots={count} because so many slots exist. Raise it, or drop slots");
        parameters::set(parameters, "max_replication_slots", count.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_lasting_logical_slot_raises_parameters() {
        let data_dir = tempfile::tempdir().unwrap();
        let raised = async |name: &str, database: u32, persistency: u32| {
            let directory = data_dir.path().join("pg_replslot").join(name);
            std::fs::create_dir_all(&directory).unwrap();
            let state = [&[1; DATABASE_AT][..], &database.to_ne_bytes(), &persistency.to_ne_bytes()].concat();
            std::fs::write(directory.join("state"), state).unwrap();
            let configured = [("wal_level", "replica"), ("max_replication_slots", "1")];
            let mut parameters: Parameters =
                configured.map(|(k, v)| (k.to_owned(), v.to_owned())).into_iter().collect();
            raise(data_dir.path(), &mut parameters, PgVersion(150_000)).await;
            parameters.into_values().collect::<Vec<_>>()
        };
        assert_eq!(raised("physical", 0, 0).await, ["replica", "1"]);
        assert_eq!(raised("temporary", 5, 2).await, ["replica", "1"]);
        assert_eq!(raised("logical", 5, 0).await, ["logical", "3"]);
    }
}
