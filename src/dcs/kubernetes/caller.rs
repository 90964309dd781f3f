//! Sends requests to the API, with retries and deadlines.

use super::access::Access;
use super::exchange::{Failure, Request, Response, UNAVAILABLE, is_server_trouble, of_error, refusal, retry_after};
use super::objects::{List, Object};
use super::options::Options;
use crate::clock::Clock;
use crate::dcs::DcsError;
use crate::dcs::failover::{Attempts, Effect, Next, Retries, Rotation};
use crate::net::full_text;
use crate::types::Mono;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, Limited};
use hyper::Method;
use kube::client::Body;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The maximum response size. Annotations are limited to 256 KiB per object, and 2,000 pods fit.
pub(super) const BODY_LIMIT: usize = 64 * 1024 * 1024;
/// How often the list of API servers is refreshed, and the credentials are reread after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between tests of new settings grows from the first value to the last.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(60);
/// The end of a timeout is reserved for a last attempt regardless of `Retry-After`, because a renewal may depend on it.
const LAST_TRY: Duration = Duration::from_secs(1);
/// Limits `Retry-After` for watches, because a member cannot run a cycle without them.
const MAX_WATCH_WAIT: Duration = Duration::from_secs(2);
/// The Endpoints that list the API servers.
const API_SERVERS: &str = "/api/v1/namespaces/default/endpoints/kubernetes";

/// The `Retry-After` deadlines of one call, by server.
struct Waits {
    last_try: Mono,
    deadline: Mono,
    until: Mutex<HashMap<String, Mono>>,
}

impl Waits {
    fn new(now: Mono, time_limit: Duration) -> Self {
        let deadline = now + time_limit;
        Self { last_try: deadline - LAST_TRY.min(time_limit / 2), deadline, until: Mutex::default() }
    }

    fn note(&self, server: &str, now: Mono, wait: Duration) {
        let limit = if now < self.last_try { self.last_try } else { self.deadline };
        self.until.lock().insert(server.to_owned(), (now + wait).min(limit));
    }

    /// Like [`Attempts::next`], but pauses first if the server sent `Retry-After`.
    fn next(&self, attempts: &mut Attempts, server: Option<&str>, now: Mono) -> Next {
        let until = server.and_then(|server| self.until.lock().get(server).copied());
        match until.filter(|until| *until > now && matches!(attempts.clone().next(now), Next::Try(_))) {
            Some(until) => Next::Pause(until.since(now)),
            None => attempts.next(now),
        }
    }
}

pub(super) struct Caller {
    clock: Clock,
    options: Mutex<Arc<Options>>,
    access: Mutex<Option<Arc<Access>>>,
    /// Lets only one task read the files.
    reading: tokio::sync::Mutex<()>,
    /// Counts changes of the settings. A change cancels the testing of the previous ones.
    adoptions: Mutex<u64>,
    rotation: Mutex<Rotation>,
    /// The time and result of the last API server discovery.
    looked_around: Mutex<(Option<Mono>, Vec<String>)>,
    /// When the credential and certificate files were last read.
    read_at: Mutex<Mono>,
}

impl Caller {
    pub(super) fn new(options: Options, clock: Clock) -> Self {
        Self {
            read_at: Mutex::new(clock.mono()),
            clock,
            options: Mutex::new(Arc::new(options)),
            access: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            adoptions: Mutex::default(),
            rotation: Mutex::new(Rotation::new(Vec::new(), 0)),
            looked_around: Mutex::default(),
        }
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(super) fn options(&self) -> Arc<Options> {
        Arc::clone(&self.options.lock())
    }

    /// Sends a request until it gets a response or the timeout is spent. The status codes in `also_again` are retried
    /// too. Each attempt builds its own request, because a renewal contains the current time.
    ///
    /// An attempt that has used up its share of the timeout stays open alongside the next one, and the first response is
    /// used. A slow server therefore gets the entire timeout, and an unreachable one costs only a share.
    pub(super) async fn ask(
        &self,
        effect: Effect,
        retries: Retries,
        time_limit: Duration,
        also_again: &[u16],
        request: &(dyn Fn() -> Request + Send + Sync),
    ) -> Result<Response, DcsError> {
        let mut attempts = Attempts::new(self.clock.mono(), time_limit, self.rotation.lock().len(), retries);
        let (mut lost, mut is_first, mut last) = (false, true, "no time left".to_owned());
        let bad_end = |lost: bool, text: String, surely: fn(String) -> DcsError| {
            if lost && effect == Effect::Write { DcsError::Unknown(text) } else { surely(text) }
        };
        let waits = Waits::new(self.clock.mono(), time_limit);
        let mut open = FuturesUnordered::new();
        loop {
            let now = self.clock.mono();
            let server = self.rotation.lock().current().map(str::to_owned);
            let (wait, asked) = match waits.next(&mut attempts, server.as_deref(), now) {
                Next::GiveUp if open.is_empty() => {
                    let text = format!("{UNAVAILABLE}{last}");
                    return Err(bad_end(lost, text, DcsError::Unreachable));
                }
                // The open attempts time out with the timeout.
                Next::GiveUp => (time_limit, None),
                Next::Pause(time) => (time, None),
                Next::Try(share) => {
                    open.push(self.one_try(attempts.remaining(now), also_again, request(), &waits));
                    (share, server)
                }
            };
            let end = tokio::select! {
                biased;
                Some(end) = open.next() => end,
                () = sleep(wait) => {
                    if let Some(server) = asked {
                        self.leave(&server);
                    }
                    continue;
                }
            };
            let unanswered = lost || !open.is_empty();
            last = match end {
                Ok(response) => return Ok(Response { perhaps_done_before: unanswered, ..response }),
                Err(Failure::Refused(text)) => return Err(bad_end(unanswered, text, DcsError::Refused)),
                Err(Failure::NotDone(text)) => text,
                Err(Failure::Lost(text)) => {
                    lost = true;
                    text
                }
            };
            // Log only the first failure as an error, because many follow while the server is down.
            if is_first {
                tracing::error!("Request to the Kubernetes API failed: {last}");
            } else {
                tracing::debug!("Request to the Kubernetes API failed: {last}");
            }
            is_first = false;
        }
    }

    /// Sends a request to the current server, and stores its URL in `server`.
    pub(super) async fn send(&self, request: &Request, server: &mut String) -> Result<hyper::Response<Body>, Failure> {
        let access = self.access().await.map_err(Failure::NotDone)?;
        *server = self.server(&access);
        let client = access.client(server).map_err(Failure::NotDone)?;
        client.send(request.message(&access).map_err(Failure::Refused)?).await.map_err(|error| of_error(&error))
    }

    async fn one_try(
        &self,
        time: Duration,
        also_again: &[u16],
        request: Request,
        waits: &Waits,
    ) -> Result<Response, Failure> {
        let sent = self.clock.mono();
        let mut server = String::new();
        let exchange = async {
            let response = self.send(&request, &mut server).await?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, BODY_LIMIT).collect().await;
            Ok((head, body.map_err(|error| Failure::Lost(error.to_string()))?.to_bytes()))
        };
        let exchange = timeout(time, exchange).await.unwrap_or_else(|_| Err(Failure::Lost("timed out".to_owned())));
        let (head, body) = exchange.inspect_err(|failure| {
            if !matches!(failure, Failure::Refused(_)) {
                self.leave(&server);
            }
        })?;
        let code = head.status.as_u16();
        let is_done = head.status.is_success();
        let wait = retry_after(&head.headers).filter(|_| !is_done);
        if let Some(wait) = wait {
            waits.note(&server, self.clock.mono(), wait);
        }
        let is_trouble = is_server_trouble(code) || wait.is_some();
        if is_trouble {
            self.leave(&server);
        }
        if !is_done && (is_trouble || self.options().retried_codes.contains(&code) || also_again.contains(&code)) {
            let text = refusal(code, &body);
            // A denied or rate-limited request was not applied. After a server or gateway error, it may have been.
            return Err(if matches!(code, 403 | 429) { Failure::NotDone(text) } else { Failure::Lost(text) });
        }
        match code {
            // The namespace does not exist.
            404 if request.method == Method::POST => {
                return Err(Failure::Refused(format!("Kubernetes API: {}", refusal(code, &body))));
            }
            404 | 409 => {}
            _ if is_done => {}
            _ => return Err(Failure::Refused(format!("Kubernetes API: {}", refusal(code, &body)))),
        }
        Ok(Response { code, body, sent, perhaps_done_before: false })
    }

    /// Returns the credentials, reading their files on first use.
    async fn access(&self) -> Result<Arc<Access>, String> {
        let present = || self.access.lock().clone();
        if let Some(access) = present() {
            return Ok(access);
        }
        let _reader = self.reading.lock().await;
        if let Some(access) = present() {
            return Ok(access);
        }
        let access = read_access(self.options(), self.clock.clone()).await?;
        self.use_access(&access);
        Ok(access)
    }

    fn use_access(&self, access: &Arc<Access>) {
        *self.rotation.lock() = Rotation::new(vec![access.server()], 0);
        *self.looked_around.lock() = (None, Vec::new());
        *self.read_at.lock() = self.clock.mono();
        *self.access.lock() = Some(Arc::clone(access));
    }

    fn server(&self, access: &Access) -> String {
        self.rotation.lock().current().map_or_else(|| access.server(), str::to_owned)
    }

    /// Abandons a failed server and moves on to the next one, if any.
    fn leave(&self, server: &str) {
        self.rotation.lock().failed(server);
        if let Some(access) = self.access.lock().as_ref() {
            access.doubt();
        }
    }

    /// Call after a failure: rereads the credential and certificate files, at most once per [`REFRESH_INTERVAL`].
    pub(super) fn renew_access(self: &Arc<Self>, trial: &str) {
        let is_old = self.clock.mono().since(*self.read_at.lock()) > REFRESH_INTERVAL;
        if !is_old || self.access.lock().is_none() {
            return;
        }
        *self.read_at.lock() = self.clock.mono();
        let (caller, trial) = (Arc::clone(self), trial.to_owned());
        tokio::spawn(async move {
            match caller.try_access(&caller.options(), &trial).await {
                Ok(access) => caller.use_access(&access),
                Err(error) => tracing::debug!("Kubernetes API: {error}"),
            }
        });
    }

    /// Switches to these options, rereading their files, as soon as a GET of `trial` succeeds with them. The old ones
    /// are used until then.
    pub(super) fn adopt(self: &Arc<Self>, options: Options, trial: &str) {
        let turn = {
            let mut adoptions = self.adoptions.lock();
            *adoptions += 1;
            *adoptions
        };
        let (caller, trial, options) = (Arc::clone(self), trial.to_owned(), Arc::new(options));
        tokio::spawn(async move {
            let mut pause = FIRST_PAUSE;
            while *caller.adoptions.lock() == turn {
                let error = match caller.try_access(&options, &trial).await {
                    Ok(access) => {
                        *caller.options.lock() = options;
                        return caller.use_access(&access);
                    }
                    Err(error) => error,
                };
                let seconds = pause.as_secs();
                tracing::error!(
                    "The new Kubernetes settings or files do not work; keeping the old ones: {error}; retrying in {seconds} s"
                );
                sleep(pause).await;
                pause = (pause * 2).min(LAST_PAUSE);
            }
        });
    }

    async fn try_access(&self, options: &Arc<Options>, trial: &str) -> Result<Arc<Access>, String> {
        let access = read_access(Arc::clone(options), self.clock.clone()).await?;
        let client = access.client(&access.server())?;
        let request = Request::get(trial.to_owned()).message(&access)?;
        let response = timeout(LOOK_TIMEOUT, client.send(request)).await.map_err(|_| "timed out".to_owned())?;
        let status = response.map_err(|error| full_text(&error))?.status();
        if status.is_success() { Ok(access) } else { Err(status.to_string()) }
    }

    /// With `bypass_api_service`, refreshes the list of API servers in the background when that is due.
    pub(super) fn refresh_endpoints(self: &Arc<Self>) {
        let now = self.clock.mono();
        let mut looked = self.looked_around.lock();
        if !self.options().bypass_api_service || looked.0.is_some_and(|at| now.since(at) < REFRESH_INTERVAL) {
            return;
        }
        looked.0 = Some(now);
        let caller = Arc::clone(self);
        tokio::spawn(async move {
            let request = || Request::get(API_SERVERS.to_owned());
            match caller.ask(Effect::Read, Retries::OneRound, LOOK_TIMEOUT, &[], &request).await {
                Ok(response) => {
                    let servers = response.read::<Object>().map(|object| addresses(&object)).unwrap_or_default();
                    let before = std::mem::replace(&mut caller.looked_around.lock().1, servers.clone());
                    if before != servers {
                        // Members start at different servers.
                        let mut servers = servers;
                        fastrand::shuffle(&mut servers);
                        caller.rotation.lock().named(servers);
                    }
                }
                Err(DcsError::Refused(_)) => {
                    tracing::warn!(
                        "Kubernetes RBAC doesn't allow GET access to the 'kubernetes' endpoint in the 'default' \
                         namespace. Disabling 'bypass_api_service'."
                    );
                    let options = Options { bypass_api_service: false, ..(*caller.options()).clone() };
                    *caller.options.lock() = Arc::new(options);
                }
                Err(error) => tracing::debug!("API servers: {error}"),
            }
        });
    }

    /// Opens a watch and returns its stream of events. After a `Retry-After`, the error is delayed unless another
    /// server can be tried.
    pub(super) async fn open_watch(&self, path: String, time: Duration) -> Result<Body, String> {
        let (mut server, mut wait) = (String::new(), None);
        let opening = async {
            let response = self.send(&Request::get(path), &mut server).await.map_err(|failure| failure.to_string())?;
            let (head, body) = response.into_parts();
            if head.status.is_success() {
                return Ok(body);
            }
            wait = retry_after(&head.headers);
            let body = Limited::new(body, BODY_LIMIT).collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            Err(refusal(head.status.as_u16(), &body))
        };
        let opened = timeout(time, opening).await.unwrap_or_else(|_| Err("timed out".to_owned()));
        if opened.is_err() {
            self.leave(&server);
        }
        if let Some(wait) = wait.filter(|_| self.rotation.lock().current() == Some(&server)) {
            sleep(wait.min(MAX_WATCH_WAIT)).await;
        }
        opened
    }

    /// Lists the objects at this path with a quorum read.
    pub(super) async fn list(&self, path: &str, retries: Retries, time_limit: Duration) -> Result<List, DcsError> {
        self.ask(Effect::Read, retries, time_limit, &[], &|| Request::get(path.to_owned())).await?.read()
    }
}

/// Uses a blocking thread: the disk may hang, and a kubeconfig may run a credential plugin.
async fn read_access(options: Arc<Options>, clock: Clock) -> Result<Arc<Access>, String> {
    let reading = tokio::task::spawn_blocking(move || {
        let access = Access::read(&options, &clock)?;
        access.client(&access.server()).map(|_| Arc::new(access))
    });
    reading.await.map_err(|error| error.to_string())?
}

/// The sorted `https` addresses of an Endpoints object.
fn addresses(object: &Object) -> Vec<String> {
    let mut found = Vec::new();
    for subset in &object.subsets {
        let port = subset.ports.iter().find(|port| port.name.as_deref() == Some("https"));
        let urls = port.map(|port| {
            subset.addresses.iter().map(|a| format!("https://{}", crate::types::address::join(&a.ip, port.port)))
        });
        found.extend(urls.into_iter().flatten());
    }
    found.sort_unstable();
    found
}

#[cfg(test)]
#[path = "caller_tests.rs"]
mod tests;
