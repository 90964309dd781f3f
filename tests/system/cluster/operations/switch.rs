//! `patronictl switch-cluster` between the clusters `batman` (nodes 0 and 1) and `far` (nodes 2 and 3).

use super::fails_with;
use crate::cluster::clients::client;
use crate::cluster::clients::pgbench::Pgbench;
use crate::cluster::clients::pgbouncer::pooler;
use crate::cluster::harness::{Cluster, Node, NodeOptions};
use crate::common::process::{self, free_ports};
use serde_json::{Value, json};
use std::time::Duration;

pub const SCOPES: [&str; 2] = ["batman", "far"];

pub fn key(cluster: &Cluster, side: usize, name: &str) -> Value {
    let text = cluster.value(&format!("/service/{}/{name}", SCOPES[side])).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or(Value::String(text))
}

/// Adds the four members. `config` gives each one's additional settings.
pub fn fill(cluster: &mut Cluster, mut config: impl FnMut(&Cluster, usize) -> Value) {
    for number in 0..4 {
        let mut options = NodeOptions::new(number).with(json!({"scope": SCOPES[number / 2]}));
        if number < 2 {
            options = options.with(json!({"bootstrap": {"dcs": {"slots": {"far": {"type": "physical"}}}}}));
        } else {
            let all = |part: fn(&Node) -> String| cluster.nodes[..2].iter().map(part).collect::<Vec<_>>();
            let section = json!({"host": "127.0.0.1,127.0.0.1", "port": all(|it| it.pg_port.to_string()).join(","),
                "api_urls": all(|it| format!("http://127.0.0.1:{}", it.api_port)), "primary_slot_name": "far"});
            options = options.with(json!({"bootstrap": {"dcs": {"standby_cluster": section}}}));
        }
        let options = options.with(config(cluster, number));
        cluster.add(options);
        if number % 2 == 0 {
            cluster.wait("a leader", 60, || cluster.nodes[number].get("/leader").code == 200);
        }
    }
    assert_eq!(wait_healthy(cluster), 0);
}

/// Waits until no operation runs, one member is the primary and all others stream. Returns the side of the primary.
pub fn wait_healthy(cluster: &Cluster) -> usize {
    let mut primary = None;
    cluster.wait("one primary and three streaming standbys", 180, || {
        let views = [0, 2].map(|node| cluster.nodes[node].get("/cluster").json());
        let members = views.iter().flat_map(|view| view["members"].as_array().cloned().unwrap_or_default());
        let members: Vec<Value> = members.collect();
        let is_primary = |member: &Value| member["role"] == "leader" && member["state"] == "running";
        primary = members.iter().position(is_primary).filter(|node| cluster.nodes[*node].is_writable());
        let follows = |member: &&Value| {
            member["state"] == "streaming" && primary.is_some_and(|at| member["timeline"] == members[at]["timeline"])
        };
        members.iter().filter(follows).count() == 3
            && members.iter().any(|member| member["role"] == "standby_leader")
            && views.iter().all(|view| view.get("operation").is_none())
    });
    primary.unwrap() / 2
}

fn slots(node: &Node) -> String {
    node.sql("SELECT string_agg(slot_name, ',') FROM pg_replication_slots WHERE slot_name !~ '^postgres'").unwrap()
}

/// Switches back and forth while pgbench writes through a pool of each cluster. Returns the longest transaction.
fn switch_under_load(test: &str, count: usize, dcs: &Value) -> Duration {
    let mut cluster = Cluster::new(test);
    let (ports, mut poolers) = (free_ports(4), Vec::new());
    fill(&mut cluster, |cluster, number| match number % 2 {
        0 => json!({"bootstrap": {"dcs": dcs}, "pgbouncer": {},
            "proxy": {"primary_listen": format!("127.0.0.1:{}", ports[number])}}),
        _ => {
            let (program, section) = pooler(cluster, number + 1, ports[number], (5, 60));
            poolers.push(program);
            json!({"pgbouncer": section})
        }
    });
    cluster.nodes[0].sql("CREATE TABLE load (port int)").unwrap();
    let insert = |port: u16| format!("INSERT INTO load VALUES ({port});");
    let through = |port: u16, sql: &str| {
        let mut command = client("psql", port, "postgres");
        command.args(["-wXAtq", "-c", sql]);
        process::run(command)
    };
    let rows = |port: u16| through(ports[0], &format!("SELECT count(*) FROM load WHERE port = {port}")).1;
    let loads = [ports[1], ports[3]].map(|port| {
        cluster.wait("the pool", 30, || through(port, &insert(0)).0 == 0);
        (port, Pgbench::start(&cluster, port, "postgres", 1, &(insert(port) + "\n\\sleep 20 ms\n")))
    });

    for from in (0..count).map(|round| round % 2) {
        let (source, target) = (SCOPES[from], SCOPES[1 - from]);
        let (code, text) = cluster.ctl(&["switch-cluster", source, target, "--force"]);
        assert!(code == 0 && text.contains(&format!("{target} has the primary")), "{text}\n{}", cluster.logs());
        eprint!("{text}");
        assert_eq!(wait_healthy(&cluster), 1 - from);
        for port in [ports[0], ports[2]] {
            assert_eq!(through(port, &insert(0)), (0, String::new()), "the proxies lead to the new primary");
        }
        let wanted = |node: usize| if node / 2 == from { "" } else { source };
        cluster.wait("only the slot in use", 30, || (0..4).all(|node| slots(&cluster.nodes[node]) == wanted(node)));
    }

    let mut longest = Duration::ZERO;
    for (port, load) in loads {
        let latencies = load.finish(&cluster);
        assert_eq!(format!("{}\n", latencies.len()), rows(port));
        longest = latencies.into_iter().fold(longest, Duration::max);
    }
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("running pg_rewind")), "{}", cluster.logs());
    longest
}

#[apply(system_test)]
fn the_primary_moves_to_the_standby_cluster_and_back_without_a_failed_transaction() {
    switch_under_load("switch", 2, &json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true}));
}

/// Prints the write downtime of a switch.
#[apply(system_test)]
#[needs(Request)]
fn benchmark() {
    for mode in ["off", "quorum"] {
        let dcs = json!({"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": mode});
        let downtime = switch_under_load("switch-benchmark", 10, &dcs);
        println!("synchronous_mode {mode}: the longest write downtime of ten switches is {downtime:.2?}");
    }
}

#[apply(system_test)]
fn obstacles_are_named_before_anything_changes() {
    let mut cluster = Cluster::new("switch-check");
    let parameters = json!({"wal_level": "logical", "archive_mode": "on", "archive_command": "false"});
    fill(&mut cluster, |_, _| json!({"bootstrap": {"dcs": {"postgresql": {"parameters": parameters}}}}));
    let state = |cluster: &Cluster| [0, 1].map(|side| ["config", "operation"].map(|name| key(cluster, side, name)));
    let (before, switch) = (state(&cluster), ["switch-cluster", "batman", "far", "--force"]);

    cluster.nodes[0].sql("SELECT pg_create_logical_replication_slot('reader', 'pgoutput')").unwrap();
    for _ in 0..3 {
        cluster.nodes[0].sql("SELECT pg_create_restore_point('x'), pg_switch_wal()").unwrap();
    }
    let end = cluster.nodes[0].sql("SELECT pg_current_wal_flush_lsn()").unwrap();
    let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
    cluster.wait("the replay", 60, || cluster.nodes[2].sql(&has_replayed).unwrap() == "t");
    let file = cluster.nodes[2].config_file.to_str().unwrap();
    let (code, text) = cluster.ctl(&["switch-cluster", "batman", "far", "--check", "--target-config-file", file]);
    assert!(code == 0 && text.contains("WARNING the logical slot reader does not move to far"), "{text}");
    assert!(text.contains("WAL files of batman are not archived yet"), "{text}");
    fails_with(&cluster, &["switch-cluster", "far", "batman", "--force"], &["far: it is a standby cluster"]);
    fails_with(&cluster, &["switch-cluster", "batman", "near", "--force"], &["near has no members"]);
    fails_with(
        &cluster,
        &[&switch[..], &["--slot", "postgres_3"]].concat(),
        &["far: the slot postgres_3 has another use"],
    );
    fails_with(&cluster, &[&switch[..], &["--slot", "a b"]].concat(), &["a slot name has"]);
    cluster.nodes[2].sql("SELECT pg_wal_replay_pause()").unwrap();
    fails_with(&cluster, &switch, &["far: its leader has paused replay"]);
    cluster.nodes[2].sql("SELECT pg_wal_replay_resume()").unwrap();

    // The prompts get no answer, so nothing is changed.
    fails_with(&cluster, &["promote-cluster", "far"], &["still accepts writes, so there would be two primaries"]);
    let port = cluster.nodes[2].pg_port.to_string();
    let demote = ["demote-cluster", "batman", "--host", "127.0.0.1", "--port", &port, "--primary-slot-name", "batman"];
    fails_with(&cluster, &demote, &["The slot batman does not exist on 127.0.0.1:"]);

    let hba = cluster.nodes[3].data_dir.join("pg_hba.conf");
    std::fs::write(hba, "local all all trust\nhost all all all md5\n").unwrap();
    cluster.nodes[3].sql("SELECT pg_reload_conf()").unwrap();
    cluster.wait("the refusal of the login", 30, || {
        cluster.ctl(&["switch-cluster", "batman", "far", "--check"]).1.contains("the replication user cannot log in")
    });
    assert_eq!(state(&cluster), before);
}

#[apply(system_test)]
#[needs(Etcd3)]
fn a_restored_dcs_does_not_promote_the_source_again() {
    let mut cluster = Cluster::new("switch-restored");
    fill(&mut cluster, |_, _| json!({}));
    let mut backup = cluster.store.read("/service/batman/").unwrap();
    backup.retain(|key, _| !key.contains("/members/") && !key.ends_with("/leader"));
    let (code, text) = cluster.ctl(&["switch-cluster", "batman", "far", "--force"]);
    assert_eq!((code, wait_healthy(&cluster)), (0, 1), "{text}");

    for node in [1, 0] {
        cluster.nodes[node].stop();
    }
    cluster.store.delete("/service/batman/");
    assert!(backup.iter().all(|(key, value)| cluster.store.put(key, value)));
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.wait("the corrected configuration", 60, || key(&cluster, 0, "config")["standby_cluster"].is_object());
    assert_eq!(wait_healthy(&cluster), 1);
    assert!(
        cluster.nodes[..2].iter().all(|node| !node.log().contains("promoted self to leader")),
        "{}",
        cluster.logs()
    );
}
