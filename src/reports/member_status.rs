//! The body of GET /patroni and of the health checks. Field order and formats must match Patroni's.

use crate::cluster::{ReplicationFault, SwitchoverState, TimelineStart};
use crate::types::{Lsn, PgVersion, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Defines structs whose fields can all be absent (`None`). A field that is declared as an `Option` can also be null.
/// Other agents send other fields and types, so a field that cannot be parsed is absent and does not affect the rest.
macro_rules! tolerant_structs {
    ($($(#[$doc:meta])* struct $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(from = "Map<String, Value>")]
        pub struct $name {
            $($(#[$field_doc])* #[serde(skip_serializing_if = "Option::is_none")] pub $field: Option<$type>,)*
        }

        impl From<Map<String, Value>> for $name {
            fn from(object: Map<String, Value>) -> Self {
                Self { $($field: object.get(stringify!($field)).and_then(|it| Deserialize::deserialize(it).ok()),)* }
            }
        }
    )*};
}

tolerant_structs! {
    /// The status of a member. `docs/openapi.yaml` describes the fields.
    struct MemberStatus {
        state: String,
        postmaster_start_time: Option<String>,
        role: String,
        server_version: Option<PgVersion>,
        xlog: Xlog,
        sync_standby: bool,
        quorum_standby: bool,
        timeline: Option<Timeline>,
        replication_state: String,
        replication: Vec<ReplicationRow>,
        replays_own_wal: bool,
        pause: bool,
        cluster_unlocked: bool,
        failsafe_mode_is_active: bool,
        dcs_last_seen: i64,
        tags: Map<String, Value>,
        database_system_identifier: String,
        pending_restart: bool,
        pending_restart_reason: Map<String, Value>,
        patroni: AgentInfo,
        site: String,
        scheduled_restart: Map<String, Value>,
        checkpoint_before_stop: bool,
        watchdog_failed: bool,
        disk_full: bool,
        progress: Value,
        newest_timeline: Timeline,
        timeline_start: TimelineStart,
        switch_points: Vec<(Timeline, Lsn)>,
        complete_location: Lsn,
        ballot: u64,
        last_switchover: SwitchoverState,
        shutdown_checkpoint: Lsn,
        replication_fault: ReplicationFault,
        unfenced_primary: String,
        foreign_standby_names: Vec<String>,
        guard: String,
        logger_queue_size: usize,
        logger_records_lost: u64,
        disk_write_age: Option<f64>,
        disk_stalled: bool,
        ui: PageStatus,
    }

    /// The WAL positions. A primary has only `location`, and a standby has the others.
    struct Xlog {
        location: Option<Lsn>,
        received_location: Lsn,
        replayed_location: Lsn,
        replayed_timestamp: Option<String>,
        paused: bool,
    }

    /// A row of `pg_stat_replication`.
    struct ReplicationRow {
        usename: Option<String>,
        application_name: String,
        client_addr: Option<String>,
        state: String,
        sync_state: String,
        sync_priority: i32,
    }

    struct AgentInfo {
        version: String,
        scope: String,
        name: String,
    }

    /// What GET /ui/member adds for the page.
    struct PageStatus {
        latest: Value,
        lease: Option<u64>,
        synchronous_standby_names: Option<String>,
        synchronous_commit: Option<String>,
    }
}

impl MemberStatus {
    /// The current WAL position of a primary.
    #[must_use]
    pub fn location(&self) -> Option<Lsn> {
        self.xlog.as_ref()?.location?
    }

    #[must_use]
    pub fn synchronous_standby_names(&self) -> Option<&str> {
        self.ui.as_ref()?.synchronous_standby_names.as_ref()?.as_deref()
    }

    #[must_use]
    pub fn synchronous_commit(&self) -> Option<&str> {
        self.ui.as_ref()?.synchronous_commit.as_ref()?.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_odd_field_does_not_lose_the_others() {
        let body = json!({"state": "running", "role": "master", "timeline": "3", "server_version": null, "new": 1,
            "patroni": ["4.1.5"], "xlog": {"location": 7, "paused": "no"}, "replication_fault": "other",
            "replication": [{"application_name": "b", "sync_priority": null}]});
        let wanted = json!({"state": "running", "role": "master", "server_version": null, "xlog": {"location": 7},
            "replication": [{"application_name": "b"}]});
        assert_eq!(json!(MemberStatus::deserialize(&body).unwrap()), wanted);
        assert!(MemberStatus::deserialize(&json!(["running"])).is_err());
    }
}
