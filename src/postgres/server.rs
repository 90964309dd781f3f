//! The server of this member: its parts, and the verbs of [`PostgresControl`], each handed to the file of its topic.

use super::configuration::places::postgresql_conf;
use super::configuration::state::Configuration;
use super::configuration::{config_files, config_writer, parameters, sync_names};
use super::connection::local::{self, LocalConnection};
use super::connection::{readiness, replication};
use super::data_dir::controldata::ControlFile;
use super::data_dir::disk_room::DiskRoom;
use super::data_dir::newest_timeline::NewestTimeline;
use super::data_dir::{directory, history, waldump};
use super::instance::Instance;
use super::monitoring::checkup;
use super::monitoring::status::StatusQuery;
use super::mpp::{self, NodeTable};
use super::process::callbacks::{self, Callbacks};
use super::process::program::Program;
use super::process::progress::ProgressBoard;
use super::process::{launch, postmaster};
use super::provision::{archive, bootstrap, create_replica, rewind, rewind_marker, single_user};
use super::slots::list::RecentSlots;
use super::slots::reconcile::Slots;
use super::slots::{copy, reconcile};
use super::timelines::archiver::PlaceholderArchiver;
use super::timelines::files::TimelineFiles;
use super::{Cancel, LeaderPoint, PgError, PostgresControl, RewindEnd, ShutdownPoint, StartAs};
use crate::clock::Clock;
use crate::cluster::{
    CallbackEvent, History, NodeStatus, PendingRestart, Postmaster, Progress, Readiness, Role, ServerCheckup,
    ServerFacts, SlotCopy, SlotPlan, SlotReport, StopMode, SyncNames, Upstream, WantedSlot,
};
use crate::config::Settings;
use crate::types::{Lsn, PgVersion, Timeline};
use async_trait::async_trait;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tracing::{error, info};

/// pg_ctl only signals the server.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// The server of this member. Lives on one thread.
pub struct Server {
    /// Settings, places and what was last seen.
    pub instance: Rc<Instance>,
    /// The long-lived connection to it.
    pub connection: Rc<LocalConnection>,
    /// Its control file.
    pub control: Rc<ControlFile>,
    /// Its configuration files.
    pub configuration: Configuration,
    /// Its replication slots.
    pub slots: Slots,
    /// What it says of itself.
    pub status: StatusQuery,
    callbacks: Callbacks,
    /// How far a copy or a rewind is.
    progress: ProgressBoard,
    disk_room: DiskRoom,
    newest_timeline: NewestTimeline,
    timeline_files: TimelineFiles,
    placeholder_archiver: PlaceholderArchiver,
    /// A look at disks and certificates is under way.
    reading_files: Arc<AtomicBool>,
}

impl Server {
    /// A server with these settings. Touches nothing.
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
            timeline_files: TimelineFiles::new(Rc::clone(&instance), Rc::clone(&control)),
            placeholder_archiver: PlaceholderArchiver::default(),
            instance,
            connection,
            control,
            callbacks: Callbacks::default(),
            progress: Arc::new(tokio::sync::watch::channel(None).0),
            disk_room: DiskRoom::default(),
            newest_timeline: NewestTimeline::default(),
            reading_files: Arc::default(),
        }
    }
}

#[async_trait(?Send)]
impl PostgresControl for Server {
    fn configure(&self, settings: Arc<Settings>) {
        self.instance.configure(settings);
    }

    async fn claim_data_dir(&self) -> Result<(), PgError> {
        let (claim, settings, data_dir) = (&self.instance.claim, self.instance.settings(), self.instance.data_dir());
        let address = crate::types::address::netloc(&settings.postgresql.connect_address, settings.postgresql.port);
        claim.engage(&settings.name);
        claim.extend_to_other_hosts(&data_dir, &address.unwrap_or_default());
        claim.hold(&data_dir)
    }

    async fn look(&self) -> ServerFacts {
        let instance = &*self.instance;
        let directory = instance.data_dir();
        let recovery = ["standby.signal", "recovery.signal", "recovery.conf"];
        let data_dir = directory::look(&directory);
        let control = self.control.read_or_remembered(|| postmaster::find(instance).is_some()).await;
        ServerFacts {
            at: instance.clock().mono(),
            newest_timeline: self.newest_timeline.look(instance, &data_dir, control.as_ref()).await,
            data_dir,
            postmaster: postmaster::find(instance),
            control,
            recovery_files: recovery.iter().any(|name| instance.has_file(name)),
            backup_label: instance.has_file("backup_label"),
            disk_full: self.disk_room.is_full(&directory),
        }
    }

    async fn exited(&self, postmaster: Postmaster) {
        postmaster::exited(postmaster).await;
        // As long as one of them may commit, the server has not ended.
        if let Err(problem) = postmaster::end_orphans(&self.instance).await {
            error!("{problem}");
        }
    }

    fn status_session(&self) -> super::SessionEnd {
        self.connection.heartbeat_end().unwrap_or_default()
    }

    async fn status(&self) -> Result<NodeStatus, PgError> {
        let result = self.status.status().await;
        self.instance.remember_status(result.as_ref().ok().cloned());
        if let Some(start) = result.as_ref().ok().and_then(|status| status.timeline_start) {
            self.timeline_files.store_identity(start);
        }
        result
    }

    fn told_version(&self) -> Option<PgVersion> {
        self.connection.told_version()
    }

    fn configuration_loaded(&self) -> Option<String> {
        self.status.configuration_loaded()
    }

    fn has_pid_file(&self) -> bool {
        self.instance.has_file("postmaster.pid")
    }

    fn progress(&self) -> tokio::sync::watch::Receiver<Option<Progress>> {
        self.progress.subscribe()
    }

    async fn checkup(&self) -> ServerCheckup {
        checkup::look(&self.instance, &self.control, &self.slots, &self.reading_files).await
    }

    async fn readiness(&self) -> Readiness {
        readiness::readiness(&self.instance).await
    }

    async fn write_config(&self, start: &StartAs) -> Result<(), PgError> {
        config_writer::write(&self.configuration, start).await
    }

    async fn rewrite_config(&self) -> Result<bool, PgError> {
        config_files::rewrite(&self.configuration).await
    }

    async fn reload(&self) -> Result<(), PgError> {
        info!("Reloading PostgreSQL configuration.");
        postmaster::reload(&self.instance)
    }

    async fn pending_restart(&self) -> Result<PendingRestart, PgError> {
        config_files::pending_restart(&self.configuration).await
    }

    async fn launch(&self, start: &StartAs) -> Result<Postmaster, PgError> {
        let instance = &*self.instance;
        instance.copying_to.set(None);
        // Connections to the former server would only tell stale news.
        self.connection.close().await;
        if let Some(running) = postmaster::find(instance) {
            error!("Cannot start PostgreSQL because one is already running.");
            return Ok(running);
        }
        postmaster::ensure_unused(instance).await?;
        rewind_marker::refuse_start(instance)?;
        self.timeline_files.before_start().await;
        let parameters = config_writer::effective(&self.configuration, start).await?.parameters;
        launch::launch(instance, &postgresql_conf(instance), &parameters::command_line(&parameters)).await
    }

    async fn signal_stop(&self, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
        postmaster::signal_stop(&self.instance, postmaster, mode)
    }

    async fn kill_all(&self, postmaster: Postmaster, patience: Duration) -> Result<(), PgError> {
        postmaster::kill_all(&self.instance, postmaster, patience).await
    }

    async fn no_clients(&self, postmaster: Postmaster) -> bool {
        postmaster::no_clients(&self.instance, postmaster)
    }

    async fn shutdown_point(&self) -> Option<ShutdownPoint> {
        waldump::shutdown_point(&self.instance, &self.control).await
    }

    async fn checkpoint(&self, patience: Duration) -> Result<(), PgError> {
        local::checkpoint(&self.instance, patience).await.map_err(PgError::from)
    }

    async fn promote(&self, timeline: Option<Timeline>) -> Result<(), PgError> {
        let placeholders = match timeline {
            Some(timeline) => self.timeline_files.skip_to(timeline).await,
            None => Vec::new(),
        };
        let program =
            Program::of_server(&self.instance, "pg_ctl").args(["promote", "-W", "-D"]).arg(self.instance.data_dir());
        let run = |cancel| async move { program.keep_output().within(PROMOTE_TIMEOUT).run(&cancel).await };
        let error = match uncancelled(run).await {
            Ok(finished) if finished.success() => return Ok(()),
            Ok(finished) => PgError::Program(format!("pg_ctl promote failed: {}{}", finished.stdout, finished.stderr)),
            // The server may have got the signal, and then the placeholders must stay.
            Err(error @ PgError::TimedOut(_)) => return Err(error),
            Err(error) => error,
        };
        self.timeline_files.undo_skip(placeholders).await;
        Err(error)
    }

    fn placeholders_due(&self) -> bool {
        self.placeholder_archiver.is_due(&self.instance)
    }

    async fn archive_placeholders(&self) {
        uncancelled(|cancel| async move { self.placeholder_archiver.attempt(&self.instance, &cancel).await }).await;
    }

    async fn pre_promote(&self, cancel: Cancel) -> Result<(), PgError> {
        let Some(command) = self.instance.settings().postgresql.pre_promote.clone() else { return Ok(()) };
        let finished = Program::command(&self.instance, &command)?.run(&cancel).await?;
        info!("pre_promote script `{command}` exited with {}", finished.code);
        if finished.success() {
            return Ok(());
        }
        Err(PgError::Program(format!("pre_promote script `{command}` exited with {}", finished.code)))
    }

    async fn before_stop(&self) {
        let Some(command) = self.instance.settings().postgresql.before_stop.clone() else { return };
        let run = |cancel: Cancel| async move {
            Program::command(&self.instance, &command)?.run(&cancel).await.map(|f| (f, command))
        };
        match uncancelled(run).await {
            Ok((finished, command)) => info!("before_stop script `{command}` exited with {}", finished.code),
            Err(reason) => error!("Exception when calling before_stop script: {reason}"),
        }
    }

    async fn check_recovery(&self, upstream: Option<&Upstream>) -> Result<(bool, bool), PgError> {
        config_files::check_recovery(&self.configuration, upstream).await
    }

    async fn resume_replay(&self) -> Result<(), PgError> {
        self.connection.resume_replay().await.map_err(PgError::from)
    }

    async fn initdb(&self, cancel: Cancel) -> Result<(), PgError> {
        bootstrap::initdb(&self.instance, &cancel).await
    }

    async fn custom_bootstrap(&self, cancel: Cancel) -> Result<StartAs, PgError> {
        bootstrap::custom_bootstrap(&self.configuration, &cancel).await
    }

    async fn post_bootstrap(&self, cancel: Cancel) -> Result<bool, PgError> {
        bootstrap::post_bootstrap(&self.configuration, &cancel).await
    }

    async fn create_replica(
        &self,
        source: Option<&Upstream>,
        basebackup_only: bool,
        cancel: Cancel,
    ) -> Result<(), PgError> {
        directory::settle(&self.instance).await?;
        directory::refuse_while_running(&self.instance)?;
        let former = self.timeline_files.before_copy().await?;
        create_replica::create_replica(&self.instance, &self.progress, source, basebackup_only, &cancel).await?;
        rewind_marker::remove(&self.instance)?;
        self.timeline_files.after_copy(former).await
    }

    async fn rewind(&self, leader: &Upstream, cancel: Cancel) -> RewindEnd {
        self.timeline_files.before_start().await;
        rewind::run(&self.instance, &self.control, &self.progress, leader, &cancel).await
    }

    async fn crash_recovery(&self, cancel: Cancel) -> Result<(), PgError> {
        rewind_marker::refuse_start(&self.instance)?;
        self.timeline_files.before_start().await;
        single_user::crash_recovery(&self.configuration, &cancel).await
    }

    async fn archives(&self) -> bool {
        archive::archive_command(&self.instance).await.is_some()
    }

    async fn archive_checkpoint(&self, cancel: Cancel) -> Result<(), PgError> {
        archive::archive_checkpoint(&self.instance, &self.control, &cancel).await
    }

    async fn pg_rewind_works(&self) -> Option<bool> {
        rewind::works(&self.instance).await
    }

    async fn remove_data(&self) -> Result<(), PgError> {
        directory::settle(&self.instance).await?;
        directory::remove(&self.instance).await
    }

    async fn move_data_aside(&self) -> Result<PathBuf, PgError> {
        directory::settle(&self.instance).await?;
        directory::move_aside(&self.instance).await
    }

    async fn own_timeline(&self) -> Result<Timeline, PgError> {
        replication::own_timeline(&self.instance).await
    }

    async fn leader_point(&self, leader: &Upstream) -> Result<LeaderPoint, PgError> {
        replication::leader_point(&self.instance, leader).await
    }

    async fn accepts_writes(&self, server: &Upstream) -> bool {
        replication::accepts_writes(&self.instance, server).await
    }

    async fn wal_is_removed(&self, upstream: &Upstream, from: Lsn) -> Result<bool, PgError> {
        super::connection::wal_probe::is_removed(&self.connection, upstream, from).await
    }

    async fn record_end(&self, timeline: Timeline, lsn: Lsn) -> Result<Lsn, PgError> {
        waldump::record_end(&self.instance, timeline, lsn).await
    }

    async fn history(&self, timeline: Timeline) -> Result<History, PgError> {
        history::read(&self.instance, timeline)
    }

    async fn sync_slots(&self, plan: &SlotPlan) -> Result<SlotReport, PgError> {
        reconcile::sync_slots(&self.slots, plan).await
    }

    async fn set_sync_names(&self, names: &SyncNames) -> Result<bool, PgError> {
        config_files::set_sync_names(&self.configuration, names).await
    }

    async fn produce_wal(&self) -> Result<(), PgError> {
        sync_names::produce_wal(&self.connection).await
    }

    async fn advance_slots(&self, plan: &SlotPlan) {
        self.slots.advance(plan).await;
    }

    async fn read_slots(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy> {
        copy::read(&self.instance, leader, wanted).await
    }

    async fn write_slots(&self, copies: &[SlotCopy]) -> Result<(), PgError> {
        copy::write(&self.instance, copies)
    }

    fn enforce_feedback(&self, on: bool) {
        self.configuration.enforce_feedback.set(on);
    }

    async fn node_table(&self) -> Result<Box<dyn NodeTable>, PgError> {
        mpp::node_table(&self.instance).await
    }

    fn callback(&self, event: CallbackEvent, role: Role) {
        callbacks::call(&self.instance, &self.callbacks, event, role);
    }
}

/// Runs a step that takes a cancel flag with one that nobody raises.
async fn uncancelled<T, F: Future<Output = T>>(step: impl FnOnce(Cancel) -> F) -> T {
    let (keeper, cancel) = tokio::sync::watch::channel(false);
    let result = step(cancel).await;
    drop(keeper);
    result
}
