//! Writes resume between two HA cycles.

use super::*;

#[apply(system_test)]
fn the_downtime_ends_with_a_promotion_that_takes_longer_than_loop_wait() {
    let waits = "touch ../promoting; timeout 60 sh -c 'while test -e ../promoting; do sleep 0.05; done'";
    let config = json!({"postgresql": {"recovery_conf": {"recovery_end_command": waits}}});
    let cluster = start("incidents-slow", 2, &config);
    let (writers, new) = (start_writers(&cluster), &cluster.nodes[1]);
    wait_commits(&cluster, &writers);
    let flag = new.data_dir.with_file_name("promoting");
    let request = json!({"leader": "postgres-0", "candidate": "postgres-1"});
    // On a busy machine, the leader refuses if the candidate responds late.
    cluster.wait("the switchover", 60, || {
        let reply = cluster.nodes[0].send("POST", "/switchover", &request);
        eprintln!("switchover: {} {}", reply.code, reply.body);
        reply.code == 200 || flag.exists()
    });
    cluster.wait("the slow promotion", 40, || flag.exists() && new.log().contains("after the promotion began"));

    let released = Timestamp::now();
    std::fs::remove_file(flag).unwrap();
    wait_commits(&cluster, &writers);
    let incident = wait_incident(&cluster, 1, is_complete);
    assert!(resumed_at(&incident) >= released, "{released}: {incident}");
    check(&cluster, &writers, &incident, "switchover", 0);
}

#[apply(system_test)]
#[needs(Full)]
fn the_downtime_of_a_restart_ends_when_the_synchronous_standby_has_connected() {
    let dcs = json!({"synchronous_mode": true, "synchronous_mode_strict": true, "ttl": 30, "loop_wait": 10});
    let mut cluster = start("incidents-strict", 2, &json!({"bootstrap": {"dcs": dcs}}));
    cluster.wait("the synchronous standby", 60, || cluster.nodes[1].get("/sync").code == 200);
    let startup = cluster.nodes[1].sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'");
    let (startup, writers) = (startup.unwrap().parse().unwrap(), start_writers(&cluster));
    wait_commits(&cluster, &writers);

    // The leader runs additional cycles only for a standby whose agent responds.
    cluster.nodes[1].kill_agent();
    // The startup process is the one that requests a new connection.
    kill("STOP", startup);
    assert_eq!(cluster.nodes[0].send("POST", "/restart", &json!({})).code, 200);
    std::thread::sleep(Duration::from_secs(3));
    let thawed = Timestamp::now();
    kill("CONT", startup);
    let incident = wait_incident(&cluster, 1, |_| true);
    wait_commits(&cluster, &writers);
    assert!(incident["cause"] == "restart" && resumed_at(&incident) > thawed, "{thawed}: {incident}");
    check_downtime(&incident);
}
