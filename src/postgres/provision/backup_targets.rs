//! Directories outside the data directory that pg_basebackup fills: the WAL directory and tablespaces. If only the data
//! directory was lost, they are not empty, and pg_basebackup refuses to use them.

use crate::cluster::Upstream;
use crate::postgres::connection::member_session;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::member_connection;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::data_dir::directory;
use crate::postgres::data_dir::names::{self, is_segment};
use crate::postgres::instance::Instance;
use crate::sys::process_stats;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tracing::{error, warn};

/// 9.2 and later.
const TABLESPACES: &str = "SELECT pg_catalog.pg_tablespace_location(oid) FROM pg_catalog.pg_tablespace";
/// 9.6 and later.
const SYSTEM_ID: &str = "SELECT system_identifier::text FROM pg_catalog.pg_control_system()";
/// As in `PG_VERSION`.
const MAJOR: &str = "SELECT pg_catalog.substring(pg_catalog.current_setting('server_version'), '^9[.][0-9]|^[0-9]+')";
/// 9.5 and later; the rewind user may call this function. Counts the server's WAL and tablespace directories that
/// contain a given file.
const SEES: &str = "SELECT count(*) FROM (SELECT 'pg_tblspc/' || oid AS place FROM pg_catalog.pg_tablespace \
    UNION ALL VALUES ('pg_wal'), ('pg_xlog')) folders \
    WHERE (pg_catalog.pg_stat_file(place || '/' || {name}, true)).size IS NOT NULL";
/// The offset of the system identifier in a segment's first page.
const SYSTEM_ID_AT: usize = 24;

/// The options of pg_basebackup with their values.
pub(super) type Options = [(String, Option<String>)];

/// Clears the directories, whose data directory no longer exists. Contents that may belong to another server are kept
/// and the reason is logged; pg_basebackup then fails.
pub(crate) async fn clear_targets(instance: &Instance, source: &Upstream) {
    if let Err(reason) = look_and_clear(instance, source).await {
        let name = &source.name;
        warn!("Keeping any leftover WAL and tablespace directories, because {name} cannot be queried: {reason}");
    }
}

async fn look_and_clear(instance: &Instance, source: &Upstream) -> Result<(), SqlError> {
    let mut conn = member_connection(instance, source, &instance.rewind_user());
    let session = member_session::open(instance, &mut conn, &SessionOptions::short("")).await?;
    let rows = session.query(TABLESPACES).await?;
    let locations: Vec<&str> = rows.iter().filter_map(|row| row.text(0)).collect();
    let options = instance.settings().postgresql.basebackup.clone();
    let wal = wal_folder(&options).into_iter().map(|folder| (folder, true));
    let tablespaces = tablespace_folders(&options, &locations).into_iter().map(|folder| (folder, false));
    // A copy beside the old data leaves its directories alone.
    let is_own = |folder: &Path| folder.canonicalize().is_ok_and(|it| directory::leads_to(&instance.data_dir(), &it));
    let is_left_over = |folder: &Path| !directory::is_empty(folder) && !is_own(folder);
    for (folder, is_wal) in wal.chain(tablespaces).filter(|(folder, _)| is_left_over(folder)) {
        let system_id = session.query(SYSTEM_ID).await?.first().and_then(|row| row.parse(0));
        let major = session.query(MAJOR).await?.first().and_then(|row| row.text(0)).unwrap_or_default().to_owned();
        let cleared = if sees(&session, &folder).await? {
            Err(format!("{} uses it", source.name))
        } else {
            let (own, folder) = (instance.data_dir(), folder.clone());
            let work = move || {
                let others = other_data_directories(&own);
                if is_wal { clear_wal(&folder, system_id, &others) } else { clear_tablespace(&folder, &major, &others) }
            };
            tokio::task::spawn_blocking(work).await.map_err(|e| e.to_string()).flatten()
        };
        if let Err(reason) = cleared {
            error!("{} is not empty and was not cleared: {reason}", folder.display());
        }
    }
    Ok(())
}

/// Whether the source, which may be on this host, uses a directory for its WAL or a tablespace. A temporary file is
/// created there and the source is queried for it. A directory that is not writable cannot be cleared either.
async fn sees(session: &Session, folder: &Path) -> Result<bool, SqlError> {
    let name: String = std::iter::repeat_with(fastrand::alphanumeric).take(16).collect();
    let name = format!(".patroni-{name}");
    let mark = folder.join(&name);
    if let Err(reason) = File::create(&mark) {
        error!("{}: {reason}", folder.display());
        return Ok(false);
    }
    let response = session.query(&SEES.replace("{name}", &literal(&name))).await;
    if let Err(reason) = fs::remove_file(&mark) {
        error!("{}: {reason}", mark.display());
    }
    Ok(response?.first().and_then(|row| row.text(0)) != Some("0"))
}

pub(super) fn wal_folder(options: &Options) -> Option<PathBuf> {
    let option = options.iter().rfind(|(name, _)| ["waldir", "xlogdir"].contains(&name.as_str()))?;
    option.1.as_ref().map(PathBuf::from)
}

/// The local directories for the source's tablespaces: mapped, or at the same path.
fn tablespace_folders(options: &Options, locations: &[&str]) -> Vec<PathBuf> {
    let mapped = mappings(options);
    let same = locations.iter().copied().filter(|place| !mapped.iter().any(|(old, _)| old == place));
    let folders = mapped.iter().map(|(_, new)| new.as_str()).chain(same).map(PathBuf::from);
    // Some are inside the data directory (`allow_in_place_tablespaces`).
    folders.filter(|folder| folder.is_absolute()).collect()
}

/// The source's and the local directory of each `tablespace-mapping`.
pub(super) fn mappings(options: &Options) -> Vec<(String, String)> {
    let mapped = options.iter().filter(|(name, _)| name == "tablespace-mapping");
    mapped.filter_map(|(_, value)| mapping(value.as_deref()?)).collect()
}

/// Parses OLDDIR=NEWDIR. An equals sign in a name is escaped with a backslash.
fn mapping(value: &str) -> Option<(String, String)> {
    let mut splits = value.match_indices('=').map(|(at, _)| value.split_at(at));
    let (old, new) = splits.find(|(old, _)| !old.ends_with('\\'))?;
    let plain = |name: &str| name.replace("\\=", "=");
    Some((plain(old), plain(new.strip_prefix('=')?)))
}

/// The data directories of running servers and those next to ours. A directory that one of them uses is not ours.
fn other_data_directories(own: &Path) -> Vec<PathBuf> {
    let running =
        process_stats().into_iter().filter(|p| !p.ended).map(|p| PathBuf::from(format!("/proc/{}/cwd", p.pid)));
    let beside = own.parent().and_then(|parent| fs::read_dir(parent).ok());
    let beside = beside.into_iter().flatten().flatten().map(|entry| entry.path());
    running.chain(beside).filter(|place| place.join("PG_VERSION").exists()).collect()
}

fn refuse_used(folder: &Path, others: &[PathBuf]) -> Result<(), String> {
    match others.iter().find(|other| directory::leads_to(other, folder)) {
        Some(other) => {
            let place = fs::canonicalize(other).unwrap_or_else(|_| other.clone());
            Err(format!("the data directory {} uses it", place.display()))
        }
        None => Ok(()),
    }
}

/// The WAL may be the only copy of some changes, so it is moved aside if possible.
fn clear_wal(folder: &Path, system_id: Option<u64>, others: &[PathBuf]) -> Result<(), String> {
    let failed = |e: std::io::Error| e.to_string();
    let folder = fs::canonicalize(folder).map_err(failed)?;
    refuse_used(&folder, others)?;
    let system_id = system_id.ok_or("it is not known whether it belongs to this cluster")?;
    for entry in fs::read_dir(&folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !names::is_wal(&name) && name != directory::LOST_AND_FOUND {
            return Err(format!("{name} is not a WAL file"));
        }
        if is_segment(&name) && segment_owner(&entry.path()).map_err(failed)?.is_some_and(|owner| owner != system_id) {
            return Err(format!("{name} belongs to another cluster"));
        }
    }
    match directory::set_aside(&folder) {
        Ok(place) => {
            warn!("Moved the WAL of a lost data directory from {} to {}", folder.display(), place.display());
            fs::DirBuilder::new().mode(0o700).create(&folder).map_err(failed)
        }
        Err(reason) => {
            warn!("Removing the WAL of a lost data directory from {} ({reason})", folder.display());
            directory::empty(&folder).map_err(failed)
        }
    }
}

/// Clusters of different versions can share the directory.
fn clear_tablespace(folder: &Path, major: &str, others: &[PathBuf]) -> Result<(), String> {
    let failed = |e: std::io::Error| e.to_string();
    let folder = fs::canonicalize(folder).map_err(failed)?;
    refuse_used(&folder, others)?;
    for entry in fs::read_dir(&folder).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        if !names::is_tablespace_of(major, &name) && name != directory::LOST_AND_FOUND {
            return Err(format!("{name} does not belong to a tablespace of PostgreSQL {major}"));
        }
    }
    warn!("Removing a tablespace of a lost data directory from {}", folder.display());
    directory::empty(&folder).map_err(failed)
}

/// The system identifier in a segment; `None` if nothing has been written to it.
fn segment_owner(segment: &Path) -> std::io::Result<Option<u64>> {
    let mut header = [0; SYSTEM_ID_AT + 8];
    match File::open(segment)?.read_exact(&mut header) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let [.., a, b, c, d, e, f, g, h] = header;
    Ok(Some(u64::from_ne_bytes([a, b, c, d, e, f, g, h])).filter(|owner| *owner != 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const SEGMENT: &str = "000000010000000000000003";

    fn segment(system_id: u64) -> Vec<u8> {
        [[7; SYSTEM_ID_AT].as_slice(), &system_id.to_ne_bytes(), &[0; 100]].concat()
    }

    #[test]
    fn folders_are_known_by_the_options_and_by_the_source() {
        let options: Vec<(String, Option<String>)> = [
            ("checkpoint", Some("fast")),
            ("waldir", Some("/wal")),
            ("tablespace-mapping", Some("/a=/b")),
            ("tablespace-mapping", Some("/c\\=d=/e\\=f")),
            ("tablespace-mapping", Some("/broken")),
            ("verbose", None),
        ]
        .map(|(name, value)| (name.to_owned(), value.map(str::to_owned)))
        .to_vec();
        assert_eq!(wal_folder(&options), Some(PathBuf::from("/wal")));
        assert_eq!(wal_folder(&[]), None);
        let locations = ["", "/a", "/same", "pg_tblspc/1"];
        let expected = ["/b", "/e=f", "/same"].map(PathBuf::from);
        assert_eq!(tablespace_folders(&options, &locations), expected);
    }

    #[test]
    fn wal_of_a_lost_data_directory_is_moved_aside_and_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let place = fs::canonicalize(dir.path()).unwrap();
        let wal = place.join("wal");
        fs::create_dir_all(wal.join("archive_status")).unwrap();
        for (name, content) in [(SEGMENT, segment(5)), ("00000002.history", Vec::new())] {
            fs::write(wal.join(name), content).unwrap();
        }
        let refusal = |system_id, others: &[PathBuf]| clear_wal(&wal, system_id, others).unwrap_err();
        assert!(refusal(None, &[]).contains("not known"));
        assert!(refusal(Some(6), &[]).contains("another cluster"));
        // A stopped server next to ours.
        let neighbour = place.join("neighbour");
        fs::create_dir(&neighbour).unwrap();
        fs::write(neighbour.join("PG_VERSION"), "15").unwrap();
        symlink(&wal, neighbour.join("pg_wal")).unwrap();
        let others = other_data_directories(&place.join("data"));
        assert!(others.contains(&neighbour), "{others:?}");
        assert!(refusal(Some(5), &others).contains("neighbour uses it"));
        fs::write(wal.join("notes.txt"), "").unwrap();
        assert!(refusal(Some(5), &[]).contains("notes.txt"));
        fs::remove_file(wal.join("notes.txt")).unwrap();
        clear_wal(&wal, Some(5), &[]).unwrap();
        assert!(directory::is_empty(&wal) && wal.exists() && place.join("wal.failed").join(SEGMENT).exists());
    }

    #[test]
    fn a_tablespace_of_a_lost_data_directory_is_emptied_and_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let place = fs::canonicalize(dir.path()).unwrap();
        let (space, neighbour) = (place.join("space"), place.join("neighbour"));
        fs::create_dir_all(space.join("PG_15_202209061/5")).unwrap();
        fs::create_dir_all(neighbour.join("pg_tblspc")).unwrap();
        symlink(&space, neighbour.join("pg_tblspc/16384")).unwrap();
        assert!(clear_tablespace(&space, "15", &[neighbour]).unwrap_err().contains("uses it"));
        for name in ["photo", "PG_15_backup", "PG_14_202107181"] {
            fs::write(space.join(name), "").unwrap();
            assert!(clear_tablespace(&space, "15", &[]).unwrap_err().contains(name));
            fs::remove_file(space.join(name)).unwrap();
        }
        clear_tablespace(&space, "15", &[]).unwrap();
        assert!(space.exists() && directory::is_empty(&space));
    }
}
