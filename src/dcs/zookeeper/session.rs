//! A session, which may go on over other connections to other servers, and requests in it.

use super::connection::{Connection, Identity, OpenError};
use super::protocol::{Refusal, Reply, Request};
use super::servers::{Route, Servers};
use crate::clock::Clock;
use crate::dcs::failover::{Attempts, Effect, Next, Patience};
use crate::dcs::{DcsError, Lease, countdown};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// What a session is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reads, watches, and writes that outlive it. It is kept alive as long as this process lives.
    Data,
    /// The keys of a member. Like a lease it ends when its member renews it no more.
    Lease,
}

/// So often within its time-out a session is kept alive while its member leads.
pub(super) const PINGS: u32 = 10;

/// An open session.
#[derive(Clone)]
pub(super) struct Held {
    pub connection: Arc<Connection>,
    pub identity: Identity,
    route: Route,
    /// The time-out that was asked for.
    asked: Duration,
}

impl Held {
    pub fn lease(&self) -> Lease {
        Lease { until: self.connection.known_alive_at() + self.identity.timeout }
    }
}

/// The answers to requests that were sent together.
pub(super) struct Answer {
    pub replies: Vec<Reply>,
    pub held: Held,
    /// An earlier try got no answer and may have changed something.
    pub perhaps_done_before: bool,
}

impl Answer {
    pub fn first(&self) -> Result<&Reply, DcsError> {
        self.replies.first().ok_or_else(|| DcsError::Unknown("ZooKeeper gave no answer".to_owned()))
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

    /// The number of the session; 0: there is none.
    pub fn id(&self) -> i64 {
        self.id.load(Ordering::Acquire)
    }

    /// ZooKeeper cannot change the time-out of a session: the next request begins another one.
    pub fn set_ttl(&self, ttl: Duration) {
        self.asked.store(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1), Ordering::Release);
    }

    /// The session with a connection that works as far as is known.
    pub async fn open(&self, budget: Duration) -> Result<Held, DcsError> {
        self.connected(budget).await.map_err(|failure| match failure {
            Failure::Denied(text) => DcsError::Refused(text),
            Failure::NotSent(text) | Failure::Lost(text) => DcsError::Unreachable(text),
        })
    }

    async fn connected(&self, budget: Duration) -> Result<Held, Failure> {
        let left = countdown(&self.clock, budget);
        let Ok(mut held) = timeout(budget, self.held.lock()).await else {
            return Err(Failure::NotSent("no connection to ZooKeeper in time".to_owned()));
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
                Err(OpenError::Expired) => return Err(Failure::NotSent("ZooKeeper begins no session".to_owned())),
                Err(OpenError::Failed(text)) => return Err(Failure::NotSent(text)),
                Err(OpenError::Denied(text)) => return Err(Failure::Denied(text)),
            }
        }
    }

    fn forget(&self, held: &mut Option<Held>) {
        *held = None;
        self.id.store(0, Ordering::Release);
    }

    /// Sends requests together, again and again until they are answered.
    pub async fn ask(
        &self,
        effect: Effect,
        patience: Patience,
        budget: Duration,
        requests: &[Request],
    ) -> Result<Answer, DcsError> {
        let servers = self.servers.rotation().len();
        let mut attempts = Attempts::new(self.clock.mono(), budget, servers, patience);
        let (mut perhaps_done, mut last) = (false, "no time is left".to_owned());
        loop {
            match attempts.next(self.clock.mono()) {
                Next::GiveUp if perhaps_done => return Err(DcsError::Unknown(last)),
                Next::GiveUp => return Err(DcsError::Unreachable(last)),
                Next::Pause(time) => sleep(time).await,
                Next::Try(time) => match self.once(time, requests).await {
                    Ok((replies, held)) => return Ok(Answer { replies, held, perhaps_done_before: perhaps_done }),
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
                held.connection.abandon("the server does not answer");
                return Err(self.lost(&held, "ZooKeeper does not answer".to_owned()));
            }
        };
        if replies.iter().any(|reply| reply.refusal() == Some(Refusal::SessionExpired)) {
            held.connection.abandon("the session has expired");
            return Err(Failure::NotSent("the session in ZooKeeper has expired".to_owned()));
        }
        // The permissions may have passed to the new login by now. Others of these requests may have been carried out.
        if held.route.is_former_access && replies.iter().any(Reply::is_denied) {
            held.connection.abandon("the former login has no permission");
            return Err(Failure::Lost("ZooKeeper: no permission".to_owned()));
        }
        Ok((replies, held))
    }

    fn lost(&self, held: &Held, reason: String) -> Failure {
        self.servers.rotation().failed(&held.route.server);
        Failure::Lost(reason)
    }

    /// The next request takes the session up over another connection, unless one is just being opened.
    pub fn reconnect(&self) {
        if let Ok(held) = self.held.try_lock()
            && let Some(held) = &*held
        {
            held.connection.abandon("another connection is wanted");
        }
    }

    /// Ends the session, and every node that ends with it.
    pub async fn end(&self, budget: Duration) -> Result<(), DcsError> {
        if self.id() == 0 {
            return Ok(());
        }
        let answer = self.ask(Effect::Write, Patience::OneRound, budget, &[Request::close()]).await;
        if let Ok(mut held) = self.held.try_lock() {
            self.forget(&mut held);
        }
        answer.map(|_| ())
    }
}
