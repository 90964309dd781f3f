//! Mixed clusters with Python Patroni's members and tools.

use super::harness::{Cluster, NodeOptions, shell};
use crate::common::installed::{old_python_agent, python_bin};
use serde_json::json;

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn a_python_member_follows_leads_and_gives_back() {
    let bin = python_bin();
    let mut cluster = Cluster::with_members("mixed", 1);
    let mut options = NodeOptions::new(1);
    options.program = Some(bin.join("patroni"));
    cluster.add(options);
    cluster.wait_streaming(1, 60);
    cluster.wait_running();
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();

    let switch = |from: usize, to: usize| {
        cluster.switch_over(from, to);
        assert_eq!(cluster.wait_other_leader(from, 30), to);
        cluster.wait_streaming(1, 60);
        cluster.wait_running();
    };
    switch(0, 1);
    cluster.nodes[1].sql("INSERT INTO t VALUES (2)").unwrap();
    switch(1, 0);
    assert_eq!(cluster.nodes[0].sql("SELECT count(*) FROM t"), Ok("2".to_owned()));
    assert_eq!(cluster.writable(), [0]);
    let incidents = cluster.nodes[0].get("/incidents").json();
    let changes = incidents["incidents"].as_array().unwrap().iter().map(|it| json!([it["cause"], it["new_leader"]]));
    let expected = ["postgres-1", "postgres-0"].map(|name| json!(["switchover", name]));
    assert_eq!(changes.collect::<Vec<_>>(), expected, "{incidents}");
}

/// Follows migrate.md, with a standby first and the leader last.
#[apply(system_test)]
#[needs(Full, OldPython, Etcd3)]
fn a_cluster_of_patroni_3_0_2_is_migrated() {
    let mut cluster = Cluster::new("from302");
    for number in 0..3 {
        let options = NodeOptions::new(number).with(json!({"bootstrap": {"dcs": {"synchronous_mode": true}},
            "postgresql": {"parameters": {"fsync": "on"}}}));
        cluster.add(NodeOptions { program: Some(old_python_agent().expect("Patroni 3.0.2")), ..options });
        cluster.wait_leader(60);
    }
    let is_healthy = |cluster: &Cluster| {
        cluster.wait_streaming(2, 90);
        cluster.wait("a report without a critical finding", 60, || {
            let (_, report) = cluster.ctl(&["doctor"]);
            eprintln!("{report}");
            report.contains(" 0 critical") && report.matches("streaming, no significant lag").count() == 2
        });
    };
    is_healthy(&cluster);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    let postmasters = |cluster: &Cluster| Vec::from_iter(cluster.nodes.iter().map(|node| node.postmaster().unwrap()));
    let before = postmasters(&cluster);
    cluster.pause();
    for number in [2, 1, 0] {
        let node = &mut cluster.nodes[number];
        node.stop();
        node.program = cluster.dir.join("bin/patroni");
        node.start();
        let key = format!("members/{}", node.name);
        cluster.wait("the new agent", 30, || cluster.key(&key).is_some_and(|it| it.contains(patroni::PATRONI_VERSION)));
        is_healthy(&cluster);
    }
    assert_eq!(cluster.ctl(&["resume", &cluster.scope, "--wait"]).0, 0);
    assert_eq!((postmasters(&cluster), cluster.writable()), (before, vec![0]));
    let is_synchronous = |number: &usize| cluster.nodes[*number].get("/synchronous").code == 200;
    cluster.wait("a synchronous standby", 30, || (1..3).any(|number| is_synchronous(&number)));
    let candidate = (1..3).find(is_synchronous).unwrap();
    cluster.switch_over(0, candidate);
    is_healthy(&cluster);
    assert_eq!(cluster.nodes[candidate].sql("SELECT x FROM t"), Ok("1".to_owned()));
}

/// The first member is the leader. `python` is the index of the Python member.
fn without_store(test: &str, python: usize) {
    let bin = python_bin();
    let mut cluster = Cluster::new(test);
    for number in 0..2 {
        let mut options = NodeOptions::new(number).with(json!({"bootstrap": {"dcs": {"failsafe_mode": true}}}));
        options.program = (number == python).then(|| bin.join("patroni"));
        cluster.add(options);
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    let map = |n: usize| cluster.nodes[n].get("/failsafe").json().as_object().map_or(0, serde_json::Map::len);
    cluster.wait("the map", 15, || map(0) == 2 && map(1) == 2);
    let active = |n: usize| cluster.nodes[n].get("/patroni").body.contains("failsafe_mode_is_active");
    cluster.freeze_store();
    cluster.wait("failsafe mode", 14, || active(0) && active(1));
    std::thread::sleep(std::time::Duration::from_secs(12));
    assert!(cluster.writable() == [0] && active(0) && active(1), "{}", cluster.logs());
    cluster.thaw_store();
    cluster.wait("the end of it on the primary", 15, || !active(0));
    assert_eq!(cluster.writable(), [0]);
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn a_python_member_accepts_our_failsafe_calls() {
    without_store("fsours", 1);
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn our_member_accepts_failsafe_calls_from_python() {
    without_store("fstheirs", 0);
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn both_patronictl_print_the_same_table() {
    let bin = python_bin();
    let cluster = Cluster::with_members("same", 2);
    for arguments in [
        "list batman",
        "topology batman",
        "list batman -f tsv",
        "list batman -f json",
        "history batman",
        "show-config batman",
    ] {
        let theirs = format!("{}/patronictl -c {} {arguments}", bin.display(), cluster.nodes[0].config_file.display());
        let ours = format!(
            "{}/bin/patronictl -c {} {arguments}",
            cluster.dir.display(),
            cluster.nodes[0].config_file.display()
        );
        let mut pair = (String::new(), String::new());
        // WAL positions move between two calls, so one match is enough.
        let mut same = false;
        for _ in 0..20 {
            pair = (shell(&cluster.dir, &theirs).1, shell(&cluster.dir, &ours).1);
            same = pair.0 == pair.1;
            if same {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(500));
        }
        assert!(same, "{arguments}:\n{}\n{}", pair.0, pair.1);
    }
}

/// Valid and invalid spellings of the checks that load balancers send.
fn request_lines() -> Vec<String> {
    let mut lines = Vec::new();
    for prefix in ["", "/", "//", "OPTIONS/", "http://leader:1/", "db:8008/", "10.0.0.1:8008/", "\"/", "\\"] {
        for name in ["master", "replica", "async", "read-only-sync", "health", "liveness", "patroni", "*", ""] {
            for suffix in ["", "/", "?lag=64GB", "?tag_a=<b>", ";leader", "#leader", "ü"] {
                lines.extend(["GET", "OPTIONS"].map(|method| format!("{method} {prefix}{name}{suffix} HTTP/1.0")));
            }
        }
    }
    for start in ["GET /master", "HEAD\treplica", " OPTIONS  /replica", "get /master", "GET GET /master"] {
        let versions = ["HTTP/1.1", " HTTP/1.0 ", "HTTP/1.2", "HTTP/01.00", "HTTP/2.0", "HTTP/1", "http/1.1"];
        lines.extend(versions.map(|version| format!("{start} {version}")));
    }
    // Without a target the line counts as HTTP/0.9, to which Patroni sends no status.
    lines.retain(|line| line.split_whitespace().count() > 2);
    lines
}

/// Whether the check passes. `None` if the request is rejected.
fn passes(port: u16, line: &str) -> Option<bool> {
    use std::io::{BufRead as _, Write as _};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(format!("{line}\r\n\r\n").as_bytes()).unwrap();
    let reply: Vec<String> = std::io::BufReader::new(stream).lines().map_while(Result::ok).collect();
    reply.first()?.split(' ').nth(1).filter(|code| ["200", "503"].contains(code)).map(|code| code == "200")
}

#[apply(system_test)]
#[needs(Full, Python, NotRaft)]
fn both_agents_route_the_same_request_lines() {
    let mut cluster = Cluster::with_members("lines", 1);
    cluster.add(NodeOptions { program: Some(python_bin().join("patroni")), ..NodeOptions::new(1) });
    let lines = request_lines();
    let results = |primary: usize| {
        cluster.wait_streaming(1, 60);
        let ports = [primary, 1 - primary].map(|number| cluster.nodes[number].api_port);
        let ask = |line: &str| ports.map(|port| passes(port, line));
        cluster.wait("both roles", 30, || ask("GET /read-only HTTP/1.0") == [Some(true); 2]);
        lines.iter().map(|line| ask(line)).collect::<Vec<_>>()
    };
    let before = results(0);
    cluster.switch_over(0, 1);
    assert_eq!(cluster.wait_other_leader(0, 30), 1);
    let both = lines.iter().zip(before.into_iter().zip(results(1)));
    let different: Vec<_> = both.filter(|(_, (before, after))| before != after).collect();
    // Patroni merges leading slashes only in a plain path, and fails this check on every member.
    let deliberate = ["GET http://leader:1// HTTP/1.0", "OPTIONS http://leader:1// HTTP/1.0"];
    assert_eq!(different.iter().map(|(line, _)| line.as_str()).collect::<Vec<_>>(), deliberate, "{different:?}");
}
