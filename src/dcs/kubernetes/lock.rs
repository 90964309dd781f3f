//! The leader lock. It belongs to the member whose compare-and-swap on the leader object succeeded last.

use super::exchange::{Request, Response};
use super::objects::{Object, ObjectKind};
use super::{KubernetesStore, record};
use crate::cluster::Revision;
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::key_value::{Release, held_by, not_acquired};
use crate::dcs::{DcsError, Lease, countdown};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::sync::MutexGuard;

/// An operation gives up if the object changes this many times.
const TURNS: usize = 5;

/// This process's hold on the lock.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    /// `acquireTime` as this process wrote it.
    pub acquired: Option<String>,
    /// The length of the last confirmed lease.
    lease: Duration,
}

/// The result of a compare-and-swap on the leader object.
enum Written {
    Done(Lease),
    /// The object has another version or is missing.
    Conflict,
}

impl KubernetesStore {
    /// Serializes writes to the leader object, because each needs the version that the previous one produced.
    pub(super) async fn turn(&self, time_limit: Duration) -> Result<MutexGuard<'_, ()>, DcsError> {
        let waited = tokio::time::timeout(time_limit, self.leader_writes.lock()).await;
        waited.map_err(|_| DcsError::Unreachable("Kubernetes API: an earlier write has no response yet".to_owned()))
    }

    pub(super) async fn take_lock(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let _turn = self.turn(left()).await?;
        // The decision to acquire is based on the last read. It is void if the leader object has changed since.
        let read = *self.basis.lock();
        let present = match read {
            None => self.read_object(ObjectKind::Leader, left()).await?,
            Some(read) => {
                let present = self.state.lock().object(ObjectKind::Leader).cloned();
                if present.as_ref().map_or(0, Object::version) != read {
                    return Err(not_acquired());
                }
                present
            }
        };
        if self.lock_end().is_some_and(|end| self.caller.clock().mono() < end) {
            return Err(not_acquired());
        }
        let acquired = self.now();
        let last_holder = self.observed.lock().last_holder.clone();
        let lease = match self.write_record(member, &acquired, present.as_ref(), left()).await? {
            Written::Done(lease) => lease,
            Written::Conflict => {
                let present = self.read_object(ObjectKind::Leader, left()).await?;
                let is_mine = |object: &Object| {
                    object.annotation("leader") == Some(member) && object.annotation("acquireTime") == Some(&acquired)
                };
                if !present.as_ref().is_some_and(is_mine) {
                    return Err(not_acquired());
                }
                // An earlier attempt of this write succeeded, but its response was lost.
                self.tenure.lock().acquired = Some(acquired);
                self.renew_in_turn(member, left()).await?
            }
        };
        self.report_election(member, present.as_ref(), last_holder.as_deref());
        Ok(lease)
    }

    pub(super) async fn renew_lock(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let _turn = self.turn(left()).await?;
        self.renew_in_turn(member, left()).await
    }

    async fn renew_in_turn(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let known = self.state.lock().object(ObjectKind::Leader).cloned();
        let mut present = if known.is_some() { known } else { self.read_object(ObjectKind::Leader, left()).await? };
        for _ in 0..TURNS {
            let holder = present.as_ref().and_then(|object| object.annotation("leader")).unwrap_or_default();
            if !holder.is_empty() && holder != member {
                return Err(held_by(holder));
            }
            // Taking over the lock from an earlier process of this member starts a new tenure.
            let own = self.tenure.lock().acquired.clone();
            let goes_on =
                holder == member && present.as_ref().and_then(|o| o.annotation("acquireTime")) == own.as_deref();
            let acquired = own.filter(|_| goes_on).unwrap_or_else(|| self.now());
            if let Written::Done(lease) = self.write_record(member, &acquired, present.as_ref(), left()).await? {
                return Ok(lease);
            }
            tracing::warn!("Concurrent update of {}", self.state.lock().name(ObjectKind::Leader));
            present = self.read_object(ObjectKind::Leader, left()).await?;
        }
        Err(DcsError::Unknown("the leader object keeps changing".to_owned()))
    }

    /// Writes the lock record if the leader object still has the `present` version.
    async fn write_record(
        &self,
        member: &str,
        acquired: &str,
        present: Option<&Object>,
        time_limit: Duration,
    ) -> Result<Written, DcsError> {
        let (ttl, last) = (*self.ttl.lock(), self.tenure.lock().lease);
        // Other members apply a shorter TTL as soon as it is written, even if the response is lost. So our own lease is
        // shortened first, and the record in the next renewal.
        let ttl_seconds = ttl.max(last).as_secs().to_string();
        let transitions = record::transitions(present, member).to_string();
        let subsets = self.subsets(member, present);
        let request = || {
            let annotations = json!({
                "leader": member, "ttl": ttl_seconds, "renewTime": self.now(), "acquireTime": acquired, "transitions": transitions,
            });
            let annotations = annotations.as_object().cloned().unwrap_or_default();
            let mut request =
                self.write_request(ObjectKind::Leader, annotations, present.map(Object::version), subsets.clone());
            self.slice.mark(&mut request, present, self.use_endpoints);
            request
        };
        self.slice.note(present);
        let response = self.caller.ask(Effect::Write, Retries::UntilTimeout, time_limit, &[403], &request).await?;
        if self.take_response(&response)?.is_none() {
            return Ok(Written::Conflict);
        }
        *self.tenure.lock() = Tenure { acquired: Some(acquired.to_owned()), lease: ttl };
        self.point_slice(member, acquired);
        self.expire_members(member, response.sent + ttl);
        Ok(Written::Done(Lease { until: response.sent + ttl }))
    }

    /// Caches the object from a write's response and returns the version that the write produced. A watch may already
    /// have seen a later version from another client. Returns `None` on a version conflict.
    pub(super) fn take_response(&self, response: &Response) -> Result<Option<Revision>, DcsError> {
        if matches!(response.code, 404 | 409) {
            return Ok(None);
        }
        let object: Object = response.read()?;
        let version = Revision(object.version());
        self.note_object(object);
        Ok(Some(version))
    }

    /// Builds the request that writes annotations. `over` is the required version, [`ANY`], or `None` to create the
    /// object.
    pub(super) fn write_request(
        &self,
        place: ObjectKind,
        annotations: Map<String, Value>,
        over: Option<u64>,
        subsets: Option<Value>,
    ) -> Request {
        let name = self.state.lock().name(place).to_owned();
        let mut metadata = json!({"name": name, "namespace": self.namespace, "labels": self.labels});
        let (path, kind) = (self.objects_path(), if self.use_endpoints { "Endpoints" } else { "ConfigMap" });
        let is_new = over.is_none();
        metadata["annotations"] = match is_new {
            true => annotations.into_iter().filter(|(_, value)| !value.is_null()).collect(),
            false => Value::Object(annotations),
        };
        if let Some(version) = over.filter(|version| *version != ANY) {
            metadata["resourceVersion"] = Value::from(version.to_string());
        }
        let mut body = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
        if let Some(subsets) = subsets {
            body["subsets"] = subsets;
        }
        if is_new { Request::post(path, body) } else { Request::patch(format!("{path}/{name}"), body) }
    }

    pub(super) async fn release_lock(
        &self,
        member: &str,
        version: Revision,
        time_limit: Duration,
    ) -> Result<Release, DcsError> {
        let left = countdown(self.caller.clock(), time_limit);
        let _turn = self.turn(left()).await?;
        let known = self.state.lock().object(ObjectKind::Leader).cloned();
        let mut present = if known.is_some() { known } else { self.read_object(ObjectKind::Leader, left()).await? };
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let is_there =
                |object: &&Object| object.annotation("leader") == Some(member) && record::tenure(object) == version;
            let Some(object) = present.as_ref().filter(is_there) else {
                return Ok(if perhaps_done { Release::PerhapsDone } else { Release::NotFound });
            };
            let nobody = Map::from_iter([("leader".to_owned(), Value::Null)]);
            let subsets = (self.use_endpoints && !object.subsets.is_empty()).then(|| json!([]));
            let request =
                || self.write_request(ObjectKind::Leader, nobody.clone(), Some(object.version()), subsets.clone());
            let response = self.caller.ask(Effect::Write, Retries::UntilTimeout, left(), &[], &request).await?;
            if self.take_response(&response)?.is_some() {
                self.leave_slice(object, left()).await;
                return Ok(Release::Done);
            }
            perhaps_done |= response.perhaps_done_before;
            present = self.read_object(ObjectKind::Leader, left()).await?;
        }
        Err(DcsError::Unknown("the leader object keeps changing".to_owned()))
    }

    /// When the current lock expires unless it is renewed.
    pub(super) fn lock_end(&self) -> Option<crate::types::Mono> {
        self.observed.lock().end(*self.ttl.lock())
    }

    pub(super) fn now(&self) -> String {
        self.caller.clock().wall().strftime("%Y-%m-%dT%H:%M:%S%.6f+00:00").to_string()
    }
}

/// Matches any version of an existing object.
pub(super) const ANY: u64 = 0;

/// Serializes writes to the leader object.
pub(super) type LeaderWrites = tokio::sync::Mutex<()>;
/// The version of the leader object at the last read.
pub(super) type Basis = Mutex<Option<u64>>;
