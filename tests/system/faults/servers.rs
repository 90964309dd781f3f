//! The servers of an external DCS, one on each node.

use super::cluster::{NODES, call};
use super::net::{STORE_PORT, address};
use crate::cluster::harness::store::{is_consul, is_version_2, is_zookeeper};
use crate::cluster::harness::{consul, http};
use crate::common::etcd::Etcd;
use crate::common::process::{as_postgres, give_to_postgres};
use crate::common::zookeeper::{Client, arguments};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The port between the servers.
const PEER_PORT: u16 = 2380;
const OTHER_PEER_PORT: u16 = 2381;
const TIMEOUT: Duration = Duration::from_secs(5);

fn at(node: usize) -> String {
    format!("{}:{STORE_PORT}", address(node))
}

fn socket(node: usize) -> SocketAddr {
    (address(node), STORE_PORT).into()
}

/// The DCS section of an agent. For Consul, the agent uses the server on its own node, as is customary.
pub fn section(node: usize) -> (&'static str, Value) {
    let all: Vec<String> = (0..NODES).map(at).collect();
    match () {
        () if is_consul() => ("consul", json!({"host": at(node)})),
        () if is_zookeeper() => ("zookeeper", json!({"hosts": all})),
        () if is_version_2() => ("etcd", json!({"hosts": all})),
        () => ("etcd3", json!({"hosts": all})),
    }
}

/// The server of a node, with its files in this directory.
pub fn server(node: usize, dir: &Path) -> Command {
    match () {
        () if is_consul() => consul_server(node, dir),
        () if is_zookeeper() => zookeeper_server(node, dir),
        () => etcd(node, dir),
    }
}

fn etcd(node: usize, dir: &Path) -> Command {
    let peers: Vec<String> = (0..NODES).map(|n| format!("http://{}:{PEER_PORT}", address(n))).collect();
    let mut etcd = Etcd::member(dir, &format!("http://{}", at(node)), &peers, node);
    etcd.as_postgres = true;
    etcd.fsync = true;
    if is_version_2() {
        etcd.options.push("--enable-v2".to_owned());
    }
    etcd.command()
}

fn consul_server(node: usize, dir: &Path) -> Command {
    let others: Vec<String> = (0..NODES).map(|n| format!("{}:{OTHER_PEER_PORT}", address(n))).collect();
    let config = json!({
        "server": true,
        "bootstrap_expect": NODES,
        "retry_join": others,
        "retry_interval": "1s",
        "node_name": format!("node-{node}"),
        "bind_addr": address(node),
        "client_addr": address(node),
        "data_dir": dir.join("consul"),
        "ports": {"http": STORE_PORT, "server": PEER_PORT, "serf_lan": OTHER_PEER_PORT, "serf_wan": -1, "dns": -1, "grpc": -1},
        "performance": {"raft_multiplier": 1},
        "disable_update_check": true,
    });
    let file = dir.join("consul.json");
    std::fs::write(&file, config.to_string()).unwrap();
    give_to_postgres(&file);
    let mut command = as_postgres("consul");
    command.current_dir(dir).args(["agent", "-config-file"]).arg(file);
    command
}

fn zookeeper_server(node: usize, dir: &Path) -> Command {
    let own = dir.join("zookeeper");
    std::fs::create_dir_all(&own).unwrap();
    std::fs::write(own.join("myid"), (node + 1).to_string()).unwrap();
    let mut lines = vec![
        "tickTime=1000".to_owned(),
        "initLimit=10".to_owned(),
        "syncLimit=3".to_owned(),
        format!("dataDir={}", own.display()),
        format!("clientPortAddress={}", address(node)),
        format!("clientPort={STORE_PORT}"),
        "maxClientCnxns=0".to_owned(),
        "admin.enableServer=false".to_owned(),
        "4lw.commands.whitelist=srvr".to_owned(),
    ];
    lines.extend((0..NODES).map(|n| format!("server.{}={}:{PEER_PORT}:{OTHER_PEER_PORT}", n + 1, address(n))));
    std::fs::write(own.join("zoo.cfg"), lines.join("\n")).unwrap();
    give_to_postgres(&own);
    let mut command = as_postgres("java");
    command.current_dir(dir).args(arguments(&own));
    command
}

/// Only etcd's API v3 has leases.
pub fn have_leases() -> bool {
    !(is_consul() || is_zookeeper() || is_version_2())
}

/// The value of a key: an empty string if it is missing, `None` if no server responds.
pub fn key(path: &str) -> Option<String> {
    (0..NODES).find_map(|node| {
        let mut found = match () {
            () if is_consul() => consul::read_at(socket(node), path, TIMEOUT)?,
            () if is_zookeeper() => {
                let value = Client::connect_to(socket(node)).ok()?.get(path).ok()?;
                return Some(value.unwrap_or_default());
            }
            () if is_version_2() => {
                let reply =
                    http::request_at(socket(node), "GET", &format!("/v2/keys{path}?quorum=true"), None, TIMEOUT)?;
                let json = reply.json();
                let is_response = json.get("node").is_some() || json["errorCode"] == 100;
                return is_response.then(|| json["node"]["value"].as_str().unwrap_or_default().to_owned());
            }
            () => return etcd_key(node, path),
        };
        Some(found.remove(path).unwrap_or_default())
    })
}

fn etcd_key(node: usize, path: &str) -> Option<String> {
    use base64::Engine as _;
    let base64 = base64::engine::general_purpose::STANDARD;
    let json = call(node, STORE_PORT, "POST", "/v3/kv/range", Some(&json!({ "key": base64.encode(path) })));
    json.get("header")?;
    let value = json.pointer("/kvs/0/value").and_then(Value::as_str).unwrap_or_default();
    String::from_utf8(base64.decode(value).ok()?).ok()
}

/// The node that runs the DCS leader.
pub fn leader() -> Option<usize> {
    if is_consul() {
        let reported = |node| call(node, STORE_PORT, "GET", "/v1/status/leader", None).as_str().map(str::to_owned);
        let leader = (0..NODES).find_map(|node| reported(node).filter(|text| !text.is_empty()))?;
        return (0..NODES).find(|node| leader == format!("{}:{PEER_PORT}", address(*node)));
    }
    if is_zookeeper() {
        return (0..NODES).find(|node| zookeeper_mode(*node).is_some_and(|mode| mode == "leader"));
    }
    (0..NODES).find(|node| {
        let json = call(*node, STORE_PORT, "POST", "/v3/maintenance/status", Some(&json!({})));
        json["leader"].is_string() && json["leader"] == json["header"]["member_id"]
    })
}

/// "leader" or "follower". `None` if the server is not part of a quorum.
fn zookeeper_mode(node: usize) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&socket(node), TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"srvr").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    text.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
}

/// Whether the node's server is a working member of the DCS.
pub fn is_healthy(node: usize) -> bool {
    if is_consul() {
        let ask = |path| call(node, STORE_PORT, "GET", path, None);
        let leads = ask("/v1/status/leader").as_str().is_some_and(|leader| !leader.is_empty());
        // Autopilot removes a server that is cut off, and gives it its vote back only some time after it has returned.
        let configuration = ask("/v1/operator/raft/configuration");
        let servers = configuration["Servers"].as_array().into_iter().flatten();
        return leads && servers.filter(|server| server["Voter"] == true).count() == NODES;
    }
    if is_zookeeper() {
        return zookeeper_mode(node).is_some();
    }
    call(node, STORE_PORT, "GET", "/health", None)["health"] == "true"
}
