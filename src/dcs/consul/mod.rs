//! The Consul back end, using the HTTP API of a Consul agent.

mod caller;
mod lock;
mod options;
mod request;
mod response;
mod service;
mod session;
mod watch;

use super::failover::Retries;
use super::key_value::{Entry, Expect, KeyValueStore, Release, ShouldWake, changed_by_other, refused_write};
use super::{ClientRole, ConnectError, DcsError, Lease, Scope, StoreServer, countdown};
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::Store;
use crate::types::Mono;
use async_trait::async_trait;
use caller::Caller;
use options::{Consistency, ServiceOptions};
pub use options::{KIND, Options as ConsulSettings};
use request::{Change, Request};
use response::{Node, Refusal, nodes, outcome};
use serde_json::Value;
use service::Service;
use session::Sessions;
use std::sync::Arc;
use std::time::Duration;
use watch::Watcher;

struct ConsulStore {
    keys: Keys,
    caller: Arc<Caller>,
    /// Other clients act on a single read, so they always use consistent reads.
    is_member: bool,
    sessions: Sessions,
    service: Service,
    watcher: Watcher,
}

/// The result of a transaction.
struct Written {
    /// The new version of the last key written, or 0 if it was deleted.
    version: Result<u64, Refusal>,
    /// An earlier attempt got no response and may have been applied.
    perhaps_done_before: bool,
}

/// Creates the client without connecting.
pub(super) fn connect(
    place: &Scope<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let options = ConsulSettings::of(store);
    let caller =
        Caller::new(&options, clock.clone()).map_err(|error| ConnectError::Invalid(format!("consul: {error}")))?;
    let (member, is_member) = (role.name().unwrap_or_default(), matches!(role, ClientRole::Member(_)));
    // Only members register a service.
    let service = if is_member { options.service } else { ServiceOptions::default() };
    Ok(Box::new(ConsulStore {
        keys: place.keys(),
        caller: Arc::new(caller),
        is_member,
        sessions: Sessions::new(place.scope, member, options.checks, place.ttl),
        service: Service::new(place.scope, member, service),
        watcher: Watcher::new(place.keys()),
    }))
}

impl ConsulStore {
    /// A quorum read of a key, and the time before it was sent.
    async fn read(&self, name: &str, retries: Retries, time_limit: Duration) -> Result<(Option<Node>, Mono), DcsError> {
        let request = Request::key(&self.keys.key(name)).with("consistent", true);
        let response = self.caller.call(retries, time_limit, &request).await?;
        Ok((nodes(response.status, &response.body)?.pop(), response.sent))
    }

    /// Runs a transaction on the key `name`, or on keys below it.
    async fn write(
        &self,
        name: &str,
        changes: &[Change],
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Written, DcsError> {
        let _writing = self.watcher.writing(name);
        let response = self.caller.call(retries, time_limit, &Request::transaction(changes)).await?;
        // Consul also returns a version for a condition, even if the key is then deleted.
        let deleted = changes.last().is_some_and(Change::deletes);
        let version = outcome(&response.body)?.map(|version| if deleted { 0 } else { version });
        if let Ok(version) = version {
            self.watcher.note(name, version);
        }
        Ok(Written { version, perhaps_done_before: response.perhaps_done_before })
    }

    fn entry(&self, node: Node) -> Entry {
        let own_session = self.sessions.present().is_some_and(|session| node.is_bound_to(&session.id));
        Entry { value: node.value(), revision: Revision(node.modify_index), own_session, key: format!("/{}", node.key) }
    }
}

#[async_trait]
impl KeyValueStore for ConsulStore {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let request = Request::keys(&self.keys.prefix());
        let consistency = if self.is_member { self.caller.access().consistency } else { Consistency::Consistent };
        let request = match consistency {
            Consistency::Default => request,
            Consistency::Consistent => request.with("consistent", true),
            Consistency::Stale => request.with("stale", true),
        };
        let response = self.caller.call(Retries::UntilTimeout, left(), &request).await?;
        let (index, nodes) = (response.index(), nodes(response.status, &response.body)?);
        if response.is_filtered() {
            return Err(DcsError::Refused("Consul: the token may not read all keys of the cluster".to_owned()));
        }
        if nodes.is_empty() {
            // A list silently omits keys that the token may not read. Reading a single key reports the denied
            // permission.
            self.read("leader", Retries::UntilTimeout, left()).await?;
        }
        self.watcher.loaded(&nodes, index);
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
        let left = countdown(&self.caller.clock, time_limit);
        let key = self.keys.key(name);
        let change = match expect {
            Expect::Anything => Change::set(&key, value),
            Expect::Absent => Change::set_over(&key, value, 0),
            // Consul treats index 0 as "the key must not exist".
            Expect::Version(Revision(0)) => return Err(changed_by_other(name)),
            Expect::Version(Revision(version)) => Change::set_over(&key, value, version),
        };
        let written = self.write(name, &[change], retries, left()).await?;
        match written.version {
            Ok(version) => Ok(Revision(version)),
            Err(_) if !written.perhaps_done_before => refused_write(name, value, false, None),
            Err(_) => {
                let present = self.read(name, retries, left()).await;
                let (present, _) = present.map_err(|error| DcsError::Unknown(error.to_string()))?;
                let present = present.map(|node| (node.value(), Revision(node.modify_index)));
                refused_write(name, value, true, present.as_ref().map(|(value, version)| (value.as_slice(), *version)))
            }
        }
    }

    async fn delete(&self, name: &str, expect: Option<Revision>, time_limit: Duration) -> Result<(), DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let key = self.keys.key(name);
        let changes = match expect {
            None => vec![Change::delete(&key)],
            Some(Revision(version)) => Change::delete_version(&key, version).into(),
        };
        let written = self.write(name, &changes, Retries::UntilTimeout, left()).await?;
        match written.version {
            Ok(_) => Ok(()),
            Err(_) if written.perhaps_done_before => match self.read(name, Retries::OneRound, left()).await {
                Ok((None, _)) => Ok(()),
                Ok(_) => Err(changed_by_other(name)),
                Err(error) => Err(DcsError::Unknown(error.to_string())),
            },
            Err(_) => Err(changed_by_other(name)),
        }
    }

    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        let changes = [Change::delete_all(&self.keys.prefix())];
        self.write("", &changes, Retries::UntilTimeout, time_limit).await.map(|_| ())
    }

    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let session = self.touch_key(member, value, written_in, left()).await?;
        let lasts = self.sessions.present().map_or(Duration::ZERO, |session| session.lasts);
        self.service.update(&self.caller, value, lasts / 2, self.watcher.outages(), left()).await;
        Ok(session)
    }

    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.sessions.end(&self.caller, time_limit).await
    }

    fn set_ttl(&self, ttl: Duration) {
        self.sessions.set_ttl(ttl);
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.take_lock(member, time_limit).await
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.renew_lock(member, time_limit).await
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        let (leader, _) = self.read("leader", Retries::OneRound, time_limit).await?;
        Ok(leader.map(|node| self.entry(node)))
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        let left = countdown(&self.caller.clock, time_limit);
        let (leader, _) = self.read("leader", Retries::OneRound, left()).await?;
        if leader.is_none_or(|leader| leader.modify_index != version.0 || leader.value() != member.as_bytes()) {
            return Ok(Release::NotFound);
        }
        let changes = Change::delete_version(&self.keys.key("leader"), version.0);
        let written = self.write("leader", &changes, Retries::OneRound, left()).await?;
        Ok(match written.version {
            Ok(_) => Release::Done,
            Err(_) if written.perhaps_done_before => Release::PerhapsDone,
            Err(_) => Release::NotFound,
        })
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        self.watcher.changed(&self.caller, should_wake).await;
    }

    async fn lost(&self) {
        self.watcher.lost().await;
    }

    fn adopt(&self, store: &Store) {
        let (caller, options) = (Arc::clone(&self.caller), ConsulSettings::of(store));
        self.service.adopt(options.service.clone());
        let trial = Request::key(&self.keys.key("leader")).with("consistent", true);
        tokio::spawn(async move { caller.adopt(options, &trial).await });
    }

    async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        let response = self.caller.call(Retries::OneRound, time_limit, &Request::agent()).await.ok()?;
        let agent: Value = serde_json::from_slice(&response.body).ok()?;
        let name = format!("Consul {}", agent.get("Config")?.get("Version")?.as_str()?);
        Some(StoreServer { name, fault: None })
    }
}

fn changes_all_the_time(name: &str) -> DcsError {
    DcsError::Unknown(format!("{name} keeps changing"))
}
