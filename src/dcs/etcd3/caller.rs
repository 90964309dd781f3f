//! Requests with rotation of endpoints, retries, logins and deadlines.

use super::accesses::Accesses;
use super::cache::Cache;
use super::discovery::Discovery;
use super::error::Failure;
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Effect, Next, Patience, Rotation, TermGuard};
use crate::dcs::{DcsError, StoreServer, locked};
use crate::types::Mono;
use etcd_client::{
    Client, DeleteResponse, Error, GetResponse, LeaseGrantResponse, PutResponse, ResponseHeader, StatusResponse,
    TxnResponse,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::timeout;

/// How a call ended badly, for those who can do something about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    /// The lease is gone; nothing was done by this last try.
    LeaseNotFound,
    /// The caller's error.
    Dcs(DcsError),
}

/// A good end.
#[derive(Debug)]
pub(super) struct Reply<T> {
    pub response: T,
    /// The moment before this very request was sent.
    pub sent: Mono,
    /// Who answered.
    pub endpoint: String,
    /// The highest raft term that this endpoint had shown before; 0: none.
    pub term_before: u64,
    /// Its term now.
    pub term: u64,
    /// An earlier try of this call got no answer: what is found in the store may be its work.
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
    /// Counts the clients that were given up.
    left: u64,
    heard: Mono,
}

pub(super) struct Caller {
    accesses: Accesses,
    /// Here, because every request that fails clears it.
    cache: Mutex<Cache>,
    clock: Clock,
    rotation: Mutex<Rotation>,
    known: Mutex<BTreeMap<String, Known>>,
    guard: Mutex<TermGuard>,
    discovery: Option<Discovery>,
    /// Rung when an endpoint has answered or was left.
    bell: tokio::sync::Notify,
    /// What the servers have said of themselves.
    server: Mutex<Option<StoreServer>>,
}

/// What is known of a connection: for the watch, which shares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Connection {
    /// Which of the endpoint's connections this is.
    pub number: u64,
    /// When the endpoint last answered.
    pub heard: Mono,
}

/// What one call remembers between its tries.
struct Course {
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

    /// Looks for endpoints by the name service, if that is configured and they were never found or are not `enough`.
    async fn discover(&self, enough: bool, patience: Duration) {
        if let Some(discovery) = &self.discovery {
            discovery.refresh(&self.rotation, &self.clock, enough, patience).await;
        }
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(super) fn accesses(&self) -> &Accesses {
        &self.accesses
    }

    /// The last raft term that was seen.
    pub(super) fn term(&self) -> u64 {
        locked(&self.guard).term()
    }

    /// What is known of the servers.
    pub(super) fn known_server(&self) -> MutexGuard<'_, Option<StoreServer>> {
        locked(&self.server)
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, Cache> {
        locked(&self.cache)
    }

    pub(super) fn rotation(&self) -> MutexGuard<'_, Rotation> {
        locked(&self.rotation)
    }

    /// Asks endpoint after endpoint until one answers or the budget is spent. `request` may be sent several times.
    pub(super) async fn call<T, F, A>(
        &self,
        effect: Effect,
        patience: Patience,
        budget: Duration,
        request: F,
    ) -> Result<Reply<T>, CallError>
    where
        T: HasHeader,
        F: Fn(Client) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        let begun = self.clock.mono();
        self.discover(true, budget / 2).await;
        let budget = budget.saturating_sub(self.clock.mono().since(begun));
        let mut attempts = Attempts::new(self.clock.mono(), budget, self.rotation().len(), patience);
        let mut course = Course::new(effect);
        loop {
            let time = match attempts.next(self.clock.mono()) {
                Next::GiveUp => return Err(CallError::Dcs(course.end())),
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
            match self.one_try(&endpoint, time, &request, &mut course).await.inspect_err(|_| self.cache().clear()) {
                Ok(reply) => {
                    self.ring();
                    if course.first_failed.is_some_and(|failed| failed != endpoint) {
                        tracing::info!("Selected new etcd server {endpoint}");
                    }
                    return Ok(reply);
                }
                Err(Failure::LeaseNotFound) => return Err(CallError::LeaseNotFound),
                Err(Failure::Refused(text) | Failure::Denied(text)) => {
                    return Err(CallError::Dcs(course.refused(text)));
                }
                Err(failure) => {
                    course.report(&endpoint, failure.text());
                    course.lost |= matches!(failure, Failure::Lost(_));
                    course.last = format!("{endpoint}: {}", failure.text());
                    self.leave(&endpoint);
                }
            }
        }
    }

    /// One try at one endpoint, with at most one new login.
    async fn one_try<T, F, A>(
        &self,
        endpoint: &str,
        time: Duration,
        request: &F,
        course: &mut Course,
    ) -> Result<Reply<T>, Failure>
    where
        T: HasHeader,
        F: Fn(Client) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        let until = self.clock.mono() + time;
        loop {
            let left = until.since(self.clock.mono());
            // Connecting gets less than the whole: then a host that is down is known to have done nothing.
            let client = timeout(left, self.client(endpoint, left.mul_f32(0.9)));
            let client = client.await.map_err(|_| Failure::NotDone("login timed out".to_owned()))??;
            let term_before = self.with_known(endpoint, |known| known.term);
            let sent = self.clock.mono();
            let answer = timeout(until.since(sent), request(client)).await;
            let failure = match answer {
                Err(_) => Failure::Lost("timed out".to_owned()),
                Ok(Err(error)) => Failure::of(&error),
                Ok(Ok(response)) => {
                    self.heard(endpoint);
                    let term = self.note_header(endpoint, response.response_header(), course.effect)?;
                    let perhaps_done_before = course.lost;
                    let endpoint = endpoint.to_owned();
                    return Ok(Reply { response, sent, endpoint, term_before, term, perhaps_done_before });
                }
            };
            let text = match failure {
                Failure::Login(text) => text,
                // Authentication was switched on meanwhile. Whoever shows a certificate is known by its name, so the missing
                // token is not complained about.
                Failure::Denied(text) if self.accesses.in_force().lacks_token(endpoint) => text,
                // The connection may be older than the certificates in their files.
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
            if course.logged_in_again.iter().any(|e| e == endpoint) {
                return Err(Failure::NotDone(text));
            }
            course.logged_in_again.push(endpoint.to_owned());
            tracing::error!("Login to Etcd has lapsed: {text}");
            let log_in = async { access.log_in(endpoint, &mut self.client(endpoint, left / 2).await?).await };
            let log_in = timeout(until.since(self.clock.mono()), log_in);
            log_in.await.map_err(|_| Failure::NotDone("login timed out".to_owned()))??;
        }
    }

    /// The client of an endpoint, made if need be.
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
        // Another one may have been put in force meanwhile.
        if Arc::ptr_eq(&access, &self.accesses.in_force()) {
            self.with_known(endpoint, |known| known.client = Some(client.clone()));
        }
        Ok(client)
    }

    /// Something is wrong with this endpoint: the next one is asked from now on, and this one by a new connection.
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

    /// What is known of the connection to this endpoint.
    pub(super) fn connection(&self, endpoint: &str) -> Connection {
        self.with_known(endpoint, |known| Connection { number: known.left, heard: known.heard })
    }

    /// This endpoint has just said something.
    pub(super) fn heard(&self, endpoint: &str) {
        let now = self.clock.mono();
        self.with_known(endpoint, |known| known.heard = now);
    }

    /// Ends the waits of [`Self::rung`].
    fn ring(&self) {
        self.bell.notify_waiters();
    }

    /// Waits until something may be new of a connection.
    pub(super) fn rung(&self) -> tokio::sync::futures::Notified<'_> {
        self.bell.notified()
    }

    /// All other clients were made with an access that does not count any more.
    pub(super) fn use_only(&self, endpoint: &str, client: &Client) {
        for known in locked(&self.known).values_mut() {
            known.client = None;
        }
        self.with_known(endpoint, |known| known.client = Some(client.clone()));
    }

    /// Takes note of the raft term; refuses what a member read that was left behind. What was written counts: it
    /// cannot have been without a majority.
    fn note_header(&self, endpoint: &str, header: Option<&ResponseHeader>, effect: Effect) -> Result<u64, Failure> {
        let Some(header) = header else { return Ok(self.with_known(endpoint, |known| known.term)) };
        let term = header.raft_term();
        // A member's idea of its own address ("localhost") may lead us into somebody else's etcd.
        let foreign = locked(&self.guard).is_other_cluster(header.cluster_id());
        if foreign && !self.rotation().is_configured(endpoint) {
            return Err(Failure::NotDone("it belongs to another Etcd cluster".to_owned()));
        }
        self.with_known(endpoint, |known| known.term = term);
        if locked(&self.guard).accept(header.cluster_id(), term, self.clock.mono()) || effect == Effect::Write {
            return Ok(term);
        }
        Err(Failure::NotDone(format!("this Etcd node is stale: raft term {term}")))
    }

    fn with_known<T>(&self, endpoint: &str, use_it: impl FnOnce(&mut Known) -> T) -> T {
        let mut all = locked(&self.known);
        if let Some(known) = all.get_mut(endpoint) {
            return use_it(known);
        }
        use_it(all.entry(endpoint.to_owned()).or_default())
    }
}

impl Course {
    fn new(effect: Effect) -> Self {
        let last = "no time left".to_owned();
        Self { effect, lost: false, logged_in_again: Vec::new(), first_failed: None, last }
    }

    /// The first failure is worth a line; the many that follow while etcd is down are not.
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
