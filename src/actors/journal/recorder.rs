//! Keeps the history of the page at /ui, and opens the files beside it. The REST API reads all of them directly, so they
//! stay available when the HA loop hangs.

use super::history_file::{self, Line};
use super::{Record, config_writes, events};
use crate::actors::incidents::IncidentLog;
use crate::actors::side_file::SideFile;
use crate::api::Snapshot;
use crate::api::audit::{AuditLog, Exchange};
use crate::api::logins::KnownLogins;
use crate::api::ui::history::{Event, History, Latest};
use crate::cluster::Cluster;
use crate::types::Wall;
use parking_lot::{Mutex, MutexGuard};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// Without an event, samples are written after this many cycles.
const CYCLES_PER_WRITE: u64 = 60;
/// Maximum number of lines queued while the disk hangs or fails.
const MAX_UNWRITTEN: usize = 256;

#[derive(Debug)]
pub struct Recorder {
    pub incidents: Arc<IncidentLog>,
    pub audit: AuditLog,
    pub(in crate::actors) audit_file: SideFile,
    pub logins: KnownLogins,
    pub(in crate::actors) logins_file: SideFile,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    path: Option<PathBuf>,
    /// Never held during I/O.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    history: History,
    latest: Latest,
    /// The cluster as last read from the DCS.
    cluster: Option<Arc<Cluster>>,
    unwritten: Vec<Line>,
    writing: bool,
    failure_logged: bool,
}

impl Recorder {
    pub(super) fn open(journal_dir: Option<&Path>, snapshots: watch::Receiver<Arc<Snapshot>>, now: Wall) -> Arc<Self> {
        let settings = Arc::clone(&snapshots.borrow().settings);
        let path = history_file::path(journal_dir, &settings.postgresql.data_dir);
        let history = path.as_deref().and_then(|path| history_file::load(path).ok()).unwrap_or_default();
        let beside = |extension| path.as_ref().map(|path| path.with_extension(extension));
        let incidents = Arc::new(IncidentLog::open(beside("incidents")));
        let audit_file = SideFile::new("audit entries", beside("audit"));
        let stored = audit_file.read::<Exchange>().filter(|stored| stored.scope == settings.scope);
        let audit = AuditLog::new(stored.unwrap_or_default().entries, now);
        // A cluster that `init --from-backup` creates on this host has the old system identifier, but a new directory.
        let own = settings.membership.dir.as_ref().map(|dir| dir.join("logins.json"));
        let logins_file = SideFile::new("logins", own.or_else(|| beside("logins")));
        let logins = KnownLogins::new(logins_file.read().unwrap_or_default());
        let state = Mutex::new(State { history, ..State::default() });
        Arc::new(Self { incidents, audit, audit_file, logins, logins_file, snapshots, path, state })
    }

    /// Events and samples of the last day.
    pub fn history(&self) -> History {
        self.state().history.clone()
    }

    /// The findings of the last cycle.
    pub fn latest(&self) -> Latest {
        let state = self.state();
        Latest { revision: state.history.revision, ..state.latest.clone() }
    }

    /// Records an event that occurred outside a cycle.
    pub fn event(self: &Arc<Self>, event: Event) {
        self.add([Line::Event(Box::new(event))], true);
    }

    pub(super) fn cycle(self: &Arc<Self>, before: Option<&Record>, record: &Record) {
        let view = &record.view;
        self.incidents.cycle(view, &record.finish);
        config_writes::record(&self.audit, view, &record.finish);
        let mut found = Vec::new();
        let mut state = self.state();
        if let Ok(cluster) = &view.cluster
            && let Some(earlier) = state.cluster.replace(Arc::clone(cluster))
            && !Arc::ptr_eq(&earlier, cluster)
        {
            found = events::observed(&earlier, cluster, view.wall);
        }
        found.extend(events::notices(before, record));
        if let Some(decision) = events::decision(before, record) {
            found.push(decision.clone());
            state.latest.decision = Some(decision);
        }
        state.latest.store_failed = view.cluster.is_err();
        state.latest.is_removed = view.cluster.as_ref().is_err_and(|failure| failure.is_revoked);
        drop(state);
        let write = !found.is_empty() || view.cycle.is_multiple_of(CYCLES_PER_WRITE);
        let lines = found.into_iter().map(|event| Line::Event(Box::new(event)));
        self.add(lines.chain([Line::Sample(events::sample(view))]), write);
    }

    fn add(self: &Arc<Self>, lines: impl IntoIterator<Item = Line>, write: bool) {
        if !self.snapshots.borrow().settings.restapi.ui {
            return;
        }
        let mut state = self.state();
        for line in lines {
            line.add_to(&mut state.history);
            if state.unwritten.len() < MAX_UNWRITTEN {
                state.unwritten.push(line);
            }
        }
        if write && !state.writing {
            // A separate thread writes, because the disk may hang. It exits when the queue is empty.
            let this = Arc::clone(self);
            state.writing = crate::sys::shortage::short_lived_thread("history", move || this.write());
        }
    }

    fn write(&self) {
        let Some(path) = &self.path else { return };
        loop {
            let mut lines = std::mem::take(&mut self.state().unwritten);
            let result = history_file::append(path, &lines);
            let mut state = self.state();
            match &result {
                // The bootstrap has not created the directory yet.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    lines.append(&mut state.unwritten);
                    lines.truncate(MAX_UNWRITTEN);
                    state.unwritten = lines;
                }
                Err(error) if !std::mem::replace(&mut state.failure_logged, true) => tracing::info!(
                    "the history of /ui will not survive a restart: {}: {error}; set {} to a writable directory",
                    path.display(),
                    super::DIRECTORY_VARIABLE
                ),
                _ => {}
            }
            if result.is_err() || state.unwritten.is_empty() {
                state.writing = false;
                return;
            }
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
    use crate::ha::Outcome;

    #[test]
    fn the_history_obeys_restapi_ui_and_needs_no_disk() {
        let directory = tempfile::tempdir().unwrap();
        for ui in [true, false] {
            let mut snapshot = crate::api_fixture::snapshot();
            Arc::make_mut(&mut snapshot.settings).restapi.ui = ui;
            let recorder = Recorder::open(
                Some(&directory.path().join("missing")),
                watch::channel(Arc::new(snapshot)).1,
                Wall::UNIX_EPOCH,
            );
            recorder.cycle(None, &record(1, Outcome::Ok));
            assert_eq!(recorder.history() != History::default(), ui);
        }
    }
}
