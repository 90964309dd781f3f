//! The etcd back end, using the v2 API. That API has no sessions: each key has its own TTL.
//!
//! A key belongs to this client if it has the creation index that this client recorded. Refreshing a key or updating
//! its value keeps that index.

mod caller;
mod request;
mod response;
mod watch;

use super::etcd_watch::Watcher;
use super::etcd3::{self, Discovery, EtcdSettings};
use super::failover::{Effect, Retries, Rotation};
use super::key_value::{
    Entry, Expect, KeyValueStore, Release, Revisions, ShouldWake, changed_by_other, held_by, not_acquired,
    refused_write,
};
use super::{ClientRole, ConnectError, DcsError, Lease, Scope, ServerClusters, StoreServer, countdown};
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::{Store, StoreKind};
use crate::net::Names;
use crate::types::Mono;
use async_trait::async_trait;
use caller::{Access, Caller, Response};
use parking_lot::Mutex;
use request::Request;
use response::{Node, code};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

struct Etcd2Store {
    keys: Keys,
    caller: Arc<Caller>,
    /// The TTL of our keys in seconds.
    ttl: AtomicU64,
    /// A random ID of this process, used in place of a session ID.
    session: u64,
    /// The creation index of our leader key, or 0.
    leader: AtomicU64,
    /// This process acts on behalf of an agent that has exited and may have been restarted.
    is_deputy: bool,
    member: Mutex<Option<OwnMember>>,
    seen: Mutex<Revisions>,
    watcher: Watcher<Caller>,
}

/// The member key as we last wrote it.
#[derive(Clone, Debug)]
struct OwnMember {
    name: String,
    created: u64,
    modified: u64,
    /// The time before the last write or refresh was sent.
    renewed: Mono,
    /// In seconds.
    ttl: u64,
}

pub const KIND: StoreKind = StoreKind { section: "etcd", check: etcd3::KIND.check };

/// Creates the client without connecting.
pub(super) fn connect(
    place: &Scope<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let store = Etcd2Store::new(place, &EtcdSettings::of(store), role.name().unwrap_or_default(), clock.clone())?;
    Ok(Box::new(Etcd2Store { is_deputy: matches!(role, ClientRole::OnBehalfOf(_)), ..store }))
}

impl Etcd2Store {
    /// # Errors
    /// The TLS files are invalid, or no host is configured.
    fn new(place: &Scope<'_>, etcd: &EtcdSettings, name: &str, clock: Clock) -> Result<Self, ConnectError> {
        let scheme = if etcd.https { "https" } else { "http" };
        let hosts: Vec<String> = etcd.hosts.iter().map(|host| format!("{scheme}://{host}")).collect();
        let discovery = Discovery::new(etcd);
        if hosts.is_empty() && discovery.is_none() {
            return Err(ConnectError::Invalid("etcd.hosts: no host is configured".to_owned()));
        }
        let access = Access::new(etcd, Names::system(clock.clone()))
            .map_err(|error| ConnectError::Invalid(format!("etcd: {error}")))?;
        // Members start at different hosts.
        let rotation = Rotation::new(hosts, name.bytes().map(usize::from).sum());
        let keys = place.keys();
        Ok(Self {
            caller: Arc::new(Caller::new(access, clock, rotation, discovery, !etcd.use_proxies)),
            ttl: AtomicU64::new(place.ttl.as_secs().max(1)),
            session: fastrand::u64(1..),
            leader: AtomicU64::new(0),
            is_deputy: false,
            member: Mutex::default(),
            seen: Mutex::default(),
            watcher: Watcher::new(keys.prefix()),
            keys,
        })
    }

    fn ttl(&self) -> u64 {
        self.ttl.load(Ordering::Acquire)
    }

    async fn write(&self, retries: Retries, time_limit: Duration, request: Request) -> Result<Response, DcsError> {
        let response = self.caller.call(Effect::Write, retries, time_limit, &request).await?;
        if let Ok(node) = &response.node {
            self.seen.lock().note_own(node.modified);
        }
        Ok(response)
    }

    async fn read(&self, name: &str, retries: Retries, time_limit: Duration) -> Result<Option<Node>, DcsError> {
        let request = Request::get(self.keys.key(name));
        let response = self.caller.call(Effect::Read, retries, time_limit, &request).await?;
        match response.node {
            Ok(node) => Ok(Some(node)),
            Err(refusal) if refusal.code == code::KEY_NOT_FOUND => Ok(None),
            Err(refusal) => Err(refusal.unexpected()),
        }
    }

    /// The version of the leader key is its creation index, because every refresh changes its modification index.
    fn entry(&self, node: Node) -> Entry {
        let leads = node.key == self.keys.key("leader");
        let own = if leads {
            self.leader.load(Ordering::Acquire)
        } else {
            self.member.lock().as_ref().map_or(0, |member| member.created)
        };
        Entry {
            revision: Revision(if leads { node.created } else { node.modified }),
            own_session: own == node.created,
            key: node.key,
            value: node.value.into_bytes(),
        }
    }

    fn lease(&self, response: &Response, ttl: u64) -> Lease {
        Lease { until: response.sent + Duration::from_secs(ttl) }
    }

    /// Extends the TTL of the leader key if it has our name. Returns `None` if the key is missing.
    async fn refresh_leader(&self, member: &str, time_limit: Duration) -> Result<Option<Lease>, DcsError> {
        let ttl = self.ttl();
        let request = Request::put(self.keys.key("leader")).refresh(ttl).with("prevValue", member);
        let response = self.write(Retries::UntilTimeout, time_limit, request).await?;
        match &response.node {
            Ok(node) => {
                self.leader.store(node.created, Ordering::Release);
                Ok(Some(self.lease(&response, ttl)))
            }
            Err(refusal) if refusal.code == code::KEY_NOT_FOUND => Ok(None),
            Err(refusal) if refusal.code == code::COMPARE_FAILED => Err(held_by(refusal.present())),
            Err(refusal) => Err(refusal.unexpected()),
        }
    }

    /// Creates the leader key. Returns `None` if it exists.
    async fn create_leader(&self, member: &str, time_limit: Duration) -> Result<Option<Lease>, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let ttl = self.ttl();
        let request = Request::put(self.keys.key("leader")).value(member).ttl(ttl).with("prevExist", "false");
        let response = self.write(Retries::UntilTimeout, left(), request).await?;
        match &response.node {
            Ok(node) => {
                self.leader.store(node.created, Ordering::Release);
                Ok(Some(self.lease(&response, ttl)))
            }
            // An earlier attempt whose response was lost may have created the key.
            Err(refusal) if refusal.code == code::KEY_EXISTS && response.perhaps_done_before => {
                match self.refresh_leader(member, left()).await {
                    Err(DcsError::Conflict(_)) => Ok(None),
                    other => other,
                }
            }
            Err(refusal) if refusal.code == code::KEY_EXISTS => Ok(None),
            Err(refusal) => Err(refusal.unexpected()),
        }
    }

    /// Extends the TTL of the member key, unless that was just done in the same cycle. Returns `false` if the key has
    /// changed or is missing.
    async fn refresh_member(&self, own: &OwnMember, time_limit: Duration) -> Result<bool, DcsError> {
        let (ttl, now) = (self.ttl(), self.caller.clock().mono());
        if own.ttl == ttl && now.since(own.renewed) < Duration::from_secs(ttl) / 15 {
            return Ok(true);
        }
        let request = Request::put(self.keys.member(&own.name)).refresh(ttl).with("prevIndex", own.modified);
        let response = self.write(Retries::OneRound, time_limit, request).await?;
        match response.node {
            Ok(node) => {
                self.note_member(&own.name, &node, response.sent, ttl);
                Ok(true)
            }
            Err(refusal) if matches!(refusal.code, code::KEY_NOT_FOUND | code::COMPARE_FAILED) => Ok(false),
            Err(refusal) => Err(refusal.unexpected()),
        }
    }

    fn note_member(&self, name: &str, node: &Node, renewed: Mono, ttl: u64) {
        let (name, created, modified) = (name.to_owned(), node.created, node.modified);
        *self.member.lock() = Some(OwnMember { name, created, modified, renewed, ttl });
    }
}

#[async_trait]
impl KeyValueStore for Etcd2Store {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let before = self.seen.lock().revision();
        let request = Request::get(self.keys.prefix()).with("recursive", "true");
        let response = self.caller.call(Effect::Read, Retries::UntilTimeout, time_limit, &request).await?;
        let nodes = match response.node {
            Ok(node) => node.leaves(),
            Err(refusal) if refusal.code == code::KEY_NOT_FOUND => Vec::new(),
            Err(refusal) => return Err(refusal.unexpected()),
        };
        self.seen.lock().note_read(before, response.index);
        self.caller.refresh_endpoints();
        Ok(nodes.into_iter().map(|node| self.entry(node)).collect())
    }

    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let request = Request::put(self.keys.key(name)).value(value);
        let request = match expect {
            Expect::Anything => request,
            Expect::Absent => request.with("prevExist", "false"),
            // etcd treats `prevIndex=0` as no condition.
            Expect::Version(Revision(0)) => return Err(changed_by_other(name)),
            Expect::Version(Revision(index)) => request.with("prevIndex", index),
        };
        let response = self.write(retries, left(), request).await?;
        match response.node {
            Ok(node) => Ok(Revision(node.modified)),
            Err(refusal) if !refusal.is_condition() => Err(refusal.unexpected()),
            Err(_) if !response.perhaps_done_before => refused_write(name, value, false, None),
            Err(_) => {
                let present = self.read(name, retries, left()).await;
                let present = present.map_err(|error| DcsError::Unknown(error.to_string()))?;
                let present = present.as_ref().map(|node| (node.value.as_bytes(), Revision(node.modified)));
                refused_write(name, value, true, present)
            }
        }
    }

    async fn delete(&self, name: &str, expect: Option<Revision>, time_limit: Duration) -> Result<(), DcsError> {
        let request = Request::delete(self.keys.key(name));
        let request = match expect {
            None => request,
            Some(Revision(0)) => return Err(changed_by_other(name)),
            Some(Revision(index)) => request.with("prevIndex", index),
        };
        let response = self.write(Retries::UntilTimeout, time_limit, request).await?;
        match response.node {
            Ok(_) => Ok(()),
            Err(refusal)
                if refusal.code == code::KEY_NOT_FOUND && (expect.is_none() || response.perhaps_done_before) =>
            {
                Ok(())
            }
            Err(refusal) if refusal.is_condition() => Err(changed_by_other(name)),
            Err(refusal) => Err(refusal.unexpected()),
        }
    }

    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        let request = Request::delete(self.keys.prefix()).with("recursive", "true");
        match self.write(Retries::UntilTimeout, time_limit, request).await?.node {
            Err(refusal) if refusal.code != code::KEY_NOT_FOUND => Err(refusal.unexpected()),
            _ => Ok(()),
        }
    }

    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let own = self.member.lock().clone();
        if let Some(own) = own.as_ref().filter(|_| written_in == Some(self.session))
            && self.refresh_member(own, left()).await?
        {
            return Ok(self.session);
        }
        let ttl = self.ttl();
        let put = || Request::put(self.keys.member(member)).value(value).ttl(ttl);
        if let Some(own) = own {
            let response = self.write(Retries::OneRound, left(), put().with("prevIndex", own.modified)).await?;
            match response.node {
                Ok(node) => {
                    self.note_member(member, &node, response.sent, ttl);
                    return Ok(self.session);
                }
                Err(refusal) if !refusal.is_condition() => return Err(refusal.unexpected()),
                Err(_) => {}
            }
        }
        // An existing key is left over from an earlier process. This write recreates it.
        let response = self.write(Retries::OneRound, left(), put()).await?;
        let node = response.node.map_err(|refusal| refusal.unexpected())?;
        self.note_member(member, &node, response.sent, ttl);
        Ok(self.session)
    }

    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError> {
        let Some(own) = self.member.lock().take() else { return Ok(()) };
        let request = Request::delete(self.keys.member(&own.name)).with("prevIndex", own.modified);
        match self.write(Retries::OneRound, time_limit, request).await?.node {
            Err(refusal) if !refusal.is_condition() => Err(refusal.unexpected()),
            _ => Ok(()),
        }
    }

    fn set_ttl(&self, ttl: Duration) {
        self.ttl.store(ttl.as_secs().max(1), Ordering::Release);
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.create_leader(member, time_limit).await?.ok_or_else(not_acquired)
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        if let Some(lease) = self.refresh_leader(member, left()).await? {
            return Ok(lease);
        }
        let created = self.create_leader(member, left()).await?;
        created.ok_or_else(|| DcsError::Conflict("another member took the leader lock".to_owned()))
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        Ok(self.read("leader", Retries::OneRound, time_limit).await?.map(|node| self.entry(node)))
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        if self.is_deputy {
            // A restarted agent refreshes its predecessor's key, which does not change the key's version.
            let reason =
                "the etcd v2 API cannot show whether a restarted agent holds the lock, so it is left to expire";
            return Err(DcsError::Refused(reason.to_owned()));
        }
        let left = countdown(self.caller.clock(), time_limit);
        let Some(leader) = self.read("leader", Retries::OneRound, left()).await? else { return Ok(Release::NotFound) };
        if leader.created != version.0 || leader.value != member {
            return Ok(Release::NotFound);
        }
        // A refresh or a recreation changes the modification index, so a late request cannot delete a newer lock.
        let request = Request::delete(self.keys.key("leader")).with("prevIndex", leader.modified);
        let response = self.write(Retries::OneRound, left(), request).await?;
        match response.node {
            Ok(_) => Ok(Release::Done),
            Err(refusal) if !refusal.is_condition() => Err(refusal.unexpected()),
            Err(_) if response.perhaps_done_before => Ok(Release::PerhapsDone),
            Err(_) => Ok(Release::NotFound),
        }
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        self.watcher.changed(&self.caller, &self.seen, should_wake).await;
    }

    async fn lost(&self) {
        self.watcher.lost().await;
    }

    fn adopt(&self, store: &Store) {
        let (caller, etcd) = (Arc::clone(&self.caller), EtcdSettings::of(store));
        let trial = Request::get(self.keys.key("leader"));
        tokio::spawn(async move { caller.adopt(etcd, &trial).await });
    }

    fn can_compare_servers(&self) -> bool {
        self.caller.rotation().configured().len() > 1
    }

    async fn server_clusters(&self, time_limit: Duration) -> ServerClusters {
        self.caller.server_clusters(&Request::get(self.keys.key("initialize")), time_limit).await
    }

    fn use_next_server(&self) {
        let Some(endpoint) = self.caller.rotation().current().map(str::to_owned) else { return };
        self.caller.leave(&endpoint);
    }

    async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        self.caller.server(time_limit).await
    }

    fn session_term(&self) -> &'static str {
        "lease"
    }
}
