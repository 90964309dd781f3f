//! The ZooKeeper back end. Exhibitor only supplies the server list.
//!
//! The protocol is implemented here because computing a lease needs facts that client libraries do not expose: when
//! each request was sent, and which requests the ZooKeeper leader knows about.

mod connection;
mod encoding;
mod exhibitor;
mod lock;
mod options;
mod protocol;
mod renewal;
mod sasl;
mod servers;
mod session;
mod tree;
mod watch;

use super::key_value::{Entry, Expect, KeyValueStore, Release, ShouldWake};
use super::{ClientRole, ConnectError, DcsError, Lease, Scope};
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::Store;
use crate::dcs::failover::Retries;
use async_trait::async_trait;
use options::Options;
pub use options::{EXHIBITOR, Options as ZooKeeperSettings, ZOOKEEPER};
use protocol::{Permission, Refusal};
use renewal::{Renewals, Renewed};
use servers::Servers;
use session::{Purpose, Session};
use std::sync::Arc;
use std::time::Duration;
use watch::Watcher;

struct ZooKeeperStore {
    /// The paths on the server, including the chroot.
    keys: Keys,
    /// The path prefix that the rest of the agent does not see.
    chroot: String,
    clock: Clock,
    servers: Arc<Servers>,
    permissions: Vec<Permission>,
    data: Arc<Session>,
    /// A separate session, because only renewals may keep a member's keys alive.
    lease: Arc<Session>,
    renewals: Renewals,
    watcher: Watcher,
}

/// Creates the client without connecting.
pub(super) fn connect(
    place: &Scope<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let options = Options::of(store);
    // Members start at different servers.
    let start = role.name().unwrap_or_default().bytes().map(usize::from).sum();
    let keys = place.keys().below(&options.chroot);
    let servers = Servers::new(&options, keys.prefix().trim_end_matches('/'), start, clock.clone())
        .map_err(|error| ConnectError::Invalid(format!("{}: {error}", store.name())))?;
    let servers = Arc::new(servers);
    let session = |purpose| Arc::new(Session::new(Arc::clone(&servers), purpose, place.ttl, clock.clone()));
    Ok(Box::new(ZooKeeperStore {
        data: session(Purpose::Data),
        lease: session(Purpose::Lease),
        renewals: Renewals::new(clock.clone()),
        watcher: Watcher::new(keys.clone(), place.keys()),
        permissions: options.permissions,
        chroot: options.chroot,
        keys,
        clock: clock.clone(),
        servers,
    }))
}

impl ZooKeeperStore {
    /// The cluster's parent node.
    fn root(&self) -> String {
        self.keys.prefix().trim_end_matches('/').to_owned()
    }
}

#[async_trait]
impl KeyValueStore for ZooKeeperStore {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        self.servers.refresh_endpoints();
        let nodes = self.nodes(time_limit).await?;
        self.watcher.loaded(nodes.iter().map(|(path, _, stat)| (path.as_str(), *stat)));
        Ok(nodes.into_iter().filter_map(|(path, data, stat)| self.entry(&path, data, stat)).collect())
    }

    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        self.write(name, value, expect, retries, time_limit).await
    }

    async fn delete(&self, name: &str, expect: Option<Revision>, time_limit: Duration) -> Result<(), DcsError> {
        self.remove(name, expect, time_limit).await
    }

    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.remove_all(time_limit).await
    }

    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        let sent = self.clock.mono();
        let (session, timeout) = self.touch_key(member, value, written_in, time_limit).await?;
        self.renewals.note(Renewed::MemberKey, sent + timeout, timeout);
        Ok(session)
    }

    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.lease.end(time_limit).await
    }

    /// The data session has no ephemeral nodes, so it keeps its timeout.
    fn set_ttl(&self, ttl: Duration) {
        self.lease.set_ttl(ttl);
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.take_lock(member, time_limit).await
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.renew_lock(member, time_limit).await
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        let leader = self.keys.key("leader");
        let node = self.read(&leader, time_limit).await?;
        Ok(node.and_then(|(data, stat)| self.entry(&leader, data, stat)))
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        self.release_lock(member, version, time_limit).await
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        tokio::select! {
            () = self.watcher.changed(&self.data, should_wake) => {}
            () = self.renewals.until_due() => {}
        }
    }

    async fn lost(&self) {
        self.watcher.lost().await;
    }

    /// Closes the open connections. Their sessions resume on new connections with the new settings.
    fn adopt(&self, store: &Store) {
        let (servers, options) = (Arc::clone(&self.servers), Options::of(store));
        let (data, lease) = (Arc::clone(&self.data), Arc::clone(&self.lease));
        tokio::spawn(async move {
            // Reading the certificates can block.
            match tokio::task::spawn_blocking(move || servers.adopt(&options)).await {
                Ok(Ok(true)) => {
                    tokio::join!(data.reconnect(), lease.reconnect());
                }
                Ok(Ok(false)) | Err(_) => {}
                Ok(Err(error)) => {
                    tracing::error!(
                        "The new ZooKeeper certificates cannot be used, keeping the previous ones: {error}"
                    );
                }
            }
        });
    }
}

fn revision(transaction: i64) -> Revision {
    Revision(u64::try_from(transaction).unwrap_or(0))
}

fn of_refusal(refusal: Refusal) -> DcsError {
    match refusal {
        Refusal::NoAuth => DcsError::Refused("ZooKeeper: no permission".to_owned()),
        Refusal::InvalidAcl => {
            DcsError::Refused("ZooKeeper rejects set_acls: check its schemes and principals".to_owned())
        }
        refusal => DcsError::Unknown(format!("ZooKeeper: {refusal}")),
    }
}
