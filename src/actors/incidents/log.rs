//! This member's copy of the notes of all members, in memory and in a file.

use crate::actors::side_file::SideFile;
use crate::api::own_metrics;
use crate::diagnosis::incident::{Note, Observer, incidents, merge, parse_notes};
use crate::ha::{CycleResult, View};
use parking_lot::{Mutex, MutexGuard};
use std::path::PathBuf;
use tokio::sync::watch;

#[derive(Debug)]
pub struct IncidentLog {
    pub(super) file: SideFile,
    /// The file had notes when the agent started.
    pub(super) has_earlier_notes: bool,
    /// Never held during I/O.
    state: Mutex<State>,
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

impl IncidentLog {
    /// Starts with the notes in this file.
    #[must_use]
    pub fn open(path: Option<PathBuf>) -> Self {
        let file = SideFile::new("incidents", path);
        let stored = parse_notes(&file.read().unwrap_or_default());
        let log = Self {
            file,
            has_earlier_notes: !stored.is_empty(),
            state: Mutex::default(),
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
    use std::time::Duration;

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
