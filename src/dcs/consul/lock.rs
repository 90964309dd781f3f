//! The keys that are bound to the member's session: its member key and the leader lock.

use super::request::Change;
use super::response::{Node, Refusal};
use super::session::Session;
use super::{ConsulStore, changes_all_the_time};
use crate::dcs::failover::Retries;
use crate::dcs::key_value::{held_by, not_acquired};
use crate::dcs::{DcsError, Lease, countdown};
use crate::types::Mono;
use std::time::Duration;
use tokio::time::sleep;

/// An operation gives up if the key or the session changes this many times.
const TURNS: usize = 4;
/// Longer than the lock delay of a member's session.
const LOCK_DELAY: Duration = Duration::from_millis(5);
/// A write of the member key skips the renewal if the last one is less than this fraction of the session's lifetime
/// ago, which means in the same cycle.
const FRESH: u32 = 15;

impl ConsulStore {
    /// The lease of a renewed session.
    ///
    /// Consul expires a session after twice its TTL, measured on the Consul leader from the last renewal or from that
    /// server's election. A renewal needs no majority, so a suspended server that does not yet know it was deposed may
    /// acknowledge it. The lease therefore counts from before a quorum read that preceded the renewal.
    fn lease(looked: Mono, session: &Session) -> Lease {
        Lease { until: looked + session.lasts }
    }

    pub(super) async fn take_lock(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let (leader, looked) = self.leader(left()).await?;
            if leader.is_some() && !perhaps_done {
                return Err(not_acquired());
            }
            let session = self.sessions.keep(&self.caller, Duration::ZERO, left()).await?;
            if let Some(leader) = leader {
                return if leader.is_bound_to(&session.id) {
                    Ok(Self::lease(looked, &session))
                } else {
                    Err(not_acquired())
                };
            }
            match self.bind_leader(member, &session, None, &mut perhaps_done, left()).await? {
                Ok(()) => return Ok(Self::lease(looked, &session)),
                Err(Refusal::Condition) if !perhaps_done => return Err(not_acquired()),
                Err(_) => {}
            }
        }
        Err(changes_all_the_time("leader"))
    }

    pub(super) async fn renew_lock(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let (leader, looked) = self.leader(left()).await?;
            if let Some(other) = leader.as_ref().map(Node::value).filter(|name| name != member.as_bytes()) {
                return Err(held_by(&String::from_utf8_lossy(&other)));
            }
            let session = self.sessions.keep(&self.caller, Duration::ZERO, left()).await?;
            if leader.as_ref().is_some_and(|leader| leader.is_bound_to(&session.id)) {
                return Ok(Self::lease(looked, &session));
            }
            if leader.is_some() {
                tracing::warn!("Recreating the leader key due to session mismatch");
            }
            let over = leader.map(|leader| leader.modify_index);
            if self.bind_leader(member, &session, over, &mut perhaps_done, left()).await?.is_ok() {
                return Ok(Self::lease(looked, &session));
            }
        }
        Err(changes_all_the_time("leader"))
    }

    /// A quorum read of the leader key, and the time before it was sent.
    async fn leader(&self, time_limit: Duration) -> Result<(Option<Node>, Mono), DcsError> {
        self.read("leader", Retries::UntilTimeout, time_limit).await
    }

    /// Creates the leader key. It replaces version `over`, or requires that the key is absent.
    async fn bind_leader(
        &self,
        member: &str,
        session: &Session,
        over: Option<u64>,
        perhaps_done: &mut bool,
        time_limit: Duration,
    ) -> Result<Result<(), Refusal>, DcsError> {
        let key = self.keys.key("leader");
        // `lock` also succeeds on an existing key that has no session, so absence is a separate condition.
        let mut changes = match over {
            Some(version) => Change::delete_version(&key, version).into(),
            None => vec![Change::set_over(&key, member, 0)],
        };
        changes.push(Change::lock(&key, member, &session.id));
        let written = self.write("leader", &changes, Retries::UntilTimeout, time_limit).await?;
        *perhaps_done |= written.perhaps_done_before;
        self.settle(written.version.map(|_| ()), session).await
    }

    /// Prepares for the next attempt after a refusal.
    async fn settle(&self, outcome: Result<(), Refusal>, session: &Session) -> Result<Result<(), Refusal>, DcsError> {
        match outcome {
            Err(Refusal::LockDelay) => sleep(LOCK_DELAY).await,
            Err(Refusal::NoSession) => self.sessions.forget(session),
            Ok(()) | Err(Refusal::Condition) => {}
        }
        Ok(outcome)
    }

    pub(super) async fn touch_key(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let (name, key) = (format!("members/{member}"), self.keys.member(member));
        for _ in 0..TURNS {
            let fresh = self.sessions.present().map_or(Duration::ZERO, |session| session.lasts / FRESH);
            let session = self.sessions.keep(&self.caller, fresh, left()).await?;
            if written_in == Some(session.number) {
                return Ok(session.number);
            }
            let lock = || Change::lock(&key, value, &session.id);
            let mut written = self.write(&name, &[lock()], Retries::OneRound, left()).await?;
            if written.version == Err(Refusal::Condition) {
                // An earlier process of this member holds the key, or our own session from before a change of `ttl`.
                let replace = [Change::delete(&key), lock()];
                written = self.write(&name, &replace, Retries::OneRound, left()).await?;
            }
            if self.settle(written.version.map(|_| ()), &session).await?.is_ok() {
                return Ok(session.number);
            }
        }
        Err(changes_all_the_time(&name))
    }
}
