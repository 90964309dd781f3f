//! A hostile environment: libpq variables, names that PostgreSQL alters, and session defaults.

use super::harness::{Cluster, NodeOptions, is_kubernetes};
use serde_json::json;

/// Variables that libpq would prefer to the configuration.
const VARIABLES: [(&str, &str); 6] = [
    ("PGPASSWORD", "wrong"),
    ("PGHOST", "nowhere.invalid"),
    ("PGHOSTADDR", "127.0.0.9"),
    ("PGSERVICE", "none"),
    ("PGOPTIONS", "-c no.such_parameter=1 -c nonsense=1"),
    ("PGTARGETSESSIONATTRS", "read-only"),
];

fn member(cluster: &mut Cluster, number: usize, name: &str) {
    let settings = json!({
        "name": name,
        "watchdog": {"mode": "off"},
        "bootstrap": {"dcs": {"postgresql": {"parameters": {"default_transaction_read_only": "on"}}}},
    });
    let options = VARIABLES.iter().fold(NodeOptions::new(number).with(settings), |o, (k, v)| o.with_env(k, v));
    let index = cluster.prepare(options);
    name.clone_into(&mut cluster.nodes[index].name);
    cluster.nodes[index].start();
}

/// Cloning, replication, rewinding and synchronous commits still work.
#[apply(system_test)]
#[needs(Full)]
fn neither_variables_nor_names_nor_defaults_are_in_the_way() {
    let mut cluster = Cluster::new("surroundings");
    // The name of a pod is ASCII.
    member(&mut cluster, 0, if is_kubernetes() { "postgres-zurich" } else { "postgres-z\u{fc}rich" });
    cluster.wait_leader(40);
    member(&mut cluster, 1, &format!("postgres-1-{}", "long".repeat(15)));
    cluster.wait_streaming(1, 60);
    let write = |sql: &str| format!("BEGIN READ WRITE; {sql}; COMMIT");
    let (old, new) = (0, 1);
    cluster.nodes[old].sql(&write("CREATE TABLE t AS SELECT 'both' AS x")).unwrap();
    cluster.wait("the table", 20, || cluster.nodes[new].sql("SELECT x FROM t").is_ok_and(|r| r == "both"));
    // The unguarded old primary keeps writing alongside the new one.
    cluster.nodes[old].kill_agent();
    cluster.wait_other_leader(old, 60);
    cluster.nodes[old].sql(&write("INSERT INTO t VALUES ('old')")).unwrap();
    cluster.nodes[old].sql("CHECKPOINT").unwrap();
    cluster.nodes[new].sql(&write("INSERT INTO t VALUES ('new')")).unwrap();
    cluster.nodes[old].start();
    cluster.wait_streaming(1, 90);
    assert!(cluster.nodes[old].log().contains("pg_rewind exit code=0"), "{}", cluster.logs());
    let config = json!({"synchronous_mode": true});
    assert_eq!(cluster.nodes[new].send("PATCH", "/config", &config).code, 200);
    for (leader, standby) in [(new, old), (old, new)] {
        cluster.wait("the standby's name in the key", 40, || {
            let key = cluster.key("sync").unwrap_or_default();
            serde_json::from_str::<serde_json::Value>(&key)
                .is_ok_and(|key| key["sync_standby"] == cluster.nodes[standby].name.as_str())
        });
        if leader == new {
            cluster.switch_over(new, old);
            cluster.wait_streaming(1, 60);
        }
    }
}
