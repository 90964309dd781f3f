//! Detects a full data or WAL disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A disk with less free space than this counts as full.
const MIN_FREE: u64 = 1 << 20;
/// A promotion also copies the current WAL segment, which has 16 MiB by default.
const STANDBY_WAL_MIN_FREE: u64 = MIN_FREE + (16 << 20);

#[derive(Debug, Default)]
pub(crate) struct FreeSpace {
    /// The last result for a separate WAL disk.
    wal_full: Arc<AtomicBool>,
    /// A check of the WAL disk is in progress.
    looking: Arc<AtomicBool>,
}

impl FreeSpace {
    /// Whether the data disk or the WAL disk is full. A separate WAL disk can hang on its own, so it is checked in
    /// another thread and its last result is used.
    pub fn is_full(&self, data_dir: &Path, is_standby: bool) -> bool {
        let wal = ["pg_wal", "pg_xlog"].map(|name| data_dir.join(name));
        let wal_min_free = if is_standby { STANDBY_WAL_MIN_FREE } else { MIN_FREE };
        let Some(wal) = wal.into_iter().find(|path| path.is_symlink()) else { return is_full(data_dir, wal_min_free) };
        self.check_wal(wal, wal_min_free);
        is_full(data_dir, MIN_FREE) || self.wal_full.load(Ordering::SeqCst)
    }

    fn check_wal(&self, wal: PathBuf, min_free: u64) {
        if self.looking.swap(true, Ordering::SeqCst) {
            return;
        }
        let (full, looking) = (Arc::clone(&self.wal_full), Arc::clone(&self.looking));
        // The task reports through the atomics.
        drop(tokio::task::spawn_blocking(move || {
            full.store(is_full(&wal, min_free), Ordering::SeqCst);
            looking.store(false, Ordering::SeqCst);
        }));
    }
}

/// Whether less than `min_free` bytes or no inodes are free. `false` if that cannot be determined.
fn is_full(path: &Path, min_free: u64) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|fs| {
        let bytes = fs.f_bavail.saturating_mul(fs.f_frsize);
        !has_space(min_free, (fs.f_blocks, bytes), (fs.f_files, fs.f_favail))
    })
}

/// Takes (total blocks, free bytes) and (total inodes, free inodes). File systems without such counts report a total of
/// 0.
fn has_space(min_free: u64, (blocks, bytes): (u64, u64), (places, free): (u64, u64)) -> bool {
    (blocks == 0 || bytes >= min_free) && (places == 0 || free > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_when_a_page_or_a_file_does_not_fit() {
        assert!(
            has_space(MIN_FREE, (1000, MIN_FREE), (100, 1))
                && has_space(MIN_FREE, (0, 0), (0, 0))
                && has_space(MIN_FREE, (1000, MIN_FREE), (0, 0))
        );
        assert!(
            !has_space(MIN_FREE, (1000, MIN_FREE - 1), (100, 1)) && !has_space(MIN_FREE, (1000, MIN_FREE), (100, 0))
        );
        assert!(!is_full(Path::new("/nonexistent/data"), MIN_FREE));
    }

    #[tokio::test]
    async fn a_separate_wal_disk_is_checked_in_the_background() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FreeSpace::default();
        assert!(!disk.is_full(dir.path(), false) && !disk.looking.load(Ordering::SeqCst), "one disk");
        std::os::unix::fs::symlink(dir.path(), dir.path().join("pg_wal")).unwrap();
        disk.wal_full.store(true, Ordering::SeqCst);
        disk.looking.store(true, Ordering::SeqCst);
        assert!(disk.is_full(dir.path(), false), "the last check hangs");
        disk.looking.store(false, Ordering::SeqCst);
        disk.is_full(dir.path(), false);
        while disk.looking.load(Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        assert!(!disk.is_full(dir.path(), false), "it has been checked");
    }
}
