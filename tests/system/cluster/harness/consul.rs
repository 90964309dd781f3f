//! Consul for the members of a test.

use super::http::{request, request_at};
use crate::common::process::{Program, as_postgres, free_ports, give_to_postgres};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Writes its configuration and returns its port.
pub fn prepare(dir: &Path) -> u16 {
    let ports = free_ports(3);
    let config = json!({
        "server": true,
        "bootstrap": true,
        "node_name": "test",
        "bind_addr": "127.0.0.1",
        "data_dir": dir.join("consul"),
        "ports": {"http": ports[0], "server": ports[1], "serf_lan": ports[2], "serf_wan": -1, "dns": -1, "grpc": -1},
        "performance": {"raft_multiplier": 1},
        "session_ttl_min": "1s",
        "disable_update_check": true,
    });
    let file = dir.join("consul.json");
    std::fs::write(&file, config.to_string()).unwrap();
    give_to_postgres(&file);
    ports[0]
}

pub fn start(dir: &Path) -> Program {
    let mut command = as_postgres("consul");
    command.current_dir(dir).args(["agent", "-config-file"]).arg(dir.join("consul.json"));
    Program::start(command, &dir.join("consul.log"))
}

/// All keys with this prefix, or `None` if there is no response.
pub fn read(port: u16, prefix: &str) -> Option<BTreeMap<String, String>> {
    read_at(([127, 0, 0, 1], port).into(), prefix, Duration::from_secs(30))
}

/// Like [`read`], for any server.
pub fn read_at(server: SocketAddr, prefix: &str, timeout: Duration) -> Option<BTreeMap<String, String>> {
    let reply = request_at(server, "GET", &format!("/v1/kv{prefix}?recurse=true&consistent=true"), None, timeout)?;
    if reply.code == 404 {
        return Some(BTreeMap::new());
    }
    let pair = |node: &Value| {
        let value = BASE64.decode(node["Value"].as_str().unwrap_or_default()).ok()?;
        Some((format!("/{}", node["Key"].as_str()?), String::from_utf8(value).ok()?))
    };
    (reply.code == 200).then(|| reply.json().as_array().into_iter().flatten().filter_map(pair).collect())
}

/// Deletes all keys with this prefix.
pub fn delete(port: u16, prefix: &str) {
    assert_eq!(request(port, "DELETE", &format!("/v1/kv{prefix}?recurse=true"), None).unwrap().code, 200);
}
