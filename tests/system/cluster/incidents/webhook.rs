//! Which member posts, and how often.

use super::receiver::Receiver;
use super::{start, wait_incident};
use crate::cluster::harness::http::request_with_headers;
use crate::cluster::harness::{Cluster, NodeOptions};
use crate::common::process::{Program, free_ports, run};
use serde_json::json;
use std::process::Command;

#[apply(system_test)]
#[needs(Full)]
fn a_restarted_sender_continues_a_post_until_it_is_accepted() {
    let receiver = Receiver::start();
    receiver.set_down(true);
    let mut cluster = start("incidents-retry", 2, &json!({"webhook": {"url": receiver.url}}));
    cluster.switch_over(0, 1);
    cluster.wait("an attempt", 40, || receiver.refused_id("incident").is_some());
    cluster.pause();
    assert_eq!(cluster.nodes[1].stop(), 0);
    receiver.set_down(false);
    cluster.nodes[1].start();
    cluster.wait("the post", 40, || cluster.nodes[0].get("/incidents").body.contains("\"posted\""));
    let metrics = cluster.nodes[1].get("/metrics").body;
    let is_zero = |line: &str| line.contains("cause=\"switchover\"") && line.ends_with(" 0");
    assert!(metrics.lines().any(is_zero), "{metrics}");

    assert_eq!(cluster.nodes[1].stop(), 0);
    cluster.nodes[1].start();
    cluster.wait_cycles(1, 4);
    assert_eq!(receiver.field("incident", "id"), [receiver.refused_id("incident").unwrap()]);
}

#[apply(system_test)]
#[needs(Full)]
fn a_sender_that_is_killed_before_it_learns_of_the_acceptance_repeats_the_same_id() {
    let receiver = Receiver::start();
    receiver.set_unresponsive(true);
    let mut cluster = start("incidents-repeat", 2, &json!({"webhook": {"url": receiver.url}}));
    cluster.switch_over(0, 1);
    cluster.wait("the acceptance", 40, || !receiver.received("incident").is_empty());
    cluster.pause();
    cluster.nodes[1].kill_agent();
    let before = receiver.field("incident", "id");
    receiver.set_unresponsive(false);
    cluster.nodes[1].start();
    cluster.wait("the post", 40, || cluster.nodes[0].get("/incidents").body.contains("\"posted\""));
    assert_eq!(receiver.field("incident", "id"), vec![before[0].clone(); before.len() + 1]);
}

#[apply(system_test)]
#[needs(Full)]
fn a_new_leader_does_not_post_a_finding_again() {
    let receiver = Receiver::start();
    let config = json!({"webhook": {"url": receiver.url}, "postgresql": {"parameters": {"full_page_writes": "off"}}});
    let cluster = start("incidents-findings", 2, &config);
    let posts = || receiver.received("finding").iter().filter(|it| it["check"] == "settings").count();
    cluster.wait("fsync and full_page_writes of each member", 40, || posts() == 4);
    cluster.switch_over(0, 1);
    // The checks run every 6 s.
    std::thread::sleep(std::time::Duration::from_secs(19));
    assert_eq!(posts(), 4, "{:?}", receiver.received("finding"));
}

#[apply(system_test)]
fn alertmanager_gets_a_test_an_incident_a_finding_and_its_end() {
    // The login is a:b.
    const LOGIN: &str = "Basic YTpi";
    let port = free_ports(1)[0];
    let url = format!("http://127.0.0.1:{port}/api/v2/alerts");
    let webhook = json!({"url": url, "format": "alertmanager", "headers": {"Authorization": LOGIN}});
    let config = json!({"webhook": webhook, "postgresql": {"parameters": {"full_page_writes": "off"}}});
    let cluster = start("incidents-alertmanager", 1, &config);
    let (node, dir) = (&cluster.nodes[0], &cluster.dir);
    std::fs::write(dir.join("routes.yml"), "{route: {receiver: none}, receivers: [{name: none}]}").unwrap();
    std::fs::write(
        dir.join("web.yml"),
        "basic_auth_users: {a: $2b$04$abcdefghijklmnopqrstuu12f.Pu8ic0A965BfTwGcW6x7Xin9Xgu}",
    )
    .unwrap();
    let alertmanager = || {
        let mut command = Command::new("prometheus-alertmanager");
        command.args(["--config.file=routes.yml", "--web.config.file=web.yml", "--storage.path=alerts"]);
        command.args(["--cluster.listen-address=", &format!("--web.listen-address=127.0.0.1:{port}")]).current_dir(dir);
        Program::start(command, &dir.join("alertmanager.log"))
    };
    let has = |text: &str| {
        let (address, login) = (([127, 0, 0, 1], port).into(), format!("Authorization: {LOGIN}\r\n"));
        let reply =
            request_with_headers(address, "GET", "/api/v2/alerts", &login, None, std::time::Duration::from_secs(10));
        reply.map(|reply| reply.body.contains(text))
    };
    let first = alertmanager();
    cluster.wait("the finding", 60, || has("full_page_writes is off") == Some(true));
    drop(first);
    let _second = alertmanager();
    cluster.wait("its repetition", 60, || has("full_page_writes is off") == Some(true));
    for (format, code, text) in [("json", 1, "status 400"), ("x", 1, "expected json"), ("alertmanager", 0, "accepted")]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_patroni"));
        command.arg("test-webhook").arg(&node.config_file).env("PATRONI_WEBHOOK_FORMAT", format);
        let result = run(command);
        assert!(result.0 == code && result.1.contains(text), "{result:?}");
    }
    assert_eq!(has("PatroniTest"), Some(true));
    node.sql("ALTER SYSTEM SET full_page_writes = on").unwrap();
    assert_eq!(node.send("POST", "/restart", &json!({})).body, "restarted successfully");
    cluster.wait("the incident", 60, || has("PatroniIncident") == Some(true));
    cluster.wait("the end of the finding", 60, || has("full_page_writes is off") == Some(false));
}

#[apply(system_test)]
#[needs(Full, Etcd)]
fn a_running_and_a_starting_standby_post_an_outage_and_its_end() {
    let receiver = Receiver::start();
    let mut cluster = start("incidents-isolation", 3, &json!({"webhook": {"url": receiver.url}}));
    assert_eq!(cluster.nodes[2].stop(), 0);
    cluster.freeze_store();
    cluster.nodes[2].start();
    let count = |kind: &str| {
        receiver.received(kind).iter().filter(|it| it["text"].to_string().contains("nor a primary")).count()
    };
    cluster.wait("a post of each member", 180, || count("finding") == 3);
    cluster.thaw_store();
    cluster.wait("their ends", 90, || count("resolved") == 3);
    assert_eq!(count("finding"), 3);
}

/// Two agents, and Python Patroni as the third member.
fn with_python(test: &str, receiver: &Receiver) -> Cluster {
    let bin = crate::common::installed::python_bin();
    let mut cluster = start(test, 2, &json!({"webhook": {"url": receiver.url}}));
    cluster.add(NodeOptions { program: Some(bin.join("patroni")), ..NodeOptions::new(2) });
    cluster.wait_streaming(2, 60);
    cluster.wait_running();
    cluster
}

#[apply(system_test)]
#[needs(Full, Etcd, Python)]
fn one_agent_posts_for_a_python_leader() {
    let receiver = Receiver::start();
    let cluster = with_python("incidents-deputy", &receiver);
    cluster.switch_over(0, 2);
    cluster.wait("the report", 40, || !receiver.received("incident").is_empty());
    cluster.nodes[1].sql("ALTER SYSTEM SET full_page_writes = off").unwrap();
    cluster.nodes[1].sql("SELECT pg_reload_conf()").unwrap();
    cluster
        .wait("the finding", 40, || receiver.received("finding").iter().any(|it| it["subject"] == "full_page_writes"));
    assert_eq!(receiver.field("incident", "sender"), ["postgres-1"]);
}

#[apply(system_test)]
#[needs(Full, Etcd, Python)]
fn an_agent_that_was_down_posts_for_a_python_leader() {
    let receiver = Receiver::start();
    let mut cluster = with_python("incidents-late", &receiver);
    for node in [1, 0] {
        assert_eq!(cluster.nodes[node].stop(), 0);
    }
    cluster.wait("the promotion", 40, || cluster.key("history").is_some_and(|it| it.contains("postgres-2")));
    for node in [1, 0] {
        cluster.nodes[node].start();
    }
    wait_incident(&cluster, 1, |it| it["new_leader"] == "postgres-2");
    cluster.wait("the report", 60, || !receiver.received("incident").is_empty());
    cluster.wait_cycles(0, 2);
    assert_eq!(receiver.field("incident", "sender"), ["postgres-1"]);
}
