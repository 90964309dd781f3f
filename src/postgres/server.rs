//! This member's server. Implements the traits of `control.rs` by delegating to the other modules.

use super::archiving::ArchiveKeeper;
use super::configuration::places::postgresql_conf;
use super::configuration::restore_gate::RestoreGate;
use super::configuration::state::Configuration;
use super::configuration::{config_files, config_writer, parameters, sync_names};
use super::connection::local::{self, LocalConnection};
use super::connection::{readiness, replication};
use super::data_dir::controldata::ControlFile;
use super::data_dir::{directory, history, waldump};
use super::inspector::Inspector;
use super::instance::Instance;
use super::monitoring::checkup;
use super::monitoring::status::StatusQuery;
use super::mpp::{self, NodeTable};
use super::process::callbacks::{self, Callbacks};
use super::process::progress::ProgressBoard;
use super::process::start_log::StartLog;
use super::process::{activity::scan, launch, postmaster};
use super::provision::{archive, rewind, rewind_marker};
use super::slots::list::RecentSlots;
use super::slots::reconcile;
use super::slots::reconcile::Slots;
use super::timelines::archiver::{self, PlaceholderArchiver};
use super::timelines::files::TimelineFiles;
use super::{
    CallbackControl, Cancel, CitusControl, LeaderPoint, MonitorControl, PgError, PostgresControl, ServerAccess,
    SlotControl, StartAs, SyncControl, blockers, detach, promotion, uncancelled,
};
use crate::clock::Clock;
use crate::cluster::{
    ArchiveAccess, CallbackEvent, History, NodeStatus, PendingRestart, Postmaster, Readiness, Role, SenderWal,
    ServerFacts, SlotPlan, SlotReport, SyncNames, Upstream,
};
use crate::config::Settings;
use crate::reports::{Progress, ServerCheckup};
use crate::types::{Lsn, PgVersion, Timeline};
use async_trait::async_trait;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{error, info};

/// This member's server. Used on one thread only.
pub struct Server {
    pub instance: Rc<Instance>,
    pub connection: Rc<LocalConnection>,
    pub control: Rc<ControlFile>,
    pub configuration: Configuration,
    pub slots: Slots,
    pub status: StatusQuery,
    callbacks: Callbacks,
    /// The progress of a base backup or rewind.
    pub(super) progress: ProgressBoard,
    start_log: StartLog,
    inspector: Inspector,
    pub(super) timeline_files: TimelineFiles,
    promotion: promotion::Promotion,
    placeholder_archiver: PlaceholderArchiver,
    pub(super) archive_keeper: Rc<ArchiveKeeper>,
    restore_gate: RestoreGate,
    checkups: checkup::Memory,
}

impl Server {
    /// Does no I/O.
    #[must_use]
    pub fn new(settings: Arc<Settings>, clock: Clock) -> Self {
        let instance = Rc::new(Instance::new(settings, clock));
        let connection = Rc::new(LocalConnection::new(Rc::clone(&instance)));
        let control = Rc::new(ControlFile::new(Rc::clone(&instance)));
        let recent_slots = Rc::new(RecentSlots::default());
        Self {
            configuration: Configuration::new(Rc::clone(&connection), Rc::clone(&control)),
            slots: Slots::new(Rc::clone(&connection), Rc::clone(&recent_slots)),
            status: StatusQuery::new(Rc::clone(&connection), recent_slots),
            promotion: promotion::Promotion::default(),
            timeline_files: TimelineFiles::new(Rc::clone(&instance), Rc::clone(&control)),
            placeholder_archiver: PlaceholderArchiver::default(),
            archive_keeper: Rc::new(ArchiveKeeper::new(Rc::clone(&connection))),
            restore_gate: RestoreGate::default(),
            instance,
            connection,
            control,
            callbacks: Callbacks::default(),
            progress: Arc::new(tokio::sync::watch::channel(None).0),
            start_log: StartLog::default(),
            inspector: Inspector::default(),
            checkups: checkup::Memory::default(),
        }
    }

    /// Makes each checkup verify that the files of this configuration can still be loaded.
    pub fn check_files_of(&mut self, config: crate::config::Config) {
        self.checkups.config = Some(Arc::new(config));
    }

    /// Claims the data directory for this agent, or fails with the current holder. Must succeed before anything in the
    /// directory is modified.
    pub fn claim_data_dir(&self) -> Result<(), PgError> {
        let (claim, settings, data_dir) = (&self.instance.claim, self.instance.settings(), self.instance.data_dir());
        let address = crate::types::address::netloc(&settings.postgresql.connect_address, settings.postgresql.port);
        claim.engage(&settings.name);
        claim.extend_to_other_hosts(&data_dir, &address.unwrap_or_default());
        claim.hold(&data_dir)
    }

    /// The progress of a running base backup or rewind.
    pub fn progress(&self) -> tokio::sync::watch::Receiver<Option<Progress>> {
        self.progress.subscribe()
    }

    /// The local work on gaps in the WAL archive.
    pub fn archive_keeper(&self) -> Rc<ArchiveKeeper> {
        Rc::clone(&self.archive_keeper)
    }

    /// Call this before a server or `pg_rewind` runs on the data directory.
    pub(super) async fn prepare_directory(&self) {
        directory::repair_mode(&self.instance);
        super::debian::complete_release(&self.instance.config_dir());
        if let Err(error) = super::provision::beside::discard(&self.instance).await {
            error!("Could not remove {error}");
        }
        self.timeline_files.before_start().await;
        self.archive_keeper.before_start(&self.control).await;
    }
}

#[async_trait(?Send)]
impl ServerAccess for Server {
    async fn status(&self) -> Result<NodeStatus, PgError> {
        let result = self.status.status().await;
        self.instance.remember_status(result.as_ref().ok().cloned());
        if let Some(start) = result.as_ref().ok().and_then(|status| status.timeline_start) {
            self.timeline_files.store_identity(start);
        }
        result
    }

    async fn reload(&self) -> Result<(), PgError> {
        info!("Reloading PostgreSQL configuration.");
        postmaster::reload(&self.instance)
    }
}

#[async_trait(?Send)]
impl MonitorControl for Server {
    fn status_session(&self) -> super::SessionEnd {
        self.connection.heartbeat_end().unwrap_or_default()
    }

    async fn checkup(&self) -> ServerCheckup {
        checkup::look(&self.instance, &self.control, &self.slots, &self.checkups).await
    }
}

#[async_trait(?Send)]
impl SyncControl for Server {
    async fn set_sync_names(&self, names: &SyncNames) -> Result<bool, PgError> {
        config_files::set_sync_names(&self.configuration, names).await
    }

    async fn produce_wal(&self) -> Result<(), PgError> {
        sync_names::produce_wal(&self.connection).await
    }

    async fn commits_end(&self) -> Option<Lsn> {
        sync_names::commits_end(&self.connection).await
    }
}

#[async_trait(?Send)]
impl SlotControl for Server {
    async fn sync_slots(&self, plan: &SlotPlan) -> Result<SlotReport, PgError> {
        if let Some(kept) = &plan.kept
            && let Err(reason) = config_files::set_awaited_slots(&self.configuration, &kept.awaited).await
        {
            error!("Could not set synchronized_standby_slots: {reason}");
        }
        reconcile::sync_slots(&self.slots, plan).await
    }

    async fn advance_slots(&self, plan: &SlotPlan) {
        self.slots.advance(plan).await;
    }
}

impl CallbackControl for Server {
    fn callback(&self, event: CallbackEvent, role: Role) {
        callbacks::call(&self.instance, &self.callbacks, event, role);
    }
}

#[async_trait(?Send)]
impl CitusControl for Server {
    async fn node_table(&self, database: &str) -> Result<Box<dyn NodeTable>, PgError> {
        mpp::node_table(&self.instance, database).await
    }

    async fn prepare_database(&self, database: &str) -> Result<(), PgError> {
        mpp::prepare(&self.instance, database).await
    }
}

#[async_trait(?Send)]
impl PostgresControl for Server {
    fn configure(&self, settings: Arc<Settings>) {
        self.instance.configure(settings);
    }

    async fn look(&self) -> ServerFacts {
        self.inspector.look(&self.configuration, &self.control, &self.start_log).await
    }

    async fn wal_flush(&self) -> Result<Option<(Lsn, crate::cluster::WalFlush)>, PgError> {
        self.status.wal_flush().await
    }

    fn connected_version(&self) -> Option<PgVersion> {
        self.connection.connected_version()
    }

    fn configuration_loaded(&self) -> Option<String> {
        self.status.configuration_loaded()
    }

    fn has_pid_file(&self) -> bool {
        self.instance.has_file("postmaster.pid")
    }

    async fn readiness(&self) -> Readiness {
        let readiness = readiness::readiness(&self.instance).await;
        if readiness == Readiness::Accepting {
            self.start_log.succeeded();
        }
        readiness
    }

    async fn await_new_connection(&self) {
        readiness::await_new_connection(&self.connection).await;
    }

    async fn await_response_of(&self, server: &Upstream) {
        readiness::await_response_of(&server.conn).await;
    }

    async fn write_config(&self, start: &StartAs) -> Result<(), PgError> {
        config_writer::write(&self.configuration, start).await
    }

    async fn rewrite_config(&self) -> Result<bool, PgError> {
        config_files::rewrite(&self.configuration).await
    }

    async fn confirm_reload(&self) -> Result<(), PgError> {
        config_files::confirm_reload(&self.configuration).await
    }

    async fn pending_restart(&self) -> Result<PendingRestart, PgError> {
        config_files::pending_restart(&self.configuration).await
    }

    async fn launch(&self, start: &StartAs) -> Result<Postmaster, PgError> {
        let instance = &*self.instance;
        instance.copying_to.set(None);
        // A connection to the previous server would return stale results.
        self.connection.close().await;
        if let Some(running) = postmaster::find(instance) {
            error!("Cannot start PostgreSQL because one is already running.");
            return Ok(running);
        }
        let usable = postmaster::ensure_unused(instance).await.and_then(|()| rewind_marker::refuse_start(instance));
        usable.inspect_err(|error| self.start_log.refused(error))?;
        self.prepare_directory().await;
        self.restore_gate.write(instance).await?;
        let parameters = config_writer::effective(&self.configuration, start).await?.parameters;
        let (file, options) = (postgresql_conf(instance), parameters::command_line(&parameters));
        launch::launch(instance, &self.start_log, &file, &options)
            .await
            .inspect_err(|error| self.start_log.refused(error))
    }

    async fn startup_io(&self, postmaster: Postmaster) -> Option<u64> {
        scan(move || blockers::startup_io(postmaster)).await
    }

    async fn receiver_exited(&self, postmaster: Postmaster) -> bool {
        blockers::receiver_exited(postmaster).await
    }

    fn wake_recovery(&self, postmaster: Postmaster) {
        blockers::wake_recovery(postmaster);
    }

    async fn end_recovery_conflicts(&self) -> Result<(), PgError> {
        blockers::end_recovery_conflicts(&self.connection).await
    }

    async fn checkpoint(&self, time_limit: Duration) -> Result<(), PgError> {
        local::checkpoint(&self.instance, time_limit).await.map_err(PgError::from)
    }

    async fn drop_skipping_copies(&self) {
        self.slots.drop_skipping_copies().await;
    }

    async fn promote(&self, timeline: Option<Timeline>) -> Result<(), PgError> {
        self.promotion.send(&self.instance, &self.timeline_files, timeline).await
    }

    async fn promote_signal(&self, postmaster: Postmaster) -> Option<crate::reports::PromoteSignal> {
        self.promotion.signal_of(&self.instance, postmaster).await
    }

    fn placeholders_due(&self) -> bool {
        self.placeholder_archiver.is_due(&self.instance)
    }

    async fn archive_placeholders(&self) {
        uncancelled(|cancel| async move { self.placeholder_archiver.attempt(&self.instance, &cancel).await }).await;
    }

    async fn pre_promote(&self, cancel: Cancel) -> Result<(), PgError> {
        promotion::pre_promote(&self.instance, &cancel).await
    }

    async fn is_archived(&self, timeline: Timeline, cancel: Cancel) -> bool {
        archiver::is_archived(&self.instance, timeline, &cancel).await
    }

    async fn limit_archive(&self, access: ArchiveAccess) -> Result<(), PgError> {
        self.restore_gate.set(&self.instance, access).await
    }

    async fn end_receiver(&self) -> Result<(), PgError> {
        detach::end_receiver(&self.connection).await
    }

    async fn identity(&self) -> Option<crate::cluster::TimelineStart> {
        self.timeline_files.identity().await
    }

    async fn sender_wal(&self, sender: &Upstream) -> Result<SenderWal, PgError> {
        replication::sender_wal(&self.instance, sender).await
    }

    async fn check_recovery(&self, upstream: Option<&Upstream>) -> Result<(bool, bool), PgError> {
        config_files::check_recovery(&self.configuration, upstream).await
    }

    async fn resume_replay(&self) -> Result<(), PgError> {
        if config_files::has_too_low_limits(&self.configuration).await? {
            info!("Resuming paused WAL replay for PostgreSQL 14+");
            self.connection.resume_replay().await?;
        }
        Ok(())
    }

    async fn archives(&self) -> bool {
        archive::archive_command(&self.instance).await.is_some()
    }

    async fn pg_rewind_works(&self) -> Option<bool> {
        rewind::works(&self.instance).await
    }

    async fn own_timeline(&self) -> Result<Timeline, PgError> {
        replication::own_timeline(&self.instance).await
    }

    async fn leader_point(&self, leader: &Upstream) -> Result<LeaderPoint, PgError> {
        replication::leader_point(&self.instance, leader).await
    }

    async fn accepts_writes(&self, server: &Upstream) -> Option<bool> {
        replication::accepts_writes(&self.instance, server).await
    }

    async fn wal_is_removed(&self, upstream: &Upstream, from: Lsn) -> Result<bool, PgError> {
        let segment = async { blockers::awaited_segment(postmaster::find(&self.instance)?).await };
        let startup = async { Some((segment.await?, self.control.read().await?)) };
        super::connection::wal_probe::is_removed(&self.connection, startup, upstream, from).await
    }

    async fn record_end(&self, timeline: Timeline, lsn: Lsn) -> Result<Lsn, PgError> {
        waldump::record_end(&self.instance, timeline, lsn).await
    }

    async fn wal_reaches(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        self.timeline_files.reaches(timeline, lsn).await
    }

    async fn history(&self, timeline: Timeline) -> Result<History, PgError> {
        history::read(&self.instance, timeline)
    }

    fn enforce_feedback(&self, on: bool) {
        self.configuration.enforce_feedback.set(on);
    }
}
