//! The EndpointSlice of the leader's Service. kube-proxy reads it directly, so clients follow the leader without the
//! controller manager.
//!
//! The slice and the lock are separate objects. A writer reads the slice, then confirms the state of the lock, and then
//! writes the slice only in the version that it has read. Each new state of the lock changes the slice. So a late write
//! of a former leader either fails, or is applied before its successor's and overwritten.

use super::caller::Caller;
use super::exchange::{Failure, Request};
use super::objects::{Object, Port};
use super::{KubernetesStore, segment};
use crate::dcs::countdown;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// This annotation of the leader object shows that a leader has written the slice.
const MARK: &str = "endpointSlice";
/// With this label, the controller manager makes no second slice from Endpoints.
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that emptying the slice may add to a release. The next leader overwrites the slice anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a release waits for a successor before it empties the slice.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the leader checks that no other client has changed or deleted the slice.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The content of the slice for one state of the lock.
#[derive(Clone, Debug, PartialEq)]
struct Target {
    /// `None` after a release.
    leader: Option<String>,
    /// The lock's `acquireTime`.
    acquired: String,
    /// The leader's address and endpoint. `None`: the slice is empty.
    endpoint: Option<(String, Value)>,
}

enum Step {
    /// The slice matches the target.
    Done,
    /// The slice was changed after it was read.
    Conflict,
    /// The lock is no longer in the target's state.
    Outdated,
}

pub(super) struct Slice {
    is_enabled: bool,
    /// Another leader has left a slice. Without the option, this member must empty it.
    is_left_over: AtomicBool,
    writer: Arc<Writer>,
    task: Mutex<Option<(watch::Sender<Target>, AbortHandle)>>,
}

struct Writer {
    caller: Arc<Caller>,
    collection: String,
    name: String,
    lock_path: String,
    labels: Map<String, Value>,
    ports: Vec<Value>,
    /// Whether the slice could be written, or was refused. `None` before either.
    works: Mutex<Option<bool>>,
}

impl Slice {
    /// `service` is the name of the leader's Service, and `lock_path` the path of the leader object.
    pub(super) fn new(
        caller: Arc<Caller>,
        service: &str,
        lock_path: String,
        labels: &BTreeMap<String, String>,
    ) -> Self {
        let options = caller.options();
        let mut labels: Map<String, Value> = labels.iter().map(|(k, v)| (k.clone(), v.as_str().into())).collect();
        labels.insert("kubernetes.io/service-name".to_owned(), service.into());
        labels.insert("endpointslice.kubernetes.io/managed-by".to_owned(), "patroni".into());
        let port = |port: &Port| {
            let (name, protocol) = (port.name.as_deref().unwrap_or(""), port.protocol.as_deref().unwrap_or("TCP"));
            json!({"name": name, "port": port.port, "protocol": protocol})
        };
        let writer = Writer {
            caller,
            collection: format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", segment(&options.namespace)),
            name: format!("{service}-leader"),
            lock_path,
            labels,
            ports: options.ports.iter().map(port).collect(),
            works: Mutex::default(),
        };
        Self {
            is_enabled: options.endpoint_slice,
            is_left_over: AtomicBool::new(false),
            writer: Arc::new(writer),
            task: Mutex::default(),
        }
    }

    /// Call before a write of the lock, which may remove the mark even if its response is lost.
    pub(super) fn note(&self, lock: Option<&Object>) {
        self.is_left_over.fetch_or(is_marked(lock), Ordering::Relaxed);
    }

    /// Adds the mark to a write of the lock, or removes it. Endpoints are mirrored until the slice is known to work, so
    /// that a missing permission does not leave the Service empty.
    pub(super) fn mark(&self, request: &mut Request, lock: Option<&Object>, is_endpoints: bool) {
        let Some(body) = &mut request.body else { return };
        let works = if self.is_enabled { *self.writer.works.lock() } else { Some(false) };
        if self.is_enabled || is_marked(lock) {
            body["metadata"]["annotations"][MARK] = self.is_enabled.then_some(self.writer.name.as_str()).into();
            // A null is valid only in a patch.
            if let Some(works) = works.filter(|_| is_endpoints && lock.is_some()) {
                body["metadata"]["labels"][SKIP_MIRROR] = works.then_some("true").into();
            }
        }
    }

    /// Has the background task write this target.
    fn aim(&self, target: Target) {
        let mut task = self.task.lock();
        if let Some((sender, _)) = &*task {
            sender.send_if_modified(|old| std::mem::replace(old, target.clone()) != target);
        } else {
            let (sender, targets) = watch::channel(target);
            *task = Some((sender, tokio::spawn(Arc::clone(&self.writer).keep(targets)).abort_handle()));
        }
    }

    /// Empties the slice after this version of the lock was released. The write is awaited, because the process may be
    /// about to exit.
    async fn empty(&self, lock: &Object, time_limit: Duration) {
        let acquired = lock.annotation("acquireTime").unwrap_or_default().to_owned();
        let target = Target { leader: None, acquired, endpoint: None };
        let ended = timeout(time_limit.min(RELEASE_TIMEOUT), self.writer.step(&target)).await;
        if !matches!(ended, Ok(Ok(Step::Done | Step::Outdated))) {
            self.aim(target);
        }
    }
}

impl Drop for Slice {
    fn drop(&mut self) {
        if let Some((_, task)) = self.task.lock().take() {
            task.abort();
        }
    }
}

fn is_marked(lock: Option<&Object>) -> bool {
    lock.is_some_and(|lock| lock.annotation(MARK).is_some())
}

impl KubernetesStore {
    /// Call after this version of the lock was released. The slice is left to a prompt successor: kube-proxy limits the
    /// rate of its updates, so an empty slice would delay the new address by its `minSyncPeriod`.
    pub(super) async fn leave_slice(&self, lock: &Object, time_limit: Duration) {
        if !self.slice.is_enabled && !is_marked(Some(lock)) {
            return;
        }
        let left = countdown(self.caller.clock(), time_limit);
        if !self.sees_holder_within(SUCCESSOR_TIMEOUT.min(time_limit / 2)).await {
            self.slice.empty(lock, left()).await;
        }
    }

    /// Call after each write of the lock. Returns immediately.
    pub(super) fn point_slice(&self, member: &str, acquired: &str) {
        if !self.slice.is_left_over.swap(false, Ordering::Relaxed) && !self.slice.is_enabled {
            return;
        }
        let state = self.state.lock();
        let pod = state.pods.get(member);
        let endpoint = self.address(pod).filter(|_| self.slice.is_enabled).map(|address| {
            let mut endpoint = json!({"addresses": [address], "conditions": {"ready": true}});
            if let Some(pod) = pod {
                let uid = &pod.metadata.uid;
                endpoint["targetRef"] = json!({"kind": "Pod", "name": member, "namespace": self.namespace, "uid": uid});
            }
            if let Some(node) = pod.and_then(|pod| pod.spec.node_name.as_deref()) {
                endpoint["nodeName"] = node.into();
            }
            (address, endpoint)
        });
        self.slice.aim(Target { leader: Some(member.to_owned()), acquired: acquired.to_owned(), endpoint });
    }
}

impl Writer {
    /// Writes each target, and repairs the slice while the lock stays in the target's state.
    async fn keep(self: Arc<Self>, mut targets: watch::Receiver<Target>) {
        let (mut pause, mut is_logged) = (MIN_PAUSE, false);
        loop {
            let target = targets.borrow_and_update().clone();
            let step = self.step(&target).await;
            if let Err(error) = &step
                && !std::mem::replace(&mut is_logged, true)
            {
                tracing::error!(
                    "Cannot update the EndpointSlice {}; clients may not reach the leader: {error}",
                    self.name
                );
            }
            let wait = match step {
                Ok(Step::Outdated) => None,
                Ok(Step::Done) => {
                    (pause, is_logged) = (MIN_PAUSE, false);
                    target.endpoint.is_some().then_some(CHECK_INTERVAL)
                }
                // A refusal is retried soon too: a starting server refuses requests until it has read the roles.
                Ok(Step::Conflict) | Err(_) => {
                    let is_refused = matches!(step, Err(Failure::Refused(_)));
                    if is_refused {
                        *self.works.lock() = Some(false);
                    }
                    let next = (pause * 2).min(if is_refused { CHECK_INTERVAL } else { MAX_PAUSE });
                    Some(std::mem::replace(&mut pause, next))
                }
            };
            tokio::select! {
                changed = targets.changed() => match changed {
                    Ok(()) => pause = MIN_PAUSE,
                    Err(_) => return,
                },
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
    }

    async fn step(&self, target: &Target) -> Result<Step, Failure> {
        let path = format!("{}/{}", self.collection, self.name);
        let present: Option<Value> = self.caller.fetch(&path, REQUEST_TIMEOUT).await?;
        let mut wanted = self.content(target);
        if present.as_ref().map_or(target.endpoint.is_none(), |present| contains(present, &wanted)) {
            return Ok(self.done(target));
        }
        let lock: Object = self.caller.fetch(&self.lock_path, REQUEST_TIMEOUT).await?.unwrap_or_default();
        if lock.annotation("leader") != target.leader.as_deref()
            || lock.annotation("acquireTime") != Some(&target.acquired)
        {
            return Ok(Step::Outdated);
        }
        let request = match present {
            Some(present) => {
                wanted["metadata"]["resourceVersion"] = present["metadata"]["resourceVersion"].clone();
                Request::patch(path, wanted)
            }
            None => Request::post(self.collection.clone(), wanted),
        };
        let response = self.caller.ask_once(&request, REQUEST_TIMEOUT).await?;
        Ok(if matches!(response.code, 404 | 409) { Step::Conflict } else { self.done(target) })
    }

    fn done(&self, target: &Target) -> Step {
        if target.leader.is_some() {
            *self.works.lock() = Some(target.endpoint.is_some());
        }
        Step::Done
    }

    fn content(&self, target: &Target) -> Value {
        let annotations = json!({"leader": target.leader, "acquireTime": target.acquired});
        let mut slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "endpoints": [],
            "metadata": {"name": self.name, "labels": self.labels, "annotations": annotations},
        });
        if let Some((address, endpoint)) = &target.endpoint {
            slice["addressType"] = if address.contains(':') { "IPv6" } else { "IPv4" }.into();
            slice["endpoints"] = json!([endpoint]);
            slice["ports"] = self.ports.clone().into();
        }
        slice
    }
}

/// Whether `present` has all fields of `wanted`. The API adds fields, and omits empty lists.
fn contains(present: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => fields.iter().all(|(name, wanted)| contains(&present[name], wanted)),
        Value::Array(items) => {
            let there = present.as_array().map_or(&[][..], Vec::as_slice);
            there.len() == items.len() && there.iter().zip(items).all(|(present, wanted)| contains(present, wanted))
        }
        _ => present == wanted,
    }
}
