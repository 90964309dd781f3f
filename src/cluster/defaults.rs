//! The settings that `patroni init` gives a new cluster, and that `doctor` recommends to an older one.

use serde_json::{Value, json};

/// The `ttl` with the embedded store. `docs/reference/performance.md` has the measurements.
pub const EMBEDDED_TTL: u32 = 5;
/// The `ttl` with another DCS that supports short leases. Its own elections take longer.
pub const SHORT_TTL: u32 = 8;
/// The lowest `ttl` without short leases.
pub const REGULAR_TTL: u32 = 20;
/// The dynamic key that lets a crashed primary hand over, and its value.
pub const RECOVERY_LIMIT: (&str, &str) = ("maximum_wal_on_crash_recovery", "256MB");
/// With these, a server ends the sessions of a lost host, and so releases their locks, within 15 s.
/// `tcp_user_timeout` would also end those of a client that reads slowly, such as `pg_dump` into a pipe.
pub const KEEPALIVES: [(&str, u32); 3] =
    [("tcp_keepalives_idle", 5), ("tcp_keepalives_interval", 2), ("tcp_keepalives_count", 3)];

/// The dynamic keys that depend neither on the DCS nor on the hosts.
fn dynamic() -> Value {
    let postgresql = json!({"use_pg_rewind": true, "remove_data_directory_on_missing_wal": true,
        "basebackup": {"checkpoint": "fast"}, "parameters": Value::from_iter(KEEPALIVES)});
    json!({"failsafe_mode": true, "synchronous_mode": "quorum", RECOVERY_LIMIT.0: RECOVERY_LIMIT.1, "postgresql": postgresql})
}

/// The first dynamic configuration for a lease of `ttl` seconds, without the sizes and the access rules.
#[must_use]
pub fn for_ttl(ttl: u32) -> Value {
    let mut tree = serde_json::Map::from_iter(timing(ttl).map(|(key, value)| (key.to_owned(), value)));
    tree.extend(dynamic().as_object().cloned().unwrap_or_default());
    tree.into()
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
pub fn sizes_in(dynamic: &serde_json::Map<String, Value>) -> std::collections::BTreeMap<String, u64> {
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
    use crate::config::DynamicConfig;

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
