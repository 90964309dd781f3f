//! The cycle journal: records the inputs, commands and decision of each cycle, so that it can be replayed.
//!
//! It keeps the cycles in which something changed, and the quiet cycle before each. If `PATRONI_JOURNAL_DIR` is set, they
//! are written to `patroni.journal` in that directory (two files of 10 MB). Memory holds only their decisions and the
//! latest cycle, for GET /explain. The [`recorder`] keeps a summary of the last day for the page at /ui.

mod config_writes;
mod events;
mod explain;
mod file;
mod history_file;
pub mod recorder;
pub mod replay;
mod store_events;

use super::messages::Report;
use crate::api::Snapshot;
use crate::ha::explanation::Past;
use crate::ha::{Command, CycleResult, View};
use actix::Recipient;
use file::JournalFile;
use recorder::Recorder;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use store_events::StoreEvents;
use tokio::sync::watch;

/// The environment variable that names the directory of the journal's files.
pub const DIRECTORY_VARIABLE: &str = "PATRONI_JOURNAL_DIR";

/// Number of decisions that are kept in memory. Older ones are no longer relevant.
const MOST_DECISIONS: usize = 100;
/// Maximum number of cycles queued for the file.
const QUEUE: usize = 64;

/// One cycle. It includes the dynamic configuration, whose secrets are masked in the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The view of the last round: `done` holds all commands of the cycle with their outcomes.
    pub view: View,
    /// Number of commands in each round.
    pub rounds: Vec<usize>,
    pub finish: CycleResult,
}

impl Record {
    /// Whether this cycle only repeats `before`.
    fn is_quiet_after(&self, before: &Self) -> bool {
        let finish = &self.finish;
        finish.log == before.finish.log
            && finish.responses.is_empty()
            && finish.exit.is_none()
            && finish.rule == before.finish.rule
            && finish.sentence == before.finish.sentence
            && self.commands().eq(before.commands())
    }

    fn commands(&self) -> impl Iterator<Item = std::mem::Discriminant<Command>> {
        let done = self.view.done.iter().map(|(command, _)| command);
        done.chain(&self.finish.commands).map(std::mem::discriminant)
    }
}

#[derive(Debug, Default)]
pub struct Journal {
    is_disabled: bool,
    /// The decisions of the kept cycles, each with the number of its cycle, oldest first.
    decisions: VecDeque<(u64, Past)>,
    latest: Option<Arc<Record>>,
    /// The latest cycle has not been kept.
    latest_is_quiet: bool,
    file: Option<SyncSender<Arc<Record>>>,
    directory: Option<PathBuf>,
    recorder: Option<Arc<Recorder>>,
    store_events: StoreEvents,
    reports: Option<Recipient<Report>>,
}

impl Journal {
    #[must_use]
    pub fn in_memory() -> Self {
        Self::default()
    }

    /// A journal that records nothing. For simulations, which are reproduced from their seed.
    #[must_use]
    pub fn disabled() -> Self {
        Self { is_disabled: true, ..Self::default() }
    }

    /// A journal that also writes to this directory. A separate thread encodes and writes the cycles, because each
    /// contains the whole state of the cluster, and the disk may hang.
    ///
    /// # Errors
    /// The directory is not writable, or the thread cannot be started.
    pub fn in_directory(directory: &Path) -> std::io::Result<Self> {
        let mut file = JournalFile::open(directory.join("patroni.journal"))?;
        let (sender, records) = sync_channel::<Arc<Record>>(QUEUE);
        std::thread::Builder::new().name("journal".to_owned()).spawn(move || {
            for record in records {
                if let Err(error) = file.write(&record) {
                    tracing::warn!("the journal could not be written: {error}");
                }
            }
        })?;
        Ok(Self { file: Some(sender), directory: Some(directory.to_owned()), ..Self::default() })
    }

    /// Also keeps the history of the page at /ui, starting with the entries of earlier runs.
    #[must_use]
    pub fn with_history(
        self,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        now: crate::types::Wall,
    ) -> (Self, Arc<Recorder>) {
        let recorder = Recorder::open(self.directory.as_deref(), snapshots, now);
        (Self { recorder: Some(Arc::clone(&recorder)), ..self }, recorder)
    }

    /// See [`Self::disabled`].
    #[must_use]
    pub fn is_disabled(&self) -> bool {
        self.is_disabled
    }

    /// Also reports changes of role and failures.
    pub fn report_to(&mut self, recipient: Recipient<Report>) {
        self.reports = Some(recipient);
    }

    /// Reports that the fence has stopped this member's server.
    pub fn fenced(&self, member: &str) {
        if let Some(reports) = &self.reports {
            reports.do_send(Report(store_events::fenced(member)));
        }
    }

    pub fn record(&mut self, record: Record) {
        if self.is_disabled {
            return;
        }
        if let Some(recorder) = &self.recorder {
            recorder.cycle(self.latest.as_deref(), &record);
        }
        if let Some(reports) = &self.reports {
            for event in self.store_events.of_cycle(&record) {
                reports.do_send(Report(event));
            }
        }
        let record = Arc::new(record);
        if self.latest.as_ref().is_some_and(|before| record.is_quiet_after(before)) {
            self.latest_is_quiet = true;
            self.latest = Some(record);
            return;
        }
        if self.latest_is_quiet
            && let Some(before) = self.latest.take()
        {
            self.keep(&before);
        }
        self.keep(&record);
        self.latest_is_quiet = false;
        self.latest = Some(record);
    }

    fn keep(&mut self, record: &Arc<Record>) {
        if let Some(file) = &self.file
            && let Err(TrySendError::Full(_)) = file.try_send(Arc::clone(record))
        {
            metrics::counter!(crate::api::own_metrics::JOURNAL_LINES_LOST).increment(1);
        }
        let Record { view, finish, .. } = &**record;
        if self.decisions.len() == MOST_DECISIONS {
            self.decisions.pop_front();
        }
        self.decisions.push_back((view.cycle, Past::new(view.wall, &finish.rule, finish.sentence.clone())));
    }
}
