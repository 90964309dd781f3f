//! An in-memory agent that records the requests it receives.

use super::fixture::{NOW, cluster, primary_status, standby_status};
use async_trait::async_trait;
use patroni::api::audit::AuditLog;
use patroni::api::logins::KnownLogins;
use patroni::api::ui::history::{Event, History, Latest};
use patroni::api::{Freshness, Gateway, MemberRequest, Snapshot, Verdict};
use patroni::clock::Clock;
use patroni::cluster::backup::{ArchiveMark, Backup, BackupState, Catalog, Window};
use patroni::cluster::{Cluster, Failover, Groups, NodeStatus, PeerStatus, Revision, Role};
use patroni::config::hba::LoadedRules;
use patroni::dcs::{DcsError, FailoverRequest};
use patroni::diagnosis::doctor::DcsReport;
use patroni::diagnosis::incident::Note;
use patroni::ha::explanation::Explanation;
use patroni::ha::{Request, Response, ResponseKind};
use patroni::net::HttpResponse;
use patroni::reports::sessions::{Listing, SessionInfo};
use patroni::reports::{Checkup, FailsafeCall, Progress, ServerCheckup, ServerProbe, WorkerEvent};
use serde_json::{Map, Value};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub struct Fake {
    clock: Clock,
    state: Mutex<State>,
    audit: AuditLog,
    logins: KnownLogins,
    /// What the watchers see.
    pub published: tokio::sync::watch::Sender<Arc<Snapshot>>,
}

pub struct State {
    pub snapshot: Snapshot,
    pub cluster: Result<Cluster, DcsError>,
    pub response: Response,
    pub requests: Vec<Request>,
    pub peers: Vec<PeerStatus>,
    pub status_hangs: bool,
    pub write_fails: bool,
    /// The member that becomes leader after the failover key is written.
    pub switches_to: Option<&'static str>,
    pub written_config: Option<(Map<String, Value>, Option<u64>)>,
    pub written_operation: Option<patroni::cluster::Operation>,
    pub written_failover: Option<(FailoverRequest, Option<u64>)>,
    pub reloads: u32,
    pub verdict: Verdict,
    pub calls: Vec<FailsafeCall>,
    pub explanation: Option<Explanation>,
    pub checkup: Checkup,
    pub progress: Option<Progress>,
    pub member_requests: Vec<MemberRequest>,
    pub events: Vec<Event>,
    pub latest: Latest,
}

pub fn response(kind: ResponseKind, text: &str) -> Response {
    Response { kind, text: text.to_owned() }
}

impl Fake {
    /// Shifts the fixture's timestamps to the current time.
    pub fn new(mut snapshot: Snapshot) -> Arc<Self> {
        let clock = Clock::system();
        let now = clock.mono();
        let moved = |at: patroni::types::Mono| now + at.since(NOW);
        // No test lasts longer.
        snapshot.lease_until = snapshot.lease_until.map(|at| moved(at) + Duration::from_secs(3600));
        snapshot.cluster = snapshot.cluster.map(|(c, at)| (c, moved(at) + Duration::from_secs(3600)));
        snapshot.cycle_started = moved(snapshot.cycle_started);
        let state = State {
            snapshot,
            cluster: Ok(cluster()),
            response: response(ResponseKind::Done, ""),
            requests: Vec::new(),
            peers: Vec::new(),
            status_hangs: false,
            write_fails: false,
            switches_to: None,
            written_config: None,
            written_operation: None,
            written_failover: None,
            reloads: 0,
            verdict: Verdict::Accepted(None),
            calls: Vec::new(),
            explanation: None,
            progress: None,
            member_requests: Vec::new(),
            events: Vec::new(),
            latest: Latest::default(),
            checkup: Checkup {
                time: clock.wall(),
                store_seconds: Some(0.01),
                store: None,
                store_slowest_seconds: None,
                watchdog_required: false,
                watchdog_unstoppable: false,
                watchdog_failed: false,
                server: ServerCheckup::default(),
            },
        };
        let published = tokio::sync::watch::Sender::new(Arc::new(state.snapshot.clone()));
        let (audit, logins) = (AuditLog::new(Vec::new(), clock.wall()), KnownLogins::default());
        Arc::new(Self { clock, audit, logins, state: Mutex::new(state), published })
    }

    pub fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock().unwrap())
    }
}

#[async_trait]
impl Gateway for Fake {
    fn latest(&self) -> Latest {
        self.with(|state| state.latest.clone())
    }

    async fn refuses_logins(&self) -> bool {
        false
    }

    async fn loaded_rules(&self) -> Option<LoadedRules> {
        self.with(|s| !s.write_fails).then(LoadedRules::default)
    }

    async fn sessions(&self, _: Listing) -> Option<Vec<SessionInfo>> {
        self.with(|s| !s.write_fails).then(Vec::new)
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(self.with(|s| s.snapshot.clone()))
    }

    fn snapshots(&self) -> tokio::sync::watch::Receiver<Arc<Snapshot>> {
        self.published.subscribe()
    }

    fn clock(&self) -> &Clock {
        &self.clock
    }

    async fn live_status(&self, _freshness: Freshness, _time_limit: Duration) -> Option<Arc<NodeStatus>> {
        let (hangs, role) = self.with(|s| (s.status_hangs, s.snapshot.server.role));
        if hangs {
            std::future::pending::<()>().await;
        }
        Some(Arc::new(if role == Role::Primary { primary_status() } else { standby_status() }))
    }

    fn record(&self, event: Event) {
        self.with(|s| s.events.push(event));
    }

    async fn ask_member(&self, request: MemberRequest) -> Result<HttpResponse, String> {
        // Only the members of another cluster take part in operations.
        let body = if request.url == "http://far:8008/operation" { r#"{"kinds":["switch"]}"# } else { "{}" }.into();
        self.with(|s| s.member_requests.push(request));
        Ok(HttpResponse { status: 200, headers: Vec::new(), body })
    }

    async fn load_cluster(&self) -> Result<Arc<Cluster>, DcsError> {
        self.with(|s| s.cluster.clone().map(Arc::new))
    }

    async fn request(&self, request: Request) -> Response {
        use ResponseKind::{Conflict, Done, NotDone, NotFound, Scheduled};
        self.with(|s| {
            // The coordinator returns no other kinds of response.
            let possible: &[ResponseKind] = match request {
                Request::Restart { .. } => &[Done, Scheduled, Conflict, NotDone],
                Request::CancelRestart => &[Done, NotFound, NotDone],
                Request::Reinitialize { .. } | Request::Wake => &[Done, NotDone],
            };
            let response = if possible.contains(&s.response.kind) { s.response.clone() } else { response(Done, "") };
            if request != Request::Wake {
                s.requests.push(request);
            }
            response
        })
    }

    async fn poll_peers(&self, members: Vec<(String, String)>) -> Vec<PeerStatus> {
        self.with(|s| s.peers.iter().filter(|p| members.iter().any(|(n, _)| *n == p.name)).cloned().collect())
    }

    async fn explain(&self) -> Option<Explanation> {
        self.with(|s| s.explanation.clone())
    }

    fn progress(&self) -> Option<Progress> {
        self.with(|s| s.progress)
    }

    async fn checkup(&self) -> Checkup {
        self.with(|s| Checkup { time: self.clock.wall(), ..s.checkup.clone() })
    }

    async fn hear_primary(&self, call: FailsafeCall) -> Verdict {
        self.with(|s| {
            s.calls.push(call);
            s.verdict.clone()
        })
    }

    async fn pause_pools(&self, _leader: String) -> Result<(), String> {
        if self.with(|s| s.write_fails) { Err("PgBouncer is down".to_owned()) } else { Ok(()) }
    }

    async fn write_failover(&self, request: FailoverRequest, expect: Option<Revision>) -> Result<(), DcsError> {
        self.with(|s| {
            if s.write_fails {
                return Err(DcsError::Unreachable("away".into()));
            }
            let cluster = s.cluster.as_mut().map_err(|e| e.clone())?;
            cluster.failover = Some(Failover {
                revision: Revision(9),
                leader: request.leader.clone(),
                candidate: request.candidate.clone(),
                site: request.site.clone(),
                scheduled_at: request.scheduled_at.as_ref().and_then(|t| t.parse().ok()),
                scheduled_text: request.scheduled_at.clone(),
                newer_commits: request.newer_commits,
            });
            if let (Some(name), Some(leader)) = (s.switches_to, &mut cluster.leader) {
                leader.name = name.into();
            }
            s.written_failover = Some((request, expect.map(|r| r.0)));
            Ok(())
        })
    }

    async fn write_failsafe(&self, members: indexmap::IndexMap<String, String>) -> Result<(), DcsError> {
        self.with(|s| {
            s.cluster.as_mut().map_err(|e| e.clone())?.failsafe = Some(members);
            Ok(())
        })
    }

    async fn write_timeline(&self, state: patroni::cluster::TimelineState) -> Result<(), DcsError> {
        self.with(|s| {
            s.cluster.as_mut().map_err(|e| e.clone())?.timeline_state = state;
            Ok(())
        })
    }

    async fn write_operation(&self, operation: patroni::cluster::Operation) -> Result<(), DcsError> {
        self.with(|s| {
            if s.write_fails {
                return Err(DcsError::Conflict("changed".into()));
            }
            s.written_operation = Some(operation);
            Ok(())
        })
    }

    async fn release_backup(&self, _: String, _: Option<String>) -> Result<(), String> {
        Ok(())
    }

    async fn read_catalog(&self, _: Arc<Cluster>, _: Option<String>) -> Result<Catalog, String> {
        Ok(Catalog { backups: vec![Backup::default()], windows: vec![Window::default()], ..Catalog::default() })
    }

    async fn write_membership(&self, _: patroni::cluster::membership::Membership) -> Result<(), DcsError> {
        self.with(|s| if s.write_fails { Err(DcsError::Conflict("changed".into())) } else { Ok(()) })
    }

    async fn read_parcel(&self, _: patroni::api::ParcelKind, offset: u64) -> Result<Vec<u8>, String> {
        Ok(format!("from {offset}").into_bytes())
    }

    async fn write_config(&self, data: Map<String, Value>, expect: Option<Revision>) -> Result<(), DcsError> {
        self.with(|s| {
            if s.write_fails {
                return Err(DcsError::Conflict("changed".into()));
            }
            s.written_config = Some((data, expect.map(|r| r.0)));
            Ok(())
        })
    }

    fn reload(&self) {
        self.with(|s| s.reloads += 1);
    }

    async fn hear_worker(&self, _: WorkerEvent) {}

    async fn probe_servers(&self, _: Vec<(String, u16)>) -> Option<Vec<ServerProbe>> {
        Some(Vec::new())
    }

    async fn rehearse_failsafe(&self, _: Vec<(String, String)>) -> Option<Vec<patroni::reports::MemberProbe>> {
        Some(Vec::new())
    }

    async fn write_backup(&self, backup: BackupState) -> Result<(), DcsError> {
        self.with(|s| {
            if s.write_fails {
                return Err(DcsError::Conflict("changed".into()));
            }
            s.cluster.as_mut().map_err(|e| e.clone())?.backup = Some(Arc::new(backup));
            Ok(())
        })
    }

    async fn test_standbys(&self) -> Result<patroni::reports::Receipts, String> {
        Err("this member has no server".to_owned())
    }

    async fn mark_archive(&self) -> Result<ArchiveMark, String> {
        Err("this member has no server".to_owned())
    }

    fn history(&self) -> History {
        History::default()
    }

    fn audit(&self) -> &AuditLog {
        &self.audit
    }

    fn logins(&self) -> &KnownLogins {
        &self.logins
    }

    fn notes(&self) -> Vec<Note> {
        Vec::new()
    }

    fn add_notes(&self, _: Vec<Note>, _: bool) {}

    async fn load_groups(&self) -> Option<Groups> {
        None
    }

    async fn check_dcs(&self) -> Option<DcsReport> {
        None
    }
}
