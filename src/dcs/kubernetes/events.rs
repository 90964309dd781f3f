//! Events for the member's pod, and for its StatefulSet, whose events stay visible when the pod is replaced.
//!
//! A background task writes them. The most important ones occur while the API is unreachable, so they are queued.

use super::caller::Caller;
use super::exchange::{Failure, Request};
use super::objects::Object;
use super::{KubernetesStore, segment};
use crate::dcs::StoreEvent;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Further events are dropped while this many are waiting.
const QUEUE: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The attempts last about an hour, after which the API server would have deleted the event.
const ATTEMPTS: u32 = 720;
const MAX_MESSAGE_BYTES: usize = 1024;

pub(super) struct Events {
    /// The member whose events these are.
    member: Option<String>,
    /// Started by the first event.
    task: Mutex<Option<(mpsc::Sender<Value>, JoinHandle<()>)>>,
}

impl Events {
    pub(super) fn of(member: Option<&str>) -> Self {
        Self { member: member.map(str::to_owned), task: Mutex::default() }
    }

    pub(super) async fn flush(&self) {
        // The task ends when its queue is closed and empty.
        let task = self.task.lock().take().map(|(_, task)| task);
        if let Some(task) = task {
            task.await.ok();
        }
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        if let Some((_, task)) = self.task.lock().take() {
            task.abort();
        }
    }
}

impl KubernetesStore {
    /// Returns immediately.
    pub(super) fn queue_event(&self, event: &StoreEvent) {
        let Some(member) = &self.events.member else { return };
        let Some(pod) = self.state.lock().pods.get(member).cloned() else { return };
        let mut task = self.events.task.lock();
        let (queue, _) = task.get_or_insert_with(|| {
            let (queue, events) = mpsc::channel(QUEUE);
            let path = format!("/api/v1/namespaces/{}/events", segment(&self.namespace));
            (queue, tokio::spawn(write(Arc::clone(&self.caller), path, events)))
        });
        let at = self.caller.clock().wall().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let message = &event.message[..event.message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        for subject in subjects(&pod, &self.namespace) {
            // With a name of its own, an event that is sent twice is stored once.
            let order = self.caller.clock().wall().as_nanosecond();
            let name = format!("{}.{order:x}", subject["name"].as_str().unwrap_or_default());
            let object = json!({
                "apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "labels": self.labels},
                "involvedObject": subject, "reason": event.reason, "message": message,
                "type": if event.is_warning { "Warning" } else { "Normal" },
                "firstTimestamp": at, "lastTimestamp": at, "count": 1,
                "source": {"component": "patroni"}, "reportingComponent": "patroni", "reportingInstance": member,
            });
            if queue.try_send(object).is_err() {
                tracing::debug!("a Kubernetes Event was dropped: {message}");
            }
        }
    }

    /// Reports that `member` has acquired the lock, and why it was free. `before` is the leader object that it replaced.
    pub(super) fn report_election(&self, member: &str, before: Option<&Object>, last_holder: Option<&str>) {
        let expired = before.and_then(|lock| lock.annotation("leader")).filter(|name| !name.is_empty());
        let why = match (expired, last_holder) {
            (Some(name), _) => format!(", which expired because {name} did not renew it"),
            (None, Some(name)) => format!(", which {name} had released"),
            (None, None) => String::new(),
        };
        let message = format!("{member} has acquired the leader lock{why}");
        self.queue_event(&StoreEvent { reason: "LeaderElected", is_warning: expired.is_some(), message });
    }
}

/// References to the pod and its controller.
fn subjects(pod: &Object, namespace: &str) -> Vec<Value> {
    let reference = |version: &str, kind: &str, name: &str, uid: &str| json!({"apiVersion": version, "kind": kind, "namespace": namespace, "name": name, "uid": uid});
    let controllers = pod.metadata.owner_references.iter().filter(|owner| owner.controller);
    let controllers = controllers.map(|owner| reference(&owner.api_version, &owner.kind, &owner.name, &owner.uid));
    controllers.chain([reference("v1", "Pod", &pod.metadata.name, &pod.metadata.uid)]).collect()
}

async fn write(caller: Arc<Caller>, path: String, mut events: mpsc::Receiver<Value>) {
    let mut is_logged = false;
    while let Some(event) = events.recv().await {
        let request = Request::post(path.clone(), event);
        let mut was_refused = false;
        for _ in 0..ATTEMPTS {
            match caller.ask_once(&request, REQUEST_TIMEOUT).await {
                Ok(_) => break,
                // A starting server refuses requests until it has read the roles.
                Err(Failure::Refused(_)) if !is_logged && !was_refused => was_refused = true,
                Err(Failure::Refused(error)) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::warn!("Kubernetes Events are not written; allow `create` on `events`: {error}");
                    }
                    break;
                }
                Err(error) => tracing::debug!("a Kubernetes Event was not written: {error}"),
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
