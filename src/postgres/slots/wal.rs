//! Fetches WAL that a standby's logical slot needs from before the standby was created. The leader retains it for its
//! own slot. Without it, the slot's consumer cannot resume after a failover.

use super::decoding_files::{CHUNK, READ};
use super::list::open_on_leader;
use crate::cluster::Upstream;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::files;
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::sys::durable;
use crate::types::Lsn;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use tracing::info;

/// 11 and later, on the primary; the rewind user may call these functions.
const LIST: &str = "SELECT name FROM pg_catalog.pg_ls_dir('pg_wal', true, false) AS name \
    WHERE NOT pg_catalog.pg_is_in_recovery()";
/// Maximum number of segments per slot pass. The next pass continues.
const MOST_SEGMENTS: usize = 64;
/// PostgreSQL removes files with such names at startup.
const TEMPORARY: &str = "xlogtemp.patroni";
/// The offset of the start position in a segment's header.
const POSITION_AT: usize = 8;

/// Why the WAL is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// It may still be fetched.
    Waits(String),
    /// The leader does not have it either.
    Gone(String),
}

/// Ensures that all WAL between two positions is in the local WAL directory, fetching missing segments from the leader.
pub(crate) async fn complete(instance: &Instance, leader: Option<&Upstream>, from: Lsn, to: Lsn) -> Result<(), Lack> {
    let waits = |reason: String| Lack::Waits(format!("WAL from {from} onward is missing: {reason}"));
    let wal = instance.wal_dir();
    let (missing, size) = missing(&wal, from, to).map_err(|e| waits(format!("{}: {e}", wal.display())))?;
    let Some(first) = missing.first() else { return Ok(()) };
    let leader = leader.ok_or_else(|| waits("there is no leader to fetch it from".to_owned()))?;
    let free_space = free_space(&wal).map_err(|e| waits(format!("{}: {e}", wal.display())))?;
    if (missing.len() as u64).saturating_mul(size) > free_space / 2 {
        return Err(waits(format!("its {} segments would take more than half of the free disk space", missing.len())));
    }
    let session = open_on_leader(instance, leader).await.map_err(|e| waits(e.to_string()))?;
    let rows = session.query(LIST).await.map_err(|e| waits(e.to_string()))?;
    let there = by_number(rows.iter().filter_map(|row| row.text(0)), size);
    if there.is_empty() {
        return Err(waits(format!("{} is not a primary", leader.name)));
    }
    if !there.contains_key(first) {
        return Err(Lack::Gone(format!("WAL from {from} onward is missing, and {} has removed it", leader.name)));
    }
    info!("Fetching WAL that a logical slot needs from {}: {} segments starting at {from}", leader.name, missing.len());
    let running = postmaster::find(instance);
    for number in missing.iter().take(MOST_SEGMENTS) {
        for name in there.get(number).into_iter().flatten() {
            if running.is_none() || postmaster::find(instance) != running {
                return Err(waits("the server was stopped during the fetch".to_owned()));
            }
            fetch(instance, &session, name, *number, size).await.map_err(waits)?;
        }
    }
    if missing.len() > MOST_SEGMENTS { Err(waits("it is being fetched".to_owned())) } else { Ok(()) }
}

/// Bytes available to this user.
fn free_space(directory: &Path) -> std::io::Result<u64> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The numbers of the missing segments between two positions, and the segment size. The segment of `to`, the replay
/// position, is excluded, because a copy would replace the file that the WAL receiver is writing.
fn missing(wal: &Path, from: Lsn, to: Lsn) -> std::io::Result<(Vec<u64>, u64)> {
    let names: Vec<String> = fs::read_dir(wal)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<std::io::Result<_>>()?;
    let segment = names.iter().find(|name| is_segment(name)).ok_or(std::io::ErrorKind::NotFound)?;
    let size = fs::metadata(wal.join(segment))?.len().max(1 << 20);
    let there: BTreeSet<u64> = by_number(names.iter().map(String::as_str), size).into_keys().collect();
    Ok(((from.0 / size..to.0 / size).filter(|number| !there.contains(number)).collect(), size))
}

fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Groups segment files by number, across timelines.
fn by_number<'a>(names: impl Iterator<Item = &'a str>, size: u64) -> BTreeMap<u64, Vec<String>> {
    let mut found: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for name in names.filter(|name| is_segment(name)) {
        let half = |range| name.get(range).and_then(|digits| u64::from_str_radix(digits, 16).ok());
        if let (Some(high), Some(low)) = (half(8..16), half(16..24)) {
            found.entry(high * ((1 << 32) / size) + low).or_default().push(name.to_owned());
        }
    }
    found
}

/// Copies one segment atomically.
async fn fetch(instance: &Instance, session: &Session, name: &str, number: u64, size: u64) -> Result<(), String> {
    let wal = instance.wal_dir();
    let temporary = wal.join(TEMPORARY);
    let failed = |e: std::io::Error| format!("{name}: {e}");
    let mode = files::data_file_mode(&instance.data_dir());
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&temporary).map_err(failed)?;
    let mut offset = 0;
    while offset < size {
        let sql = READ.replace("{file}", &literal(&format!("pg_wal/{name}"))).replace("{offset}", &offset.to_string());
        let rows = session.query(&sql.replace("{length}", &CHUNK.to_string())).await.map_err(|e| e.to_string())?;
        let text = rows.first().and_then(|row| row.text(0)).unwrap_or_default().to_owned();
        let written: Written = write(file, text).await.map_err(failed)?;
        if written.length == 0 {
            return Err(format!("{name} ends at {offset}"));
        }
        if offset == 0 && written.position != Some(Lsn(number * size)) {
            return Err(format!("{name} has been recycled"));
        }
        (file, offset) = (written.file, offset + written.length as u64);
    }
    let (name, place) = (name.to_owned(), wal.join(name));
    let installed = tokio::task::spawn_blocking(move || install(&file, &temporary, &wal, &place, mode)).await;
    installed.map_err(std::io::Error::other).flatten().map_err(|e| format!("{name}: {e}"))
}

fn position(segment: &[u8]) -> Option<Lsn> {
    let bytes = segment.get(POSITION_AT..POSITION_AT + 8)?;
    Some(Lsn(u64::from_ne_bytes(bytes.try_into().ok()?)))
}

/// The result of writing a chunk.
struct Written {
    file: File,
    length: usize,
    /// The segment's start position, if this was its first chunk.
    position: Option<Lsn>,
}

async fn write(mut file: File, text: String) -> std::io::Result<Written> {
    let work = move || {
        let bytes = BASE64_STANDARD.decode(text).map_err(std::io::Error::other)?;
        file.write_all(&bytes)?;
        Ok(Written { file, length: bytes.len(), position: position(&bytes) })
    };
    tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other)?
}

/// Marks the segment as archived, because the leader has archived it. This server must not do so again after a
/// promotion.
fn install(file: &File, temporary: &Path, wal: &Path, place: &Path, mode: u32) -> std::io::Result<()> {
    if place.try_exists()? {
        return fs::remove_file(temporary);
    }
    file.sync_all()?;
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    let mark = wal.join("archive_status").join(format!("{name}.done"));
    OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(mark)?.sync_all()?;
    durable::rename(temporary, place)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    #[test]
    fn segments_that_are_missing_are_known_by_their_number() {
        let wal = tempfile::tempdir().unwrap();
        let file = |name: &str, size| {
            let file = File::create(wal.path().join(name)).unwrap();
            file.set_len(size).unwrap();
        };
        assert!(missing(wal.path(), Lsn(0), Lsn(SIZE)).is_err(), "no segment at all");
        file("00000002.history", 5);
        // 4096 segments of 1 MB per 4 GB. The number is the same on all timelines.
        for name in ["000000010000000000000FFE", "000000020000000100000000", "000000010000000100000000"] {
            file(name, SIZE);
        }
        let missing = |from: u64, to: u64| missing(wal.path(), Lsn(from * SIZE + 7), Lsn(to * SIZE + 9)).unwrap();
        assert_eq!(missing(4093, 4096), (vec![4093, 4095], SIZE));
        assert_eq!(missing(4096, 4096).0, [0; 0]);
        assert_eq!(missing(4097, 4096).0, [0; 0], "a slot that is ahead needs nothing yet");
        let at_boundary = super::missing(wal.path(), Lsn(4096 * SIZE), Lsn(4097 * SIZE)).unwrap();
        assert_eq!(at_boundary.0, [0; 0], "the WAL receiver is about to create that segment");
    }

    #[test]
    fn a_segment_that_the_server_has_made_meanwhile_is_not_replaced() {
        let wal = tempfile::tempdir().unwrap();
        let [temporary, place] = [TEMPORARY, "000000010000000000000008"].map(|name| wal.path().join(name));
        fs::create_dir(wal.path().join("archive_status")).unwrap();
        fs::write(&place, "received").unwrap();
        install(&File::create(&temporary).unwrap(), &temporary, wal.path(), &place, 0o600).unwrap();
        assert_eq!(fs::read_to_string(&place).unwrap(), "received");
        assert!(!temporary.exists());
    }

    #[test]
    fn a_segment_reports_where_it_begins() {
        let header: Vec<u8> = [[9; POSITION_AT].as_slice(), &(5 * SIZE).to_ne_bytes(), &[1; 9]].concat();
        assert_eq!(position(&header), Some(Lsn(5 * SIZE)));
        assert_eq!(position(&header[..12]), None);
    }
}
