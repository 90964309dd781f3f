//! The dynamic settings that the HA rules read.

use crate::config::standby_cluster::StandbyCluster;
use crate::types::lease::REGULAR_MIN_TTL;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// The dynamic settings, adjusted to their bounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DynamicConfig {
    /// The lease of the leader and member keys.
    pub ttl: Duration,
    /// The period of the cycle.
    pub loop_wait: Duration,
    /// The time timeout of one DCS operation.
    pub retry_timeout: Duration,
    /// Replaces the three values above while all members support short leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short_leases: Option<Timing>,
    /// In bytes.
    pub maximum_lag_on_failover: u64,
    /// In bytes; `None` when disabled (-1 or 0).
    pub maximum_lag_on_syncnode: Option<u64>,
    /// 0 keeps all entries.
    pub max_timelines_history: u32,
    pub primary_start_timeout: Duration,
    /// In bytes; `None` when 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maximum_wal_on_crash_recovery: Option<u64>,
    /// `None` when 0.
    pub primary_stop_timeout: Option<Duration>,
    /// Zero: no client that could lose changes is disconnected. `None`: the defaults of `ha::shutdown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_stop_client_timeout: Option<Duration>,
    /// Zero disables that failover. `None`: derived from `ttl`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_stall_timeout: Option<Duration>,
    pub check_timeline: bool,
    pub pause: bool,
    pub failsafe_mode: bool,
    /// `None`: not set, and not a cluster from `patroni init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strict_failover: Option<bool>,
    pub synchronous_mode: SynchronousMode,
    pub synchronous_mode_strict: bool,
    /// `synchronous_mode_strict_placeholder`: without standbys, strict mode waits for the previous ones or for a
    /// placeholder name instead of `*`.
    pub strict_placeholder: bool,
    /// The operator has not set these two keys, so [`Self::with_strict_defaults`] can turn them on.
    #[serde(default)]
    pub strict_is_unset: bool,
    #[serde(default)]
    pub placeholder_is_unset: bool,
    pub synchronous_node_count: u32,
    #[serde(default)]
    pub synchronous_cross_site: CrossSite,
    #[serde(default)]
    pub manage_synchronized_standby_slots: bool,
    /// How long standbys that still receive WAL wait before they compete for a free leader lock.
    pub primary_race_backoff: Duration,
    pub member_slots_ttl: Duration,
    pub use_slots: bool,
    pub use_pg_rewind: bool,
    pub remove_data_directory_on_rewind_failure: bool,
    pub remove_data_directory_on_diverged_timelines: bool,
    #[serde(default)]
    pub remove_data_directory_on_missing_wal: bool,
    /// Set if the section has `host`, `port` or `restore_command`.
    pub standby_cluster: Option<StandbyCluster>,
    /// Permanent slots, as written.
    pub slots: Map<String, Value>,
    /// Matchers, as written. While a slot setting is invalid, one matcher that matches every slot.
    pub ignore_slots: Vec<Value>,
    /// Every logical slot on the primary is permanent. `None`: not set, and not a cluster from `patroni init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_logical_slots: Option<bool>,
    /// In a synchronous mode, the commits of subscriptions wait for the synchronous standbys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub durable_subscriptions: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    pub ttl: Duration,
    pub loop_wait: Duration,
    pub retry_timeout: Duration,
}

impl DynamicConfig {
    /// These values with the `short_leases` timing applied; `None` if it is off.
    #[must_use]
    pub fn shortened(&self) -> Option<Self> {
        let Timing { ttl, loop_wait, retry_timeout } = self.short_leases?;
        Some(Self { ttl, loop_wait, retry_timeout, ..self.clone() })
    }

    /// `ttl` within Patroni's bounds, for timeouts that must not shrink with a short lease.
    #[must_use]
    pub fn regular_ttl(&self) -> Duration {
        if self.has_short_lease() { REGULAR_MIN_TTL } else { self.ttl }
    }

    /// Limits a wait between renewals to a sixth of a short lease. Normal leases leave it unchanged.
    #[must_use]
    pub fn between_renewals(&self, wait: Duration) -> Duration {
        if self.has_short_lease() { wait.min(self.ttl / 6) } else { wait }
    }

    /// Whether a `ttl` below Patroni's minimum is in effect.
    #[must_use]
    pub fn has_short_lease(&self) -> bool {
        self.short_leases.is_some() && self.ttl < REGULAR_MIN_TTL
    }

    /// These values for a cluster that has a spare standby: strict mode and its placeholder are on unless they are set.
    /// A policy that excludes sites can leave no standby although two are running, so it needs the operator's choice.
    #[must_use]
    pub fn with_strict_defaults(&self) -> Self {
        let applies = self.synchronous_mode != SynchronousMode::Off && !self.synchronous_cross_site.is_exclusive();
        let is_strict = self.synchronous_mode_strict || applies && self.strict_is_unset;
        let strict_placeholder = self.strict_placeholder || is_strict && self.placeholder_is_unset;
        Self { synchronous_mode_strict: is_strict, strict_placeholder, ..self.clone() }
    }

    /// These values for a cluster from `patroni init`.
    #[must_use]
    pub fn enrolled(self) -> Self {
        let strict_failover = self.strict_failover.or(Some(true));
        Self { keep_logical_slots: self.keep_logical_slots.or(Some(true)), strict_failover, ..self }
    }

    /// Whether the protections of an automatic failover also apply in maintenance mode and in a manual failover.
    #[must_use]
    pub fn has_strict_failover(&self) -> bool {
        self.strict_failover == Some(true)
    }

    /// Whether `keep_logical_slots` applies. A standby cluster has no logical slots.
    #[must_use]
    pub fn keeps_logical_slots(&self) -> bool {
        self.keep_logical_slots == Some(true) && self.standby_cluster.is_none()
    }

    /// Whether strict mode keeps explicit standby names and never falls back to `*`.
    #[must_use]
    pub fn keeps_sync_names(&self) -> bool {
        self.synchronous_mode_strict && self.strict_placeholder
    }
}

/// A name for `synchronous_standby_names` that no standby has (see [`DynamicConfig::strict_placeholder`]).
pub const STRICT_PLACEHOLDER_NAME: &str = "__patroni_strict_sync_replica_placeholder__";

/// What to tell the operator while strict mode blocks commits.
pub const STRICT_REMEDY: &str = "Start, repair or add a standby. To accept commits that only the primary has, run \
    `patronictl edit-config -s synchronous_mode_strict=false`.";

/// `synchronous_mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SynchronousMode {
    Off,
    /// Priority-based.
    On,
    Quorum,
}

/// `synchronous_cross_site`: the sites that synchronous standbys are chosen from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CrossSite {
    #[default]
    Any,
    LocalOnly,
    RemoteOnly,
    PreferLocal,
    PreferRemote,
    /// One from each other site, then one from the primary's, in turns.
    Balanced,
}

impl CrossSite {
    /// Whether some sites are never used.
    #[must_use]
    pub fn is_exclusive(self) -> bool {
        matches!(self, Self::LocalOnly | Self::RemoteOnly)
    }
}
