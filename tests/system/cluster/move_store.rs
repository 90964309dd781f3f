//! The procedure in docs/getting-started/migrate.md for moving to another DCS.
//! It starts on the DCS in `PATRONI_TEST_DCS`.

use super::harness::{Cluster, Node, Store, shell};
use crate::common::process::{free_ports, give_to_postgres};
use serde_json::{Value, json};

/// The name of a DCS section and its content.
type Section = (&'static str, Value);

/// Replaces the DCS section in the member's file and returns the previous one.
fn replace_section(node: &Node, (name, keys): Section) -> Section {
    let mut config: Value = serde_json::from_slice(&std::fs::read(&node.config_file).unwrap()).unwrap();
    let former = Store::SECTIONS.into_iter().find_map(|name| Some((name, config.as_object_mut()?.remove(name)?)));
    config[name] = keys;
    std::fs::write(&node.config_file, config.to_string()).unwrap();
    former.unwrap()
}

/// The members in the output of `patronictl list`, as in "Leader running 1".
fn listed(text: &str) -> Vec<String> {
    let members: Vec<Value> = serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_default();
    members.iter().map(|m| format!("{} {} {}", m["Role"], m["State"], m["TL"]).replace('"', "")).collect()
}

fn wait_healthy(cluster: &Cluster, options: &str) {
    let list = || shell(&cluster.dir, &format!("bin/patronictl {options} list batman -f json")).1;
    let what = format!("both members in the list of patronictl {options}");
    cluster.wait(&what, 30, || listed(&list()) == ["Leader running 1", "Replica streaming 1"]);
}

fn set_pause(cluster: &Cluster, on: bool) {
    let (code, text) = cluster.ctl(&[if on { "pause" } else { "resume" }, "batman"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    let knows = |node: &Node| {
        let status = node.get("/patroni");
        status.code == 200 && (status.json()["pause"] == true) == on
    };
    cluster.wait("all agents to know of it", 30, || cluster.nodes.iter().all(knows));
}

/// Follows the manual's steps and returns the previous sections.
fn move_to(cluster: &mut Cluster, sections: Vec<Section>) -> Vec<Section> {
    let (name, keys) = sections[0].clone();
    set_pause(cluster, true);
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), 0));
    let former = cluster.nodes.iter().zip(sections).map(|(node, section)| replace_section(node, section)).collect();
    let (_, text) = shell(&cluster.dir, "bin/patroni --validate-config -i postgres-0.yml");
    // Tests use loopback addresses, and the nodes of the embedded store do not run yet.
    let is_expected = |line: &str| {
        line.contains("must not contain \"127.0.0.1\"")
            || line.starts_with("warning: ") && line.contains("is not reachable")
    };
    assert!(text.lines().all(is_expected), "{text}");
    cluster.nodes[0].start();
    if name != "raft" {
        cluster.wait("the primary to lead", 30, || cluster.nodes[0].get("/leader").code == 200);
    }
    cluster.nodes[1].start();
    wait_healthy(cluster, "-c postgres-0.yml");
    if let Some(address) = [&keys["host"], &keys["hosts"][0], &keys["self_addr"]].into_iter().find_map(Value::as_str) {
        wait_healthy(cluster, &format!("--dcs-url {name}://{address}"));
    }
    cluster.wait("the dynamic configuration", 30, || {
        let config = cluster.ctl(&["show-config", "batman"]).1;
        config.contains("pause: true") && config.contains("maximum_lag_on_failover: 7654321")
    });
    set_pause(cluster, false);
    former
}

#[apply(system_test)]
fn to_etcd3_back_and_to_raft_without_a_restart() {
    let mut cluster = Cluster::with_members("move", 2);
    let dir = cluster.dir.join("next");
    std::fs::create_dir(&dir).unwrap();
    give_to_postgres(&dir);
    let etcd = Store::start_etcd3(&dir);
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"maximum_lag_on_failover": 7_654_321})).code, 200);
    let postmasters = |cluster: &Cluster| cluster.nodes.iter().map(|n| n.postmaster().unwrap()).collect::<Vec<_>>();
    let before = postmasters(&cluster);

    let first = move_to(&mut cluster, vec![etcd.section("batman", ""); 2]);
    assert_eq!(etcd.read("/service/").unwrap()["/service/batman/leader"], "postgres-0");
    move_to(&mut cluster, first);
    assert_eq!(cluster.leader(), Some(0));
    let nodes: Vec<String> = free_ports(2).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let raft = |own| ("raft", json!({"self_addr": own, "partner_addrs": nodes, "data_dir": dir.join("raft")}));
    move_to(&mut cluster, nodes.iter().map(raft).collect());
    assert_eq!(postmasters(&cluster), before, "{}", cluster.logs());

    let switchover = ["switchover", "batman", "--leader", "postgres-0", "--candidate", "postgres-1", "--force"];
    cluster.switch_over_by_ctl(&switchover, || cluster.nodes[1].is_writable());
    cluster.wait("the other member to accept writes", 30, || cluster.writable() == [1]);
}

#[apply(system_test)]
fn an_agent_that_is_stopped_waits_for_a_slow_disk_to_save_the_pause() {
    let mut cluster = Cluster::with_members("move-slow", 1);
    let cache = cluster.nodes[0].data_dir.join("patroni.dynamic.json");
    cluster.wait("the first save", 30, || cache.exists());
    // A FIFO replaces the temporary file. Opening it blocks until it is read, and then the save fails once.
    let pipe = format!("{}.{}", cache.display(), cluster.nodes[0].agent.pid());
    assert_eq!(shell(&cluster.dir, &format!("mkfifo -m 666 {pipe}")).0, 0);
    set_pause(&cluster, true);
    // The API shows the pause earlier. In the agent's last cycle, the failing save would be the only one.
    cluster.wait("a cycle in pause", 30, || cluster.nodes[0].log().contains("PAUSE: no action"));
    cluster.nodes[0].agent.signal("TERM");
    cluster.wait("the last cycle", 30, || cluster.nodes[0].log().contains("due paused state"));
    shell(&cluster.dir, &format!("sleep 1; timeout 5 cat {pipe}"));
    assert_eq!(cluster.nodes[0].stop(), 0);
    let saved: Value = serde_json::from_slice(&std::fs::read(&cache).unwrap()).unwrap();
    assert_eq!(saved["pause"], true, "{}", cluster.logs());
}
