//! Which member posts, and how often.

use super::clients::Receiver;
use super::{start, wait_incident};
use crate::cluster::harness::{Cluster, NodeOptions};
use serde_json::json;

#[apply(system_test)]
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
fn a_sender_that_is_killed_before_it_learns_of_the_acceptance_repeats_the_same_id() {
    let receiver = Receiver::start();
    receiver.set_silent(true);
    let mut cluster = start("incidents-repeat", 2, &json!({"webhook": {"url": receiver.url}}));
    cluster.switch_over(0, 1);
    cluster.wait("the acceptance", 40, || !receiver.received("incident").is_empty());
    cluster.pause();
    cluster.nodes[1].kill_agent();
    let before = receiver.field("incident", "id");
    receiver.set_silent(false);
    cluster.nodes[1].start();
    cluster.wait("the post", 40, || cluster.nodes[0].get("/incidents").body.contains("\"posted\""));
    assert_eq!(receiver.field("incident", "id"), vec![before[0].clone(); before.len() + 1]);
}

#[apply(system_test)]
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
#[needs(Etcd, Python)]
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
#[needs(Etcd, Python)]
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
