//! Requests to the API, with retries and deadlines.

use super::access::Access;
use super::objects::{List, Object};
use super::options::Options;
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Effect, Next, Patience, Rotation};
use crate::dcs::{DcsError, locked};
use crate::net::http::full_text;
use crate::types::Mono;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, Limited};
use hyper::Method;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An answer larger than this is an error. Annotations have 256 KiB at most, and two thousand pods fit.
const BODY_LIMIT: usize = 64 * 1024 * 1024;
/// The list of API servers is read anew after this, and the login after a failure.
const LOOK_AROUND_EVERY: Duration = Duration::from_secs(60);
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two trials of other settings, growing.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(60);
/// Where the API tells the addresses of its servers.
const API_SERVERS: &str = "/api/v1/namespaces/default/endpoints/kubernetes";

/// A request to the API.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub method: Method,
    /// With its query.
    pub path: String,
    pub body: Option<Value>,
}

impl Request {
    pub(super) fn get(path: String) -> Self {
        Self { method: Method::GET, path, body: None }
    }

    pub(super) fn patch(path: String, body: Value) -> Self {
        Self { method: Method::PATCH, path, body: Some(body) }
    }

    pub(super) fn post(path: String, body: Value) -> Self {
        Self { method: Method::POST, path, body: Some(body) }
    }

    fn message(&self, access: &Access) -> Result<hyper::Request<kube::client::Body>, String> {
        let content = if self.method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let body = self.body.as_ref().map(Value::to_string).unwrap_or_default();
        let message = hyper::Request::builder().method(&self.method).uri(&self.path).header(CONTENT_TYPE, content);
        let message = message.body(body.into_bytes().into());
        let mut message = message.map_err(|error| format!("{}: {error}", self.path))?;
        message.headers_mut().extend(access.token().map(|token| (AUTHORIZATION, token)));
        Ok(message)
    }
}

/// What the API has answered: done, or why not.
#[derive(Debug)]
pub(super) struct Answer {
    pub code: u16,
    body: Bytes,
    /// The moment before this very request was sent.
    pub sent: Mono,
    /// Another try of this call got no answer: what is found in the store may be its work.
    pub perhaps_done_before: bool,
}

impl Answer {
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, DcsError> {
        serde_json::from_slice(&self.body).map_err(|error| DcsError::Unknown(format!("Kubernetes API: {error}")))
    }
}

/// How one try ended badly.
enum Failure {
    /// Surely not done; another try may do it.
    NotDone(String),
    /// Perhaps done.
    Lost(String),
    /// Surely not done, and trying again does not help.
    Refused(String),
}

pub(super) struct Caller {
    clock: Clock,
    options: Mutex<Arc<Options>>,
    access: Mutex<Option<Arc<Access>>>,
    /// One reads the files while the others wait.
    reading: tokio::sync::Mutex<()>,
    /// Counts the changes of settings: a later one ends the trials of the one before.
    adoptions: Mutex<u64>,
    rotation: Mutex<Rotation>,
    /// When the API servers were asked for last, and which there were.
    looked_around: Mutex<(Option<Mono>, Vec<String>)>,
    /// When the files behind the connection were read.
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

    fn options(&self) -> Arc<Options> {
        Arc::clone(&locked(&self.options))
    }

    /// Sends a request until it is answered or the budget is spent; with `also_again`, answers with these codes are no answers.
    /// Each try asks for its own message, since a renewal tells the time.
    ///
    /// A try that has used up its share of the budget stays open beside the next one, and the first answer counts. So a slow
    /// server has the whole budget, and a silent one costs only a share.
    pub(super) async fn ask(
        &self,
        effect: Effect,
        patience: Patience,
        budget: Duration,
        also_again: &[u16],
        request: &(dyn Fn() -> Request + Send + Sync),
    ) -> Result<Answer, DcsError> {
        let mut attempts = Attempts::new(self.clock.mono(), budget, locked(&self.rotation).len(), patience);
        let (mut lost, mut is_first, mut last) = (false, true, "no time left".to_owned());
        let bad_end = |lost: bool, text: String, surely: fn(String) -> DcsError| {
            if lost && effect == Effect::Write { DcsError::Unknown(text) } else { surely(text) }
        };
        let mut open = FuturesUnordered::new();
        loop {
            let now = self.clock.mono();
            let (wait, asked) = match attempts.next(now) {
                Next::GiveUp if open.is_empty() => {
                    let text = format!("Kubernetes API is not responding properly: {last}");
                    return Err(bad_end(lost, text, DcsError::Unreachable));
                }
                // The open tries end with the budget.
                Next::GiveUp => (budget, None),
                Next::Pause(time) => (time, None),
                Next::Try(share) => {
                    open.push(self.one_try(attempts.remaining(now), also_again, request()));
                    (share, locked(&self.rotation).current().map(str::to_owned))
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
                Ok(answer) => return Ok(Answer { perhaps_done_before: unanswered, ..answer }),
                Err(Failure::Refused(text)) => return Err(bad_end(unanswered, text, DcsError::Refused)),
                Err(Failure::NotDone(text)) => text,
                Err(Failure::Lost(text)) => {
                    lost = true;
                    text
                }
            };
            // The first failure is worth a line; the many that follow while the server is away are not.
            if is_first {
                tracing::error!("Request to the Kubernetes API failed: {last}");
            } else {
                tracing::debug!("Request to the Kubernetes API failed: {last}");
            }
            is_first = false;
        }
    }

    async fn one_try(&self, time: Duration, also_again: &[u16], request: Request) -> Result<Answer, Failure> {
        let sent = self.clock.mono();
        let mut server = String::new();
        let exchange = async {
            let access = self.access().await.map_err(Failure::NotDone)?;
            server = self.server(&access);
            let client = access.client(&server).map_err(Failure::NotDone)?;
            let response = client
                .send(request.message(&access).map_err(Failure::Refused)?)
                .await
                .map_err(|error| of_error(&error))?;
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
        let again = head.headers.contains_key(RETRY_AFTER) || self.options().retried_codes.contains(&code);
        if !is_done && (again || also_again.contains(&code)) {
            let text = refusal(code, &body);
            // An overloaded server has not begun; behind one that failed it may have been carried out.
            return Err(if matches!(code, 403 | 429) { Failure::NotDone(text) } else { Failure::Lost(text) });
        }
        match code {
            // Nothing can be made where there is no namespace.
            404 if request.method == Method::POST => {
                return Err(Failure::Refused(format!("Kubernetes API: {}", refusal(code, &body))));
            }
            404 | 409 => {}
            _ if is_done => {}
            _ => return Err(Failure::Refused(format!("Kubernetes API: {}", refusal(code, &body)))),
        }
        Ok(Answer { code, body, sent, perhaps_done_before: false })
    }

    /// The way to the API; read from its files when there was none yet.
    async fn access(&self) -> Result<Arc<Access>, String> {
        let present = || locked(&self.access).clone();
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
        *locked(&self.rotation) = Rotation::new(vec![access.server()], 0);
        *locked(&self.looked_around) = (None, Vec::new());
        *locked(&self.read_at) = self.clock.mono();
        *locked(&self.access) = Some(Arc::clone(access));
    }

    fn server(&self, access: &Access) -> String {
        locked(&self.rotation).current().map_or_else(|| access.server(), str::to_owned)
    }

    /// A server does not answer: another one is asked from now on, if there is one.
    fn leave(&self, server: &str) {
        locked(&self.rotation).failed(server);
        if let Some(access) = locked(&self.access).as_ref() {
            access.doubt();
        }
    }

    /// Where requests have failed, the files behind the connection may have changed: they are read anew from time to time.
    pub(super) fn renew_access(self: &Arc<Self>, trial: &str) {
        let is_old = self.clock.mono().since(*locked(&self.read_at)) > LOOK_AROUND_EVERY;
        if !is_old || locked(&self.access).is_none() {
            return;
        }
        *locked(&self.read_at) = self.clock.mono();
        let (caller, trial) = (Arc::clone(self), trial.to_owned());
        tokio::spawn(async move {
            match caller.try_access(&caller.options(), &trial).await {
                Ok(access) => caller.use_access(&access),
                Err(error) => tracing::debug!("Kubernetes API: {error}"),
            }
        });
    }

    /// Uses these options, and the present content of the files that they name, as soon as the API answers to a GET of `trial`
    /// with them. Until then the former ones are used.
    pub(super) fn adopt(self: &Arc<Self>, options: Options, trial: &str) {
        let turn = {
            let mut adoptions = locked(&self.adoptions);
            *adoptions += 1;
            *adoptions
        };
        let (caller, trial, options) = (Arc::clone(self), trial.to_owned(), Arc::new(options));
        tokio::spawn(async move {
            let mut pause = FIRST_PAUSE;
            while *locked(&caller.adoptions) == turn {
                let error = match caller.try_access(&options, &trial).await {
                    Ok(access) => {
                        *locked(&caller.options) = options;
                        return caller.use_access(&access);
                    }
                    Err(error) => error,
                };
                let seconds = pause.as_secs();
                tracing::error!(
                    "The Kubernetes API is asked as before, for it does not answer to the new settings or files: {error}; tried again in {seconds} s"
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
        let answer = timeout(LOOK_TIMEOUT, client.send(request)).await.map_err(|_| "timed out".to_owned())?;
        let status = answer.map_err(|error| full_text(&error))?.status();
        if status.is_success() { Ok(access) } else { Err(status.to_string()) }
    }

    /// Asks for the API servers behind their service, beside everything else, when that is wanted and it is time.
    pub(super) fn look_around(self: &Arc<Self>) {
        let now = self.clock.mono();
        let mut looked = locked(&self.looked_around);
        if !self.options().bypass_api_service || looked.0.is_some_and(|at| now.since(at) < LOOK_AROUND_EVERY) {
            return;
        }
        looked.0 = Some(now);
        let caller = Arc::clone(self);
        tokio::spawn(async move {
            let request = || Request::get(API_SERVERS.to_owned());
            match caller.ask(Effect::Read, Patience::OneRound, LOOK_TIMEOUT, &[], &request).await {
                Ok(answer) => {
                    let servers = answer.read::<Object>().map(|object| addresses(&object)).unwrap_or_default();
                    let before = std::mem::replace(&mut locked(&caller.looked_around).1, servers.clone());
                    if before != servers {
                        // Members begin at different servers.
                        let mut servers = servers;
                        fastrand::shuffle(&mut servers);
                        locked(&caller.rotation).named(servers);
                    }
                }
                Err(DcsError::Refused(_)) => {
                    tracing::warn!(
                        "Kubernetes RBAC doesn't allow GET access to the 'kubernetes' endpoint in the 'default' \
                         namespace. Disabling 'bypass_api_service'."
                    );
                    let options = Options { bypass_api_service: false, ..(*caller.options()).clone() };
                    *locked(&caller.options) = Arc::new(options);
                }
                Err(error) => tracing::debug!("API servers: {error}"),
            }
        });
    }

    /// For a watch: the client of the present server, and the token to show.
    pub(super) async fn client(&self) -> Result<(kube::Client, Option<HeaderValue>), String> {
        let access = self.access().await?;
        Ok((access.client(&self.server(&access))?, access.token()))
    }

    /// The objects at this path, as a majority of the servers' store has them now.
    pub(super) async fn list(&self, path: &str, patience: Patience, budget: Duration) -> Result<List, DcsError> {
        self.ask(Effect::Read, patience, budget, &[], &|| Request::get(path.to_owned())).await?.read()
    }
}

/// A disk may hang, and a kubeconfig may name a program that gets the login.
async fn read_access(options: Arc<Options>, clock: Clock) -> Result<Arc<Access>, String> {
    let reading = tokio::task::spawn_blocking(move || {
        let access = Access::read(&options, &clock)?;
        access.client(&access.server()).map(|_| Arc::new(access))
    });
    reading.await.map_err(|error| error.to_string())?
}

/// `https` addresses of Endpoints, sorted.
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

fn of_error(error: &kube::Error) -> Failure {
    let text = full_text(error);
    let is_unsent = match error {
        kube::Error::Service(cause) => {
            cause.downcast_ref::<hyper_util::client::legacy::Error>().is_some_and(|error| error.is_connect())
        }
        kube::Error::Auth(_) => true,
        _ => false,
    };
    if is_unsent { Failure::NotDone(text) } else { Failure::Lost(text) }
}

/// What the API says of a request that it has not carried out.
fn refusal(code: u16, body: &[u8]) -> String {
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = status.get("message").and_then(Value::as_str).map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(body).trim().chars().take(200).collect());
    format!("{code}: {message}")
}
