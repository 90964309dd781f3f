//! A session and its requests. A session can resume on a new connection to any server.

use super::connection::{Connection, Identity, OpenError};
use super::protocol::{Refusal, Reply, Request};
use super::servers::{Route, Servers};
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Effect, Next, Retries};
use crate::dcs::{DcsError, Lease, countdown};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reads, watches and persistent writes. It is kept alive as long as this process runs.
    Data,
    /// Owns the member's ephemeral keys. Like a lease, it expires when the member stops renewing it.
    Lease,
}

/// The number of pings per session timeout while the member is the leader.
pub(super) const PINGS: u32 = 10;
/// A shorter session leaves no time after subtracting the age of the last ping and the fence's margin.
const MIN_TIMEOUT_TO_LEAD: Duration = Duration::from_secs(6);

/// An open session.
#[derive(Clone)]
pub(super) struct Held {
    pub connection: Arc<Connection>,
    pub identity: Identity,
    route: Route,
    /// The requested timeout.
    asked: Duration,
}

impl Held {
    pub fn lease(&self) -> Lease {
        Lease { until: self.connection.known_alive_at() + self.identity.timeout }
    }

    /// A message for the operator if the server has granted a shorter timeout than `ttl`.
    fn shortfall(&self) -> Option<String> {
        (self.identity.timeout < self.asked).then(|| {
            format!(
                "ZooKeeper grants a session timeout of {} s, which is less than ttl ({} s). Set maxSessionTimeout to {} \
                 or more on all its servers",
                self.identity.timeout.as_secs_f64(),
                self.asked.as_secs_f64(),
                self.asked.as_millis()
            )
        })
    }

    /// Refuses a session in which a primary would be fenced between two renewals.
    pub fn check_timeout(&self) -> Result<(), DcsError> {
        match self.shortfall().filter(|_| self.identity.timeout < MIN_TIMEOUT_TO_LEAD) {
            Some(text) => Err(DcsError::Refused(format!("The leader lock cannot be held: {text}"))),
            None => Ok(()),
        }
    }
}

/// The responses to pipelined requests.
pub(super) struct Response {
    pub replies: Vec<Reply>,
    pub held: Held,
    /// An earlier attempt got no response and may have been applied.
    pub perhaps_done_before: bool,
}

impl Response {
    pub fn first(&self) -> Result<&Reply, DcsError> {
        self.replies.first().ok_or_else(|| DcsError::Unknown("ZooKeeper sent no response".to_owned()))
    }
}

enum Failure {
    NotSent(String),
    Lost(String),
    Denied(String),
}

pub(super) struct Session {
    servers: Arc<Servers>,
    clock: Clock,
    purpose: Purpose,
    /// In milliseconds.
    asked: AtomicU64,
    held: Mutex<Option<Held>>,
    id: AtomicI64,
}

impl Session {
    pub fn new(servers: Arc<Servers>, purpose: Purpose, ttl: Duration, clock: Clock) -> Self {
        let session =
            Self { servers, clock, purpose, asked: AtomicU64::new(0), held: Mutex::new(None), id: AtomicI64::new(0) };
        session.set_ttl(ttl);
        session
    }

    /// The session ID, or 0.
    pub fn id(&self) -> i64 {
        self.id.load(Ordering::Acquire)
    }

    /// ZooKeeper cannot change the timeout of a session, so the next request creates a new session.
    pub fn set_ttl(&self, ttl: Duration) {
        self.asked.store(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1), Ordering::Release);
    }

    /// Returns the session with a connection that is not known to be broken.
    pub async fn open(&self, time_limit: Duration) -> Result<Held, DcsError> {
        self.connected(time_limit).await.map_err(|failure| match failure {
            Failure::Denied(text) => DcsError::Refused(text),
            Failure::NotSent(text) | Failure::Lost(text) => DcsError::Unreachable(text),
        })
    }

    async fn connected(&self, time_limit: Duration) -> Result<Held, Failure> {
        let left = countdown(&self.clock, time_limit);
        let Ok(mut held) = timeout(time_limit, self.held.lock()).await else {
            return Err(Failure::NotSent("connecting to ZooKeeper timed out".to_owned()));
        };
        let asked = Duration::from_millis(self.asked.load(Ordering::Acquire));
        let present = held.as_ref().filter(|held| held.asked == asked);
        if let Some(present) = present.filter(|held| held.connection.broken().is_none()) {
            return Ok(present.clone());
        }
        let mut wanted = match present {
            Some(present) => present.identity.clone(),
            None => Identity { timeout: asked, ..Identity::default() },
        };
        let pings = if self.purpose == Purpose::Lease { PINGS } else { 3 };
        loop {
            match self.servers.connect(&wanted, pings, left()).await {
                Ok((connection, identity, route)) => {
                    if self.purpose == Purpose::Data {
                        connection.keep_for_ever();
                    }
                    self.id.store(identity.id, Ordering::Release);
                    let open = Held { connection: Arc::new(connection), identity, route, asked };
                    if let Some(text) = open.shortfall().filter(|_| self.purpose == Purpose::Lease && wanted.id == 0) {
                        tracing::warn!("{text}. Until then the leader lock and the member key expire that much sooner");
                    }
                    *held = Some(open.clone());
                    return Ok(open);
                }
                Err(OpenError::Expired) if wanted.id != 0 => {
                    if self.purpose == Purpose::Lease {
                        tracing::warn!("Our session in ZooKeeper has expired");
                    }
                    wanted = Identity { timeout: asked, ..Identity::default() };
                    self.forget(&mut held);
                }
                Err(OpenError::Expired) => {
                    return Err(Failure::NotSent("ZooKeeper did not create a session".to_owned()));
                }
                Err(OpenError::Failed(text)) => return Err(Failure::NotSent(text)),
                Err(OpenError::Denied(text)) => return Err(Failure::Denied(text)),
            }
        }
    }

    fn forget(&self, held: &mut Option<Held>) {
        *held = None;
        self.id.store(0, Ordering::Release);
    }

    /// Pipelines the requests, and retries until all get a response.
    pub async fn ask(
        &self,
        effect: Effect,
        retries: Retries,
        time_limit: Duration,
        requests: &[Request],
    ) -> Result<Response, DcsError> {
        let servers = self.servers.rotation().len();
        let mut attempts = Attempts::new(self.clock.mono(), time_limit, servers, retries);
        let (mut perhaps_done, mut last) = (false, "no time left".to_owned());
        loop {
            match attempts.next(self.clock.mono()) {
                Next::GiveUp if perhaps_done => return Err(DcsError::Unknown(last)),
                Next::GiveUp => return Err(DcsError::Unreachable(last)),
                Next::Pause(time) => sleep(time).await,
                Next::Try(time) => match self.once(time, requests).await {
                    Ok((replies, held)) => return Ok(Response { replies, held, perhaps_done_before: perhaps_done }),
                    Err(Failure::Denied(text)) => return Err(DcsError::Refused(text)),
                    Err(Failure::NotSent(text)) => last = text,
                    Err(Failure::Lost(text)) => {
                        perhaps_done |= effect == Effect::Write;
                        last = text;
                    }
                },
            }
        }
    }

    async fn once(&self, time: Duration, requests: &[Request]) -> Result<(Vec<Reply>, Held), Failure> {
        let left = countdown(&self.clock, time);
        let held = self.connected(time).await?;
        let replies = match timeout(left(), held.connection.ask(requests)).await {
            Ok(Ok(replies)) => replies,
            Ok(Err(reason)) => return Err(self.lost(&held, reason)),
            Err(_) => {
                held.connection.abandon("the server does not respond");
                return Err(self.lost(&held, "ZooKeeper does not respond".to_owned()));
            }
        };
        if replies.iter().any(|reply| reply.refusal() == Some(Refusal::SessionExpired)) {
            held.connection.abandon("the session has expired");
            return Err(Failure::NotSent("the session in ZooKeeper has expired".to_owned()));
        }
        // The ACL may have been changed to the new credentials by now. Other requests of the batch may have been
        // applied.
        if held.route.is_former_access && replies.iter().any(Reply::is_denied) {
            held.connection.abandon("the old credentials have no permission");
            return Err(Failure::Lost("ZooKeeper: no permission".to_owned()));
        }
        Ok((replies, held))
    }

    fn lost(&self, held: &Held, reason: String) -> Failure {
        self.servers.rotation().failed(&held.route.server);
        Failure::Lost(reason)
    }

    /// Closes the connection, so that the next request continues the session on a new one. Waits for a connection attempt
    /// in progress, which may use the previous settings.
    pub async fn reconnect(&self) {
        if let Some(held) = &*self.held.lock().await {
            held.connection.abandon("reconnecting");
        }
    }

    /// Closes the session, which deletes its ephemeral nodes.
    pub async fn end(&self, time_limit: Duration) -> Result<(), DcsError> {
        if self.id() == 0 {
            return Ok(());
        }
        let response = self.ask(Effect::Write, Retries::OneRound, time_limit, &[Request::close()]).await;
        if let Ok(mut held) = self.held.try_lock() {
            self.forget(&mut held);
        }
        response.map(|_| ())
    }
}
