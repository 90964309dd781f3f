//! What ends with a member: its key and the leader lock, ephemeral nodes of the lease's session (DCS-26, DCS-27).

use super::protocol::{Refusal, Reply, Request};
use super::session::{Answer, PINGS};
use super::{ZooKeeperStore, of_refusal, revision};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Patience};
use crate::dcs::key_value::{Release, held_by, not_acquired};
use crate::dcs::{DcsError, Lease, countdown};
use std::time::Duration;

/// More turns than this in one operation mean that the store does not come to rest.
const TURNS: usize = 3;
/// Signs of life between two renewals make the lease longer. They end this part of the time-out after the last renewal, so that
/// a member that hangs does not keep the lock.
const KEPT_FOR: u32 = 3;

impl ZooKeeperStore {
    /// Makes the leader node. The folder of the cluster gets a new version with it: every new node has version 0, so a late
    /// deletion could not tell it from the one before. See [`Self::release_lock`].
    fn lock(&self, member: &str) -> [Request; 2] {
        let leader = self.keys.key("leader");
        [Request::create(&leader, member, &self.permissions, true), Request::set(&self.root(), "", None)]
    }

    pub(super) async fn take_lock(&self, member: &str, budget: Duration) -> Result<Lease, DcsError> {
        let (left, leader) = (countdown(&self.clock, budget), self.keys.key("leader"));
        let _writing = self.watcher.writing("leader");
        // Whoever does not lead has given its last sign of life a cycle ago, and the lease would be shorter by that. A connection
        // that takes the session up again is one that the leading server hears of at once.
        let held = self.lease.ask(Effect::Read, Patience::Budget, left(), &[]).await?.held;
        if self.clock.mono().since(held.connection.known_alive_at()) > held.identity.timeout / PINGS {
            self.lease.reconnect();
        }
        for _ in 0..TURNS {
            let requests = [Request::all(&self.lock(member)), Request::get(&leader)];
            let answer = self.lease.ask(Effect::Write, Patience::Budget, left(), &requests).await?;
            match answer.first()?.transaction_refusal() {
                None => return Ok(self.holds(&answer)),
                Some(Refusal::NoNode) => self.make_parents(&leader, left()).await?,
                Some(Refusal::NodeExists) => {
                    let owner = answer.replies.last().and_then(|reply| reply.data().ok()).map(|(_, stat)| stat.owner);
                    if answer.perhaps_done_before && owner == Some(answer.held.identity.id) {
                        return Ok(self.holds(&answer));
                    }
                    return Err(not_acquired());
                }
                Some(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(DcsError::Unreachable("the folders of the cluster vanish all the time".to_owned()))
    }

    /// The lock is ours by this answer.
    fn holds(&self, answer: &Answer) -> Lease {
        if let Some(Ok((_, stat))) = answer.replies.last().map(Reply::data) {
            self.watcher.note("leader", Some(stat.changed));
        }
        let held = &answer.held;
        held.connection.keep_until(self.clock.mono() + held.identity.timeout / KEPT_FOR);
        held.lease()
    }

    /// A transaction proves that the server leads or follows one that a majority follows: any server answers a read.
    pub(super) async fn renew_lock(&self, member: &str, budget: Duration) -> Result<Lease, DcsError> {
        let (left, leader) = (countdown(&self.clock, budget), self.keys.key("leader"));
        for _ in 0..TURNS {
            let requests = [Request::all(&[Request::check(&leader, None)]), Request::get(&leader)];
            let answer = self.lease.ask(Effect::Read, Patience::Budget, left(), &requests).await?;
            let is_there = answer.first()?.transaction_refusal().is_none();
            let stat = match answer.replies.last().map(Reply::data) {
                Some(Ok((name, _))) if name != member.as_bytes() => {
                    return Err(held_by(&String::from_utf8_lossy(&name)));
                }
                Some(Ok((_, stat))) => stat,
                Some(Err(Refusal::NoNode)) | None => return self.take_lock(member, left()).await,
                Some(Err(refusal)) => return Err(of_refusal(refusal)),
            };
            if stat.owner == answer.held.identity.id {
                if is_there {
                    return Ok(self.holds(&answer));
                }
                continue;
            }
            tracing::warn!("Recreating the leader ZNode due to ownership mismatch");
            let _writing = self.watcher.writing("leader");
            let [create, mark] = self.lock(member);
            let anew = Request::all(&[Request::delete(&leader, Some(stat.version)), create, mark]);
            let requests = [anew, Request::get(&leader)];
            let answer = self.lease.ask(Effect::Write, Patience::Budget, left(), &requests).await?;
            if answer.first()?.transaction_refusal().is_none() {
                return Ok(self.holds(&answer));
            }
        }
        Err(DcsError::Unknown("the leader key changes all the time".to_owned()))
    }

    /// Deletes this version of the leader node. The condition on the folder's version, which was read first, fails when a
    /// member has taken the lock anew since, however late the request arrives.
    pub(super) async fn release_lock(
        &self,
        member: &str,
        version: Revision,
        budget: Duration,
    ) -> Result<Release, DcsError> {
        let (left, leader, root) = (countdown(&self.clock, budget), self.keys.key("leader"), self.root());
        let requests = [Request::sync(&root), Request::exists(&root, false), Request::get(&leader)];
        let answer = self.data.ask(Effect::Read, Patience::OneRound, left(), &requests).await?;
        let folder = answer.replies.get(1).and_then(|reply| reply.stat().ok());
        let node = answer.replies.last().and_then(|reply| reply.data().ok());
        let node = node.filter(|(name, stat)| name == member.as_bytes() && revision(stat.changed) == version);
        let Some((folder, (_, stat))) = folder.zip(node) else { return Ok(Release::NotFound) };
        let _writing = self.watcher.writing("leader");
        let checks = [Request::check(&root, Some(folder.version)), Request::delete(&leader, Some(stat.version))];
        let answer = self.data.ask(Effect::Write, Patience::OneRound, left(), &[Request::all(&checks)]).await?;
        match answer.first()?.transaction_refusal() {
            None => {
                self.watcher.note("leader", None);
                Ok(Release::Done)
            }
            Some(Refusal::NoNode | Refusal::BadVersion) if answer.perhaps_done_before => Ok(Release::PerhapsDone),
            Some(Refusal::NoNode | Refusal::BadVersion) => Ok(Release::NotFound),
            Some(refusal) => Err(of_refusal(refusal)),
        }
    }

    pub(super) async fn touch_key(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        budget: Duration,
    ) -> Result<u64, DcsError> {
        let (left, path) = (countdown(&self.clock, budget), self.keys.member(member));
        let create = || Request::create(&path, value, &self.permissions, true);
        for _ in 0..TURNS {
            let answer =
                self.lease.ask(Effect::Read, Patience::Budget, left(), &[Request::exists(&path, false)]).await?;
            let id = answer.held.identity.id;
            let session = u64::from_ne_bytes(id.to_ne_bytes());
            let change = match answer.first()?.stat() {
                Ok(stat) if stat.owner == id && written_in == Some(session) => return Ok(session),
                Ok(stat) if stat.owner == id => Request::set(&path, value, None),
                Ok(stat) => {
                    tracing::warn!("Recreating the member ZNode due to ownership mismatch");
                    Request::all(&[Request::delete(&path, Some(stat.version)), create()])
                }
                Err(Refusal::NoNode) => create(),
                Err(refusal) => return Err(of_refusal(refusal)),
            };
            let answer = self.lease.ask(Effect::Write, Patience::OneRound, left(), &[change]).await?;
            // The answer to a single change is no list of results, and reads as none.
            match answer.first()?.transaction_refusal() {
                // The session has ended meanwhile, and the key with it.
                None if answer.held.identity.id != id => {}
                None => return Ok(session),
                Some(Refusal::NoNode) => self.make_parents(&path, left()).await?,
                Some(Refusal::NodeExists | Refusal::BadVersion) => {}
                Some(refusal) => return Err(of_refusal(refusal)),
            }
        }
        Err(DcsError::Unknown("the member key changes all the time".to_owned()))
    }
}
