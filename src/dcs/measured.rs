//! Counts and times DCS operations: `patroni_dcs_requests_total` and `patroni_dcs_request_duration_seconds`.

use super::{Dcs, DcsError, FailoverRequest, Lease, ServerClusters, StoreEvent, StoreServer};
use crate::clock::Clock;
use crate::cluster::backup::BackupState;
use crate::cluster::logins::Logins;
use crate::cluster::membership::Membership;
use crate::cluster::{Cluster, History, MemberData, Operation, Revision, Status, SyncState, TimelineState};
use crate::config::Store;
use crate::types::{Mono, SystemId, Wall};
use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// Requests by `operation` and `result`: `ok`, `conflict`, `unreachable`, `unknown`, `refused`, `abandoned`.
pub const REQUESTS: &str = "patroni_dcs_requests_total";
/// Request duration in seconds by `operation`, regardless of the result.
pub const DURATION: &str = "patroni_dcs_request_duration_seconds";

/// Process-wide like the metrics, so that it survives when the client is recreated.
static SLOWEST: Mutex<Slowest> = Mutex::new(Slowest([(0, 0.0); 2]));

/// For two successive hours: the hour's number and the duration of its slowest request in seconds.
struct Slowest([(u64, f64); 2]);

impl Slowest {
    fn note(&mut self, now: Mono, seconds: f64) {
        let (hour, [_, last]) = (now.0.as_secs() / 3600, self.0);
        self.0 = if last.0 == hour { [self.0[0], (hour, last.1.max(seconds))] } else { [last, (hour, seconds)] };
    }

    fn recent(&self, now: Mono) -> Option<f64> {
        let recent = self.0.iter().filter(|(hour, seconds)| hour + 1 >= now.0.as_secs() / 3600 && *seconds > 0.0);
        recent.map(|(_, seconds)| *seconds).reduce(f64::max)
    }
}

/// The duration in seconds of the slowest DCS request in this hour and the previous one, regardless of the result.
#[must_use]
pub fn slowest_recent(now: Mono) -> Option<f64> {
    SLOWEST.lock().recent(now)
}

/// A [`Dcs`] that records metrics.
pub struct Measured {
    inner: Arc<dyn Dcs>,
    clock: Clock,
}

impl Measured {
    #[must_use]
    pub fn new(inner: Arc<dyn Dcs>, clock: Clock) -> Self {
        Self { inner, clock }
    }

    async fn time<T>(
        &self,
        operation: &'static str,
        verb: impl Future<Output = Result<T, DcsError>> + Send,
    ) -> Result<T, DcsError> {
        let mut watch = Stopwatch { clock: &self.clock, started: self.clock.mono(), operation, result: "abandoned" };
        let response = verb.await;
        watch.result = match &response {
            Ok(_) => "ok",
            Err(DcsError::Conflict(_)) => "conflict",
            Err(DcsError::Unreachable(_)) => "unreachable",
            Err(DcsError::Unknown(_)) => "unknown",
            Err(DcsError::Refused(_) | DcsError::TooLarge(_) | DcsError::Revoked) => "refused",
        };
        response
    }
}

/// Records on drop, so that requests abandoned by the caller are measured too.
struct Stopwatch<'a> {
    clock: &'a Clock,
    started: Mono,
    operation: &'static str,
    result: &'static str,
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        let took = self.clock.mono().since(self.started).as_secs_f64();
        SLOWEST.lock().note(self.clock.mono(), took);
        metrics::counter!(REQUESTS, "operation" => self.operation, "result" => self.result).increment(1);
        metrics::histogram!(DURATION, "operation" => self.operation).record(took);
    }
}

#[async_trait]
impl Dcs for Measured {
    async fn load(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.time("load", self.inner.load(time_limit)).await
    }

    async fn load_now(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.time("load", self.inner.load_now(time_limit)).await
    }

    async fn touch_member(&self, data: &MemberData, time_limit: Duration) -> Result<(), DcsError> {
        self.time("touch_member", self.inner.touch_member(data, time_limit)).await
    }

    async fn acquire_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        self.time("acquire_leader", self.inner.acquire_leader(time_limit)).await
    }

    async fn renew_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        self.time("renew_leader", self.inner.renew_leader(time_limit)).await
    }

    async fn release_leader(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.time("release_leader", self.inner.release_leader(time_limit)).await
    }

    async fn release_leader_at(&self, version: Revision, time_limit: Duration) -> Result<(), DcsError> {
        self.time("release_leader", self.inner.release_leader_at(version, time_limit)).await
    }

    async fn initialize(
        &self,
        system_id: Option<SystemId>,
        create_only: bool,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        self.time("write_initialize", self.inner.initialize(system_id, create_only, time_limit)).await
    }

    async fn cancel_initialize(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.time("delete_initialize", self.inner.cancel_initialize(time_limit)).await
    }

    async fn write_config(
        &self,
        data: &Map<String, Value>,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        self.time("write_config", self.inner.write_config(data, expect, time_limit)).await
    }

    async fn write_failover(
        &self,
        request: &FailoverRequest,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        self.time("write_failover", self.inner.write_failover(request, expect, time_limit)).await
    }

    async fn write_status(&self, status: &Status, time_limit: Duration) -> Result<(), DcsError> {
        self.time("write_status", self.inner.write_status(status, time_limit)).await
    }

    async fn write_history(&self, history: &History, time_limit: Duration) -> Result<(), DcsError> {
        self.time("write_history", self.inner.write_history(history, time_limit)).await
    }

    async fn write_sync(&self, state: &SyncState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.time("write_sync", self.inner.write_sync(state, time_limit)).await
    }

    async fn write_membership(&self, membership: &Membership, time_limit: Duration) -> Result<Revision, DcsError> {
        self.time("write_membership", self.inner.write_membership(membership, time_limit)).await
    }

    async fn write_logins(&self, logins: &Logins, time_limit: Duration) -> Result<Revision, DcsError> {
        self.time("write_logins", self.inner.write_logins(logins, time_limit)).await
    }

    async fn write_backup(&self, backup: &BackupState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.time("write_backup", self.inner.write_backup(backup, time_limit)).await
    }

    async fn write_operation(&self, operation: &Operation, time_limit: Duration) -> Result<Revision, DcsError> {
        self.time("write_operation", self.inner.write_operation(operation, time_limit)).await
    }

    async fn write_timeline(&self, state: &TimelineState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.time("write_timeline", self.inner.write_timeline(state, time_limit)).await
    }

    async fn delete_sync(&self, expect: Revision, time_limit: Duration) -> Result<(), DcsError> {
        self.time("delete_sync", self.inner.delete_sync(expect, time_limit)).await
    }

    async fn write_failsafe(&self, map: &Map<String, Value>, time_limit: Duration) -> Result<(), DcsError> {
        self.time("write_failsafe", self.inner.write_failsafe(map, time_limit)).await
    }

    async fn delete_cluster(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.time("delete_cluster", self.inner.delete_cluster(time_limit)).await
    }

    fn set_ttl(&self, ttl: Duration) {
        self.inner.set_ttl(ttl);
    }

    async fn confirm_adopted(&self, store: &Store) -> Result<(), DcsError> {
        self.inner.confirm_adopted(store).await
    }

    fn adopt(&self, store: &Store) {
        self.inner.adopt(store);
    }

    async fn changed(&self) {
        self.inner.changed().await;
    }

    async fn lost(&self) {
        self.inner.lost().await;
    }

    async fn close(&self, time_limit: Duration) {
        self.inner.close(time_limit).await;
    }

    fn last_seen(&self) -> Option<Wall> {
        self.inner.last_seen()
    }

    async fn check_write(&self, time_limit: Duration) -> Option<Result<(), DcsError>> {
        self.inner.check_write(time_limit).await
    }

    async fn server_clusters(&self, time_limit: Duration) -> ServerClusters {
        self.inner.server_clusters(time_limit).await
    }

    async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        self.inner.server(time_limit).await
    }

    fn report(&self, event: &StoreEvent) {
        self.inner.report(event);
    }

    async fn flush_reports(&self) {
        self.inner.flush_reports().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_request_is_remembered_until_the_next_hour_is_over() {
        let at = |minutes| Mono(Duration::from_mins(minutes));
        let mut slowest = Slowest([(0, 0.0); 2]);
        assert_eq!(slowest.recent(at(0)), None);
        for (minute, seconds, expected) in
            [(1, 2.0, 2.0), (2, 0.1, 2.0), (61, 0.5, 2.0), (121, 0.1, 0.5), (400, 0.2, 0.2)]
        {
            slowest.note(at(minute), seconds);
            assert_eq!(slowest.recent(at(minute)), Some(expected), "minute {minute}");
        }
    }
}
