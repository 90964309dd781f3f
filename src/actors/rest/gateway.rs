//! What the REST API may ask of the agent, over messages: usable from the API's own threads.

use super::member_client::MemberClient;
use super::recovery_progress;
use super::shared_reads::SharedReads;
use crate::actors::citus::{HearWorker, ReadGroups};
use crate::actors::client_manager::PausePools;
use crate::actors::config_store::ReloadLocal;
use crate::actors::coordinator::ReadJournal;
use crate::actors::dcs_session::{ReadStore, StoreWrite, WriteStore};
use crate::actors::journal::explain;
use crate::actors::journal::recorder::Recorder;
use crate::actors::messages::{Ask, AskStatus, HearPrimary, Told};
use crate::actors::monitor::checkup::AskCheckup;
use crate::actors::peers::{AskPeers, POLL_TIMEOUT, SILENT_AGENT};
use crate::api::ui::history::{Event, History, Latest};
use crate::api::{Gateway, MemberRequest, Snapshot, Verdict};
use crate::clock::Clock;
use crate::cluster::{
    Checkup, Cluster, FailsafeCall, Groups, NodeStatus, PeerStatus, Progress, Revision, Role, ServerCheckup,
    WorkerChange, WorkerEvent,
};
use crate::config::Global;
use crate::config::settings::WatchdogMode;
use crate::dcs::{DcsError, FailoverRequest};
use crate::ha::explanation::Explanation;
use crate::ha::{Answer, AnswerKind, Request};
use crate::net::HttpResponse;
use crate::sys::watchdog::Standing;
use actix::Recipient;
use async_trait::async_trait;
use serde_json::{Map, Value};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// An actor has its budget, and a little more for the way there and back.
const SLACK: Duration = Duration::from_millis(200);
/// The same for the status: health checks may not wait for a main thread that is busy.
const STATUS_SLACK: Duration = Duration::from_millis(5);
/// How long a restart may take beyond its own patience: the shutdown before it, above all.
const RESTART_SLACK: Duration = Duration::from_secs(1800);

/// A look at machine and server ends by its own deadlines before this; and a store that is slower is as good as silent.
const CHECKUP_TIMEOUT: Duration = Duration::from_millis(7_500);
const CHECKUP_STORE_TIMEOUT: Duration = Duration::from_secs(4);
/// The coordinator hands its journal over between two steps.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The coordinator answers a call between two steps; the caller has 2 s.
const HEAR_TIMEOUT: Duration = Duration::from_millis(1500);

/// Whom the gateway asks. Replaced whole when actors are built anew.
#[derive(Clone)]
pub struct Lines {
    /// Monitor.
    pub status: Recipient<AskStatus>,
    /// DCS session: reads.
    pub read: Recipient<ReadStore>,
    /// DCS session: writes.
    pub write: Recipient<WriteStore>,
    /// Coordinator: requests.
    pub ask: Recipient<Ask>,
    /// Coordinator: calls of a primary without a store.
    pub hear: Recipient<HearPrimary>,
    /// Coordinator: the journal.
    pub journal: Recipient<ReadJournal>,
    /// Monitor: looks at machine and server.
    pub checkup: Recipient<AskCheckup>,
    /// Peers.
    pub peers: Recipient<AskPeers>,
    /// Config store.
    pub reload: Recipient<ReloadLocal>,
    /// Client manager.
    pub pools: Recipient<PausePools>,
    /// Citus manager, where there is one.
    pub citus: Option<Recipient<HearWorker>>,
    /// Citus manager: the clusters of all groups.
    pub groups: Option<Recipient<ReadGroups>>,
}

/// The gateway.
pub struct RestGateway {
    clock: Clock,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    lines: watch::Receiver<Lines>,
    /// The monitor's last answer: many checks at once do not each wake the main thread.
    told: Mutex<Option<Told>>,
    progress: watch::Receiver<Option<Progress>>,
    recorder: Arc<Recorder>,
    members: MemberClient,
    reads: SharedReads<Result<Arc<Cluster>, DcsError>>,
}

impl RestGateway {
    /// A gateway that reads these snapshots and this progress, and asks over these lines.
    #[must_use]
    pub fn new(
        clock: Clock,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        lines: watch::Receiver<Lines>,
        progress: watch::Receiver<Option<Progress>>,
        recorder: Arc<Recorder>,
    ) -> Self {
        Self {
            clock,
            snapshots,
            lines,
            told: Mutex::default(),
            progress,
            recorder,
            members: MemberClient::default(),
            reads: SharedReads::new(),
        }
    }

    fn lines(&self) -> Lines {
        self.lines.borrow().clone()
    }

    fn told(&self) -> std::sync::MutexGuard<'_, Option<Told>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn global(&self) -> Global {
        self.snapshots.borrow().settings.global.clone()
    }

    async fn write(&self, write: StoreWrite) -> Result<(), DcsError> {
        let budget = self.global().retry_timeout;
        let (answer, result) = oneshot::channel();
        self.lines().write.do_send(WriteStore { write, budget, answer });
        within(budget + SLACK, result).await.unwrap_or_else(|| Err(silent_store()))
    }
}

/// `None`: no answer came in time, or whoever should have answered is gone.
async fn within<T>(patience: Duration, answer: oneshot::Receiver<T>) -> Option<T> {
    tokio::time::timeout(patience, answer).await.ok().and_then(Result::ok)
}

fn silent_store() -> DcsError {
    DcsError::Unknown("no answer from the store in time".to_owned())
}

/// How long a client waits for its request at most.
fn patience(request: &Request, global: &Global) -> Duration {
    let cycle = global.loop_wait + global.retry_timeout * 2;
    match request {
        Request::Restart { timeout, .. } => {
            timeout.unwrap_or(global.primary_start_timeout).saturating_add(RESTART_SLACK)
        }
        Request::CancelRestart | Request::Reinitialize { .. } | Request::Wake => cycle * 2,
    }
}

#[async_trait]
impl Gateway for RestGateway {
    fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshots.borrow().clone()
    }

    fn clock(&self) -> &Clock {
        &self.clock
    }

    async fn live_status(&self, max_age: Duration, patience: Duration) -> Option<Arc<NodeStatus>> {
        self.snapshot().server.facts.postmaster?;
        let known = self.told().clone();
        // Clients wait for the end of a promotion: an answer from before it is too old at any age.
        let promoted = matches!(self.snapshot().server.role, Role::Promoted | Role::Primary);
        let outdated = promoted && known.as_ref().is_some_and(|known| known.status.in_recovery);
        let max_age = if outdated { Duration::ZERO } else { max_age };
        if let Some(known) = known.as_ref().filter(|known| known.is_fresh(self.clock.mono(), max_age)) {
            return Some(Arc::clone(&known.status));
        }
        let (answer, status) = oneshot::channel();
        self.lines().status.do_send(AskStatus { max_age, patience, answer });
        match within(patience + STATUS_SLACK, status).await {
            Some(told) => {
                self.told().clone_from(&told);
                told.map(|told| told.status)
            }
            // The monitor itself is silent: what the last cycle saw is the last that is known, for a while.
            None => {
                let (snapshot, now) = (self.snapshot(), self.clock.mono());
                let fresh = |at| now.since(at) < snapshot.settings.global.ttl;
                snapshot.status.as_ref().filter(|(_, at)| fresh(*at)).map(|(status, _)| status.clone())
            }
        }
    }

    async fn load_cluster(&self) -> Result<Arc<Cluster>, DcsError> {
        let budget = self.global().retry_timeout;
        let read = async {
            let (answer, result) = oneshot::channel();
            self.lines().read.do_send(ReadStore { budget, answer });
            within(budget + SLACK, result).await.unwrap_or_else(|| Err(silent_store()))
        };
        self.reads.share(read).await
    }

    async fn request(&self, request: Request) -> Answer {
        let patience = patience(&request, &self.global());
        let (answer, settled) = oneshot::channel();
        self.lines().ask.do_send(Ask { request, answer });
        within(patience, settled)
            .await
            .unwrap_or_else(|| Answer { kind: AnswerKind::NotDone, text: SILENT_AGENT.to_owned() })
    }

    async fn poll_peers(&self, members: Vec<(String, String)>) -> Vec<PeerStatus> {
        let silent = members.iter().map(|(name, _)| PeerStatus::unreachable(name)).collect();
        let (answer, statuses) = oneshot::channel();
        self.lines().peers.do_send(AskPeers { members, answer });
        within(POLL_TIMEOUT + SLACK, statuses).await.unwrap_or(silent)
    }

    async fn explain(&self) -> Option<Explanation> {
        let (answer, lines) = oneshot::channel();
        self.lines().journal.do_send(ReadJournal { answer });
        // Read here, on the API's own thread: the coordinator must not wait for it.
        explain::explain(&within(JOURNAL_TIMEOUT, lines).await?)
    }

    fn history(&self) -> History {
        self.recorder.history()
    }

    fn latest(&self) -> Latest {
        self.recorder.latest()
    }

    fn record(&self, event: Event) {
        self.recorder.event(event);
    }

    async fn load_groups(&self) -> Option<Groups> {
        let (answer, groups) = oneshot::channel();
        self.lines().groups?.do_send(ReadGroups { answer });
        within(self.global().retry_timeout + SLACK, groups).await
    }

    async fn ask_member(&self, request: MemberRequest) -> Result<HttpResponse, String> {
        self.members.send(&self.snapshot().settings, request).await
    }

    fn progress(&self) -> Option<Progress> {
        let told = *self.progress.borrow();
        told.or_else(|| recovery_progress::look(&self.snapshot()))
    }

    async fn checkup(&self) -> Checkup {
        let started = self.clock.mono();
        let store = async {
            let read = tokio::time::timeout(CHECKUP_STORE_TIMEOUT, self.load_cluster()).await;
            read.ok().and_then(Result::ok).map(|_| self.clock.mono().since(started).as_secs_f64())
        };
        let (answer, found) = oneshot::channel();
        self.lines().checkup.do_send(AskCheckup { answer });
        let (store_seconds, server) = tokio::join!(store, within(CHECKUP_TIMEOUT, found));
        let late = || vec!["machine and server: no answer in time".to_owned()];
        let snapshot = self.snapshot();
        Checkup {
            store_seconds,
            store_slowest_seconds: crate::dcs::measured::slowest_recent(self.clock.mono()),
            watchdog_required: snapshot.settings.watchdog.mode == WatchdogMode::Required,
            watchdog_failed: snapshot.watchdog_failed,
            watchdog_unstoppable: snapshot.settings.watchdog.mode != WatchdogMode::Off
                && Standing::of(&snapshot.settings.watchdog.device).unstoppable,
            server: server.unwrap_or_else(|| ServerCheckup { missing: late(), ..ServerCheckup::default() }),
            time: self.clock.wall(),
        }
    }

    async fn hear_primary(&self, call: FailsafeCall) -> Verdict {
        let (answer, verdict) = oneshot::channel();
        self.lines().hear.do_send(HearPrimary { call, answer });
        let silent = || Verdict::Refused(SILENT_AGENT.to_owned());
        within(HEAR_TIMEOUT, verdict).await.unwrap_or_else(silent)
    }

    async fn hear_worker(&self, event: WorkerEvent) {
        let Some(manager) = self.lines().citus else { return };
        let patience = if event.change == WorkerChange::BeforeDemote { event.timeout } else { Duration::ZERO };
        let (done, heard) = oneshot::channel();
        manager.do_send(HearWorker { event, done });
        if !patience.is_zero() {
            within(patience, heard).await;
        }
    }

    async fn pause_pools(&self, leader: String) -> Result<(), String> {
        let limit = self.snapshot().settings.pgbouncer.as_ref().map(|config| config.pause_timeout).unwrap_or_default();
        let answer = self.lines().pools.send(PausePools(leader));
        let answer = tokio::time::timeout(limit + HEAR_TIMEOUT, answer).await.ok().and_then(Result::ok);
        answer.unwrap_or_else(|| Err(SILENT_AGENT.to_owned()))
    }

    async fn write_failover(&self, request: FailoverRequest, expect: Option<Revision>) -> Result<(), DcsError> {
        self.write(StoreWrite::Failover(request, expect)).await
    }

    async fn write_config(&self, data: Map<String, Value>, expect: Option<Revision>) -> Result<(), DcsError> {
        self.write(StoreWrite::Config(data, expect)).await
    }

    fn reload(&self) {
        self.lines().reload.do_send(ReloadLocal);
    }
}
