//! The stops, the work on the data directory and the operations of [`Server`], delegated to the other modules.

use super::backup;
use super::data_dir::{unfinished, waldump};
use super::process::task_activity::Activity;
use super::process::{activity::scan, before_stop, postmaster};
use super::provision::{archive, bootstrap, rewind, rewind_marker, single_user};
use super::server::Server;
use super::slots::copy;
use super::{
    Cancel, DataControl, OperationControl, PgError, RewindEnd, ShutdownPoint, StartAs, StopControl, TimelineHead,
    blockers, replica, uncancelled, upgrade,
};
use crate::cluster::operation::{Operation, RestoreReport, RestoreTask, TaskReport, UpgradeTask};
use crate::cluster::{Fork, Postmaster, SlotCopy, StopMode, Upstream, WantedSlot};
use crate::config::backup::Origin;
use crate::net::HttpOptions;
use crate::reports::{SenderProcess, SenderProgress, WalSender};
use crate::types::{Lsn, Timeline};
use async_trait::async_trait;
use std::path::PathBuf;
use std::time::Duration;
use tracing::error;

#[async_trait(?Send)]
impl StopControl for Server {
    async fn exited(&self, postmaster: Postmaster) {
        postmaster::exited(postmaster).await;
        // The server has not stopped while an orphaned backend may still commit.
        if let Err(problem) = postmaster::end_orphans(&self.instance).await {
            error!("{problem}");
        }
    }

    async fn signal_stop(&self, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
        postmaster::signal_stop(&self.instance, postmaster, mode)
    }

    async fn kill_all(&self, postmaster: Postmaster, time_limit: Duration) -> Result<(), PgError> {
        postmaster::kill_all(&self.instance, postmaster, time_limit).await
    }

    async fn no_clients(&self, postmaster: Postmaster) -> bool {
        postmaster::no_clients(&self.instance, postmaster).await
    }

    async fn may_have_commits_after(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        self.timeline_files.may_have_commits_after(timeline, lsn).await
    }

    async fn is_checkpointer_blocked(&self, postmaster: Postmaster) -> bool {
        scan(move || blockers::checkpointer(postmaster).is_some_and(|it| it.is_blocked)).await
    }

    async fn wal_senders(&self) -> Result<Vec<WalSender>, PgError> {
        blockers::wal_senders(&self.connection).await
    }

    fn end_sender(&self, sender: SenderProcess) -> bool {
        blockers::end_sender(sender)
    }

    async fn sender_progress(&self, postmaster: Postmaster) -> Vec<SenderProgress> {
        scan(move || blockers::sender_progress(postmaster)).await
    }

    async fn checkpointer_writes(&self, postmaster: Postmaster) -> Option<u64> {
        scan(move || blockers::checkpointer_writes(postmaster)).await
    }

    async fn shipping_io(&self, postmaster: Postmaster) -> Option<u64> {
        scan(move || blockers::shipping_io(postmaster)).await
    }

    fn has_built_in_archiver(&self) -> bool {
        self.archive_keeper.is_built_in()
    }

    async fn archive_backlog(&self) -> Option<usize> {
        self.archive_keeper.backlog().await
    }

    async fn before_abort(&self, postmaster: Postmaster) {
        if scan(move || blockers::is_archiving(postmaster)).await {
            self.archive_keeper.note_interruption().await;
        }
    }

    async fn shutdown_point(&self) -> Option<ShutdownPoint> {
        waldump::shutdown_point(&self.instance, &self.control).await
    }

    async fn before_stop(&self) {
        uncancelled(async |cancel| before_stop::run(&self.instance, &cancel).await).await;
    }
}

#[async_trait(?Send)]
impl DataControl for Server {
    async fn initdb(&self, cancel: Cancel) -> Result<(), PgError> {
        let check = Box::pin(backup::origin::require_unused_stanza(&self.instance, &cancel));
        bootstrap::initdb(&self.instance, check, &cancel).await
    }

    async fn custom_bootstrap(&self, cancel: Cancel) -> Result<StartAs, PgError> {
        let Some(origin) = Origin::of(self.instance.settings().bootstrap.as_ref()) else {
            return bootstrap::custom_bootstrap(&self.configuration, &cancel).await;
        };
        let origin = origin.map_err(PgError::Program)?;
        let restore = backup::origin::restore(&self.instance, &origin, &self.progress, &cancel);
        bootstrap::from_backup(&self.configuration, restore).await
    }

    async fn post_bootstrap(&self, cancel: Cancel) -> Result<bool, PgError> {
        bootstrap::post_bootstrap(&self.configuration, &cancel).await
    }

    async fn create_replica(&self, source: Option<&Upstream>, only: bool, cancel: Cancel) -> Result<(), PgError> {
        replica::create((&self.instance, &self.timeline_files, &self.progress), source, only, &cancel).await
    }

    async fn copy_beside(&self, source: &Upstream, cancel: Cancel) -> Result<bool, PgError> {
        replica::create_beside((&self.instance, &self.timeline_files, &self.progress), source, &cancel).await
    }

    fn copy_has_begun(&self) -> bool {
        self.instance.copying_to.get().is_some()
    }

    async fn rewind(&self, leader: &Upstream, cancel: Cancel) -> RewindEnd {
        self.prepare_directory().await;
        rewind::run(&self.configuration, &self.progress, leader, &cancel).await
    }

    async fn fetch_timeline(&self, source: &Upstream, fork: Fork) -> Result<TimelineHead, PgError> {
        self.timeline_files.fetch_head(source, fork).await
    }

    async fn install_timeline(&self, fork: Fork, head: TimelineHead) -> Result<(), PgError> {
        self.timeline_files.install_head(fork, head).await
    }

    async fn crash_recovery(&self, cancel: Cancel) -> Result<(), PgError> {
        rewind_marker::refuse_start(&self.instance)?;
        self.prepare_directory().await;
        single_user::crash_recovery(&self.configuration, &cancel).await
    }

    async fn archive_checkpoint(&self, cancel: Cancel) -> Result<(), PgError> {
        archive::archive_checkpoint(&self.instance, &self.control, &cancel).await
    }

    async fn remove_data(&self) -> Result<(), PgError> {
        unfinished::discard(&self.instance).await
    }

    async fn move_data_aside(&self) -> Result<PathBuf, PgError> {
        unfinished::move_aside(&self.instance).await
    }

    async fn read_slots(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy> {
        copy::read(&self.instance, leader, wanted).await
    }

    async fn write_slots(&self, copies: &[SlotCopy]) -> Result<(), PgError> {
        copy::write(&self.instance, copies).await
    }
}

#[async_trait(?Send)]
impl OperationControl for Server {
    async fn save_upgrade(&self, record: &Operation) -> Result<(), PgError> {
        backup::saved::write(&self.instance, record).await
    }

    async fn saved_upgrade(&self) -> Result<Operation, PgError> {
        upgrade::saved::read(&self.instance.data_dir())
    }

    async fn saved_restore(&self) -> Result<Operation, PgError> {
        backup::saved::read(&self.instance).ok_or_else(|| PgError::File("the file is missing or invalid".to_owned()))
    }

    async fn restore(&self, task: &RestoreTask, activity: &Activity, cancel: Cancel) -> Result<RestoreReport, PgError> {
        backup::restore::run((&self.instance, &self.control), task, activity, &cancel).await
    }

    async fn probe_remote(&self, host: &str, port: u16) -> crate::reports::ServerProbe {
        super::connection::remote_probe::probe(&self.instance, host, port).await
    }

    async fn upgrade(
        &self,
        task: &UpgradeTask,
        http: HttpOptions,
        activity: &Activity,
        cancel: Cancel,
    ) -> Result<TaskReport, PgError> {
        backup::check::before_upgrade(&self.instance, task, &cancel).await?;
        upgrade::run(&self.instance, task, http, activity, &cancel).await
    }
}
