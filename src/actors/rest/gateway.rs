//! Implements the REST API's access to the agent with messages, so that it can be used from the API's thread.

use super::member_client::MemberClient;
use super::recovery_progress;
use super::shared_reads::SharedReads;
use crate::actors::citus::{HearWorker, ReadGroups};
use crate::actors::client_manager::{AskHbaGaps, AskLoadedRules, PausePools, TryLogin};
use crate::actors::config_store::ReloadLocal;
use crate::actors::coordinator::ReadJournal;
use crate::actors::dcs_session::{CheckStore, ReadStore, StoreWrite, WriteStore};
use crate::actors::journal::recorder::Recorder;
use crate::actors::messages::{Ask, AskStatus, HearPrimary, ProbeServers, TimedStatus};
use crate::actors::monitor::checkup::AskCheckup;
use crate::actors::peers::{AGENT_TIMED_OUT, AskPeers, POLL_TIMEOUT, RehearseFailsafe};
use crate::api::ui::history::{Event, History, Latest};
use crate::api::{Freshness, Gateway, MemberRequest, ParcelKind, Snapshot, Verdict};
use crate::clients;
use crate::clock::Clock;
use crate::cluster::backup::{ArchiveMark, BackupState, Catalog};
use crate::cluster::membership::Membership;
use crate::cluster::{Cluster, Groups, NodeStatus, Operation, PeerStatus, Revision, Role};
use crate::config::DynamicConfig;
use crate::config::hba::LoadedRules;
use crate::config::settings::{VerifyClient, WatchdogMode};
use crate::dcs::{DcsError, FailoverRequest};
use crate::diagnosis::doctor::DcsReport;
use crate::diagnosis::incident::Note;
use crate::diagnosis::probes::shown_certificate;
use crate::ha::explanation::Explanation;
use crate::ha::{Request, Response, ResponseKind};
use crate::net::HttpResponse;
use crate::postgres::PgError;
use crate::postgres::backup::{Repository, jobs, kept};
use crate::postgres::instance::Instance;
use crate::postgres::monitoring::receipts;
use crate::reports::sessions::{Listing, SessionInfo};
use crate::reports::{
    Checkup, FailsafeCall, MemberProbe, Progress, Protections, ServerCheckup, ServerProbe, WorkerChange, WorkerEvent,
};
use crate::sys::watchdog::Standing;
use crate::types::Mono;
use actix::Recipient;
use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Added to an actor's timeout for the message round trip.
const SLACK: Duration = Duration::from_millis(200);
/// Added to the timeout of a status request. It is small because health checks must not wait for a busy main thread.
const STATUS_SLACK: Duration = Duration::from_millis(5);
/// How long a restart may take beyond its start timeout, mainly for the shutdown.
const RESTART_SLACK: Duration = Duration::from_secs(1800);

/// The steps of a checkup time out before the first limit. A DCS that exceeds the second counts as unreachable.
const CHECKUP_TIMEOUT: Duration = Duration::from_millis(7_500);
const CHECKUP_STORE_TIMEOUT: Duration = Duration::from_secs(4);
/// The coordinator returns its journal between two steps of a cycle.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The coordinator handles a failsafe call between two steps of a cycle. The caller waits 2 s.
const HEAR_TIMEOUT: Duration = Duration::from_millis(1500);
/// Two login attempts and two queries.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

const CATALOG_ARCHIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The recipients of the gateway's requests. Replaced when actors are restarted.
#[derive(Clone)]
pub struct Lines {
    pub status: Recipient<AskStatus>,
    /// DCS session: reads.
    pub read: Recipient<ReadStore>,
    /// DCS session: writes.
    pub write: Recipient<WriteStore>,
    pub check: Recipient<CheckStore>,
    /// Coordinator: requests.
    pub ask: Recipient<Ask>,
    /// Coordinator: failsafe calls.
    pub hear: Recipient<HearPrimary>,
    /// Coordinator: the journal.
    pub journal: Recipient<ReadJournal>,
    /// Monitor: checkups of the machine and the server.
    pub checkup: Recipient<AskCheckup>,
    pub peers: Recipient<AskPeers>,
    pub rehearse: Recipient<RehearseFailsafe>,
    pub reload: Recipient<ReloadLocal>,
    pub pools: Recipient<PausePools>,
    pub hba_gaps: Recipient<AskHbaGaps>,
    pub loaded_rules: Recipient<AskLoadedRules>,
    pub try_login: Recipient<TryLogin>,
    /// Supervisor: logins to another cluster.
    pub probe: Recipient<ProbeServers>,
    /// Citus manager, in a Citus cluster.
    pub citus: Option<Recipient<HearWorker>>,
    /// Citus manager: the clusters of all groups.
    pub groups: Option<Recipient<ReadGroups>>,
}

pub struct RestGateway {
    clock: Clock,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    lines: watch::Receiver<Lines>,
    /// The monitor's last status, cached so that concurrent health checks do not each wake the main thread.
    cached: Mutex<Option<TimedStatus>>,
    /// When the monitor last reported that the server does not respond.
    unresponsive_at: Mutex<Option<Mono>>,
    progress: watch::Receiver<Option<Progress>>,
    recorder: Arc<Recorder>,
    members: MemberClient,
    reads: SharedReads<Result<Arc<Cluster>, DcsError>>,
}

impl RestGateway {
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
            cached: Mutex::default(),
            unresponsive_at: Mutex::default(),
            progress,
            recorder,
            members: MemberClient::default(),
            reads: SharedReads::new(),
        }
    }

    fn lines(&self) -> Lines {
        self.lines.borrow().clone()
    }

    fn cached(&self) -> parking_lot::MutexGuard<'_, Option<TimedStatus>> {
        self.cached.lock()
    }

    fn global(&self) -> DynamicConfig {
        self.snapshots.borrow().settings.global.clone()
    }

    /// Writes the `logins` key by compare-and-swap.
    pub(in crate::actors) async fn write_logins(&self, logins: crate::cluster::logins::Logins) -> Result<(), DcsError> {
        self.write(StoreWrite::Logins(logins)).await
    }

    async fn write(&self, write: StoreWrite) -> Result<(), DcsError> {
        let time_limit = self.global().retry_timeout;
        let (response, result) = oneshot::channel();
        self.lines().write.do_send(WriteStore { write, time_limit, response });
        within(time_limit + SLACK, result).await.unwrap_or_else(|| Err(dcs_unreachable()))
    }
}

/// `None` if the reply timed out or its sender was dropped.
async fn within<T>(time_limit: Duration, response: oneshot::Receiver<T>) -> Option<T> {
    tokio::time::timeout(time_limit, response).await.ok().and_then(Result::ok)
}

/// The result of work that cannot leave the REST API's thread.
async fn joined<T>(task: tokio::task::JoinHandle<Result<T, PgError>>) -> Result<T, String> {
    task.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

fn dcs_unreachable() -> DcsError {
    DcsError::Unknown("the DCS request timed out".to_owned())
}

/// The maximum time that a client waits for the response.
fn time_limit(request: &Request, global: &DynamicConfig) -> Duration {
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

    fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.clone()
    }

    fn clock(&self) -> &Clock {
        &self.clock
    }

    async fn live_status(&self, freshness: Freshness, time_limit: Duration) -> Option<Arc<NodeStatus>> {
        self.snapshot().server.facts.postmaster?;
        let known = self.cached().clone();
        // Clients wait for the end of a promotion, so a status from before it is always stale.
        let promoted = matches!(self.snapshot().server.role, Role::Promoted | Role::Primary);
        let outdated = promoted && known.as_ref().is_some_and(|known| known.status.in_recovery);
        let freshness = match freshness {
            Freshness::Recent(_) if outdated => Freshness::Recent(Duration::ZERO),
            other => other,
        };
        if let Some(known) = known.as_ref().filter(|known| known.is_fresh(self.clock.mono(), freshness)) {
            return Some(Arc::clone(&known.status));
        }
        let (response, status) = oneshot::channel();
        self.lines().status.do_send(AskStatus { freshness, time_limit, response });
        let response = within(time_limit + STATUS_SLACK, status).await;
        let mut unresponsive_at = self.unresponsive_at.lock();
        match response {
            // Not cached: a standby that is too slow for an election can still pass health checks.
            Some(cached) if freshness == Freshness::Current => cached.map(|cached| cached.status),
            Some(cached) => {
                *unresponsive_at = cached.is_none().then(|| self.clock.mono());
                self.cached().clone_from(&cached);
                cached.map(|cached| cached.status)
            }
            // The monitor has timed out. Fall back to the last cycle's status for up to `ttl`, unless it is outdated.
            None => {
                let (snapshot, now) = (self.snapshot(), self.clock.mono());
                let fresh = |at| now.since(at) < snapshot.settings.global.ttl && Some(at) > *unresponsive_at;
                let (status, at) = snapshot.status.as_ref()?;
                (fresh(*at) && freshness.accepts_earlier(status)).then(|| Arc::clone(status))
            }
        }
    }

    async fn load_cluster(&self) -> Result<Arc<Cluster>, DcsError> {
        let time_limit = self.global().retry_timeout;
        let read = async {
            let (response, result) = oneshot::channel();
            self.lines().read.do_send(ReadStore { time_limit, response });
            within(time_limit + SLACK, result).await.unwrap_or_else(|| Err(dcs_unreachable()))
        };
        self.reads.share(read).await
    }

    async fn request(&self, request: Request) -> Response {
        let time_limit = time_limit(&request, &self.global());
        let (response, settled) = oneshot::channel();
        self.lines().ask.do_send(Ask { request, response });
        within(time_limit, settled)
            .await
            .unwrap_or_else(|| Response { kind: ResponseKind::NotDone, text: AGENT_TIMED_OUT.to_owned() })
    }

    async fn poll_peers(&self, members: Vec<(String, String)>) -> Vec<PeerStatus> {
        let unreachable = members.iter().map(|(name, _)| PeerStatus::unreachable(name)).collect();
        let (response, statuses) = oneshot::channel();
        self.lines().peers.do_send(AskPeers { members, response });
        within(POLL_TIMEOUT + SLACK, statuses).await.unwrap_or(unreachable)
    }

    async fn explain(&self) -> Option<Explanation> {
        let (response, explanation) = oneshot::channel();
        self.lines().journal.do_send(ReadJournal { response });
        within(JOURNAL_TIMEOUT, explanation).await?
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
        let (response, groups) = oneshot::channel();
        self.lines().groups?.do_send(ReadGroups { response });
        within(self.global().retry_timeout + SLACK, groups).await
    }

    fn audit(&self) -> &crate::api::audit::AuditLog {
        &self.recorder.audit
    }

    fn logins(&self) -> &crate::api::logins::KnownLogins {
        &self.recorder.logins
    }

    fn notes(&self) -> Vec<Note> {
        self.recorder.incidents.notes()
    }

    fn add_notes(&self, notes: Vec<Note>, are_own: bool) {
        if are_own { self.recorder.incidents.add(notes) } else { self.recorder.incidents.merge(notes) }
    }

    async fn ask_member(&self, request: MemberRequest) -> Result<HttpResponse, String> {
        self.members.send(&self.snapshot().settings, request).await
    }

    fn progress(&self) -> Option<Progress> {
        let cached = *self.progress.borrow();
        cached.or_else(|| recovery_progress::look(&self.snapshot()))
    }

    async fn checkup(&self) -> Checkup {
        let started = self.clock.mono();
        let store = async {
            let read = tokio::time::timeout(CHECKUP_STORE_TIMEOUT, self.load_cluster()).await;
            read.ok().and_then(Result::ok).map(|_| self.clock.mono().since(started).as_secs_f64())
        };
        let (response, found) = oneshot::channel();
        self.lines().checkup.do_send(AskCheckup { response });
        let gaps = tokio::time::timeout(CHECKUP_TIMEOUT, self.lines().hba_gaps.send(AskHbaGaps));
        let url = self.snapshot().settings.restapi.api_url();
        let shown = shown_certificate(Some(&url), POLL_TIMEOUT);
        let (store_seconds, server, gaps, shown) = tokio::join!(store, within(CHECKUP_TIMEOUT, found), gaps, shown);
        let late = || vec!["machine and server: the checks timed out".to_owned()];
        let mut server = server.unwrap_or_else(|| ServerCheckup { missing: late(), ..ServerCheckup::default() });
        let snapshot = self.snapshot();
        server.service.connection_wait_seconds = snapshot.server.connection_wait.as_secs();
        let settings = &snapshot.settings;
        server.protections =
            Some(Protections::of(&settings.global, settings.store.name(), &settings.local_names.0, &server.settings));
        Checkup {
            store_seconds,
            store: Some(snapshot.settings.store.name().to_owned()),
            store_slowest_seconds: crate::dcs::measured::slowest_recent(self.clock.mono()),
            watchdog_required: snapshot.settings.watchdog.mode == WatchdogMode::Required,
            watchdog_failed: snapshot.watchdog_failed,
            watchdog_unstoppable: snapshot.settings.watchdog.mode != WatchdogMode::Off
                && Standing::of(&snapshot.settings.watchdog.device).unstoppable,
            server: ServerCheckup {
                proxy_hba_gaps: gaps.ok().and_then(Result::ok).flatten(),
                proxy_unlisted_clients: snapshot.settings.proxy.client_check(),
                api_is_private: snapshot.settings.restapi.verify_client == VerifyClient::Required
                    || snapshot.settings.restapi.authentication.is_some(),
                disabled_store_check: crate::dcs::disabled_check(&snapshot.settings.store),
                has_placeholder_setting: !snapshot.settings.global.placeholder_is_unset,
                // Behind NAT, a host may be unable to connect to its own address.
                shown_certificate: shown.filter(|shown| shown.expires.is_some()),
                ..server
            },
            time: self.clock.wall(),
        }
    }

    async fn check_dcs(&self) -> Option<DcsReport> {
        // There each renewal is a write, and the test would leave another object in the namespace.
        if self.snapshot().settings.store.name() == "kubernetes" {
            return None;
        }
        self.lines().check.send(CheckStore(CHECKUP_STORE_TIMEOUT)).timeout(CHECKUP_TIMEOUT).await.ok().flatten()
    }

    async fn hear_primary(&self, call: FailsafeCall) -> Verdict {
        let (response, verdict) = oneshot::channel();
        self.lines().hear.do_send(HearPrimary { call, response });
        let unreachable = || Verdict::Refused(AGENT_TIMED_OUT.to_owned());
        within(HEAR_TIMEOUT, verdict).await.unwrap_or_else(unreachable)
    }

    async fn hear_worker(&self, event: WorkerEvent) {
        let Some(manager) = self.lines().citus else { return };
        let time_limit = if event.change == WorkerChange::BeforeDemote { event.timeout } else { Duration::ZERO };
        let (done, acknowledged) = oneshot::channel();
        manager.do_send(HearWorker { event, done });
        if !time_limit.is_zero() {
            within(time_limit, acknowledged).await;
        }
    }

    async fn refuses_logins(&self) -> bool {
        self.lines().try_login.send(TryLogin).await.unwrap_or(false)
    }

    async fn loaded_rules(&self) -> Option<LoadedRules> {
        tokio::time::timeout(CHECKUP_TIMEOUT, self.lines().loaded_rules.send(AskLoadedRules)).await.ok()?.ok()?
    }

    async fn sessions(&self, listing: Listing) -> Option<Vec<SessionInfo>> {
        clients::list_sessions(&self.snapshot().settings, listing).await
    }

    async fn pause_pools(&self, leader: String) -> Result<(), String> {
        let limit = clients::pause_timeout(&self.snapshot().settings).unwrap_or_default();
        let response = self.lines().pools.send(PausePools(leader));
        let response = tokio::time::timeout(limit + HEAR_TIMEOUT, response).await.ok().and_then(Result::ok);
        response.unwrap_or_else(|| Err(AGENT_TIMED_OUT.to_owned()))
    }

    async fn probe_servers(&self, servers: Vec<(String, u16)>) -> Option<Vec<ServerProbe>> {
        tokio::time::timeout(PROBE_TIMEOUT, self.lines().probe.send(ProbeServers(servers))).await.ok()?.ok()
    }

    async fn rehearse_failsafe(&self, members: Vec<(String, String)>) -> Option<Vec<MemberProbe>> {
        tokio::time::timeout(PROBE_TIMEOUT, self.lines().rehearse.send(RehearseFailsafe(members))).await.ok()?.ok()
    }

    async fn write_failover(&self, request: FailoverRequest, expect: Option<Revision>) -> Result<(), DcsError> {
        self.write(StoreWrite::Failover(request, expect)).await
    }

    async fn write_failsafe(&self, members: indexmap::IndexMap<String, String>) -> Result<(), DcsError> {
        self.write(StoreWrite::Failsafe(members.into_iter().map(|(name, url)| (name, url.into())).collect())).await
    }

    async fn write_timeline(&self, state: crate::cluster::TimelineState) -> Result<(), DcsError> {
        self.write(StoreWrite::Timeline(Box::new(state))).await
    }

    async fn write_config(&self, data: Map<String, Value>, expect: Option<Revision>) -> Result<(), DcsError> {
        self.write(StoreWrite::Config(data, expect)).await
    }

    async fn write_operation(&self, operation: Operation) -> Result<(), DcsError> {
        self.write(StoreWrite::Operation(Box::new(operation))).await
    }

    async fn write_membership(&self, membership: Membership) -> Result<(), DcsError> {
        self.write(StoreWrite::Membership(Box::new(membership))).await
    }

    async fn write_backup(&self, backup: BackupState) -> Result<(), DcsError> {
        self.write(StoreWrite::Backup(Box::new(backup))).await
    }

    async fn read_catalog(&self, cluster: Arc<Cluster>, repository: Option<String>) -> Result<Catalog, String> {
        let (settings, clock) = (self.snapshot().settings.for_repository(repository.as_deref()), self.clock.clone());
        joined(actix::spawn(async move {
            let repository = Repository::of(&settings, &watch::channel(false).1)?;
            kept::with_catalog(&Instance::new(settings, clock), &repository, &cluster).await
        }))
        .await
    }

    async fn release_backup(&self, name: String, repository: Option<String>) -> Result<(), String> {
        let (settings, clock) = (self.snapshot().settings.for_repository(repository.as_deref()), self.clock.clone());
        joined(actix::spawn(async move {
            let repository = Repository::of(&settings, &watch::channel(false).1)?;
            kept::release(&Instance::new(settings, clock), &repository, &name).await
        }))
        .await
    }

    async fn test_standbys(&self) -> Result<crate::reports::Receipts, String> {
        let (settings, clock) = (Arc::clone(&self.snapshot().settings), self.clock.clone());
        joined(actix::spawn(async move { receipts::test(&Instance::new(settings, clock)).await })).await
    }

    async fn mark_archive(&self) -> Result<ArchiveMark, String> {
        let (settings, clock) = (Arc::clone(&self.snapshot().settings), self.clock.clone());
        joined(actix::spawn(async move { jobs::mark(&Instance::new(settings, clock)).await })).await
    }

    async fn read_parcel(&self, kind: ParcelKind, offset: u64) -> Result<Vec<u8>, String> {
        let data_dir = self.snapshot().settings.postgresql.data_dir.clone();
        let read = tokio::task::spawn_blocking(move || match kind {
            ParcelKind::Upgrade => crate::postgres::upgrade::read_catalog_archive(&data_dir, offset),
            ParcelKind::Restore => crate::postgres::backup::parcel::read(&data_dir, offset),
        });
        match tokio::time::timeout(CATALOG_ARCHIVE_TIMEOUT, read).await {
            Ok(Ok(piece)) => piece.map_err(|error| error.to_string()),
            _ => Err("reading it timed out".to_owned()),
        }
    }

    fn reload(&self) {
        self.lines().reload.do_send(ReloadLocal);
    }
}
