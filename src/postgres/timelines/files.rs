//! The files of a timeline: placeholders, the record of a promotion, the identity file and WAL.
//! The work runs in order on another thread.

use super::first_record::Layout;
use super::head::{self, TimelineHead};
use super::identity::{self, Stored};
use super::{extent, placeholders};
use crate::cluster::{ControlData, Fork, TimelineStart, Upstream};
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::data_dir::history::HistoryFiles;
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::postgres::provision::own_wal;
use crate::postgres::{PgError, files};
use crate::types::{Lsn, Mono, Timeline};
use std::cell::Cell;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tracing::{error, warn};

/// How long a promotion or a start waits for the disk.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between attempts to write the identity file.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Names the processes that were told to end recovery. PostgreSQL does not show that request.
pub const PROMOTION_FILE: &str = "patroni.promotion";

/// The timeline files of one data directory.
pub struct TimelineFiles {
    instance: Rc<Instance>,
    control: Rc<ControlFile>,
    /// Locked while the files are changed, so a blocked disk occupies one thread and a late write cannot follow a copy.
    written: Arc<Mutex<Written>>,
    attempted: Cell<Option<(TimelineStart, Mono)>>,
}

/// The result of the last attempt to store the running server's identity.
#[derive(Clone, Copy, Default, PartialEq)]
enum Written {
    #[default]
    Nothing,
    Done(TimelineStart),
    Failed,
}

impl TimelineFiles {
    /// Does no I/O.
    pub fn new(instance: Rc<Instance>, control: Rc<ControlFile>) -> Self {
        Self { instance, control, written: Arc::default(), attempted: Cell::default() }
    }

    /// Makes the next promotion choose `wanted` or a higher number. Failures are logged.
    pub async fn skip_to(&self, wanted: Timeline) {
        let current = self.control.read().await.as_ref().map(timeline_in);
        let work = move |data_dir: &Path, wal_dir: &Path| {
            let current = current.map_or_else(|| HistoryFiles::list(wal_dir).map(|files| files.newest()), Ok)?;
            Ok(placeholders::create(wal_dir, current, wanted, files::data_file_mode(data_dir)))
        };
        if let Err(reason) = self.run(work).await {
            error!("Could not skip to timeline {wanted}: {reason}. The promotion may reuse a timeline number");
        }
    }

    /// Records for the next agent how far the request for a promotion has come. The record is not synced, because it does
    /// not apply to any later postmaster. Failures are logged.
    pub async fn append_promotion(&self, line: String) {
        let work = move |data_dir: &Path, _: &Path| {
            let mode = files::data_file_mode(data_dir);
            let mut file =
                OpenOptions::new().append(true).create(true).mode(mode).open(data_dir.join(PROMOTION_FILE))?;
            file.write_all(line.as_bytes())
        };
        if let Err(reason) = self.run(work).await {
            warn!(
                "Could not write {PROMOTION_FILE}: {reason}. Do not restart the agent before the promotion has ended"
            );
        }
    }

    /// Stores the identity that the running server reported. Returns immediately.
    pub fn store_identity(&self, start: TimelineStart) {
        let Ok(mut written) = Arc::clone(&self.written).try_lock_owned() else { return };
        let now = self.instance.clock().mono();
        let is_recent = self.attempted.get().is_some_and(|(of, at)| of == start && now.since(at) < RETRY_INTERVAL);
        if *written == Written::Done(start) || *written == Written::Failed && is_recent {
            return;
        }
        self.attempted.set(Some((start, now)));
        let data_dir = self.instance.data_dir();
        tokio::task::spawn_blocking(move || match identity::advance(&data_dir, start.into()) {
            Ok(()) => *written = Written::Done(start),
            Err(reason) => {
                if std::mem::replace(&mut *written, Written::Failed) != Written::Failed {
                    warn!("Could not store the identity of timeline {}: {reason}", start.timeline);
                }
            }
        });
    }

    /// Before the server, single-user mode or pg_rewind is started: removes trailing placeholders and the record of a
    /// promotion, and updates the identity file and `patroni.written`. Failures are logged.
    pub async fn before_start(&self) {
        if postmaster::find(&self.instance).is_some() {
            return;
        }
        let control = self.control.read().await;
        let work = move |data_dir: &Path, wal_dir: &Path| {
            placeholders::remove_trailing(wal_dir)?;
            placeholders::remove_if_present(&data_dir.join(PROMOTION_FILE))?;
            let Some(control) = control else { return Ok(()) };
            update_identity(data_dir, wal_dir, &control)?;
            own_wal::before_start(data_dir, &control).map_err(io::Error::other)
        };
        if let Err(reason) = self.run(work).await {
            error!("Could not update the timeline files in {}: {reason}", self.instance.data_dir().display());
        }
    }

    /// The stored identity. That of a stopped server is first updated from its WAL.
    pub async fn identity(&self) -> Option<TimelineStart> {
        let is_stopped = postmaster::find(&self.instance).is_none();
        let control = self.control.read().await.filter(|_| is_stopped);
        let work = move |data_dir: &Path, wal_dir: &Path| {
            control.map_or(Ok(()), |control| update_identity(data_dir, wal_dir, &control))?;
            identity::read(data_dir)
        };
        let Stored { timeline, crc } = self.run(work).await.ok()??;
        Some(TimelineStart { timeline, crc: crc? })
    }

    /// Removes the identity file before a replica is created. Returns the identity that is in the WAL.
    pub async fn before_copy(&self) -> Result<Option<TimelineStart>, PgError> {
        let layout = self.control.read().await.as_ref().and_then(layout_in);
        let work = move |data_dir: &Path, wal_dir: &Path| {
            if data_dir.is_dir() {
                placeholders::remove_if_present(&data_dir.join(identity::FILE))?;
            }
            // Unreadable WAL must not prevent the data from being replaced.
            Ok(layout.and_then(|layout| identity::in_wal(wal_dir, &layout, Timeline(1)).ok().flatten()))
        };
        self.run(work).await.map_err(|reason| PgError::File(format!("could not remove {}: {reason}", identity::FILE)))
    }

    /// A method with `keep_data` can leave the `former` record in the WAL directory. It must not be reported again.
    pub async fn after_copy(&self, former: Option<TimelineStart>) -> Result<(), PgError> {
        let Some(former) = former else { return Ok(()) };
        let Some(layout) = self.control.read().await.as_ref().and_then(layout_in) else { return Ok(()) };
        let work = move |data_dir: &Path, wal_dir: &Path| match identity::in_wal(wal_dir, &layout, Timeline(1))? {
            Some(found) if found == former => identity::advance(data_dir, Stored { crc: None, ..found.into() }),
            _ => Ok(()),
        };
        self.run(work).await.map_err(|reason| PgError::File(format!("could not update {}: {reason}", identity::FILE)))
    }

    /// Reads the beginning of the timeline after this fork from another server.
    pub async fn fetch_head(&self, source: &Upstream, fork: Fork) -> Result<TimelineHead, PgError> {
        head::fetch(&self.instance, &self.layout().await?, source, fork).await
    }

    /// The server must be stopped.
    pub async fn install_head(&self, fork: Fork, head: TimelineHead) -> Result<(), PgError> {
        postmaster::ensure_unused(&self.instance).await?;
        let layout = self.layout().await?;
        let work = move |data_dir: &Path, wal_dir: &Path| head.install(data_dir, wal_dir, &layout, fork);
        self.run(work).await.map_err(|reason| PgError::File(reason.to_string()))
    }

    async fn layout(&self) -> Result<Layout, PgError> {
        let layout = self.control.read().await.as_ref().and_then(layout_in);
        layout.ok_or_else(|| PgError::File("the control file cannot be read".to_owned()))
    }

    /// Whether the stopped server has the WAL of this timeline up to `lsn`.
    pub async fn reaches(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        self.read_extent(extent::reaches, timeline, lsn).await
    }

    pub async fn may_have_commits_after(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        self.read_extent(extent::may_have_commits_after, timeline, lsn).await
    }

    async fn read_extent(&self, check: extent::Check, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        let layout = self.control.read().await.as_ref().and_then(layout_in);
        let work = move |_: &Path, wal_dir: &Path| {
            let layout = layout.ok_or_else(|| io::Error::other("the size of a segment is unknown"))?;
            check(wal_dir, &layout, timeline, lsn)
        };
        self.run(work).await.map_err(|reason| PgError::File(format!("could not read the WAL before {lsn}: {reason}")))
    }

    /// Runs `work` with the data directory and the WAL directory, after all earlier work.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (data_dir, wal_dir) = (self.instance.data_dir(), self.instance.wal_dir());
        let in_order = async {
            let mut written = Arc::clone(&self.written).lock_owned().await;
            let locked = move || {
                *written = Written::Nothing;
                work(&data_dir, &wal_dir)
            };
            tokio::task::spawn_blocking(locked).await?
        };
        tokio::time::timeout(TIMEOUT, in_order).await.map_err(|_| io::Error::other("the disk does not respond"))?
    }
}

fn update_identity(data_dir: &Path, wal_dir: &Path, control: &ControlData) -> io::Result<()> {
    let mut stored = identity::read(data_dir)?.map_or(Timeline(1), |stored| stored.timeline);
    // After pg_upgrade or the restore of a backup, a promotion could take the number in the file again.
    if stored > timeline_in(control) && stored > HistoryFiles::list(wal_dir)?.newest() {
        placeholders::remove_if_present(&data_dir.join(identity::FILE))?;
        stored = Timeline(1);
    }
    let Some(layout) = layout_in(control) else { return Ok(()) };
    identity::in_wal(wal_dir, &layout, stored)?.map_or(Ok(()), |start| identity::advance(data_dir, start.into()))
}

/// A lower bound of the server's timeline.
fn timeline_in(control: &ControlData) -> Timeline {
    control.timeline.max(control.min_recovery_timeline)
}

fn layout_in(control: &ControlData) -> Option<Layout> {
    let size = |label: &str| control.lines.iter().find(|(name, _)| name == label)?.1.parse().ok();
    Layout::new(size("WAL block size")?, size("Bytes per WAL segment")?)
}
