//! The settings that `patroni init` gives a new cluster, that `patronictl harden` gives a running one, and that `doctor`
//! recommends. A test compares the Helm chart with them.

use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use serde_json::{Map, Value, json};

/// The `ttl` with the embedded store.
pub const EMBEDDED_TTL: u32 = 5;
/// The `ttl` with etcd, whose own elections take longer.
pub const SHORT_TTL: u32 = 8;
/// The `ttl` with Kubernetes, whose API server stands in front of an etcd.
const KUBERNETES_TTL: u32 = 10;
/// The lowest `ttl` without short leases.
pub const REGULAR_TTL: u32 = 20;
/// With these, a server ends the sessions of a lost host, and so releases their locks, within 15 s.
/// `tcp_user_timeout` would also end those of a client that reads slowly, such as `pg_dump` into a pipe.
pub const KEEPALIVES: [(&str, u32); 3] =
    [("tcp_keepalives_idle", 5), ("tcp_keepalives_interval", 2), ("tcp_keepalives_count", 3)];

/// A dynamic key as `edit-config -s` names it, and its value. Null removes the key.
pub type Setting = (String, Value);

/// What a cluster from `patroni init` has, and one with Patroni's defaults lacks. The order is that in which a running
/// cluster can get them safely: each may rely on those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Protection {
    Keepalives,
    #[value(alias = "strict_failover")]
    StrictFailover,
    #[value(alias = "failsafe_mode")]
    Failsafe,
    #[value(alias = "synchronous_mode")]
    Quorum,
    #[value(alias = "synchronous_mode_strict")]
    Strict,
    #[value(alias = "maximum_wal_on_crash_recovery")]
    CrashRecovery,
    #[value(aliases = ["pg_rewind", "use_pg_rewind"])]
    Rewind,
    #[value(alias = "short_leases")]
    ShortLease,
    #[value(alias = "keep_logical_slots")]
    LogicalSlots,
    #[value(alias = "remove_data_directory_on_missing_wal")]
    MissingWal,
    #[value(alias = "durable_subscriptions")]
    Subscriptions,
}

impl Protection {
    pub fn all() -> impl Iterator<Item = Self> {
        <Self as clap::ValueEnum>::value_variants().iter().copied()
    }

    /// Whether it can restart a standby, delete data or change the user's objects.
    #[must_use]
    pub fn is_optional(self) -> bool {
        matches!(self, Self::LogicalSlots | Self::MissingWal | Self::Subscriptions)
    }

    /// The settings that turn it on, in a cluster whose lease should be `ttl` seconds.
    #[must_use]
    pub fn settings(self, ttl: u32) -> Vec<Setting> {
        let on = |key: &str| (key.to_owned(), json!(true));
        match self {
            Self::Keepalives => {
                KEEPALIVES.map(|(name, it)| (format!("postgresql.parameters.{name}"), json!(it))).into()
            }
            Self::StrictFailover => vec![on("strict_failover")],
            Self::Failsafe => vec![on("failsafe_mode")],
            Self::Quorum => vec![("synchronous_mode".to_owned(), json!("quorum"))],
            Self::Strict => vec![on("synchronous_mode_strict"), on("synchronous_mode_strict_placeholder")],
            Self::CrashRecovery => vec![("maximum_wal_on_crash_recovery".to_owned(), json!("256MB"))],
            Self::Rewind => vec![on("postgresql.use_pg_rewind")],
            Self::ShortLease => timing(ttl).map(|(key, value)| (key.to_owned(), value)).into(),
            Self::LogicalSlots => vec![on("keep_logical_slots")],
            Self::MissingWal => vec![on("postgresql.remove_data_directory_on_missing_wal")],
            Self::Subscriptions => vec![on("durable_subscriptions")],
        }
    }

    /// Whether an agent with these values in effect has it. `parameter` looks up a value of its server.
    #[must_use]
    pub fn is_on(self, global: &DynamicConfig, ttl: u32, parameter: impl Fn(&str) -> Option<u32>) -> bool {
        let is_synchronous = global.synchronous_mode != SynchronousMode::Off && global.standby_cluster.is_none();
        match self {
            // 0 is the system's default.
            Self::Keepalives => {
                KEEPALIVES.iter().all(|(name, most)| parameter(name).is_some_and(|it| (1..=*most).contains(&it)))
            }
            Self::StrictFailover => global.has_strict_failover(),
            Self::Failsafe => global.failsafe_mode,
            Self::Quorum => is_synchronous,
            Self::Strict => is_synchronous && global.synchronous_mode_strict,
            Self::CrashRecovery => global.maximum_wal_on_crash_recovery.is_some(),
            Self::Rewind => global.use_pg_rewind,
            Self::ShortLease => global.ttl.as_secs() <= ttl.into(),
            Self::LogicalSlots => global.keeps_logical_slots(),
            Self::MissingWal => global.remove_data_directory_on_missing_wal,
            Self::Subscriptions => global.durable_subscriptions,
        }
    }
}

/// The name for `--skip` and `--with`.
impl std::fmt::Display for Protection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        clap::ValueEnum::to_possible_value(self).map_or(Ok(()), |value| f.pad(value.get_name()))
    }
}

/// The shortest lease that suits this type of DCS.
#[must_use]
pub fn ttl_on(store: &str) -> u32 {
    match store {
        "raft" => EMBEDDED_TTL,
        "etcd3" => SHORT_TTL,
        "kubernetes" => KUBERNETES_TTL,
        _ => REGULAR_TTL,
    }
}

/// The settings as one tree, which [`crate::config::patch`] applies.
#[must_use]
pub fn tree<'a>(settings: impl IntoIterator<Item = &'a Setting>) -> Map<String, Value> {
    let mut root = json!({});
    for (path, value) in settings {
        // Indexing creates the sections.
        *path.split('.').fold(&mut root, |section, key| &mut section[key]) = value.clone();
    }
    root.as_object().cloned().unwrap_or_default()
}

/// The value of a key in a dynamic configuration; null if it has none.
#[must_use]
pub fn stored<'a>(dynamic: &'a Map<String, Value>, path: &str) -> &'a Value {
    let mut keys = path.split('.');
    let first = keys.next().and_then(|key| dynamic.get(key)).unwrap_or(&Value::Null);
    keys.fold(first, |section, key| &section[key])
}

/// The first dynamic configuration for a lease of `ttl` seconds, without the sizes and the access rules.
#[must_use]
pub fn for_ttl(ttl: u32) -> Value {
    use Protection::{LogicalSlots, Strict, StrictFailover, Subscriptions};
    // The first three are defaults of a cluster with a membership. The last one depends on where the data is from.
    let written = Protection::all().filter(|it| !matches!(it, Strict | StrictFailover | LogicalSlots | Subscriptions));
    let mut settings: Vec<Setting> = written.flat_map(|it| it.settings(ttl)).collect();
    settings.push(("postgresql.basebackup.checkpoint".to_owned(), json!("fast")));
    tree(&settings).into()
}

/// The dynamic keys for a lease of `ttl` seconds.
#[must_use]
pub fn timing(ttl: u32) -> [(&'static str, Value); 4] {
    let loop_wait = (ttl / 4).clamp(1, 10);
    [
        ("short_leases", json!(ttl < REGULAR_TTL)),
        ("ttl", json!(ttl)),
        ("loop_wait", json!(loop_wait)),
        ("retry_timeout", json!(ttl.saturating_sub(loop_wait) / 2)),
    ]
}

/// Parameters in MB for a host with this many bytes of memory.
#[must_use]
pub fn memory_sizes(bytes: u64) -> [(&'static str, u64); 4] {
    let memory = bytes >> 20;
    [
        ("shared_buffers", (memory / 4).clamp(16, 32 << 10)),
        ("effective_cache_size", (memory / 4 * 3).clamp(48, 1 << 23)),
        ("maintenance_work_mem", (memory / 16).clamp(16, 1024)),
        ("work_mem", (memory / 1024).clamp(4, 64)),
    ]
}

/// Parameters in MB for a disk on which a slot may retain `wal_limit` MB.
#[must_use]
pub fn wal_sizes(wal_limit: u64) -> [(&'static str, u64); 3] {
    let most = (wal_limit / 4).clamp(64, 4 << 10);
    // A former primary needs the WAL since its last checkpoint to be rewound.
    [("max_wal_size", most), ("min_wal_size", (most / 8).max(32)), ("wal_keep_size", most)]
}

/// The parameters of this dynamic configuration that depend on the size of a host, in MB.
#[must_use]
pub fn sizes_in(dynamic: &Map<String, Value>) -> std::collections::BTreeMap<String, u64> {
    let size = |name: &str| {
        let (unit, per_megabyte) = match name {
            "shared_buffers" | "effective_cache_size" => ("8kB", 128),
            "maintenance_work_mem" | "work_mem" => ("kB", 1024),
            _ => ("MB", 1),
        };
        let value = dynamic.get("postgresql")?.get("parameters")?.get(name)?;
        let number = u64::try_from(crate::config::loose::parse_int(value, Some(unit))?).ok()?;
        Some((name.to_owned(), number / per_megabyte))
    };
    let names = memory_sizes(0).into_iter().chain(wal_sizes(0)).map(|(name, _)| name);
    names.chain([super::membership::WAL_LIMIT]).filter_map(size).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_of_each_protection_turn_it_on() {
        let mut settings = Vec::new();
        for protection in Protection::all() {
            let is_on = |settings: &[Setting]| {
                let dynamic = tree(settings);
                let (global, warnings) = DynamicConfig::of_dynamic(&dynamic);
                assert_eq!(warnings, [""; 0]);
                let parameter = |name: &str| stored(&dynamic, "postgresql.parameters")[name].as_u64()?.try_into().ok();
                protection.is_on(&global.shortened().unwrap_or(global), SHORT_TTL, parameter)
            };
            assert!(!is_on(&settings), "{protection}");
            settings.extend(protection.settings(SHORT_TTL));
            assert!(is_on(&settings), "{protection}");
        }
    }

    #[test]
    fn every_ttl_gives_a_timing_that_needs_no_adjustment() {
        for ttl in 3..=3600 {
            let dynamic = timing(ttl).into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
            let (global, warnings) = DynamicConfig::of_dynamic(&dynamic);
            let effective = global.short_leases.map_or(global.ttl, |short| short.ttl);
            assert_eq!((effective.as_secs(), warnings), (ttl.into(), Vec::new()));
        }
    }

    #[test]
    fn sizes_are_read_in_the_unit_of_their_parameter() {
        let parameters = json!({"shared_buffers": 16384, "effective_cache_size": "6GB", "work_mem": "8192",
            "max_wal_size": "many", "max_slot_wal_keep_size": -1});
        let sizes = sizes_in(json!({"postgresql": {"parameters": parameters}}).as_object().unwrap());
        assert_eq!(json!(sizes), json!({"shared_buffers": 128, "effective_cache_size": 6144, "work_mem": 8}));
    }
}
