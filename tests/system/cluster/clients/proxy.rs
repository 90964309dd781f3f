//! The agent's built-in proxy.

use super::{Background, lose_host, psql, query, reached, reload, wait_metric};
use crate::cluster::harness::{Cluster, NodeOptions, Way, shell};
use crate::common::process::{self, free_ports};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};

const DB: &str = "postgres";

fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub fn proxies(cluster: &Cluster) -> Vec<u32> {
    let is_proxy = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it == "pg-proxy\n");
    process::processes_below(&cluster.dir).into_iter().filter(is_proxy).collect()
}

#[apply(system_test)]
fn both_ports_follow_the_cluster() {
    let mut cluster = Cluster::new("proxy");
    let made = shell(&cluster.dir, "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -keyout key -out cert");
    assert_eq!(made.0, 0, "{}", made.1);
    let tls = json!({"ssl": "on", "ssl_cert_file": cluster.dir.join("cert"), "ssl_key_file": cluster.dir.join("key")});
    let (primary, replica) = (free_ports(3), free_ports(3));
    for n in 0..3 {
        let proxy =
            json!({"primary_listen": local(primary[n]), "replica_listen": local(replica[n]), "wait_timeout": 90});
        // No guard: it would close the connections of the lost primary.
        let config = json!({"proxy": proxy, "postgresql": {"parameters": tls}, "watchdog": {"mode": "off"}});
        cluster.add(NodeOptions::new(n).with(config));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(2, 60);
    for port in &primary {
        assert_eq!(reached(&cluster, *port, DB), Ok(0));
    }
    assert_eq!(query(primary[1], DB, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"), "t");
    assert_eq!(query(primary[1], DB, "SELECT repeat('x', 5000000)").len(), 5_000_000);

    // The next connection goes to the other replica, and so would a cancel request that was treated as a new
    // connection.
    wait_metric(&cluster, 0, "proxy_servers", "replica", 2);
    let (sleeper, backend) = Background::sleeper(&cluster, replica[0], DB);
    assert_eq!(query(replica[0], DB, &format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {backend}")), "0");
    sleeper.program.signal("INT");
    sleeper.ends_with(&cluster, "canceling statement due to user request");
    reload(&cluster.nodes[1], &json!({"tags": {"noloadbalance": true}}));
    wait_metric(&cluster, 0, "proxy_servers", "replica", 1);
    assert_eq!([(); 2].map(|()| reached(&cluster, replica[0], DB)), [Ok(2), Ok(2)]);

    // A stopped backend delays the shutdown. Inside TLS, the proxy would not see the server's refusal.
    let (_delaying, backend) = Background::sleeper(&cluster, primary[2], DB);
    process::kill("STOP", backend);
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let checkpointer: u32 = cluster.nodes[0].sql(checkpointer).unwrap().parse().unwrap();
    process::kill("STOP", checkpointer);
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.nodes[0].send("POST", "/restart", &json!({})));
        // Clients do not wait for the checkpoint that precedes the stop.
        cluster.wait("the checkpoint", 30, || cluster.nodes[0].get("/leader").json()["checkpoint_before_stop"] == true);
        assert_eq!([0, 2].map(|n| reached(&cluster, primary[n], DB)), [Ok(0), Ok(0)]);
        process::kill("CONT", checkpointer);
        cluster.wait("the shutdown", 30, || query(cluster.nodes[0].pg_port, DB, "").contains("shutting down"));
        let waiter = Background::start(&cluster, psql(primary[2], DB, "SELECT 'waited'"));
        wait_metric(&cluster, 2, "proxy_waiting_connections", "primary", 1);
        process::kill("CONT", backend);
        waiter.ends_with(&cluster, "waited");
    });
    cluster.wait_streaming(2, 60);

    // No member may take over at first, so a new connection has to wait.
    for node in &cluster.nodes[1..] {
        reload(node, &json!({"tags": {"nofailover": true}}));
        cluster.wait("the tag", 20, || node.get("/patroni").json()["tags"]["nofailover"] == true);
    }
    let (sleeper, backend) = Background::sleeper(&cluster, primary[2], DB);
    lose_host(&mut cluster, 0, backend);
    sleeper.ends_with(&cluster, "connection to server was lost");
    wait_metric(&cluster, 2, "proxy_connections_total", "cut", 1);
    let waiter = Background::start(&cluster, psql(primary[2], DB, "CREATE TABLE t (); SELECT 'written'"));
    wait_metric(&cluster, 2, "proxy_waiting_connections", "primary", 1);
    reload(&cluster.nodes[1], &json!({"tags": {"nofailover": false}}));
    waiter.ends_with(&cluster, "written");
}

#[apply(system_test)]
#[needs(Etcd)]
fn a_member_without_the_store_follows_a_switchover() {
    let mut cluster = Cluster::new("proxy-store");
    let (way, port) = (Way::to(cluster.store.etcd_port()), free_ports(1)[0]);
    cluster.add(NodeOptions::new(0));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);
    let store = json!({"host": local(way.port), "use_proxies": true});
    let (section, _) = cluster.store.section(&cluster.scope, "postgres-2");
    cluster.add(NodeOptions::new(2).with(json!({section: store, "proxy": {"primary_listen": local(port)}})));
    cluster.wait_running();
    assert_eq!(reached(&cluster, port, DB), Ok(0));
    way.cut();
    cluster.switch_over(0, 1);
    cluster.wait("the new primary", 20, || reached(&cluster, port, DB) == Ok(1));
    assert!(!cluster.nodes[2].log().contains("Lock owner: postgres-1"), "{}", cluster.logs());
}

#[apply(system_test)]
fn reloads_and_limits() {
    let cluster = Cluster::with_members("proxy-reload", 1);
    let (node, ports) = (&cluster.nodes[0], free_ports(3));
    let has_thread =
        || shell(&cluster.dir, &format!("cat /proc/{}/task/*/comm", node.agent.pid())).1.contains("clients");
    assert!(!has_thread());
    let listen = json!({"primary_listen": local(ports[0]), "replica_listen": local(ports[1]), "wait_timeout": 1});
    reload(node, &json!({"proxy": listen}));
    wait_metric(&cluster, 0, "proxy_listening", "replica", 1);
    assert!(has_thread());
    assert!(query(ports[1], DB, "").contains("no replica within proxy.wait_timeout"));

    // Moving to a port in use changes nothing, and a successful move keeps the sessions.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_address = taken.local_addr().unwrap().to_string();
    reload(node, &json!({"proxy": {"replica_listen": taken_address, "fallback_to_primary": true, "wait_timeout": 60}}));
    wait_metric(&cluster, 0, "proxy_listening", "replica", 0);
    let (mut moved, _) = Background::sleeper(&cluster, ports[1], DB);
    let (sleeper, _) = Background::sleeper(&cluster, ports[0], DB);
    reload(node, &json!({"proxy": {"replica_listen": local(ports[2]), "max_connections": 2}}));
    wait_metric(&cluster, 0, "proxy_listening", "replica", 1);
    assert!(query(ports[2], DB, "").contains("too many clients"));
    sleeper.program.signal("INT");
    sleeper.ends_with(&cluster, "canceling statement");

    // Clients beyond the limit take no descriptors.
    let [proxy] = proxies(&cluster).try_into().unwrap();
    let descriptors = || shell(&cluster.dir, &format!("ls /proc/{proxy}/fd")).1.lines().count();
    let before = descriptors();
    let idle: Vec<_> = (0..300).map(|_| TcpStream::connect(local(ports[0])).unwrap()).collect();
    cluster.wait("some to be accepted", 20, || descriptors() > before + 20);
    assert_eq!(node.get("/primary").code, 200);
    assert!(descriptors() < before + 60);
    drop(idle);

    reload(
        node,
        &json!({"postgresql": {"proxy_address": taken_address}, "proxy": {"use_proxy_address": true, "proxy_protocol": "v1", "max_connections": 9}}),
    );
    wait_metric(&cluster, 0, "proxy_max_connections", "", 9);
    let _client = Background::start(&cluster, psql(ports[0], DB, ""));
    taken.set_nonblocking(true).unwrap();
    let mut header = String::new();
    cluster
        .wait("the header", 20, || taken.accept().is_ok_and(|(s, _)| BufReader::new(s).read_line(&mut header).is_ok()));
    assert!(header.starts_with("PROXY TCP4 127.0.0.1 ") && header.ends_with(&format!(" {}\r\n", ports[0])), "{header}");

    assert_eq!(moved.program.ended(), None);
    reload(node, &json!({"proxy": null}));
    moved.ends_with(&cluster, "connection to server was lost");
    cluster.wait("closed ports", 20, || ports.iter().all(|port| TcpStream::connect(local(*port)).is_err()));
    cluster.wait("the end of the process", 20, || proxies(&cluster).is_empty());
}

#[apply(system_test)]
#[needs(Etcd)]
fn the_proxy_outlives_its_agent() {
    let (mut cluster, port) = (Cluster::with_members("proxy-process", 2), free_ports(1)[0]);
    let proxy = json!({"primary_listen": local(port), "agent_timeout": 600});
    cluster.add(NodeOptions::new(2).with(json!({"proxy": proxy, "tags": {"nofailover": true}})));
    cluster.wait_streaming(2, 60);
    reload(&cluster.nodes[0], &json!({"watchdog": {"mode": "off"}}));
    let (mut sleeper, backend) = Background::sleeper(&cluster, port, DB);
    let first = proxies(&cluster);

    // The same binary keeps the process.
    cluster.nodes[2].stop();
    assert_eq!(reached(&cluster, port, DB), Ok(0));
    cluster.nodes[2].start();
    wait_metric(&cluster, 2, "proxy_connections", "postgres-0", 1);
    assert_eq!(proxies(&cluster), first);

    // Another binary takes over the listener, and refuses no connection meanwhile.
    let upgraded = cluster.dir.join("bin/upgraded");
    std::fs::copy(&cluster.nodes[2].program, &upgraded).unwrap();
    cluster.nodes[2].program = upgraded;
    let listener = |cluster: &Cluster| shell(&cluster.dir, &format!("ss -Hlte sport = {port} | grep -o 'ino:[0-9]*'"));
    let before = listener(&cluster);
    cluster.nodes[2].kill_agent();
    cluster.nodes[2].start();
    cluster.wait("the successor", 40, || {
        assert_eq!(reached(&cluster, port, DB), Ok(0));
        cluster.nodes[2].log().contains("exits with its last session")
    });
    assert_eq!((listener(&cluster), proxies(&cluster).len(), sleeper.program.ended()), ((0, before.1), 2, None));
    wait_metric(&cluster, 2, "proxy_listening", "primary", 1);

    // Without an agent, both processes leave a primary that is frozen.
    cluster.nodes[2].kill_agent();
    lose_host(&mut cluster, 0, backend);
    sleeper.ends_with(&cluster, "connection to server was lost");
    assert_eq!(reached(&cluster, port, DB), Ok(1));
    cluster.wait("the end of the retired process", 20, || proxies(&cluster).len() == 1);

    cluster.nodes[2].start();
    wait_metric(&cluster, 2, "proxy_listening", "primary", 1);
    process::kill("KILL", proxies(&cluster)[0]);
    cluster.wait("a new process", 20, || reached(&cluster, port, DB) == Ok(1));
    let sleeper = Background::start(&cluster, psql(port, DB, "SELECT pg_sleep(600)"));
    let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let short = Background::start(&cluster, psql(port, DB, "SELECT 'finished' FROM pg_sleep(6)"));
    cluster.wait("the sessions", 20, || query(port, DB, sleeps) == "2");
    cluster.nodes[2].agent.signal("INT");
    short.ends_with(&cluster, "finished");
    sleeper.ends_with(&cluster, "connection to server was lost");
    cluster.wait("no process", 20, || proxies(&cluster).is_empty());
}

#[apply(system_test)]
#[needs(Full)]
fn a_proxy_that_is_frozen_or_abandoned_ends() {
    let (mut cluster, port) = (Cluster::with_members("proxy-ends", 1), free_ports(1)[0]);
    reload(&cluster.nodes[0], &json!({"proxy": {"primary_listen": local(port), "agent_timeout": 600}}));
    wait_metric(&cluster, 0, "proxy_listening", "primary", 1);
    process::kill("STOP", proxies(&cluster)[0]);
    cluster.wait("a new process", 30, || reached(&cluster, port, DB) == Ok(0));
    cluster.nodes[0].stop();
    cluster.wait("the end of an unused proxy", 10, || proxies(&cluster).is_empty());
    cluster.nodes[0].env.push(("PATRONI_PROXY_AGENT_TIMEOUT".to_owned(), "1".to_owned()));
    cluster.nodes[0].start();
    wait_metric(&cluster, 0, "proxy_listening", "primary", 1);
    cluster.nodes[0].kill_agent();
    cluster.wait("the timeout", 10, || proxies(&cluster).is_empty());
}
