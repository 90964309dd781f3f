//! Sends requests, with endpoint rotation, retries and deadlines.

use super::request::Request;
use super::response::{Event, Node, Refusal, code};
use crate::clock::Clock;
use crate::dcs::etcd3::Discovery;
use crate::dcs::etcd3::EtcdSettings;
use crate::dcs::failover::{Attempts, Effect, Next, Retries, Rotation, TermGuard};
use crate::dcs::{DcsError, ServerCluster, ServerClusters, StoreServer};
use crate::net::pool::{HttpPool, NoResponse};
use crate::net::{Names, TlsError};
use crate::types::Mono;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Method;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const BODY_LIMIT: usize = 8 * 1024 * 1024;
/// How often etcd's member list is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between tests of new credentials grows from the first value to the last.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Response {
    pub node: Result<Node, Refusal>,
    /// etcd's index.
    pub index: u64,
    /// The time before the successful attempt was sent.
    pub sent: Mono,
    /// An earlier attempt of this call got no response and may have been applied.
    pub perhaps_done_before: bool,
}

/// Why one attempt failed.
enum Failure {
    /// Certainly not applied. Another server may succeed.
    NotDone(String),
    /// Possibly applied.
    Lost(String),
    /// Certainly not applied. Retrying does not help.
    Refused(String),
}

/// Credentials and TLS settings.
pub(super) struct Access {
    pool: HttpPool,
    names: Names,
}

impl Access {
    /// Reads the TLS files, so that invalid ones are reported immediately.
    pub(super) fn new(settings: &EtcdSettings, names: Names) -> Result<Self, TlsError> {
        let tls = settings.tls().map(|files| files.load()).transpose()?;
        let login = settings.authentication.as_ref().map(|a| (a.username.as_str(), a.password.reveal()));
        Ok(Self { pool: HttpPool::new(names.clone(), tls.as_ref(), login)?, names })
    }
}

pub(super) struct Caller {
    access: Mutex<Arc<Access>>,
    /// Counts changes of the settings. A change cancels the testing of the previous credentials.
    adoptions: Mutex<u64>,
    clock: Clock,
    rotation: Mutex<Rotation>,
    guard: Mutex<TermGuard>,
    discovery: Option<Discovery>,
    /// False if the endpoints are proxies.
    asks_members: bool,
    looked_around: Mutex<Option<Mono>>,
    /// When the current endpoint last responded.
    last_response: Mutex<Mono>,
    /// Notified when an endpoint is abandoned.
    pub left: Notify,
}

impl Caller {
    pub(super) fn new(
        access: Access,
        clock: Clock,
        rotation: Rotation,
        discovery: Option<Discovery>,
        asks_members: bool,
    ) -> Self {
        Self {
            access: Mutex::new(Arc::new(access)),
            adoptions: Mutex::default(),
            clock,
            rotation: Mutex::new(rotation),
            guard: Mutex::default(),
            discovery,
            asks_members,
            looked_around: Mutex::default(),
            last_response: Mutex::default(),
            left: Notify::new(),
        }
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(super) fn rotation(&self) -> MutexGuard<'_, Rotation> {
        self.rotation.lock()
    }

    pub(super) fn last_response(&self) -> Mono {
        *self.last_response.lock()
    }

    fn note_response(&self) {
        *self.last_response.lock() = self.clock.mono();
    }

    /// Tries the endpoints in turn until one responds or the timeout is spent.
    pub(super) async fn call(
        &self,
        effect: Effect,
        retries: Retries,
        time_limit: Duration,
        request: &Request,
    ) -> Result<Response, DcsError> {
        let begun = self.clock.mono();
        self.discover(true, time_limit / 2).await;
        let time_limit = time_limit.saturating_sub(self.clock.mono().since(begun));
        let mut attempts = Attempts::new(self.clock.mono(), time_limit, self.rotation().len(), retries);
        let (mut lost, mut first_failed, mut last) = (false, None, "no time left".to_owned());
        let bad_end = |lost: bool, text: String, surely: fn(String) -> DcsError| {
            if lost && effect == Effect::Write { DcsError::Unknown(text) } else { surely(text) }
        };
        loop {
            let time = match attempts.next(self.clock.mono()) {
                Next::GiveUp => {
                    let text = format!("Etcd is not responding properly: {last}");
                    return Err(bad_end(lost, text, DcsError::Unreachable));
                }
                Next::Pause(time) => {
                    let left = attempts.remaining(self.clock.mono());
                    tokio::join!(sleep(time), self.discover(false, left / 2));
                    continue;
                }
                Next::Try(time) => time,
            };
            let Some(endpoint) = self.rotation().current().map(str::to_owned) else {
                return Err(DcsError::Unreachable("etcd: no host is known".to_owned()));
            };
            let access = Arc::clone(&self.access.lock());
            let failure = match self.one_try(&access, &endpoint, time, effect, request).await {
                Ok(response) => {
                    if first_failed.is_some_and(|failed| failed != endpoint) {
                        tracing::info!("Selected new etcd server {endpoint}");
                    }
                    return Ok(Response { perhaps_done_before: lost, ..response });
                }
                Err(Failure::Refused(text)) => return Err(bad_end(lost, text, DcsError::Refused)),
                Err(Failure::NotDone(text)) => text,
                Err(Failure::Lost(text)) => {
                    lost = true;
                    text
                }
            };
            // Log only the first failure as an error, because many follow while etcd is down.
            if first_failed.is_none() {
                tracing::error!("Request to server {endpoint} failed: {failure}");
            } else {
                tracing::debug!("Request to server {endpoint} failed: {failure}");
            }
            last = format!("{endpoint}: {failure}");
            self.leave(&endpoint);
            first_failed.get_or_insert(endpoint);
        }
    }

    async fn one_try(
        &self,
        access: &Access,
        endpoint: &str,
        time: Duration,
        effect: Effect,
        request: &Request,
    ) -> Result<Response, Failure> {
        let sent = self.clock.mono();
        let exchange = async {
            let response = self.open(access, endpoint, request).await?;
            let headers = response.headers().clone();
            let body = Limited::new(response.into_body(), BODY_LIMIT).collect().await;
            let body = body.map_err(|error| Failure::Lost(error.to_string()))?.to_bytes();
            Ok((headers, body))
        };
        let exchange = timeout(time, exchange).await;
        let (headers, body) = exchange.map_err(|_| Failure::Lost("timed out".to_owned()))??;
        self.note_response();
        let node = read(&body)?;
        self.check_term(&headers, effect)?;
        Ok(Response { node, index: index(&headers), sent, perhaps_done_before: false })
    }

    /// Sends the request without reading the response body.
    async fn open(
        &self,
        access: &Access,
        endpoint: &str,
        request: &Request,
    ) -> Result<hyper::Response<Incoming>, Failure> {
        let (url, body) = request.url_and_body(endpoint);
        self.exchange(access, request.method(), &url, body).await
    }

    async fn exchange(
        &self,
        access: &Access,
        method: &Method,
        url: &str,
        body: String,
    ) -> Result<hyper::Response<Incoming>, Failure> {
        let message = hyper::Request::builder()
            .method(method)
            .uri(url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| Failure::Refused(format!("{url}: {error}")))?;
        access.pool.send(message).await.map_err(|error| match error {
            NoResponse::NotSent(text) => Failure::NotDone(text),
            NoResponse::Lost(text) => Failure::Lost(text),
        })
    }

    /// Opens a stream of changes.
    pub(super) async fn watch(&self, endpoint: &str, request: &Request) -> Result<hyper::Response<Incoming>, String> {
        let access = Arc::clone(&self.access.lock());
        match self.open(&access, endpoint, request).await {
            Ok(response) => {
                self.note_response();
                Ok(response)
            }
            Err(Failure::NotDone(text) | Failure::Lost(text) | Failure::Refused(text)) => Err(text),
        }
    }

    /// Records that the watch received data.
    pub(super) fn note_watch_event(&self) {
        self.note_response();
    }

    /// Abandons a failed endpoint and moves on to the next one.
    pub(super) fn leave(&self, endpoint: &str) {
        self.access.lock().names.doubt();
        self.rotation().failed(endpoint);
        self.left.notify_waiters();
    }

    /// Rejects reads from a stale server. Writes are accepted, because they needed a majority.
    fn check_term(&self, headers: &HeaderMap, effect: Effect) -> Result<(), Failure> {
        let cluster = cluster_id(headers);
        let term = number(headers, "x-raft-term");
        let Some(cluster) = cluster.filter(|_| term > 0) else { return Ok(()) };
        if self.guard.lock().accept(cluster, term, self.clock.mono()) || effect == Effect::Write {
            return Ok(());
        }
        Err(Failure::NotDone(format!("this Etcd node is stale: raft term {term}")))
    }

    /// Looks up SRV records if they are configured, and none were found yet or the known endpoints are not `enough`.
    async fn discover(&self, enough: bool, time_limit: Duration) {
        if let Some(discovery) = &self.discovery {
            discovery.refresh(&self.rotation, &self.clock, enough, time_limit).await;
        }
    }

    /// Refreshes etcd's member list in the background when that is due.
    pub(super) fn refresh_endpoints(self: &Arc<Self>) {
        let now = self.clock.mono();
        let mut looked = self.looked_around.lock();
        if !self.asks_members || looked.is_some_and(|at| now.since(at) < REFRESH_INTERVAL) {
            return;
        }
        *looked = Some(now);
        let caller = Arc::clone(self);
        tokio::spawn(async move {
            let Some(endpoint) = caller.rotation().current().map(str::to_owned) else { return };
            let Some(members) = caller.text(&endpoint, "/v2/machines", LOOK_TIMEOUT).await else {
                return tracing::debug!("{endpoint} did not return the etcd member list");
            };
            let https = endpoint.starts_with("https://");
            let urls = members.split(',').map(|url| url.trim().trim_end_matches('/'));
            let fitting = urls.filter(|url| !url.is_empty() && url.starts_with("https://") == https);
            caller.rotation().discovered(fitting.map(str::to_owned).collect());
        });
    }

    /// The body of a successful GET of this path.
    pub(super) async fn text(&self, endpoint: &str, path: &str, time_limit: Duration) -> Option<String> {
        let access = Arc::clone(&self.access.lock());
        let url = format!("{endpoint}{path}");
        let asking = async {
            let response = self.exchange(&access, &Method::GET, &url, String::new()).await.ok()?;
            let is_good = response.status().is_success();
            let body = Limited::new(response.into_body(), BODY_LIMIT).collect().await.ok()?.to_bytes();
            is_good.then(|| String::from_utf8_lossy(&body).into_owned())
        };
        let text = timeout(time_limit, asking).await.ok()??;
        self.note_response();
        Some(text)
    }

    /// Queries the version of the current server. Returns `None` if the request fails.
    pub(super) async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        let endpoint = self.rotation().current().map(str::to_owned)?;
        let version: Value = serde_json::from_str(&self.text(&endpoint, "/version", time_limit).await?).ok()?;
        let name = format!("etcd {}", version.get("etcdserver")?.as_str()?);
        Some(StoreServer { name, fault: None })
    }

    /// Sends `request` to all configured servers, and returns their cluster IDs.
    pub(super) async fn server_clusters(&self, request: &Request, time_limit: Duration) -> ServerClusters {
        let access = &Arc::clone(&self.access.lock());
        let endpoints = self.rotation().configured();
        let identify = |endpoint: String| async move {
            let response = timeout(time_limit, self.open(access, &endpoint, request)).await.ok()?.ok()?;
            Some(ServerCluster { endpoint, id: cluster_id(response.headers())?, is_duplicate: false })
        };
        ServerClusters(join_all(endpoints.into_iter().map(identify)).await.into_iter().flatten().collect())
    }

    /// Switches to the credentials and certificate files of these settings as soon as `trial` succeeds with them.
    /// Returns when they are in use or have been superseded.
    pub(super) async fn adopt(&self, etcd: EtcdSettings, trial: &Request) {
        let turn = {
            let mut adoptions = self.adoptions.lock();
            *adoptions += 1;
            *adoptions
        };
        let names = self.access.lock().names.clone();
        // The disk may hang.
        let access = match tokio::task::spawn_blocking(move || Access::new(&etcd, names)).await {
            Ok(Ok(access)) => Arc::new(access),
            Ok(Err(error)) => {
                return tracing::error!("Keeping the old Etcd settings, because the new ones are invalid: {error}");
            }
            Err(error) => return tracing::error!("Keeping the old Etcd settings: {error}"),
        };
        let mut pause = FIRST_PAUSE;
        while *self.adoptions.lock() == turn {
            let endpoint = self.rotation().current().map(str::to_owned).unwrap_or_default();
            let failure = match self.one_try(&access, &endpoint, LOOK_TIMEOUT, Effect::Read, trial).await {
                Ok(_) => {
                    *self.access.lock() = access;
                    return;
                }
                Err(Failure::NotDone(text) | Failure::Lost(text) | Failure::Refused(text)) => text,
            };
            tracing::error!(
                "Etcd at {endpoint} did not accept the new credentials or certificates; keeping the old ones: {failure}; \
                 retrying in {} s",
                pause.as_secs()
            );
            sleep(pause).await;
            pause = (pause * 2).min(LAST_PAUSE);
        }
    }
}

/// Parses a response body.
fn read(body: &[u8]) -> Result<Result<Node, Refusal>, Failure> {
    if let Ok(refusal) = serde_json::from_slice::<Refusal>(body) {
        return match refusal.code {
            code::UNAUTHORIZED => Err(Failure::Refused(refusal.to_string())),
            code::RAFT_INTERNAL | code::LEADER_ELECT => Err(Failure::Lost(refusal.to_string())),
            _ => Ok(Err(refusal)),
        };
    }
    match serde_json::from_slice::<Event>(body) {
        Ok(event) => Ok(Ok(event.node)),
        // The response comes from a proxy, or from an etcd without the v2 API.
        Err(_) => {
            let text: String = String::from_utf8_lossy(body).trim().chars().take(200).collect();
            let advice = "; if this etcd lacks the v2 API, as 3.6 does, use the section etcd3 instead of etcd";
            let is_not_found = text.starts_with("404 ") || text.contains("Not Found");
            Err(Failure::Lost(format!("unexpected response '{text}'{}", if is_not_found { advice } else { "" })))
        }
    }
}

/// etcd's index at the time of the response.
pub(super) fn index(headers: &HeaderMap) -> u64 {
    number(headers, "x-etcd-index")
}

fn cluster_id(headers: &HeaderMap) -> Option<u64> {
    headers.get("x-etcd-cluster-id").and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok())
}

fn number(headers: &HeaderMap, name: &str) -> u64 {
    headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconclusive_errors_count_as_lost() {
        let response = |code: u32| read(format!(r#"{{"errorCode":{code},"message":"m","cause":"c"}}"#).as_bytes());
        assert!(matches!(response(300), Err(Failure::Lost(_))) && matches!(response(301), Err(Failure::Lost(_))));
        assert!(matches!(response(110), Err(Failure::Refused(_))) && matches!(response(100), Ok(Err(_))));
        assert!(matches!(read(b"404 page not found\n"), Err(Failure::Lost(text)) if text.contains("etcd3")));
    }
}
