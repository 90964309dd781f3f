//! A fake PostgreSQL for the actor tests. It follows a script and records the calls to it.

use crate::cluster::{
    ArchiveAccess, CallbackEvent, ControlData, ControlState, DataDir, History, NodeStatus, PendingRestart, Postmaster,
    Readiness, Role, SenderWal, ServerFacts, SlotPlan, SlotReport, SyncNames, TimelineStart, Upstream, WalFlush,
};
use crate::config::Settings;
use crate::postgres::{
    CallbackControl, Cancel, LeaderPoint, MonitorControl, PgError, PostgresControl, ServerAccess, SlotControl, StartAs,
    SyncControl,
};
use crate::reports::ServerCheckup;
use crate::types::{Lsn, Mono, PgVersion, Timeline};
use async_trait::async_trait;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The script and the recorded calls.
pub struct ScriptedPostgres {
    pub calls: RefCell<Vec<String>>,
    /// The settings last passed to `configure`.
    pub configured: RefCell<Option<Arc<Settings>>>,
    pub data: Cell<bool>,
    pub standby: Cell<bool>,
    pub control: Cell<ControlState>,
    pub look_hangs: Cell<bool>,
    pub ready_after: Cell<Duration>,
    pub dies_at_start: Cell<bool>,
    /// Time from the shutdown checkpoint to the postmaster's exit; `None`: a fast stop has no effect.
    pub fast_stop_takes: Cell<Option<Duration>>,
    pub immediate_works: Cell<bool>,
    pub signal_fails: Cell<bool>,
    pub copy_takes: Cell<Duration>,
    pub config_takes: Cell<Duration>,
    pub checkpoint_takes: Cell<Duration>,
    pub copy_fails: Cell<bool>,
    /// A copy fails before it has changed the data directory.
    pub copy_is_refused: Cell<bool>,
    pub restart_after_bootstrap: Cell<bool>,
    pub promote_takes: Cell<Duration>,
    pub pre_promote: RefCell<Result<Duration, PgError>>,
    /// The bytes that the checkpointer has written.
    pub checkpointer_writes: Cell<Option<u64>>,
    /// The I/O of the whole server, and of its startup process.
    pub io: Cell<Option<u64>>,
    pub status: RefCell<Result<NodeStatus, PgError>>,
    pub status_takes: Cell<Duration>,
    /// Replacing it ends the session of the status query.
    pub session: RefCell<std::sync::Arc<()>>,
    pub slots_take: Cell<Duration>,
    pub advances_take: Cell<Duration>,
    pub config_changed: Cell<bool>,
    /// The list that the server shows after a reload; `None`: the list as written.
    pub sync_names_overridden: RefCell<Option<String>>,
    pub sync_names_written: RefCell<Option<String>>,
    pub(super) alive: watch::Sender<Option<Postmaster>>,
    ready_at: Cell<tokio::time::Instant>,
    next_pid: Cell<i32>,
}

impl ScriptedPostgres {
    #[expect(clippy::disallowed_methods)]
    pub fn new() -> Rc<Self> {
        Rc::new(Self {
            calls: RefCell::default(),
            configured: RefCell::default(),
            data: Cell::new(true),
            standby: Cell::new(false),
            control: Cell::new(ControlState::ShutDown),
            look_hangs: Cell::new(false),
            ready_after: Cell::new(Duration::from_millis(100)),
            dies_at_start: Cell::new(false),
            fast_stop_takes: Cell::new(Some(Duration::from_millis(500))),
            signal_fails: Cell::new(false),
            immediate_works: Cell::new(true),
            config_takes: Cell::default(),
            checkpoint_takes: Cell::default(),
            copy_takes: Cell::new(Duration::from_secs(60)),
            copy_fails: Cell::new(false),
            copy_is_refused: Cell::new(false),
            restart_after_bootstrap: Cell::new(false),
            promote_takes: Cell::new(Duration::from_millis(300)),
            pre_promote: RefCell::new(Ok(Duration::ZERO)),
            checkpointer_writes: Cell::default(),
            io: Cell::default(),
            status: RefCell::new(Ok(NodeStatus::default())),
            session: RefCell::default(),
            status_takes: Cell::new(Duration::from_millis(5)),
            slots_take: Cell::new(Duration::from_millis(5)),
            advances_take: Cell::default(),
            config_changed: Cell::new(true),
            sync_names_overridden: RefCell::default(),
            sync_names_written: RefCell::default(),
            alive: watch::channel(None).0,
            ready_at: Cell::new(tokio::time::Instant::now()),
            next_pid: Cell::new(100),
        })
    }

    pub(super) fn note(&self, call: impl Into<String>) {
        self.calls.borrow_mut().push(call.into());
    }

    pub fn called(&self) -> Vec<String> {
        self.calls.borrow().clone()
    }

    pub fn was_called(&self, call: &str) -> bool {
        self.calls.borrow().iter().any(|c| c == call)
    }

    /// Simulates a server that is already running when the agent starts.
    #[expect(clippy::disallowed_methods)]
    pub fn run(&self) {
        let pid = self.next_pid.get();
        self.next_pid.set(pid + 1);
        self.control.set(if self.standby.get() { ControlState::InArchiveRecovery } else { ControlState::InProduction });
        self.ready_at.set(tokio::time::Instant::now() + self.ready_after.get());
        self.alive.send_replace(Some(Postmaster { pid, start_ticks: 1 }));
    }

    /// kill -9.
    pub fn kill(&self) {
        self.alive.send_replace(None);
    }

    pub fn is_alive(&self) -> bool {
        self.alive.borrow().is_some()
    }

    pub(super) fn die_after(&self, delay: Duration) {
        let alive = self.alive.clone();
        actix::spawn(async move {
            sleep(delay).await;
            alive.send_replace(None);
        });
    }
}

pub(super) fn not_scripted<T>() -> Result<T, PgError> {
    Err(PgError::Program("not in the script".to_owned()))
}

#[async_trait(?Send)]
impl ServerAccess for ScriptedPostgres {
    async fn status(&self) -> Result<NodeStatus, PgError> {
        self.note("status");
        sleep(self.status_takes.get()).await;
        self.status.borrow().clone()
    }

    async fn reload(&self) -> Result<(), PgError> {
        self.note("reload");
        let written = self.sync_names_overridden.borrow().clone().or_else(|| self.sync_names_written.borrow().clone());
        if let (Some(text), Ok(status)) = (written, self.status.borrow_mut().as_mut()) {
            status.synchronous_standby_names = text;
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl MonitorControl for ScriptedPostgres {
    fn status_session(&self) -> crate::postgres::SessionEnd {
        crate::postgres::SessionEnd::with(&self.session.borrow())
    }

    async fn checkup(&self) -> ServerCheckup {
        ServerCheckup { missing: vec!["this kind of server cannot be checked".to_owned()], ..ServerCheckup::default() }
    }
}

#[async_trait(?Send)]
impl SyncControl for ScriptedPostgres {
    async fn set_sync_names(&self, names: &SyncNames) -> Result<bool, PgError> {
        self.note(format!("set_sync_names {names:?}"));
        sleep(self.slots_take.get()).await;
        let text = match names {
            SyncNames::Own(text) => text.clone(),
            SyncNames::Users => String::new(),
        };
        Ok(self.sync_names_written.replace(Some(text.clone())) != Some(text))
    }

    async fn produce_wal(&self) -> Result<(), PgError> {
        self.note("produce_wal");
        Ok(())
    }

    async fn commits_end(&self) -> Option<Lsn> {
        None
    }
}

#[async_trait(?Send)]
impl SlotControl for ScriptedPostgres {
    async fn sync_slots(&self, plan: &SlotPlan) -> Result<SlotReport, PgError> {
        self.note("sync_slots");
        sleep(self.slots_take.get()).await;
        let slots = plan.slots.iter().map(|slot| (slot.name.clone(), slot.lsn, false)).collect();
        Ok(SlotReport { slots, ..SlotReport::default() })
    }

    async fn advance_slots(&self, plan: &SlotPlan) {
        let names: Vec<&str> = plan.logical().map(|slot| slot.name.as_str()).collect();
        self.note(format!("advance_slots {}", names.join(" ")));
        sleep(self.advances_take.get()).await;
    }
}

impl CallbackControl for ScriptedPostgres {
    fn callback(&self, event: CallbackEvent, role: Role) {
        self.note(format!("callback {event:?} {role}"));
    }
}

#[async_trait(?Send)]
impl PostgresControl for ScriptedPostgres {
    fn configure(&self, settings: Arc<Settings>) {
        self.note("configure");
        self.configured.replace(Some(settings));
    }

    async fn look(&self) -> ServerFacts {
        if self.look_hangs.get() {
            std::future::pending::<()>().await;
        }
        let control = ControlData {
            system_id: None,
            state: self.control.get(),
            checkpoint_lsn: Lsn(1000),
            redo_lsn: Lsn(1000),
            timeline: Timeline(1),
            min_recovery_lsn: Lsn(0),
            min_recovery_timeline: Timeline(0),
            checksums: true,
            wal_log_hints: true,
            lines: Arc::default(),
        };
        ServerFacts {
            at: Mono::default(),
            data_dir: if self.data.get() { DataDir::Present(Some(PgVersion(150_000))) } else { DataDir::Empty },
            postmaster: *self.alive.borrow(),
            control: self.data.get().then_some(control),
            recovery_files: self.standby.get(),
            backup_label: false,
            disk_full: false,
            disk_stalled: false,
            newest_timeline: None,
            start_failure: None,
            recovery_target: None,
            fetched_bytes: None,
            fetch_pid: None,
            upgrade_files: None,
            unfinished: None,
        }
    }

    #[expect(clippy::disallowed_methods)]
    async fn readiness(&self) -> Readiness {
        match (self.is_alive(), tokio::time::Instant::now() >= self.ready_at.get()) {
            (false, _) => Readiness::NoResponse,
            (true, true) => Readiness::Accepting,
            (true, false) => Readiness::Rejecting,
        }
    }

    async fn write_config(&self, start: &StartAs) -> Result<(), PgError> {
        let standby = matches!(start, StartAs::Standby { .. });
        self.note(match start {
            StartAs::Standby { .. } => "write_config standby",
            StartAs::CustomRecovery { .. } => "write_config recovery",
            StartAs::Primary => "write_config primary",
        });
        if !self.config_takes.get().is_zero() {
            sleep(self.config_takes.get()).await;
        }
        self.standby.set(standby);
        Ok(())
    }

    async fn rewrite_config(&self) -> Result<bool, PgError> {
        self.note("rewrite_config");
        Ok(self.config_changed.get())
    }

    async fn pending_restart(&self) -> Result<PendingRestart, PgError> {
        self.note("pending_restart");
        Ok(PendingRestart::new())
    }

    async fn launch(&self, _: &StartAs) -> Result<Postmaster, PgError> {
        self.note("launch");
        self.run();
        let postmaster = (*self.alive.borrow()).unwrap();
        if self.dies_at_start.get() {
            self.die_after(Duration::from_millis(50));
        }
        Ok(postmaster)
    }

    async fn startup_io(&self, _: Postmaster) -> Option<u64> {
        self.io.get()
    }

    async fn checkpoint(&self, _: Duration) -> Result<(), PgError> {
        self.note("checkpoint");
        if !self.checkpoint_takes.get().is_zero() {
            sleep(self.checkpoint_takes.get()).await;
        }
        Ok(())
    }

    async fn drop_skipping_copies(&self) {}

    async fn promote(&self, _: Option<Timeline>) -> Result<(), PgError> {
        self.note("promote");
        sleep(self.promote_takes.get()).await;
        self.control.set(ControlState::InProduction);
        self.standby.set(false);
        Ok(())
    }

    async fn promote_signal(&self, _: Postmaster) -> Option<crate::reports::PromoteSignal> {
        self.was_called("promote").then_some(crate::reports::PromoteSignal::Pending)
    }

    async fn pre_promote(&self, mut cancel: Cancel) -> Result<(), PgError> {
        let script = self.pre_promote.borrow().clone();
        let takes = script?;
        tokio::select! {
            biased;
            _ = cancel.wait_for(|raised| *raised) => Err(PgError::Cancelled),
            () = sleep(takes) => Ok(()),
        }
    }

    async fn check_recovery(&self, _: Option<&Upstream>) -> Result<(bool, bool), PgError> {
        Ok((true, false))
    }

    async fn resume_replay(&self) -> Result<(), PgError> {
        std::future::pending().await
    }

    async fn pg_rewind_works(&self) -> Option<bool> {
        Some(true)
    }

    async fn archives(&self) -> bool {
        true
    }

    async fn own_timeline(&self) -> Result<Timeline, PgError> {
        Err(PgError::ServerDown("connection refused".to_owned()))
    }

    async fn leader_point(&self, _: &Upstream) -> Result<LeaderPoint, PgError> {
        Err(PgError::Sql("no such thing".to_owned()))
    }

    async fn accepts_writes(&self, _: &Upstream) -> Option<bool> {
        None
    }

    async fn record_end(&self, _: Timeline, lsn: Lsn) -> Result<Lsn, PgError> {
        Ok(Lsn(lsn.0 + 120))
    }

    async fn wal_reaches(&self, _: Timeline, _: Lsn) -> Result<bool, PgError> {
        Ok(true)
    }

    async fn history(&self, _: Timeline) -> Result<History, PgError> {
        Ok(History::default())
    }

    fn enforce_feedback(&self, on: bool) {
        self.note(format!("enforce_feedback {on}"));
    }

    async fn wal_flush(&self) -> Result<Option<(Lsn, WalFlush)>, PgError> {
        Ok(None)
    }

    fn connected_version(&self) -> Option<PgVersion> {
        None
    }

    fn configuration_loaded(&self) -> Option<String> {
        None
    }

    fn has_pid_file(&self) -> bool {
        true
    }

    async fn confirm_reload(&self) -> Result<(), PgError> {
        self.reload().await
    }

    async fn await_new_connection(&self) {}

    async fn await_response_of(&self, _: &Upstream) {}

    async fn receiver_exited(&self, _: Postmaster) -> bool {
        false
    }

    fn wake_recovery(&self, _: Postmaster) {}

    async fn end_recovery_conflicts(&self) -> Result<(), PgError> {
        Ok(())
    }

    fn placeholders_due(&self) -> bool {
        false
    }

    async fn archive_placeholders(&self) {}

    async fn is_archived(&self, _: Timeline, _: Cancel) -> bool {
        false
    }

    async fn limit_archive(&self, _: ArchiveAccess) -> Result<(), PgError> {
        Ok(())
    }

    async fn end_receiver(&self) -> Result<(), PgError> {
        not_scripted()
    }

    async fn identity(&self) -> Option<TimelineStart> {
        None
    }

    async fn sender_wal(&self, _: &Upstream) -> Result<SenderWal, PgError> {
        not_scripted()
    }

    async fn wal_is_removed(&self, _: &Upstream, _: Lsn) -> Result<bool, PgError> {
        not_scripted()
    }
}

/// Settings of a member that may bootstrap.
pub fn settings(change: impl FnOnce(&mut Settings)) -> Arc<Settings> {
    Arc::new(crate::test_settings::settings(|s| {
        s.bootstrap = Some(crate::config::settings::Bootstrap::default());
        change(s);
    }))
}
