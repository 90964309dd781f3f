//! `patroni rollout`: replaces the outdated pods of a StatefulSet with `updateStrategy: OnDelete`.
//!
//! Kubernetes' own rolling update of parallel pods ignores unready pods with lower numbers and the PodDisruptionBudget,
//! so it can stop the only healthy member. This runs in its own pod, so it also works with members that cannot start.

use super::caller::Caller;
use super::exchange::{Failure, Request, refusal};
use super::options::Options;
use super::passwords::{self, Files, KEEP, Wanted};
use super::segment;
use crate::clock::Clock;
use crate::cluster::{MemberData, Role};
use crate::config::Store;
use crate::types::Wall;
use serde_json::{Map, Value, json};
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const INTERVAL: Duration = Duration::from_secs(5);
/// A pod is replaced after this many equal decisions in a row. That gives the leader a regular `loop_wait` to make the
/// previous one synchronous again.
const CONFIRMATIONS: u32 = 3;
const SERVICE_INTERVAL: Duration = Duration::from_mins(1);
const CONTAINER: &str = "patroni";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Replace the outdated pods of a StatefulSet one at a time, while all other members are ready, and the leader last.
/// Runs until it is stopped.
#[derive(clap::Parser)]
#[command(name = "patroni rollout", bin_name = "patroni rollout", max_term_width = 80)]
pub struct Rollout {
    /// The namespace of the StatefulSet
    namespace: String,
    /// The name of a StatefulSet with the update strategy OnDelete
    statefulset: String,
    /// Only remove the settings of RollingUpdate, which prevent a change to OnDelete, and exit
    #[arg(long, group = "task")]
    prepare: bool,
    /// Only generate the Secret of the same name for a new cluster, or protect an existing one from pruning, and exit
    #[arg(long, group = "task")]
    passwords: bool,
    /// Only do the same for the Secret NAME-app, which has the login and the connection strings of an application
    #[arg(long, num_args = 2, value_names = ["DATABASE", "OWNER"], group = "task")]
    application: Vec<String>,
    /// With --application: add this CA certificate to the Secret, and strings that verify the server with it
    #[arg(long, value_name = "FILE", requires = "application")]
    ca_file: Option<PathBuf>,
    /// Only generate the Secret NAME-generated-tls, or renew its certificate if that expires within a year, and exit
    #[arg(long, group = "task")]
    certificate: bool,
    /// Only print the number of pods that the StatefulSet is to have, or 0 if it does not exist, and exit
    #[arg(long, group = "task")]
    replicas: bool,
    /// Also create the Services that keep Kubernetes from deleting the Endpoints with the cluster's state
    #[arg(long, conflicts_with = "task")]
    state_services: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Ready,
    Unready,
    /// The container of the agent does not run, so a replacement stops nothing.
    Down,
    Terminating,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Pod {
    name: String,
    uid: String,
    health: Health,
    is_outdated: bool,
    is_leader: bool,
    is_paused: bool,
    /// The member is ready, but another container keeps its pod from being so.
    has_failed_sidecar: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    Wait(String),
    /// With `true`, the PodDisruptionBudget must allow it.
    Replace(Pod, bool),
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl Pod {
    fn of(pod: &Value, revision: &Value) -> Self {
        let (metadata, status) = (&pod["metadata"], &pod["status"]);
        let condition =
            |kind: &str| items(&status["conditions"]).find(|it| it["type"] == kind).map(|it| text(&it["status"]));
        let has_ours = items(&status["containerStatuses"]).any(|it| it["name"] == CONTAINER);
        let ours = || items(&status["containerStatuses"]).filter(|it| it["name"] == CONTAINER || !has_ours);
        // On a lost node the containers keep their last state, and only the condition `Ready` changes.
        let has_failed_sidecar =
            has_ours && condition("ContainersReady") == Some("False") && ours().all(|it| it["ready"] == true);
        let health = if !metadata["deletionTimestamp"].is_null() {
            Health::Terminating
        } else if condition("Ready") == Some("True") || has_failed_sidecar {
            Health::Ready
        } else if ours().any(|it| it["state"]["running"].is_object()) {
            Health::Unready
        } else {
            Health::Down
        };
        let member = MemberData::parse(text(&metadata["annotations"]["status"]).as_bytes());
        Self {
            name: text(&metadata["name"]).to_owned(),
            uid: text(&metadata["uid"]).to_owned(),
            health,
            is_outdated: metadata["labels"]["controller-revision-hash"] != *revision,
            is_leader: matches!(member.role, Some(Role::Primary | Role::Promoted | Role::StandbyLeader)),
            is_paused: member.pause == Some(true),
            has_failed_sidecar,
        }
    }
}

fn next_step(pods: &[Pod], replicas: u64) -> Step {
    let outdated = || pods.iter().filter(|pod| pod.is_outdated && pod.health != Health::Terminating);
    if let Some(down) = outdated().find(|pod| pod.health == Health::Down) {
        return Step::Replace(down.clone(), false);
    }
    let next = outdated().min_by_key(|pod| (pod.is_leader, pod.health == Health::Ready));
    // The new template may be what an unready standby needs. An unready leader may be serving in failsafe mode.
    let may_be_unready = |pod: &Pod| Some(pod) == next && !pod.is_leader;
    if let Some(unready) = pods.iter().find(|pod| pod.health != Health::Ready && !may_be_unready(pod)) {
        return Step::Wait(format!("{} is not ready", unready.name));
    }
    if (pods.len() as u64) < replicas {
        return Step::Wait(format!("only {} of {replicas} pods exist", pods.len()));
    }
    if pods.iter().any(|pod| pod.is_paused) {
        return Step::Wait("the cluster is in maintenance mode; `patronictl resume` ends it".to_owned());
    }
    // The budget counts a pod with a failed sidecar as down, and would keep the corrected sidecar out for ever.
    next.map_or(Step::Done, |pod| Step::Replace(pod.clone(), !pods.iter().any(|pod| pod.has_failed_sidecar)))
}

impl Rollout {
    /// Passes each change of its state to `log`, and returns the output. `issue` gets the namespace and the name, and the
    /// stored certificates, and returns those that are to be written.
    ///
    /// # Errors
    /// If it cannot start, or if a task that only runs once fails. Other failures are logged and retried.
    pub fn run(
        &self,
        log: impl Fn(&str),
        issue: impl FnOnce((&str, &str), &Files, Wall) -> std::io::Result<Files>,
    ) -> std::io::Result<Option<String>> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let section = Map::from_iter([("labels".to_owned(), json!({}))]);
            let caller = Caller::new(Options::of(&Store::new("kubernetes", section)), Clock::system());
            let (namespace, name) = (self.namespace.as_str(), self.statefulset.as_str());
            let secret = match self.application.as_slice() {
                [database, owner] => {
                    let authority = self.ca_file.as_ref().map(|file| {
                        std::fs::read_to_string(file)
                            .map_err(|error| std::io::Error::other(format!("{}: {error}", file.display())))
                    });
                    Some(Wanted::for_application(name, namespace, database, owner, authority.transpose()?)?)
                }
                _ if self.certificate => {
                    let issue = |stored: &Files| issue((namespace, name), stored, Clock::system().wall());
                    Some(Wanted::for_tls(&caller, (namespace, name), issue, REQUEST_TIMEOUT).await?)
                }
                _ => self.passwords.then(|| Wanted::for_agents(name)).transpose()?,
            };
            if let Some(secret) = secret {
                log(&passwords::ensure(&caller, (namespace, name), secret, REQUEST_TIMEOUT).await?);
                return Ok(None);
            }
            if self.replicas {
                let set = caller.fetch::<Value>(&self.path(), REQUEST_TIMEOUT).await.map_err(std::io::Error::other)?;
                return Ok(Some(set.map_or(0, |set| set["spec"]["replicas"].as_u64().unwrap_or(1)).to_string()));
            }
            if self.prepare {
                let patch = Request::patch(self.path(), json!({"spec": {"updateStrategy": {"rollingUpdate": null}}}));
                let response = caller.ask_once(&patch, REQUEST_TIMEOUT).await.map_err(std::io::Error::other)?;
                return if response.code == 404 { Err(std::io::Error::other(self.missing())) } else { Ok(None) };
            }
            // PID 1 ignores a signal that it does not handle.
            let mut terminate = signal(SignalKind::terminate())?;
            tokio::select! {
                () = self.supervise(&caller, &log) => {}
                () = self.keep_services(&caller, &log), if self.state_services => {}
                _ = terminate.recv() => {}
            }
            Ok(None)
        })
    }

    /// The Services are not among the manifests, so that `kubectl delete -k` leaves the state in their Endpoints.
    async fn keep_services(&self, caller: &Caller, log: impl Fn(&str)) {
        loop {
            let result = self.create_services(caller, &log).await;
            if let Err(error) = &result {
                log(&format!("Could not create the services for the cluster's state: {error}"));
            }
            tokio::time::sleep(if result == Ok(true) { SERVICE_INTERVAL } else { INTERVAL }).await;
        }
    }

    /// `false`: the StatefulSet does not exist.
    async fn create_services(&self, caller: &Caller, log: impl Fn(&str)) -> Result<bool, String> {
        let set = caller.fetch::<Value>(&self.path(), REQUEST_TIMEOUT).await.map_err(|error| error.to_string())?;
        let Some(set) = set else { return Ok(false) };
        let annotations: Map<_, _> = KEEP.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
        for name in ["config", "sync", "failover"].map(|suffix| format!("{}-{suffix}", self.statefulset)) {
            let service = json!({
                "apiVersion": "v1", "kind": "Service", "spec": {"clusterIP": "None"},
                "metadata": {"name": name, "labels": set["spec"]["selector"]["matchLabels"], "annotations": annotations},
            });
            let request = Request::post(format!("/api/v1/namespaces/{}/services", segment(&self.namespace)), service);
            match caller.ask_once(&request, REQUEST_TIMEOUT).await.map_err(|error| error.to_string())? {
                response if response.code < 400 => log(&format!("Created the service {name}")),
                response if response.code == 409 => {}
                response => return Err(refusal(response.code, &response.body).to_string()),
            }
        }
        Ok(true)
    }

    async fn supervise(&self, caller: &Caller, log: impl Fn(&str)) {
        let (mut last, mut count, mut logged) = (Step::Done, 0_u32, String::new());
        loop {
            let step = self.decide(caller).await.unwrap_or_else(|error| Step::Wait(format!("Kubernetes API: {error}")));
            count = if step == last { count.saturating_add(1) } else { 1 };
            let state = match &step {
                Step::Done => "All pods are up to date".to_owned(),
                Step::Wait(reason) => format!("Waiting: {reason}"),
                Step::Replace(pod, _) if count < CONFIRMATIONS => format!("{} is next", pod.name),
                Step::Replace(pod, evicts) => match self.replace(caller, pod, *evicts).await {
                    Ok(()) => format!("Replacing {}", pod.name),
                    Err(error) => format!("Waiting: {} cannot be replaced: {error}", pod.name),
                },
            };
            if state != logged {
                log(&state);
            }
            (last, logged) = (step, state);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn path(&self) -> String {
        format!("/apis/apps/v1/namespaces/{}/statefulsets/{}", segment(&self.namespace), segment(&self.statefulset))
    }

    fn pods_path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", segment(&self.namespace))
    }

    fn missing(&self) -> String {
        format!("there is no StatefulSet {} in the namespace {}", self.statefulset, self.namespace)
    }

    async fn decide(&self, caller: &Caller) -> Result<Step, Failure> {
        let Some(set) = caller.fetch::<Value>(&self.path(), REQUEST_TIMEOUT).await? else {
            return Ok(Step::Wait(self.missing()));
        };
        let (spec, status) = (&set["spec"], &set["status"]);
        if spec["updateStrategy"]["type"] != "OnDelete" {
            return Ok(Step::Wait("the update strategy of the StatefulSet is not OnDelete".to_owned()));
        }
        if status["observedGeneration"] != set["metadata"]["generation"] {
            return Ok(Step::Wait("the controller manager has not seen the change of the StatefulSet".to_owned()));
        }
        if status["updatedReplicas"] == spec["replicas"] {
            return Ok(Step::Done);
        }
        let labels = spec["selector"]["matchLabels"].as_object().into_iter().flatten();
        let labels: Vec<String> = labels.map(|(name, value)| format!("{name}={}", text(value))).collect();
        let path = format!("{}?labelSelector={}", self.pods_path(), segment(&labels.join(",")));
        let list: Value = caller.fetch(&path, REQUEST_TIMEOUT).await?.unwrap_or_default();
        let is_owned =
            |pod: &&Value| items(&pod["metadata"]["ownerReferences"]).any(|it| it["uid"] == set["metadata"]["uid"]);
        let pods: Vec<Pod> =
            items(&list["items"]).filter(is_owned).map(|pod| Pod::of(pod, &status["updateRevision"])).collect();
        Ok(next_step(&pods, spec["replicas"].as_u64().unwrap_or(1)))
    }

    /// An eviction obeys the PodDisruptionBudget, so a concurrent drain stops no second member. The budget would also
    /// protect pods that are down, and so prevent their repair.
    async fn replace(&self, caller: &Caller, pod: &Pod, evicts: bool) -> Result<(), Failure> {
        let path = format!("{}/{}", self.pods_path(), segment(&pod.name));
        let options = json!({"preconditions": {"uid": pod.uid}});
        let request = if !evicts {
            Request { method: hyper::Method::DELETE, path, body: Some(options) }
        } else {
            let eviction = json!({
                "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}, "deleteOptions": options,
            });
            Request::post(format!("{path}/eviction"), eviction)
        };
        caller.ask_once(&request, REQUEST_TIMEOUT).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pod as the API returns it, with the properties that the words name.
    fn pod((number, words): (usize, &str)) -> Pod {
        let has = |word| words.contains(word);
        let is_ready = !has("unready") && !has("down");
        let member = json!({"role": if has("leader") { "primary" } else { "replica" }, "pause": has("paused")});
        let pod = json!({
            "metadata": {
                "name": format!("db-{number}"), "deletionTimestamp": has("terminating").then_some("now"),
                "labels": {"controller-revision-hash": if has("new") { "2" } else { "1" }},
                "annotations": {"status": member.to_string()},
            },
            "status": {
                "conditions": [
                    {"type": "Ready", "status": if is_ready && !has("sidecar") && !has("lost") { "True" } else { "False" }},
                    {"type": "ContainersReady", "status": if is_ready && !has("sidecar") { "True" } else { "False" }},
                ],
                "containerStatuses": [
                    {"name": "exporter", "ready": !has("sidecar"), "state": {"running": {}}},
                    {"name": "patroni", "ready": is_ready, "state": {(if has("down") { "waiting" } else { "running" }): {}}},
                ],
            },
        });
        Pod::of(&pod, &json!("2"))
    }

    #[test]
    fn a_running_member_is_stopped_only_while_all_others_are_ready() {
        for (pods, expected) in [
            ("leader, old, old", "replace db-1 by eviction"),
            ("leader sidecar, new, sidecar", "replace db-2 by deletion"),
            ("leader, old, new lost", "db-2 is not ready"),
            ("leader, new, new", "replace db-0"),
            ("leader, old, unready", "replace db-2"),
            ("new down, down, down", "replace db-1 by deletion"),
            ("unready, unready, leader", "db-1 is not ready"),
            ("new down, old, leader", "db-0 is not ready"),
            ("new, terminating, leader", "db-1 is not ready"),
            ("new, new, unready leader", "db-2 is not ready"),
            ("new, leader", "only 2 of 3"),
            ("old, old, paused leader", "maintenance mode"),
            ("new, new, new leader", "done"),
        ] {
            let step = match next_step(&pods.split(',').enumerate().map(pod).collect::<Vec<_>>(), 3) {
                Step::Done => "done".to_owned(),
                Step::Wait(reason) => reason,
                Step::Replace(pod, evicts) => {
                    format!("replace {} by {}", pod.name, if evicts { "eviction" } else { "deletion" })
                }
            };
            assert!(step.contains(expected), "{pods}: {step}");
        }
    }
}
