//! Switchovers.

use super::harness::Cluster;
use serde_json::json;

#[apply(system_test)]
fn there_and_back_by_rest_and_by_patronictl() {
    let cluster = Cluster::with_members("switch", 3);
    let first = cluster.leader().unwrap();
    let second = (first + 1) % 3;
    cluster.nodes[first].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();

    cluster.switch_over(first, second);
    assert_eq!(cluster.wait_other_leader(first, 20), second);
    cluster.nodes[second].sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.wait_streaming(2, 60);

    let (from, to) = (cluster.nodes[second].name.as_str(), cluster.nodes[first].name.as_str());
    let arguments = ["switchover", "batman", "--primary", from, "--candidate", to, "--force"];
    cluster.switch_over_by_ctl(&arguments, || cluster.leader() == Some(first));
    assert_eq!(cluster.wait_other_leader(second, 20), first);
    cluster.wait_streaming(2, 60);
    assert_eq!(cluster.nodes[first].sql("SELECT count(*) FROM t"), Ok("2".to_owned()));
    assert_eq!(cluster.writable(), [first]);

    // The history has two timeline changes, and the request has been consumed.
    cluster.wait("the history", 15, || {
        cluster.nodes[first].get("/history").json().as_array().is_some_and(|lines| lines.len() == 2)
    });
    assert_eq!(cluster.key("failover").as_deref(), Some("{}"));
}

#[apply(system_test)]
fn requests_that_cannot_be_met_are_refused_and_change_nothing() {
    let cluster = Cluster::with_members("refuse", 2);
    let leader = cluster.leader().unwrap();
    let replica = 1 - leader;
    let name = |i: usize| cluster.nodes[i].name.clone();
    let post = |path: &str, body| cluster.nodes[leader].send("POST", path, &body);

    assert_eq!(post("/failover", json!({})).code, 400);
    assert_eq!(post("/switchover", json!({"leader": name(replica)})).code, 412);
    assert_eq!(post("/switchover", json!({"leader": name(leader), "candidate": "nobody"})).code, 412);
    assert_eq!(post("/switchover", json!({"leader": name(leader), "candidate": name(leader)})).code, 400);
    let past = json!({"leader": name(leader), "scheduled_at": "2001-01-01T00:00:00+00"});
    assert_eq!(post("/switchover", past).code, 422);
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.writable(), [leader]);
}

#[apply(system_test)]
fn the_key_is_handed_over_while_archiving_holds_the_old_primary() {
    let mut cluster = Cluster::new("archive");
    let slow = cluster.dir.join("slow");
    let command = format!("while test -e {}; do sleep 0.1; done", slow.display());
    let parameters = json!({"archive_mode": "on", "archive_command": command});
    for number in 0..2 {
        let dcs = json!({"maximum_lag_on_failover": 0, "postgresql": {"parameters": parameters}});
        cluster.add(super::harness::NodeOptions::new(number).with(json!({"bootstrap": {"dcs": dcs}})));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    let old = cluster.leader().unwrap();
    let postmaster = cluster.nodes[old].postmaster();
    cluster.wait_running();
    std::fs::write(&slow, "").unwrap();
    let started = std::time::Instant::now();
    cluster.switch_over(old, 1 - old);
    eprintln!("handed over after {:?}", started.elapsed());
    assert_eq!(cluster.nodes[old].postmaster(), postmaster, "it archives still\n{}", cluster.logs());
    // Only the built-in command is terminated after 10 s.
    std::thread::sleep(std::time::Duration::from_secs(13));
    assert_eq!(cluster.nodes[old].postmaster(), postmaster, "the command was terminated\n{}", cluster.logs());
    std::fs::remove_file(&slow).unwrap();
    cluster.wait_streaming(1, 90);
    assert!(!cluster.nodes[old].log().contains("running pg_rewind from"), "{}", cluster.logs());

    // `primary_stop_timeout` ends any command, and `doctor` names its file.
    let new = &cluster.nodes[1 - old];
    let config = json!({"synchronous_mode": true, "primary_stop_timeout": 10, "maximum_lag_on_failover": 1 << 30});
    assert_eq!(new.send("PATCH", "/config", &config).code, 200);
    cluster.wait("a synchronous standby", 60, || cluster.nodes[old].get("/sync").code == 200);
    let waiting = "SELECT count(*) FROM pg_ls_dir('pg_wal/archive_status') f WHERE f LIKE '%.ready'";
    cluster.wait("the archiver", 30, || new.sql(waiting).as_deref() == Ok("0"));
    std::fs::write(&slow, "").unwrap();
    new.sql("CREATE TABLE t ()").unwrap();
    let segment = new.sql("SELECT pg_walfile_name(pg_switch_wal())").unwrap();
    cluster.switch_over(1 - old, old);
    cluster.wait_streaming(1, 90);
    let finding = format!("archive_command was terminated during {segment}");
    cluster.wait("the finding", 30, || cluster.ctl(&["doctor", &cluster.scope]).1.contains(&finding));
    std::fs::remove_file(&slow).unwrap();
}

#[apply(system_test)]
fn a_member_that_may_not_lead_is_not_taken() {
    let mut cluster = Cluster::with_members("nofailover", 1);
    let options = super::harness::NodeOptions::new(1).with(json!({"tags": {"nofailover": true}}));
    cluster.add(options);
    cluster.wait_streaming(1, 60);
    cluster.wait("its tag in the store", 15, || {
        cluster.key("members/postgres-1").unwrap_or_default().contains("nofailover")
    });
    let body = json!({"leader": "postgres-0", "candidate": "postgres-1"});
    let reply = cluster.nodes[0].send("POST", "/switchover", &body);
    assert_eq!(reply.code, 412, "{}", reply.body);
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].kill_postmaster();
    cluster.wait("the end of the lease", 40, || {
        cluster.nodes[1].log().contains("following a different leader because I am not allowed to promote")
    });
    cluster.wait_cycles(1, 2);
    assert_eq!(cluster.writable(), Vec::<usize>::new());
    cluster.nodes[0].start();
    assert_eq!(cluster.wait_leader(40), 0);
}

#[apply(system_test)]
fn a_scheduled_switchover_happens_at_its_time() {
    let cluster = Cluster::with_members("schedule", 2);
    let old = cluster.leader().unwrap();
    // A request lapses if the leader processes it more than 1.5 `loop_wait` late, or if the candidate responds slowly.
    assert_eq!(cluster.nodes[old].send("PATCH", "/config", &json!({"loop_wait": 10, "ttl": 30})).code, 200);
    cluster.wait("a request that does not lapse", 60, || {
        let at = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(8);
        let body = json!({"leader": cluster.nodes[old].name, "scheduled_at": at.to_string()});
        let reply = cluster.nodes[old].send("POST", "/switchover", &body);
        assert_eq!(reply.code, 202, "{}", reply.body);
        assert!(cluster.nodes[old].get("/cluster").json()["scheduled_switchover"].is_object());
        let is_over = || cluster.key("failover").is_some_and(|key| !key.contains("leader"));
        cluster.wait("the request to be used up", 40, is_over);
        assert!(jiff::Timestamp::now() >= at, "not before its time");
        cluster.leader() == Some(1 - old)
    });
    cluster.wait_other_leader(old, 30);
    cluster.wait_streaming(1, 60);
}
