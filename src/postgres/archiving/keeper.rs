//! This member's part in keeping the WAL archive complete.

use super::commands::{Archiving, Found, Transfer};
use super::directory::{self, Disk};
use crate::cluster::archive::{ArchiveOffer, ArchiveRecord, ArchiveReport, WalFile, WalRange};
use crate::cluster::archive_gaps::{self, LocalWal, Primary};
use crate::cluster::{Cluster, ControlState, NodeStatus};
use crate::postgres::PgError;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::postgres::provision::{archive, interrupted, rewind_marker};
use crate::types::{Mono, SystemId, Timeline};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// A start or a stop does not wait longer for the archive marks.
const MARKS_TIMEOUT: Duration = Duration::from_secs(1);
/// The retention is lowered only after this time, so that bursts of WAL cause few reloads.
const RETENTION_HOLD: Duration = Duration::from_secs(600);

/// See [`archive_gaps::Duties`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    Archive,
    LookUp,
}

pub struct ArchiveKeeper {
    connection: Rc<LocalConnection>,
    disk: Disk,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The data that all other fields describe.
    system_id: Option<SystemId>,
    archiving: Option<Archiving>,
    /// The load of the server's configuration that `archiving` is from.
    loaded: Option<String>,
    /// The last record of this member as a primary.
    record: Option<ArchiveRecord>,
    offer: ArchiveOffer,
    /// Everything before this segment was archived at the last update. Nothing changes until it is complete.
    idle_at: Option<WalFile>,
    /// When the present retention was last needed.
    retention_needed_at: Option<Mono>,
}

impl ArchiveKeeper {
    #[must_use]
    pub fn new(connection: Rc<LocalConnection>) -> Self {
        Self { connection, disk: Disk::default(), state: RefCell::default() }
    }

    fn instance(&self) -> &Instance {
        self.connection.instance()
    }

    /// Discards what is known about other data.
    pub fn set_system_id(&self, system_id: Option<SystemId>) {
        if system_id.is_some() && self.state.borrow().system_id != system_id {
            self.state.replace(State { system_id, ..State::default() });
            self.instance().archive_report.take();
        }
    }

    /// The size of WAL to keep, in bytes and in segments.
    #[must_use]
    pub fn retention(&self) -> (u64, u64) {
        self.instance().wal_retention.get()
    }

    /// Notes what a stopped primary has archived, before recovery or pg_rewind changes its marks.
    pub async fn before_start(&self, control: &ControlFile) {
        let read = async {
            let (instance, control) = (self.instance(), control.read().await?);
            let was_primary = matches!(control.state, ControlState::ShutDown | ControlState::InProduction);
            if !was_primary || instance.has_file("backup_label") || rewind_marker::exists(instance) {
                return None;
            }
            self.set_system_id(control.system_id);
            let (_, size) = control.lines.iter().find(|(label, _)| label == "Bytes per WAL segment")?;
            self.list(size.parse().ok()?).await.ok()?.archived_as_primary(control.timeline)
        };
        if let Ok(Some(range)) = tokio::time::timeout(MARKS_TIMEOUT, read).await {
            let mut state = self.state.borrow_mut();
            state.offer.archived.retain(|known| known.intersection(range) != Some(*known));
            state.offer.archived.push(range);
        }
    }

    /// Whether the server's archiver is known to run the built-in command.
    #[must_use]
    pub fn is_built_in(&self) -> bool {
        let state = self.state.borrow();
        let command = state.archiving.as_ref().and_then(|archiving| archiving.command.as_deref());
        command.is_some_and(|command| archive::is_built_in(self.instance(), command))
    }

    /// Records the file that a user's `archive_command` is copying, before the server is aborted.
    pub async fn note_interruption(&self) {
        if self.is_built_in() {
            return;
        }
        let ready = self.disk.run(self.instance().wal_dir().join("archive_status"), archive::ready_segments);
        if let Ok(Ok(ready)) = tokio::time::timeout(MARKS_TIMEOUT, ready).await
            && let Some(oldest) = ready.iter().min()
        {
            interrupted::add(self.instance(), oldest).await;
        }
    }

    /// The number of files that wait for the server's archiver.
    pub async fn backlog(&self) -> Option<usize> {
        self.disk.run(self.instance().wal_dir(), directory::count_ready).await.ok()
    }

    async fn list(&self, segment_size: u64) -> Result<LocalWal, PgError> {
        self.disk.run(self.instance().wal_dir(), move |wal_dir| directory::list(wal_dir, segment_size)).await
    }

    /// Updates the report for the next status, the retention and the marks. Runs no command.
    pub async fn update(&self, cluster: &Cluster, status: &NodeStatus, loaded: Option<String>) -> Result<(), PgError> {
        if self.state.borrow().loaded != loaded {
            let archiving = Archiving::read(&self.connection).await?;
            let mut state = self.state.borrow_mut();
            (state.archiving, state.loaded, state.idle_at) = (archiving, loaded, None);
        }
        let settings = self.instance().settings();
        let archiving = self.state.borrow().archiving.clone().filter(|_| settings.global.standby_cluster.is_none());
        let Some(archiving) = archiving else {
            self.stand_down(cluster.status.archive.is_some().then(ArchiveRecord::default));
            return Ok(());
        };
        let size = archiving.segment_size;
        let leads = !status.in_recovery && cluster.leader_name().is_some_and(|name| name.as_str() == settings.name);
        let own = self.state.borrow().record.clone().filter(|own| leads && own.next.timeline == status.timeline);
        let before = own.or_else(|| archive_gaps::published(cluster).cloned());
        let timeline = status.wal_end().timeline().or(status.control_timeline).unwrap_or_default();
        let current = WalFile { timeline, number: status.position().0 / size };
        let is_complete = |record: &ArchiveRecord| record.gaps.is_empty() && record.next == current;
        if before.as_ref().is_some_and(is_complete) && self.state.borrow().idle_at == Some(current) {
            self.set_retention(0, u64::MAX, size);
            return Ok(());
        }
        let (record, wal) = match before {
            _ if leads => {
                let wal = self.list(size).await?;
                (self.next_record(cluster, before.as_ref(), &wal, current, size).await?, wal)
            }
            Some(record) => (record, self.list(size).await?),
            None => {
                self.stand_down(None);
                return Ok(());
            }
        };
        let limit = archive_gaps::retention_limit(&record, &wal, status, archiving.max_wal_size);
        self.set_retention(archive_gaps::wanted_retention(&record, &wal, status), limit, size);
        let reached = archive_gaps::reached(cluster, &self.instance().settings().name, status, size);
        let has = reached.filter(|_| archiving.command.is_some()).map(|at| archive_gaps::available(&record, &wal, at));
        self.report(&record, leads, has.unwrap_or_default());
        if reached.is_some() {
            self.mark_done(archive_gaps::stale_marks(&record, &wal), size).await?;
        }
        self.state.borrow_mut().idle_at = reached.filter(|_| is_complete(&record)).map(|_| current);
        Ok(())
    }

    /// The server does not archive, or the leader keeps no record.
    fn stand_down(&self, record: Option<ArchiveRecord>) {
        let mut state = self.state.borrow_mut();
        (state.record, state.idle_at, state.offer.has) = (None, None, Vec::new());
        self.instance().wal_retention.take();
        self.instance().archive_report.replace(record.map(|it| ArchiveReport { record: Some(it), offer: None }));
    }

    fn report(&self, record: &ArchiveRecord, leads: bool, has: Vec<WalRange>) {
        let mut state = self.state.borrow_mut();
        state.offer.is_failing &= !has.is_empty();
        state.offer.has = has;
        if leads {
            state.record = Some(record.clone());
        }
        let offer = archive_gaps::offer(record, &state.offer);
        self.instance().archive_report.replace(Some(ArchiveReport { record: state.record.clone(), offer }));
    }

    async fn next_record(
        &self,
        cluster: &Cluster,
        before: Option<&ArchiveRecord>,
        wal: &LocalWal,
        current: WalFile,
        segment_size: u64,
    ) -> Result<ArchiveRecord, PgError> {
        let mut history = crate::cluster::History::default();
        if current.timeline > Timeline(1) && wal.files.contains(&WalFile { number: 0, ..current }) {
            let path = self.instance().wal_dir().join(history::file_name(current.timeline));
            let text = self.disk.run(path, |path| std::fs::read(path)).await?;
            history.lines = history::parse(&String::from_utf8_lossy(&text));
        }
        let archived = archive_gaps::archived_by_members(cluster, &self.state.borrow().offer.archived);
        let (system_id, now) = (cluster.initialize.as_deref().unwrap_or_default(), self.instance().clock().wall());
        Ok(Primary { system_id, segment_size, current, history: &history, wal, archived: &archived, now }
            .record(before))
    }

    fn set_retention(&self, wanted: u64, limit: u64, segment_size: u64) {
        let (mut state, now, (kept, _)) = (self.state.borrow_mut(), self.instance().clock().mono(), self.retention());
        let is_held = wanted < kept && state.retention_needed_at.is_some_and(|at| now.since(at) < RETENTION_HOLD);
        if !is_held {
            state.retention_needed_at = Some(now);
        }
        let bytes = limit.min(if is_held { kept } else { wanted });
        // The server keeps this much anyway.
        let bytes = if bytes <= 2 * segment_size { 0 } else { bytes };
        self.instance().wal_retention.set((bytes, bytes / segment_size));
    }

    async fn mark_done(&self, files: Vec<WalFile>, segment_size: u64) -> Result<(), PgError> {
        for name in files.into_iter().map(|file| file.name(segment_size)) {
            self.disk.run(self.instance().wal_dir(), move |wal_dir| directory::mark_done(wal_dir, &name)).await?;
        }
        Ok(())
    }

    /// The files for which this member has that duty.
    #[must_use]
    pub fn files(&self, duty: Duty, cluster: &Cluster) -> Vec<WalRange> {
        let (instance, state) = (self.instance(), self.state.borrow());
        let own = &state.offer;
        let duties = archive_gaps::duties(cluster, &instance.settings().name, &own.archived, instance.clock().wall());
        match duty {
            // The member key can be older than the last update.
            Duty::Archive => {
                duties.archive.iter().flat_map(|a| own.has.iter().filter_map(|b| a.intersection(*b))).collect()
            }
            Duty::LookUp => duties.look_up.iter().flat_map(|range| range.without(&own.has)).collect(),
        }
    }

    /// Returns whether the file is in the archive now.
    pub async fn carry_out(&self, duty: Duty, file: WalFile) -> bool {
        let (system_id, archiving) = (self.state.borrow().system_id, self.state.borrow().archiving.clone());
        let Some(archiving) = archiving else { return false };
        let transfer = Transfer { instance: self.instance(), disk: &self.disk, archiving: &archiving, file };
        let result = self.transfer(duty, &transfer).await;
        if let Err(error) = transfer.clean_up().await {
            tracing::warn!("Could not remove the copy of {}: {error}", transfer.name());
        }
        let mut state = self.state.borrow_mut();
        if duty == Duty::Archive {
            state.offer.is_failing = result.is_err();
        }
        let name = transfer.name();
        match &result {
            Ok(true) if state.system_id == system_id => WalRange::append(&mut state.offer.archived, file),
            Ok(false) if duty == Duty::LookUp => tracing::warn!("{name} was not found in the WAL archive"),
            Ok(_) => {}
            Err(error) => tracing::warn!("Could not archive {name} of a former primary, will retry: {error}"),
        }
        result == Ok(true)
    }

    async fn transfer(&self, duty: Duty, transfer: &Transfer<'_>) -> Result<bool, PgError> {
        let (instance, name) = (self.instance(), transfer.name());
        let (postmaster, mark) = (instance.postmaster.get(), directory::mark(&instance.wal_dir(), &name, "ready"));
        let is_ready = self.disk.run(mark, |mark| mark.try_exists()).await?;
        let found = transfer.look_up().await?;
        if found == Found::Complete {
            return Ok(true);
        }
        // The lookup can be slow, and the data directory of a stopped server can be replaced.
        let in_recovery = instance.last_status().as_ref().map(|status| status.in_recovery);
        let still_runs = in_recovery.is_some() && instance.postmaster.get() == postmaster;
        let is_left_to_archiver = is_ready && in_recovery == Some(false);
        if duty == Duty::LookUp || !still_runs || is_left_to_archiver {
            return Ok(false);
        }
        let result = transfer.archive().await;
        // A command can refuse to overwrite a file, or report success because it exists.
        if found == Found::Damaged && (result.is_err() || transfer.look_up().await? == Found::Damaged) {
            return Err(PgError::File(
                "its archived copy is truncated, or needs a restore_command to be read; check it".to_owned(),
            ));
        }
        result?;
        info!("Archived {name}, which a former primary had left");
        Ok(true)
    }
}
