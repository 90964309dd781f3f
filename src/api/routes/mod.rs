//! From a request to its handler. Handlers stand in one file a group.

mod config;
mod failsafe;
mod info;
mod pgbouncer;
mod reinitialize;
mod restart;
mod switchover;
mod table;
mod ui;

pub use table::ROUTES;

#[cfg(test)]
mod bodies_tests;

/// Readers of bodies: pure, all that happens before a handler asks anybody.
pub mod bodies {
    pub use super::reinitialize::reinitialization;
    pub use super::restart::restart;
    pub use super::switchover::{Action, Wish};
}

use super::access::{self, Client};
use super::allowlist::Allowlist;
use super::allowlist::MembersCount;
use super::call::{self, Body, Target};
use super::tls::Secured;
use super::ui::collect::Collector;
use super::{Facts, Gateway, Reply, Snapshot, facts, health, own_metrics, status};
use crate::cluster::WorkerEvent;
use crate::config::settings::RestApi;
use crate::ha::{Answer, AnswerKind, Request};
use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, web};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;
use table::Route;

/// A server's answer that is younger than this is not asked for again.
const STATUS_AGE: Duration = Duration::from_millis(250);
/// How long a request waits for the server: its answer must not depend on a frozen PostgreSQL.
const TIMEOUT: Duration = Duration::from_millis(30);
/// How long a member waits for the status: it compares positions in the leader race, and has 2 s for that.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);
/// The gateway keeps to its patience; this is for one that does not.
const GATEWAY_SLACK: Duration = Duration::from_millis(10);
/// How long the coordinator may take to note a request that needs no work.
const NOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Headers that describe the viewer for whom a member forwards an action. They can only restrict access.
const CLIENT_ADDRESS: &str = "x-patroni-client-address";
const CLIENT_CERTIFICATE: &str = "x-patroni-client-certificate";

/// What handlers share.
pub struct App {
    /// The agent.
    pub gateway: Arc<dyn Gateway>,
    /// Memory of the allow-list.
    pub allowlist: Allowlist,
    /// The data of the page.
    pub ui: Arc<Collector>,
    /// Bodies that many requests share.
    pub rendered: info::Rendered,
}

/// What one handler works with.
pub struct Call<'a> {
    app: &'a App,
    request: &'a HttpRequest,
    target: Target,
    snapshot: Arc<Snapshot>,
}

/// How a handler ends early: with the reply that explains why.
type Refusal = Box<Reply>;

/// Answers one request.
pub async fn serve(request: &HttpRequest, payload: web::Payload, app: web::Data<App>) -> HttpResponse {
    let started = app.gateway.clock().mono();
    let snapshot = app.gateway.snapshot();
    let call = Call {
        app: app.get_ref(),
        request,
        target: Target::new(request.uri().path(), request.query_string()),
        snapshot: Arc::clone(&snapshot),
    };
    let reply = call.dispatch(payload).await.unwrap_or_else(|refusal| *refusal);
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

/// Headers of every full answer (API-46, API-47).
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
    /// Named handlers, then health checks (API-37 to API-40).
    async fn dispatch(&self, payload: web::Payload) -> Result<Reply, Refusal> {
        let method = self.request.method().as_str();
        match (table::find(method, &self.target, self.snapshot.settings.restapi.ui), method) {
            (Some(route), _) => self.handle(route, payload).await,
            (None, "GET") => {
                let facts = self.facts(TIMEOUT).await;
                Ok(Reply::json(health::code(&self.target, &facts), &status::status(&facts)))
            }
            (None, "HEAD" | "OPTIONS") => {
                let facts = self.facts(TIMEOUT).await;
                Ok(Reply::bare(health::code(&self.target, &facts)))
            }
            (None, _) => Ok(Reply::unsupported(method)),
        }
    }

    async fn handle(&self, route: Route, payload: web::Payload) -> Result<Reply, Refusal> {
        let reply = match route {
            Route::Ui(route) => Ok(Box::pin(ui::handle(self, route, payload)).await),
            Route::Liveness => Ok(Reply::bare(health::liveness(&self.snapshot, self.now()))),
            Route::Readiness => Ok(self.readiness().await),
            Route::Status => {
                let facts = self.facts(self.status_patience()).await;
                let progress = self.app.gateway.progress();
                let (guard, newest_timeline) = (facts.snapshot.guard, facts.newest_on_disk());
                let timeline_start = facts.status.as_ref().and_then(|status| status.timeline_start);
                let facts = Facts { progress, guard, newest_timeline, timeline_start, ..facts };
                Ok(Reply::json(200, &status::status(&facts)))
            }
            Route::Cluster => info::cluster(self).await,
            Route::History => info::history(self).await,
            Route::Config => config::get(self).await,
            Route::Metrics => Ok(info::metrics(self, &self.facts(TIMEOUT).await)),
            Route::FailsafeMembers => Ok(failsafe::get(self)),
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
                self.authorize(MembersCount::AsConfigured).await?;
                self.app.gateway.reload();
                Ok(Reply::text(202, "reload scheduled"))
            }
            Route::Failsafe => failsafe::post(self, payload).await,
            Route::PausePools => pgbouncer::post(self, payload).await,
            // Stops nothing where there are signals (API-36).
            Route::Sigterm => {
                self.authorize(MembersCount::AsConfigured).await?;
                Ok(Reply::text(202, "shutdown scheduled"))
            }
            Route::WorkerEvent => {
                self.authorize(MembersCount::AsConfigured).await?;
                self.worker_event(payload).await
            }
        }?;
        ui::record_refusal(self, route, &reply);
        Ok(reply)
    }

    /// Events of Citus workers: nobody listens unless this member coordinates such a cluster (API-35, CIT-07).
    async fn worker_event(&self, payload: web::Payload) -> Result<Reply, Refusal> {
        let body = self.json(payload, Body::Required).await?;
        match WorkerEvent::parse(&body) {
            Ok(event) => self.app.gateway.hear_worker(event).await,
            Err(key) => tracing::warn!("event of a Citus worker passed over: '{key}' is missing or cannot be used"),
        }
        Ok(Reply::text(200, "OK"))
    }

    async fn readiness(&self) -> Reply {
        let facts = self.facts(TIMEOUT).await;
        match health::readiness(&self.target, &facts) {
            Ok(()) => Reply::bare(200),
            Err(reason) => {
                tracing::debug!("Readiness check failure: {reason}");
                Reply::bare(503)
            }
        }
    }

    /// Agents of either implementation name themselves so.
    fn status_patience(&self) -> Duration {
        let agent = self.request.headers().get(header::USER_AGENT);
        let is_member = agent.is_some_and(|name| name.as_bytes().starts_with(b"Patroni/"));
        if is_member { MEMBER_TIMEOUT } else { TIMEOUT }
    }

    fn now(&self) -> crate::types::Mono {
        self.app.gateway.clock().mono()
    }

    /// The agent's state, with an answer of the server if it gives one in time.
    async fn facts(&self, patience: Duration) -> Facts {
        let gateway = &self.app.gateway;
        let server = &self.snapshot.server;
        let status = if facts::may_answer(server.state) {
            let patience = facts::status_patience(patience, server.state, self.now().since(server.state_since));
            let answer = gateway.live_status(STATUS_AGE, patience);
            tokio::time::timeout(patience + GATEWAY_SLACK, answer).await.unwrap_or_default()
        } else {
            None
        };
        // The lease may have ended while we waited.
        Facts::new(gateway.snapshot(), status, gateway.clock().mono())
    }

    async fn json(&self, payload: web::Payload, body: Body) -> Result<Map<String, Value>, Refusal> {
        call::read_json(self.request, payload, body).await
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.request.headers().get(name)?.to_str().ok()
    }

    fn client(&self) -> Client {
        let authorization = self.request.headers().get(header::AUTHORIZATION);
        Client {
            address: self.request.peer_addr().map(|a| a.ip()),
            certificate: self.request.conn_data::<Secured>().is_some_and(|s| s.certificate),
            authorization: authorization.map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned()),
        }
    }

    async fn authorize(&self, members: MembersCount) -> Result<(), Refusal> {
        let client = self.client();
        access::check(&client, &self.app.allowlist, &self.snapshot, members).await?;
        let Some(address) = self.header(CLIENT_ADDRESS) else { return Ok(()) };
        let certificate = self.header(CLIENT_CERTIFICATE) == Some("true");
        let viewer = Client { address: address.parse().ok(), certificate, ..client };
        access::check(&viewer, &self.app.allowlist, &self.snapshot, members).await
    }

    /// Hands a request to the coordinator.
    async fn ask(&self, request: Request, patience: Duration) -> Result<Answer, Refusal> {
        let answer = tokio::time::timeout(patience, self.app.gateway.request(request)).await;
        answer.map_err(|_| Box::new(Reply::text(503, "no answer from the HA loop in time, see the log of this agent")))
    }

    /// Tells the coordinator to look now; nobody waits for it.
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

/// The reply that an answer of the coordinator makes.
fn reply_of(answer: Answer) -> Reply {
    let code = match answer.kind {
        AnswerKind::Done => 200,
        AnswerKind::Scheduled => 202,
        AnswerKind::NotFound => 404,
        AnswerKind::Conflict => 409,
        AnswerKind::NotDone => 503,
    };
    Reply::text(code, answer.text)
}
