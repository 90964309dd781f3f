//! The traits of `patroni::postgres` over a model server. Those for stops, the data directory and operations are in
//! their own files.

use super::parts::Part;
use super::server::{Server, Source};
use super::wal::Position;
use super::world::{Inner, World};
use async_trait::async_trait;
use patroni::cluster::{
    ArchiveAccess, CallbackEvent, ControlData, ControlState, DataDir, History, NodeStatus, PendingRestart, Postmaster,
    Readiness, Role, SenderWal, ServerFacts, SlotPlan, SlotReport, SyncNames, Upstream, WalFlush,
};
use patroni::config::Settings;
use patroni::config::settings::{STRICT_PLACEHOLDER_NAME, SynchronousMode};
use patroni::postgres::{
    CallbackControl, Cancel, LeaderPoint, MonitorControl, PgError, PostgresControl, ServerAccess, SessionEnd,
    SlotControl, StartAs, SyncControl,
};
use patroni::reports::{PromoteSignal, ServerCheckup};
use patroni::types::{Lsn, PgVersion, Timeline};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// First position of a new cluster.
pub(super) const FIRST_LSN: Lsn = Lsn(0x0100_0000);
/// Bytes of a checkpoint record.
pub(super) const CHECKPOINT_RECORD: u64 = 120;

/// The server of one node, as its agent reaches it.
pub struct ModelPostgres {
    pub world: Arc<World>,
    pub node: usize,
}

pub(super) fn refused() -> PgError {
    PgError::ServerDown("connection refused".to_owned())
}

fn source(upstream: &Upstream) -> Source {
    Source { name: upstream.name.clone(), slot: upstream.slot.clone() }
}

impl ModelPostgres {
    pub(super) fn log(&self, text: String) {
        let mut inner = self.world.lock();
        let name = inner.name(self.node);
        inner.log(self.world.now(), format!("{name} {text}"));
    }

    pub(super) fn server<T>(&self, access: impl FnOnce(&mut Server) -> T) -> T {
        access(&mut self.world.lock().nodes[self.node].server)
    }

    /// Waits for a duration drawn from the seed.
    pub(super) async fn take(&self, least_ms: u64, most_ms: u64) {
        let span = self.world.lock().span(least_ms, most_ms);
        sleep(span).await;
    }

    /// Waits until a process or a fault has changed so that the condition holds.
    pub(super) async fn until(&self, holds: impl Fn(&Inner) -> bool) {
        loop {
            let changed = self.world.changed.notified();
            if holds(&self.world.lock()) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn is_broken(&self, part: Part) -> bool {
        self.server(|s| s.is_broken(part))
    }

    pub(super) async fn await_repair(&self, part: Part, mut cancel: Cancel) -> Result<(), PgError> {
        tokio::select! {
            biased;
            () = self.until(|world| !world.nodes[self.node].server.is_broken(part)) => Ok(()),
            _ = cancel.wait_for(|raised| *raised) => Err(PgError::Cancelled),
        }
    }

    /// A file operation, which hangs while the disk is dead.
    pub(super) async fn disk(&self) {
        self.until(|world| !world.nodes[self.node].server.dead_disk).await;
    }

    /// A connection: hangs on a frozen server, fails on one that is not ready.
    pub(super) async fn connect(&self) -> Result<(), PgError> {
        sleep(Duration::from_millis(3)).await;
        if self.server(|s| s.frozen) {
            sleep(Duration::from_secs(3)).await;
            return Err(PgError::TimedOut("timeout expired".to_owned()));
        }
        let now = self.world.now();
        if self.server(|s| s.ready(now)) { Ok(()) } else { Err(refused()) }
    }

    /// Sleeps in a way that the flag interrupts.
    pub(super) async fn cancellable(&self, least_ms: u64, most_ms: u64, mut cancel: Cancel) -> Result<(), PgError> {
        tokio::select! {
            biased;
            _ = cancel.wait_for(|raised| *raised) => Err(PgError::Cancelled),
            () = self.take(least_ms, most_ms) => Ok(()),
        }
    }

    /// A member that serves connections over a link that works.
    pub(super) fn reachable(&self, upstream: &Upstream) -> Option<usize> {
        let inner = self.world.lock();
        let other = inner.upstream(self.node, &upstream.name).filter(|o| inner.linked(self.node, *o))?;
        inner.nodes[other].server.ready(self.world.now()).then_some(other)
    }
}

#[async_trait(?Send)]
impl ServerAccess for ModelPostgres {
    async fn status(&self) -> Result<NodeStatus, PgError> {
        self.query_status().await
    }

    async fn reload(&self) -> Result<(), PgError> {
        let now = self.world.now();
        self.server(|s| {
            s.process.iter_mut().for_each(|process| process.loaded_at = now);
            if let (Some(data), Some(process)) = (&s.data, &mut s.process)
                && process.in_recovery
                && process.upstream != data.upstream
            {
                process.upstream = data.upstream.clone();
                process.connect_at = now;
            }
        });
        Ok(())
    }
}

#[async_trait(?Send)]
impl MonitorControl for ModelPostgres {
    fn status_session(&self) -> SessionEnd {
        self.server(|s| s.process.as_ref().map_or_else(SessionEnd::default, |it| SessionEnd::with(&it.sessions)))
    }

    /// Only GET /doctor runs it, and the model has no REST server.
    async fn checkup(&self) -> ServerCheckup {
        unreachable!("no rule needs a checkup")
    }
}

#[async_trait(?Send)]
impl SyncControl for ModelPostgres {
    async fn set_sync_names(&self, names: &SyncNames) -> Result<bool, PgError> {
        self.disk().await;
        if self.is_broken(Part::Configuration) {
            return Err(PgError::File("postgresql.conf: Permission denied".to_owned()));
        }
        let text = match names {
            SyncNames::Own(text) => text.clone(),
            SyncNames::Users => String::new(),
        };
        let mut inner = self.world.lock();
        // The checkpointer reads it later, at worst after a checkpoint.
        let later = if inner.rng.u32(0..4) == 0 { inner.span(100, 20_000) } else { inner.span(0, 50) };
        let hidden = if inner.rng.u32(0..4) == 0 { inner.span(100, 20_000) } else { Duration::ZERO };
        let waits_at = self.world.now() + later;
        let data = inner.nodes[self.node].server.data.as_mut().ok_or_else(refused)?;
        let before = std::mem::replace(&mut data.sync_names, text.clone());
        if before.is_empty()
            && !text.is_empty()
            && let Some(process) = inner.process(self.node)
        {
            process.waits_at = waits_at;
            process.seen_waiting_at = waits_at + hidden;
        }
        Ok(before != text)
    }

    async fn produce_wal(&self) -> Result<(), PgError> {
        self.connect().await?;
        self.world.lock().write_when_idle(self.node);
        Ok(())
    }

    async fn commits_end(&self) -> Option<Lsn> {
        self.connect().await.ok()?;
        self.server(|s| s.process.as_ref()?.commits_end)
    }
}

#[async_trait(?Send)]
impl SlotControl for ModelPostgres {
    async fn sync_slots(&self, plan: &SlotPlan) -> Result<SlotReport, PgError> {
        self.connect().await?;
        let now = self.world.now();
        let mut inner = self.world.lock();
        let active: Vec<String> = (0..inner.nodes.len())
            .filter(|n| inner.streams_from(*n, now) == Some(self.node))
            .filter_map(|n| inner.nodes[n].server.process.as_ref()?.upstream.as_ref()?.slot.clone())
            .collect();
        let data = inner.nodes[self.node].server.data.as_mut().ok_or_else(refused)?;
        for slot in plan.slots.iter().filter(|slot| !slot.is_logical()) {
            data.slots.entry(slot.name.clone()).or_insert(slot.lsn);
        }
        if plan.drop_unknown {
            let wanted = |name: &String| plan.wanted(name).is_some() || active.contains(name);
            data.slots.retain(|name, _| wanted(name));
        }
        let slots = data.slots.iter().map(|(name, lsn)| (name.clone(), *lsn, active.contains(name))).collect();
        let mut report = SlotReport { slots, ..SlotReport::default() };
        inner.sync_logical_slot(self.node, plan, &mut report, now);
        Ok(report)
    }

    async fn advance_slots(&self, plan: &SlotPlan) {
        self.advance_copy(plan);
    }
}

impl CallbackControl for ModelPostgres {
    fn callback(&self, event: CallbackEvent, role: Role) {
        self.log(format!("callback {event:?} {role}"));
    }
}

#[async_trait(?Send)]
impl PostgresControl for ModelPostgres {
    fn configure(&self, settings: Arc<Settings>) {
        let global = &settings.global;
        let is_active = global.synchronous_mode != SynchronousMode::Off && global.standby_cluster.is_none();
        self.server(|s| s.keeps_sync_names = is_active && global.keeps_sync_names());
    }

    async fn look(&self) -> ServerFacts {
        self.disk().await;
        sleep(Duration::from_millis(2)).await;
        let inner = self.world.lock();
        let server = &inner.nodes[self.node].server;
        let control = server.data.as_ref().filter(|d| d.control != ControlState::Unrecognized).map(|d| {
            let recovering = matches!(d.control, ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery);
            let timeline = inner.wal.timeline(d.end.branch);
            // A promotion sets the minimum recovery point, and the next checkpoint clears it.
            let is_promoted = d.control == ControlState::InProduction && d.checkpoint_timeline < timeline;
            let switch_point = is_promoted.then(|| inner.wal.history(d.end.branch).pop()).flatten();
            let min_recovery = if recovering { Some(d.end.lsn) } else { switch_point.map(|(_, lsn)| lsn) };
            ControlData {
                system_id: Some(d.system_id),
                state: d.control,
                checkpoint_lsn: d.checkpoint,
                redo_lsn: d.checkpoint,
                timeline: d.checkpoint_timeline,
                min_recovery_lsn: min_recovery.unwrap_or_default(),
                min_recovery_timeline: min_recovery.map_or(Timeline(0), |_| timeline),
                checksums: true,
                wal_log_hints: true,
                lines: Arc::default(),
            }
        });
        ServerFacts {
            at: self.world.now(),
            data_dir: match server.is_broken(Part::Mount) {
                true => DataDir::Inaccessible("Input/output error".to_owned()),
                false => inner.data_dir(self.node),
            },
            postmaster: server.process.as_ref().map(|p| p.postmaster),
            control,
            recovery_files: server.data.as_ref().map(|d| d.standby_signal).or(server.extras.standby_signal)
                == Some(true),
            backup_label: false,
            disk_full: server.is_broken(Part::Space),
            disk_stalled: server.has_stalled_probe(self.world.now()),
            newest_timeline: Some(server.data.as_ref().map_or(Timeline(0), |d| d.newest_timeline)),
            start_failure: None,
            unfinished: None,
            recovery_target: server.is_broken(Part::Target).then(|| "recovery_target_name".to_owned()),
            fetched_bytes: None,
            fetch_pid: inner.is_fetching(self.node).then_some(1),
            upgrade_files: server.extras.files(),
        }
    }

    async fn readiness(&self) -> Readiness {
        match self.connect().await {
            Ok(()) => Readiness::Accepting,
            Err(PgError::TimedOut(_)) => Readiness::NoResponse,
            Err(_) if self.server(|s| s.process.is_some()) => Readiness::Rejecting,
            Err(_) => Readiness::NoResponse,
        }
    }

    async fn write_config(&self, start: &StartAs) -> Result<(), PgError> {
        self.disk().await;
        self.server(|s| {
            let data = s.data.as_mut().ok_or_else(|| PgError::File("no data directory".to_owned()))?;
            if s.keeps_sync_names && data.sync_names.is_empty() && s.process.is_none() {
                STRICT_PLACEHOLDER_NAME.clone_into(&mut data.sync_names);
            }
            match start {
                StartAs::Standby { upstream } => {
                    data.standby_signal = true;
                    data.upstream = upstream.as_deref().map(source);
                }
                StartAs::Primary | StartAs::CustomRecovery { .. } => {
                    data.standby_signal = false;
                    data.upstream = None;
                }
            }
            Ok(())
        })
    }

    async fn rewrite_config(&self) -> Result<bool, PgError> {
        self.disk().await;
        Ok(false)
    }

    async fn pending_restart(&self) -> Result<PendingRestart, PgError> {
        self.connect().await?;
        Ok(PendingRestart::new())
    }

    async fn launch(&self, _: &StartAs) -> Result<Postmaster, PgError> {
        self.start_process().await
    }

    async fn checkpoint(&self, _: Duration) -> Result<(), PgError> {
        self.connect().await?;
        self.take(50, 1500).await;
        sleep(self.server(|s| s.delays.checkpoint)).await;
        self.until(|world| !world.nodes[self.node].server.checkpointer_hangs()).await;
        self.connect().await?;
        let mut inner = self.world.lock();
        let Some(end) = inner.nodes[self.node].server.end() else { return Err(refused()) };
        let timeline = inner.wal.timeline(end.branch);
        if let Some(data) = &mut inner.nodes[self.node].server.data {
            data.checkpoint = end.lsn;
            data.checkpoint_timeline = timeline;
        }
        Ok(())
    }

    async fn drop_skipping_copies(&self) {
        self.drop_skipping_copy();
    }

    async fn promote(&self, timeline: Option<Timeline>) -> Result<(), PgError> {
        self.signal_promotion(timeline).await
    }

    async fn promote_signal(&self, postmaster: Postmaster) -> Option<PromoteSignal> {
        self.server(|s| {
            let process = s.process.as_ref().filter(|it| it.postmaster == postmaster && it.has_promotion_record)?;
            Some(if process.promote_at.is_some() { PromoteSignal::Pending } else { PromoteSignal::Unconfirmed })
        })
    }

    async fn pre_promote(&self, cancel: Cancel) -> Result<(), PgError> {
        if !self.world.lock().tuning.has_pre_promote {
            return Ok(());
        }
        self.cancellable(50, 3000, cancel.clone()).await?;
        self.await_repair(Part::ScriptEnd, cancel).await?;
        if self.is_broken(Part::Script) { Err(PgError::Program("exited with code=1".to_owned())) } else { Ok(()) }
    }

    async fn is_archived(&self, timeline: Timeline, cancel: Cancel) -> bool {
        loop {
            if self.cancellable(20, 200, cancel.clone()).await.is_err() {
                return false;
            }
            let archive = &self.world.lock().archive;
            if !archive.is_down {
                return archive.has(timeline);
            }
        }
    }

    async fn limit_archive(&self, access: ArchiveAccess) -> Result<(), PgError> {
        if self.server(|s| s.process.is_some()) {
            self.disk().await;
        }
        self.server(|s| s.archive_access = access);
        Ok(())
    }

    async fn end_receiver(&self) -> Result<(), PgError> {
        self.connect().await?;
        self.take(3, 130).await;
        self.log("has detached".to_owned());
        self.world.changed.notify_waiters();
        self.server(|s| s.process.as_mut().map(|process| process.streaming = false).ok_or_else(refused))
    }

    async fn identity(&self) -> Option<patroni::cluster::TimelineStart> {
        self.disk().await;
        let inner = self.world.lock();
        inner.wal.start(inner.nodes[self.node].server.end()?.branch)
    }

    async fn sender_wal(&self, sender: &Upstream) -> Result<SenderWal, PgError> {
        let LeaderPoint { timeline, lsn, history, .. } = self.leader_point(sender).await?;
        Ok(SenderWal { timeline, lsn, history })
    }

    async fn check_recovery(&self, upstream: Option<&Upstream>) -> Result<(bool, bool), PgError> {
        self.disk().await;
        let wanted = upstream.map(source);
        self.server(|s| {
            let process = s.process.as_ref().ok_or_else(refused)?;
            Ok((process.upstream != wanted, false))
        })
    }

    async fn resume_replay(&self) -> Result<(), PgError> {
        self.connect().await
    }

    async fn pg_rewind_works(&self) -> Option<bool> {
        self.until(|world| !world.nodes[self.node].server.is_broken(Part::RewindCheck)).await;
        Some(true)
    }

    async fn archives(&self) -> bool {
        false
    }

    async fn own_timeline(&self) -> Result<Timeline, PgError> {
        self.connect().await?;
        let inner = self.world.lock();
        let end = inner.nodes[self.node].server.end().ok_or_else(refused)?;
        Ok(inner.wal.timeline(end.branch))
    }

    async fn leader_point(&self, leader: &Upstream) -> Result<LeaderPoint, PgError> {
        sleep(Duration::from_millis(5)).await;
        let Some(other) = self.reachable(leader) else { return Err(refused()) };
        let inner = self.world.lock();
        let server = &inner.nodes[other].server;
        let end = server.end().ok_or_else(refused)?;
        Ok(LeaderPoint {
            read_write: server.writable(self.world.now()),
            timeline: inner.wal.timeline(end.branch),
            lsn: end.lsn,
            history: inner.wal.history(end.branch),
        })
    }

    async fn accepts_writes(&self, server: &Upstream) -> Option<bool> {
        sleep(Duration::from_millis(5)).await;
        let other = self.reachable(server)?;
        Some(self.world.lock().nodes[other].server.writable(self.world.now()))
    }

    async fn record_end(&self, _: Timeline, lsn: Lsn) -> Result<Lsn, PgError> {
        self.disk().await;
        Ok(Lsn(lsn.0 + CHECKPOINT_RECORD))
    }

    async fn wal_reaches(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        self.disk().await;
        let inner = self.world.lock();
        let end = inner.nodes[self.node].server.end().ok_or_else(refused)?;
        Ok(inner
            .wal
            .ancestor(end.branch, timeline)
            .is_some_and(|branch| inner.wal.contains(end, Position { branch, lsn })))
    }

    async fn history(&self, timeline: Timeline) -> Result<History, PgError> {
        self.history_file(timeline).await
    }

    fn enforce_feedback(&self, _: bool) {}

    async fn wal_flush(&self) -> Result<Option<(Lsn, WalFlush)>, PgError> {
        self.connect().await?;
        let status = self.world.lock().status(self.node, self.world.now()).ok_or_else(refused)?;
        Ok((!status.in_recovery).then_some((status.write_lsn, status.wal_flush)))
    }

    fn connected_version(&self) -> Option<PgVersion> {
        match self.world.lock().data_dir(self.node) {
            DataDir::Present(version) => version,
            _ => None,
        }
    }

    fn configuration_loaded(&self) -> Option<String> {
        self.server(|s| Some(s.process.as_ref()?.loaded_at.0.as_millis().to_string()))
    }

    fn has_pid_file(&self) -> bool {
        self.server(|s| s.has_pid_file)
    }

    async fn confirm_reload(&self) -> Result<(), PgError> {
        self.reload().await?;
        self.connect().await
    }

    async fn await_new_connection(&self) {
        self.until(|world| !world.nodes[self.node].server.hangs()).await;
    }

    async fn await_response_of(&self, server: &Upstream) {
        let Some(other) = self.world.lock().upstream(self.node, &server.name) else { return };
        self.until(|world| !world.linked(self.node, other) || !world.nodes[other].server.hangs()).await;
    }

    async fn startup_io(&self, _: Postmaster) -> Option<u64> {
        self.server(|s| {
            let data = s.data.as_ref()?;
            let is_recovering = s.process.as_ref()?.in_recovery || data.control == ControlState::InCrashRecovery;
            is_recovering.then_some(data.replayed.0)
        })
    }

    async fn receiver_exited(&self, postmaster: Postmaster) -> bool {
        let streams = |world: &Inner| {
            world.nodes[self.node].server.process.as_ref().is_some_and(|it| it.postmaster == postmaster && it.streaming)
        };
        let had_receiver = streams(&self.world.lock());
        self.until(|world| !streams(world)).await;
        had_receiver
    }

    fn wake_recovery(&self, _: Postmaster) {
        let now = self.world.now();
        self.server(|s| s.process.iter_mut().for_each(|process| process.connect_at = now));
    }

    /// The model's readers block no replay.
    async fn end_recovery_conflicts(&self) -> Result<(), PgError> {
        self.connect().await
    }

    /// The model's archive needs no history files for skipped numbers, because it lists its timelines.
    fn placeholders_due(&self) -> bool {
        false
    }

    async fn archive_placeholders(&self) {}

    async fn wal_is_removed(&self, upstream: &Upstream, _: Lsn) -> Result<bool, PgError> {
        self.leader_point(upstream).await.map(|_| self.is_broken(Part::RetainedWal))
    }
}
