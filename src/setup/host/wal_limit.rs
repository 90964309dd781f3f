//! Limits the WAL that is retained for an absent standby, so that it cannot fill the disks of the other members.

use super::say;
use crate::cluster::membership::{WAL_LIMIT, wal_limit};
use serde_json::{Value, json};
use std::path::Path;

/// In MB, for the `postgresql` section of this host. Its data directory need not exist yet.
fn of_host(postgresql: &Value) -> Option<u64> {
    let data_dir = Path::new(postgresql.get("data_dir")?.as_str()?);
    let disk = data_dir.join("pg_wal").ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok())?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    (disk.f_blocks > 0).then(|| wal_limit(bytes(disk.f_blocks), bytes(disk.f_bavail)))
}

fn merge(tree: &mut Value, part: &Value) {
    if let (Some(tree), Some(part)) = (tree.as_object_mut(), part.as_object()) {
        crate::config::patch(tree, part);
    }
}

/// Completes the `bootstrap` section of a new cluster.
pub fn for_cluster(mut bootstrap: Value, postgresql: &Value) -> Value {
    merge(&mut bootstrap, &json!({"dcs": {"postgresql": {"remove_data_directory_on_missing_wal": true}}}));
    if bootstrap.pointer(&format!("/dcs/postgresql/parameters/{WAL_LIMIT}")).is_some() {
        return bootstrap;
    }
    let Some(limit) = of_host(postgresql) else { return bootstrap };
    // The limit would also invalidate the slots of an adopted server, whose consumers cannot be copied again.
    let value = if bootstrap.pointer("/dcs/ignore_slots/0").is_some() {
        say(format!(
            "WARNING: this server has slots of its own, so retained WAL is not limited and can fill the disk. If they \
             may be invalidated instead, run `patronictl edit-config -p {WAL_LIMIT}={limit}MB`"
        ));
        json!(-1)
    } else {
        say(format!("A replication slot retains at most {limit} MB of WAL ({WAL_LIMIT})"));
        json!(format!("{limit}MB"))
    };
    merge(&mut bootstrap, &json!({"dcs": {"postgresql": {"parameters": {WAL_LIMIT: value}}}}));
    bootstrap
}

/// Gives a joining host its own limit if that of the cluster does not fit its disk.
pub fn for_host(postgresql: &mut Value, shared: Option<u64>) {
    let (Some(own), Some(shared)) = (of_host(postgresql), shared) else { return };
    if shared > own * 3 / 2 {
        say(format!("This disk is smaller, so the configuration file lowers {WAL_LIMIT} to {own} MB"));
        merge(postgresql, &json!({"parameters": {WAL_LIMIT: format!("{own}MB")}}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_fits_the_disk_and_spares_the_choices_of_an_adopted_server() {
        assert_eq!([wal_limit(4 << 30, 3 << 30), wal_limit(4 << 30, 1 << 30), wal_limit(0, 0)], [1024, 512, 64]);
        let mut host = json!({"data_dir": std::env::temp_dir().join("not/yet")});
        let limit = |dcs| for_cluster(json!({"dcs": dcs}), &host)["dcs"]["postgresql"]["parameters"][WAL_LIMIT].clone();
        assert!(limit(json!({"ignore_slots": []})).as_str().unwrap().ends_with("MB"));
        assert_eq!(limit(json!({"ignore_slots": [{"name": "x"}]})), -1);
        assert_eq!(limit(json!({"postgresql": {"parameters": {WAL_LIMIT: "1GB"}}})), "1GB");
        for (shared, is_lowered) in [(None, false), (Some(64), false), (Some(u64::MAX), true)] {
            for_host(&mut host, shared);
            assert_eq!(host["parameters"][WAL_LIMIT].is_string(), is_lowered);
        }
    }
}
