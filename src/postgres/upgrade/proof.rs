//! Proves that the servers of `pg_upgrade` have changed no data file.
//!
//! The standbys keep their own data files, and would never get such a change. The new server also writes with
//! transaction IDs that the old version does not know.
//!
//! The data files are those that `pg_upgrade` has linked. Linking changes only a file's ctime, and a write sets its mtime
//! and ctime to the same value. So a file shows by itself whether it was written after it was linked.

use super::catalog_archive::walk;
use super::layout::Layout;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The catalog files that `pg_upgrade` reads and then links, one path in each line. Reading sets hint bits.
pub(super) const READ_AND_LINKED: &str = "read-and-linked";
/// Names a file that the new server has written, because the evidence does not outlast the work directory.
const DAMAGED: &str = "damaged";

#[derive(Debug, PartialEq)]
pub(super) enum Writer {
    Old(PathBuf),
    New(PathBuf),
}

/// The size and mtime of the old version's relation files.
pub(super) struct Snapshot(HashMap<PathBuf, (u64, i64, i64)>);

fn stamp(file: &Metadata) -> (u64, i64, i64) {
    (file.len(), file.mtime(), file.mtime_nsec())
}

/// Visits the files of relations in the data directory of this major version.
fn relations(root: &Path, major: u32, mut visit: impl FnMut(&Path, &Metadata)) -> io::Result<()> {
    for start in ["base", "pg_tblspc"].into_iter().filter(|start| root.join(start).exists()) {
        walk((root, major), Path::new(start), &mut |path, found| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if found.is_file() && name.starts_with(|c: char| c.is_ascii_digit()) {
                visit(path, found);
            }
            Ok(())
        })?;
    }
    Ok(())
}

pub(super) fn snapshot(layout: &Layout) -> io::Result<Snapshot> {
    let mut files = HashMap::new();
    relations(&layout.old(), layout.from, |path, found| {
        files.insert(path.to_owned(), stamp(found));
    })?;
    Ok(Snapshot(files))
}

/// Finds a data file that a server has written. Without a snapshot from before `pg_upgrade`, as after a crash, only the
/// new server's writes show.
pub(super) fn find_writer(layout: &Layout, before: Option<Snapshot>) -> io::Result<Option<Writer>> {
    if let Ok(path) = layout.read(DAMAGED) {
        return Ok(Some(Writer::New(path.into())));
    }
    let mut in_new = HashSet::new();
    relations(&layout.next(), layout.to, |_, found| {
        in_new.extend((found.nlink() > 1).then(|| (found.dev(), found.ino())))
    })?;
    let exempt = layout.read(READ_AND_LINKED).unwrap_or_default();
    let exempt: BTreeSet<&str> = exempt.lines().collect();
    let is_exempt = |path: &Path| {
        path.to_str().is_some_and(|it| exempt.contains(it.trim_end_matches("_fsm").trim_end_matches("_vm")))
    };
    let (has_snapshot, mut before) = (before.is_some(), before.map(|it| it.0).unwrap_or_default());
    let (mut by_old, mut by_new) = (None, None);
    relations(&layout.old(), layout.from, |path, found| {
        let earlier = before.remove(path);
        let is_linked = in_new.contains(&(found.dev(), found.ino()));
        let is_written_since = (found.mtime(), found.mtime_nsec()) == (found.ctime(), found.ctime_nsec());
        // A table that the new server has dropped or truncated is no longer linked.
        let is_emptied = !is_linked && earlier.is_some_and(|(size, ..)| size > 0) && found.len() == 0;
        let is_unchanged = earlier == Some(stamp(found));
        if is_linked && is_written_since && !is_unchanged || is_emptied {
            by_new.get_or_insert_with(|| path.to_owned());
        } else if is_linked && has_snapshot && !is_unchanged && !is_exempt(path) {
            by_old.get_or_insert_with(|| path.to_owned());
        }
    })?;
    if let Some(path) = by_new {
        layout.write(DAMAGED, &path.to_string_lossy())?;
        return Ok(Some(Writer::New(path)));
    }
    Ok(by_old.or(before.into_keys().min()).map(Writer::Old))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::operation::{UpgradeTask, UpgradeWork};
    use std::fs;

    /// `old` and `new` run before and after the table is linked. Returns the verdicts with and without the snapshot.
    fn verdicts(old: fn(&Path), new: fn(&Path)) -> [Option<Writer>; 2] {
        let data = tempfile::tempdir().unwrap();
        let task = UpgradeTask { id: "1".into(), from: 17, to: 18, work: UpgradeWork::PgUpgrade };
        let layout = Layout::new(data.path(), &task);
        let (from, to) = (layout.old().join("base/5"), layout.next().join("base/5"));
        [&from, &to].into_iter().for_each(|directory| fs::create_dir_all(directory).unwrap());
        layout.write(READ_AND_LINKED, "base/5/2995\n").unwrap();
        // The timestamps of files advance with the kernel's tick.
        let later = || std::thread::sleep(std::time::Duration::from_millis(25));
        ["16384", "2995", "20000"].into_iter().for_each(|name| fs::write(from.join(name), "rows").unwrap());
        let before = snapshot(&layout).unwrap();
        later();
        ["2995", "20000"].into_iter().for_each(|catalog| fs::write(from.join(catalog), "hint").unwrap());
        // The operator's own link.
        fs::hard_link(from.join("20000"), data.path().join("copy")).unwrap();
        fs::write(from.join("20000"), "more").unwrap();
        old(&from.join("16384"));
        later();
        ["16384", "2995"].into_iter().for_each(|name| drop(fs::hard_link(from.join(name), to.join(name))));
        later();
        new(&to.join("16384"));
        [find_writer(&layout, Some(before)).unwrap(), find_writer(&layout, None).unwrap()]
    }

    #[test]
    fn a_write_to_a_linked_file_is_found_with_its_server() {
        let write = |file: &Path| fs::write(file, "ROWS").unwrap();
        let drop_table = |file: &Path| fs::write(file, "").and_then(|()| fs::remove_file(file)).unwrap();
        let by = |writer: fn(PathBuf) -> Writer| Some(writer("base/5/16384".into()));
        assert_eq!(verdicts(|_| (), |_| ()), [None, None]);
        assert_eq!(verdicts(write, |_| ()), [by(Writer::Old), None]);
        assert_eq!(verdicts(drop_table, |_| ()), [by(Writer::Old), None]);
        assert_eq!(verdicts(|_| (), write), [by(Writer::New), by(Writer::New)]);
        assert_eq!(verdicts(write, write), [by(Writer::New), by(Writer::New)]);
        assert_eq!(verdicts(|_| (), drop_table), [by(Writer::New), by(Writer::New)]);
    }
}
