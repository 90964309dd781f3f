//! The guard: a killed or frozen agent leaves no primary running when its lease expires.

use super::harness::{Cluster, NodeOptions, is_version_2, kill, shell};
use crate::common::process::deadline;
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A cluster whose members do not use a watchdog device, even if this machine has one.
fn guarded(test: &str, count: usize) -> Cluster {
    let mut cluster = Cluster::new(test);
    for number in 0..count {
        cluster.add(NodeOptions::new(number).with(json!({"watchdog": {"driver": "guard"}})));
        if number == 0 {
            cluster.wait_leader(40);
        }
    }
    if count > 1 {
        cluster.wait_streaming(count - 1, 60);
    }
    let leader = cluster.leader().unwrap();
    wait_armed(&cluster, leader);
    cluster.nodes[leader].sql("CREATE TABLE t (x int)").unwrap();
    cluster.wait("the table everywhere", 20, || cluster.nodes.iter().all(|n| n.sql("SELECT x FROM t").is_ok()));
    cluster
}

fn state(cluster: &Cluster, node: usize) -> Value {
    cluster.nodes[node].get("/patroni").json()["guard"].clone()
}

fn wait_armed(cluster: &Cluster, node: usize) {
    cluster.wait("the guard to be armed", 15, || state(cluster, node) == "armed");
}

pub fn guards(cluster: &Cluster, node: usize) -> Vec<u32> {
    let data_dir = patroni::sys::guarding::escape_argument(cluster.nodes[node].data_dir.as_os_str());
    let pids = std::fs::read_dir("/proc").unwrap().flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| {
        let words = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut words = words.split('\0');
        words.next() == Some("pg-lease-guard") && words.nth(1) == data_dir.to_str()
    })
    .collect()
}

/// The leader's single guard. On a busy machine, a guard that responded slowly may be in the middle of being replaced.
fn the_guard(cluster: &Cluster, node: usize) -> u32 {
    let mut found = Vec::new();
    cluster.wait("one armed guard", 30, || {
        found = guards(cluster, node);
        found.len() == 1 && state(cluster, node) == "armed" && guards(cluster, node) == found
    });
    found[0]
}

/// A client that commits until it is terminated. Its backend never waits, so it does not notice the postmaster's exit.
fn busy_client(cluster: &Cluster, node: usize) -> std::process::Child {
    client(cluster, node, "DO $$ BEGIN LOOP INSERT INTO t VALUES (0); COMMIT; END LOOP; END $$")
}

/// Like [`busy_client`], but it leaves the CPU to other tests.
fn steady_client(cluster: &Cluster, node: usize) -> std::process::Child {
    client(cluster, node, "DO $$ BEGIN LOOP INSERT INTO t VALUES (0); COMMIT; PERFORM pg_sleep(0.02); END LOOP; END $$")
}

fn client(cluster: &Cluster, node: usize, sql: &str) -> std::process::Child {
    let port = cluster.nodes[node].pg_port.to_string();
    Command::new("psql")
        .args(["-h", "127.0.0.1", "-U", "postgres", "-d", "postgres", "-p", &port, "-c", sql])
        .env("PGPASSWORD", "super")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

fn server_processes(cluster: &Cluster, node: usize) -> Vec<i32> {
    let left = patroni::sys::server_processes(&cluster.nodes[node].data_dir, "postgres", None);
    left.iter().map(|p| p.pid).collect()
}

/// Waits until another leader accepts a write, and checks that no process of the old server was left by then.
fn no_two_primaries(cluster: &Cluster, old: usize, seconds: u64) -> usize {
    let end = deadline(seconds);
    loop {
        for node in (0..cluster.nodes.len()).filter(|n| *n != old) {
            if cluster.nodes[node].sql("INSERT INTO t VALUES (1)").is_ok() {
                let left = server_processes(cluster, old);
                assert_eq!(left, Vec::<i32>::new(), "two primaries\n{}", cluster.logs());
                return node;
            }
        }
        assert!(Instant::now() < end, "no other leader\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[apply(system_test)]
fn a_killed_agent_leaves_no_primary_behind_when_its_lease_ends() {
    let mut cluster = guarded("guard-kill", 2);
    let old = cluster.leader().unwrap();
    let killed = Instant::now();
    cluster.nodes[old].kill_agent();
    std::thread::sleep(Duration::from_secs(5));
    assert!(cluster.nodes[old].sql("INSERT INTO t VALUES (2)").is_ok(), "it is left alone as long as the lease lasts");
    let mut client = busy_client(&cluster, old);
    let new = no_two_primaries(&cluster, old, 40);
    eprintln!("agent killed: another leads after {:?}", killed.elapsed());
    client.wait().unwrap();
    assert!(cluster.nodes[old].log().contains("guard: PostgreSQL is stopped"), "{}", cluster.logs());
    cluster.wait("the guard to end", 5, || guards(&cluster, old).is_empty());
    cluster.nodes[old].start();
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.writable(), [new]);
}

#[apply(system_test)]
fn a_frozen_agent_leaves_no_primary_behind_and_rejoins_when_it_thaws() {
    let cluster = guarded("guard-stop", 2);
    let old = cluster.leader().unwrap();
    let mut client = steady_client(&cluster, old);
    cluster.nodes[old].agent.signal("STOP");
    let new = no_two_primaries(&cluster, old, 40);
    client.wait().unwrap();
    assert!(cluster.nodes[old].log().contains("guard: PostgreSQL is stopped"), "{}", cluster.logs());
    let event = format!("Fenced: the guard of {} has stopped PostgreSQL", cluster.nodes[old].name);
    let has_event = |events: Vec<String>| events.iter().any(|it| it.starts_with(&event));
    cluster.wait("the Kubernetes Event", 20, || cluster.store.events().is_none_or(has_event));
    cluster.nodes[old].agent.signal("CONT");
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.writable(), [new]);
    assert_eq!(cluster.leader(), Some(new), "{}", cluster.logs());
    cluster.wait("one guard", 15, || guards(&cluster, old).len() == 1);
}

#[apply(system_test)]
fn with_agent_and_postmaster_gone_the_key_is_given_up_at_once() {
    let mut cluster = guarded("guard-both", 3);
    let old = cluster.leader().unwrap();
    let mut client = busy_client(&cluster, old);
    // A guard that is being replaced would not release the key.
    the_guard(&cluster, old);
    let killed = Instant::now();
    cluster.nodes[old].kill_agent();
    cluster.nodes[old].kill_postmaster();
    let new = no_two_primaries(&cluster, old, 15);
    eprintln!("agent and postmaster killed: another leads after {:?}", killed.elapsed());
    // The failover did not wait for the lease to expire, except on etcd v2, where a release is not safe.
    let log = cluster.nodes[old].log();
    let is_given_up = log.contains("giving up the leader key") && !log.contains("the leader key could not be given up");
    assert_eq!(is_given_up, !is_version_2(), "{}", cluster.logs());
    client.wait().unwrap();
    cluster.nodes[old].start();
    cluster.wait_streaming(2, 60);
    assert_eq!(cluster.writable(), [new]);
}

#[apply(system_test)]
fn an_agent_that_comes_back_in_time_takes_over_without_a_blip() {
    let mut cluster = guarded("guard-back", 2);
    let old = cluster.leader().unwrap();
    let mut client = steady_client(&cluster, old);
    cluster.wait("one guard", 15, || guards(&cluster, old).len() == 1);
    let (postmaster, before) = (cluster.nodes[old].postmaster(), guards(&cluster, old));
    cluster.nodes[old].kill_agent();
    cluster.nodes[old].start();
    wait_armed(&cluster, old);
    cluster.wait("the old guard to be gone", 5, || {
        let now = guards(&cluster, old);
        now.len() == 1 && now != before
    });
    // Longer than the old lease.
    std::thread::sleep(Duration::from_secs(22));
    assert_eq!(cluster.leader(), Some(old));
    assert_eq!(cluster.nodes[old].postmaster(), postmaster, "{}", cluster.logs());
    assert!(client.try_wait().unwrap().is_none(), "its connection was lost\n{}", cluster.logs());
    client.kill().unwrap();
    client.wait().unwrap();
    // After a clean shutdown the guard exits without acting.
    assert_eq!(cluster.nodes[old].stop(), 0);
    cluster.wait("the guard to end", 5, || guards(&cluster, old).is_empty());
    assert!(!cluster.nodes[old].log().contains("CRITICAL: guard:"), "{}", cluster.logs());
    assert!(!cluster.nodes[old].log().contains("giving up the leader key"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_guard_that_dies_or_hangs_is_replaced() {
    let cluster = guarded("guard-dies", 1);
    let first = the_guard(&cluster, 0);
    let postmaster = cluster.nodes[0].postmaster();
    kill("KILL", first);
    cluster.wait("another guard", 15, || guards(&cluster, 0).iter().any(|pid| *pid != first));
    let second = the_guard(&cluster, 0);
    assert_ne!(second, first);
    // The metric may lag behind the start of the next guard.
    cluster.wait("the metric to tell it", 10, || {
        let metrics = cluster.nodes[0].get("/metrics").body;
        metrics.contains("patroni_guard_armed{scope=\"batman\",name=\"postgres-0\"} 1")
    });
    kill("STOP", second);
    cluster.wait("the hanging one to be ended", 30, || !guards(&cluster, 0).contains(&second));
    let third = the_guard(&cluster, 0);
    assert_eq!(cluster.nodes[0].postmaster(), postmaster, "{}", cluster.logs());
    // The guard ignores SIGTERM and is not in the agent's process group.
    kill("TERM", third);
    std::thread::sleep(Duration::from_millis(500));
    assert!(guards(&cluster, 0).contains(&third), "{}", cluster.logs());
    // The session ID in /proc is 0 if the session leader is outside the container.
    let session = |pid: u32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        line.rsplit_once(')').unwrap().1.split_whitespace().nth(3).unwrap().parse::<u32>().unwrap()
    };
    assert_ne!(session(third), session(cluster.nodes[0].agent.pid()));
}

/// As PID 1, the binary leaves an init process that has the same command line as the agent.
#[apply(system_test)]
#[needs(Containers)]
fn in_a_container_the_server_of_a_frozen_agent_is_stopped_at_once() {
    let mut cluster = guarded("guard-container", 1);
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop(), 0);
    node.start_in_container();
    wait_armed(&cluster, 0);
    let node = &cluster.nodes[0];
    let command = format!("{} {}", node.program.display(), node.config_file.display());
    let mut pids: Vec<u32> = Vec::new();
    // A child of the agent has the agent's command line between fork and exec.
    cluster.wait("init and agent alone", 10, || {
        let (_, found) = shell(&cluster.dir, &format!("pgrep --full '^{command}$'"));
        pids = found.lines().map(|pid| pid.parse().unwrap()).collect();
        pids.len() == 2
    });
    kill("STOP", pids[1]);
    cluster.wait("the server to be stopped", 40, || node.log().contains("CRITICAL: guard: PostgreSQL is stopped"));
    assert!(!node.log().contains("could not be stopped"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_member_that_lost_its_guard_does_not_lead() {
    let cluster = guarded("guard-lost", 2);
    let old = cluster.leader().unwrap();
    let processes = |limit: &str| {
        let pid = cluster.nodes[old].agent.pid();
        let (code, text) = shell(&cluster.dir, &format!("prlimit --pid {pid} --nproc={limit}:"));
        assert_eq!(code, 0, "{text}");
    };
    let (_, default) = shell(&cluster.dir, "prlimit --nproc --noheadings --output=SOFT");
    // The agent can no longer start processes.
    processes("0");
    kill("KILL", guards(&cluster, old)[0]);
    let other = 1 - old;
    cluster.wait("the other one to lead", 30, || cluster.leader() == Some(other) && cluster.nodes[other].is_writable());
    assert!(!cluster.nodes[old].is_writable(), "{}", cluster.logs());
    assert_eq!(cluster.nodes[old].get("/patroni").json()["guard"], "broken");
    let list = cluster.ctl(&["list", "batman"]).1;
    assert!(list.contains("Guard") && list.contains("broken"), "{list}");
    processes(default.trim());
    cluster.wait("the guard to be there again", 15, || state(&cluster, old) == "idle");
    cluster.wait_streaming(1, 60);
}

#[apply(system_test)]
#[needs(Full)]
fn the_guard_is_idle_in_pause_and_absent_when_off() {
    let mut cluster = guarded("guard-pause", 1);
    assert_eq!(cluster.ctl(&["pause", "batman", "--wait"]).0, 0);
    cluster.wait("the guard to be idle", 10, || state(&cluster, 0) == "idle");
    cluster.nodes[0].kill_agent();
    cluster.wait("the guard to end", 5, || guards(&cluster, 0).is_empty());
    std::thread::sleep(Duration::from_secs(22));
    assert!(cluster.nodes[0].is_writable(), "{}", cluster.logs());
    cluster.nodes[0].start();
    cluster.wait("the agent to be back", 20, || state(&cluster, 0) == "idle");
    // The member key is written in the first cycle.
    cluster.wait("the resume to be accepted", 15, || cluster.ctl(&["resume", "batman"]).0 == 0);
    wait_armed(&cluster, 0);
    // Turn the guard off with a reload.
    let file = cluster.nodes[0].config_file.clone();
    let mut config: Value = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    config["watchdog"] = json!({"mode": "off", "driver": "guard"});
    std::fs::write(&file, config.to_string()).unwrap();
    assert_eq!(cluster.nodes[0].send("POST", "/reload", &json!({})).code, 202);
    cluster.wait("the guard to end", 15, || guards(&cluster, 0).is_empty() && state(&cluster, 0).is_null());
    assert!(cluster.nodes[0].is_writable());
    // With `required`, the guard is sufficient if there is no device.
    config["watchdog"] = json!({"mode": "required", "driver": "guard"});
    std::fs::write(&file, config.to_string()).unwrap();
    assert_eq!(cluster.nodes[0].send("POST", "/reload", &json!({})).code, 202);
    wait_armed(&cluster, 0);
    cluster.wait_cycles(0, 2);
    assert!(cluster.nodes[0].is_writable() && cluster.leader() == Some(0), "{}", cluster.logs());
}

#[apply(system_test)]
#[needs(Full)]
fn an_agent_without_a_guard_stops_the_previous_guard() {
    let mut cluster = guarded("guard-former", 1);
    cluster.wait("one guard", 15, || guards(&cluster, 0).len() == 1);
    let postmaster = cluster.nodes[0].postmaster();
    cluster.nodes[0].kill_agent();
    assert_eq!(guards(&cluster, 0).len(), 1, "it waits for the end of the lease");
    let file = cluster.nodes[0].config_file.clone();
    let mut config: Value = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    config["watchdog"] = json!({"mode": "off"});
    std::fs::write(&file, config.to_string()).unwrap();
    cluster.nodes[0].start();
    cluster.wait("the guard to end", 10, || guards(&cluster, 0).is_empty());
    std::thread::sleep(Duration::from_secs(22));
    assert_eq!(cluster.nodes[0].postmaster(), postmaster, "{}", cluster.logs());
    assert!(cluster.nodes[0].is_writable(), "{}", cluster.logs());
}

#[apply(system_test)]
fn neither_name_nor_command_line_of_the_guard_contains_patroni() {
    let mut cluster = guarded("guard-name", 1);
    let check = |cluster: &Cluster| {
        let guard = the_guard(cluster, 0);
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{guard}/{file}")).unwrap();
        assert_eq!(read("comm"), "pg-lease-guard\n");
        assert!(!read("cmdline").contains("patroni"), "{}", read("cmdline"));
        guard
    };
    let first = check(&cluster);
    // Without `patroni-guard`, the agent runs its own binary as the guard.
    std::fs::remove_file(cluster.dir.join("bin/patroni-guard")).unwrap();
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].start();
    cluster.wait("the first guard to be replaced", 20, || !guards(&cluster, 0).contains(&first));
    check(&cluster);
}
