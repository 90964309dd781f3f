//! Sends requests, with endpoint rotation, retries, logins and deadlines.

use super::accesses::Accesses;
use super::cache::Cache;
use super::discovery::Discovery;
use super::error::Failure;
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Effect, Next, Retries, Rotation, TermGuard};
use crate::dcs::{DcsError, StoreServer};
use crate::types::Mono;
use etcd_client::{
    Client, DeleteResponse, Error, GetResponse, LeaseGrantResponse, PutResponse, ResponseHeader, StatusResponse,
    TxnResponse,
};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    /// The lease does not exist. The last attempt was not applied.
    LeaseNotFound,
    Dcs(DcsError),
}

#[derive(Debug)]
pub(super) struct Reply<T> {
    pub response: T,
    /// The time before the successful attempt was sent.
    pub sent: Mono,
    /// The endpoint that responded.
    pub endpoint: String,
    /// The Raft term that this endpoint had reported before, or 0.
    pub term_before: u64,
    /// The Raft term in this response.
    pub term: u64,
    /// An earlier attempt of this call got no response and may have been applied.
    pub perhaps_done_before: bool,
}

pub(super) trait HasHeader {
    fn response_header(&self) -> Option<&ResponseHeader>;
}

macro_rules! has_header {
    ($($response:ty),*) => {
        $(impl HasHeader for $response {
            fn response_header(&self) -> Option<&ResponseHeader> {
                self.header()
            }
        })*
    };
}
has_header!(GetResponse, PutResponse, TxnResponse, DeleteResponse, LeaseGrantResponse, StatusResponse);

impl HasHeader for () {
    fn response_header(&self) -> Option<&ResponseHeader> {
        None
    }
}

#[derive(Default)]
struct Known {
    client: Option<Client>,
    term: u64,
    /// How many clients of this endpoint were discarded.
    left: u64,
    last_response: Mono,
}

pub(super) struct Caller {
    accesses: Accesses,
    /// Owned by the caller, because every failed request clears it.
    cache: Mutex<Cache>,
    clock: Clock,
    rotation: Mutex<Rotation>,
    known: Mutex<BTreeMap<String, Known>>,
    guard: Mutex<TermGuard>,
    discovery: Option<Discovery>,
    /// Notified when an endpoint has responded or was abandoned.
    bell: tokio::sync::Notify,
    /// The last reported server version.
    server: Mutex<Option<StoreServer>>,
}

/// The state of a connection, for the watch that shares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Connection {
    /// Changes when the connection to the endpoint is replaced.
    pub number: u64,
    /// When the endpoint last responded.
    pub last_response: Mono,
}

/// The state of one call across its attempts.
struct CallState {
    effect: Effect,
    lost: bool,
    logged_in_again: Vec<String>,
    first_failed: Option<String>,
    last: String,
}

impl Caller {
    pub(super) fn new(
        accesses: Accesses,
        cache: Cache,
        clock: Clock,
        rotation: Rotation,
        discovery: Option<Discovery>,
    ) -> Self {
        Self {
            accesses,
            cache: Mutex::new(cache),
            clock,
            rotation: Mutex::new(rotation),
            known: Mutex::default(),
            guard: Mutex::default(),
            discovery,
            bell: tokio::sync::Notify::new(),
            server: Mutex::default(),
        }
    }

    /// Looks up SRV records if they are configured, and none were found yet or the known endpoints are not `enough`.
    async fn discover(&self, enough: bool, time_limit: Duration) {
        if let Some(discovery) = &self.discovery {
            discovery.refresh(&self.rotation, &self.clock, enough, time_limit).await;
        }
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(super) fn accesses(&self) -> &Accesses {
        &self.accesses
    }

    /// The last accepted Raft term.
    pub(super) fn term(&self) -> u64 {
        self.guard.lock().term()
    }

    pub(super) fn known_server(&self) -> MutexGuard<'_, Option<StoreServer>> {
        self.server.lock()
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    pub(super) fn rotation(&self) -> MutexGuard<'_, Rotation> {
        self.rotation.lock()
    }

    /// Tries the endpoints in turn until one responds or the timeout is spent. `request` may be sent several times.
    pub(super) async fn call<T, F, A>(
        &self,
        effect: Effect,
        retries: Retries,
        time_limit: Duration,
        request: F,
    ) -> Result<Reply<T>, CallError>
    where
        T: HasHeader,
        F: Fn(Client) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        let begun = self.clock.mono();
        self.discover(true, time_limit / 2).await;
        let time_limit = time_limit.saturating_sub(self.clock.mono().since(begun));
        let mut attempts = Attempts::new(self.clock.mono(), time_limit, self.rotation().len(), retries);
        let mut call = CallState::new(effect);
        loop {
            let time = match attempts.next(self.clock.mono()) {
                Next::GiveUp => return Err(CallError::Dcs(call.end())),
                Next::Pause(time) => {
                    let left = attempts.remaining(self.clock.mono());
                    tokio::join!(tokio::time::sleep(time), self.discover(false, left / 2));
                    continue;
                }
                Next::Try(time) => time,
            };
            let Some(endpoint) = self.rotation().current().map(str::to_owned) else {
                return Err(CallError::Dcs(DcsError::Unreachable("etcd3: no host is known".to_owned())));
            };
            match self.one_try(&endpoint, time, &request, &mut call).await.inspect_err(|_| self.cache().clear()) {
                Ok(reply) => {
                    self.ring();
                    if call.first_failed.is_some_and(|failed| failed != endpoint) {
                        tracing::info!("Selected new etcd server {endpoint}");
                    }
                    return Ok(reply);
                }
                Err(Failure::LeaseNotFound) => return Err(CallError::LeaseNotFound),
                Err(Failure::Refused(text) | Failure::Denied(text)) => {
                    return Err(CallError::Dcs(call.refused(text)));
                }
                Err(failure) => {
                    call.report(&endpoint, failure.text());
                    call.lost |= matches!(failure, Failure::Lost(_));
                    call.last = format!("{endpoint}: {}", failure.text());
                    self.leave(&endpoint);
                }
            }
        }
    }

    /// One attempt at one endpoint, with at most one new login.
    async fn one_try<T, F, A>(
        &self,
        endpoint: &str,
        time: Duration,
        request: &F,
        call: &mut CallState,
    ) -> Result<Reply<T>, Failure>
    where
        T: HasHeader,
        F: Fn(Client) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        let until = self.clock.mono() + time;
        loop {
            let left = until.since(self.clock.mono());
            // The connect timeout is shorter than the attempt's, so that a host that is down is known not to have
            // applied the request.
            let client = timeout(left, self.client(endpoint, left.mul_f32(0.9)));
            let client = client.await.map_err(|_| Failure::NotDone("login timed out".to_owned()))??;
            let term_before = self.with_known(endpoint, |known| known.term);
            let sent = self.clock.mono();
            let result = timeout(until.since(sent), request(client)).await;
            let failure = match result {
                Err(_) => Failure::Lost("timed out".to_owned()),
                Ok(Err(error)) => Failure::of(&error),
                Ok(Ok(response)) => {
                    self.note_response(endpoint);
                    let term = self.note_header(endpoint, response.response_header(), call.effect)?;
                    let perhaps_done_before = call.lost;
                    let endpoint = endpoint.to_owned();
                    return Ok(Reply { response, sent, endpoint, term_before, term, perhaps_done_before });
                }
            };
            let text = match failure {
                Failure::Login(text) => text,
                // Authentication was enabled after this client connected. etcd identifies a client with a certificate
                // by its common name, so it reports a denied permission instead of a missing token.
                Failure::Denied(text) if self.accesses.in_force().lacks_token(endpoint) => text,
                // The certificate files may have been renewed since the connection was opened.
                Failure::Denied(text) => {
                    let left = until.since(self.clock.mono());
                    match self.take_up_renewed(endpoint, left / 2).await {
                        Some(_) => continue,
                        None => return Err(Failure::Denied(text)),
                    }
                }
                other => return Err(other),
            };
            let left = until.since(self.clock.mono());
            if let Some(Ok(_)) = self.take_up(endpoint, left / 2).await {
                continue;
            }
            let access = self.accesses.in_force();
            if !access.has_login() {
                return Err(Failure::Refused(format!("{text}; username or password not set")));
            }
            if call.logged_in_again.iter().any(|e| e == endpoint) {
                return Err(Failure::NotDone(text));
            }
            call.logged_in_again.push(endpoint.to_owned());
            tracing::error!("The Etcd login has expired: {text}");
            let log_in = async { access.log_in(endpoint, &mut self.client(endpoint, left / 2).await?).await };
            let log_in = timeout(until.since(self.clock.mono()), log_in);
            log_in.await.map_err(|_| Failure::NotDone("login timed out".to_owned()))??;
        }
    }

    /// Returns the client of an endpoint, creating it if necessary.
    pub(super) async fn client(&self, endpoint: &str, connect_timeout: Duration) -> Result<Client, Failure> {
        if let Some(client) = self.with_known(endpoint, |known| known.client.clone()) {
            return Ok(client);
        }
        if let Some(Ok(client)) = self.take_up(endpoint, connect_timeout / 2).await {
            return Ok(client);
        }
        if let Some(client) = self.take_up_renewed(endpoint, connect_timeout / 2).await {
            return Ok(client);
        }
        let access = self.accesses.in_force();
        let client = access.client(endpoint, connect_timeout).await?;
        // The credentials may have been replaced in the meantime.
        if Arc::ptr_eq(&access, &self.accesses.in_force()) {
            self.with_known(endpoint, |known| known.client = Some(client.clone()));
        }
        Ok(client)
    }

    /// Abandons a failed endpoint: moves on to the next one and drops the connection.
    pub(super) fn leave(&self, endpoint: &str) {
        self.forget_client(endpoint);
        self.accesses.in_force().doubt_names();
        self.rotation().failed(endpoint);
    }

    fn forget_client(&self, endpoint: &str) {
        self.with_known(endpoint, |known| {
            known.client = None;
            known.left += 1;
        });
        self.ring();
    }

    pub(super) fn connection(&self, endpoint: &str) -> Connection {
        self.with_known(endpoint, |known| Connection { number: known.left, last_response: known.last_response })
    }

    /// Records a response from this endpoint.
    pub(super) fn note_response(&self, endpoint: &str) {
        let now = self.clock.mono();
        self.with_known(endpoint, |known| known.last_response = now);
    }

    /// Wakes the waiters of [`Self::rung`].
    fn ring(&self) {
        self.bell.notify_waiters();
    }

    /// Waits until the state of a connection may have changed.
    pub(super) fn rung(&self) -> tokio::sync::futures::Notified<'_> {
        self.bell.notified()
    }

    /// Drops all other clients, because they use the old credentials.
    pub(super) fn use_only(&self, endpoint: &str, client: &Client) {
        for known in self.known.lock().values_mut() {
            known.client = None;
        }
        self.with_known(endpoint, |known| known.client = Some(client.clone()));
    }

    /// Records the Raft term and rejects reads from a stale server. Writes are accepted, because they needed a
    /// majority.
    fn note_header(&self, endpoint: &str, header: Option<&ResponseHeader>, effect: Effect) -> Result<u64, Failure> {
        let Some(header) = header else { return Ok(self.with_known(endpoint, |known| known.term)) };
        let term = header.raft_term();
        // An advertised address such as "localhost" may lead to a different etcd cluster.
        let foreign = self.guard.lock().is_other_cluster(header.cluster_id());
        if foreign && !self.rotation().is_configured(endpoint) {
            return Err(Failure::NotDone("the server belongs to another Etcd cluster".to_owned()));
        }
        self.with_known(endpoint, |known| known.term = term);
        if self.guard.lock().accept(header.cluster_id(), term, self.clock.mono()) || effect == Effect::Write {
            return Ok(term);
        }
        Err(Failure::NotDone(format!("this Etcd node is stale: raft term {term}")))
    }

    fn with_known<T>(&self, endpoint: &str, use_it: impl FnOnce(&mut Known) -> T) -> T {
        let mut all = self.known.lock();
        if let Some(known) = all.get_mut(endpoint) {
            return use_it(known);
        }
        use_it(all.entry(endpoint.to_owned()).or_default())
    }
}

impl CallState {
    fn new(effect: Effect) -> Self {
        let last = "no time left".to_owned();
        Self { effect, lost: false, logged_in_again: Vec::new(), first_failed: None, last }
    }

    /// Logs only the first failure as an error, because many follow while etcd is down.
    fn report(&mut self, endpoint: &str, text: &str) {
        if self.first_failed.is_none() {
            tracing::error!("Request to server {endpoint} failed: {text}");
            self.first_failed = Some(endpoint.to_owned());
        } else {
            tracing::debug!("Request to server {endpoint} failed: {text}");
        }
    }

    fn end(self) -> DcsError {
        let text = format!("Etcd is not responding properly: {}", self.last);
        if self.lost && self.effect == Effect::Write { DcsError::Unknown(text) } else { DcsError::Unreachable(text) }
    }

    fn refused(&self, text: String) -> DcsError {
        if self.lost && self.effect == Effect::Write { DcsError::Unknown(text) } else { DcsError::Refused(text) }
    }
}
