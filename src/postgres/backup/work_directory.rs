//! Where a restore keeps the recovered and the replaced files, and how they are exchanged. These functions block.
//!
//! As in an upgrade, the data directory keeps its path, its configuration files and the operator's own files, and
//! `PG_VERSION` is moved out first and in last.

use crate::cluster::RestoreDirectory;
use crate::postgres::data_dir::names::{is_number, is_tablespace_of, is_wal};
use crate::postgres::upgrade::layout::{entries, is_of_version, move_entries, remove};
use crate::postgres::{claim, files};
use crate::sys::durable;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

/// Backup tools skip this name in a data directory, a WAL directory and a tablespace.
const HIDDEN: &str = "pgsql_tmp.restore";
const EXCHANGE: &str = "exchange";
const VERSION: &str = "PG_VERSION";
/// These describe the replaced data too.
const STATE_FILES: [&str; 5] =
    ["backup_label", "tablespace_map", "backup.manifest", "recovery.signal", "postmaster.pid"];

#[derive(Clone, Debug)]
pub(super) struct WorkDirectory {
    data: PathBuf,
    root: PathBuf,
}

/// The location of each tablespace, by OID.
pub(super) fn tablespaces(data_dir: &Path) -> BTreeMap<String, PathBuf> {
    let links = entries(&data_dir.join("pg_tblspc")).unwrap_or_default();
    let read = |link: &fs::DirEntry| Some((link.file_name().into_string().ok()?, fs::read_link(link.path()).ok()?));
    links.iter().filter_map(read).filter(|(oid, _)| is_number(oid)).collect()
}

pub(super) fn staged_in(location: &Path) -> PathBuf {
    location.join(HIDDEN).join("new")
}

/// The inverse of [`staged_in`].
fn location_of(staged: &Path) -> Option<&Path> {
    staged.parent()?.parent().filter(|location| staged_in(location) == staged)
}

/// Removes what keeps pgBackRest from restoring into a directory again.
pub(super) fn clear_leftovers(dir: &Path, kept: &BTreeMap<String, PathBuf>) -> io::Result<()> {
    let stale =
        tablespaces(dir).into_iter().filter(|(oid, path)| location_of(path).is_some() && !kept.contains_key(oid));
    stale.map(|(_, path)| path).chain([dir.join("postmaster.pid")]).try_for_each(|path| remove(&path))?;
    kept.values().map(PathBuf::as_path).chain([dir]).try_for_each(make)
}

fn make(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), make)?;
    fs::DirBuilder::new().mode(0o700).create(path)?;
    durable::sync_parent(path)
}

fn candidates(data_dir: &Path, purpose: &str) -> [PathBuf; 2] {
    let place = files::behind_link(data_dir).unwrap_or_else(|| data_dir.components().collect());
    let name = format!(".{}.patroni.{purpose}", place.file_name().unwrap_or_default().to_string_lossy());
    // `pg_rewind` skips `pgsql_tmp` only below the top level.
    [place.with_file_name(name), place.join(format!("pgsql_tmp.{purpose}/pgsql_tmp"))]
}

pub(super) fn look(data_dir: &Path) -> Option<RestoreDirectory> {
    let root = candidates(data_dir, "restore").into_iter().find(|path| path.exists())?;
    Some(match (root.join(EXCHANGE).exists(), root.join("new").exists()) {
        (true, _) => RestoreDirectory::Exchange,
        (false, true) => RestoreDirectory::Scratch,
        (false, false) => RestoreDirectory::Replaced,
    })
}

impl WorkDirectory {
    /// Next to the data directory if a rename is possible from there, because a copy or a rewind empties the inside.
    pub fn new(data_dir: &Path, purpose: &str) -> Self {
        let data = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let [beside, inside] = candidates(&data, purpose);
        let is_closed =
            |parent: &Path| parent.exists() && rustix::fs::access(parent, rustix::fs::Access::WRITE_OK).is_err();
        let needs_inside = claim::is_mount_point(&data) || beside.parent().is_none_or(is_closed);
        Self { root: if needs_inside && !beside.exists() { inside } else { beside }, data }
    }

    pub fn scratch(&self) -> PathBuf {
        self.root.join("new")
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Records for which task the scratch directory has reached this stage.
    pub fn mark(&self, stage: &str, id: &str) -> io::Result<()> {
        make(&self.scratch())?;
        durable::replace(&self.root.join(stage), id.as_bytes(), 0o600)
    }

    pub fn has_mark(&self, stage: &str, id: &str) -> bool {
        fs::read_to_string(self.root.join(stage)).is_ok_and(|text| text == id)
    }

    /// A copy or a rewind of the member removes what is staged in its tablespaces, and a server would start without it.
    pub fn require_complete(&self) -> io::Result<()> {
        let is_complete =
            self.scratch().join(VERSION).exists() && tablespaces(&self.scratch()).values().all(|it| it.exists());
        if is_complete { Ok(()) } else { Err(io::Error::other("the recovered data is missing")) }
    }

    /// Can be repeated after an interruption at any point. With `needs_configuration`, the backup's files fill in.
    pub fn exchange(&self, id: &str, needs_configuration: bool) -> io::Result<()> {
        let (new, wal) = (self.scratch(), self.data.join("pg_wal"));
        if !self.has_mark("moved", id) {
            self.require_complete()?;
        }
        self.mark(EXCHANGE, id)?;
        if !self.has_mark("moved", id) {
            self.move_out(&format!("old-{}", id.replace('/', "_")))?;
            self.mark("moved", id)?;
        }
        for (oid, staged) in tablespaces(&new) {
            let Some(location) = location_of(&staged) else { continue };
            move_entries(&staged, location, |_| true)?;
            let link = self.root.join("link");
            remove(&link).and_then(|()| symlink(location, &link))?;
            durable::rename(&link, &new.join("pg_tblspc").join(oid))?;
        }
        move_across(&new.join("pg_wal"), &wal)?;
        make(&self.data.join("pg_stat_tmp"))?;
        let is_needed =
            |name: &str| needs_configuration && !name.starts_with("patroni.") && !self.data.join(name).exists();
        move_entries(&new, &self.data, |name| name != VERSION && (is_of_version(name) || is_needed(name)))?;
        // It starts as a standby, so that the normal promotion applies.
        durable::replace(&self.data.join("standby.signal"), b"", files::data_file_mode(&self.data))?;
        move_entries(&new, &self.data, |name| name == VERSION)?;
        remove(&self.root.join(EXCHANGE))
    }

    fn move_out(&self, name: &str) -> io::Result<()> {
        let (old, wal) = (self.root.join(name), self.data.join("pg_wal"));
        let major = fs::read_to_string(self.scratch().join(VERSION))?;
        make(&old).and_then(|()| make(&wal.join(HIDDEN).join(name)))?;
        move_entries(&self.data, &old, |name| name == VERSION)?;
        move_entries(&self.data, &old, |name| is_of_version(name) || STATE_FILES.contains(&name))?;
        move_entries(&wal, &wal.join(HIDDEN).join(name), is_wal)?;
        let staged = tablespaces(&self.scratch());
        let needed = staged.values().filter_map(|path| location_of(path)).map(Path::to_owned);
        for location in tablespaces(&old).into_values().chain(needed) {
            make(&location.join(HIDDEN).join(name))?;
            move_entries(&location, &location.join(HIDDEN).join(name), |it| is_tablespace_of(major.trim(), it))?;
        }
        Ok(())
    }

    /// Removes the scratch directory.
    pub fn discard(&self) -> io::Result<()> {
        let staged = tablespaces(&self.scratch()).into_values().filter(|path| location_of(path).is_some());
        staged.chain([self.scratch()]).try_for_each(|path| remove(&path))
    }

    /// Removes the replaced files too.
    pub fn clean_up(&self) -> io::Result<()> {
        let directories = entries(&self.root)?.into_iter().map(|entry| entry.path()).chain([self.data.clone()]);
        for path in directories.flat_map(|dir| tablespaces(&dir).into_values()).chain([self.data.join("pg_wal")]) {
            remove(&location_of(&path).unwrap_or(&path).join(HIDDEN))?;
        }
        self.remove()
    }

    pub fn remove(&self) -> io::Result<()> {
        remove(self.root.parent().filter(|_| self.root.ends_with("pgsql_tmp")).unwrap_or(&self.root))
    }
}

/// The member's WAL directory may be on another disk.
fn move_across(source: &Path, target: &Path) -> io::Result<()> {
    make(target)?;
    for entry in entries(source)? {
        let (from, to) = (entry.path(), target.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            move_across(&from, &to)?;
        } else if fs::rename(&from, &to).is_err() {
            fs::copy(&from, &to)?;
            fs::File::open(&to)?.sync_all()?;
        }
    }
    durable::sync_directory(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(dir: &Path, tablespace: &Path, text: &str) {
        let files = [VERSION, "base/1", "pg_wal/000000010000000000000001", "postgresql.conf", "pg_tblspc/.keep"];
        for path in files.map(|name| dir.join(name)).into_iter().chain([tablespace.join("PG_15_1/2")]) {
            make(path.parent().unwrap()).unwrap();
            fs::write(&path, if path.ends_with(VERSION) { "15\n" } else { text }).unwrap();
        }
        symlink(tablespace, dir.join("pg_tblspc/7")).unwrap();
    }

    #[test]
    fn the_exchange_keeps_the_configuration_and_can_be_repeated() {
        let root = tempfile::tempdir().unwrap();
        let (data, location) = (root.path().join("data"), root.path().join("space"));
        fill(&data, &location, "old");
        let work = WorkDirectory::new(&data, "restore");
        assert!(work.exchange("x", false).is_err() && look(&data).is_none());
        fill(&work.scratch(), &staged_in(&location), "new");
        work.move_out("old-x").unwrap();
        for _ in 0..2 {
            work.exchange("x", false).unwrap();
        }
        work.discard().unwrap();
        assert_eq!(look(&data), Some(RestoreDirectory::Replaced));
        assert_eq!(fs::read_to_string(work.root.join("old-x/base/1")).unwrap(), "old");
        work.clean_up().unwrap();
        let names = ["base/1", "pg_wal/000000010000000000000001", "pg_tblspc/7/PG_15_1/2", "postgresql.conf"];
        assert_eq!(names.map(|name| fs::read_to_string(data.join(name)).unwrap()), ["new", "new", "new", "old"]);
        assert_eq!((look(&data), entries(&location).unwrap().len()), (None, 1));
    }
}
