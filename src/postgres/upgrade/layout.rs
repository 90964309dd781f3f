//! Where the files of both versions are during an upgrade, and how they are exchanged.
//!
//! The data directory keeps its path, its configuration files and its lock, and may be a mount point. Only PostgreSQL's
//! own entries are moved, to and from a work directory inside it. `pg_wal` may be on another disk, so it stays too and
//! has a work directory of its own. `PG_VERSION` is moved out first and in last: no server starts on a mixture.

use crate::cluster::operation::UpgradeTask;
use crate::postgres::data_dir::directory::UPGRADE_DIRECTORY as OUTER;
use crate::postgres::data_dir::names::{is_number, is_wal};
use crate::postgres::files;
use crate::sys::durable::{self, sync_directory};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

/// `pg_rewind` skips this name only below the top level.
const INNER: &str = "pgsql_tmp";
/// Prefix of the old version's directory in a tablespace while the new version is in place. Without it, `pg_rewind`
/// would overwrite the old files with those of its source, and through the hard links the files in use.
const HIDDEN: &str = "pgsql_tmp.";
/// Exists while all old entries are in the work directory. Any entries in the data directory are then new ones.
const PARKED: &str = "parked";
/// Empty from the start of `pg_upgrade` until its work is durable; then it describes the new cluster.
pub(super) const RESULT: &str = "result";
pub(super) const CATALOG_ARCHIVE: &str = "parcel";
const VERSION: &str = "PG_VERSION";

#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub data: PathBuf,
    id: String,
    pub from: u32,
    pub to: u32,
}

/// The work directory of a data directory.
pub(super) fn work_directory(data_dir: &Path) -> PathBuf {
    data_dir.join(OUTER).join(INNER)
}

/// The entries of a data directory that belong to one major version. `pg_stat_tmp` may be a mount point, so it stays.
const OF_VERSION: [&str; 18] = [
    VERSION,
    "base",
    "global",
    "patroni.timeline",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical",
    "pg_multixact",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_xact",
    "postmaster.opts",
];

pub(in crate::postgres) fn is_of_version(name: &str) -> bool {
    OF_VERSION.contains(&name)
}

/// Whether an entry belongs to a major version inside the work directory, where a later version may have created
/// further directories.
pub(super) fn is_of_any_version(name: &str) -> bool {
    let is_directory =
        name.starts_with("pg_") && !name.contains('.') && !["pg_wal", "pg_log", "pg_stat_tmp"].contains(&name);
    is_directory || is_of_version(name)
}

impl Layout {
    pub fn new(data_dir: &Path, task: &UpgradeTask) -> Self {
        let data = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self { data, id: task.id.clone(), from: task.from, to: task.to }
    }

    pub fn work(&self) -> PathBuf {
        work_directory(&self.data)
    }

    /// The old version's data directory while it is not in place.
    pub fn old(&self) -> PathBuf {
        self.work().join("old")
    }

    /// The new version's data directory while it is not in place.
    pub fn next(&self) -> PathBuf {
        self.work().join("new")
    }

    fn wal(&self) -> PathBuf {
        self.data.join("pg_wal")
    }

    fn old_wal(&self) -> PathBuf {
        work_directory(&self.wal()).join("old")
    }

    pub fn next_wal(&self) -> PathBuf {
        work_directory(&self.wal()).join("new")
    }

    /// Reads a small file of the work directory.
    pub fn read(&self, name: &str) -> io::Result<String> {
        fs::read_to_string(self.work().join(name))
    }

    pub fn write(&self, name: &str, text: &str) -> io::Result<()> {
        files::write(&self.work().join(name), text.as_bytes(), 0o600).map_err(io::Error::other)
    }

    pub fn make_directory(&self, path: &Path) -> io::Result<()> {
        let mode = 0o777 & !files::program_umask(&self.data);
        fs::DirBuilder::new().recursive(true).mode(mode).create(path)
    }

    /// Creates an empty work directory for this operation. Call it only while the server is running.
    pub fn begin(&self) -> io::Result<()> {
        self.clean_up()?;
        self.make_directory(&self.work())?;
        self.write("id", &self.id)
    }

    /// The markers of another operation say nothing about the files that are in place now.
    fn is_own(&self) -> bool {
        self.read("id").is_ok_and(|id| id == self.id)
    }

    pub fn has_moved_files(&self) -> bool {
        self.is_own() && self.old().exists()
    }

    /// Moves the old version's entries into a data directory of their own.
    pub fn park(&self) -> io::Result<()> {
        if !self.is_own() {
            return Err(io::Error::other("the work directory of this upgrade is missing"));
        }
        if self.work().join(PARKED).exists() {
            return Ok(());
        }
        let old = self.old();
        self.make_directory(&old.join("pg_stat_tmp"))?;
        self.make_directory(&self.old_wal())?;
        [&self.work(), &self.data.join(OUTER), &work_directory(&self.wal()), &self.wal().join(OUTER)]
            .into_iter()
            .try_for_each(|path| sync_directory(path))?;
        move_entries(&self.data, &old, |name| name == VERSION)?;
        move_entries(&self.data, &old, is_of_version)?;
        move_entries(&self.wal(), &self.old_wal(), is_wal)?;
        if !old.join("pg_wal").is_symlink() {
            symlink(self.old_wal(), old.join("pg_wal"))?;
        }
        sync_directory(&old)?;
        self.write(PARKED, "")
    }

    /// Moves the new version's entries into the data directory.
    pub fn install(&self) -> io::Result<()> {
        self.rename_old_tablespaces("", HIDDEN)?;
        self.move_in(&self.next(), &self.next_wal())
    }

    /// Replaces a prefix in the names of the old version's tablespace directories, durably.
    fn rename_old_tablespaces(&self, before: &str, after: &str) -> io::Result<()> {
        for path in tablespace_directories(&self.old(), &format!("{before}{}", tablespace_prefix(self.from)))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            durable::rename(&path, &path.with_file_name(name.replacen(before, after, 1)))?;
        }
        Ok(())
    }

    fn move_in(&self, source: &Path, wal: &Path) -> io::Result<()> {
        move_entries(wal, &self.wal(), is_wal)?;
        move_entries(source, &self.data, |name| name != VERSION && is_of_any_version(name))?;
        move_entries(source, &self.data, |name| name == VERSION)
    }

    /// Moves the old version's entries back. That is safe as long as no new server has accepted writes on this member.
    pub fn unpark(&self) -> io::Result<()> {
        let (old, marker) = (self.old(), self.work().join(PARKED));
        if marker.exists() {
            if !old.join(VERSION).exists() {
                return Err(io::Error::other(format!("{} is incomplete", old.display())));
            }
            self.make_directory(&self.next())?;
            self.make_directory(&self.next_wal())?;
            move_entries(&self.data, &self.next(), |name| name == VERSION)?;
            move_entries(&self.data, &self.next(), is_of_version)?;
            move_entries(&self.wal(), &self.next_wal(), is_wal)?;
            durable::remove_file(&marker)?;
        }
        // pg_upgrade renames the control file before it links.
        if old.join("global/pg_control.old").exists() && !old.join("global/pg_control").exists() {
            durable::rename(&old.join("global/pg_control.old"), &old.join("global/pg_control"))?;
        }
        // A server that pg_upgrade ran may have been killed.
        remove(&old.join("postmaster.pid"))?;
        // A power cut can keep the new tablespace directories and lose the links by which `clean_up` finds them.
        if [RESULT, CATALOG_ARCHIVE].iter().any(|name| self.work().join(name).exists()) {
            remove_tablespaces(&old, self.to)?;
        }
        self.rename_old_tablespaces(HIDDEN, "")?;
        self.return_foreign_entries()?;
        self.move_in(&old, &self.old_wal())?;
        remove(&old)
    }

    /// Earlier agents moved the operator's own entries aside too. One whose name is in use again gets a suffix.
    fn return_foreign_entries(&self) -> io::Result<()> {
        let of_data = entries(&self.old())?.into_iter().map(|entry| (entry, self.data.clone(), false));
        for (entry, target, is_in_wal) in
            of_data.chain(entries(&self.old_wal())?.into_iter().map(|it| (it, self.wal(), true)))
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_foreign = if is_in_wal { !is_wal(&name) } else { is_of_any_version(&name) && !is_of_version(&name) };
            if is_foreign {
                let is_taken = target.join(&name).symlink_metadata().is_ok();
                durable::rename(&entry.path(), &target.join(if is_taken { name + ".before-upgrade" } else { name }))?;
            }
        }
        Ok(())
    }

    pub fn remove_old_slots(&self) -> io::Result<()> {
        let slots = self.old().join("pg_replslot");
        entries(&slots)?.iter().try_for_each(|slot| remove(&slot.path()))
    }

    /// Removes both work directories, and the tablespace directories of the version that is not in place.
    pub fn clean_up(&self) -> io::Result<()> {
        let version = |directory: &Path| fs::read_to_string(directory.join(VERSION)).ok()?.trim().parse::<u32>().ok();
        let in_place = version(&self.data);
        for directory in [self.old(), self.next()] {
            if let Some(major) = version(&directory).filter(|major| Some(*major) != in_place) {
                remove_tablespaces(&directory, major)?;
            }
        }
        self.return_foreign_entries()?;
        remove(&self.wal().join(OUTER))?;
        remove(&self.data.join(OUTER))
    }

    /// The new version's directories in the tablespaces. Before an upgrade, they can only be another cluster's.
    pub fn tablespaces_of_new_version(&self) -> io::Result<Vec<PathBuf>> {
        tablespace_directories(&self.data, &tablespace_prefix(self.to))
    }

    /// Removes what an interrupted attempt has unpacked.
    pub fn clear_next(&self) -> io::Result<()> {
        remove_tablespaces(&self.old(), self.to)?;
        remove(&self.next())?;
        remove(&self.next_wal())
    }
}

/// The start of the name of a version's directory in a tablespace.
pub(super) fn tablespace_prefix(major: u32) -> String {
    format!("PG_{major}_")
}

/// The entries with this prefix and a catalog version in the tablespaces of a data directory.
fn tablespace_directories(data_dir: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for tablespace in entries(&data_dir.join("pg_tblspc"))? {
        let has_prefix =
            |entry: &fs::DirEntry| entry.file_name().to_string_lossy().strip_prefix(prefix).is_some_and(is_number);
        found.extend(entries(&tablespace.path())?.into_iter().filter(has_prefix).map(|entry| entry.path()));
    }
    Ok(found)
}

fn remove_tablespaces(data_dir: &Path, major: u32) -> io::Result<()> {
    for prefix in ["", HIDDEN].map(|start| format!("{start}{}", tablespace_prefix(major))) {
        tablespace_directories(data_dir, &prefix)?.iter().try_for_each(|path| remove(path))?;
    }
    Ok(())
}

/// None if the directory does not exist.
pub(in crate::postgres) fn entries(directory: &Path) -> io::Result<Vec<fs::DirEntry>> {
    match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

/// Renames the selected entries durably. It never replaces one.
pub(in crate::postgres) fn move_entries(
    source: &Path,
    target: &Path,
    is_selected: impl Fn(&str) -> bool,
) -> io::Result<()> {
    if !source.try_exists()? {
        return Ok(());
    }
    for entry in entries(source)?.iter().filter(|entry| entry.file_name().to_str().is_some_and(&is_selected)) {
        let (from, to) = (entry.path(), target.join(entry.file_name()));
        let moved = if to.symlink_metadata().is_ok() {
            Err(io::ErrorKind::AlreadyExists.into())
        } else {
            fs::rename(&from, &to)
        };
        moved.map_err(|error| {
            io::Error::new(error.kind(), format!("{} to {}: {error}", from.display(), to.display()))
        })?;
    }
    sync_directory(target)?;
    sync_directory(source)
}

/// Removes a file or a tree durably, without following symlinks.
pub(in crate::postgres) fn remove(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        return durable::remove_file(path);
    }
    fs::remove_dir_all(path)?;
    durable::sync_parent(path)
}

#[cfg(test)]
#[path = "layout_tests.rs"]
pub(super) mod tests;
