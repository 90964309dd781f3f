//! Expires member keys. The pod of a lost node stays until the Node is deleted, and so would its key.
//!
//! The leader removes the key of a pod that is not ready and whose REST API has not accepted a connection for `ttl`.
//! This needs nothing from the other members, and every version of Patroni writes a missing key again. The member may
//! only be cut off: `docs/internals/dcs.md` explains why failsafe mode stays safe.

use super::caller::Caller;
use super::exchange::Request;
use super::objects::{Object, ObjectKind};
use super::options::RoleLabels;
use super::{KubernetesStore, segment};
use crate::cluster::MemberData;
use crate::net::Names;
use crate::net::pool::tcp_connector;
use crate::types::Mono;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tower::ServiceExt;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The time of the first failed probe, by the pod's name and version. Any change of a pod starts the wait again.
type Unreachable = HashMap<(String, u64), Mono>;

#[derive(Default)]
pub(super) struct Expiry {
    unreachable: Arc<Mutex<Unreachable>>,
    task: Mutex<Option<AbortHandle>>,
}

impl Drop for Expiry {
    fn drop(&mut self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }
}

/// One check of the other members' pods.
struct Check {
    caller: Arc<Caller>,
    pods_path: String,
    roles: RoleLabels,
    ttl: Duration,
    unreachable: Arc<Mutex<Unreachable>>,
}

impl KubernetesStore {
    /// Call after each write of the lock. Returns immediately.
    pub(super) fn expire_members(&self, leader: &str, lease_end: Mono) {
        let mut task = self.expiry.task.lock();
        if task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let pods: Vec<Object> = {
            let state = self.state.lock();
            // The pods are read under the lease and changed only in these versions, so a later leader keeps its label.
            let holder = state.object(ObjectKind::Leader).and_then(|lock| lock.annotation("leader"));
            if holder != Some(leader) || self.caller.clock().mono() >= lease_end {
                return;
            }
            let others = state.pods.iter().filter(|pod| pod.metadata.name != leader);
            let members = others.filter(|pod| pod.annotation("status").is_some());
            members.filter(|pod| pod.readiness() == Some(false) || self.roles.show_leader(pod)).cloned().collect()
        };
        self.expiry.unreachable.lock().retain(|known, _| pods.iter().any(|pod| identity(pod) == *known));
        if pods.is_empty() {
            return;
        }
        let check = Check {
            caller: Arc::clone(&self.caller),
            pods_path: self.pods_path(),
            roles: self.roles.clone(),
            ttl: *self.ttl.lock(),
            unreachable: Arc::clone(&self.expiry.unreachable),
        };
        let run = async move { join_all(pods.iter().map(|pod| check.run(pod))).await };
        *task = Some(tokio::spawn(run).abort_handle());
    }
}

fn identity(pod: &Object) -> (String, u64) {
    (pod.metadata.name.clone(), pod.version())
}

impl RoleLabels {
    fn show_leader(&self, pod: &Object) -> bool {
        let Some(role) = pod.metadata.labels.get(&self.role) else { return false };
        *role != self.follower && (*role == self.leader || *role == self.standby_leader)
    }
}

impl Check {
    async fn run(&self, pod: &Object) {
        let name = &pod.metadata.name;
        if self.roles.show_leader(pod) {
            // A Service that selects by role would send clients to the former leader until its pod is not ready.
            self.remove_role(pod, json!({})).await;
        } else if self.has_expired(pod).await && self.remove_role(pod, json!({"annotations": {"status": null}})).await {
            tracing::warn!(
                "The key of member {name} has expired: its pod is not ready, and its REST API is unreachable"
            );
        }
    }

    async fn has_expired(&self, pod: &Object) -> bool {
        let now = self.caller.clock().mono();
        let data = MemberData::parse(pod.annotation("status").unwrap_or_default().as_bytes());
        let Some(url) = data.api_url.and_then(|url| url.parse::<hyper::Uri>().ok()) else { return false };
        let connector = tcp_connector(Names::system(self.caller.clock().clone()), PROBE_TIMEOUT);
        if matches!(timeout(PROBE_TIMEOUT, connector.oneshot(url)).await, Ok(Ok(_))) {
            self.unreachable.lock().remove(&identity(pod));
            return false;
        }
        now.since(*self.unreachable.lock().entry(identity(pod)).or_insert(now)) >= self.ttl
    }

    /// Removes the role labels and applies `metadata`, unless the pod has changed. Returns whether that was done.
    async fn remove_role(&self, pod: &Object, mut metadata: Value) -> bool {
        metadata["resourceVersion"] = pod.metadata.resource_version.as_str().into();
        for label in self.roles.tmp_role.iter().chain([&self.roles.role]) {
            metadata["labels"][label] = Value::Null;
        }
        let name = &pod.metadata.name;
        let request = Request::patch(format!("{}/{}", self.pods_path, segment(name)), json!({"metadata": metadata}));
        match self.caller.ask_once(&request, REQUEST_TIMEOUT).await {
            Ok(response) => response.code == 200,
            Err(error) => {
                tracing::warn!("Cannot remove the outdated role of the pod {name}: {error}");
                false
            }
        }
    }
}
