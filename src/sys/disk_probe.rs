//! Writes to a standby's WAL disk for a primary whose own disk has stalled. If both are on the same storage, a failover
//! gains nothing.

use crate::types::Mono;
use parking_lot::Mutex;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// The request needs no login, so it causes at most one write in this time.
const INTERVAL: Duration = Duration::from_millis(500);
/// A primary asks for the first write at least this long before it steps down.
const STALL_TIME: Duration = Duration::from_secs(2);

/// The REST API begins the writes, and the leader race reads their state too.
pub static WAL_DISK: LazyLock<DiskProbe> = LazyLock::new(DiskProbe::default);

#[derive(Default)]
pub struct DiskProbe(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    pending_since: Option<Mono>,
    next_at: Mono,
    /// When the last completed write began.
    written_at: Option<Mono>,
}

impl DiskProbe {
    /// Begins a write in the background. Returns how long ago the last completed one began.
    pub fn poll(&self, data_dir: PathBuf, now: Mono) -> Option<Duration> {
        let mut state = self.0.lock();
        if state.pending_since.is_none() && now >= state.next_at {
            (state.pending_since, state.next_at) = (Some(now), now + INTERVAL);
            let shared = Arc::clone(&self.0);
            // The task reports through the state.
            drop(tokio::task::spawn_blocking(move || {
                let result = write(&data_dir).inspect_err(|error| tracing::warn!("Could not write to pg_wal: {error}"));
                let mut state = shared.lock();
                (state.pending_since, state.written_at) = (None, result.ok().map(|()| now));
            }));
        }
        state.written_at.map(|at| now.since(at))
    }

    /// Whether a write has begun and does not complete.
    pub fn is_stalled(&self, now: Mono) -> bool {
        let state = self.0.lock();
        state.pending_since.is_some_and(|since| now.since(since) >= STALL_TIME)
    }
}

/// PostgreSQL removes a file of this name after a crash.
fn write(data_dir: &Path) -> io::Result<()> {
    let path = data_dir.join(format!("pg_wal/xlogtemp.{}", std::process::id()));
    let mut file = std::fs::File::create(&path)?;
    let written = file.write_all(b"\n").and_then(|()| file.sync_data());
    drop(file);
    std::fs::remove_file(&path).and(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_completed_write_counts() {
        let (dir, probe) = (tempfile::tempdir().unwrap(), DiskProbe::default());
        let poll = async |seconds| {
            let age = probe.poll(dir.path().to_owned(), Mono(Duration::from_secs(seconds)));
            while probe.0.lock().pending_since.is_some() {
                tokio::task::yield_now().await;
            }
            age.map(|age| age.as_secs())
        };
        assert_eq!([poll(1).await, poll(2).await], [None, None]);
        std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
        assert_eq!([poll(3).await, poll(7).await], [None, Some(4)]);
        assert_eq!(std::fs::read_dir(dir.path().join("pg_wal")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_disk_is_stalled_only_while_a_write_hangs() {
        let (dir, probe) = (tempfile::tempdir().unwrap(), DiskProbe::default());
        let at = |seconds| Mono(Duration::from_secs(seconds));
        // Opening a FIFO blocks until it has a reader.
        let fifo = dir.path().join(format!("pg_wal/xlogtemp.{}", std::process::id()));
        std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU).unwrap();
        probe.poll(dir.path().to_owned(), at(10));
        let seen = [probe.is_stalled(at(11)), probe.is_stalled(at(12))];
        std::fs::read(fifo).unwrap();
        assert_eq!(seen, [false, true]);
        while probe.is_stalled(at(12)) {
            tokio::task::yield_now().await;
        }
    }
}
