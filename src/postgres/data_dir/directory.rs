//! Inspecting, removing and renaming the data directory.

use crate::cluster::DataDir;
use crate::postgres::PgError;
use crate::postgres::files::behind_link;
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::sys::durable;
use crate::sys::shortage::{complete, noted};
use crate::types::PgVersion;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::{debug, error, info, warn};

/// How long to wait for leftover processes of a stopped server, such as an archive command.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const SETTLE_STEP: Duration = Duration::from_millis(50);
/// fsck's directory, which is owned by root.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";
/// Contains the files of an upgrade. `pg_basebackup` and pgBackRest skip names that start with `pgsql_tmp`.
pub(crate) const UPGRADE_DIRECTORY: &str = "pgsql_tmp.upgrade";

/// Classifies the directory. Hidden files and `lost+found` do not count as content.
#[must_use]
pub fn look(data_dir: &Path) -> DataDir {
    // PG_VERSION usually exists, which saves listing the directory.
    if let Ok(text) = fs::read_to_string(data_dir.join("PG_VERSION"))
        && let Some(version) = PgVersion::from_major(&text)
    {
        return DataDir::Present(Some(version));
    }
    let inaccessible = |e: io::Error| DataDir::Inaccessible(format!("{}: {e}", data_dir.display()));
    let entries = match noted(fs::read_dir(data_dir)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return DataDir::Empty,
        Err(error) => return inaccessible(error),
    };
    for entry in entries {
        match noted(entry) {
            Ok(entry) => {
                let name = entry.file_name();
                let name = name.to_string_lossy();
                if !name.starts_with('.') && name != LOST_AND_FOUND {
                    return DataDir::Present(version(data_dir));
                }
            }
            Err(error) => return inaccessible(error),
        }
    }
    DataDir::Empty
}

fn version(data_dir: &Path) -> Option<PgVersion> {
    match noted(fs::read_to_string(data_dir.join("PG_VERSION"))) {
        Ok(text) => PgVersion::from_major(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(reason) => {
            error!("Failed to read PG_VERSION from {}: {reason}", data_dir.display());
            None
        }
    }
}

/// Symlinks that point out of a data directory: (link, target).
type Links = Vec<(PathBuf, PathBuf)>;

/// Whether a data directory has its WAL or a tablespace in `folder`.
pub(crate) fn leads_to(data_dir: &Path, folder: &Path) -> bool {
    wal_links(data_dir).into_iter().chain(tablespace_links(data_dir)).any(|(_, target)| target == folder)
}

/// The WAL directory, if it is a symlink.
pub(crate) fn wal_links(data_dir: &Path) -> Links {
    ["pg_xlog", "pg_wal"].iter().filter_map(|name| link(data_dir.join(name))).collect()
}

/// Tablespace symlinks, which have numeric names. An in-place tablespace is not a symlink.
pub(crate) fn tablespace_links(data_dir: &Path) -> Links {
    let Ok(entries) = fs::read_dir(data_dir.join("pg_tblspc")) else { return Vec::new() };
    let numbered = |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_digit());
    let entries = entries.flatten().filter(|e| e.file_name().to_str().is_some_and(numbered));
    entries.filter_map(|entry| link(entry.path())).collect()
}

fn link(path: PathBuf) -> Option<(PathBuf, PathBuf)> {
    let is_link = fs::symlink_metadata(&path).is_ok_and(|m| m.is_symlink());
    let target = if is_link { fs::canonicalize(&path).ok() } else { None };
    target.map(|target| (path, target))
}

/// The device of the file system that holds, or would hold, the directory.
pub(crate) fn file_system(data_dir: &Path) -> Option<u64> {
    data_dir.ancestors().find_map(|place| fs::metadata(place).ok()).map(|meta| meta.dev())
}

pub(super) fn was_mounted_during_copy(instance: &Instance) -> bool {
    instance.copying_to.get().is_some_and(|place| file_system(&instance.data_dir()) != Some(place))
}

/// Flushes the file systems of a data directory, its WAL and its tablespaces. Blocks.
pub(crate) fn sync_disks(data_dir: &Path) -> io::Result<()> {
    let mut places = vec![data_dir.to_owned()];
    // Any directory can be a symlink or a mount point.
    for parent in [data_dir.to_owned(), data_dir.join("pg_tblspc")].into_iter().filter(|it| it.is_dir()) {
        for entry in fs::read_dir(parent)? {
            places.push(entry?.path());
        }
    }
    places.retain(|place| place.is_dir() && rustix::fs::access(place, rustix::fs::Access::WRITE_OK).is_ok());
    durable::sync_file_systems(&places)
}

/// Makes durable what other programs have written.
pub(crate) async fn flush(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    let flushed = tokio::task::spawn_blocking(move || sync_disks(&data_dir)).await.map_err(io::Error::other);
    flushed.flatten().map_err(|e| PgError::File(format!("could not flush {}: {e}", instance.data_dir().display())))
}

/// initdb and `pg_rewind` flush their own work, unless the user's options turn that off.
pub(crate) async fn flush_if_skipped(instance: &Instance, options: &[(String, Option<String>)]) -> Result<(), PgError> {
    if options.iter().any(|(name, _)| name.starts_with("no-sync")) { flush(instance).await } else { Ok(()) }
}

/// Creates the missing target if the data directory is a dangling symlink. The link determines which disk holds the
/// data.
pub(crate) fn restore_target(data_dir: &Path) -> Result<(), PgError> {
    let Some(target) = behind_link(data_dir).filter(|_| !data_dir.exists()) else { return Ok(()) };
    let made = fs::DirBuilder::new().mode(0o700).create(&target);
    let place = data_dir.display();
    info!("{place} is a symlink to {}, which does not exist: creating it", target.display());
    made.map_err(|e| PgError::File(format!("{place} links to {}, which cannot be created: {e}", target.display())))
}

/// Removes permissions with which PostgreSQL refuses to start. Kubernetes adds them at each mount with `fsGroup`.
pub(crate) fn repair_mode(instance: &Instance) {
    let data_dir = instance.data_dir();
    let Ok(mode) = fs::metadata(&data_dir).map(|meta| meta.mode() & 0o7777) else { return };
    let allowed = if instance.major_version().is_some_and(|v| v.at_least(110_000)) { 0o7750 } else { 0o7700 };
    if mode & !allowed == 0 {
        return;
    }
    let (place, repaired) = (data_dir.display(), mode & allowed);
    match fs::set_permissions(&data_dir, fs::Permissions::from_mode(repaired)) {
        Ok(()) => warn!("Changed the mode of {place} from {mode:o} to {repaired:o}, as PostgreSQL requires"),
        Err(error) => warn!("PostgreSQL refuses the mode {mode:o} of {place}, which cannot be changed: {error}"),
    }
}

/// Removes the data directory and the targets of its WAL and tablespace symlinks. If the data directory is a symlink,
/// the link is kept and its target is emptied. A directory that cannot be removed is renamed.
///
/// # Errors
/// [`PgError::Program`] while a server is running on it. [`PgError::File`] if it can be neither removed nor renamed, or
/// if another file system was mounted there after a copy began.
pub async fn remove(instance: &Instance) -> Result<(), PgError> {
    refuse_while_running(instance)?;
    let data_dir = instance.data_dir();
    if was_mounted_during_copy(instance) {
        let text = "was mounted while a replica was being created. Its contents are not removed";
        return Err(PgError::File(format!("{} {text}", data_dir.display())));
    }
    info!("Removing data directory: {}", data_dir.display());
    let place = data_dir.clone();
    let removed = tokio::task::spawn_blocking(move || remove_all(&place)).await;
    instance.postmaster.set(None);
    match removed.map_err(|e| PgError::File(e.to_string()))? {
        Ok(()) => {
            // The removed directory may have been a separate file system. Its replacement is on the parent's.
            instance.copying_to.set(instance.copying_to.get().and_then(|_| file_system(&data_dir)));
            Ok(())
        }
        Err(reason) => {
            error!("Could not remove data directory {}: {reason}", data_dir.display());
            move_aside(instance).await.map(|_| ())
        }
    }
}

/// Cleans up after an immediate stop: kills leftover backends and waits for the commands that they started. The caller
/// that needs the directory checks whether any remain.
pub(crate) async fn settle(instance: &Instance) -> Result<(), PgError> {
    postmaster::ensure_unused(instance).await?;
    let gone = async {
        while refuse_while_running(instance).is_err() && postmaster::find(instance).is_none() {
            tokio::time::sleep(SETTLE_STEP).await;
        }
    };
    if tokio::time::timeout(SETTLE_TIMEOUT, gone).await.is_err() {
        debug!("processes of the stopped server are still running");
    }
    Ok(())
}

/// Fails if a postmaster, a leftover backend or a single-user server uses the data directory.
pub(crate) fn refuse_while_running(instance: &Instance) -> Result<(), PgError> {
    let dir = instance.data_dir();
    let program = instance.bin("postgres");
    let name = program.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let left = || crate::sys::server_processes(&dir, &name, None).first().map(|process| process.pid);
    match complete(|| postmaster::find(instance).map(|p| p.pid).or_else(left)) {
        Some(Some(pid)) => Err(PgError::Program(format!("PostgreSQL is running on the data directory (pid={pid})"))),
        Some(None) => Ok(()),
        None => Err(PgError::Program("no file descriptor or memory is left to look for a running server".to_owned())),
    }
}

fn remove_all(data_dir: &Path) -> io::Result<()> {
    let meta = match fs::metadata(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        meta => meta?,
    };
    if !meta.is_dir() {
        return fs::remove_file(data_dir);
    }
    spoil(data_dir)?;
    for (_, target) in wal_links(data_dir) {
        info!("Removing WAL directory: {}", target.display());
        remove_tree(&target)?;
    }
    for (_, target) in tablespace_links(data_dir) {
        info!("Removing user defined tablespace directory: {}", target.display());
        if let Err(reason) = remove_tree(&target) {
            error!("Could not remove tablespace directory {}: {reason}", target.display());
        }
    }
    if behind_link(data_dir).is_some() { empty(data_dir) } else { remove_tree(data_dir) }
}

/// Removes the control file first, so that no server can start on a partly removed directory.
pub(crate) fn spoil(data_dir: &Path) -> io::Result<()> {
    durable::remove_file(&data_dir.join("global/pg_control"))
}

/// Removes a directory. A mount point is only emptied.
fn remove_tree(directory: &Path) -> io::Result<()> {
    empty(directory)?;
    match fs::remove_dir(directory) {
        Err(_) if is_empty(directory) => Ok(()),
        result => result,
    }
}

/// Removes the contents of a directory, except `lost+found`.
pub(crate) fn empty(directory: &Path) -> io::Result<()> {
    empty_except(directory, &[LOST_AND_FOUND])
}

pub(crate) fn empty_except(directory: &Path, kept: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if kept.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    durable::sync_directory(directory)
}

/// Whether a directory is missing or contains only `lost+found`.
pub(crate) fn is_empty(directory: &Path) -> bool {
    match fs::read_dir(directory) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Renames the data directory and the targets of its WAL and tablespace symlinks to `*.failed`, replacing earlier ones.
/// If the data directory is a symlink, its target is renamed and replaced by an empty directory. Returns the new path.
///
/// # Errors
/// [`PgError::Program`] while a server is running on it. [`PgError::File`] if a rename fails.
pub async fn move_aside(instance: &Instance) -> Result<PathBuf, PgError> {
    refuse_while_running(instance)?;
    let data_dir = instance.data_dir();
    let place = data_dir.clone();
    let moved = tokio::task::spawn_blocking(move || move_all(&place)).await;
    instance.postmaster.set(None);
    moved
        .map_err(|e| PgError::File(e.to_string()))?
        .map_err(|reason| PgError::File(format!("Could not rename data directory {}: {reason}", data_dir.display())))
}

fn move_all(data_dir: &Path) -> io::Result<PathBuf> {
    for (source, target) in wal_links(data_dir) {
        info!("renaming WAL directory and updating symlink: {}", target.display());
        relink(&source, &target)?;
    }
    for (source, target) in tablespace_links(data_dir) {
        info!("renaming user defined tablespace directory and updating symlink: {}", target.display());
        relink(&source, &target)?;
    }
    let behind = behind_link(data_dir);
    let old = behind.as_deref().unwrap_or(data_dir);
    info!("renaming data directory to {}", failed_name(old).display());
    let new = set_aside(old)?;
    if behind.is_some() {
        fs::DirBuilder::new().mode(0o700).create(old)?;
    }
    Ok(new)
}

/// Renames a symlink's target and updates the link. A target that an earlier attempt already renamed is left alone.
fn relink(source: &Path, target: &Path) -> io::Result<()> {
    if target.extension().is_some_and(|e| e == "failed") {
        return Ok(());
    }
    let new = set_aside(target)?;
    fs::remove_file(source)?;
    std::os::unix::fs::symlink(&new, source)
}

/// Renames a directory to `*.failed`, replacing an earlier one. Returns the new path.
pub(crate) fn set_aside(folder: &Path) -> io::Result<PathBuf> {
    let new = failed_name(folder);
    replace(folder, &new)?;
    Ok(new)
}

fn replace(old: &Path, new: &Path) -> io::Result<()> {
    if fs::symlink_metadata(new).is_ok_and(|m| m.is_dir()) {
        fs::remove_dir_all(new)?;
    }
    durable::rename(old, new)
}

fn failed_name(path: &Path) -> PathBuf {
    // Collecting the components drops a trailing slash.
    let mut name = path.components().collect::<PathBuf>().into_os_string();
    name.push(".failed");
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::os::unix::fs::symlink;
    use std::sync::Arc;

    struct Fixture {
        dir: tempfile::TempDir,
        instance: Instance,
    }

    /// A data directory with its WAL and a tablespace elsewhere.
    fn place() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        for name in ["data/pg_tblspc", "data/base", "wal", "space/PG_15"] {
            fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        fs::write(dir.path().join("wal/000000010000000000000001"), "x").unwrap();
        fs::write(dir.path().join("keep"), "x").unwrap();
        symlink(dir.path().join("wal"), data.join("pg_wal")).unwrap();
        symlink(dir.path().join("space"), data.join("pg_tblspc/16384")).unwrap();
        symlink(dir.path().join("keep"), data.join("pg_tblspc/README")).unwrap();
        let instance = Instance::new(Arc::new(settings(&data)), Clock::system());
        Fixture { dir, instance }
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn hidden_files_are_no_content() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(look(&dir.path().join("missing")), DataDir::Empty);
        assert_eq!(look(dir.path()), DataDir::Empty);
        fs::write(dir.path().join(".hidden"), "").unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        assert_eq!(look(dir.path()), DataDir::Empty);
        fs::write(dir.path().join("x"), "").unwrap();
        assert_eq!(look(dir.path()), DataDir::Present(None));
        fs::write(dir.path().join("PG_VERSION"), "9.6\n").unwrap();
        assert_eq!(look(dir.path()), DataDir::Present(Some(PgVersion(90_600))));
        assert!(matches!(look(&dir.path().join("x")), DataDir::Inaccessible(_)));
    }

    #[tokio::test]
    async fn everything_is_removed_with_what_links_lead_to() {
        let p = place();
        remove(&p.instance).await.unwrap();
        assert_eq!(names(p.dir.path()), ["keep"]);
        remove(&p.instance).await.unwrap();
    }

    #[test]
    fn what_a_removal_leaves_behind_is_no_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let control = dir.path().join("global/pg_control");
        spoil(dir.path()).unwrap();
        fs::create_dir(dir.path().join("global")).unwrap();
        fs::write(&control, "x").unwrap();
        spoil(dir.path()).unwrap();
        assert!(!control.exists());
    }

    /// A volume that is mounted late contains the real data.
    #[tokio::test]
    async fn what_was_mounted_since_a_copy_was_begun_stays() {
        let p = place();
        let here = file_system(&p.instance.data_dir());
        assert_eq!(here, file_system(&p.instance.data_dir().join("not/there")));
        p.instance.copying_to.set(here.map(|place| place + 1));
        let refusal = remove(&p.instance).await.unwrap_err();
        assert!(refusal.to_string().contains("was mounted while"), "{refusal}");
        assert!(p.instance.data_dir().join("PG_VERSION").exists());
        p.instance.copying_to.set(here);
        remove(&p.instance).await.unwrap();
    }

    /// The symlink selects the disk, so the new copy must be stored where the old one was.
    #[tokio::test]
    async fn a_symlinked_data_directory_keeps_its_link_and_is_emptied() {
        let p = place();
        let (data, link, further) = (p.instance.data_dir(), p.dir.path().join("link"), p.dir.path().join("further"));
        symlink(&data, &link).unwrap();
        symlink("link", &further).unwrap();
        let instance = Instance::new(Arc::new(settings(&further)), Clock::system());
        remove(&instance).await.unwrap();
        assert_eq!(names(p.dir.path()), ["data", "further", "keep", "link"]);
        assert!(names(&data).is_empty() && fs::canonicalize(&further).unwrap() == fs::canonicalize(&data).unwrap());
        // Moving aside renames the target.
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        assert_eq!(move_aside(&instance).await.unwrap(), p.dir.path().join("data.failed"));
        assert_eq!(names(p.dir.path()), ["data", "data.failed", "further", "keep", "link"]);
        assert!(names(&further).is_empty());
        // A missing target is created, but not its missing parent.
        fs::remove_dir(&data).unwrap();
        restore_target(&further).unwrap();
        assert_eq!(fs::metadata(&data).unwrap().mode() & 0o777, 0o700);
        restore_target(&further).unwrap();
        restore_target(&p.dir.path().join("none")).unwrap();
        let away = p.dir.path().join("away");
        symlink("volume/data", &away).unwrap();
        assert!(restore_target(&away).unwrap_err().to_string().contains("volume/data, which cannot be created"));
    }

    #[tokio::test]
    async fn it_is_moved_aside_entirely() {
        let p = place();
        for round in 0..2 {
            let new = move_aside(&p.instance).await.unwrap();
            assert_eq!(new, p.dir.path().join("data.failed"));
            assert_eq!(names(p.dir.path()), ["data.failed", "keep", "space.failed", "wal.failed"], "{round}");
            assert!(new.join("pg_wal/000000010000000000000001").exists());
            // Again, replacing the earlier `.failed` directories.
            for name in ["data", "wal", "space"] {
                fs::rename(p.dir.path().join(format!("{name}.failed")), p.dir.path().join(name)).unwrap();
            }
            fs::create_dir(p.dir.path().join("wal.failed")).unwrap();
            let data = p.instance.data_dir();
            for (source, target) in [("pg_wal", "wal"), ("pg_tblspc/16384", "space")] {
                fs::remove_file(data.join(source)).unwrap();
                symlink(p.dir.path().join(target), data.join(source)).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn nothing_is_removed_under_a_running_server() {
        let p = place();
        let process = crate::sys::detach::spawn_detached(std::process::Command::new("sleep").arg("60")).unwrap();
        let held = crate::sys::detach::hold(process).unwrap().unwrap();
        fs::write(p.instance.data_dir().join("postmaster.pid"), format!("{}\n", process.pid)).unwrap();
        assert!(matches!(remove(&p.instance).await, Err(PgError::Program(_))));
        assert!(matches!(move_aside(&p.instance).await, Err(PgError::Program(_))));
        assert!(p.instance.data_dir().join("PG_VERSION").exists());
        held.signal(rustix::process::Signal::KILL).unwrap();
    }
}
