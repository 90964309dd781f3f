//! A PgBouncer on each member.

use super::pgbench::Pgbench;
use super::{Background, psql, query, reached, reload, wait_metric};
use crate::cluster::harness::{Cluster, NodeOptions, Way, as_postgres};
use crate::common::process::{self, Program, free_ports, give_to_postgres};
use serde_json::json;
use std::time::Duration;

pub const PROGRAM: &str = "/usr/sbin/pgbouncer";
/// A name that must be quoted on the admin console. The second member serves it through the fallback database.
const DB: &str = "My-App";

/// Starts the PgBouncer of member `n`. Also returns the `pgbouncer` section for it.
pub fn pooler(
    cluster: &Cluster,
    n: usize,
    port: u16,
    (pause_timeout, resume_timeout): (u32, u32),
) -> (Program, serde_json::Value) {
    let dir = cluster.dir.join(format!("pgbouncer-{n}"));
    let ini = format!(
        "[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = transaction\n\
             auth_type = md5\nauth_file = users\nadmin_users = postgres\nserver_login_retry = 1\nso_reuseport = 1\n\
             query_wait_timeout = 0\n%include databases\n"
    );
    std::fs::create_dir(&dir).unwrap();
    for (name, text) in [("ini", ini.as_str()), ("users", "\"postgres\" \"super\"\n"), ("databases", "")] {
        std::fs::write(dir.join(name), text).unwrap();
    }
    give_to_postgres(&dir);
    let mut command = as_postgres(PROGRAM);
    command.arg("ini").current_dir(&dir);
    let program = Program::start(command, &dir.join("log"));
    let databases =
        if n == 1 { json!({"*": "dbname=postgres"}) } else { json!({DB: "dbname=postgres", "postgres": ""}) };
    let section = json!({"port": port, "username": "postgres", "password": "super", "databases": databases,
            "databases_file": dir.join("databases"), "pause_timeout": pause_timeout, "resume_timeout": resume_timeout});
    (program, section)
}

fn start(test: &str, count: usize, pause_timeout: u32) -> (Cluster, Vec<u16>, Vec<Program>) {
    let mut cluster = Cluster::new(test);
    let (ports, mut poolers) = (free_ports(count), Vec::new());
    for (n, port) in ports.iter().enumerate() {
        let (program, section) = pooler(&cluster, n, *port, (pause_timeout, 90));
        poolers.push(program);
        let login = json!({"authentication": {"username": "u", "password": "p"}});
        // The test itself calls only the first two.
        let restapi = if n == 2 { login.clone() } else { json!({}) };
        cluster.add(NodeOptions::new(n).with(json!({"pgbouncer": section, "ctl": login, "restapi": restapi})));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(count - 1, 60);
    cluster.wait_running();
    wait_reaching(&cluster, &ports, 0);
    (cluster, ports, poolers)
}

fn wait_reaching(cluster: &Cluster, ports: &[u16], node: usize) {
    cluster.wait("the pools to follow", 30, || ports.iter().all(|port| reached(cluster, *port, DB) == Ok(node)));
}

#[apply(system_test)]
fn no_transaction_fails_at_a_planned_stop() {
    let (mut cluster, ports, _poolers) = start("pools", 3, 30);
    cluster.nodes[0].sql("CREATE TABLE t (port int)").unwrap();
    // One client each, because pgbench exits on the first error.
    let load = |port: &u16| {
        let script = format!("BEGIN;\nINSERT INTO t VALUES ({port});\n\\sleep 20 ms\nCOMMIT;\n");
        Pgbench::start(&cluster, *port, DB, 1, &script)
    };
    let mut loads: Vec<Pgbench> = ports.iter().map(load).collect();
    let all_write = |cluster: &Cluster, loads: &mut [Pgbench]| {
        let leader = &cluster.nodes[cluster.wait_leader(30)];
        leader.sql("DELETE FROM t").unwrap();
        cluster.wait("writes through each pool", 30, || {
            for load in &mut *loads {
                load.assert_running(cluster);
            }
            leader.sql("SELECT count(DISTINCT port) FROM t") == Ok(loads.len().to_string())
        });
        cluster.leader().unwrap()
    };
    all_write(&cluster, &mut loads);
    cluster.switch_over(0, 1);
    all_write(&cluster, &mut loads);
    assert_eq!(cluster.nodes[1].send("POST", "/restart", &json!({})).code, 200);
    all_write(&cluster, &mut loads);
    cluster.wait_streaming(2, 60);
    crate::cluster::operations::succeeds(&cluster, &["restart", "batman", "--rolling", "--force"]);
    let leader = all_write(&cluster, &mut loads);
    // Either standby may lead now, and the third member requires a login.
    let leader = cluster.nodes[leader].name.clone();
    let arguments = ["switchover", "batman", "--leader", &leader, "--candidate", "postgres-1", "--force"];
    cluster.switch_over_by_ctl(&arguments, || cluster.leader() == Some(1));
    cluster.wait_streaming(2, 60);
    // A stopping agent waits only a few seconds for the next primary, so its own clients may fail on a busy machine.
    loads.remove(1);
    assert_eq!(cluster.nodes[1].stop(), 0);
    assert_ne!(all_write(&cluster, &mut loads), 1);
    assert!(query(ports[1], "pgbouncer", "RESUME").contains("not paused"));
}

#[apply(system_test)]
fn nothing_holds_up_a_switchover_and_no_pool_stays_paused() {
    let (mut cluster, ports, poolers) = start("pools-faults", 2, 3);
    // A long transaction in one PgBouncer, and the other one frozen.
    let (sleeper, _) = Background::sleeper(&cluster, ports[1], DB);
    poolers[0].signal("STOP");
    cluster.switch_over(0, 1);
    sleeper.ends_with(&cluster, "terminating connection");
    assert!(cluster.nodes[0].log().contains("The pools of postgres-1 are not idle"));
    poolers[0].signal("CONT");
    wait_reaching(&cluster, &ports, 1);
    cluster.wait_streaming(1, 60);

    // The candidate fails, and its agent dies with its pools paused.
    let gate = "sh -c 'touch promoting; while test -e promoting; do sleep 0.1; done; exit 1'";
    reload(&cluster.nodes[0], &json!({"postgresql": {"pre_promote": gate}, "tags": {"gate": 1}}));
    cluster.wait("the reload", 20, || cluster.nodes[0].get("/patroni").json()["tags"]["gate"] == 1);
    let promoting = cluster.dir.join("promoting");
    cluster.wait("the promotion to begin", 60, || {
        cluster.nodes[1].send("POST", "/switchover", &json!({"leader": "postgres-1", "candidate": "postgres-0"}));
        promoting.exists()
    });
    let waiters =
        [ports[0], ports[1]].map(|port| Background::start(&cluster, psql(port, DB, "SELECT txid_current(), 'done'")));
    wait_metric(&cluster, 0, "pgbouncer_paused", "", 1);
    reload(&cluster.nodes[0], &json!({"postgresql": {"pre_promote": "false"}}));
    cluster.nodes[0].kill_agent();
    std::fs::remove_file(promoting).unwrap();
    cluster.nodes[0].start();
    waiters.into_iter().for_each(|waiter| waiter.ends_with(&cluster, "|done"));
    wait_reaching(&cluster, &ports, 1);
}

#[apply(system_test)]
fn pools_leave_a_lost_primary() {
    let (mut cluster, ports, _poolers) = start("pools-lost", 2, 1);
    // No guard: it would close the connections of the lost primary.
    reload(&cluster.nodes[0], &json!({"watchdog": {"mode": "off"}}));
    wait_metric(&cluster, 0, "guard_armed", "", 0);
    // Between two such slow commands, PgBouncer removes a killed database of the fallback from its list.
    let console = Way::delayed(ports[1], Duration::from_millis(400));
    let updates = |cluster: &Cluster| cluster.nodes[1].log().matches("PgBouncer points to").count();
    let before = updates(&cluster);
    reload(&cluster.nodes[1], &json!({"pgbouncer": {"port": console.port}}));
    cluster.wait("the slow console", 30, || updates(&cluster) > before);
    let (sleeper, backend) = Background::sleeper(&cluster, ports[1], DB);
    super::lose_host(&mut cluster, 0, backend);
    sleeper.ends_with(&cluster, "connection to server was lost");
    wait_metric(&cluster, 1, "pgbouncer_paused", "", 0);
    wait_reaching(&cluster, &ports[1..], 1);
    assert!(cluster.nodes[1].log().contains("closing the connections of My-App"), "{}", cluster.logs());
}

#[apply(system_test)]
#[needs(Full)]
fn all_processes_of_a_port_follow_and_are_resumed_without_their_agent() {
    let (mut cluster, ports, mut poolers) = start("pools-shared", 2, 3);
    let (dir, port) = (cluster.dir.join("pgbouncer-0"), free_ports(1)[0]);
    cluster.wait("the warning", 20, || cluster.nodes[0].log().contains("PgBouncer has so_reuseport"));
    let sockets = ["one", "two"].map(|name| {
        let ini = std::fs::read_to_string(dir.join("ini")).unwrap().replace(&ports[0].to_string(), &port.to_string());
        let socket = dir.join(name);
        std::fs::create_dir(&socket).unwrap();
        give_to_postgres(&socket);
        let ini = ini.replace("unix_socket_dir =", &format!("unix_socket_dir = {}", socket.display()));
        std::fs::write(socket.join("ini"), ini).unwrap();
        let mut command = as_postgres(PROGRAM);
        command.arg(socket.join("ini")).current_dir(&dir);
        poolers.push(Program::start(command, &socket.join("log")));
        socket
    });
    reload(&cluster.nodes[0], &json!({"pgbouncer": {"host": sockets, "port": port, "databases": {"added": ""}}}));
    let all_say = |database: &str, sql: &str, text: &str| {
        sockets.iter().all(|socket| {
            let mut command = psql(port, database, sql);
            command.env("PGHOST", socket).arg("-x");
            process::run(command).1.contains(text)
        })
    };
    cluster.wait("the new databases", 20, || all_say("pgbouncer", "SHOW DATABASES", "added"));
    cluster.switch_over(0, 1);
    let on_new_primary = format!("port|{}", cluster.nodes[1].pg_port);
    cluster.wait("both processes to follow", 30, || all_say(DB, "SHOW port", &on_new_primary));
    let has_resumer = |cluster: &Cluster| {
        let is_resumer =
            |pid: &u32| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"pg-pool-resumer\n");
        process::processes_below(&cluster.dir).iter().any(is_resumer)
    };
    cluster.wait("no resumer", 20, || !has_resumer(&cluster));

    // There is no leader after the leader stops, and the other agent dies with its pools paused.
    cluster.wait_streaming(1, 60);
    reload(&cluster.nodes[0], &json!({"pgbouncer": {"resume_timeout": 5}, "tags": {"nofailover": true}}));
    cluster.wait("the reload", 20, || cluster.nodes[0].get("/patroni").json()["tags"]["nofailover"] == true);
    cluster.nodes[1].agent.signal("TERM");
    cluster.wait("both processes to pause", 30, || all_say("pgbouncer", "SHOW DATABASES", "paused|1"));
    cluster.nodes[0].kill_agent();
    assert!(has_resumer(&cluster));
    cluster.wait("the resumer", 40, || cluster.nodes[0].log().contains("resumed PgBouncer, because"));
    assert!(all_say("pgbouncer", "RESUME added", "is not paused"));
}
