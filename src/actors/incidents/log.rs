//! This member's copy of the notes of all members, in memory and in a file.

use crate::api::own_metrics;
use crate::diagnosis::incident::{Note, Observer, incidents, merge, parse_notes};
use crate::ha::{CycleResult, View};
use crate::sys::durable;
use parking_lot::{Mutex, MutexGuard};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

const MAX_FILE_BYTES: u64 = 2 << 20;
/// The disk can be busy after a shutdown checkpoint.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct IncidentLog {
    path: Option<PathBuf>,
    /// The file had notes when the agent started.
    pub(super) has_earlier_notes: bool,
    /// Never held during I/O.
    state: Mutex<State>,
    /// Held by the thread that writes the file.
    writer: Arc<tokio::sync::Mutex<()>>,
    /// Changes with the notes.
    pub(super) changed: watch::Sender<()>,
    /// Changes when other members may lack notes, or may have some.
    pub(super) to_exchange: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    notes: Vec<Note>,
    observer: Observer,
    /// The leader as of the last cycle; `None` if that could not read the DCS.
    leader: Option<Option<String>>,
}

/// The directory may be shared with other users, so do not follow symbolic links or block on a FIFO.
fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

fn write(path: &Path, notes: &[Note]) -> io::Result<()> {
    durable::replace(path, &serde_json::to_vec(notes)?, 0o600)
}

impl IncidentLog {
    /// Starts with the notes in this file. One that is damaged counts as empty, and the other members refill it.
    #[must_use]
    pub fn open(path: Option<PathBuf>) -> Self {
        let read =
            |path: &PathBuf| serde_json::from_reader(io::BufReader::new(open(path).ok()?.take(MAX_FILE_BYTES))).ok();
        let stored = parse_notes(&path.as_ref().and_then(read).unwrap_or_default());
        let log = Self {
            path,
            has_earlier_notes: !stored.is_empty(),
            state: Mutex::default(),
            writer: Arc::default(),
            changed: watch::Sender::default(),
            to_exchange: watch::Sender::default(),
        };
        log.merge(stored);
        log
    }

    #[must_use]
    pub fn notes(&self) -> Vec<Note> {
        self.state().notes.clone()
    }

    pub fn cycle(&self, view: &View, finish: &CycleResult) {
        let leader = view.cluster.as_ref().ok().map(|cluster| cluster.leader_name().map(ToString::to_string));
        let mut state = self.state();
        let State { observer, notes, .. } = &mut *state;
        let notes = observer.cycle(view, finish, notes);
        // After a start or a network partition, this member may have missed notes.
        let has_moved = std::mem::replace(&mut state.leader, leader.clone()) != leader && leader.flatten().is_some();
        drop(state);
        if has_moved || !notes.is_empty() {
            self.add(notes);
        }
    }

    /// Adds notes of this member.
    pub fn add(&self, notes: Vec<Note>) {
        self.merge(notes);
        self.to_exchange.send_replace(());
    }

    /// Adds notes that another member has.
    pub fn merge(&self, notes: Vec<Note>) {
        let mut state = self.state();
        if merge(&mut state.notes, notes) {
            let last = incidents(&state.notes).iter().rev().find_map(|incident| incident.downtime_seconds);
            metrics::gauge!(own_metrics::LAST_DOWNTIME).set(last.unwrap_or_default());
            self.changed.send_replace(());
        }
    }

    /// Writes the file on a separate thread, because the disk may hang. There is at most one such thread.
    pub(super) async fn save(&self) -> io::Result<()> {
        let Some(path) = self.path.clone() else { return Ok(()) };
        let saving = async {
            let writer = Arc::clone(&self.writer).lock_owned().await;
            let (notes, (done, result)) = (self.notes(), oneshot::channel());
            let has_started = crate::sys::shortage::short_lived_thread("incidents", move || {
                done.send(write(&path, &notes)).ok();
                drop(writer);
            });
            if !has_started {
                return Err(io::Error::other("no thread or memory is left"));
            }
            result.await.map_err(io::Error::other)?
        };
        timeout(SAVE_TIMEOUT, saving).await?
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::journal::replay::tests::record;
    use crate::cluster::{NodeStatus, Postmaster, Role};
    use crate::diagnosis::incident::Fact;
    use crate::ha::{Job, JobEnd, JobId, JobResult, Outcome};

    #[tokio::test]
    async fn a_save_during_another_one_writes_the_newer_notes() {
        let dir = tempfile::tempdir().unwrap();
        let path = Some(dir.path().join("patroni.incidents"));
        let log = IncidentLog::open(path.clone());
        let note = Note { at: crate::types::Wall::UNIX_EPOCH, member: "a".to_owned(), fact: Fact::Redundant };
        let at_exit = async {
            log.add(vec![note.clone()]);
            log.save().await
        };
        tokio::try_join!(log.save(), at_exit).unwrap();
        assert_eq!(IncidentLog::open(path).notes(), [note]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_save_does_not_wait_indefinitely_for_a_hung_one() {
        let dir = tempfile::tempdir().unwrap();
        let log = IncidentLog::open(Some(dir.path().join("patroni.incidents")));
        let _hung = log.writer.lock().await;
        assert_eq!(log.save().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn writes_do_not_resume_at_an_earlier_restart_of_the_standby() {
        let (log, record) = (IncidentLog::open(None), record(1, Outcome::Ok));
        let (mut view, mut finish) = (record.view, record.finish);
        let job = Job::Restart { timeout: None };
        view.server.ended = vec![JobEnd { id: JobId(1), job, result: JobResult::Done, at: view.now }];
        (view.server.role, view.server.job) = (Role::Replica, None);
        view.server.facts.postmaster = Some(Postmaster { pid: 1, start_ticks: 1 });
        view.status = Some(NodeStatus { in_recovery: true, ..NodeStatus::default() });
        log.cycle(&view, &finish);

        // A cycle can see the promoted server before the end of the job.
        let later = Duration::from_mins(1);
        (view.now, view.wall) = (view.now + later, view.wall + later);
        (view.server.ended, view.server.role) = (Vec::new(), Role::Promoted);
        view.status = Some(NodeStatus::default());
        finish.memory.lease_until = Some(view.now + later);
        log.cycle(&view, &finish);
        let resumed = log.notes().into_iter().find(|note| matches!(note.fact, Fact::Resumed(_)));
        assert_eq!(resumed.map(|note| note.at), Some(view.wall));
    }
}
