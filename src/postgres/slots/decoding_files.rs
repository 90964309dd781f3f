//! The files in `pg_logical` that a logical slot needs besides its state and its WAL.
//!
//! If transactions were running at `restart_lsn`, decoding starts from the snapshot that was saved there. Without it,
//! PostgreSQL builds a new one and skips the commits until then, without an error. The mappings let decoding read
//! catalogs that VACUUM FULL has rewritten since. A standby deletes both at a restartpoint unless a slot needs them.

use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::files;
use crate::sys::durable;
use crate::types::Lsn;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// 11 and later; the rewind user may call these functions.
const LIST: &str = "SELECT directory || '/' || name FROM (VALUES ('snapshots'), ('mappings')) AS d (directory), \
    pg_catalog.pg_ls_dir('pg_logical/' || directory, true, false) AS name";
/// The server inserts line breaks into base64.
pub(super) const READ: &str = "SELECT pg_catalog.translate(pg_catalog.encode(\
    pg_catalog.pg_read_binary_file({file}, {offset}, {length}, true), 'base64'), E'\\n', '')";
/// Bytes per read, small enough for the statement timeout.
pub(super) const CHUNK: usize = 1 << 19;

/// A file and the WAL position in its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecodingFile {
    Snapshot(Lsn),
    Mapping(Lsn),
}

impl DecodingFile {
    /// `path` is relative to `pg_logical`. It comes from another server, so only PostgreSQL's own names are accepted.
    pub fn of(path: &str) -> Option<Self> {
        let number = |text: &str| {
            let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
            u32::from_str_radix(text, 16).ok().filter(|_| is_hex).map(u64::from)
        };
        let lsn = |(high, low)| Some(Lsn(number(high)? << 32 | number(low)?));
        if let Some(name) = path.strip_prefix("snapshots/") {
            return lsn(name.strip_suffix(".snap")?.split_once('-')?).map(Self::Snapshot);
        }
        let parts: Vec<&str> = path.strip_prefix("mappings/map-")?.split('-').collect();
        let [database, relation, position, mapped_xid, xid] = parts[..] else { return None };
        let are_numbers = [database, relation, mapped_xid, xid].into_iter().all(|part| number(part).is_some());
        lsn(position.split_once('_')?).filter(|_| are_numbers).map(Self::Mapping)
    }

    /// Decoding saves the later snapshots again by itself.
    fn is_needed_from(self, restart: Lsn) -> bool {
        match self {
            Self::Snapshot(lsn) => lsn == restart,
            Self::Mapping(lsn) => lsn >= restart,
        }
    }
}

/// The files of the session's server that a slot with this `restart_lsn` needs.
pub(super) async fn needed(session: &Session, restart: Lsn) -> Result<Vec<(String, DecodingFile)>, SqlError> {
    let rows = session.query(LIST).await?;
    let all = rows.iter().filter_map(|row| Some((row.text(0)?.to_owned(), DecodingFile::of(row.text(0)?)?)));
    Ok(all.filter(|(_, file)| file.is_needed_from(restart)).collect())
}

/// `None`: the server has removed the file.
pub(super) async fn read(session: &Session, path: &str) -> Result<Option<Vec<u8>>, SqlError> {
    let sql = READ.replace("{length}", &CHUNK.to_string()).replace("{file}", &literal(&format!("pg_logical/{path}")));
    let mut content = Vec::new();
    loop {
        let rows = session.query(&sql.replace("{offset}", &content.len().to_string())).await?;
        let Some(text) = rows.first().and_then(|row| row.text(0)) else { return Ok(None) };
        let chunk =
            BASE64_STANDARD.decode(text).map_err(|e| SqlError::new(Stage::Statement, format!("{path}: {e}")))?;
        content.extend(&chunk);
        if chunk.len() < CHUNK {
            return Ok(Some(content));
        }
    }
}

/// Whether this data directory has the snapshot that was saved at this position.
pub(super) async fn has_snapshot(data_dir: &Path, lsn: Lsn) -> bool {
    let name = format!("pg_logical/snapshots/{:X}-{:X}.snap", lsn.0 >> 32, lsn.0 & u64::from(u32::MAX));
    tokio::fs::try_exists(data_dir.join(name)).await.unwrap_or(false)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    /// The server is stopped. Replay can have written only the end of a mapping.
    Replace,
    /// The server runs, and may be writing to the file.
    Keep,
}

/// Writes one file durably. Blocks.
pub(super) fn write(data_dir: &Path, path: &str, content: &[u8], existing: Existing) -> io::Result<()> {
    let directory = data_dir.join("pg_logical");
    // PostgreSQL would read a temporary file beside the mappings as one of them.
    let (place, temporary) = (directory.join(path), directory.join(path.replace('/', ".") + ".tmp"));
    let mode = files::data_file_mode(data_dir);
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    if existing == Existing::Keep && place.try_exists()? {
        return fs::remove_file(temporary);
    }
    durable::rename(&temporary, &place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_needs_its_first_snapshot_and_all_later_mappings() {
        for (path, expected) in [
            ("snapshots/1-A0.snap", Some(true)),
            ("snapshots/1-A8.snap", Some(false)),
            ("mappings/map-5-4eb-1_A8-2d5-2d9", Some(true)),
            ("mappings/map-5-4eb-0_FFA8-2d5-2d9", Some(false)),
            ("snapshots/1-A0.snap.77.tmp", None),
            ("snapshots/+1-A0.snap", None),
            ("mappings/map-5-4eb-1_A8-2d5-2d9/../../x", None),
            ("mappings/map-5", None),
        ] {
            assert_eq!(DecodingFile::of(path).map(|it| it.is_needed_from(Lsn(0x1_0000_00A0))), expected, "{path}");
        }
    }

    #[tokio::test]
    async fn a_file_of_a_running_server_is_not_replaced() {
        let data_dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(data_dir.path().join("pg_logical/snapshots")).unwrap();
        for (content, existing, expected) in
            [("a", Existing::Keep, "a"), ("b", Existing::Keep, "a"), ("c", Existing::Replace, "c")]
        {
            write(data_dir.path(), "snapshots/1-A0.snap", content.as_bytes(), existing).unwrap();
            assert_eq!(fs::read_to_string(data_dir.path().join("pg_logical/snapshots/1-A0.snap")).unwrap(), expected);
        }
        assert_eq!(fs::read_dir(data_dir.path().join("pg_logical")).unwrap().count(), 1);
        assert!(has_snapshot(data_dir.path(), Lsn(0x1_0000_00A0)).await);
    }
}
