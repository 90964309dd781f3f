//! Clients during an upgrade, and the benchmark of its downtime.

use super::versions::Versions;
use super::{record, succeeds};
use crate::cluster::clients::client;
use crate::cluster::clients::pgbench::Pgbench;
use crate::cluster::clients::pgbouncer::pooler;
use crate::cluster::harness::{Cluster, shell};
use crate::common::process::{self, Program, free_ports};
use serde_json::{Value, json};
use std::time::Duration;

/// Members with a PgBouncer on the first one, and its port. The pools would be resumed after four seconds.
fn start(test: &str, count: usize, config: &Value) -> (Cluster, Versions, Program, u16) {
    let (mut cluster, mut versions) = Versions::install(test);
    let port = free_ports(1)[0];
    let (program, section) = pooler(&cluster, 0, port, (3, 1));
    versions.fill(&mut cluster, count, |_, number| {
        let mut config = config.clone();
        if number == 0 {
            config["pgbouncer"] = section.clone();
        } else {
            config.as_object_mut().unwrap().remove("proxy");
        }
        config
    });
    (cluster, versions, program, port)
}

/// Upgrades while pgbench writes 50 rows a second through PgBouncer. Returns the longest transaction.
fn upgrade_under_load(cluster: &Cluster, versions: &Versions, port: u16, meanwhile: impl FnOnce() + Send) -> Duration {
    cluster.nodes[0].sql("CREATE TABLE load (at timestamptz)").unwrap();
    let mut load = Pgbench::start(cluster, port, "postgres", 1, "INSERT INTO load VALUES (now());\n\\sleep 20 ms\n");
    let rows = || cluster.nodes[0].sql("SELECT count(*) FROM load").unwrap().parse::<usize>().unwrap();
    cluster.wait("the first rows", 30, || rows() > 0);
    std::thread::scope(|scope| {
        scope.spawn(meanwhile);
        eprint!("{}", succeeds(cluster, &["upgrade", "--to", &versions.to, "--force"]));
    });
    let before = rows();
    cluster.wait("rows in the new version", 30, || rows() > before || load.has_ended());
    let latencies = load.finish(cluster);
    assert_eq!(latencies.len(), rows());
    latencies.into_iter().max().unwrap()
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn clients_wait_for_the_new_version_beyond_their_default_timeouts() {
    let proxy_port = free_ports(1)[0];
    let proxy = json!({"proxy": {"primary_listen": format!("127.0.0.1:{proxy_port}"), "wait_timeout": 2}});
    let (cluster, versions, _pooler, port) = start("upgrade-clients", 1, &proxy);
    let stopped = cluster.dir.join("stopped");
    let script =
        format!("case \"$*\" in *trial*) ;; *) touch {}; sleep 6 ;; esac\nexec $real \"$@\"", stopped.display());
    versions.wrap(&cluster, "pg_upgrade", &script);
    let through_proxy = || {
        crate::cluster::harness::wait_for("pg_upgrade", 180, || stopped.exists());
        let mut command = client("psql", proxy_port, "postgres");
        command.args(["-wXAtq", "-c", "SELECT current_setting('server_version_num')::int / 10000"]);
        assert_eq!(process::run(command), (0, format!("{}\n", versions.to)));
    };
    assert!(upgrade_under_load(&cluster, &versions, port, through_proxy) > Duration::from_secs(6));
}

/// Prints the write downtime of a major upgrade; see docs/reference/performance.md.
#[apply(system_test)]
#[needs(Request, TwoMajors)]
fn benchmark() {
    for (mode, rows) in [("off", 10_000), ("off", 100_000), ("quorum", 10_000)] {
        let config = json!({"bootstrap": {"dcs": {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": mode}},
            "postgresql": {"parameters": {"fsync": "on", "shared_buffers": "128MB"}}});
        let (cluster, versions, _pooler, port) = start("upgrade-benchmark", 3, &config);
        let primary = &cluster.nodes[0];
        for table in 0..100 {
            primary.sql(&format!("CREATE TABLE t{table} AS SELECT n, md5(n::text) FROM generate_series(1, {rows}) n; ALTER TABLE t{table} ADD PRIMARY KEY (n)")).unwrap();
        }
        let size = primary.sql("SELECT pg_size_pretty(pg_database_size('postgres'))").unwrap();
        cluster.wait("the standbys", 120, || {
            primary.sql("SELECT bool_and(replay_lsn = pg_current_wal_lsn()) FROM pg_stat_replication").unwrap() == "t"
        });
        // Writing the load back to disk is not part of an upgrade.
        process::run(std::process::Command::new("sync"));
        let downtime = upgrade_under_load(&cluster, &versions, port, || ());
        let streams = "SELECT round(extract(epoch FROM min(backend_start) - pg_postmaster_start_time()), 1) FROM pg_stat_replication";
        let peak = |node: &crate::cluster::harness::Node| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", node.agent.pid())).unwrap();
            status
                .lines()
                .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok())
                .unwrap()
        };
        println!(
            "synchronous_mode {mode}, {size}: pg_upgrade {:.1} s, write downtime {downtime:.1?}, standby streams after {} s, agents' peak RSS {} MiB",
            record(&cluster)["new"]["seconds"].as_f64().unwrap(),
            primary.sql(streams).unwrap(),
            cluster.nodes.iter().map(peak).max().unwrap() / 1024,
        );
    }
}

/// Creates the objects of `PATRONI_TEST_SCHEMA`, such as "100 databases" or "100000 tables", on the server at this port.
fn create_schema(cluster: &Cluster, port: u16) {
    let shape = std::env::var("PATRONI_TEST_SCHEMA").unwrap_or("100 databases".to_owned());
    let (count, statement) = match shape.split_once(' ') {
        Some((count, "databases")) => (count, "CREATE DATABASE d& STRATEGY file_copy;"),
        Some((count, "tables")) => (count, "CREATE TABLE t& (n int);"),
        _ => panic!("{shape} is neither a number of databases nor of tables"),
    };
    let psql =
        format!("PGOPTIONS='-c synchronous_commit=off' psql -h {} -p {port} -U postgres -Xq", cluster.dir.display());
    let (code, text) =
        shell(&cluster.dir, &format!("seq {count} | sed 's/.*/{statement}/' | {psql} -f - -c CHECKPOINT && sync"));
    assert_eq!((code, text.as_str()), (0, ""));
}

/// Prints the times of an upgrade with a large schema, and those of pg_upgrade by hand.
#[apply(system_test)]
#[needs(Request, TwoMajors)]
fn large_schema_benchmark() {
    let parameters = json!({"fsync": "on", "shared_buffers": "128MB", "max_locks_per_transaction": 2000});
    let config = json!({"bootstrap": {"dcs": {"ttl": 30, "loop_wait": 10, "retry_timeout": 10,
        "synchronous_mode": "quorum", "postgresql": {"parameters": parameters}}}, "postgresql": {"parameters": parameters}});
    let (cluster, versions, _pooler, port) = start("schema-benchmark", 2, &config);
    let [old, new] = [&versions.from, &versions.to].map(|major| Versions::bin(&cluster, major).display().to_string());
    let timed = |script: String| {
        let began = std::time::Instant::now();
        let (code, text) = shell(&cluster.dir, &format!("set -e; {script}"));
        assert_eq!(code, 0, "{text}");
        began.elapsed()
    };
    let own_port = free_ports(1)[0];
    let options = format!("-o '-p {own_port} -k {} -h 127.0.0.1' -l by-hand.log", cluster.dir.display());
    timed(format!(
        "{old}/initdb -kU postgres old; {new}/initdb -kU postgres new
        echo max_locks_per_transaction=2000 | tee -a old/postgresql.conf new/postgresql.conf; {old}/pg_ctl -D old {options} start"
    ));
    create_schema(&cluster, own_port);
    let by_hand = timed(format!(
        "{old}/pg_ctl -D old stop; {new}/pg_upgrade --link --jobs $(nproc) -U postgres -b {old} -d old -D new
        {new}/pg_ctl -D new {options} start"
    ));
    timed(format!("{new}/pg_ctl -D new stop; rm -r old new"));
    println!("by hand {by_hand:.1?}");
    create_schema(&cluster, cluster.nodes[0].pg_port);
    let downtime = upgrade_under_load(&cluster, &versions, port, || ());
    println!("pg_upgrade {:.1} s, write downtime {downtime:.1?}", record(&cluster)["new"]["seconds"].as_f64().unwrap());
}
