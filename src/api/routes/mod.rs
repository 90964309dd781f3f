//! Dispatches requests to their handlers, which are grouped into one file per topic.

mod audit;
mod backup;
mod caller;
mod config;
mod failsafe;
mod incidents;
mod info;
mod join;
mod operation;
mod pg_hba;
mod pgbouncer;
mod reinitialize;
mod restart;
pub mod rights;
mod sessions;
mod switch;
mod switchover;
mod table;
mod ui;

pub use table::ROUTES;

#[cfg(test)]
mod bodies_tests;

/// Parsers of request bodies. They are pure and run before a handler calls the agent.
pub mod bodies {
    pub use super::operation::requested as operation;
    pub use super::reinitialize::reinitialization;
    pub use super::restart::restart;
    pub use super::switchover::{Action, SwitchoverRequest};
}

use super::allowlist::Allowlist;
use super::call::{Body, Target};
use super::ui::collect::Collector;
use super::uploads::Uploads;
use super::{Facts, ForElection, Freshness, Gateway, Reply, Snapshot, facts, health, lenient, own_metrics, status};
use crate::cluster::{MemberId, NodeStatus, PgState, Role};
use crate::config::settings::RestApi;
use crate::ha::{Request, Response, ResponseKind};
use crate::reports::WorkerEvent;
use crate::sys::disk_probe::WAL_DISK;
use actix_web::http::{Method, header};
use actix_web::{HttpRequest, HttpResponse, web};
use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;
use std::time::Duration;
use table::Route;

/// How a response gets the server's status.
#[derive(Clone, Copy)]
struct StatusPolicy {
    freshness: Freshness,
    /// How long a query is waited for before the last status is used.
    timeout: Duration,
    /// How much longer it is waited for if there is no usable status.
    extension: Option<Duration>,
}

/// A slow response is better than a wrong one. The extension is the statement timeout of Patroni.
const HEALTH_CHECK: StatusPolicy = StatusPolicy {
    freshness: Freshness::Recent(Duration::from_millis(250)),
    timeout: Duration::from_millis(30),
    extension: Some(Duration::from_secs(2)),
};
/// A member compares WAL positions in the leader race, and waits 2 s for the response. Even on a busy host, the state
/// "unknown" must arrive within that time, because the election waits for such a member.
const MEMBER: StatusPolicy =
    StatusPolicy { freshness: Freshness::Current, timeout: Duration::from_secs(1), extension: None };
/// Margin for a gateway that exceeds its own timeout.
const GATEWAY_SLACK: Duration = Duration::from_millis(10);
/// Maximum wait for the coordinator to accept a request that needs no work.
const NOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Headers that describe the viewer for whom a member forwards an action. They can only restrict access.
const CLIENT_ADDRESS: &str = "x-patroni-client-address";
const CLIENT_CERTIFICATE: &str = "x-patroni-client-certificate";

/// State shared by all handlers.
pub struct App {
    pub gateway: Arc<dyn Gateway>,
    pub allowlist: Allowlist,
    /// Collects the data of the page at /ui.
    pub ui: Arc<Collector>,
    /// Cached response bodies.
    pub rendered: info::Rendered,
    pub join_attempts: join::Attempts,
    pub uploads: Uploads,
    /// The TLS configuration for new connections.
    pub tls: tokio::sync::watch::Receiver<super::tls::Tls>,
}

/// The context of one request.
pub struct Call<'a> {
    app: &'a App,
    request: &'a HttpRequest,
    target: Target,
    snapshot: Arc<Snapshot>,
    /// The route that is being handled. For an action of the page, that is the route which it names.
    route: Cell<Route>,
    caller: OnceCell<caller::Caller>,
    pending: RefCell<Option<caller::Pending>>,
}

/// An error reply that ends a handler early.
type Refusal = Box<Reply>;

/// A refusal in plain text.
fn refusal(code: u16, text: impl Into<String>) -> Refusal {
    Box::new(Reply { content_type: Some("text/plain"), ..Reply::text(code, text) })
}

/// Handles one request.
pub async fn serve(request: &HttpRequest, payload: web::Payload, app: web::Data<App>) -> HttpResponse {
    let started = app.gateway.clock().mono();
    let snapshot = app.gateway.snapshot();
    let call = Call {
        app: app.get_ref(),
        request,
        target: Target::new(&lenient::path(request.method().as_str(), request.uri()), request.query_string()),
        snapshot: Arc::clone(&snapshot),
        route: Route::Status.into(),
        caller: OnceCell::new(),
        pending: RefCell::default(),
    };
    let reply = call.conclude(call.dispatch(payload).await.unwrap_or_else(|refusal| *refusal));
    let seconds = app.gateway.clock().mono().since(started).as_secs_f64();
    own_metrics::request(request.method().as_str(), call.target.endpoint(), reply.code, seconds);
    let latency = seconds * 1000.0;
    let (address, code) = (call.address_text(), reply.code);
    tracing::debug!(
        "API thread: {address} - - \"{} {} {:?}\" {code} - latency: {latency:.3} ms",
        request.method(),
        request.uri(),
        request.version()
    );
    let (extra, server) = headers(&snapshot.settings.restapi);
    reply.into_response(&extra, server.as_deref())
}

/// The head of the response to a watcher.
pub fn stream_head(app: &App) -> HttpResponse {
    let (extra, server) = headers(&app.gateway.snapshot().settings.restapi);
    let reply = Reply { content_type: Some(crate::reports::bulletin::CONTENT_TYPE), ..Reply::bare(200) };
    reply.into_response(&extra, server.as_deref())
}

/// The extra headers and the `Server` header of every response with a body.
fn headers(restapi: &RestApi) -> (Vec<(String, String)>, Option<String>) {
    let mut extra = restapi.http_extra_headers.clone();
    if restapi.certfile.is_some() {
        extra.extend(restapi.https_extra_headers.clone());
    }
    let server = match restapi.server_tokens.to_ascii_lowercase().as_str() {
        "productonly" => Some("Patroni".to_owned()),
        "minimal" => Some(format!("Patroni/{}", crate::PATRONI_VERSION)),
        _ => None,
    };
    (extra.into_iter().collect(), server)
}

impl Call<'_> {
    /// Tries the named handlers, then the health checks.
    async fn dispatch(&self, payload: web::Payload) -> Result<Reply, Refusal> {
        let method = self.request.method().as_str();
        match (table::find(method, &self.target, &self.snapshot.settings), method) {
            (Some(route), _) => self.handle(route, payload).await,
            (None, "GET") => {
                let facts = self.facts(HEALTH_CHECK).await;
                Ok(Reply::json(health::code(&self.target, &facts), &status::status(&facts)))
            }
            (None, "HEAD" | "OPTIONS") => {
                let facts = self.facts(HEALTH_CHECK).await;
                Ok(Reply::bare(health::code(&self.target, &facts)))
            }
            (None, _) => Ok(Reply::unsupported(method)),
        }
    }

    async fn handle(&self, route: Route, payload: web::Payload) -> Result<Reply, Refusal> {
        self.check_addressee()?;
        self.route.set(route);
        let received_at = self.app.gateway.clock().wall();
        let reply = match route {
            Route::Ui(route) => Ok(Box::pin(ui::handle(self, route, payload)).await),
            Route::Liveness => Ok(Reply::bare(health::liveness(&self.snapshot, self.now()))),
            Route::Readiness => Ok(self.readiness().await),
            Route::Status => Ok(self.status().await),
            Route::Cluster => info::cluster(self).await,
            Route::State => info::state(self).await,
            Route::History => info::history(self).await,
            Route::Config => config::get(self).await,
            Route::Metrics => Ok(info::metrics(self, &self.facts(HEALTH_CHECK).await)),
            Route::FailsafeMembers => Ok(failsafe::get(self)),
            Route::Targets => info::targets(self).await,
            Route::Doctor => Ok(info::doctor(self).await),
            Route::Explain => Ok(info::explain(self).await),
            Route::PatchConfig => config::patch(self, payload).await,
            Route::PutConfig => config::put(self, payload).await,
            Route::Restart => restart::post(self, payload).await,
            Route::CancelRestart => restart::delete(self).await,
            Route::Switchover => switchover::post(self, payload, switchover::Action::Switchover).await,
            Route::CancelSwitchover => switchover::delete(self).await,
            Route::Failover => switchover::post(self, payload, switchover::Action::Failover).await,
            Route::Reinitialize => reinitialize::post(self, payload).await,
            Route::Reload => {
                self.authorize().await?;
                self.app.gateway.reload();
                Ok(Reply::text(202, "reload scheduled"))
            }
            Route::Wake | Route::Wakeup => {
                self.authorize().await?;
                self.wake();
                Ok(if route == Route::Wake { Reply::text(202, "cycle scheduled") } else { Reply::text(200, "OK") })
            }
            Route::Failsafe => failsafe::post(self, payload).await,
            Route::PgHba => pg_hba::get(self).await,
            Route::Sessions => sessions::get(self).await,
            Route::PausePools => pgbouncer::post(self, payload).await,
            Route::Operation => operation::get(self).await,
            Route::BeginOperation => Box::pin(operation::begin(self, payload)).await,
            Route::ContinueOperation => operation::patch(self, payload).await,
            Route::AbortOperation => operation::delete(self).await,
            Route::Join => Box::pin(join::handle(self, payload)).await,
            Route::Backups => backup::get(self).await,
            Route::Backup => Box::pin(backup::post(self, payload)).await,
            Route::CatalogArchive => operation::catalog_archive(self, payload).await,
            Route::Incidents => Ok(incidents::get(self)),
            Route::AddNotes => incidents::post(self, payload).await,
            Route::Audit => audit::get(self).await,
            Route::AddAudit => audit::post(self, payload).await,
            Route::Probe => Box::pin(switch::probe(self, payload)).await,
            // As in Patroni, this has no effect on a platform with signals.
            Route::Sigterm => {
                self.authorize().await?;
                Ok(Reply::text(202, "shutdown scheduled"))
            }
            Route::WorkerEvent => self.worker_event(payload).await,
        }?;
        ui::record_refusal(self, route, &reply);
        incidents::note_request(self, route, &reply, received_at);
        Ok(reply)
    }

    /// Handles the event of a Citus worker. It is ignored unless this member leads a Citus coordinator.
    async fn worker_event(&self, payload: web::Payload) -> Result<Reply, Refusal> {
        let body = self.authorized_json(payload, Body::Required).await?;
        match WorkerEvent::parse(&body) {
            Ok(event) => self.app.gateway.hear_worker(event).await,
            Err(key) => tracing::warn!("ignoring the event of a Citus worker: '{key}' is missing or invalid"),
        }
        Ok(Reply::text(200, "OK"))
    }

    async fn readiness(&self) -> Reply {
        let facts = self.facts(HEALTH_CHECK).await;
        match health::readiness(&self.target, &facts) {
            Ok(()) => Reply::bare(200),
            Err(reason) => {
                tracing::debug!("Readiness check failure: {reason}");
                Reply::bare(503)
            }
        }
    }

    /// Both implementations of the agent send this `User-Agent` prefix.
    fn status_policy(&self) -> StatusPolicy {
        let agent = self.request.headers().get(header::USER_AGENT);
        let is_member = agent.is_some_and(|name| name.as_bytes().starts_with(b"Patroni/"));
        if is_member { MEMBER } else { HEALTH_CHECK }
    }

    async fn status(&self) -> Reply {
        let facts = self.facts(self.status_policy()).await;
        let progress = self.app.gateway.progress();
        let for_election = Some(ForElection { ballot: self.snapshot.ballot });
        let facts = Facts { progress, guard: facts.snapshot.guard, for_election, ..facts };
        let mut status = status::status(&facts);
        if self.target.parameter("check") == Some("disk") && facts.standby().is_some() {
            let age = WAL_DISK.poll(facts.snapshot.settings.postgresql.data_dir.clone(), facts.now);
            status.disk_write_age = Some(age.map(|age| age.as_secs_f64()));
        }
        status.disk_stalled = WAL_DISK.is_stalled(facts.now).then_some(true);
        if self.header("user-agent").is_some_and(|agent| agent.starts_with("Patroni/") && agent.contains(" Python/")) {
            status::for_python_member(&mut status);
        }
        Reply::json(200, &status)
    }

    fn now(&self) -> crate::types::Mono {
        self.app.gateway.clock().mono()
    }

    /// The agent's state, including the server's status if it responds in time.
    async fn facts(&self, policy: StatusPolicy) -> Facts {
        let gateway = &self.app.gateway;
        let status =
            if facts::may_respond(self.snapshot.server.state) { self.server_status(policy).await } else { None };
        // Take a new snapshot, because the lease may have expired during the wait.
        Facts::new(gateway.snapshot(), status, gateway.clock().mono())
    }

    async fn server_status(&self, policy: StatusPolicy) -> Option<Arc<NodeStatus>> {
        let ask = async |time_limit| {
            let response = self.app.gateway.live_status(policy.freshness, time_limit);
            tokio::time::timeout(time_limit + GATEWAY_SLACK, response).await.unwrap_or_default()
        };
        let (server, asked) = (&self.snapshot.server, self.now());
        let status = ask(policy.timeout).await;
        let is_late = self.now().since(asked) >= policy.timeout;
        let is_unusable = match &status {
            Some(status) => is_late && status.in_recovery && matches!(server.role, Role::Promoted | Role::Primary),
            // A server that is starting refuses the connection at once, and would do so again.
            None => is_late || server.state == PgState::Running,
        };
        match policy.extension.filter(|_| is_unusable) {
            Some(extension) => ask(extension).await,
            None => status,
        }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.request.headers().get(name)?.to_str().ok()
    }

    /// The address of a dead member can have passed to this one. A GET is never refused, because its caller must be able
    /// to find a primary under any name.
    fn check_addressee(&self) -> Result<(), Refusal> {
        if self.request.method() == Method::GET {
            return Ok(());
        }
        let settings = &self.snapshot.settings;
        let own = MemberId::new(&settings.name, Some(&settings.scope));
        let meant = MemberId::of_request(|name| self.header(name));
        if meant.contradicts(&own) {
            return Err(refusal(421, format!("this request is for {meant}, but its address now belongs to {own}")));
        }
        Ok(())
    }

    /// Sends a request to the coordinator.
    async fn ask(&self, request: Request, time_limit: Duration) -> Result<Response, Refusal> {
        let response = tokio::time::timeout(time_limit, self.app.gateway.request(request)).await;
        response
            .map_err(|_| Box::new(Reply::text(503, "the HA loop did not respond in time; see the log of this agent")))
    }

    /// Wakes the coordinator without waiting for it.
    fn wake(&self) {
        let gateway = Arc::clone(&self.app.gateway);
        actix_web::rt::spawn(async move {
            if tokio::time::timeout(NOTE_TIMEOUT, gateway.request(Request::Wake)).await.is_err() {
                tracing::warn!("the HA loop could not be woken within {} s", NOTE_TIMEOUT.as_secs());
            }
        });
    }

    fn address_text(&self) -> String {
        self.request.peer_addr().map_or_else(|| "-".to_owned(), |a| a.ip().to_string())
    }
}

/// Converts the coordinator's response to an HTTP reply.
fn reply_of(response: Response) -> Reply {
    let code = match response.kind {
        ResponseKind::Done => 200,
        ResponseKind::Scheduled => 202,
        ResponseKind::NotFound => 404,
        ResponseKind::Conflict => 409,
        ResponseKind::NotDone => 503,
    };
    Reply::text(code, response.text)
}
