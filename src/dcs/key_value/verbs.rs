//! Implements [`Dcs`] on top of a [`KeyValueStore`].

use super::one_cluster::OneCluster;
use super::parsed::Parsed;
use super::written::Written;
use super::{Entry, Expect, KeyValueStore, Release, WRITE_CHECK, held_by};
use crate::clock::Clock;
use crate::cluster::backup::BackupState;
use crate::cluster::logins::Logins;
use crate::cluster::membership::Membership;
use crate::cluster::{
    Cluster, Failover, History, Keys, MemberData, Operation, Revision, Status, SyncState, TimelineState, compact_json,
};
use crate::config::Store;
use crate::dcs::failover::Retries;
use crate::dcs::wake::Wakes;
use crate::dcs::{Dcs, DcsError, FailoverRequest, Lease, ServerClusters, StoreEvent, StoreServer, countdown};
use crate::types::{SystemId, Wall};
use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A release gives up if the leader key changes this many times.
const TURNS: usize = 3;

pub struct KeyValueDcs {
    store: Arc<dyn KeyValueStore>,
    one_cluster: OneCluster,
    keys: Keys,
    /// `None` for a client without a session (patronictl).
    name: Option<String>,
    clock: Clock,
    wakes: Wakes,
    parsed: Mutex<Parsed>,
    written: Mutex<Written>,
    /// Whether the last read showed this member as the leader.
    leads: AtomicBool,
    last_seen: Mutex<Option<Wall>>,
}

impl KeyValueDcs {
    /// `name` is the member's name, or `None` for a client without a session.
    #[must_use]
    pub fn new(store: Box<dyn KeyValueStore>, keys: Keys, name: Option<&str>, clock: Clock) -> Self {
        Self {
            store: store.into(),
            one_cluster: OneCluster::default(),
            wakes: Wakes::new(&keys, name.unwrap_or_default()),
            keys,
            name: name.map(str::to_owned),
            clock,
            parsed: Mutex::default(),
            written: Mutex::default(),
            leads: AtomicBool::new(false),
            last_seen: Mutex::default(),
        }
    }

    fn name(&self) -> Result<&str, DcsError> {
        self.name.as_deref().ok_or_else(|| DcsError::Refused("this client has no session".to_owned()))
    }

    async fn check_servers(&self, entries: &[Entry], time_limit: Duration) -> Result<(), DcsError> {
        if self.name.is_none() || !self.store.can_compare_servers() {
            return Ok(());
        }
        let initialize = self.keys.key("initialize");
        if entries.iter().any(|entry| entry.key == initialize) {
            self.one_cluster.report(&self.store);
            return Ok(());
        }
        self.one_cluster.require(self.store.as_ref(), self.clock.mono(), time_limit).await
    }

    fn view(&self, entries: Vec<Entry>) -> Arc<Cluster> {
        let cluster = self.parsed.lock().update(&self.keys, entries);
        let name = self.name.as_deref().unwrap_or_default();
        let leader = cluster.leader.as_ref().filter(|leader| !name.is_empty() && leader.name == *name);
        if leader.is_some_and(|leader| !leader.own_session) {
            tracing::warn!("I am the leader but not owner of the {}", self.store.session_term());
        }
        self.leads.store(leader.is_some(), Ordering::Release);
        self.written.lock().loaded(&cluster, name);
        *self.last_seen.lock() = Some(self.clock.wall());
        cluster
    }

    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        self.store.put(name, value, expect, retries, time_limit).await
    }
}

#[async_trait]
impl Dcs for KeyValueDcs {
    async fn load(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        let left = countdown(&self.clock, time_limit);
        let entries = self.store.read_all(time_limit).await?;
        self.check_servers(&entries, left()).await?;
        Ok(self.view(entries))
    }

    async fn load_now(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        let left = countdown(&self.clock, time_limit);
        let entries = self.store.read_now(time_limit).await?;
        self.check_servers(&entries, left()).await?;
        Ok(self.view(entries))
    }

    async fn touch_member(&self, data: &MemberData, time_limit: Duration) -> Result<(), DcsError> {
        let (name, value) = (self.name()?, self.written.lock().member_value(data));
        let written_in = self.written.lock().member_to_write(&value);
        let session = self.store.touch(name, &value, written_in, time_limit).await?;
        self.written.lock().member(session, value);
        Ok(())
    }

    async fn acquire_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        self.store.acquire(self.name()?, time_limit).await
    }

    async fn renew_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        self.store.renew(self.name()?, time_limit).await
    }

    async fn release_leader(&self, time_limit: Duration) -> Result<(), DcsError> {
        let (name, left) = (self.name()?, countdown(&self.clock, time_limit));
        let mut perhaps_done = false;
        for _ in 0..TURNS {
            let holder = self.store.holder(left()).await.map_err(|error| match error {
                error if perhaps_done => DcsError::Unknown(error.to_string()),
                error => error,
            })?;
            let Some(holder) = holder else { return Ok(()) };
            if holder.value != name.as_bytes() {
                return if perhaps_done { Ok(()) } else { Err(held_by(&String::from_utf8_lossy(&holder.value))) };
            }
            match self.store.release(name, holder.revision, left()).await? {
                Release::Done => return Ok(()),
                Release::NotFound => {}
                Release::PerhapsDone => perhaps_done = true,
            }
        }
        Err(DcsError::Unknown("the leader key keeps changing".to_owned()))
    }

    async fn release_leader_at(&self, version: Revision, time_limit: Duration) -> Result<(), DcsError> {
        let (name, left) = (self.name()?, countdown(&self.clock, time_limit));
        if self.store.release(name, version, left()).await? != Release::NotFound {
            return Ok(());
        }
        match self.store.holder(left()).await? {
            None => Ok(()),
            Some(holder) if holder.value == name.as_bytes() => {
                Err(DcsError::Conflict("the leader lock was acquired again".to_owned()))
            }
            Some(holder) => Err(held_by(&String::from_utf8_lossy(&holder.value))),
        }
    }

    async fn initialize(
        &self,
        system_id: Option<SystemId>,
        create_only: bool,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        let value = system_id.map(|id| id.to_string()).unwrap_or_default();
        let expect = if create_only { Expect::Absent } else { Expect::Anything };
        self.put("initialize", &value, expect, Retries::UntilTimeout, time_limit).await.map(|_| ())
    }

    async fn cancel_initialize(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.store.delete("initialize", None, time_limit).await
    }

    async fn write_config(
        &self,
        data: &Map<String, Value>,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        let value = compact_json(&Value::Object(data.clone()));
        self.put("config", &value, over(expect), Retries::OneRound, time_limit).await.map(|_| ())
    }

    async fn write_failover(
        &self,
        request: &FailoverRequest,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        let FailoverRequest { leader, candidate, site, scheduled_at, newer_commits } = request;
        let value = Failover::to_json(
            leader.as_deref(),
            candidate.as_deref(),
            site.as_deref(),
            scheduled_at.as_deref(),
            *newer_commits,
        );
        self.put("failover", &value, over(expect), Retries::OneRound, time_limit).await.map(|_| ())
    }

    async fn write_status(&self, status: &Status, time_limit: Duration) -> Result<(), DcsError> {
        let left = countdown(&self.clock, time_limit);
        let complete = self.written.lock().status_to_write(status);
        if let Some(complete) = complete {
            self.put("status", &complete.to_json(), Expect::Anything, Retries::OneRound, left()).await?;
            self.written.lock().status(complete);
        }
        let optime = self.written.lock().optime_to_write(status);
        if let Some(lsn) = optime {
            self.put("optime/leader", &lsn.0.to_string(), Expect::Anything, Retries::OneRound, left()).await?;
            self.written.lock().optime(lsn);
        }
        Ok(())
    }

    async fn write_history(&self, history: &History, time_limit: Duration) -> Result<(), DcsError> {
        self.put("history", &history.to_json(), Expect::Anything, Retries::OneRound, time_limit).await.map(|_| ())
    }

    async fn write_sync(&self, state: &SyncState, time_limit: Duration) -> Result<Revision, DcsError> {
        let expect = state.revision.map_or(Expect::Absent, Expect::Version);
        self.put("sync", &state.to_json(), expect, Retries::UntilTimeout, time_limit).await
    }

    async fn write_membership(&self, membership: &Membership, time_limit: Duration) -> Result<Revision, DcsError> {
        let expect = membership.revision.map_or(Expect::Absent, Expect::Version);
        self.put("membership", &membership.to_json(), expect, Retries::UntilTimeout, time_limit).await
    }

    async fn write_logins(&self, logins: &Logins, time_limit: Duration) -> Result<Revision, DcsError> {
        let expect = logins.revision.map_or(Expect::Absent, Expect::Version);
        self.put("logins", &logins.to_json(), expect, Retries::UntilTimeout, time_limit).await
    }

    async fn write_backup(&self, backup: &BackupState, time_limit: Duration) -> Result<Revision, DcsError> {
        let expect = backup.revision.map_or(Expect::Absent, Expect::Version);
        self.put("backup", &backup.to_json(), expect, Retries::UntilTimeout, time_limit).await
    }

    async fn write_operation(&self, operation: &Operation, time_limit: Duration) -> Result<Revision, DcsError> {
        let expect = operation.revision.map_or(Expect::Absent, Expect::Version);
        self.put("operation", &operation.to_json(), expect, Retries::UntilTimeout, time_limit).await
    }

    async fn write_timeline(&self, state: &TimelineState, time_limit: Duration) -> Result<Revision, DcsError> {
        let expect = state.revision.map_or(Expect::Absent, Expect::Version);
        self.put("timeline", &state.to_json(), expect, Retries::UntilTimeout, time_limit).await
    }

    async fn delete_sync(&self, expect: Revision, time_limit: Duration) -> Result<(), DcsError> {
        self.store.delete("sync", Some(expect), time_limit).await
    }

    async fn write_failsafe(&self, map: &Map<String, Value>, time_limit: Duration) -> Result<(), DcsError> {
        let Some(value) = self.written.lock().failsafe_to_write(map) else { return Ok(()) };
        self.put("failsafe", &value, Expect::Anything, Retries::OneRound, time_limit).await?;
        self.written.lock().failsafe(value);
        Ok(())
    }

    async fn delete_cluster(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.store.delete_all(time_limit).await
    }

    fn set_ttl(&self, ttl: Duration) {
        self.store.set_ttl(ttl);
    }

    async fn confirm_adopted(&self, store: &Store) -> Result<(), DcsError> {
        self.store.confirm_adopted(store).await
    }

    fn adopt(&self, store: &Store) {
        self.one_cluster.forget();
        self.store.adopt(store);
    }

    async fn changed(&self) {
        let should_wake = |key: &str, change| self.wakes.wakes(key, change, self.leads.load(Ordering::Acquire));
        self.store.changed(&should_wake).await;
    }

    async fn lost(&self) {
        self.store.lost().await;
    }

    async fn close(&self, time_limit: Duration) {
        if self.name.is_none() {
            return;
        }
        let left = countdown(&self.clock, time_limit);
        // Ending the session would delete a leader key that is still bound to it.
        let ended = match self.load_now(left()).await {
            Ok(cluster) if cluster.leader.as_ref().is_some_and(|leader| leader.own_session) => {
                return tracing::info!("The session still holds the leader key and is left to expire");
            }
            Ok(_) => self.store.end_session(left()).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::info!("The session is left to expire: {error}");
        }
    }

    fn last_seen(&self) -> Option<Wall> {
        *self.last_seen.lock()
    }

    async fn check_write(&self, time_limit: Duration) -> Option<Result<(), DcsError>> {
        let left = countdown(&self.clock, time_limit);
        // The time makes each write a change: Kubernetes does not store a write that changes nothing.
        let now = self.clock.wall().to_string();
        let written = self.put(WRITE_CHECK, &now, Expect::Anything, Retries::OneRound, left()).await;
        Some(match written {
            Ok(_) => self.store.delete(WRITE_CHECK, None, left()).await,
            // Another client runs the same test.
            Err(DcsError::Conflict(_)) => Ok(()),
            Err(error) => Err(error),
        })
    }

    async fn server_clusters(&self, time_limit: Duration) -> ServerClusters {
        self.store.server_clusters(time_limit).await
    }

    async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        self.store.server(time_limit).await
    }

    fn report(&self, event: &StoreEvent) {
        self.store.report(event);
    }

    async fn flush_reports(&self) {
        self.store.flush_reports().await;
    }
}

fn over(expect: Option<Revision>) -> Expect {
    expect.map_or(Expect::Anything, Expect::Version)
}
