//! An invalid configuration is reported and changes nothing.

use super::harness::{Cluster, NodeOptions, Store, pg_bin, shell, wait_for};
use crate::common::process::free_ports;
use serde_json::{Value, json};

/// Starts the agent with an invalid configuration. Returns its exit code and output.
fn refused(cluster: &mut Cluster, over: &Value) -> (i32, String) {
    let number = cluster.nodes.len();
    let index = cluster.prepare(NodeOptions::new(number).with(over.clone()));
    let node = &cluster.nodes[index];
    let command = format!("timeout 20 {}/bin/patroni {}", cluster.dir.display(), node.config_file.display());
    let result = shell(&cluster.dir, &command);
    assert!(!node.data_dir.exists(), "nothing was created: {over} {result:?}");
    result
}

/// A patch that removes the DCS section.
fn without_store() -> Value {
    Store::SECTIONS.into_iter().map(|name| (name, Value::Null)).collect()
}

#[apply(system_test)]
fn each_mistake_has_its_message() {
    let mut cluster = Cluster::new("bad");
    for (over, words) in [
        (json!({"scope": null}), vec!["scope"]),
        (json!({"name": null}), vec!["name"]),
        (without_store(), vec!["etcd3"]),
        (json!({"postgresql": {"data_dir": null}}), vec!["postgresql", "data_dir"]),
        (json!({"postgresql": {"listen": "127.0.0.1:port"}}), vec!["postgresql.listen"]),
        (json!({"restapi": {"listen": "127.0.0.1:99999"}}), vec!["restapi.listen"]),
        (json!({"restapi": {"certfile": "/nowhere/cert.pem"}}), vec!["/nowhere/cert.pem"]),
        (json!({"restapi": {"certfil": "/x", "verify_client": "required"}}), vec!["restapi.verify_client", "certfil "]),
    ] {
        let (code, text) = refused(&mut cluster, &over);
        assert_eq!(code, 1, "{over}: {text}");
        for word in words {
            assert!(text.contains(word), "{over}: '{word}' is not in: {text}");
        }
    }
    a_reload_does_not_end_a_start(&mut cluster);
}

/// SIGHUP arrives while the agent reads a long configuration. The DCS is unreachable.
fn a_reload_does_not_end_a_start(cluster: &mut Cluster) {
    let mut away = without_store();
    away["etcd3"] = json!({"host": null, "hosts": format!("127.0.0.1:{}", free_ports(1)[0])});
    let number = cluster.nodes.len();
    let index = cluster.prepare(NodeOptions::new(number).with(away));
    let node = &mut cluster.nodes[index];
    let config = std::fs::read_to_string(&node.config_file).unwrap();
    std::fs::write(&node.config_file, config + "\n" + &"# a comment that is read slowly\n".repeat(200_000)).unwrap();
    node.start();
    let status = format!("/proc/{}/status", node.agent.pid());
    let is_held = || {
        let status = std::fs::read_to_string(&status).unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:"));
        mask.is_some_and(|mask| u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 == 1))
    };
    wait_for("the agent to hold the signal back", 10, is_held);
    node.agent.signal("HUP");
    wait_for("the agent to take it", 20, || !is_held());
    std::thread::sleep(std::time::Duration::from_millis(100));
    assert_eq!(node.agent.ended(), None, "{}", node.log());
    assert_eq!(node.stop(), 0);
}

#[apply(system_test)]
fn invalid_yaml_is_reported_with_its_location() {
    let cluster = Cluster::new("yaml");
    let file = cluster.dir.join("broken.yml");
    std::fs::write(&file, "scope: batman\nname: [a\nrestapi: {\n").unwrap();
    let (code, text) =
        shell(&cluster.dir, &format!("timeout 20 {}/bin/patroni {}", cluster.dir.display(), file.display()));
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("broken.yml") && text.contains("line"), "{text}");
    let (code, text) = shell(&cluster.dir, &format!("timeout 20 {}/bin/patroni /nowhere.yml", cluster.dir.display()));
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("/nowhere.yml"), "{text}");
}

#[apply(system_test)]
fn a_bad_file_on_reload_keeps_what_was_in_force() {
    let cluster = Cluster::with_members("reload", 1);
    let node = &cluster.nodes[0];
    let good = std::fs::read_to_string(&node.config_file).unwrap();
    std::fs::write(&node.config_file, "postgresql: [").unwrap();
    node.agent.signal("HUP");
    cluster.wait("a line about the broken file", 10, || {
        node.log().contains(node.config_file.file_name().unwrap().to_str().unwrap())
    });
    assert!(node.is_writable());
    assert_eq!(node.get("/primary").code, 200);

    std::fs::write(&node.config_file, good.replace("\"8MB\"", "\"9MB\"")).unwrap();
    node.agent.signal("HUP");
    cluster.wait("the pending restart", 20, || node.get("/patroni").json()["pending_restart"] == json!(true));
    cluster.wait("the member key to say so", 5, || {
        cluster.key("members/postgres-0").unwrap_or_default().contains("\"pending_restart\":true")
    });
    let (code, text) = cluster.ctl(&["restart", "batman", "postgres-0", "--pending", "--force"]);
    assert_eq!((code, text.contains("Success: restart on member postgres-0")), (0, true), "{text}");
    cluster.wait("the restart", 20, || node.sql("SHOW shared_buffers").is_ok_and(|r| r == "9MB"));
    cluster.wait("no pending restart", 20, || node.get("/patroni").json().get("pending_restart").is_none());

    changes_by_others_are_seen(&cluster);
    protection_and_log_follow_a_reload(&cluster, &good);
    an_external_stop_is_logged(&cluster);
}

/// A parameter is changed outside the agent and then reverted. PostgreSQL still reports it as pending.
fn changes_by_others_are_seen(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let pending = || node.get("/patroni").json().get("pending_restart").is_some();
    let reloaded = |change: &str| {
        node.sql(&format!("ALTER SYSTEM {change}")).unwrap();
        node.sql("SELECT pg_reload_conf()").unwrap();
    };
    reloaded("SET max_logical_replication_workers = 7");
    cluster.wait("the pending restart of a foreign change", 10, pending);
    reloaded("RESET max_logical_replication_workers");
    cluster.wait("its end", 10, || !pending());
    assert_eq!(node.sql("SELECT count(*) FROM pg_settings WHERE pending_restart"), Ok("1".to_owned()));
}

fn protection_and_log_follow_a_reload(cluster: &Cluster, good: &str) {
    let node = &cluster.nodes[0];
    // This would silently leave the API unprotected.
    let mut config: Value = serde_json::from_str(good).unwrap();
    config["restapi"]["verify_client"] = json!("required");
    let write = |config: &Value| {
        std::fs::write(&node.config_file, config.to_string()).unwrap();
        node.agent.signal("HUP");
    };
    write(&config);
    cluster.wait("the word about it", 10, || node.log().contains("restapi.verify_client: has no effect"));
    assert_eq!(node.get("/primary").code, 200);

    // Rename the open log file, as logrotate does.
    config["restapi"]["verify_client"] = json!("none");
    config["log"] = json!({"dir": cluster.dir});
    let (file, old) = (cluster.dir.join("patroni.log"), cluster.dir.join("patroni.log.old"));
    let written = || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("no action. I am"));
    write(&config);
    cluster.wait("the log's file", 20, written);
    std::fs::rename(&file, &old).unwrap();
    node.agent.signal("HUP");
    cluster.wait("a new file", 20, written);
}

/// The agent then starts the server again.
fn an_external_stop_is_logged(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let data = node.data_dir.display();
    for mode in ["fast", "immediate"] {
        let before = node.postmaster();
        let stop = format!("{}/pg_ctl -D {data} -m {mode} -w -t 10 stop", pg_bin().display());
        let (code, text) = shell(&cluster.dir, &stop);
        assert_eq!(code, 0, "{mode}: {text}\n{}", cluster.logs());
        cluster.wait("the server again", 20, || {
            node.postmaster().is_some_and(|pid| Some(pid) != before) && node.is_writable()
        });
    }
}
