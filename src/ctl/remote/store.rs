//! A [`Dcs`] that reads through the members, and refuses every write.

use super::members::Members;
use crate::cluster::backup::BackupState;
use crate::cluster::logins::Logins;
use crate::cluster::membership::Membership;
use crate::cluster::{Cluster, History, MemberData, Operation, Revision, Status, SyncState, TimelineState};
use crate::config::Store;
use crate::dcs::{Dcs, DcsError, FailoverRequest, Lease};
use crate::types::{SystemId, Wall};
use async_trait::async_trait;
use serde_json::{Map, Value};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

pub(super) struct ReadOnly {
    members: Arc<Members>,
    scope: String,
    group: Option<u32>,
}

impl ReadOnly {
    pub(super) fn new(members: Arc<Members>, scope: &str, group: Option<u32>) -> Self {
        Self { members, scope: scope.to_owned(), group }
    }
}

fn refused<T>() -> Result<T, DcsError> {
    Err(DcsError::Refused(format!("this change {}", crate::ctl::error::ON_A_MEMBER)))
}

#[async_trait]
impl Dcs for ReadOnly {
    async fn load(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        let mut state = self.members.read(&self.scope, time_limit).await?;
        let wanted = if self.group == state.group {
            Some(state.cluster)
        } else {
            self.group.and_then(|it| state.groups.remove(&it))
        };
        Ok(Arc::new(wanted.map(|cluster| cluster.into_cluster()).unwrap_or_default()))
    }

    async fn load_now(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.load(time_limit).await
    }

    async fn touch_member(&self, _: &MemberData, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn acquire_leader(&self, _: Duration) -> Result<Lease, DcsError> {
        refused()
    }

    async fn renew_leader(&self, _: Duration) -> Result<Lease, DcsError> {
        refused()
    }

    async fn release_leader(&self, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn release_leader_at(&self, _: Revision, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn initialize(&self, _: Option<SystemId>, _: bool, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn cancel_initialize(&self, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn write_config(&self, _: &Map<String, Value>, _: Option<Revision>, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn write_failover(&self, _: &FailoverRequest, _: Option<Revision>, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn write_status(&self, _: &Status, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn write_history(&self, _: &History, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn write_sync(&self, _: &SyncState, _: Duration) -> Result<Revision, DcsError> {
        refused()
    }

    async fn write_timeline(&self, _: &TimelineState, _: Duration) -> Result<Revision, DcsError> {
        refused()
    }

    async fn write_operation(&self, _: &Operation, _: Duration) -> Result<Revision, DcsError> {
        refused()
    }

    async fn write_backup(&self, _: &BackupState, _: Duration) -> Result<Revision, DcsError> {
        refused()
    }

    async fn write_membership(&self, _: &Membership, _: Duration) -> Result<Revision, DcsError> {
        refused()
    }

    async fn write_logins(&self, _: &Logins, _: Duration) -> Result<Revision, DcsError> {
        refused()
    }

    async fn delete_sync(&self, _: Revision, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn write_failsafe(&self, _: &Map<String, Value>, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    async fn delete_cluster(&self, _: Duration) -> Result<(), DcsError> {
        refused()
    }

    fn set_ttl(&self, _: Duration) {}

    fn adopt(&self, _: &Store) {}

    async fn changed(&self) {
        pending().await
    }

    async fn lost(&self) {
        pending().await
    }

    async fn close(&self, _: Duration) {}

    fn last_seen(&self) -> Option<Wall> {
        None
    }
}
