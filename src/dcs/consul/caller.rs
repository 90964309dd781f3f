//! Sends requests to the Consul agent, with retries and deadlines.

use super::options::{Consistency, Options};
use super::request::Request;
use super::response::{Failure, judge};
use crate::clock::Clock;
use crate::dcs::DcsError;
use crate::dcs::failover::{Attempts, Effect, Next, Retries};
use crate::net::pool::{HttpPool, NoResponse};
use crate::net::{Names, TlsError};
use crate::types::Mono;
use http_body_util::{BodyExt, Full, Limited};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const BODY_LIMIT: usize = 16 * 1024 * 1024;
const TOKEN: &str = "x-consul-token";
/// The pause after a rate-limited request. It is limited to a quarter of the remaining timeout.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between tests of a new token grows from the first value to the last.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The time before the successful attempt was sent.
    pub sent: Mono,
    /// An earlier attempt of this call got no response and may have been applied.
    pub perhaps_done_before: bool,
}

impl Response {
    /// Consul's index at the time of the response, or 0 if it is missing.
    pub(super) fn index(&self) -> u64 {
        self.header("x-consul-index").and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// Whether ACLs hid some keys from the response. Older Consul versions do not report this.
    pub(super) fn is_filtered(&self) -> bool {
        self.header("x-consul-results-filtered-by-acls") == Some("true")
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// The token and TLS settings.
pub(super) struct Access {
    pool: HttpPool,
    token: Option<HeaderValue>,
    pub consistency: Consistency,
}

impl Access {
    /// Reads the TLS files, so that invalid ones are reported immediately.
    fn new(options: &Options, names: Names) -> Result<Self, TlsError> {
        let tls = options.tls.as_ref().map(crate::net::ClientTls::load).transpose()?;
        let token = options.token.as_ref().and_then(|token| {
            let mut value = HeaderValue::from_str(token.reveal()).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        Ok(Self { pool: HttpPool::new(names, tls.as_ref(), None)?, token, consistency: options.consistency })
    }
}

pub(super) struct Caller {
    access: Mutex<Arc<Access>>,
    names: Names,
    /// Counts changes of the settings. A change cancels the testing of the previous ones.
    adoptions: Mutex<u64>,
    pub clock: Clock,
    /// `http[s]://host:port`.
    agent: String,
    pub datacenter: Option<String>,
}

impl Caller {
    pub(super) fn new(options: &Options, clock: Clock) -> Result<Self, TlsError> {
        let names = Names::system(clock.clone());
        Ok(Self {
            access: Mutex::new(Arc::new(Access::new(options, names.clone())?)),
            names,
            adoptions: Mutex::default(),
            clock,
            agent: options.url.clone(),
            datacenter: options.datacenter.clone(),
        })
    }

    pub(super) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.access.lock())
    }

    /// Retries until there is a response or the timeout is spent.
    pub(super) async fn call(
        &self,
        retries: Retries,
        time_limit: Duration,
        request: &Request,
    ) -> Result<Response, DcsError> {
        let mut attempts = Attempts::new(self.clock.mono(), time_limit, 1, retries);
        let (mut lost, mut last) = (false, None);
        let bad_end = |lost: bool, text: String, surely: fn(String) -> DcsError| {
            if lost && request.effect == Effect::Write { DcsError::Unknown(text) } else { surely(text) }
        };
        loop {
            let time = match attempts.next(self.clock.mono()) {
                Next::GiveUp => {
                    let reason = last.unwrap_or_else(|| "no time left".to_owned());
                    let text = format!("Consul is not responding properly: {}: {reason}", self.agent);
                    return Err(bad_end(lost, text, DcsError::Unreachable));
                }
                Next::Pause(time) => {
                    sleep(time).await;
                    continue;
                }
                Next::Try(time) => time,
            };
            let failure = match self.one_try(&self.access(), time, request).await {
                Ok(response) => return Ok(Response { perhaps_done_before: lost, ..response }),
                Err(Failure::Refused(text)) => return Err(bad_end(lost, format!("Consul: {text}"), DcsError::Refused)),
                Err(failure) => failure,
            };
            lost |= matches!(failure, Failure::Lost(_));
            let is_busy = matches!(failure, Failure::Busy(_));
            let text = failure.text();
            // Log only the first failure as an error, because many follow while Consul is down.
            if last.is_none() {
                tracing::error!("Request to Consul at {} failed: {text}", self.agent);
            } else {
                tracing::debug!("Request to Consul at {} failed: {text}", self.agent);
            }
            last = Some(text);
            self.names.doubt();
            if is_busy {
                sleep(BUSY_PAUSE.min(attempts.remaining(self.clock.mono()) / 4)).await;
            }
        }
    }

    pub(super) async fn one_try(
        &self,
        access: &Access,
        time: Duration,
        request: &Request,
    ) -> Result<Response, Failure> {
        let url = request.url(&self.agent, self.datacenter.as_deref());
        let mut message = hyper::Request::builder()
            .method(&request.method)
            .uri(&url)
            .body(Full::new(request.body.clone()))
            .map_err(|error| Failure::Refused(format!("{url}: {error}")))?;
        if let Some(token) = &access.token {
            message.headers_mut().insert(TOKEN, token.clone());
        }
        let sent = self.clock.mono();
        let exchange = async {
            let response = access.pool.send(message).await.map_err(|error| match error {
                NoResponse::NotSent(text) => Failure::NotDone(text),
                NoResponse::Lost(text) => Failure::Lost(text),
            })?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, BODY_LIMIT).collect().await;
            let body = body.map_err(|error| Failure::Lost(error.to_string()))?.to_bytes();
            judge(head.status, &body)?;
            Ok(Response { status: head.status, headers: head.headers, body, sent, perhaps_done_before: false })
        };
        timeout(time, exchange).await.map_err(|_| Failure::Lost("timed out".to_owned()))?
    }

    /// Switches to the token, certificate files and consistency mode of these settings as soon as `trial` succeeds with
    /// them. Returns when they are in use or have been superseded.
    pub(super) async fn adopt(&self, options: Options, trial: &Request) {
        let turn = {
            let mut adoptions = self.adoptions.lock();
            *adoptions += 1;
            *adoptions
        };
        let names = self.names.clone();
        // The disk may hang.
        let access = match tokio::task::spawn_blocking(move || Access::new(&options, names)).await {
            Ok(Ok(access)) => Arc::new(access),
            Ok(Err(error)) => {
                return tracing::error!("Keeping the old Consul settings, because the new ones are invalid: {error}");
            }
            Err(error) => return tracing::error!("Keeping the old Consul settings: {error}"),
        };
        let mut pause = FIRST_PAUSE;
        while *self.adoptions.lock() == turn {
            let failure = match self.one_try(&access, TRIAL_TIMEOUT, trial).await {
                Ok(_) => {
                    *self.access.lock() = access;
                    return;
                }
                Err(failure) => failure.text(),
            };
            tracing::error!(
                "Consul at {} did not accept the new token or certificates; keeping the old ones: {failure}; \
                 retrying in {} s",
                self.agent,
                pause.as_secs()
            );
            sleep(pause).await;
            pause = (pause * 2).min(LAST_PAUSE);
        }
    }
}
