//! What the rules are told by the dynamic configuration.

use crate::config::standby_cluster::StandbyCluster;
use crate::types::lease::USUAL_MIN_TTL;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// The dynamic configuration's values for the rules (CFG-06 to CFG-17), after correction (CFG-09).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Global {
    /// `ttl`: lease of leader and member keys.
    pub ttl: Duration,
    /// `loop_wait`: period of the cycle.
    pub loop_wait: Duration,
    /// `retry_timeout`: budget of one store operation.
    pub retry_timeout: Duration,
    /// `short_leases`: what takes the place of these three while all members support it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short_leases: Option<Timing>,
    /// `maximum_lag_on_failover`, bytes.
    pub maximum_lag_on_failover: u64,
    /// `maximum_lag_on_syncnode`, bytes; `None` when it is off (-1 or 0).
    pub maximum_lag_on_syncnode: Option<u64>,
    /// `max_timelines_history` (`maximum_timelines_history`), 0 = all.
    pub max_timelines_history: u32,
    /// `primary_start_timeout` (`master_start_timeout`).
    pub primary_start_timeout: Duration,
    /// `primary_stop_timeout` (`master_stop_timeout`); `None` when 0.
    pub primary_stop_timeout: Option<Duration>,
    /// `check_timeline`.
    pub check_timeline: bool,
    /// `pause`.
    pub pause: bool,
    /// `failsafe_mode`.
    pub failsafe_mode: bool,
    /// `synchronous_mode`.
    pub synchronous_mode: SynchronousMode,
    /// `synchronous_mode_strict`.
    pub synchronous_mode_strict: bool,
    /// `synchronous_mode_strict_placeholder`: a strict mode without standbys waits for those that it had, or for a name that
    /// nobody has, instead of `*`.
    pub strict_placeholder: bool,
    /// `synchronous_node_count`.
    pub synchronous_node_count: u32,
    /// `primary_race_backoff`: how long standbys that still receive WAL leave a lost leader key alone.
    pub primary_race_backoff: Duration,
    /// `member_slots_ttl`.
    pub member_slots_ttl: Duration,
    /// `postgresql.use_slots`.
    pub use_slots: bool,
    /// `postgresql.use_pg_rewind`.
    pub use_pg_rewind: bool,
    /// `postgresql.remove_data_directory_on_rewind_failure`.
    pub remove_data_directory_on_rewind_failure: bool,
    /// `postgresql.remove_data_directory_on_diverged_timelines`.
    pub remove_data_directory_on_diverged_timelines: bool,
    /// `postgresql.remove_data_directory_on_missing_wal`.
    #[serde(default)]
    pub remove_data_directory_on_missing_wal: bool,
    /// `standby_cluster`, when it has any of host, port, restore_command.
    pub standby_cluster: Option<StandbyCluster>,
    /// `slots`: permanent slots as written.
    pub slots: Map<String, Value>,
    /// `ignore_slots`: matchers as written; one that fits every slot while a value about slots cannot be used.
    pub ignore_slots: Vec<Value>,
}

/// `ttl`, `loop_wait` and `retry_timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    pub ttl: Duration,
    pub loop_wait: Duration,
    pub retry_timeout: Duration,
}

impl Global {
    /// These values with the timing of `short_leases` in force; `None`: it is off.
    #[must_use]
    pub fn shortened(&self) -> Option<Self> {
        let Timing { ttl, loop_wait, retry_timeout } = self.short_leases?;
        Some(Self { ttl, loop_wait, retry_timeout, ..self.clone() })
    }

    /// `ttl` within Patroni's bounds: for time-outs that must not shrink with a short lease.
    #[must_use]
    pub fn usual_ttl(&self) -> Duration {
        if self.has_short_lease() { USUAL_MIN_TTL } else { self.ttl }
    }

    /// Limits a wait between two renewals to a sixth of a short lease. With the usual leases it stays as it is.
    #[must_use]
    pub fn between_renewals(&self, wait: Duration) -> Duration {
        if self.has_short_lease() { wait.min(self.ttl / 6) } else { wait }
    }

    /// Whether a `ttl` below Patroni's bounds is in force.
    #[must_use]
    pub fn has_short_lease(&self) -> bool {
        self.short_leases.is_some() && self.ttl < USUAL_MIN_TTL
    }

    /// Strict synchronous replication that never lets any standby at all stand in for those that it knows.
    #[must_use]
    pub fn keeps_sync_names(&self) -> bool {
        self.synchronous_mode_strict && self.strict_placeholder
    }
}

/// In `synchronous_standby_names` the name of a standby that never comes (see [`Global::strict_placeholder`]).
pub const STRICT_PLACEHOLDER_NAME: &str = "__patroni_strict_sync_replica_placeholder__";

/// `synchronous_mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SynchronousMode {
    /// off / false
    Off,
    /// on / true: priority mode
    On,
    /// quorum
    Quorum,
}
