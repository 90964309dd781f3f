//! Servers and clients that are alive but make no progress.

use super::harness::{Cluster, Node, NodeOptions, as_postgres, kill, pg_bin};
use super::votes::quorum_cluster;
use crate::common::process::Program;
use serde_json::json;
use std::process::Command;

/// Starts a client program of PostgreSQL on a member.
fn client(cluster: &Cluster, node: &Node, program: &str, arguments: &[&str]) -> Program {
    let mut command = as_postgres(pg_bin().join(program).to_str().unwrap());
    command.args(["-U", "postgres", "-d", "postgres", "-p", &node.pg_port.to_string(), "-h"]).arg(&cluster.dir);
    command.args(arguments);
    Program::start(command, &cluster.dir.join(format!("{program}.out")))
}

fn pid(node: &Node, query: &str) -> u32 {
    node.sql(query).unwrap().parse().unwrap()
}

#[apply(system_test)]
fn a_stalled_synchronous_standby_and_a_stalled_wal_disk_are_left_behind() {
    let cluster = Cluster::with_members("stalls", 3);
    let old = cluster.leader().unwrap();
    let primary = &cluster.nodes[old];
    primary.sql("CREATE TABLE t (x int)").unwrap();
    let config = json!({"synchronous_mode": true, "postgresql": {"parameters": {"wal_sender_timeout": 0}}});
    assert_eq!(primary.send("PATCH", "/config", &config).code, 200);
    let synchronous = || cluster.nodes.iter().position(|node| node.get("/sync").code == 200);
    cluster.wait("a synchronous standby", 30, || synchronous().is_some());
    let first = synchronous().unwrap();
    let second = 3 - old - first;

    let receiver = pid(&cluster.nodes[first], "SELECT pid FROM pg_stat_wal_receiver");
    kill("STOP", receiver);
    // A commit that `statement_timeout` has to end returns a warning.
    assert_eq!(primary.sql("INSERT INTO t VALUES (1)").as_deref(), Ok(""), "{}", cluster.logs());
    cluster.wait("the other standby in the key", 20, || synchronous() == Some(second));
    kill("CONT", receiver);

    // The WAL writer hangs in its next write, and every commit queues up behind it.
    let writer = pid(primary, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
    let mut strace = Command::new("strace");
    strace.args(["-e", "trace=pwrite64", "-e", "inject=pwrite64:delay_enter=300000000", "-p", &writer.to_string()]);
    let _strace = Program::start(strace, &cluster.dir.join("strace.out"));
    cluster.wait("the hanging write", 30, || {
        primary.sql("SET synchronous_commit = off; INSERT INTO t VALUES (2)").unwrap();
        let event = primary.sql(&format!("SELECT lower(wait_event) FROM pg_stat_activity WHERE pid = {writer}"));
        event.as_deref() == Ok("walwrite")
    });
    let new = cluster.wait_other_leader(old, 90);
    assert!(primary.log().contains("demoting self because PostgreSQL flushes no WAL"), "{}", cluster.logs());
    assert_eq!(cluster.nodes[new].sql("SELECT count(*) FROM t WHERE x = 1").as_deref(), Ok("1"));
}

#[apply(system_test)]
fn neither_a_logical_client_nor_a_long_query_holds_up_a_switchover() {
    let mut cluster = Cluster::new("blockers");
    let parameters = json!({
        "wal_level": "logical", "wal_sender_timeout": 0, "max_standby_streaming_delay": -1, "max_standby_archive_delay": -1,
    });
    let dcs = json!({"ignore_slots": [{"name": "cdc"}], "primary_stop_client_timeout": 30, "postgresql": {"parameters": parameters}});
    for number in 0..2 {
        cluster.add(NodeOptions::new(number).with(json!({"bootstrap": {"dcs": dcs}})));
        cluster.wait_leader(60);
    }
    cluster.wait_streaming(1, 60);
    let (primary, standby) = (&cluster.nodes[0], &cluster.nodes[1]);
    primary.sql("CREATE TABLE locked (x int); CREATE TABLE vacuumed AS SELECT generate_series(1, 1000) x").unwrap();
    cluster.wait("the tables", 20, || standby.sql("TABLE locked").is_ok());

    primary.sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')").unwrap();
    let reader = client(&cluster, primary, "pg_recvlogical", &["-S", "cdc", "--start", "-f", "-"]);
    let streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    cluster.wait("the logical client", 20, || primary.sql(streams).as_deref() == Ok("2"));
    reader.signal("STOP");

    // Replay first waits for the lock of one query, and then for the snapshot of the other.
    let queries = ["BEGIN; TABLE locked; SELECT pg_sleep(600)", "SELECT pg_sleep(600) FROM vacuumed"];
    let _queries = queries.map(|query| client(&cluster, standby, "psql", &["-Xc", query]));
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    cluster.wait("the queries", 20, || standby.sql(sleeping).as_deref() == Ok("2"));
    for statement in ["TRUNCATE locked", "DELETE FROM vacuumed", "VACUUM vacuumed"] {
        primary.sql(statement).unwrap();
    }

    primary.send("POST", "/switchover", &json!({"leader": primary.name, "candidate": standby.name}));
    // The slot does not survive, so its client gets 30 s.
    cluster.wait("writes on the new primary", 60, || standby.sql("INSERT INTO locked VALUES (1)").is_ok());
    assert!(primary.log().contains("Disconnected the client of logical slot cdc"), "{}", cluster.logs());
    assert!(standby.log().matches("it blocked WAL replay").count() >= 2, "{}", cluster.logs());
}

#[apply(system_test)]
fn a_primary_whose_postmaster_hangs_ends_its_sessions_and_fails_over() {
    let cluster = Cluster::with_members("hung-postmaster", 2);
    let primary = &cluster.nodes[0];
    let backend = pid(primary, "SELECT pg_backend_pid()");
    kill("STOP", primary.postmaster().unwrap());
    let waited = || primary.get("/doctor").json()["service"]["connection_wait_seconds"].as_u64();
    cluster.wait("the report of blocked logins", 60, || waited() > Some(0));
    cluster.wait("the promotion", 90, || cluster.nodes[1].is_writable());
    assert!(primary.log().contains("has accepted no new connection"), "{}", cluster.logs());
    let command = patroni::sys::command_line(i32::try_from(backend).unwrap());
    assert!(command.is_none_or(|it| !it.starts_with("postgres")), "a session of the former primary is left");
}

/// Freezes the WAL receiver and the agent of `lost`, and fills its socket, when the switchover to member 1 has passed
/// its checks. `next` is the member that must lead afterwards.
fn switch_over_and_lose(test: &str, lost: usize, next: usize, wal_sender_timeout: &str) {
    let cluster = quorum_cluster(test, 3);
    let (primary, other) = (&cluster.nodes[0], &cluster.nodes[next]);
    let config = json!({"postgresql": {"parameters": {"wal_sender_timeout": wal_sender_timeout}}});
    assert_eq!(primary.send("PATCH", "/config", &config).code, 200);
    cluster.wait("the setting", 30, || primary.sql("SHOW wal_sender_timeout").as_deref() == Ok(wal_sender_timeout));
    // The primary serves clients until its checkpoint has ended.
    let checkpointer = pid(primary, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'");
    kill("STOP", checkpointer);
    let request = json!({"leader": primary.name, "candidate": cluster.nodes[1].name});
    std::thread::scope(|scope| {
        let port = primary.api_port;
        scope.spawn(move || super::harness::http::request(port, "POST", "/switchover", Some(&request)));
        cluster.wait("the demotion", 30, || primary.log().contains("Demoting self"));
        kill("STOP", pid(&cluster.nodes[lost], "SELECT pid FROM pg_stat_wal_receiver"));
        cluster.nodes[lost].agent.signal("STOP");
        primary.sql("CREATE TABLE heavy AS SELECT repeat('x', 1000) FROM generate_series(1, 30000)").unwrap();
        kill("CONT", checkpointer);
        cluster.wait("the shutdown", 30, || primary.log().contains("received fast shutdown request"));
        cluster.wait("a new primary", 90, || other.is_writable());
    });
    // Only a sender that no commit depends on is terminated.
    assert_eq!(primary.log().contains("Terminating WAL sender"), next != 0, "{}", cluster.logs());
    assert_eq!(other.sql("SELECT count(*) FROM heavy").as_deref(), Ok("30000"));
}

#[apply(system_test)]
fn a_lost_standby_does_not_hold_up_a_switchover_under_heavy_writes() {
    switch_over_and_lose("third-lost", 2, 1, "0");
}

#[apply(system_test)]
#[needs(Full)]
fn the_primary_leads_again_if_the_candidate_is_lost_under_heavy_writes() {
    switch_over_and_lose("candidate-lost", 1, 0, "25s");
}

#[apply(system_test)]
fn a_switchover_to_a_standby_that_receives_nothing_is_cancelled() {
    let mut cluster = Cluster::new("cancelled");
    let victim = cluster.dir.join("victim");
    let crash = format!("sh -c 'kill -QUIT $(cat {}) && sleep 1'", victim.display());
    cluster.add(NodeOptions::new(0).with(json!({"postgresql": {"before_stop": crash}})));
    cluster.wait_leader(60);
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);
    cluster.wait_running();
    let (primary, standby) = (&cluster.nodes[0], &cluster.nodes[1]);
    let switchover = || cluster.ctl(&["switchover", &cluster.scope, "--candidate", &standby.name, "--force"]).1;
    let receiver = pid(standby, "SELECT pid FROM pg_stat_wal_receiver");
    kill("STOP", receiver);
    primary.sql("CREATE TABLE t AS SELECT 1 AS i").unwrap();
    let output = switchover();
    assert!(output.contains("No candidate had received all WAL"), "{output}\n{}", cluster.logs());
    assert!(!primary.log().contains("received fast shutdown request"), "{}", cluster.logs());
    kill("CONT", receiver);
    primary.sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.wait("both rows", 60, || standby.sql("SELECT count(*) FROM t").as_deref() == Ok("2"));

    // The primary crashes during its stop.
    std::fs::write(victim, primary.postmaster().unwrap().to_string()).unwrap();
    cluster.wait_cycles(0, 2);
    let output = switchover();
    assert!(output.contains("Commits can be lost as in a failover"), "{output}\n{}", cluster.logs());
}
