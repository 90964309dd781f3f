//! The Kubernetes back end. Endpoints or ConfigMaps hold the cluster's keys, and pods hold the member keys.
//!
//! Reads are served from watches, so the renewal is the only request of a cycle. The objects are listed when a change
//! that the watch has not yet delivered could cause a wrong decision: before a leader race, and when the rules request
//! a fresh view.

mod access;
mod aside;
mod caller;
mod connector;
mod events;
mod exchange;
mod expiry;
mod groups;
mod history;
mod lock;
mod member;
mod objects;
mod options;
mod passwords;
mod record;
mod rollout;
mod site;
mod slice;
mod state;
mod watch;
mod write;

use super::failover::Retries;
use super::key_value::{Entry, Expect, KeyValueStore, Release, ShouldWake};
use super::{ClientRole, ConnectError, DcsError, Lease, Scope, StoreEvent, countdown};
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::Store;
use async_trait::async_trait;
use caller::Caller;
use events::Events;
use groups::GROUP_LABEL;
use lock::{Basis, LeaderWrites, Tenure};
use objects::{Object, ObjectKind, Port, value};
pub use options::{KIND, Options as KubernetesSettings};
use options::{Options, RoleLabels};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use record::Observed;
pub use rollout::Rollout;
pub use site::site;
use slice::Slice;
use state::{Resource, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use watch::{Bells, Watch};

struct KubernetesStore {
    keys: Keys,
    /// Empty for a client that lists all clusters.
    scope: String,
    scope_label: String,
    /// `None` for a one-off client, which has no watches.
    member: Option<String>,
    namespace: String,
    labels: BTreeMap<String, String>,
    use_endpoints: bool,
    pod_ip: Option<String>,
    ports: Vec<Port>,
    roles: RoleLabels,
    caller: Arc<Caller>,
    state: Arc<Mutex<State>>,
    observed: Arc<Mutex<Observed>>,
    bells: Arc<Bells>,
    watches: Mutex<Vec<AbortHandle>>,
    ttl: Arc<Mutex<Duration>>,
    tenure: Mutex<Tenure>,
    basis: Basis,
    leader_writes: LeaderWrites,
    /// The member key as this process last wrote it.
    member_written: Mutex<Option<String>>,
    /// The Service that protects the config Endpoints has yet to be created.
    wants_service: Mutex<bool>,
    slice: Slice,
    events: Events,
    expiry: expiry::Expiry,
}

/// Creates the client without connecting.
pub(super) fn connect(
    place: &Scope<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let options = Options::of(store);
    let mut labels = options.labels.clone();
    labels.extend((!place.scope.is_empty()).then(|| (options.scope_label.clone(), place.scope.to_owned())));
    labels.extend(place.group.map(|group| (GROUP_LABEL.to_owned(), group.to_string())));
    let cluster = &groups::object_prefix(place.scope, place.group);
    let caller = Arc::new(Caller::new(options.clone(), clock.clone()));
    let lock = ObjectKind::Leader.object(cluster, options.use_endpoints);
    let lock_path = format!("{}/{lock}", objects_path(&options.namespace, options.use_endpoints));
    Ok(Box::new(KubernetesStore {
        slice: Slice::new(Arc::clone(&caller), cluster, lock_path, &labels),
        events: Events::of(role.name()),
        expiry: expiry::Expiry::default(),
        keys: place.keys(),
        scope: place.scope.to_owned(),
        scope_label: options.scope_label.clone(),
        member: match role {
            ClientRole::Member(name) => Some(name.to_owned()),
            ClientRole::OnBehalfOf(_) | ClientRole::Guest => None,
        },
        namespace: options.namespace.clone(),
        labels,
        use_endpoints: options.use_endpoints,
        pod_ip: options.pod_ip.clone(),
        ports: options.ports.clone(),
        roles: options.roles.clone(),
        state: Arc::new(Mutex::new(State::new(
            ObjectKind::ALL.map(|place| place.object(cluster, options.use_endpoints)),
        ))),
        observed: Arc::default(),
        bells: Arc::default(),
        watches: Mutex::default(),
        ttl: Arc::new(Mutex::new(place.ttl)),
        tenure: Mutex::default(),
        basis: Mutex::default(),
        leader_writes: LeaderWrites::default(),
        member_written: Mutex::default(),
        wants_service: Mutex::new(options.use_endpoints && role.name().is_some()),
        caller,
    }))
}

const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Percent-encodes a path segment.
fn segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

fn objects_path(namespace: &str, use_endpoints: bool) -> String {
    let kind = if use_endpoints { "endpoints" } else { "configmaps" };
    format!("/api/v1/namespaces/{}/{kind}", segment(namespace))
}

/// The command that deletes the objects with a cluster's state. The members' role does not allow `patronictl remove`.
#[must_use]
pub fn removal_command(settings: &crate::config::Settings) -> String {
    let Options { namespace, use_endpoints, .. } = Options::of(&settings.store);
    let cluster =
        settings.citus.as_ref().map_or(settings.scope.clone(), |citus| format!("{}-{}", settings.scope, citus.group));
    let names = ObjectKind::ALL.map(|kind| kind.object(&cluster, use_endpoints)).join(" ");
    format!(
        "kubectl -n {namespace} delete --ignore-not-found {} {names}",
        if use_endpoints { "endpoints" } else { "configmap" }
    )
}

impl KubernetesStore {
    fn objects_path(&self) -> String {
        objects_path(&self.namespace, self.use_endpoints)
    }

    fn pods_path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", segment(&self.namespace))
    }

    /// The query string that selects the cluster's objects.
    fn selector(&self) -> String {
        let mut labels: Vec<String> = self.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        // A label without a value selects the objects that have it.
        labels.extend(self.scope.is_empty().then(|| self.scope_label.clone()));
        format!("labelSelector={}", segment(&labels.join(",")))
    }

    fn path(&self, resource: Resource) -> String {
        let path = if resource == Resource::Pods { self.pods_path() } else { self.objects_path() };
        format!("{path}?{}", self.selector())
    }

    /// Starts the watches unless they are running.
    fn watch(&self) {
        let mut watches = self.watches.lock();
        if !watches.is_empty() {
            return;
        }
        for resource in [Resource::Pods, Resource::Objects] {
            let watch = Watch {
                resource,
                path: self.path(resource),
                caller: Arc::clone(&self.caller),
                state: Arc::clone(&self.state),
                observed: Arc::clone(&self.observed),
                bells: Arc::clone(&self.bells),
                ttl: Arc::clone(&self.ttl),
            };
            watches.push(tokio::spawn(watch.keep()).abort_handle());
        }
    }

    /// Refreshes the cache with a list request.
    async fn list(&self, resource: Resource, time_limit: Duration) -> Result<(), DcsError> {
        let list = self.caller.list(&self.path(resource), Retries::UntilTimeout, time_limit).await?;
        let now = self.caller.clock().mono();
        let mut state = self.state.lock();
        state.read(resource, list, now);
        if resource == Resource::Objects {
            self.observed.lock().note(state.object(ObjectKind::Leader), now);
        }
        Ok(())
    }

    fn is_free(&self) -> bool {
        self.lock_end().is_none_or(|end| end <= self.caller.clock().mono())
    }

    /// Returns the cached objects as keys, and marks all changes as read.
    fn entries(&self) -> Vec<Entry> {
        let is_free = self.is_free();
        let mut state = self.state.lock();
        state.unread.clear();
        *self.basis.lock() = Some(state.object(ObjectKind::Leader).map_or(0, Object::version));
        let mut entries = Vec::new();
        for (place, object) in ObjectKind::ALL.into_iter().filter_map(|place| Some((place, state.object(place)?))) {
            for name in place.keys().iter().filter(|name| **name != "leader" || !is_free) {
                entries.extend(value(name, object).map(|value| self.entry(name, value, object)));
            }
        }
        for pod in state.pods.iter() {
            let Some(status) = pod.annotation("status") else { continue };
            let name = &pod.metadata.name;
            let is_own = self.member.as_ref() == Some(name) && self.member_written.lock().as_deref() == Some(status);
            entries.push(Entry {
                key: self.keys.member(name),
                value: status.as_bytes().to_vec(),
                revision: Revision(pod.version()),
                own_session: is_own,
            });
        }
        entries
    }

    fn entry(&self, name: &str, value: String, object: &Object) -> Entry {
        let leads = name == "leader";
        let own = leads
            && self.tenure.lock().acquired.as_deref().is_some_and(|own| object.annotation("acquireTime") == Some(own));
        let revision = if leads { record::tenure(object) } else { Revision(object.version()) };
        Entry { key: self.keys.key(name), value: value.into_bytes(), revision, own_session: own }
    }
}

impl Drop for KubernetesStore {
    fn drop(&mut self) {
        for watch in self.watches.lock().drain(..) {
            watch.abort();
        }
    }
}

#[async_trait]
impl KeyValueStore for KubernetesStore {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        if self.member.is_none() {
            return self.read_now(time_limit).await;
        }
        let left = countdown(self.caller.clock(), time_limit);
        self.caller.refresh_endpoints();
        // A watch may take longer to reopen than a short lease can wait. It usually opens first, which saves the lists.
        let without_watches = async {
            tokio::time::sleep(time_limit / 8).await;
            self.read_now(left()).await
        };
        tokio::select! {
            biased;
            opened = self.wait_for_watches(left()) => opened?,
            Ok(entries) = without_watches => return Ok(entries),
        }
        // A member must not race with a stale `sync`: the last leader may have changed it after the last watch event.
        if self.is_free() {
            self.list(Resource::Objects, left()).await?;
        }
        Ok(self.entries())
    }

    async fn read_now(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        tokio::try_join!(self.list(Resource::Pods, time_limit), self.list(Resource::Objects, time_limit))?;
        Ok(self.entries())
    }

    async fn read_groups(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        self.list_groups(time_limit).await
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

    async fn touch(&self, member: &str, value: &str, _: Option<u64>, time_limit: Duration) -> Result<u64, DcsError> {
        self.touch_pod(member, value, time_limit).await.map(|()| 0)
    }

    /// The member key stays until the pod is deleted or the leader expires it.
    async fn end_session(&self, _: Duration) -> Result<(), DcsError> {
        Ok(())
    }

    fn set_ttl(&self, ttl: Duration) {
        *self.ttl.lock() = ttl;
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.take_lock(member, time_limit).await
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        self.renew_lock(member, time_limit).await
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        let object = self.read_object(ObjectKind::Leader, time_limit).await?;
        Ok(object.and_then(|object| Some(self.entry("leader", value("leader", &object)?, &object))))
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        self.release_lock(member, version, time_limit).await
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        self.wait_for_change(should_wake).await;
    }

    async fn lost(&self) {
        self.bells.lost.notified().await;
    }

    fn adopt(&self, store: &Store) {
        self.caller.adopt(Options::of(store), &self.path(Resource::Objects));
    }

    fn report(&self, event: &StoreEvent) {
        self.queue_event(event);
    }

    async fn flush_reports(&self) {
        self.events.flush().await;
    }

    fn session_term(&self) -> &'static str {
        "lock's record"
    }
}
