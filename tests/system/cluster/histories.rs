//! Sequences of faults: no acknowledged commit is lost, there is one primary, and `pg_rewind` repairs the cluster.

mod delayed;
mod snapshots;

use super::harness::{Cluster, Node, NodeOptions, kill, pg_bin, shell};
use patroni::types::Lsn;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// A cluster with leader A and a table `t`. In a synchronous mode, B is the synchronous standby.
fn start(test: &str, count: usize, dcs: Value) -> Cluster {
    let mut cluster = Cluster::new(&format!("histories-{test}"));
    let archive = cluster.dir.join("archive");
    assert_eq!(shell(&cluster.dir, "mkdir archive").0, 0);
    for number in 0..count {
        let mut options = NodeOptions::new(number).with(json!({
            "bootstrap": {"dcs": dcs},
            "watchdog": {"driver": "guard"},
            "postgresql": {"basebackup": [{"checkpoint": "fast"}]},
        }));
        if number == C {
            let command = format!("test ! -f {0}/%f && cp %p {0}/%f", archive.display());
            let parameters = json!({"archive_mode": "on", "archive_command": command});
            options = options.with(json!({"postgresql": {"parameters": parameters}}));
        }
        cluster.add(options);
        cluster.wait_streaming(number, 60);
        if number == B && dcs["synchronous_mode"] == true {
            wait_synchronous(&cluster, A, B);
        }
    }
    cluster.wait_running();
    cluster.nodes[A].sql("CREATE TABLE t (who text)").unwrap();
    insert(&cluster.nodes[A], "first", 1);
    for node in 0..count {
        wait_rows(&cluster, node, "first:1");
    }
    cluster
}

fn synchronous() -> Value {
    json!({"synchronous_mode": true})
}

fn key(cluster: &Cluster, name: &str) -> Value {
    serde_json::from_str(&cluster.key(name).unwrap_or_default()).unwrap_or_default()
}

fn wait_synchronous(cluster: &Cluster, leader: usize, standby: usize) {
    cluster.wait("the synchronous standby", 60, || {
        let sync = key(cluster, "sync");
        sync["leader"] == cluster.nodes[leader].name && sync["sync_standby"] == cluster.nodes[standby].name
    });
}

/// Commits rows. There must be no warning that the standby has not confirmed them.
fn insert(node: &Node, who: &str, count: u32) {
    assert_eq!(node.sql(&format!("INSERT INTO t SELECT '{who}' FROM generate_series(1, {count})")), Ok(String::new()));
}

/// The rows of `t`, as in `a:100 first:1`.
fn rows(node: &Node) -> String {
    let sql = "SELECT string_agg(who || ':' || n, ' ' ORDER BY who) FROM (SELECT who, count(*) n FROM t GROUP BY 1) x";
    node.sql(sql).unwrap_or_else(|error| error)
}

fn wait_rows(cluster: &Cluster, node: usize, expected: &str) {
    cluster.wait(&format!("the rows {expected} on member {node}"), 60, || rows(&cluster.nodes[node]) == expected);
}

/// Waits for a leader other than `old`, which must have exactly these rows.
fn expect_takeover(cluster: &Cluster, old: usize, expected: &str) -> usize {
    let new = cluster.wait_other_leader(old, 40);
    assert_eq!(rows(&cluster.nodes[new]), expected, "on member {new}\n{}", cluster.logs());
    new
}

/// Kills the server and the agent. The guard is left to release the leader key, which saves waiting for the lease.
fn lose(cluster: &mut Cluster, node: usize) {
    let node = &mut cluster.nodes[node];
    node.agent.signal("STOP");
    node.signal_server("STOP");
    node.signal_server("KILL");
    node.kill_agent();
}

/// Stops the WAL sender that serves a standby of A.
fn stall_stream(cluster: &Cluster, standby: usize) {
    let sql = format!("SELECT pid FROM pg_stat_replication WHERE application_name = '{}'", cluster.nodes[standby].name);
    kill("STOP", cluster.nodes[A].sql(&sql).unwrap().parse().unwrap());
}

/// Waits until a field of the `status` key has reached the leader's current position.
fn wait_published(cluster: &Cluster, leader: usize, field: &str) {
    let position: Lsn = cluster.nodes[leader].sql("SELECT pg_current_wal_flush_lsn()").unwrap().parse().unwrap();
    cluster.wait(&format!("{field} in the status key"), 30, || {
        key(cluster, "status").pointer(field).and_then(Value::as_u64) >= Some(position.0)
    });
}

/// Checks that a member does not offer rows of `lost` to readers. Returns whether it is offered.
fn is_offered_without(cluster: &Cluster, node: usize, lost: &str) -> bool {
    let is_offered = cluster.nodes[node].get("/replica").code == 200;
    let found = if is_offered { rows(&cluster.nodes[node]) } else { String::new() };
    assert!(!found.contains(lost), "member {node} is offered to readers with {found}\n{}", cluster.logs());
    is_offered
}

/// Waits until pg_rewind has repaired a member.
fn expect_rewind(cluster: &Cluster, node: usize, lost: &str, expected: &str) {
    cluster
        .wait("the repair", 60, || is_offered_without(cluster, node, lost) && rows(&cluster.nodes[node]) == expected);
    let log = cluster.nodes[node].log();
    assert!(log.contains("pg_rewind exit code=0") && !log.contains("Removing data directory"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_standby_succeeds_a_leader_that_it_never_followed_and_skips_its_timeline() {
    let mut cluster = start("skipped", 3, json!({}));
    cluster.nodes[C].agent.signal("STOP");
    lose(&mut cluster, A);
    assert_eq!(expect_takeover(&cluster, A, "first:1"), B);
    insert(&cluster.nodes[B], "lost", 100);
    cluster.wait("the history", 30, || key(&cluster, "history").is_array());
    lose(&mut cluster, B);
    cluster.nodes[C].agent.signal("CONT");
    assert_eq!(expect_takeover(&cluster, B, "first:1"), C);
    insert(&cluster.nodes[C], "c", 100);
    let timeline = cluster.nodes[C].sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)");
    assert_eq!(timeline.as_deref(), Ok("00000003"), "{}", cluster.logs());

    cluster.nodes[B].start();
    cluster.nodes[A].start();
    expect_rewind(&cluster, B, "lost", "c:100 first:1");
    wait_rows(&cluster, A, "c:100 first:1");
    let placeholder = cluster.dir.join("archive/00000002.history");
    cluster.wait("the skipped number in the archive", 30, || placeholder.exists());
}

#[apply(system_test)]
fn a_standby_whose_recovery_target_is_an_abandoned_timeline_is_restarted() {
    let cluster = start("retarget", 3, json!({}));
    let standby = &cluster.nodes[C];
    // As if it had fetched the history file of a primary that was lost right after its promotion.
    std::fs::write(standby.data_dir.join("pg_wal/00000002.history"), "1\t0/FF000000\tlost\n").unwrap();
    let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name = 'postgres-2'";
    cluster.nodes[A].sql(disconnect).unwrap();
    cluster.wait("the new target", 20, || standby.log().contains("new target timeline is 2"));
    cluster.wait("its report", 20, || standby.get("/patroni").json()["newest_timeline"] == 2);
    cluster.wait_streaming(2, 30);

    cluster.switch_over(A, B);
    expect_takeover(&cluster, A, "first:1");
    insert(&cluster.nodes[B], "b", 1);
    wait_rows(&cluster, C, "b:1 first:1");
    assert!(standby.log().contains("follows timeline 3 instead of an abandoned one"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_member_of_an_abandoned_timeline_confirms_commits_only_after_its_repair() {
    let mut cluster = start("abandoned", 2, synchronous());
    cluster.nodes[A].stop();
    expect_takeover(&cluster, A, "first:1");
    insert(&cluster.nodes[B], "lost", 20_000);
    lose(&mut cluster, B);
    cluster.nodes[A].start();
    let request = json!({"candidate": cluster.nodes[A].name});
    cluster.wait("the manual failover", 40, || {
        cluster.nodes[A].send("POST", "/failover", &request).code == 200 || cluster.leader() == Some(A)
    });
    expect_takeover(&cluster, B, "first:1");

    cluster.nodes[B].start();
    wait_synchronous(&cluster, A, B);
    insert(&cluster.nodes[A], "a", 1000);
    expect_rewind(&cluster, B, "lost", "a:1000 first:1");
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "a:1000 first:1");
}

#[apply(system_test)]
fn a_switchover_scheduled_for_tomorrow_does_not_steer_a_failover() {
    let mut cluster = start("scheduled", 3, json!({}));
    let tomorrow = (jiff::Timestamp::now() + Duration::from_secs(86_400)).strftime("%FT%T+00:00").to_string();
    let request =
        json!({"leader": cluster.nodes[A].name, "candidate": cluster.nodes[B].name, "scheduled_at": tomorrow});
    assert_eq!(cluster.nodes[A].send("POST", "/switchover", &request).code, 202);
    stall_stream(&cluster, B);
    insert(&cluster.nodes[A], "a", 50_000);
    wait_rows(&cluster, C, "a:50000 first:1");
    wait_published(&cluster, A, "/optime");
    lose(&mut cluster, A);
    assert_eq!(expect_takeover(&cluster, A, "a:50000 first:1"), C);
}

#[apply(system_test)]
fn the_first_commit_after_a_restart_of_the_primary_is_synchronous() {
    let mut cluster = start("restart", 2, synchronous());
    let restart = cluster.nodes[A].send("POST", "/restart", &json!({}));
    assert_eq!(restart.code, 200, "{restart:?}\n{}", cluster.logs());
    // The cycle after the restart sees no standby yet.
    for _ in 0..5 {
        insert(&cluster.nodes[A], "a", 1);
        let waits_for = cluster.nodes[A].sql("SHOW synchronous_standby_names").unwrap();
        assert!(waits_for.contains(&cluster.nodes[B].name), "commits wait for '{waits_for}'\n{}", cluster.logs());
    }
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "a:5 first:1");
}

#[apply(system_test)]
fn a_synchronous_standby_that_lacks_only_uncommitted_wal_takes_over() {
    let mut cluster = start("bulk", 2, synchronous());
    stall_stream(&cluster, B);
    let load = "BEGIN; INSERT INTO t SELECT 'bulk' FROM generate_series(1, 100000); ROLLBACK; CHECKPOINT";
    cluster.nodes[A].sql(load).unwrap();
    wait_published(&cluster, A, "/optime");
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "first:1");
}

#[apply(system_test)]
fn the_dry_run_of_a_failover_to_a_diverged_standby_reports_the_loss() {
    let mut cluster = start("dry-run", 2, json!({"postgresql": {"use_pg_rewind": false}}));
    stall_stream(&cluster, B);
    // A ends up with the higher LSN.
    insert(&cluster.nodes[A], "lost", 8000);
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "first:1");
    insert(&cluster.nodes[B], "b", 1);
    cluster.nodes[A].start();
    cluster.wait("the divergence", 60, || key(&cluster, "members/postgres-0")["replication_fault"] == "diverged");
    cluster.wait_running();
    let (code, text) = cluster.ctl(&["failover", "--candidate", "postgres-0", "--dry-run"]);
    assert!(code == 0 && text.contains("All commits since it diverged would be lost"), "{text}");
}

#[apply(system_test)]
fn a_diverged_former_primary_is_not_offered_before_it_is_rewound() {
    let mut cluster = start("diverged", 2, json!({}));
    stall_stream(&cluster, B);
    insert(&cluster.nodes[A], "lost", 1);
    // pg_rewind has to wait for the first checkpoint of the new primary.
    let checkpointer = cluster.nodes[B].sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'");
    let checkpointer = checkpointer.unwrap().parse().unwrap();
    kill("STOP", checkpointer);
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "first:1");
    cluster.nodes[A].start();
    cluster.wait("the agent", 30, || cluster.nodes[A].get("/patroni").code != 0);
    let end = Instant::now() + Duration::from_secs(10);
    cluster.wait("some cycles", 30, || {
        is_offered_without(&cluster, A, "lost");
        Instant::now() > end
    });
    kill("CONT", checkpointer);
    expect_rewind(&cluster, A, "lost", "first:1");
}

#[apply(system_test)]
fn a_failed_rewind_is_repeated_on_a_standby_that_must_not_connect() {
    let dcs = json!({"synchronous_mode": true, "postgresql": {"rewind": ["no-such-option"]}});
    let mut cluster = start("failed-rewind", 2, dcs);
    stall_stream(&cluster, B);
    let local = "SET synchronous_commit = local; INSERT INTO t SELECT 'lost' FROM generate_series(1, 20000)";
    cluster.nodes[A].sql(local).unwrap();
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "first:1");
    cluster.nodes[A].start();
    cluster.wait("the failure and the refusal", 60, || {
        let log = cluster.nodes[A].log();
        log.split_once("Failed to rewind").is_some_and(|(_, later)| later.contains("Not connecting to postgres-1"))
    });
    assert_eq!(cluster.nodes[B].send("PATCH", "/config", &json!({"postgresql": {"rewind": null}})).code, 200);
    expect_rewind(&cluster, A, "lost", "first:1");
}

/// With the list `*`, any standby that connects confirms commits.
#[apply(system_test)]
fn a_former_primary_that_is_not_rewound_confirms_no_commit() {
    let dcs =
        json!({"synchronous_mode": true, "synchronous_mode_strict": true, "postgresql": {"use_pg_rewind": false}});
    let mut cluster = start("unrewound", 2, dcs);
    stall_stream(&cluster, B);
    let local = "SET synchronous_commit = local; INSERT INTO t SELECT 'lost' FROM generate_series(1, 20000)";
    cluster.nodes[A].sql(local).unwrap();
    lose(&mut cluster, A);
    expect_takeover(&cluster, A, "first:1");
    let (dir, port) = (cluster.dir.clone(), cluster.nodes[B].pg_port);
    let commit = format!("psql -X -h {} -p {port} -U postgres -c \"INSERT INTO t VALUES ('new')\"", dir.display());
    let client = std::thread::spawn(move || shell(&dir, &commit));
    let waits = |node: &Node| node.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").unwrap();
    cluster.wait("the waiting commit", 20, || waits(&cluster.nodes[B]) == "1");
    cluster.nodes[A].start();
    cluster.wait("the refusal", 60, || {
        assert!(!client.is_finished(), "the commit was confirmed\n{}", cluster.logs());
        cluster.nodes[A].log().matches("Not connecting to postgres-1").count() >= 2
    });
    assert_eq!(cluster.nodes[A].send("POST", "/reinitialize", &json!({"force": true})).code, 200);
    wait_rows(&cluster, A, "first:1 new:1");
    assert_eq!(client.join().unwrap().0, 0);
}

/// The guards of a member. Their command line has the data directory with "patroni" escaped.
fn guards(node: &Node) -> Vec<u32> {
    let (_, suffix) = node.data_dir.to_str().unwrap().rsplit_once("patroni").unwrap();
    let is_guard = |pid: &i32| {
        let words = patroni::sys::arguments(*pid);
        matches!(&words[..], [_, command, data_dir, ..] if command == b"guard" && data_dir.ends_with(suffix.as_bytes()))
    };
    let pids = patroni::sys::process_stats().into_iter().map(|process| process.pid);
    pids.filter(is_guard).map(|pid| u32::try_from(pid).unwrap()).collect()
}

#[apply(system_test)]
fn no_standby_is_promoted_while_a_primary_without_agent_and_guard_is_writable() {
    let timing = json!({"short_leases": true, "ttl": 9, "loop_wait": 1, "retry_timeout": 4});
    let mut cluster = start("unguarded", 2, timing);
    cluster.wait("the guard", 30, || cluster.nodes[A].get("/patroni").json()["guard"] == "armed");
    cluster.nodes[A].agent.signal("STOP");
    let guards = guards(&cluster.nodes[A]);
    assert!(!guards.is_empty());
    guards.into_iter().for_each(|pid| kill("KILL", pid));
    cluster.nodes[A].kill_agent();
    // On Kubernetes an expired leader key stays in place, so only the standby can tell.
    cluster.wait("the end of the lease", 30, || cluster.nodes[B].log().contains("accepts writes without its agent"));
    let end = Instant::now() + Duration::from_secs(10);
    cluster.wait("some cycles", 30, || {
        let are_two = cluster.nodes[B].is_writable() && cluster.nodes[A].is_writable();
        assert!(!are_two, "two primaries\n{}", cluster.logs());
        Instant::now() > end
    });
    cluster.nodes[A].signal_server("KILL");
    expect_takeover(&cluster, A, "first:1");
}

/// If crash recovery fails, as on a full disk, the next start as a standby fetches that file from the archive.
#[apply(system_test)]
fn a_crashed_primary_with_the_history_file_of_its_successor_is_rewound() {
    let mut cluster = start("fetched", 3, synchronous());
    lose(&mut cluster, A);
    let leader = expect_takeover(&cluster, A, "first:1");
    insert(&cluster.nodes[leader], "b", 1000);
    [B, C].into_iter().for_each(|node| wait_rows(&cluster, node, "b:1000 first:1"));
    cluster.wait("the history", 40, || key(&cluster, "history").is_array());
    // The checkpoint after its crash recovery is beyond the switch point, so A cannot start as a standby.
    let [old, new] = [A, leader].map(|node| cluster.nodes[node].data_dir.clone());
    let start = format!("{}/pg_ctl -D {} -w -l /dev/null start", pg_bin().display(), old.display());
    cluster.wait("the start by hand", 30, || shell(&cluster.dir, &start).0 == 0);
    super::maintenance::pg_ctl(&cluster, A, "-m immediate stop");
    assert_eq!(shell(&new, &format!("cp pg_wal/00000002.history {}/pg_wal", old.display())).0, 0);
    cluster.nodes[A].start();
    wait_rows(&cluster, A, "b:1000 first:1");
}
