//! Bootstrapping a new cluster.

use super::harness::{Cluster, NodeOptions};
use serde_json::{Value, json};

#[apply(system_test)]
#[also_on(Raft)]
fn three_members_from_nothing() {
    let mut cluster = Cluster::new("three");
    cluster.uses_template = false;
    for n in 0..3 {
        cluster.add(NodeOptions::new(n));
    }
    let leader = cluster.wait_leader(40);
    cluster.wait_streaming(2, 60);

    // The DCS holds what Patroni's tools expect.
    let system_id = cluster.key("initialize").unwrap();
    assert!(system_id.len() >= 10 && system_id.bytes().all(|b| b.is_ascii_digit()), "initialize = {system_id}");
    let config: Value = serde_json::from_str(&cluster.key("config").unwrap()).unwrap();
    assert_eq!(config["loop_wait"], json!(2));
    cluster.wait("all member keys to say running", 15, || {
        cluster.nodes.iter().all(|n| {
            let member = cluster.key(&format!("members/{}", n.name)).unwrap_or_default();
            member.contains(r#""state":"running""#) && member.contains(r#""version":"5.0.0""#)
        })
    });
    cluster.wait("the status key", 10, || cluster.key("status").unwrap_or_default().contains("optime"));

    cluster.wait("health checks to fit the roles", 15, || {
        cluster.nodes.iter().enumerate().all(|(i, n)| {
            let (primary, replica) = if i == leader { (200, 503) } else { (503, 200) };
            n.get("/primary").code == primary && n.get("/replica").code == replica && n.get("/health").code == 200
        })
    });
    let members = cluster.nodes[0].get("/cluster").json();
    assert_eq!(members["members"].as_array().unwrap().len(), 3, "{members}");

    // Writes are replicated to all members.
    cluster.nodes[leader].sql("CREATE TABLE t AS SELECT 42 AS answer").unwrap();
    for node in &cluster.nodes {
        cluster.wait("the row to arrive", 10, || node.sql("SELECT answer FROM t").is_ok_and(|r| r == "42"));
    }

    // Each member has a slot for every other member, and only one accepts writes.
    let slots = cluster.nodes[leader].sql("SELECT count(*) FROM pg_replication_slots WHERE active").unwrap();
    assert_eq!(slots, "2");
    assert_eq!(cluster.writable(), [leader]);
}

#[apply(system_test)]
fn users_and_script_of_a_new_cluster() {
    let mut cluster = Cluster::new("users");
    cluster.uses_template = false;
    let marker = cluster.dir.join("post_bootstrap.txt");
    let script = cluster.dir.join("post_bootstrap.sh");
    let text =
        format!("#!/bin/sh\necho \"$1\" > {}\npsql -w -d \"$1\" -c 'CREATE TABLE from_script ()'\n", marker.display());
    std::fs::write(&script, text).unwrap();
    std::process::Command::new("chmod").arg("755").arg(&script).status().unwrap();
    let users = json!({"admin": {"password": "admin"}});
    cluster.add(NodeOptions::new(0).with(json!({"bootstrap": {"post_bootstrap": script, "users": users}})));
    cluster.wait_leader(40);
    let node = &cluster.nodes[0];
    assert_eq!(node.sql("SELECT count(*) FROM from_script"), Ok("0".to_owned()));
    assert!(std::fs::read_to_string(marker).unwrap().contains(&node.pg_port.to_string()));
    assert!(node.log().contains("ERROR: User creation is not be supported starting from v4.0.0."), "{}", node.log());
    let roles = node.sql("SELECT string_agg(rolname || ':' || rolsuper || ':' || rolreplication, ' ' ORDER BY rolname) FROM pg_roles WHERE rolname !~ '^pg_'");
    assert_eq!(roles, Ok("postgres:true:true replicator:false:true rewinder:false:false".to_owned()));
}

#[apply(system_test)]
fn a_failed_bootstrap_cleans_up_and_gives_the_key_back() {
    let mut cluster = Cluster::new("failed");
    cluster.uses_template = false;
    let script = "sh -c 'echo wrong password=abc >&2; exit 1'";
    cluster
        .add(NodeOptions::new(0).with(json!({"bootstrap": {"post_bootstrap": script}, "log": {"level": "WARNING"}})));
    let mut code = None;
    super::harness::wait_for("the agent to give up", 60, || {
        code = cluster.nodes[0].agent.ended();
        code.is_some()
    });
    assert_eq!(code, Some(1), "{}", cluster.logs());
    assert!(cluster.nodes[0].log().contains("sh: wrong password=********"), "{}", cluster.logs());
    assert_eq!(cluster.key("initialize").unwrap_or_default(), "", "{}", cluster.logs());
    assert!(!cluster.nodes[0].data_dir.join("PG_VERSION").exists());
    let aside = cluster.nodes[0].data_dir.with_file_name("postgres-0.failed");
    assert!(aside.join("PG_VERSION").exists(), "the data directory was moved aside");

    // Another member can now bootstrap.
    cluster.add(NodeOptions::new(1));
    assert_eq!(cluster.wait_leader(40), 1);
}

#[apply(system_test)]
fn a_member_waits_while_there_is_no_member_to_copy() {
    let mut cluster = Cluster::new("waiting");
    cluster.uses_template = false;
    // A `nofailover` member must not bootstrap.
    cluster.add(NodeOptions::new(0).with(json!({"tags": {"nofailover": true}})));
    cluster.wait("the member to say that it waits", 20, || {
        cluster.nodes[0].log().contains("waiting for leader to bootstrap")
    });
    assert!(!cluster.nodes[0].data_dir.join("PG_VERSION").exists());
    cluster.add(NodeOptions::new(1));
    assert_eq!(cluster.wait_leader(40), 1);
    cluster.wait_streaming(1, 60);
}

#[apply(system_test)]
fn a_clonefrom_member_is_copied_and_replicatefrom_cascades() {
    let mut cluster = Cluster::new("cascade");
    cluster.uses_template = false;
    cluster.add(NodeOptions::new(0));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1).with(json!({"tags": {"clonefrom": true}})));
    cluster.wait_streaming(1, 60);
    cluster.wait("the source to be seen as running", 15, || {
        cluster.key("members/postgres-1").unwrap_or_default().contains(r#""state":"running""#)
    });
    cluster.add(NodeOptions::new(2).with(json!({"tags": {"replicatefrom": "postgres-1"}})));
    cluster.wait("the third to stream from the second", 60, || {
        let sql = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'";
        cluster.nodes[1].sql(sql).is_ok_and(|r| r == "postgres-2")
    });
    cluster.wait("the log to name the source", 10, || {
        cluster.nodes[2].log().contains("bootstrapped from replica 'postgres-1'")
    });
}

#[apply(system_test)]
fn the_configuration_can_be_changed_as_soon_as_the_primary_runs() {
    let mut cluster = Cluster::new("early");
    cluster.uses_template = false;
    let (begun, sent) = (cluster.dir.join("begun"), cluster.dir.join("sent"));
    let script =
        format!("sh -c 'touch {}; until test -e {}; do sleep 0.1; done; sleep 0.5'", begun.display(), sent.display());
    cluster.add(NodeOptions::new(0).with(json!({"bootstrap": {"post_bootstrap": script}})));
    cluster.wait("the script", 90, || begun.exists());
    let node = &cluster.nodes[0];
    std::fs::write(sent, "").unwrap();
    let reply = node.send("PATCH", "/config", &json!({"postgresql": {"parameters": {"work_mem": "7MB"}}}));
    assert_eq!(reply.code, 200, "{}", cluster.logs());
    assert_eq!(reply.json()["ttl"], 20);
    cluster.wait("the setting", 30, || node.sql("SHOW work_mem").as_deref() == Ok("7MB"));
}
