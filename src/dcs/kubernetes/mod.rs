//! Objects of Kubernetes as the store: Endpoints or ConfigMaps hold the cluster, pods its members.
//!
//! What is read comes from watches, so a cycle costs no request but the renewal. Where a decision could be wrong by a change that a
//! watch has not told yet, the objects are listed: before a race, and when the rules ask for a fresh view.

mod access;
mod caller;
mod connector;
mod groups;
mod lock;
mod member;
mod objects;
mod options;
mod record;
mod state;
mod watch;
mod write;

use super::failover::Patience;
use super::key_value::{Entry, Expect, IsNews, KeyValueStore, Release};
use super::{ClientRole, ConnectError, DcsError, Lease, Place as ClusterPlace, countdown, locked};
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::Store;
use async_trait::async_trait;
use caller::Caller;
use groups::GROUP_LABEL;
use lock::{Basis, LeaderWrites, Tenure};
use objects::{Object, Place, Port, value};
pub use options::{KIND, Options as KubernetesSettings};
use options::{Options, RoleLabels};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use record::Observed;
use state::{Resource, State};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::AbortHandle;
use watch::{Bells, Watch};

/// The objects of one cluster.
struct KubernetesStore {
    keys: Keys,
    scope: String,
    /// `None`: somebody who asks once, and keeps no watch.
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
    /// The tasks of the watches.
    watches: Mutex<Vec<AbortHandle>>,
    ttl: Mutex<Duration>,
    tenure: Mutex<Tenure>,
    basis: Basis,
    leader_writes: LeaderWrites,
    /// The member key as this process has written it.
    member_written: Mutex<Option<String>>,
    /// The service that keeps the Endpoints of the configuration has yet to be made.
    wants_service: Mutex<bool>,
}

/// The objects of one cluster. Nothing is connected yet.
pub(super) fn connect(
    place: &ClusterPlace<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let options = Options::of(store);
    let mut labels = options.labels.clone();
    labels.insert(options.scope_label.clone(), place.scope.to_owned());
    labels.extend(place.group.map(|group| (GROUP_LABEL.to_owned(), group.to_string())));
    let cluster = &groups::object_prefix(place.scope, place.group);
    Ok(Box::new(KubernetesStore {
        keys: place.keys(),
        scope: place.scope.to_owned(),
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
        state: Arc::new(Mutex::new(State::new(Place::ALL.map(|place| place.object(cluster, options.use_endpoints))))),
        observed: Arc::default(),
        bells: Arc::default(),
        watches: Mutex::default(),
        ttl: Mutex::new(place.ttl),
        tenure: Mutex::default(),
        basis: Mutex::default(),
        leader_writes: LeaderWrites::default(),
        member_written: Mutex::default(),
        wants_service: Mutex::new(options.use_endpoints && role.name().is_some()),
        caller: Arc::new(Caller::new(options, clock.clone())),
    }))
}

const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A part of a path.
fn segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

impl KubernetesStore {
    fn objects_path(&self) -> String {
        let kind = if self.use_endpoints { "endpoints" } else { "configmaps" };
        format!("/api/v1/namespaces/{}/{kind}", segment(&self.namespace))
    }

    fn pods_path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", segment(&self.namespace))
    }

    /// The query for what belongs to the cluster.
    fn selector(&self) -> String {
        let labels: Vec<String> = self.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        format!("labelSelector={}", segment(&labels.join(",")))
    }

    fn path(&self, resource: Resource) -> String {
        let path = if resource == Resource::Pods { self.pods_path() } else { self.objects_path() };
        format!("{path}?{}", self.selector())
    }

    /// Begins the watches, if that was not done.
    fn watch(&self) {
        let mut watches = locked(&self.watches);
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
            };
            watches.push(tokio::spawn(watch.keep()).abort_handle());
        }
    }

    /// Lists the objects now.
    async fn list(&self, resource: Resource, budget: Duration) -> Result<(), DcsError> {
        let list = self.caller.list(&self.path(resource), Patience::Budget, budget).await?;
        let now = self.caller.clock().mono();
        let mut state = locked(&self.state);
        state.read(resource, list, now);
        if resource == Resource::Objects {
            locked(&self.observed).note(state.object(Place::Leader), now);
        }
        Ok(())
    }

    fn is_free(&self) -> bool {
        self.lock_end().is_none_or(|end| end <= self.caller.clock().mono())
    }

    /// What is known, as the keys of other stores. Nothing of it is news any more.
    fn entries(&self) -> Vec<Entry> {
        let is_free = self.is_free();
        let mut state = locked(&self.state);
        state.news.clear();
        *locked(&self.basis) = Some(state.object(Place::Leader).map_or(0, Object::version));
        let mut entries = Vec::new();
        for (place, object) in Place::ALL.into_iter().filter_map(|place| Some((place, state.object(place)?))) {
            for name in place.keys().iter().filter(|name| **name != "leader" || !is_free) {
                entries.extend(value(name, object).map(|value| self.entry(name, value, object)));
            }
        }
        for pod in state.pods.iter() {
            let Some(status) = pod.annotation("status") else { continue };
            let name = &pod.metadata.name;
            let is_own = self.member.as_ref() == Some(name) && locked(&self.member_written).as_deref() == Some(status);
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
            && locked(&self.tenure)
                .acquired
                .as_deref()
                .is_some_and(|own| object.annotation("acquireTime") == Some(own));
        let revision = if leads { record::tenure(object) } else { Revision(object.version()) };
        Entry { key: self.keys.key(name), value: value.into_bytes(), revision, own_session: own }
    }
}

impl Drop for KubernetesStore {
    fn drop(&mut self) {
        for watch in locked(&self.watches).drain(..) {
            watch.abort();
        }
    }
}

#[async_trait]
impl KeyValueStore for KubernetesStore {
    async fn read_all(&self, budget: Duration) -> Result<Vec<Entry>, DcsError> {
        if self.member.is_none() {
            return self.read_now(budget).await;
        }
        let left = countdown(self.caller.clock(), budget);
        self.caller.look_around();
        self.wait_for_watches(left()).await?;
        // Whoever races must not do so by a `sync` that the last leader has changed since the watch was heard.
        if self.is_free() {
            self.list(Resource::Objects, left()).await?;
        }
        Ok(self.entries())
    }

    async fn read_now(&self, budget: Duration) -> Result<Vec<Entry>, DcsError> {
        tokio::try_join!(self.list(Resource::Pods, budget), self.list(Resource::Objects, budget))?;
        Ok(self.entries())
    }

    async fn read_groups(&self, budget: Duration) -> Result<Vec<Entry>, DcsError> {
        self.list_groups(budget).await
    }

    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        patience: Patience,
        budget: Duration,
    ) -> Result<Revision, DcsError> {
        self.write(name, value, expect, patience, budget).await
    }

    async fn delete(&self, name: &str, expect: Option<Revision>, budget: Duration) -> Result<(), DcsError> {
        self.remove(name, expect, budget).await
    }

    async fn delete_all(&self, budget: Duration) -> Result<(), DcsError> {
        self.remove_all(budget).await
    }

    async fn touch(&self, member: &str, value: &str, _: Option<u64>, budget: Duration) -> Result<u64, DcsError> {
        self.touch_pod(member, value, budget).await.map(|()| 0)
    }

    /// A member lives as long as its pod.
    async fn end_session(&self, _: Duration) -> Result<(), DcsError> {
        Ok(())
    }

    fn set_ttl(&self, ttl: Duration) {
        *locked(&self.ttl) = ttl;
    }

    async fn acquire(&self, member: &str, budget: Duration) -> Result<Lease, DcsError> {
        self.take_lock(member, budget).await
    }

    async fn renew(&self, member: &str, budget: Duration) -> Result<Lease, DcsError> {
        self.renew_lock(member, budget).await
    }

    async fn holder(&self, budget: Duration) -> Result<Option<Entry>, DcsError> {
        let object = self.read_object(Place::Leader, budget).await?;
        Ok(object.and_then(|object| Some(self.entry("leader", value("leader", &object)?, &object))))
    }

    async fn release(&self, member: &str, version: Revision, budget: Duration) -> Result<Release, DcsError> {
        self.release_lock(member, version, budget).await
    }

    async fn changed(&self, is_news: IsNews<'_>) {
        self.wait_for_news(is_news).await;
    }

    async fn lost(&self) {
        self.bells.lost.notified().await;
    }

    fn adopt(&self, store: &Store) {
        self.caller.adopt(Options::of(store), &self.path(Resource::Objects));
    }

    fn session_term(&self) -> &'static str {
        "lock's record"
    }
}
