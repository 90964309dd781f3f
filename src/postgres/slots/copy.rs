//! Copies logical slots from the primary into the data directory of a stopped standby.

use super::decoding_files::{self, Existing};
use super::list::open_on_leader;
use crate::cluster::{SlotCopy, SlotKind, Upstream, WantedSlot};
use crate::postgres::PgError;
use crate::postgres::configuration::stored_slots;
use crate::postgres::connection::session::{Row, Session, literal};
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::files;
use crate::postgres::instance::Instance;
use crate::sys::durable;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tracing::{error, info, warn};

/// 11 and later, on the primary only; the rewind user may call these functions.
const READ: &str = "SELECT slot_name, slot_type, datname, plugin, \
    pg_catalog.encode(pg_catalog.pg_read_binary_file('pg_replslot/' || slot_name || '/state'), 'hex') \
    FROM pg_catalog.pg_get_replication_slots() JOIN pg_catalog.pg_database ON datoid = oid \
    WHERE{failover} NOT pg_catalog.pg_is_in_recovery() AND restart_lsn IS NOT NULL AND slot_name = {name}";
/// How often the reading starts over for a slot that moves.
const ATTEMPTS: u32 = 10;

/// Reads the wanted slots that have the same definition on the leader. Returns none if the leader cannot be queried.
pub async fn read(instance: &Instance, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy> {
    match read_from(instance, leader, wanted).await {
        Ok(copies) => copies,
        Err(reason) => {
            error!("Failed to copy logical slots from the {} via postgresql connection: {reason}", leader.name);
            Vec::new()
        }
    }
}

async fn read_from(instance: &Instance, leader: &Upstream, wanted: &[WantedSlot]) -> Result<Vec<SlotCopy>, SqlError> {
    let session = open_on_leader(instance, leader).await?;
    let failover = if session.version().at_least(170_000) && !instance.settings().global.keeps_logical_slots() {
        " NOT failover AND"
    } else {
        ""
    };
    let mut copies = Vec::new();
    for slot in wanted {
        let sql = READ.replace("{failover}", failover).replace("{name}", &literal(&slot.name));
        match read_slot(&session, &sql, slot).await {
            Ok(copy) => copies.extend(copy),
            Err(reason) if reason.stage == Stage::Statement => error!("Failed to copy slot {}: {reason}", slot.name),
            Err(reason) => return Err(reason),
        }
    }
    Ok(copies)
}

/// The primary removes the files before a slot's `restart_lsn`, so they are complete only if that has not moved.
async fn read_slot(session: &Session, sql: &str, wanted: &WantedSlot) -> Result<Option<SlotCopy>, SqlError> {
    let mut read = None;
    for _ in 0..=ATTEMPTS {
        let Some(state) = session.query(sql).await?.first().and_then(|row| state_of(row, wanted)) else {
            return Ok(None);
        };
        let Some(restart) = stored_slots::restart_lsn(&state) else { return Ok(None) };
        if let Some((_, files)) = read.take().filter(|(before, _)| *before == restart) {
            return Ok(Some(SlotCopy { name: wanted.name.clone(), state, files }));
        }
        let mut files = Vec::new();
        for (path, _) in decoding_files::needed(session, restart).await? {
            files.extend(decoding_files::read(session, &path).await?.map(|content| (path, content)));
        }
        read = Some((restart, files));
    }
    Err(SqlError::new(Stage::Statement, "its restart_lsn moves faster than its files can be read"))
}

fn state_of(row: &Row, wanted: &WantedSlot) -> Option<Vec<u8>> {
    let text = |column| row.text(column).unwrap_or_default();
    let actual = SlotKind::Logical { database: text(2).to_owned(), plugin: text(3).to_owned() };
    if text(1) != "logical" || actual != wanted.kind {
        warn!(
            "Will not copy the logical slot \"{}\" due to the configuration mismatch: configuration={:?}, slot on the \
             primary={actual:?}",
            wanted.name, wanted.kind
        );
        return None;
    }
    // PostgreSQL removes any other slot when it starts.
    let state = from_hex(text(4)).filter(|state| stored_slots::is_lasting_logical(state))?;
    Some(stored_slots::not_synced(state))
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let bytes: Option<Vec<u8>> = digits.map(byte).collect();
    bytes.filter(|bytes| !bytes.is_empty())
}

/// Writes each slot atomically into the data directory. The server must be stopped, because a restartpoint
/// would delete files that no slot needs yet.
///
/// # Errors
/// [`PgError::File`] with the file name.
pub async fn write(instance: &Instance, copies: &[SlotCopy]) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    let slots = data_dir.join("pg_replslot");
    for copy in copies {
        let (directory, files) = (data_dir.clone(), copy.files.clone());
        let write_files = move || {
            files
                .iter()
                .try_for_each(|(path, content)| decoding_files::write(&directory, path, content, Existing::Replace))
        };
        let written = tokio::task::spawn_blocking(write_files).await.map_err(std::io::Error::other).flatten();
        written.map_err(failed("write to", &data_dir.join("pg_logical")))?;
        write_slot(&data_dir, &slots, copy)?;
        info!("copied the logical slot {} from the primary", copy.name);
    }
    Ok(())
}

fn write_slot(data_dir: &Path, slots: &Path, copy: &SlotCopy) -> Result<(), PgError> {
    let (place, temporary) = (slots.join(&copy.name), slots.join(format!("{}.tmp", copy.name)));
    let mode = files::data_file_mode(data_dir);
    remove_directory(&temporary)?;
    fs::create_dir(&temporary).map_err(failed("create", &temporary))?;
    // Add the execute bit for each class that has read access.
    let enter = (mode & 0o444) >> 2 | 0o100;
    fs::set_permissions(&temporary, Permissions::from_mode(mode | enter)).map_err(failed("chmod", &temporary))?;
    files::write(&temporary.join("state"), &copy.state, mode)?;
    remove_directory(&place)?;
    durable::rename(&temporary, &place).map_err(failed("rename", &temporary))
}

fn remove_directory(path: &Path) -> Result<(), PgError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

fn failed(what: &'static str, path: &Path) -> impl Fn(std::io::Error) -> PgError {
    let path: PathBuf = path.to_owned();
    move |error| PgError::File(format!("could not {what} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_the_place_of_what_was_there() {
        let data_dir = tempfile::tempdir().unwrap();
        fs::set_permissions(data_dir.path(), Permissions::from_mode(0o750)).unwrap();
        let slots = data_dir.path().join("pg_replslot");
        for leftover in ["a", "a.tmp"] {
            fs::create_dir_all(slots.join(leftover)).unwrap();
            fs::write(slots.join(leftover).join("old"), "x").unwrap();
        }
        let copy = SlotCopy { name: "a".to_owned(), state: from_hex("00ff10").unwrap(), files: Vec::new() };
        write_slot(data_dir.path(), &slots, &copy).unwrap();
        assert_eq!(fs::read(slots.join("a/state")).unwrap(), [0, 255, 16]);
        assert!(!slots.join("a/old").exists() && !slots.join("a.tmp").exists());
        let mode = |name: &str| fs::metadata(slots.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("a"), mode("a/state")), (0o750, 0o640));
        for bad in ["", "0", "zz"] {
            assert_eq!(from_hex(bad).filter(|b| b.len() > 1), None, "{bad}");
        }
    }
}
