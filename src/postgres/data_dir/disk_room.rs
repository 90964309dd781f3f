//! Detects a full data or WAL disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A disk with less free space than this counts as full.
const ROOM: u64 = 1 << 20;
/// A promotion also copies the current WAL segment, which has 16 MiB by default.
const STANDBY_WAL_ROOM: u64 = ROOM + (16 << 20);

#[derive(Debug, Default)]
pub(crate) struct DiskRoom {
    /// The last result for a separate WAL disk.
    wal_full: Arc<AtomicBool>,
    /// A check of the WAL disk is in progress.
    looking: Arc<AtomicBool>,
}

impl DiskRoom {
    /// Whether the data disk or the WAL disk is full. A separate WAL disk can hang on its own, so it is checked in
    /// another thread and its last result is used.
    pub fn is_full(&self, data_dir: &Path, is_standby: bool) -> bool {
        let wal = ["pg_wal", "pg_xlog"].map(|name| data_dir.join(name));
        let wal_room = if is_standby { STANDBY_WAL_ROOM } else { ROOM };
        let Some(wal) = wal.into_iter().find(|path| path.is_symlink()) else { return is_full(data_dir, wal_room) };
        self.check_wal(wal, wal_room);
        is_full(data_dir, ROOM) || self.wal_full.load(Ordering::SeqCst)
    }

    fn check_wal(&self, wal: PathBuf, room: u64) {
        if self.looking.swap(true, Ordering::SeqCst) {
            return;
        }
        let (full, looking) = (Arc::clone(&self.wal_full), Arc::clone(&self.looking));
        // The task reports through the atomics.
        drop(tokio::task::spawn_blocking(move || {
            full.store(is_full(&wal, room), Ordering::SeqCst);
            looking.store(false, Ordering::SeqCst);
        }));
    }
}

/// Whether less than `room` bytes or no inodes are free. `false` if that cannot be determined.
fn is_full(path: &Path, room: u64) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|fs| {
        let bytes = fs.f_bavail.saturating_mul(fs.f_frsize);
        !has_room(room, (fs.f_blocks, bytes), (fs.f_files, fs.f_favail))
    })
}

/// Takes (total blocks, free bytes) and (total inodes, free inodes). File systems without such counts report a total of
/// 0.
fn has_room(room: u64, (blocks, bytes): (u64, u64), (places, free): (u64, u64)) -> bool {
    (blocks == 0 || bytes >= room) && (places == 0 || free > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_when_a_page_or_a_file_does_not_fit() {
        assert!(
            has_room(ROOM, (1000, ROOM), (100, 1))
                && has_room(ROOM, (0, 0), (0, 0))
                && has_room(ROOM, (1000, ROOM), (0, 0))
        );
        assert!(!has_room(ROOM, (1000, ROOM - 1), (100, 1)) && !has_room(ROOM, (1000, ROOM), (100, 0)));
        assert!(!is_full(Path::new("/nonexistent/data"), ROOM));
    }

    #[tokio::test]
    async fn a_separate_wal_disk_is_checked_in_the_background() {
        let dir = tempfile::tempdir().unwrap();
        let room = DiskRoom::default();
        assert!(!room.is_full(dir.path(), false) && !room.looking.load(Ordering::SeqCst), "one disk");
        std::os::unix::fs::symlink(dir.path(), dir.path().join("pg_wal")).unwrap();
        room.wal_full.store(true, Ordering::SeqCst);
        room.looking.store(true, Ordering::SeqCst);
        assert!(room.is_full(dir.path(), false), "the last check hangs");
        room.looking.store(false, Ordering::SeqCst);
        room.is_full(dir.path(), false);
        while room.looking.load(Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        assert!(!room.is_full(dir.path(), false), "it has been checked");
    }
}
