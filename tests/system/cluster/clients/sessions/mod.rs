//! The session port.

pub(super) mod client;
mod drivers;
pub(super) mod fixture;
mod logins;
mod random;
mod state;

use crate::cluster::harness::{Cluster, NodeOptions};
use crate::cluster::operations::succeeds;
use crate::common::process;
use fixture::Fixture;
use serde_json::json;

#[apply(system_test)]
fn sessions_continue_with_their_state_or_are_closed() {
    let fixture = Fixture::new("sessions", 2);
    state::state_moves_or_closes(&fixture);
    state::sessions_share_the_reading_of_functions(&fixture);
    state::traffic_continues(&fixture);
    random::results_are_equal(&fixture, 16, 1);

    let [mut open, mut idle, mut listener] = [(); 3].map(|()| fixture.session());
    fixture.reload(&json!({"proxy": {"hold_timeout": 2, "move_listeners": null}}));
    let slow = idle.must("SELECT pg_backend_pid()").parse().unwrap();
    process::kill("STOP", slow);
    let (_, text) = fixture.cluster.ctl(&["sessions", "--check"]);
    process::kill("CONT", slow);
    assert!(text.contains("the check ran out of time") && !text.contains("a transaction"), "{text}");
    listener.must("LISTEN news");
    open.must("BEGIN; INSERT INTO log (note) VALUES ('open')");
    fixture.assert_forecast(&[
        "2 of 3 sessions would be closed",
        "proxy.move_listeners",
        "outlasts proxy.hold_timeout",
    ]);
    fixture.move_sessions();
    open.assert_closed();
    listener.assert_closed();
    assert_eq!(idle.must("SELECT count(*) FROM log WHERE note = 'open'"), "0");
    fixture.wait_metric("proxy_sessions_closed_total", "transaction", 1);

    super::reload(&fixture.cluster.nodes[fixture.leader()], &json!({"proxy": {"session_listen": null}}));
    let advises = || fixture.cluster.ctl(&["switchover", "--dry-run"]).1.contains("turn the port on for");
    fixture.cluster.wait("the forecast for a leader without the port", 30, advises);
}

#[apply(system_test)]
#[needs(Full)]
fn random_sessions_give_equal_results_through_restarts() {
    random::results_are_equal(&Fixture::new("session-random", 1), 80, 5);
}

#[apply(system_test)]
#[needs(Full)]
fn a_crash_closes_sessions_even_while_they_are_held() {
    crash_during_a_hold("session-crash", |_, backend| backend);
}

#[apply(system_test)]
fn a_killed_postmaster_closes_sessions_even_while_they_are_held() {
    crash_during_a_hold("session-kill", |fixture, _| fixture.cluster.nodes[0].postmaster().unwrap());
}

fn crash_during_a_hold(name: &str, victim: fn(&Fixture, u32) -> u32) {
    let fixture = Fixture::new(name, 1);
    let [mut open, mut held] = [fixture.session(), fixture.session()];
    let backend = open.must("BEGIN; SELECT pg_backend_pid()").parse().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| fixture.cluster.ctl(&["restart", "batman", "--force"]));
        fixture.wait_held(1);
        held.send(&client::query("INSERT INTO log (note) VALUES ('held')"));
        process::kill("KILL", victim(&fixture, backend));
        assert_eq!([open.responses(), held.responses()], ["57P01 end"; 2]);
    });
    assert_eq!(fixture.session().must("SELECT count(*) FROM log"), "0");
}

#[apply(system_test)]
#[needs(Full)]
fn a_stop_that_does_not_come_releases_the_sessions() {
    let fixture = Fixture::new("session-release", 2);
    fixture.move_sessions();
    fixture.reload(&json!({"proxy": {"hold_timeout": 3, "wait_timeout": 10}}));
    let [mut kept, mut ended] = [fixture.session(), fixture.session()];
    let [pid, other] = [&mut kept, &mut ended].map(|client| client.must("SELECT pg_backend_pid()"));
    let (mut direct, leader) =
        (client::Client::new(fixture.direct_port(), "boss", "postgres"), &fixture.cluster.nodes[1]);
    // A response of the leader would end the hold at once.
    leader.agent.signal("STOP");
    assert_eq!(fixture.cluster.nodes[0].send("POST", "/pgbouncer", &json!({"leader": leader.name})).code, 200);
    fixture.wait_held(2);
    direct.must(&format!("SELECT pg_terminate_backend({other})"));
    leader.agent.signal("CONT");
    assert_eq!(kept.must("SELECT pg_backend_pid()"), pid);
    ended.assert_closed();
}

#[apply(system_test)]
#[needs(Full)]
fn a_retired_proxy_moves_and_cancels_and_a_frozen_one_stops_no_switchover() {
    let mut fixture = Fixture::new("session-retired", 2);
    let mut session = fixture.session();
    session.must("SET ROLE reader");
    let (upgraded, node) = (fixture.cluster.dir.join("bin/upgraded"), &mut fixture.cluster.nodes[0]);
    std::fs::copy(&node.program, &upgraded).unwrap();
    node.program = upgraded;
    node.stop();
    assert_eq!(session.must("SELECT current_user"), "reader");
    node.start();
    fixture
        .cluster
        .wait("the successor", 40, || fixture.cluster.nodes[0].log().contains("exits with its last session"));
    state::cancel_a_running_query(&fixture, &mut session);
    fixture.move_sessions();
    assert_eq!(session.must("SELECT current_user"), "reader");

    fixture.reload(&json!({"proxy": {"hold_timeout": 1}}));
    super::proxy::proxies(&fixture.cluster).into_iter().for_each(|pid| process::kill("STOP", pid));
    fixture.move_sessions();
    assert!(fixture.cluster.nodes[0].log().contains("not held within proxy.hold_timeout"));
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn a_restore_closes_sessions() {
    let (mut cluster, port) = (Cluster::new("session-restore"), process::free_ports(1)[0]);
    let backup = json!({"repo": cluster.dir.join("repository"), "encrypt": false});
    cluster.add(
        NodeOptions::new(0)
            .with(fixture::member(&cluster, port))
            .with(json!({"bootstrap": {"dcs": {"backup": backup}}})),
    );
    let fixture = Fixture::on(cluster, port);
    fixture.cluster.wait("a backup", 90, || fixture.cluster.nodes[0].get("/backup").json()["last_backup"].is_object());
    let (mut session, target) = (fixture.session(), fixture.sql("SELECT clock_timestamp() FROM pg_sleep(2)"));
    session.must("INSERT INTO log DEFAULT VALUES");
    succeeds(&fixture.cluster, &["restore", "--to", &target, "--force"]);
    session.assert_closed();
    fixture.wait_metric("proxy_sessions_closed_total", "restore", 1);
}
