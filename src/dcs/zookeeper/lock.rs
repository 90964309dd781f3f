//! The member key and the leader lock: ephemeral nodes of the lease session.

use super::protocol::{Refusal, Reply, Request};
use super::renewal::Renewed;
use super::session::{PINGS, Response};
use super::{ZooKeeperStore, of_refusal, revision};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::key_value::{Release, held_by, not_acquired};
use crate::dcs::{DcsError, Lease, countdown};
use std::time::Duration;

/// An operation gives up if the node changes this many times.
const TURNS: usize = 3;
/// Pings between two renewals extend the lease. They stop this fraction of the timeout after the last renewal, so that
/// a hung member does not keep the lock.
const KEPT_FOR: u32 = 3;

impl ZooKeeperStore {
    /// Creates the leader node and increments the version of the cluster's parent node. Every new node has version 0,
    /// so a late deletion could not otherwise distinguish it from its predecessor. See [`Self::release_lock`].
    fn lock(&self, member: &str) -> [Request; 2] {
        let leader = self.keys.key("leader");
        [Request::create(&leader, member, &self.permissions, true), Request::set(&self.root(), "", None)]
    }

    pub(super) async fn take_lock(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let (left, leader) = (countdown(&self.clock, time_limit), self.keys.key("leader"));
        let _writing = self.watcher.writing("leader");
        // A member that is not the leader last used this session a cycle ago, which would shorten the lease by that
        // much. The ZooKeeper leader learns immediately of a new connection that resumes the session.
        let held = self.lease.ask(Effect::Read, Retries::UntilTimeout, left(), &[]).await?.held;
        held.check_timeout()?;
        if self.clock.mono().since(held.connection.known_alive_at()) > held.identity.timeout / PINGS {
            drop(tokio::time::timeout(left(), self.lease.reconnect()).await);
        }
        for _ in 0..TURNS {
            let requests = [Request::all(&self.lock(member)), Request::get(&leader)];
            let response = self.lease.ask(Effect::Write, Retries::UntilTimeout, left(), &requests).await?;
            match response.first()?.transaction_refusal() {
                None => return Ok(self.holds(&response)),
                Some(Refusal::NoNode) => self.make_parents(&leader, left()).await?,
                Some(Refusal::NodeExists) => {
                    let owner = response.replies.last().and_then(|reply| reply.data().ok()).map(|(_, stat)| stat.owner);
                    if response.perhaps_done_before && owner == Some(response.held.identity.id) {
                        return Ok(self.holds(&response));
                    }
                    return Err(not_acquired());
                }
                Some(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(DcsError::Unreachable("the cluster's parent nodes keep being deleted".to_owned()))
    }

    /// Records that this response shows we hold the lock, and returns the lease.
    fn holds(&self, response: &Response) -> Lease {
        if let Some(Ok((_, stat))) = response.replies.last().map(Reply::data) {
            self.watcher.note("leader", Some(stat.changed));
        }
        let held = &response.held;
        held.connection.keep_until(self.clock.mono() + held.identity.timeout / KEPT_FOR);
        let lease = held.lease();
        self.renewals.note(Renewed::LeaderLock, lease.until, held.identity.timeout);
        lease
    }

    /// Uses a transaction, because any server can serve a read. A transaction proves that the server is, or follows, a
    /// leader with a majority.
    pub(super) async fn renew_lock(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let (left, leader) = (countdown(&self.clock, time_limit), self.keys.key("leader"));
        for _ in 0..TURNS {
            let requests = [Request::all(&[Request::check(&leader, None)]), Request::get(&leader)];
            let response = self.lease.ask(Effect::Read, Retries::UntilTimeout, left(), &requests).await?;
            response.held.check_timeout()?;
            let is_there = response.first()?.transaction_refusal().is_none();
            let stat = match response.replies.last().map(Reply::data) {
                Some(Ok((name, _))) if name != member.as_bytes() => {
                    return Err(held_by(&String::from_utf8_lossy(&name)));
                }
                Some(Ok((_, stat))) => stat,
                Some(Err(Refusal::NoNode)) | None => return self.take_lock(member, left()).await,
                Some(Err(refusal)) => return Err(of_refusal(refusal)),
            };
            if stat.owner == response.held.identity.id {
                if is_there {
                    return Ok(self.holds(&response));
                }
                continue;
            }
            tracing::warn!("Recreating the leader ZNode due to ownership mismatch");
            let _writing = self.watcher.writing("leader");
            let [create, mark] = self.lock(member);
            let replace = Request::all(&[Request::delete(&leader, Some(stat.version)), create, mark]);
            let requests = [replace, Request::get(&leader)];
            let response = self.lease.ask(Effect::Write, Retries::UntilTimeout, left(), &requests).await?;
            if response.first()?.transaction_refusal().is_none() {
                return Ok(self.holds(&response));
            }
        }
        Err(DcsError::Unknown("the leader key keeps changing".to_owned()))
    }

    /// Deletes this version of the leader node. The transaction also checks the parent's version, which was read first.
    /// That check fails if any member has acquired the lock since, however late the request arrives.
    pub(super) async fn release_lock(
        &self,
        member: &str,
        version: Revision,
        time_limit: Duration,
    ) -> Result<Release, DcsError> {
        let (left, leader, root) = (countdown(&self.clock, time_limit), self.keys.key("leader"), self.root());
        let requests = [Request::sync(&root), Request::exists(&root, false), Request::get(&leader)];
        let response = self.data.ask(Effect::Read, Retries::OneRound, left(), &requests).await?;
        let folder = response.replies.get(1).and_then(|reply| reply.stat().ok());
        let node = response.replies.last().and_then(|reply| reply.data().ok());
        let node = node.filter(|(name, stat)| name == member.as_bytes() && revision(stat.changed) == version);
        let Some((folder, (_, stat))) = folder.zip(node) else { return Ok(Release::NotFound) };
        let _writing = self.watcher.writing("leader");
        let checks = [Request::check(&root, Some(folder.version)), Request::delete(&leader, Some(stat.version))];
        let response = self.data.ask(Effect::Write, Retries::OneRound, left(), &[Request::all(&checks)]).await?;
        match response.first()?.transaction_refusal() {
            None => {
                self.watcher.note("leader", None);
                Ok(Release::Done)
            }
            Some(Refusal::NoNode | Refusal::BadVersion) if response.perhaps_done_before => Ok(Release::PerhapsDone),
            Some(Refusal::NoNode | Refusal::BadVersion) => Ok(Release::NotFound),
            Some(refusal) => Err(of_refusal(refusal)),
        }
    }

    /// Returns the session and its timeout.
    pub(super) async fn touch_key(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<(u64, Duration), DcsError> {
        let (left, path) = (countdown(&self.clock, time_limit), self.keys.member(member));
        let create = || Request::create(&path, value, &self.permissions, true);
        for _ in 0..TURNS {
            let response =
                self.lease.ask(Effect::Read, Retries::UntilTimeout, left(), &[Request::exists(&path, false)]).await?;
            let id = response.held.identity.id;
            let session = u64::from_ne_bytes(id.to_ne_bytes());
            let touched = (session, response.held.identity.timeout);
            let change = match response.first()?.stat() {
                Ok(stat) if stat.owner == id && written_in == Some(session) => return Ok(touched),
                Ok(stat) if stat.owner == id => Request::set(&path, value, None),
                Ok(stat) => {
                    tracing::warn!("Recreating the member ZNode due to ownership mismatch");
                    Request::all(&[Request::delete(&path, Some(stat.version)), create()])
                }
                Err(Refusal::NoNode) => create(),
                Err(refusal) => return Err(of_refusal(refusal)),
            };
            let response = self.lease.ask(Effect::Write, Retries::OneRound, left(), &[change]).await?;
            // This also works for a single change, whose response is not a list of results.
            match response.first()?.transaction_refusal() {
                // The session has been replaced in the meantime, and its key is deleted with it.
                None if response.held.identity.id != id => {}
                None => return Ok(touched),
                Some(Refusal::NoNode) => self.make_parents(&path, left()).await?,
                Some(Refusal::NodeExists | Refusal::BadVersion) => {}
                Some(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(DcsError::Unknown("the member key keeps changing".to_owned()))
    }
}
