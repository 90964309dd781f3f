//! The DCS as one node sees it: unreachable, slow, or losing responses after the request was applied.

use super::checker::{check_cannot_write, check_leases};
use super::parts::Part;
use super::world::{Inner, World};
use async_trait::async_trait;
use patroni::cluster::backup::BackupState;
use patroni::cluster::membership::Membership;
use patroni::cluster::{
    Cluster, GuardState, History, MemberData, Operation, Revision, Role, Status, SyncState, TimelineState,
};
use patroni::config::Store;
use patroni::dcs::{Dcs, DcsError, FailoverRequest, Lease};
use patroni::types::{Mono, SystemId, Wall};
use serde_json::{Map, Value};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A member's DCS client with fault injection.
pub struct FaultyDcs {
    pub inner: Arc<dyn Dcs>,
    pub world: Arc<World>,
    pub node: usize,
    /// A deliberate defect: every request for the leader key succeeds.
    pub grants_twice: bool,
}

enum Fate {
    Cut(Duration),
    Go { there: Duration, back: Duration, lost: bool },
}

impl FaultyDcs {
    fn fate(&self, time_limit: Duration) -> Fate {
        let mut world = self.world.lock();
        let node = &world.nodes[self.node];
        let (fault, off) = (node.store, node.off);
        if fault.cut || off {
            // The request is sometimes refused but mostly times out.
            let least = if world.rng.bool() { Duration::from_millis(5) } else { time_limit };
            return Fate::Cut(least);
        }
        let most = u64::try_from(fault.slow.as_millis()).unwrap().max(2);
        let (there, back) = (world.span(1, most), world.span(1, most));
        let lost = fault.lose_one_in.is_some_and(|n| world.rng.u32(0..n) == 0);
        Fate::Go { there, back, lost }
    }

    /// Sends a request through the faults. `applied` receives the result at the moment when the DCS applies it.
    async fn send<T: Send>(
        &self,
        time_limit: Duration,
        request: impl Future<Output = Result<T, DcsError>> + Send,
        applied: impl FnOnce(&Self, &Result<T, DcsError>) + Send,
    ) -> Result<T, DcsError> {
        let unreachable = || DcsError::Unreachable("the store is not reached".to_owned());
        match self.fate(time_limit) {
            Fate::Cut(wait) => {
                sleep(wait.min(time_limit)).await;
                Err(unreachable())
            }
            Fate::Go { there, back, lost } => {
                let exchange = async {
                    sleep(there).await;
                    if self.world.lock().nodes[self.node].store.cut {
                        std::future::pending::<()>().await;
                    }
                    self.until(|world| world.voters.is_real || world.reaches_store(self.node)).await;
                    let result = request.await;
                    applied(self, &result);
                    sleep(back).await;
                    if lost || self.world.lock().nodes[self.node].store.cut {
                        std::future::pending::<()>().await;
                    }
                    result
                };
                timeout(time_limit, exchange)
                    .await
                    .unwrap_or_else(|_| Err(DcsError::Unknown("no response in time".to_owned())))
            }
        }
    }

    async fn until(&self, holds: impl Fn(&Inner) -> bool + Send) {
        loop {
            let changed = self.world.changed.notified();
            if holds(&self.world.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Refuses a request for the leader key if the node is to lose it.
    async fn revoke_lock(&self, time_limit: Duration) -> Result<(), DcsError> {
        if !std::mem::take(&mut self.world.lock().nodes[self.node].loses_lock) {
            return Ok(());
        }
        self.world.log(format!("the lease of node {} is revoked", self.node));
        self.world.lock().forfeit_lease(self.node);
        self.world.lock().excuses.last = self.world.now();
        self.inner.release_leader(time_limit).await?;
        Err(DcsError::Conflict("the lease is revoked".to_owned()))
    }

    /// With `grants_twice`, turns a refusal into a grant.
    fn or_granted_twice(&self, result: Result<Lease, DcsError>) -> Result<Lease, DcsError> {
        match result {
            Err(DcsError::Conflict(_)) if self.grants_twice => {
                Ok(Lease { until: self.world.now() + Duration::from_secs(30) })
            }
            result => result,
        }
    }

    fn note_lease(&self, result: &Result<Lease, DcsError>) {
        let now = self.world.now();
        let mut world = self.world.lock();
        match result {
            Ok(lease) => {
                if !world.has_lease(self.node, now) {
                    let name = world.name(self.node);
                    world.log(now, format!("{name} got the leader key"));
                    world.nodes[self.node].acquired = now;
                }
                world.nodes[self.node].lease = Some(lease.until);
                check_leases(&mut world, now);
            }
            Err(DcsError::Conflict(_)) => world.nodes[self.node].lease = None,
            Err(_) => {}
        }
    }
}

fn nothing<T>(_: &FaultyDcs, _: &Result<T, DcsError>) {}

/// Tells the checker of a write that the DCS has applied.
fn on_success<T>(
    note: impl FnOnce(&mut Inner, usize, Mono) + Send,
) -> impl FnOnce(&FaultyDcs, &Result<T, DcsError>) + Send {
    |dcs, result| {
        if result.is_ok() {
            note(&mut dcs.world.lock(), dcs.node, dcs.world.now());
        }
    }
}

#[async_trait]
impl Dcs for FaultyDcs {
    async fn load(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.send(time_limit, self.inner.load(time_limit), nothing).await
    }

    async fn load_now(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.load(time_limit).await
    }

    async fn touch_member(&self, data: &MemberData, time_limit: Duration) -> Result<(), DcsError> {
        // The model's guards are no processes, so the agent does not announce them.
        let state = if data.role == Some(Role::Primary) { GuardState::Armed } else { GuardState::Idle };
        let data = MemberData { guard: self.world.lock().guards.then_some(state), ..data.clone() };
        self.send(time_limit, self.inner.touch_member(&data, time_limit), nothing).await
    }

    async fn acquire_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        let request = async {
            self.revoke_lock(time_limit).await?;
            self.or_granted_twice(self.inner.acquire_leader(time_limit).await)
        };
        self.send(time_limit, request, Self::note_lease).await
    }

    async fn renew_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        let request = async {
            self.revoke_lock(time_limit).await?;
            self.or_granted_twice(self.inner.renew_leader(time_limit).await)
        };
        self.send(time_limit, request, Self::note_lease).await
    }

    async fn release_leader(&self, time_limit: Duration) -> Result<(), DcsError> {
        let released = |me: &Self, result: &Result<(), DcsError>| {
            if result.is_ok() {
                let now = me.world.now();
                let mut world = me.world.lock();
                if world.nodes[me.node].lease.take().is_some_and(|until| now < until) {
                    let name = world.name(me.node);
                    world.log(now, format!("{name} released the leader key"));
                    // As in Patroni, a member with the data of another cluster gives way in maintenance mode.
                    if !world.has_other_system_id {
                        check_cannot_write(&mut world, me.node, now, "released the leader key");
                    }
                }
            }
        };
        self.send(time_limit, self.inner.release_leader(time_limit), released).await
    }

    async fn release_leader_at(&self, version: Revision, time_limit: Duration) -> Result<(), DcsError> {
        let released = |me: &Self, result: &Result<(), DcsError>| {
            if result.is_ok() {
                let (now, mut world) = (me.world.now(), me.world.lock());
                if world.nodes[me.node].lease.take().is_some_and(|until| now < until) {
                    check_cannot_write(&mut world, me.node, now, "had its leader key released by the guard");
                }
            }
        };
        self.send(time_limit, self.inner.release_leader_at(version, time_limit), released).await
    }

    async fn initialize(&self, id: Option<SystemId>, create_only: bool, time_limit: Duration) -> Result<(), DcsError> {
        let written = on_success(|world, _, _| world.published.lacks_system_id = false);
        self.send(time_limit, self.inner.initialize(id, create_only, time_limit), written).await
    }

    async fn cancel_initialize(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.send(time_limit, self.inner.cancel_initialize(time_limit), nothing).await
    }

    async fn write_config(
        &self,
        data: &Map<String, Value>,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        self.send(time_limit, self.inner.write_config(data, expect, time_limit), nothing).await
    }

    async fn write_failover(
        &self,
        request: &FailoverRequest,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        // A manual failover that another member has rejected accepts no loss.
        let written = on_success(|world, node, _| {
            world.promise.forced.take_if(|forced| *forced != node && request.candidate.is_none());
        });
        self.send(time_limit, self.inner.write_failover(request, expect, time_limit), written).await
    }

    async fn write_status(&self, status: &Status, time_limit: Duration) -> Result<(), DcsError> {
        self.send(
            time_limit,
            self.inner.write_status(status, time_limit),
            on_success(|world, node, _| world.note_status(node, status)),
        )
        .await
    }

    async fn write_history(&self, history: &History, time_limit: Duration) -> Result<(), DcsError> {
        let written = on_success(|world, node, now| world.note_history(node, history, now));
        self.send(time_limit, self.inner.write_history(history, time_limit), written).await
    }

    async fn write_sync(&self, state: &SyncState, time_limit: Duration) -> Result<Revision, DcsError> {
        if self.world.lock().nodes[self.node].server.is_broken(Part::SyncKey) {
            let refusal = async { Err(DcsError::Refused("permission denied".to_owned())) };
            return self.send(time_limit, refusal, nothing).await;
        }
        let written = on_success(|world, node, now| world.note_sync(node, state, now));
        self.send(time_limit, self.inner.write_sync(state, time_limit), written).await
    }

    async fn write_membership(&self, membership: &Membership, time_limit: Duration) -> Result<Revision, DcsError> {
        self.send(time_limit, self.inner.write_membership(membership, time_limit), on_success(|_, _, _| ())).await
    }

    async fn write_logins(
        &self,
        logins: &patroni::cluster::logins::Logins,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        self.send(time_limit, self.inner.write_logins(logins, time_limit), on_success(|_, _, _| ())).await
    }

    async fn write_backup(&self, backup: &BackupState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.send(time_limit, self.inner.write_backup(backup, time_limit), on_success(|_, _, _| ())).await
    }

    async fn write_operation(&self, operation: &Operation, time_limit: Duration) -> Result<Revision, DcsError> {
        let written = on_success(|world, node, now| world.note_operation(node, operation, now));
        self.send(time_limit, self.inner.write_operation(operation, time_limit), written).await
    }

    async fn write_timeline(&self, state: &TimelineState, time_limit: Duration) -> Result<Revision, DcsError> {
        let written = on_success(|world, node, now| world.note_timeline_key(node, state, now));
        self.send(time_limit, self.inner.write_timeline(state, time_limit), written).await
    }

    async fn delete_sync(&self, expect: Revision, time_limit: Duration) -> Result<(), DcsError> {
        let deleted = on_success(|world, node, now| world.note_sync(node, &SyncState::default(), now));
        self.send(time_limit, self.inner.delete_sync(expect, time_limit), deleted).await
    }

    async fn write_failsafe(&self, map: &Map<String, Value>, time_limit: Duration) -> Result<(), DcsError> {
        let names: Vec<String> = map.keys().cloned().collect();
        let written = |me: &Self, result: &Result<(), DcsError>| {
            if result.is_ok() {
                let mut world = me.world.lock();
                // The other cluster has its own map.
                let is_elsewhere = |node: &usize| world.cluster_of(*node) != world.cluster_of(me.node);
                let others = world.failsafe.map.iter().copied().filter(is_elsewhere);
                world.failsafe.map = others.chain(names.iter().filter_map(|name| world.find(name))).collect();
            }
        };
        self.send(time_limit, self.inner.write_failsafe(map, time_limit), written).await
    }

    async fn delete_cluster(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.send(time_limit, self.inner.delete_cluster(time_limit), nothing).await
    }

    fn set_ttl(&self, ttl: Duration) {
        self.inner.set_ttl(ttl);
    }

    fn adopt(&self, store: &Store) {
        self.inner.adopt(store);
    }

    async fn changed(&self) {
        self.inner.changed().await;
        self.until(|world| {
            !world.nodes[self.node].store.cut && (world.voters.is_real || world.reaches_store(self.node))
        })
        .await;
        // Tokio wakes watchers in random order, also when an outage ends. A distinct delay per node keeps a seed
        // reproducible.
        sleep(Duration::from_millis(1 + self.node as u64)).await;
    }

    async fn lost(&self) {
        self.inner.lost().await;
    }

    async fn close(&self, time_limit: Duration) {
        let is_cut = self.world.lock().nodes[self.node].store.cut;
        if !is_cut && self.world.lock().reaches_store(self.node) {
            self.inner.close(time_limit).await;
        }
    }

    fn last_seen(&self) -> Option<Wall> {
        self.inner.last_seen()
    }
}
