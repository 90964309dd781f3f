//! The DCS of a test cluster, which is a parameter of the test.
//!
//! The embedded store has three nodes without PostgreSQL, and each agent adds one. The three are a majority with up to
//! two agents.

use super::http::request;
use super::{consul, zookeeper};
use crate::common::etcd::Etcd;
use crate::common::kube_api::KubeApi;
use crate::common::process::{Program, as_postgres, free_ports, give_to_postgres, use_kubeconfig};
use crate::runner::{Dcs, parameters};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use patroni::clock::Clock;
use patroni::config::settings::Secret;
use patroni::dcs::failover::Retries;
use patroni::dcs::raft::protocol::{Action, Command, Request, Response};
use patroni::dcs::raft::{Client, Security, Wire};
use patroni::dcs::raft::{RaftPace, RaftSettings};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Longer than an election takes, also on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

pub fn is_embedded() -> bool {
    parameters().dcs == Dcs::Raft
}

/// Whether the test runs on etcd's API v2.
pub fn is_version_2() -> bool {
    parameters().dcs == Dcs::Etcd2
}

pub fn is_consul() -> bool {
    parameters().dcs == Dcs::Consul
}

pub fn is_kubernetes() -> bool {
    parameters().dcs == Dcs::Kubernetes
}

pub fn is_zookeeper() -> bool {
    parameters().dcs == Dcs::ZooKeeper
}

/// The processes of the DCS.
pub struct Store {
    dir: PathBuf,
    programs: Vec<Program>,
    place: Endpoint,
    /// Use etcd's API v2.
    version_2: bool,
}

enum Endpoint {
    /// The port.
    Consul(u16),
    /// Ports for clients and for peers.
    Etcd(u16, u16),
    /// Addresses of the nodes.
    Raft(Vec<String>),
    Kubernetes(KubeApi),
    /// The port.
    ZooKeeper(u16),
}

impl Store {
    /// The names that [`Self::section`] can return.
    pub const SECTIONS: [&str; 6] = ["consul", "etcd", "etcd3", "kubernetes", "raft", "zookeeper"];

    /// Starts a new DCS. The binaries are in `dir/bin`.
    pub fn start(dir: &Path) -> Self {
        let place = match parameters().dcs {
            Dcs::Consul => Endpoint::Consul(consul::prepare(dir)),
            Dcs::Etcd2 | Dcs::Etcd3 => Endpoint::Etcd(free_ports(1)[0], free_ports(1)[0]),
            Dcs::Kubernetes => {
                let (api, file) = (KubeApi::start(free_ports(1)[0]), dir.join("kubeconfig"));
                api.write_kubeconfig(&file);
                use_kubeconfig(&file);
                Endpoint::Kubernetes(api)
            }
            Dcs::Raft => Endpoint::Raft(free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")).collect()),
            Dcs::ZooKeeper => Endpoint::ZooKeeper(zookeeper::prepare(dir)),
        };
        let mut store = Self { dir: dir.to_owned(), programs: Vec::new(), place, version_2: is_version_2() };
        store.start_again();
        store
    }

    /// Starts an etcd for `etcd3`, regardless of the DCS under test.
    pub fn start_etcd3(dir: &Path) -> Self {
        let ports = free_ports(2);
        let programs = vec![start_etcd(dir, ports[0], ports[1])];
        Self { dir: dir.to_owned(), programs, place: Endpoint::Etcd(ports[0], ports[1]), version_2: false }
    }

    /// Starts the DCS again on its existing data.
    pub fn start_again(&mut self) {
        self.programs = match &self.place {
            Endpoint::Consul(_) => vec![consul::start(&self.dir)],
            Endpoint::ZooKeeper(_) => vec![zookeeper::start(&self.dir)],
            Endpoint::Etcd(client, peer) => vec![start_etcd(&self.dir, *client, *peer)],
            Endpoint::Raft(nodes) => nodes.iter().map(|node| start_node(&self.dir, node, nodes)).collect(),
            Endpoint::Kubernetes(api) => {
                api.freeze(false);
                Vec::new()
            }
        };
    }

    /// Sends a signal to all processes of the DCS.
    pub fn signal(&self, name: &str) {
        if let Endpoint::Kubernetes(api) = &self.place {
            // The mock runs in this process, so it cannot be killed.
            api.freeze(name != "CONT");
        }
        self.programs.iter().for_each(|program| program.signal(name));
    }

    /// Whether all processes of the DCS have exited.
    pub fn ended(&mut self) -> bool {
        self.programs.iter_mut().all(|program| program.ended().is_some())
    }

    /// etcd's client port, or 0 for another DCS.
    pub fn etcd_port(&self) -> u16 {
        match self.place {
            Endpoint::Etcd(client, _) => client,
            Endpoint::Consul(_) | Endpoint::Raft(_) | Endpoint::Kubernetes(_) | Endpoint::ZooKeeper(_) => 0,
        }
    }

    /// The reason and message of each Kubernetes Event. `None` for another DCS.
    pub fn events(&self) -> Option<Vec<String>> {
        if let Endpoint::Kubernetes(api) = &self.place { Some(api.events()) } else { None }
    }

    /// Kubernetes API requests since the last call, by method and resource. Empty for another DCS.
    pub fn api_requests(&self) -> BTreeMap<String, u64> {
        if let Endpoint::Kubernetes(api) = &self.place { api.requests() } else { BTreeMap::new() }
    }

    /// The DCS section of a member's configuration.
    pub fn section(&self, scope: &str, member: &str) -> (&'static str, Value) {
        match &self.place {
            Endpoint::Kubernetes(api) => {
                api.make_pod(scope, member);
                let labels = json!({"application": "patroni"});
                (
                    "kubernetes",
                    json!({"context": "test", "labels": labels, "use_endpoints": true, "pod_ip": "10.0.0.1"}),
                )
            }
            Endpoint::Consul(port) => ("consul", json!({"host": format!("127.0.0.1:{port}")})),
            Endpoint::ZooKeeper(port) => ("zookeeper", json!({"hosts": [format!("127.0.0.1:{port}")]})),
            Endpoint::Etcd(client, _) => {
                let section = if self.version_2 { "etcd" } else { "etcd3" };
                (section, json!({"host": format!("127.0.0.1:{client}")}))
            }
            Endpoint::Raft(nodes) => {
                let own = format!("127.0.0.1:{}", free_ports(1)[0]);
                ("raft", json!({"self_addr": own, "partner_addrs": nodes, "data_dir": self.dir.join("raft")}))
            }
        }
    }

    /// All keys with this prefix, or `None` if there is no response.
    pub fn read(&self, prefix: &str) -> Option<BTreeMap<String, String>> {
        match &self.place {
            Endpoint::Consul(port) => consul::read(*port, prefix),
            Endpoint::ZooKeeper(port) => zookeeper::read(*port, prefix),
            Endpoint::Etcd(client, _) if self.version_2 => read_version_2(*client, prefix),
            Endpoint::Etcd(client, _) => read_etcd(*client, prefix),
            Endpoint::Raft(nodes) => read_embedded(&guest(nodes.clone(), None), prefix, TIMEOUT),
            Endpoint::Kubernetes(api) => {
                Some(api.keys().into_iter().filter(|(key, _)| key.starts_with(prefix)).collect())
            }
        }
    }

    /// Writes a key to etcd v3. Returns false for any other DCS.
    pub fn put(&self, key: &str, value: &str) -> bool {
        let (Endpoint::Etcd(client, _), false) = (&self.place, self.version_2) else { return false };
        let body = json!({"key": BASE64.encode(key), "value": BASE64.encode(value)});
        request(*client, "POST", "/v3/kv/put", Some(&body)).unwrap().code == 200
    }

    /// Deletes all keys with this prefix.
    pub fn delete(&self, prefix: &str) {
        match &self.place {
            Endpoint::Kubernetes(api) => api.delete(prefix),
            Endpoint::Consul(port) => consul::delete(*port, prefix),
            Endpoint::ZooKeeper(port) => zookeeper::delete(*port, prefix),
            Endpoint::Etcd(client, _) if self.version_2 => {
                // The root itself cannot be deleted.
                let prefix = if prefix == "/" { "/service" } else { prefix.trim_end_matches('/') };
                let reply = request(*client, "DELETE", &format!("/v2/keys{prefix}?recursive=true"), None);
                assert_eq!(reply.unwrap().code, 200);
            }
            Endpoint::Etcd(client, _) => {
                let reply = request(*client, "POST", "/v3/kv/deleterange", Some(&etcd_range(prefix)));
                assert_eq!(reply.unwrap().code, 200);
            }
            Endpoint::Raft(nodes) => {
                let action = Action::DeletePrefix { prefix: prefix.to_owned() };
                let change = Command { id: 1, writer: 0, session: None, action };
                let response = ask(&guest(nodes.clone(), None), Request::Write(change), TIMEOUT);
                assert!(matches!(response, Some(Response::Applied(Ok(_)))), "{response:?}");
            }
        }
    }
}

fn start_etcd(dir: &Path, client: u16, peer: u16) -> Program {
    let mut etcd = Etcd::single(dir, client, peer);
    etcd.as_postgres = true;
    if is_version_2() {
        etcd.options.push("--enable-v2".to_owned());
    }
    etcd.start()
}

fn etcd_range(prefix: &str) -> Value {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix") += 1;
    json!({"key": BASE64.encode(prefix), "range_end": BASE64.encode(end)})
}

fn read_etcd(port: u16, prefix: &str) -> Option<BTreeMap<String, String>> {
    let reply = request(port, "POST", "/v3/kv/range", Some(&etcd_range(prefix)))?.json();
    let text = |value: &Value| {
        let bytes = BASE64.decode(value.as_str().unwrap_or_default()).unwrap();
        String::from_utf8(bytes).unwrap()
    };
    // The list is omitted if there are no keys.
    let pairs = reply["kvs"].as_array().cloned().unwrap_or_default();
    reply.get("header")?;
    Some(pairs.iter().map(|pair| (text(&pair["key"]), text(&pair["value"]))).collect())
}

fn read_version_2(port: u16, prefix: &str) -> Option<BTreeMap<String, String>> {
    fn collect(node: &Value, found: &mut BTreeMap<String, String>) {
        if let (Some(key), Some(value)) = (node["key"].as_str(), node["value"].as_str()) {
            found.insert(key.to_owned(), value.to_owned());
        }
        node["nodes"].as_array().into_iter().flatten().for_each(|node| collect(node, found));
    }
    let path = format!("/v2/keys{}?recursive=true&quorum=true", prefix.trim_end_matches('/'));
    let mut found = BTreeMap::new();
    collect(&request(port, "GET", &path, None)?.json()["node"], &mut found);
    Some(found)
}

fn start_node(dir: &Path, address: &str, all: &[String]) -> Program {
    let name = format!("node-{}", address.rsplit(':').next().unwrap());
    let file = dir.join(format!("{name}.yml"));
    let config = json!({"raft": {"self_addr": address, "partner_addrs": all, "data_dir": dir.join("raft")}});
    std::fs::write(&file, config.to_string()).unwrap();
    give_to_postgres(&file);
    let mut command = as_postgres(dir.join("bin/patroni_raft_controller").to_str().unwrap());
    command.arg(&file).current_dir(dir);
    Program::start(command, &dir.join(format!("{name}.log")))
}

/// Settings for a client that runs no node.
pub fn guest(nodes: Vec<String>, password: Option<&str>) -> RaftSettings {
    RaftSettings {
        self_addr: None,
        bind_addr: None,
        partner_addrs: nodes,
        password: password.map(Secret::new),
        data_dir: PathBuf::new(),
        cacert: None,
        cert: None,
        key: None,
        revoked_keys: Vec::new(),
        spare_voters: Vec::new(),
        pace: RaftPace::default(),
    }
}

/// All keys of the embedded store with this prefix, or `None` on timeout.
pub fn read_embedded(raft: &RaftSettings, prefix: &str, time_limit: Duration) -> Option<BTreeMap<String, String>> {
    match ask(raft, Request::Read { prefix: prefix.to_owned() }, time_limit)? {
        Response::Items { items, .. } => Some(items.into_iter().map(|item| (item.key, item.value)).collect()),
        other => panic!("{other:?}"),
    }
}

/// Sends a request to the nodes. `None` on timeout.
fn ask(raft: &RaftSettings, request: Request, time_limit: Duration) -> Option<Response> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let clock = Clock::system();
        let wire = Arc::new(Wire::new(Arc::new(Security::new(raft).unwrap()), clock.clone()));
        Client::new(None, wire, raft.partner_addrs.clone(), 0, clock)
            .ask(request, Retries::UntilTimeout, time_limit)
            .await
            .ok()
    })
}
