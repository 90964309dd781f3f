//! The record of each change of leader and each outage, compared with what writing clients have seen.

mod receiver;
mod restores;
mod slow_starts;
mod successors;
mod webhook;

use super::harness::{Cluster, NodeOptions};
use crate::common::process::kill;
use crate::common::writers::{WriterOptions, Writers, missing};
use jiff::Timestamp;
use receiver::Receiver;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::Duration;

fn start(test: &str, count: usize, config: &Value) -> Cluster {
    let mut cluster = Cluster::new(test);
    for number in 0..count {
        cluster.add(NodeOptions::new(number).with(config.clone()));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(count - 1, 60);
    cluster.wait_running();
    cluster
}

fn listed(cluster: &Cluster) -> Vec<Value> {
    serde_json::from_str(&cluster.ctl(&["incidents", "-f", "json"]).1).unwrap_or_default()
}

/// Waits until there are `count` incidents and the last one meets the condition.
fn wait_incident(cluster: &Cluster, count: usize, condition: impl Fn(&Value) -> bool) -> Value {
    let mut all = Vec::new();
    cluster.wait("the incident", 40, || {
        all = listed(cluster);
        all.len() >= count && all.last().is_some_and(|last| !last["ended_at"].is_null() && condition(last))
    });
    assert_eq!(all.len(), count, "{}", json!(all));
    all.pop().unwrap()
}

fn is_complete(incident: &Value) -> bool {
    !incident["redundant_at"].is_null() && !incident["wal_lost"]["max_bytes"].is_null()
}

#[track_caller]
fn check_downtime(incident: &Value) {
    assert!(incident["downtime_seconds"].as_f64().unwrap() > 0.0, "{incident}");
}

fn resumed_at(incident: &Value) -> Timestamp {
    incident["writes_resumed_at"].as_str().unwrap().parse().unwrap()
}

/// Checks the cause, the leaders, the downtime, and that "none" means none.
#[track_caller]
fn check(cluster: &Cluster, writers: &Writers, incident: &Value, cause: &str, old: usize) {
    let new = cluster.wait_leader(40);
    wait_commits(cluster, writers);
    let names = [old, new].map(|node| cluster.nodes[node].name.as_str());
    let found = json!([incident["cause"], incident["old_leader"], incident["new_leader"]]);
    assert_eq!(found, json!([cause, names[0], names[1]]), "{incident}\n{}", cluster.logs());
    check_downtime(incident);
    assert!(incident["wal_lost"]["text"] != "none" || lost_rows(cluster, writers) == 0, "{incident}");
}

/// Inserts into the table `t` on every member.
fn start_writers(cluster: &Cluster) -> Writers {
    cluster.nodes[cluster.leader().unwrap()].sql("CREATE TABLE t (n bigint)").unwrap();
    let mut options = WriterOptions::new("t", Duration::from_millis(25));
    options.session.connect_timeout = Duration::from_secs(5);
    options.session.query_timeout = Duration::from_secs(5);
    Writers::start(cluster.nodes.iter().map(|node| node.pg_port), options)
}

fn wait_commits(cluster: &Cluster, writers: &Writers) {
    let before = writers.committed().len();
    cluster.wait("commits", 60, || writers.committed().len() > before + 20);
}

fn lost_rows(cluster: &Cluster, writers: &Writers) -> usize {
    let committed = writers.committed();
    let rows = cluster.nodes[cluster.wait_leader(40)].sql("SELECT n FROM t").unwrap();
    missing(&committed, &rows).len()
}

/// Kills the agent, its guard and the server at once, so that nothing releases the leader lock.
fn lose_host(cluster: &mut Cluster, node: usize) {
    let server = patroni::sys::server_processes(&cluster.nodes[node].data_dir, "postgres", None);
    let mut pids = super::guard::guards(cluster, node);
    pids.push(cluster.nodes[node].agent.pid());
    pids.extend(server.iter().map(|process| u32::try_from(process.pid).unwrap()));
    for signal in ["STOP", "KILL"] {
        pids.iter().for_each(|pid| kill(signal, *pid));
    }
    cluster.nodes[node].kill_agent();
}

#[apply(system_test)]
fn a_switchover_a_crash_and_a_dcs_outage_are_recorded_and_posted_once() {
    let receiver = Receiver::start();
    let mut cluster = start("incidents", 3, &json!({"webhook": {"url": receiver.url}}));
    assert_eq!(cluster.ctl(&["incidents"]), (0, "No incident is recorded.\n".to_owned()));
    let writers = start_writers(&cluster);

    wait_commits(&cluster, &writers);
    cluster.switch_over(0, 1);
    let incident = wait_incident(&cluster, 1, |it| is_complete(it) && it["requested_by"] == "127.0.0.1");
    check(&cluster, &writers, &incident, "switchover", 0);
    assert_eq!((&incident["planned"], &incident["wal_lost"]["text"]), (&json!(true), &json!("none")));
    assert!(incident["others"].to_string().contains("postgres-2"), "{incident}");
    assert!(cluster.nodes[0].log().contains("POST /switchover requested by 127.0.0.1"));

    cluster.wait_streaming(2, 60);
    cluster.wait("the report", 20, || receiver.received("incident").len() == 1);
    wait_commits(&cluster, &writers);
    cluster.nodes[1].kill_postmaster();
    let incident = wait_incident(&cluster, 2, is_complete);
    check(&cluster, &writers, &incident, "crash", 1);
    assert_eq!((&incident["planned"], &incident["wal_lost"]["text"]), (&json!(false), &json!("none")));

    cluster.wait_streaming(2, 60);
    cluster.wait("the report", 20, || receiver.received("incident").len() == 2);
    wait_commits(&cluster, &writers);
    let old = cluster.wait_leader(40);
    cluster.freeze_store();
    cluster.wait("the demotion", 30, || cluster.writable().is_empty());
    cluster.thaw_store();
    let incident = wait_incident(&cluster, 3, |it| !it["redundant_at"].is_null());
    check(&cluster, &writers, &incident, "dcs_unreachable", old);
    drop(writers);

    let metrics = cluster.nodes[1].get("/metrics").body;
    let counts = |line: &str| line.starts_with("patroni_failovers_total{") && line.contains("\"switchover\"");
    assert!(metrics.lines().any(|line| counts(line) && line.ends_with(" 1")), "{metrics}");
    cluster.wait("the report", 20, || receiver.received("incident").len() == 3);
    let (code, table) = cluster.ctl(&["incidents"]);
    assert!(code == 0 && table.contains("could not reach the DCS") && table.contains("| switchover "), "{table}");
    eprint!("{table}");

    // A single member has the complete record in its file.
    let (before, leader) = (listed(&cluster), cluster.wait_leader(40));
    let standby = (leader + 1) % 3;
    cluster.wait("the exchange", 20, || cluster.nodes[standby].get("/incidents").json()["incidents"] == json!(before));
    cluster.pause();
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), 0));
    cluster.nodes[standby].start();
    cluster.wait("the record", 40, || cluster.nodes[standby].get("/incidents").json()["incidents"] == json!(before));
    let causes: Vec<Value> = receiver.received("incident").iter().map(|it| it["cause"].clone()).collect();
    assert_eq!(causes, ["switchover", "crash", "dcs_unreachable"]);
    assert_eq!(json!(receiver.field("incident", "preceding")), json!([[], [], []]));
    assert_eq!(receiver.field("incident", "id").iter().filter_map(Value::as_str).collect::<HashSet<_>>().len(), 3);
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("token=secret")));
}

#[apply(system_test)]
fn a_lost_host_is_recorded_with_the_bounds_of_its_lost_wal() {
    let receiver = Receiver::start();
    let config = json!({"webhook": {"url": receiver.url}});
    let mut cluster = start("incidents-loss", 2, &config);
    let writers = start_writers(&cluster);

    wait_commits(&cluster, &writers);
    lose_host(&mut cluster, 0);
    let incident = wait_incident(&cluster, 1, |_| true);
    assert_eq!((&incident["wal_lost"]["text"], &incident["redundant_at"]), (&json!("unknown"), &Value::Null));
    cluster.nodes[0].start();
    let incident = wait_incident(&cluster, 1, is_complete);
    check(&cluster, &writers, &incident, "leader_lost", 0);

    // The standby receives nothing of the last commits.
    cluster.wait_streaming(1, 60);
    let primary = &cluster.nodes[1];
    kill("STOP", primary.sql("SELECT pid FROM pg_stat_replication").unwrap().parse().unwrap());
    let position = || primary.sql("SELECT pg_current_wal_flush_lsn() - '0/0'").unwrap().parse::<u64>().unwrap();
    let stalled_at = position();
    primary.sql("CREATE TABLE lost AS SELECT generate_series(1, 3000)").unwrap();
    let missing = position() - stalled_at;
    for _ in 0..3 {
        wait_commits(&cluster, &writers);
    }
    wait_commits(&cluster, &writers);
    lose_host(&mut cluster, 1);
    let incident = wait_incident(&cluster, 2, |_| true);
    assert_eq!(incident["wal_lost"]["max_bytes"], Value::Null, "{incident}");
    cluster.nodes[1].start();
    let incident = wait_incident(&cluster, 2, is_complete);
    check(&cluster, &writers, &incident, "leader_lost", 1);
    let loss = &incident["wal_lost"];
    // The clients have added a few rows.
    assert!((missing..missing + 500_000).contains(&loss["max_bytes"].as_u64().unwrap()), "{missing}: {loss}");
    assert!(loss["text"].as_str().unwrap().starts_with("up to ") && lost_rows(&cluster, &writers) > 0, "{loss}");
    drop(writers);

    // Commits are blocked without a standby in strict mode.
    let change = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &change).code, 200);
    cluster.nodes[1].stop();
    cluster.wait("a critical finding", 40, || !receiver.received("finding").is_empty());
    let findings = receiver.received("finding");
    assert!(findings.iter().all(|finding| finding["grade"] == "critical"), "{findings:?}");
}

#[apply(system_test)]
#[needs(Full)]
fn commits_blocked_twice_between_two_cycles_of_a_quorum_are_two_incidents() {
    let dcs = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true, "ttl": 40, "loop_wait": 15});
    let cluster = start("incidents-quorum", 2, &json!({"bootstrap": {"dcs": dcs}}));
    cluster.wait("the quorum", 60, || cluster.nodes[1].get("/quorum").code == 200);
    let sender: u32 = cluster.nodes[0].sql("SELECT pid FROM pg_stat_replication").unwrap().parse().unwrap();
    let writers = start_writers(&cluster);
    for _ in 0..2 {
        wait_commits(&cluster, &writers);
        kill("STOP", sender);
        std::thread::sleep(std::time::Duration::from_secs(3));
        kill("CONT", sender);
        wait_commits(&cluster, &writers);
        // The monitor has to see the end of one wait before the next begins.
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    wait_incident(&cluster, 2, |_| true);
    for incident in &listed(&cluster) {
        assert_eq!(incident["cause"], "commits_blocked");
        check_downtime(incident);
    }
}

#[apply(system_test)]
#[needs(Full)]
fn outages_of_a_running_primary_are_recorded() {
    let receiver = Receiver::start();
    let dcs = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    let config = json!({"webhook": {"url": receiver.url}, "bootstrap": {"dcs": dcs}});
    let mut cluster = start("incidents-outage", 2, &config);
    let pid = |cluster: &Cluster, query| cluster.nodes[0].sql(query).unwrap().parse::<u32>().unwrap();
    cluster.wait("the synchronous standby", 30, || cluster.nodes[1].get("/sync").code == 200);
    let writers = start_writers(&cluster);
    let check = |cluster: &Cluster, count, cause| {
        let incident = wait_incident(cluster, count, |_| true);
        wait_commits(cluster, &writers);
        assert_eq!(json!([incident["cause"], incident["new_leader"]]), json!([cause, "postgres-0"]));
        check_downtime(&incident);
    };
    let is_ongoing = |cluster: &Cluster| listed(cluster).last().is_some_and(|last| last["ended_at"].is_null());

    wait_commits(&cluster, &writers);
    let sender = pid(&cluster, "SELECT pid FROM pg_stat_replication");
    kill("STOP", sender);
    cluster.wait("the outage", 20, || is_ongoing(&cluster));
    kill("CONT", sender);
    check(&cluster, 1, "commits_blocked");

    wait_commits(&cluster, &writers);
    lose_host(&mut cluster, 1);
    cluster.wait("the outage", 20, || is_ongoing(&cluster));
    cluster.nodes[1].start();
    check(&cluster, 2, "commits_blocked");

    // Commits resume when the standby has connected again.
    wait_commits(&cluster, &writers);
    kill("KILL", pid(&cluster, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'"));
    check(&cluster, 3, "backend_crash");
    assert_eq!(lost_rows(&cluster, &writers), 0);
    cluster.wait("the reports", 20, || receiver.received("incident").len() == 3);
}
