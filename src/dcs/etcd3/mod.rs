//! The etcd back end, using the v3 API.

mod accesses;
mod cache;
mod caller;
mod channel;
mod clusters;
mod discovery;
mod endpoint;
mod error;
mod lock;
mod renewal;
mod session;
mod settings;
mod version;
mod watch;
mod write;

use super::etcd_watch::Watcher;
use super::failover::{Effect, Retries, Rotation};
use super::key_value::{Entry, Expect, KeyValueStore, Release, Revisions, ShouldWake};
use super::{ClientRole, ConnectError, DcsError, Lease, Scope, ServerClusters, StoreServer, countdown};
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::Store;
use crate::net::Names;
use crate::types::Mono;
use accesses::Accesses;
use async_trait::async_trait;
use cache::{Cache, Item};
use caller::{Caller, Reply};
pub(super) use discovery::Discovery;
use endpoint::Access;
use etcd_client::{Client, GetOptions, GetResponse};
use lock::plain;
use parking_lot::Mutex;
use session::Session;
pub use settings::{EtcdSettings, KIND};
use std::sync::Arc;
use std::time::Duration;
use write::{item, revision_of};

/// How often etcd's member list and version are refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);

struct Etcd3Store {
    keys: Keys,
    caller: Arc<Caller>,
    session: Session,
    seen: Mutex<Revisions>,
    watcher: Watcher<Caller>,
    looked_around: Mutex<Option<Mono>>,
    /// Agents query etcd's version; `patronictl` does not.
    asks_version: bool,
    /// False if the endpoints are proxies.
    asks_members: bool,
}

/// Creates the client without connecting.
pub(super) fn connect(
    place: &Scope<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    Ok(Box::new(Etcd3Store::new(place, &EtcdSettings::of(store), role.name(), clock.clone())?))
}

impl Etcd3Store {
    /// `name` is the member's name, or `None` for a client without a session.
    ///
    /// # Errors
    /// The TLS files are invalid, or no host is configured.
    fn new(place: &Scope<'_>, etcd: &EtcdSettings, name: Option<&str>, clock: Clock) -> Result<Self, ConnectError> {
        let scheme = if etcd.https { "https" } else { "http" };
        let hosts: Vec<String> = etcd.hosts.iter().map(|host| format!("{scheme}://{host}")).collect();
        let discovery = Discovery::new(etcd);
        if hosts.is_empty() && discovery.is_none() {
            return Err(ConnectError::Invalid("etcd3.hosts: no host is configured".to_owned()));
        }
        let access = Access::new(etcd, Names::system(clock.clone()))
            .map_err(|error| ConnectError::Invalid(format!("etcd3: {error}")))?;
        let keys = place.keys();
        let accesses = Accesses::new(access, keys.key("leader"));
        // Members start at different hosts.
        let start = name.unwrap_or_default().bytes().map(usize::from).sum();
        Ok(Self {
            caller: Arc::new(Caller::new(
                accesses,
                Cache::new(keys.clone()),
                clock,
                Rotation::new(hosts, start),
                discovery,
            )),
            session: Session::new(place.ttl),
            seen: Mutex::default(),
            watcher: Watcher::new(keys.prefix()),
            looked_around: Mutex::default(),
            asks_version: name.is_some(),
            asks_members: !etcd.use_proxies,
            keys,
        })
    }

    fn entry(&self, item: Item) -> Entry {
        let own_session = item.lease != 0 && item.lease == self.session.id();
        Entry { key: item.key, value: item.value, revision: Revision(item.revision), own_session }
    }

    fn entries(&self, items: &[Item]) -> Vec<Entry> {
        items.iter().map(|item| self.entry(item.clone())).collect()
    }

    /// A quorum read of the cluster's keys.
    async fn range(&self, options: GetOptions, time_limit: Duration) -> Result<Reply<GetResponse>, DcsError> {
        let request = |client: Client| {
            let (prefix, options) = (self.keys.prefix(), options.clone().with_prefix());
            async move {
                client.kv_client().max_decoding_message_size(channel::MAX_RESPONSE).get(prefix, Some(options)).await
            }
        };
        self.caller.call(Effect::Read, Retries::UntilTimeout, time_limit, request).await.map_err(plain)
    }

    /// The keys of the last read, if a small read shows that they have not changed. This does not rely on the watch.
    async fn confirm_last_read(&self, time_limit: Duration) -> Result<Option<Vec<Entry>>, DcsError> {
        let generation = self.caller.cache().generation();
        let before = self.seen.lock().revision();
        let Some(last) = self.caller.cache().last_read() else { return Ok(None) };
        // etcd counts the keys before it applies this filter.
        let options =
            GetOptions::new().with_keys_only().with_min_mod_revision(i64::try_from(last.newest()).unwrap_or(0));
        let reply = self.range(options, time_limit).await?;
        let recent: Vec<Item> = reply.response.kvs().iter().map(item).collect();
        let is_current = last.is_current(revision_of(reply.response.header()), reply.response.count(), &recent);
        // After a failed attempt, the response may come from another etcd.
        if !is_current || generation != self.caller.cache().generation() {
            return Ok(None);
        }
        Ok(Some(self.accept_read(generation, before, last.items, &reply)))
    }

    /// Records a read. `generation` and `before` are the cache's generation and the known revision when it was sent.
    fn accept_read(&self, generation: u64, before: u64, items: Vec<Item>, reply: &Reply<GetResponse>) -> Vec<Entry> {
        let revision = revision_of(reply.response.header());
        self.seen.lock().note_read(before, revision);
        self.refresh_endpoints();
        let entries = self.entries(&items);
        self.caller.cache().fill(generation, items, revision, reply.sent);
        entries
    }

    /// Refreshes etcd's member list and version in the background when that is due.
    fn refresh_endpoints(&self) {
        let now = self.caller.clock().mono();
        let mut looked = self.looked_around.lock();
        if looked.is_some_and(|at| now.since(at) < REFRESH_INTERVAL) {
            return;
        }
        *looked = Some(now);
        let (caller, asks_members, asks_version) = (Arc::clone(&self.caller), self.asks_members, self.asks_version);
        tokio::spawn(async move {
            if asks_members {
                find_members(&caller).await;
            }
            if asks_version {
                caller.look_at_server(LOOK_TIMEOUT).await;
            }
        });
    }
}

async fn find_members(caller: &Caller) {
    let Some(endpoint) = caller.rotation().current().map(str::to_owned) else { return };
    let asking = async {
        let mut client = caller.client(&endpoint, LOOK_TIMEOUT).await.ok()?;
        client.member_list().await.ok()
    };
    let Ok(Some(list)) = tokio::time::timeout(LOOK_TIMEOUT, asking).await else {
        tracing::debug!("{endpoint} did not return the etcd member list");
        return;
    };
    let https = endpoint.starts_with("https://");
    let urls = list.members().iter().flat_map(etcd_client::Member::client_urls);
    let fitting = urls.map(|u| u.trim_end_matches('/')).filter(|u| u.starts_with("https://") == https);
    caller.rotation().discovered(fitting.map(str::to_owned).collect());
}

#[async_trait]
impl KeyValueStore for Etcd3Store {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let now = self.caller.clock().mono();
        if self.session.allows_cached_reads(now)
            && let Some(items) = self.caller.cache().items(now, self.session.id(), self.session.ttl())
        {
            return Ok(self.entries(items));
        }
        let left = countdown(self.caller.clock(), time_limit);
        match self.confirm_last_read(time_limit).await? {
            Some(entries) => Ok(entries),
            None => self.read_now(left()).await,
        }
    }

    async fn read_now(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let generation = self.caller.cache().generation();
        let before = self.seen.lock().revision();
        let reply = self.range(GetOptions::new(), time_limit).await?;
        let items = reply.response.kvs().iter().map(item).collect();
        Ok(self.accept_read(generation, before, items, &reply))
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
        self.delete_key(name, expect, time_limit).await
    }

    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.delete_prefix(time_limit).await
    }

    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        self.write_member(member, value, written_in, time_limit).await
    }

    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.session.revoke(&self.caller, time_limit).await
    }

    fn set_ttl(&self, ttl: Duration) {
        self.session.set_ttl(ttl);
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.acquire_lock(member, time_limit).await
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.renew_lock(member, time_limit).await
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        let reply = self.read_lock(Retries::OneRound, time_limit).await?;
        Ok(reply.response.kvs().first().map(|kv| self.entry(item(kv))))
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        self.release_lock(member, version, time_limit).await
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        self.watcher.changed(&self.caller, &self.seen, should_wake).await;
    }

    async fn lost(&self) {
        self.watcher.lost().await;
    }

    fn adopt(&self, store: &Store) {
        let (caller, etcd) = (Arc::clone(&self.caller), EtcdSettings::of(store));
        tokio::spawn(async move { caller.renew_access(etcd).await });
    }

    fn can_compare_servers(&self) -> bool {
        self.caller.rotation().configured().len() > 1
    }

    async fn server_clusters(&self, time_limit: Duration) -> ServerClusters {
        self.caller.server_clusters(&self.keys.key("initialize"), time_limit).await
    }

    fn use_next_server(&self) {
        let Some(endpoint) = self.caller.rotation().current().map(str::to_owned) else { return };
        self.caller.cache().clear();
        self.caller.leave(&endpoint);
    }

    async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        self.caller.server(time_limit).await
    }

    fn session_term(&self) -> &'static str {
        "lease"
    }
}
