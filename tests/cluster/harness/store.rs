//! The store of a test's members: an etcd, with `PATRONI_TEST_DCS=etcd` by its API of version 2, with `consul` a Consul, with `zookeeper` a ZooKeeper, with `kubernetes` an
//! API server as the store sees one, or with `raft` the embedded one. Of that there are three nodes without PostgreSQL, which are a majority
//! beside up to two agents, and each agent brings one more.

use super::http::request;
use super::process::{Program, as_postgres, free_ports, give_to_postgres, missing, use_kubeconfig, without};
use crate::kube_api::KubeApi;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use patroni::clock::Clock;
use patroni::config::settings::Secret;
use patroni::dcs::failover::Patience;
use patroni::dcs::raft::protocol::{Action, Answer, Command, Request};
use patroni::dcs::raft::{Client, Security, Wire};
use patroni::dcs::raft::{RaftPace, RaftSettings};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[path = "consul.rs"]
pub mod consul;
#[path = "zookeeper.rs"]
pub mod zookeeper;

/// Longer than an election takes, also on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the tests run on the embedded store.
pub fn is_embedded() -> bool {
    match std::env::var("PATRONI_TEST_DCS").as_deref() {
        Ok("raft") => true,
        Err(_) | Ok("" | "consul" | "etcd" | "etcd3" | "kubernetes" | "zookeeper") => false,
        Ok(other) => panic!("PATRONI_TEST_DCS={other}: consul, etcd, etcd3, kubernetes, raft and zookeeper are there"),
    }
}

/// Whether they run on etcd's API of version 2.
pub fn is_version_2() -> bool {
    std::env::var("PATRONI_TEST_DCS").as_deref() == Ok("etcd")
}

pub fn is_consul() -> bool {
    std::env::var("PATRONI_TEST_DCS").as_deref() == Ok("consul")
}

pub fn is_zookeeper() -> bool {
    std::env::var("PATRONI_TEST_DCS").as_deref() == Ok("zookeeper")
}

/// What has to be installed for it; ZooKeeper's library, too.
pub fn programs() -> &'static [&'static str] {
    match () {
        () if is_embedded() => &[],
        () if is_consul() => &["consul"],
        () if is_zookeeper() && !Path::new(zookeeper::JAR).exists() => &["zookeeper.jar"],
        () if is_zookeeper() => &["java"],
        () => &["etcd"],
    }
}

/// The programs that keep it.
pub struct Store {
    dir: PathBuf,
    programs: Vec<Program>,
    place: Place,
    /// An etcd is asked by its API of version 2.
    version_2: bool,
}

enum Place {
    /// Its port.
    Consul(u16),
    /// Ports for clients and for peers.
    Etcd(u16, u16),
    /// Addresses of the nodes.
    Raft(Vec<String>),
    Kubernetes(KubeApi),
    /// Its port.
    ZooKeeper(u16),
}

impl Store {
    /// Starts a new one. `dir` holds the programs in `bin`.
    pub fn start(dir: &Path) -> Self {
        let place = if is_embedded() {
            Place::Raft(free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")).collect())
        } else if std::env::var("PATRONI_TEST_DCS").as_deref() == Ok("kubernetes") {
            let (api, file) = (KubeApi::start(free_ports(1)[0]), dir.join("kubeconfig"));
            api.write_kubeconfig(&file);
            use_kubeconfig(&file);
            Place::Kubernetes(api)
        } else if is_consul() {
            Place::Consul(consul::prepare(dir))
        } else if is_zookeeper() {
            Place::ZooKeeper(zookeeper::prepare(dir))
        } else {
            let ports = free_ports(2);
            Place::Etcd(ports[0], ports[1])
        };
        let mut store = Self { dir: dir.to_owned(), programs: Vec::new(), place, version_2: is_version_2() };
        store.start_again();
        store
    }

    /// Starts an etcd for `etcd3`, whichever store is tested. `None` (with a message) where there is none.
    pub fn start_etcd3(dir: &Path) -> Option<Self> {
        if let Some(program) = missing(&["etcd"]) {
            without(program);
            return None;
        }
        let ports = free_ports(2);
        let programs = vec![start_etcd(dir, ports[0], ports[1])];
        Some(Self { dir: dir.to_owned(), programs, place: Place::Etcd(ports[0], ports[1]), version_2: false })
    }

    /// Starts it on the data that it has left.
    pub fn start_again(&mut self) {
        self.programs = match &self.place {
            Place::Consul(_) => vec![consul::start(&self.dir)],
            Place::ZooKeeper(_) => vec![zookeeper::start(&self.dir)],
            Place::Etcd(client, peer) => vec![start_etcd(&self.dir, *client, *peer)],
            Place::Raft(nodes) => nodes.iter().map(|node| start_node(&self.dir, node, nodes)).collect(),
            Place::Kubernetes(_) => Vec::new(),
        };
    }

    /// Sends a signal to all its programs.
    pub fn signal(&self, name: &str) {
        if let Place::Kubernetes(api) = &self.place {
            api.freeze(name == "STOP");
        }
        self.programs.iter().for_each(|program| program.signal(name));
    }

    /// Whether all its programs have ended.
    pub fn ended(&mut self) -> bool {
        self.programs.iter_mut().all(|program| program.ended().is_some())
    }

    /// etcd's port for clients; 0: there is none.
    pub fn etcd_port(&self) -> u16 {
        match self.place {
            Place::Etcd(client, _) => client,
            Place::Consul(_) | Place::Raft(_) | Place::Kubernetes(_) | Place::ZooKeeper(_) => 0,
        }
    }

    /// What the API of Kubernetes was asked since the last call, by method and resource; empty with another store.
    pub fn api_requests(&self) -> BTreeMap<String, u64> {
        if let Place::Kubernetes(api) = &self.place { api.requests() } else { BTreeMap::new() }
    }

    /// A member's section of its configuration.
    pub fn section(&self, scope: &str, member: &str) -> (&'static str, Value) {
        match &self.place {
            Place::Kubernetes(api) => {
                api.make_pod(scope, member);
                let labels = json!({"application": "patroni"});
                ("kubernetes", json!({"labels": labels, "use_endpoints": true, "pod_ip": "10.0.0.1"}))
            }
            Place::Consul(port) => ("consul", json!({"host": format!("127.0.0.1:{port}")})),
            Place::ZooKeeper(port) => ("zookeeper", json!({"hosts": [format!("127.0.0.1:{port}")]})),
            Place::Etcd(client, _) => {
                let section = if self.version_2 { "etcd" } else { "etcd3" };
                (section, json!({"host": format!("127.0.0.1:{client}")}))
            }
            Place::Raft(nodes) => {
                let own = format!("127.0.0.1:{}", free_ports(1)[0]);
                ("raft", json!({"self_addr": own, "partner_addrs": nodes, "data_dir": self.dir.join("raft")}))
            }
        }
    }

    /// All keys that begin so; `None`: no answer.
    pub fn read(&self, prefix: &str) -> Option<BTreeMap<String, String>> {
        match &self.place {
            Place::Consul(port) => consul::read(*port, prefix),
            Place::ZooKeeper(port) => zookeeper::read(*port, prefix),
            Place::Etcd(client, _) if self.version_2 => read_version_2(*client, prefix),
            Place::Etcd(client, _) => read_etcd(*client, prefix),
            Place::Raft(nodes) => read_embedded(&guest(nodes.clone(), None), prefix, TIMEOUT),
            Place::Kubernetes(api) => Some(api.keys().into_iter().filter(|(key, _)| key.starts_with(prefix)).collect()),
        }
    }

    /// Deletes all keys that begin so.
    pub fn delete(&self, prefix: &str) {
        match &self.place {
            Place::Kubernetes(_) => panic!("a test that deletes keys is not for Kubernetes"),
            Place::Consul(port) => consul::delete(*port, prefix),
            Place::ZooKeeper(port) => zookeeper::delete(*port, prefix),
            Place::Etcd(client, _) if self.version_2 => {
                // The root itself cannot be deleted.
                let prefix = if prefix == "/" { "/service" } else { prefix.trim_end_matches('/') };
                let reply = request(*client, "DELETE", &format!("/v2/keys{prefix}?recursive=true"), None);
                assert_eq!(reply.unwrap().code, 200);
            }
            Place::Etcd(client, _) => {
                let reply = request(*client, "POST", "/v3/kv/deleterange", Some(&etcd_range(prefix)));
                assert_eq!(reply.unwrap().code, 200);
            }
            Place::Raft(nodes) => {
                let action = Action::DeletePrefix { prefix: prefix.to_owned() };
                let change = Command { id: 1, writer: 0, session: None, action };
                let answer = ask(&guest(nodes.clone(), None), Request::Write(change), TIMEOUT);
                assert!(matches!(answer, Some(Answer::Applied(Ok(_)))), "{answer:?}");
            }
        }
    }
}

fn start_etcd(dir: &Path, client: u16, peer: u16) -> Program {
    let mut command = as_postgres("etcd");
    command
        .current_dir(dir)
        // The disk has other things to do.
        .args(["--unsafe-no-fsync", "--name", "test", "--log-level", "warn", "--data-dir"])
        .arg(dir.join("etcd"))
        .arg(format!("--listen-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--advertise-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
        .arg(format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"))
        .arg(format!("--initial-cluster=test=http://127.0.0.1:{peer}"));
    if is_version_2() {
        command.arg("--enable-v2");
    }
    Program::start(command, &dir.join("etcd.log"))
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
    // Without keys there is no list.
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

/// The settings of somebody who keeps no node himself.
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
        pace: RaftPace::default(),
    }
}

/// All keys of the embedded store that begin so; `None`: no answer in time.
pub fn read_embedded(raft: &RaftSettings, prefix: &str, patience: Duration) -> Option<BTreeMap<String, String>> {
    match ask(raft, Request::Read { prefix: prefix.to_owned() }, patience)? {
        Answer::Items { items, .. } => Some(items.into_iter().map(|item| (item.key, item.value)).collect()),
        other => panic!("{other:?}"),
    }
}

/// Asks the nodes. `None`: no answer in time.
fn ask(raft: &RaftSettings, request: Request, patience: Duration) -> Option<Answer> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let clock = Clock::system();
        let wire = Arc::new(Wire::new(Arc::new(Security::new(raft).unwrap()), clock.clone()));
        Client::new(None, wire, raft.partner_addrs.clone(), 0, clock)
            .ask(request, Patience::Budget, patience)
            .await
            .ok()
    })
}
