//! The session port.

pub(super) mod client;
mod drivers;
mod logins;
mod random;
pub(super) mod stage;
mod state;

use crate::cluster::harness::{Cluster, NodeOptions};
use crate::cluster::operations::succeeds;
use crate::common::process;
use serde_json::json;
use stage::Stage;

#[apply(system_test)]
fn sessions_continue_with_their_state_or_are_closed() {
    let stage = Stage::new("sessions", 2);
    state::state_moves_or_closes(&stage);
    state::sessions_share_the_reading_of_functions(&stage);
    state::traffic_continues(&stage);
    random::results_are_equal(&stage, 16, 1);

    let [mut open, mut idle, mut listener] = [(); 3].map(|()| stage.session());
    stage.reload(&json!({"proxy": {"hold_timeout": 2, "move_listeners": null}}));
    listener.must("LISTEN news");
    open.must("BEGIN; INSERT INTO log (note) VALUES ('open')");
    stage.assert_forecast(&["2 of 3 sessions would be closed", "proxy.move_listeners", "outlasts proxy.hold_timeout"]);
    stage.move_sessions();
    open.assert_closed();
    listener.assert_closed();
    assert_eq!(idle.must("SELECT count(*) FROM log WHERE note = 'open'"), "0");
    stage.wait_metric("proxy_sessions_closed_total", "transaction", 1);

    super::reload(&stage.cluster.nodes[stage.leader()], &json!({"proxy": {"session_listen": null}}));
    let advises = || stage.cluster.ctl(&["switchover", "--dry-run"]).1.contains("turn the port on for");
    stage.cluster.wait("the forecast for a leader without the port", 30, advises);
}

#[apply(system_test)]
#[needs(Full)]
fn random_sessions_give_equal_results_through_restarts() {
    random::results_are_equal(&Stage::new("session-random", 1), 80, 5);
}

#[apply(system_test)]
#[needs(Full)]
fn a_crash_closes_sessions_even_while_they_are_held() {
    crash_during_a_hold("session-crash", |_, backend| backend);
}

#[apply(system_test)]
fn a_killed_postmaster_closes_sessions_even_while_they_are_held() {
    crash_during_a_hold("session-kill", |stage, _| stage.cluster.nodes[0].postmaster().unwrap());
}

fn crash_during_a_hold(name: &str, victim: fn(&Stage, u32) -> u32) {
    let stage = Stage::new(name, 1);
    let [mut open, mut held] = [stage.session(), stage.session()];
    let backend = open.must("BEGIN; SELECT pg_backend_pid()").parse().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| stage.cluster.ctl(&["restart", "batman", "--force"]));
        stage.wait_held(1);
        held.send(&client::query("INSERT INTO log (note) VALUES ('held')"));
        process::kill("KILL", victim(&stage, backend));
        assert_eq!([open.responses(), held.responses()], ["57P01 end"; 2]);
    });
    assert_eq!(stage.session().must("SELECT count(*) FROM log"), "0");
}

#[apply(system_test)]
#[needs(Full)]
fn a_stop_that_does_not_come_releases_the_sessions() {
    let stage = Stage::new("session-release", 2);
    stage.move_sessions();
    stage.reload(&json!({"proxy": {"hold_timeout": 3, "wait_timeout": 10}}));
    let [mut kept, mut ended] = [stage.session(), stage.session()];
    let [pid, other] = [&mut kept, &mut ended].map(|client| client.must("SELECT pg_backend_pid()"));
    let (mut direct, leader) = (client::Client::new(stage.direct_port(), "boss", "postgres"), &stage.cluster.nodes[1]);
    // A response of the leader would end the hold at once.
    leader.agent.signal("STOP");
    assert_eq!(stage.cluster.nodes[0].send("POST", "/pgbouncer", &json!({"leader": leader.name})).code, 200);
    stage.wait_held(2);
    direct.must(&format!("SELECT pg_terminate_backend({other})"));
    leader.agent.signal("CONT");
    assert_eq!(kept.must("SELECT pg_backend_pid()"), pid);
    ended.assert_closed();
}

#[apply(system_test)]
#[needs(Full)]
fn a_retired_proxy_moves_and_cancels_and_a_frozen_one_stops_no_switchover() {
    let mut stage = Stage::new("session-retired", 2);
    let mut session = stage.session();
    session.must("SET ROLE reader");
    let (upgraded, node) = (stage.cluster.dir.join("bin/upgraded"), &mut stage.cluster.nodes[0]);
    std::fs::copy(&node.program, &upgraded).unwrap();
    node.program = upgraded;
    node.stop();
    assert_eq!(session.must("SELECT current_user"), "reader");
    node.start();
    stage.cluster.wait("the successor", 40, || stage.cluster.nodes[0].log().contains("exits with its last session"));
    state::cancel_a_running_query(&stage, &mut session);
    stage.move_sessions();
    assert_eq!(session.must("SELECT current_user"), "reader");

    stage.reload(&json!({"proxy": {"hold_timeout": 1}}));
    super::proxy::proxies(&stage.cluster).into_iter().for_each(|pid| process::kill("STOP", pid));
    stage.move_sessions();
    assert!(stage.cluster.nodes[0].log().contains("not held within proxy.hold_timeout"));
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn a_restore_closes_sessions() {
    let (mut cluster, port) = (Cluster::new("session-restore"), process::free_ports(1)[0]);
    let backup = json!({"repo": cluster.dir.join("repository"), "encrypt": false});
    cluster.add(
        NodeOptions::new(0).with(stage::member(&cluster, port)).with(json!({"bootstrap": {"dcs": {"backup": backup}}})),
    );
    let stage = Stage::on(cluster, port);
    stage.cluster.wait("a backup", 90, || stage.cluster.nodes[0].get("/backup").json()["last_backup"].is_object());
    let (mut session, target) = (stage.session(), stage.sql("SELECT clock_timestamp() FROM pg_sleep(2)"));
    session.must("INSERT INTO log DEFAULT VALUES");
    succeeds(&stage.cluster, &["restore", "--to", &target, "--force"]);
    session.assert_closed();
    stage.wait_metric("proxy_sessions_closed_total", "restore", 1);
}
