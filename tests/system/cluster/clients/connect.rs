//! `patroni connect` for a hand-written cluster.

use super::{Background, query, reached};
use crate::cluster::harness::{Cluster, NodeOptions};
use crate::common::installed::python_bin;
use crate::common::ports;
use std::process::Command;

/// Starts the proxy, which is given only the first member. Returns its port for the primary.
fn start(cluster: &Cluster, options: &[&str]) -> (Background, u16) {
    let port = ports::pair();
    let mut command = Command::new(env!("CARGO_BIN_EXE_patroni"));
    command.arg("connect").arg(format!("127.0.0.1:{}", cluster.nodes[0].api_port)).arg(format!("--listen={port}"));
    command.arg("--state-dir").arg(&cluster.dir).args(options);
    let proxy = Background::start(cluster, command);
    cluster
        .wait("the connection string", 30, || std::fs::read_to_string(&proxy.log).unwrap().contains("postgresql://"));
    (proxy, port)
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn connect_polls_python_members() {
    let mut cluster = Cluster::new("connect");
    let python = |number| NodeOptions { program: Some(python_bin().join("patroni")), ..NodeOptions::new(number) };
    cluster.add(python(0));
    cluster.wait_leader(60);
    let (proxy, port) = start(&cluster, &["--max-lag=16MB"]);
    assert!(std::fs::read_to_string(&proxy.log).unwrap().contains("without TLS"));
    assert_eq!(reached(&cluster, port, "postgres"), Ok(0));
    cluster.add(python(1));
    cluster.wait_streaming(1, 60);
    cluster.wait_running();
    cluster.wait("a reader on the new standby", 30, || reached(&cluster, port + 1, "postgres") == Ok(1));
    cluster.switch_over(0, 1);
    cluster.wait("a writer on the new primary", 30, || reached(&cluster, port, "postgres") == Ok(1));

    let (_impatient, port) = start(&cluster, &["--wait-timeout=1"]);
    cluster.nodes[0].stop();
    cluster.nodes[1].stop();
    let error = query(port, "postgres", "SELECT 1");
    assert!(error.contains("no primary within --wait-timeout"), "{error}");
}
