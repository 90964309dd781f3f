//! Writes the keys other than the lock and the member keys, as annotations.

use super::exchange::Request;
use super::history;
use super::lock::ANY;
use super::objects::{Object, ObjectKind, annotations, value};
use super::{KubernetesStore, Resource};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::key_value::{Expect, changed_by_other};
use crate::dcs::{DcsError, countdown};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// An operation gives up if the object changes this many times.
const TURNS: usize = 5;

impl KubernetesStore {
    /// Reads the object with a quorum read.
    pub(super) async fn read_object(
        &self,
        place: ObjectKind,
        time_limit: Duration,
    ) -> Result<Option<Object>, DcsError> {
        let path = format!("{}/{}", self.objects_path(), self.state.lock().name(place));
        let request = || Request::get(path.clone());
        let response = self.caller.ask(Effect::Read, Retries::UntilTimeout, time_limit, &[], &request).await?;
        if response.code == 404 {
            if place == ObjectKind::Leader {
                self.observed.lock().note(None, self.caller.clock().mono());
            }
            return Ok(None);
        }
        let object: Object = response.read()?;
        if object.is_foreign(&self.labels) {
            return Err(DcsError::Refused(format!(
                "the ConfigMap {} belongs to another application: it has data, and lacks the cluster's labels. Rename \
                 it, or give the cluster another name",
                object.metadata.name
            )));
        }
        self.note_object(object.clone());
        Ok(Some(object))
    }

    pub(super) async fn write(
        &self,
        name: &str,
        text: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        // `optime/leader` needs no write: on Kubernetes, old and new versions read the same annotation.
        let Some(place) = ObjectKind::of(name) else { return Ok(Revision(0)) };
        let left = countdown(self.caller.clock(), time_limit);
        let _turn = if place == ObjectKind::Leader { Some(self.turn(left()).await?) } else { None };
        let mut present = self.state.lock().object(place).cloned();
        let leads = place == ObjectKind::Leader && self.holds(present.as_ref());
        // A former leader's map could admit a member that the present leader does not ask for consent.
        if name == "failsafe" && !leads && self.tenure.lock().acquired.is_some() {
            return Err(changed_by_other(name));
        }
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let mut wanted = annotations(name, Some(text));
            // Python Patroni takes the lock in a newer version than its election has read if the record is the same.
            // A changed record stops a member that has just left the map.
            if name == "failsafe" && leads {
                wanted.insert("renewTime".to_owned(), self.now().into());
            }
            let is_basis =
                |object: &&Object| !matches!(expect, Expect::Version(version) if version.0 != object.version());
            let rewrites =
                place == ObjectKind::Config && history::free_space(&mut wanted, present.as_ref().filter(is_basis));
            let stands = |object: &Object| wanted.iter().all(|(name, value)| object.annotation(name) == value.as_str());
            let over = match expect {
                Expect::Version(version) => Some(version.0),
                Expect::Absent if present.as_ref().is_some_and(|object| value(name, object).is_some()) => {
                    return Err(changed_by_other(name));
                }
                Expect::Absent => present.as_ref().map(Object::version),
                // A former leader's status must not be stored with the next leader's name.
                Expect::Anything if leads && !self.holds(present.as_ref()) => return Err(changed_by_other(name)),
                Expect::Anything if leads || rewrites => present.as_ref().map(Object::version),
                Expect::Anything => present.as_ref().map(|_| ANY),
            };
            if over.is_none() && place == ObjectKind::Config {
                self.make_config_service(left()).await;
            }
            let request = || self.write_request(place, wanted.clone(), over, None);
            let response = self.caller.ask(Effect::Write, retries, left(), &[], &request).await?;
            if let Some(version) = self.take_response(&response)? {
                return Ok(version);
            }
            perhaps_done |= response.perhaps_done_before;
            present = self.read_object(place, left()).await?;
            // An earlier attempt succeeded, but its response was lost. An empty value proves nothing, because all
            // members write it.
            if let Some(object) = present.as_ref().filter(|object| perhaps_done && !text.is_empty() && stands(object)) {
                return Ok(Revision(object.version()));
            }
            if perhaps_done && expect != Expect::Anything {
                return Err(DcsError::Unknown(format!("the response to a write of {name} was lost")));
            }
            if matches!(expect, Expect::Version(_)) {
                return Err(changed_by_other(name));
            }
        }
        Err(DcsError::Unknown(format!("the object of {name} keeps changing")))
    }

    pub(super) async fn remove(
        &self,
        name: &str,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        let Some(place) = ObjectKind::of(name) else { return Ok(()) };
        // Only objects with our labels are watched, and a patch would add those to any other of that name.
        let is_unknown = expect.is_none() && !self.use_endpoints && self.state.lock().object(place).is_none();
        if is_unknown && self.read_object(place, time_limit).await?.is_none() {
            return Ok(());
        }
        let nothing = annotations(name, None);
        let over = expect.map_or(ANY, |version| version.0);
        let request = || self.write_request(place, nothing.clone(), Some(over), None);
        let response = self.caller.ask(Effect::Write, Retries::OneRound, time_limit, &[], &request).await?;
        if self.take_response(&response)?.is_some() || expect.is_none() && response.code == 404 {
            return Ok(());
        }
        if response.perhaps_done_before {
            return Err(DcsError::Unknown(format!("the response to the removal of {name} was lost")));
        }
        Err(changed_by_other(name))
    }

    /// Deletes all objects of the cluster, but not its pods.
    pub(super) async fn remove_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        let path = format!("{}?{}", self.objects_path(), self.selector());
        let request = || Request { method: hyper::Method::DELETE, path: path.clone(), body: None };
        self.caller.ask(Effect::Write, Retries::UntilTimeout, time_limit, &[], &request).await.map(drop)
    }

    /// Caches an object from a response.
    pub(super) fn note_object(&self, object: Object) {
        let now = self.caller.clock().mono();
        let mut state = self.state.lock();
        state.answered(Resource::Objects, object, now);
        self.observed.lock().note(state.object(ObjectKind::Leader), now);
    }

    /// Whether this process holds the lock.
    fn holds(&self, leader: Option<&Object>) -> bool {
        let tenure = self.tenure.lock();
        tenure.acquired.is_some()
            && leader.and_then(|object| object.annotation("acquireTime")) == tenure.acquired.as_deref()
    }

    /// Kubernetes removes Endpoints that have no Service of the same name.
    pub(super) async fn make_config_service(&self, time_limit: Duration) {
        if !*self.wants_service.lock() {
            return;
        }
        let name = self.state.lock().name(ObjectKind::Config).to_owned();
        let metadata = json!({"name": name, "namespace": self.namespace, "labels": self.labels});
        let body = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"clusterIP": "None"}});
        let path = format!("/api/v1/namespaces/{}/services", super::segment(&self.namespace));
        let request = || Request::post(path.clone(), body.clone());
        match self.caller.ask(Effect::Write, Retries::OneRound, time_limit, &[], &request).await {
            Ok(_) => {}
            // Assume that an administrator has created it.
            Err(DcsError::Refused(error)) => tracing::debug!("the service {name} was not created: {error}"),
            Err(error) => return tracing::error!("create_config_service failed: {error}"),
        }
        *self.wants_service.lock() = false;
    }

    /// This member's address for the leader's Service.
    pub(super) fn address(&self, pod: Option<&Object>) -> Option<String> {
        self.pod_ip.clone().or_else(|| pod?.status.pod_ip.clone()).filter(|ip| !ip.is_empty())
    }

    /// The addresses for the leader's Endpoints, if they must change.
    pub(super) fn subsets(&self, member: &str, leader: Option<&Object>) -> Option<Value> {
        if !self.use_endpoints {
            return None;
        }
        let state = self.state.lock();
        let pod = state.pods.get(member);
        let ip = self.address(pod)?;
        let protocol = |port: &super::objects::Port| port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        let same_ports = |subset: &super::objects::Subset| {
            let has = |port: &super::objects::Port| {
                subset.ports.iter().any(|p| (&p.name, p.port, protocol(p)) == (&port.name, port.port, protocol(port)))
            };
            subset.ports.len() == self.ports.len() && self.ports.iter().all(has)
        };
        if let Some([subset]) = leader.map(|object| object.subsets.as_slice())
            && subset.addresses.len() == 1
            && subset.addresses[0].ip == ip
            && same_ports(subset)
        {
            return None;
        }
        let mut address = Map::from_iter([("ip".to_owned(), Value::from(ip))]);
        if let Some(pod) = pod {
            let mut set = |name: &str, value: Option<Value>| value.map(|value| address.insert(name.to_owned(), value));
            set("hostname", pod.spec.hostname.clone().map(Value::from));
            set("nodeName", pod.spec.node_name.clone().map(Value::from));
            let reference = json!({
                "kind": "Pod", "name": member, "namespace": self.namespace, "uid": pod.metadata.uid,
                "resourceVersion": pod.metadata.resource_version,
            });
            set("targetRef", Some(reference));
        }
        let port = |port: &super::objects::Port| {
            let mut entry = json!({"port": port.port});
            for (name, value) in [("name", &port.name), ("protocol", &port.protocol)] {
                if let Some(value) = value {
                    entry[name] = Value::from(value.as_str());
                }
            }
            entry
        };
        let ports: Vec<Value> = self.ports.iter().map(port).collect();
        Some(json!([{"addresses": [address], "ports": ports}]))
    }
}
