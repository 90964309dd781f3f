//! Measures whether processes still do work, for waits whose length cannot be predicted.

use super::process_tree::descendants;
use procfs::ProcResult;
use procfs::net::TcpNetEntry;
use procfs::process::{FDTarget, Process};
use rustix::event::epoll::EventFlags;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Runs a scan of all processes on another thread. On a saturated host it can take seconds, and the actors' thread must
/// renew the lease meanwhile. The runtime's few blocking threads can all be waiting for a stalled disk.
pub async fn scan<T: Send + 'static>(work: impl Fn() -> T + Send + Sync + 'static) -> T {
    let work = Arc::new(work);
    let shared = Arc::clone(&work);
    let (sender, result) = tokio::sync::oneshot::channel();
    // A stop must also work on a host that has no thread left. The sender is then dropped.
    crate::sys::shortage::short_lived_thread("scan", move || drop(sender.send(shared())));
    result.await.unwrap_or_else(|_| work())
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
    Process::new(pid).and_then(|process| process.io()).ok().map(|io| io.rchar.wrapping_add(io.wchar))
}

/// The bytes in the TCP sockets of a process that their peers have not acknowledged.
#[must_use]
pub fn unsent_bytes(pid: i32) -> u64 {
    let Ok(process) = Process::new(pid) else { return 0 };
    let targets: Vec<FDTarget> = process.fd().into_iter().flatten().flatten().map(|file| file.target).collect();
    let unsent = |table: ProcResult<Vec<TcpNetEntry>>| {
        let is_own =
            |entry: &TcpNetEntry| targets.iter().any(|it| matches!(it, FDTarget::Socket(id) if *id == entry.inode));
        table.ok()?.into_iter().filter(is_own).map(|entry| u64::from(entry.tx_queue)).reduce(u64::saturating_add)
    };
    // The kernel walks all its sockets for each table.
    unsent(process.tcp()).or_else(|| unsent(process.tcp6())).unwrap_or(0)
}

/// Whether a process has asked epoll to wake it when a socket has room. A server process does that only after a write
/// has found the socket full. Unlike [`unsent_bytes`], this covers Unix sockets.
#[must_use]
pub fn waits_to_send(pid: i32) -> bool {
    // An epoll descriptor has a line `tfd: 9 events: 1d data: ...` for each descriptor that it watches.
    let events = |line: &str| u32::from_str_radix(line.strip_prefix("tfd:")?.split_whitespace().nth(2)?, 16).ok();
    let files = std::fs::read_dir(format!("/proc/{pid}/fdinfo")).into_iter().flatten().flatten();
    let mut texts = files.filter_map(|file| std::fs::read_to_string(file.path()).ok());
    texts.any(|text| text.lines().filter_map(events).any(|events| events & EventFlags::OUT.bits() != 0))
}

/// The total size of the files below a directory, including linked WAL and tablespace directories.
pub(crate) fn size_of(directory: &Path, depth: u32) -> u64 {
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
    #[test]
    fn a_scan_needs_neither_the_actors_thread_nor_a_blocking_thread() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
        runtime.unwrap().block_on(async {
            let (_release, held) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || held.recv());
            let scan = super::scan(|| std::thread::current().id());
            let thread = tokio::time::timeout(std::time::Duration::from_mins(1), scan).await.unwrap();
            assert_ne!(thread, std::thread::current().id());
        });
    }
}
