//! Sizes the memory and WAL parameters from the host.

use super::say;
use crate::cluster::defaults::{memory_sizes, wal_sizes};
use crate::cluster::membership::{WAL_LIMIT, wal_limit};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Parameters with their values in MB.
type Sizes = Vec<(&'static str, u64)>;

pub struct Capacity {
    /// In bytes.
    memory: Option<u64>,
    /// The MB of WAL that may be retained for an absent standby without filling the disk.
    wal_limit: Option<u64>,
}

impl Capacity {
    /// `postgresql` is the section of this host. Its data directory need not exist yet.
    pub fn of_host(postgresql: &Value) -> Self {
        let wal_dir = postgresql.get("data_dir").and_then(Value::as_str).map(|dir| Path::new(dir).join("pg_wal"));
        let disk = wal_dir.and_then(|dir| dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()));
        let wal_limit = disk.filter(|disk| disk.f_blocks > 0).map(|disk| {
            wal_limit(disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize))
        });
        Self { memory: crate::sys::memory(), wal_limit }
    }

    /// Adds the sizes for a new database to the dynamic configuration.
    pub fn size(&self, dynamic: &mut Value) {
        let memory = self.memory.into_iter().flat_map(memory_sizes);
        let sizes: Sizes = memory.chain(self.wal_limit.into_iter().flat_map(wal_sizes)).collect();
        merge(dynamic, &json!({"postgresql": announce("Sized from this host's memory and disk:", &sizes)}));
    }

    /// Adds the limit of retained WAL to the dynamic configuration, unless it has one. Returns whether it set -1 instead.
    pub fn limit_wal(&self, dynamic: &mut Value) -> bool {
        let is_set = dynamic.pointer(&format!("/postgresql/parameters/{WAL_LIMIT}")).is_some();
        let Some(limit) = self.wal_limit.filter(|_| !is_set) else { return false };
        // The limit would also invalidate the slots of an adopted server, whose consumers cannot be copied again.
        let is_lifted = dynamic.pointer("/ignore_slots/0").is_some();
        let value = if is_lifted {
            say(format!(
                "WARNING: this server has slots of its own, so retained WAL is not limited and can fill the disk. \
                 `patroni join --adopt` sets a limit when only members have slots. If the slots may be invalidated \
                 instead, run `patronictl edit-config -p {WAL_LIMIT}={limit}MB`"
            ));
            json!(-1)
        } else {
            say(format!("A replication slot retains at most {limit} MB of WAL ({WAL_LIMIT})"));
            json!(format!("{limit}MB"))
        };
        merge(dynamic, &json!({"postgresql": {"parameters": {WAL_LIMIT: value}}}));
        is_lifted
    }

    /// Lowers, in this `postgresql` section, those of the cluster's sizes that do not fit this host.
    pub fn fit(&self, postgresql: &mut Value, shared: &BTreeMap<String, u64>, place: &str) {
        let exceeds = |name: &str, most: u64| shared.get(name).is_some_and(|size| *size > most);
        // Operators choose up to 40% of the memory on purpose.
        let memory = self.memory.filter(|bytes| exceeds("shared_buffers", (bytes >> 20) * 45 / 100));
        let mut sizes: Sizes = memory.into_iter().flat_map(memory_sizes).collect();
        sizes.extend(self.wal_limit.filter(|own| exceeds("max_wal_size", own / 2)).into_iter().flat_map(wal_sizes));
        sizes.extend(self.wal_limit.filter(|own| exceeds(WAL_LIMIT, own * 3 / 2)).map(|own| (WAL_LIMIT, own)));
        // `min_wal_size` must be at least two segments, whose size is unknown here. `max_wal_size` limits its effect.
        sizes.retain(|(name, own)| *name != "min_wal_size" && exceeds(name, *own));
        merge(
            postgresql,
            &announce(&format!("This host is too small for the cluster's values, so {place} has:"), &sizes),
        );
    }
}

/// Prints the sizes, and returns them as part of a `postgresql` section.
fn announce(heading: &str, sizes: &Sizes) -> Value {
    if sizes.is_empty() {
        return json!({});
    }
    say(heading);
    sizes.iter().for_each(|(name, size)| say(format!("  {name} = {size}MB")));
    let values = sizes.iter().map(|(name, size)| ((*name).to_owned(), json!(format!("{size}MB"))));
    json!({"parameters": values.collect::<Map<_, _>>()})
}

pub fn merge(tree: &mut Value, part: &Value) {
    if let (Some(tree), Some(part)) = (tree.as_object_mut(), part.as_object()) {
        crate::config::patch(tree, part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::defaults::sizes_in;

    #[test]
    fn the_limit_fits_the_disk_and_spares_the_choices_of_an_adopted_server() {
        assert_eq!([wal_limit(4 << 30, 3 << 30), wal_limit(4 << 30, 1 << 30), wal_limit(0, 0)], [1024, 512, 64]);
        let host = Capacity::of_host(&json!({"data_dir": std::env::temp_dir().join("not/yet")}));
        let limit = |mut dynamic| {
            let is_lifted = host.limit_wal(&mut dynamic);
            assert_eq!(is_lifted, dynamic["postgresql"]["parameters"][WAL_LIMIT] == -1);
            dynamic["postgresql"]["parameters"][WAL_LIMIT].clone()
        };
        assert!(limit(json!({"ignore_slots": []})).as_str().unwrap().ends_with("MB"));
        assert_eq!(limit(json!({"ignore_slots": [{"name": "x"}]})), -1);
        assert_eq!(limit(json!({"postgresql": {"parameters": {WAL_LIMIT: "1GB"}}})), "1GB");
    }

    #[test]
    fn only_a_much_smaller_host_gets_its_own_sizes() {
        let host = |gigabytes: u64, wal_limit| Capacity { memory: Some(gigabytes << 30), wal_limit: Some(wal_limit) };
        let mut dynamic = json!({});
        host(24, 20_000).size(&mut dynamic);
        host(24, 20_000).limit_wal(&mut dynamic);
        assert_eq!(dynamic["postgresql"]["parameters"]["shared_buffers"], "6144MB");
        let own = |host: Capacity| {
            let mut section = json!({});
            host.fit(&mut section, &sizes_in(dynamic.as_object().unwrap()), "its file");
            section["parameters"].clone()
        };
        assert_eq!([own(host(16, 15_000)), own(host(64, 90_000))], [Value::Null, Value::Null]);
        let memory = json!({"shared_buffers": "512MB", "effective_cache_size": "1536MB",
            "maintenance_work_mem": "128MB", "work_mem": "4MB"});
        assert_eq!(own(host(2, 20_000)), memory);
        assert_eq!(
            own(host(24, 1024)),
            json!({"max_wal_size": "256MB", "wal_keep_size": "256MB", WAL_LIMIT: "1024MB"})
        );
    }
}
