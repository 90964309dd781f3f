//! Measures whether processes still do work, for waits whose length cannot be predicted.

use super::process_tree::descendants;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Runs a scan of all processes on another thread. On a saturated host it can take seconds, and the actors' thread must
/// renew the lease meanwhile.
pub async fn scan<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}

/// The bytes that a process and its descendants have read and written. `None` without I/O accounting.
#[must_use]
pub fn io_of_tree(root: i32) -> Option<u64> {
    let own = io_of(root)?;
    Some(descendants(root).iter().filter_map(|process| io_of(process.pid)).fold(own, u64::wrapping_add))
}

/// The bytes that one process has read and written. Unlike [`io_of_tree`], this does not scan all processes.
#[must_use]
pub fn io_of(pid: i32) -> Option<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let bytes = |line: &str| line.strip_prefix("rchar: ").or_else(|| line.strip_prefix("wchar: "))?.parse().ok();
    Some(counters.lines().filter_map(bytes).fold(0, u64::wrapping_add))
}

/// The bytes in the TCP sockets of a process that their peers have not acknowledged.
#[must_use]
pub fn unsent_bytes(pid: i32) -> u64 {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let links: Vec<PathBuf> = files.filter_map(|file| std::fs::read_link(file.path()).ok()).collect();
    let inodes: Vec<&str> =
        links.iter().filter_map(|link| link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')).collect();
    // The fifth column is `tx_queue:rx_queue`, and the tenth the inode.
    let unsent = |line: &str| {
        let mut columns = line.split_whitespace();
        let (queues, inode) = (columns.nth(4)?, columns.nth(4)?);
        u64::from_str_radix(queues.split_once(':')?.0, 16).ok().filter(|_| inodes.contains(&inode))
    };
    // The kernel walks all its sockets for each table.
    let in_table = |name: &str| {
        let table = std::fs::read_to_string(format!("/proc/{pid}/net/{name}")).ok()?;
        table.lines().filter_map(unsent).reduce(u64::saturating_add)
    };
    in_table("tcp").or_else(|| in_table("tcp6")).unwrap_or(0)
}

/// The total size of the files below a directory, including linked WAL and tablespace directories.
fn size_of(directory: &Path, depth: u32) -> u64 {
    let size = |entry: std::fs::DirEntry| match std::fs::metadata(entry.path()) {
        Ok(found) if found.is_dir() => depth.checked_sub(1).map_or(0, |depth| size_of(&entry.path(), depth)),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(size).fold(0, u64::wrapping_add)
}

/// The progress of a program. The size of the data directory counts too, because a script may only wait for another
/// host or for the server to do the work.
pub(super) async fn of_program(pid: i32, data_dir: Option<PathBuf>) -> Option<u64> {
    /// Down to `pg_tblspc/OID/VERSION/DATABASE`.
    const DEPTH: u32 = 4;
    let measure = move || Some(io_of_tree(pid)?.wrapping_add(data_dir.map_or(0, |path| size_of(&path, DEPTH))));
    tokio::task::spawn_blocking(measure).await.ok().flatten()
}

/// Returns when `measure` has had the same value for `length`. `None` counts as progress.
pub async fn unchanged_for(length: Duration, mut measure: impl AsyncFnMut() -> Option<u64>) {
    const CHECKS: u32 = 10;
    let (mut last, mut unchanged) = (None, 0);
    while unchanged < CHECKS {
        tokio::time::sleep(length / CHECKS).await;
        let now = measure().await;
        (last, unchanged) = (now, if now.is_some() && now == last { unchanged + 1 } else { 0 });
    }
}

#[cfg(test)]
mod tests {
    use crate::postgres::{PostgresControl, Server, test_settings::settings};
    use futures_util::FutureExt;

    #[test]
    fn the_scans_of_a_stop_do_not_run_on_the_actors_thread() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
        runtime.unwrap().block_on(async {
            let server = Server::new(settings(dir.path()).into(), crate::clock::Clock::system());
            let postmaster = crate::cluster::Postmaster { pid: i32::MAX, start_ticks: 0 };
            let (release, held) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || held.recv());
            assert_eq!(server.no_clients(postmaster).now_or_never(), None);
            assert_eq!(server.writes_have_ended(postmaster, &[]).now_or_never(), None);
            assert_eq!(server.sender_progress(postmaster).now_or_never(), None);
            assert_eq!(server.checkpointer_writes(postmaster).now_or_never(), None);
            assert_eq!(server.shipping_io(postmaster).now_or_never(), None);
            assert_eq!(server.startup_io(postmaster).now_or_never(), None);
            drop(release);
            assert!(server.no_clients(postmaster).await);
        });
    }
}
