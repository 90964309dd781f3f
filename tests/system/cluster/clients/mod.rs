//! Clients through the agent's proxy and through PgBouncer.

mod connect;
mod frameworks;
mod pg_hba;
pub mod pgbench;
pub mod pgbouncer;
pub mod proxy;
mod sessions;

use super::harness::{Cluster, Node, as_postgres, pg_bin};
use crate::common::process::{self, Program};
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;

/// Runs a PostgreSQL client as the superuser.
pub fn client(program: &str, port: u16, database: &str) -> Command {
    let mut command = as_postgres(pg_bin().join(program).to_str().unwrap());
    command.current_dir("/").env("PGPORT", port.to_string()).env("PGDATABASE", database);
    command.envs([
        ("PGHOST", "127.0.0.1"),
        ("PGUSER", "postgres"),
        ("PGPASSWORD", "super"),
        ("PGCONNECT_TIMEOUT", "90"),
    ]);
    command
}

fn psql(port: u16, database: &str, sql: &str) -> Command {
    let mut command = client("psql", port, database);
    command.args(["-wXAtq", "-c", sql]);
    command
}

/// The rows, or the error.
fn query(port: u16, database: &str, sql: &str) -> String {
    process::run(psql(port, database, sql)).1.trim().to_owned()
}

/// The member that a connection to this port reaches.
fn reached(cluster: &Cluster, port: u16, database: &str) -> Result<usize, String> {
    let response = query(port, database, "SHOW port");
    cluster.nodes.iter().position(|node| node.pg_port.to_string() == response).ok_or(response)
}

/// A client that runs in the background.
struct Background {
    program: Program,
    log: PathBuf,
}

impl Background {
    fn start(cluster: &Cluster, command: Command) -> Self {
        let log = cluster.dir.join(format!("client-{}.log", fastrand::u64(..)));
        Self { program: Program::start(command, &log), log }
    }

    /// Starts a query that runs until cancelled. Also returns the PID of its backend.
    fn sleeper(cluster: &Cluster, port: u16, database: &str) -> (Self, u32) {
        let sql = format!("SELECT pg_sleep(600), {}", fastrand::u32(..));
        let (sleeper, mut pid) = (Self::start(cluster, psql(port, database, &sql)), None);
        let find = format!("SELECT pid FROM pg_stat_activity WHERE query = '{sql}'");
        cluster.wait("the long query", 20, || {
            pid = cluster.nodes.iter().find_map(|node| node.sql(&find).ok()?.parse().ok());
            pid.is_some()
        });
        (sleeper, pid.unwrap())
    }

    #[track_caller]
    fn ends_with(mut self, cluster: &Cluster, text: &str) {
        cluster.wait("the end of a client", 30, || self.program.ended().is_some());
        let output = std::fs::read_to_string(&self.log).unwrap();
        assert!(output.contains(text), "{output}\n{}", cluster.logs());
    }
}

/// Changes a member's configuration file and reloads it.
fn reload(node: &Node, change: &Value) {
    let mut config = serde_json::from_str(&std::fs::read_to_string(&node.config_file).unwrap()).unwrap();
    patroni::config::patch(&mut config, change.as_object().unwrap());
    std::fs::write(&node.config_file, Value::Object(config).to_string()).unwrap();
    node.agent.signal("HUP");
}

/// Waits until a member's series whose labels contain `label` has the value.
fn wait_metric(cluster: &Cluster, node: usize, name: &str, label: &str, value: u32) {
    let (start, end) = (format!("patroni_{name}{{"), format!(" {value}"));
    let fits = |line: &str| line.starts_with(&start) && line.contains(label) && line.ends_with(&end);
    cluster.wait(&format!("{name} {label}{end}"), 20, || cluster.nodes[node].get("/metrics").body.lines().any(fits));
}

/// Simulates the loss of the primary's host: the backend keeps its connection open and sends nothing.
fn lose_host(cluster: &mut Cluster, node: usize, backend: u32) {
    process::kill("STOP", backend);
    process::kill("STOP", cluster.nodes[node].postmaster().unwrap());
    cluster.nodes[node].kill_agent();
    // Avoids waiting for the lease to expire.
    if cluster.store.etcd_port() != 0 {
        cluster.store.delete(&format!("/service/{}/leader", cluster.scope));
    }
}
