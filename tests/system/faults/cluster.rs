//! Three nodes on a private network. Each runs an agent, PostgreSQL and a DCS node.

use super::client::{PORT, Way};
use super::net::{Network, address};
use super::workload::{self, Ways};
use super::{disk, servers, store};
use crate::cluster::harness::http;
use crate::cluster::harness::store::is_embedded;
use crate::common::process::{self, Program, as_postgres, give_to_postgres, kill, kill_everything_below, pg_bin};
use crate::common::signal::{kill_all, runs};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

pub const NODES: usize = 3;
pub const API_PORT: u16 = 8008;
pub const SCOPE: &str = "batman";

/// How the cluster replicates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Asynchronous,
    Synchronous,
    Quorum,
}

impl Mode {
    pub fn setting(self) -> Value {
        match self {
            Self::Asynchronous => json!(false),
            Self::Synchronous => json!(true),
            Self::Quorum => json!("quorum"),
        }
    }
}

/// The configuration of the cluster.
#[derive(Clone, Debug)]
pub struct Make {
    pub mode: Mode,
    /// Whether the guard is enabled.
    pub guard: bool,
    pub failsafe: bool,
    /// Whether a member that pg_rewind cannot repair is copied again.
    pub copies_diverged: bool,
    /// Seconds; below 20 with `short_leases`.
    pub ttl: u64,
    /// Another agent binary. It gets none of our additional settings.
    pub program: Option<PathBuf>,
    /// The other nodes run only a DCS server.
    pub members: usize,
    /// The pause between two checks of a condition.
    pub poll: Duration,
}

impl Make {
    /// Our agent with the recommended settings. `PATRONI_FAULTS_TTL` selects a short lease.
    pub fn ours(mode: Mode) -> Self {
        let ttl = std::env::var("PATRONI_FAULTS_TTL").map_or(20, |text| text.parse().unwrap());
        let poll = Duration::from_millis(50);
        Self { mode, guard: true, failsafe: false, copies_diverged: true, ttl, program: None, members: NODES, poll }
    }

    /// Our agent without the guard.
    pub fn unguarded(mode: Mode) -> Self {
        Self { guard: false, ..Self::ours(mode) }
    }

    /// Another agent, for comparison.
    pub fn other(program: PathBuf, mode: Mode) -> Self {
        Self { guard: false, program: Some(program), ..Self::ours(mode) }
    }
}

struct Node {
    name: String,
    dir: PathBuf,
    data_dir: PathBuf,
    config_file: PathBuf,
    log_file: PathBuf,
    agent: Option<Program>,
    /// The DCS server. The embedded store has none.
    server: Option<Program>,
    _disks: [disk::Small; 2],
}

/// The small disks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disk {
    /// PostgreSQL's data directory.
    Data,
    /// The node's file of the embedded store.
    Store,
}

impl Disk {
    fn below(self, dir: &Path) -> PathBuf {
        dir.join(if self == Self::Data { "disk" } else { "store" })
    }
}

pub struct Cluster {
    pub network: Network,
    pub make: Make,
    pub dir: PathBuf,
    nodes: Vec<Node>,
    slowdown: Option<Program>,
}

impl Cluster {
    /// Starts a healthy cluster with the workload's tables.
    pub fn start(test: &str, make: Make) -> Self {
        let mut cluster = Self::without_agents(test, make);
        cluster.form();
        cluster
    }

    /// Creates the nodes and starts the DCS servers. The configuration files can be changed before [`Self::form`].
    pub fn without_agents(test: &str, make: Make) -> Self {
        let network = Network::new(NODES);
        let dir = crate::common::scratch::directory(test);
        crate::common::scratch::link_programs(&dir.join("bin"));
        let own = dir.join("bin/patroni");
        give_to_postgres(&dir);
        let program = make.program.clone().unwrap_or(own);
        let mut cluster =
            Self { network, make: Make { program: Some(program), ..make }, dir, nodes: Vec::new(), slowdown: None };
        for n in 0..NODES {
            let node = cluster.node(n);
            cluster.nodes.push(node);
            cluster.start_server(n);
        }
        if !is_embedded() {
            cluster.wait("the store", 30, || store::ailment().is_none());
        }
        cluster
    }

    pub fn form(&mut self) {
        for n in 0..self.make.members {
            self.start_agent(n);
            // The embedded store needs all nodes to start.
            if n == 0 && !is_embedded() {
                self.wait("a leader", 60, || self.leader().is_some());
            }
        }
        self.wait_healthy(90);
        workload::prepare(&self.ways(self.leader().unwrap()).socket);
    }

    fn node(&self, number: usize) -> Node {
        let name = name(number);
        let dir = self.dir.join(&name);
        let mount = |disk: Disk, size: &str| disk::Small::mount(&disk.below(&dir), size);
        // Space for the database with its WAL, and for a second copy during a rewind or reinitialization.
        let disks = [mount(Disk::Data, "400m"), mount(Disk::Store, "16m")];
        give_to_postgres(&dir);
        let data_dir = dir.join("disk/data");
        let mut config = json!({
            "scope": SCOPE,
            "name": name,
            "restapi": {
                "listen": format!("{}:{API_PORT}", address(number)),
                "connect_address": format!("{}:{API_PORT}", address(number)),
            },
            "bootstrap": {
                "dcs": {
                    "ttl": self.make.ttl, "loop_wait": 2, "retry_timeout": 3,
                    "synchronous_mode": self.make.mode.setting(),
                    "failsafe_mode": self.make.failsafe,
                    "postgresql": {"use_pg_rewind": true, "parameters": {"max_connections": 200, "wal_keep_size": "64MB"}},
                },
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": format!("{}:{PORT}", address(number)),
                "connect_address": format!("{}:{PORT}", address(number)),
                "data_dir": data_dir,
                "bin_dir": pg_bin(),
                "pgpass": dir.join("pgpass"),
                "remove_data_directory_on_diverged_timelines": self.make.copies_diverged,
                "remove_data_directory_on_rewind_failure": true,
                "authentication": {
                    "superuser": {"username": "postgres", "password": "super"},
                    "replication": {"username": "replicator", "password": "rep"},
                    "rewind": {"username": "rewinder", "password": "rew"},
                },
                "parameters": {
                    "unix_socket_directories": dir,
                    "shared_buffers": "16MB",
                    "max_wal_size": "64MB",
                    "min_wal_size": "32MB",
                },
                "pg_hba": ["local all all trust", "host replication replicator all md5", "host all all all md5"],
            },
        });
        if self.make.ttl < 20 {
            let timing = json!({"short_leases": true, "loop_wait": 1, "retry_timeout": (self.make.ttl - 1) / 2});
            config["bootstrap"]["dcs"].as_object_mut().unwrap().extend(timing.as_object().cloned().unwrap());
        }
        let (name_of_store, store) = store::section(number, &Disk::Store.below(&dir));
        config[name_of_store] = store;
        config["watchdog"] = if self.make.guard { json!({"driver": "guard"}) } else { json!({"mode": "off"}) };
        let config_file = dir.join("patroni.yml");
        // JSON is YAML.
        std::fs::write(&config_file, serde_json::to_string_pretty(&config).unwrap()).unwrap();
        give_to_postgres(&config_file);
        let log_file = dir.join("log");
        Node { name, data_dir, config_file, log_file, agent: None, server: None, _disks: disks, dir }
    }

    /// Starts the DCS server of a node. The embedded store has none.
    fn start_server(&mut self, node: usize) {
        if !is_embedded() {
            let dir = &self.nodes[node].dir;
            let (command, log) = (servers::server(node, dir), dir.join("store.log"));
            self.nodes[node].server = Some(self.network.within(node, || Program::start(command, &log)));
        }
    }

    /// Starts all processes of a node.
    pub fn start_node(&mut self, node: usize) {
        self.start_server(node);
        self.start_agent(node);
    }

    /// Starts the process that runs the DCS on a node.
    pub fn start_store(&mut self, node: usize) {
        if is_embedded() { self.start_agent(node) } else { self.start_server(node) }
    }

    pub fn start_agent(&mut self, node: usize) {
        let at = &self.nodes[node];
        let mut command = as_postgres(self.make.program.as_ref().unwrap().to_str().unwrap());
        command.arg(&at.config_file).current_dir(&at.dir);
        let log = at.log_file.clone();
        self.nodes[node].agent = Some(self.network.within(node, || Program::start(command, &log)));
    }

    pub fn agent_runs(&self, node: usize) -> bool {
        self.nodes[node].agent.as_ref().is_some_and(|agent| runs(agent.pid()))
    }

    /// Kills the agent with SIGKILL.
    pub fn kill_agent(&mut self, node: usize) {
        // Dropping a program kills it.
        self.nodes[node].agent = None;
    }

    /// Kills the process that runs the DCS on a node: its server, or its agent.
    pub fn kill_store(&mut self, node: usize) {
        if is_embedded() { self.kill_agent(node) } else { self.nodes[node].server = None }
    }

    /// Sends a signal to all DCS servers.
    pub fn signal_store(&self, signal: &str) {
        let pids: Vec<u32> = self.nodes.iter().filter_map(|node| Some(node.server.as_ref()?.pid())).collect();
        kill_all(signal, &pids);
    }

    /// For the given time, each fsync of etcd takes that long.
    pub fn hang_disk_of_etcd(&mut self, node: usize, time: Duration) {
        let pid = self.nodes[node].server.as_ref().unwrap().pid().to_string();
        let slow = format!("inject=fdatasync:delay_enter={}", time.as_micros());
        let mut command = Command::new("timeout");
        command.arg(time.as_secs().to_string()).args([
            "strace",
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            "trace=fdatasync",
        ]);
        command.args(["-e", &slow, "-p", &pid]);
        self.slowdown = Some(Program::start(command, &self.dir.join("strace.log")));
    }

    /// The file of a node of the embedded store.
    pub fn store_file(&self, node: usize) -> PathBuf {
        let files = std::fs::read_dir(Disk::Store.below(&self.nodes[node].dir)).unwrap().flatten();
        let mut files = files.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|e| e == "redb"));
        files.next().expect("the file of the store")
    }

    /// Sends a signal to the agent of a node, if there is one.
    pub fn signal_agent(&self, node: usize, signal: &str) {
        if let Some(agent) = &self.nodes[node].agent {
            agent.signal(signal);
        }
    }

    /// Kills the postmaster with SIGKILL, if it runs. Its backends are left.
    pub fn kill_postmaster(&self, node: usize) {
        if let Some(pid) = self.postmaster(node).filter(|pid| self.network.pids(node).contains(pid)) {
            kill("KILL", pid);
        }
    }

    pub fn postmaster(&self, node: usize) -> Option<u32> {
        let text = std::fs::read_to_string(self.nodes[node].data_dir.join("postmaster.pid")).ok()?;
        text.lines().next()?.trim().parse().ok()
    }

    /// Sends a signal to every process of the server of a node.
    pub fn signal_server(&self, node: usize, signal: &str) {
        let pids: Vec<u32> = patroni::sys::server_processes(&self.nodes[node].data_dir, "postgres", None)
            .iter()
            .map(|process| u32::try_from(process.pid).unwrap())
            .collect();
        kill_all(signal, &pids);
    }

    /// Sends a signal to every process of a node.
    pub fn signal_node(&self, node: usize, signal: &str) {
        kill_all(signal, &self.network.pids(node));
    }

    /// Kills every process of a node with SIGKILL.
    pub fn kill_node(&mut self, node: usize) {
        // New processes may be forked in the meantime.
        for _ in 0..3 {
            self.signal_node(node, "KILL");
        }
        (self.nodes[node].agent, self.nodes[node].server) = (None, None);
        self.wait("the last process of the node to end", 10, || {
            self.signal_node(node, "KILL");
            self.network.pids(node).is_empty()
        });
    }

    /// Fills a disk to the last byte.
    pub fn fill_disk(&self, node: usize, disk: Disk) {
        disk::fill(&disk.below(&self.nodes[node].dir).join("ballast"));
    }

    /// Fills the data disk until this many bytes are free.
    pub fn fill_disk_but(&self, node: usize, bytes: u64) {
        let disk = Disk::Data.below(&self.nodes[node].dir);
        let space = rustix::fs::statvfs(&disk).unwrap();
        let size = usize::try_from(space.f_bavail * space.f_frsize - bytes).unwrap();
        std::fs::write(disk.join("ballast"), vec![0; size]).unwrap();
    }

    /// Removes the file that filled the disk.
    pub fn empty_disk(&self, node: usize, disk: Disk) {
        std::fs::remove_file(disk.below(&self.nodes[node].dir).join("ballast")).unwrap();
    }

    /// How to connect to the server of a node.
    pub fn ways(&self, node: usize) -> Ways {
        Ways { network: Way::Address(address(node)), socket: Way::Socket(self.nodes[node].dir.clone()) }
    }

    /// The node that holds the leader key.
    pub fn leader(&self) -> Option<usize> {
        let name = store::key("leader")?;
        self.nodes.iter().position(|node| node.name == name)
    }

    /// The status that a node's agent reports.
    pub fn status(&self, node: usize) -> Value {
        call(node, API_PORT, "GET", "/patroni", None)
    }

    /// Requests a switchover to any other member without waiting for it. A refused request is retried, because the
    /// candidates have only two seconds to respond.
    pub fn switch_over(&self, node: usize) {
        let body = json!({"leader": self.nodes[node].name});
        std::thread::spawn(move || {
            for _ in 0..10 {
                let at = (address(node), API_PORT).into();
                let reply = http::request_at(at, "POST", "/switchover", Some(&body), Duration::from_secs(60));
                if reply.is_none_or(|reply| reply.code == 200 || reply.body == "leader name does not match") {
                    return;
                }
                std::thread::sleep(Duration::from_secs(1));
            }
        });
    }

    /// Why the cluster is not healthy, if it is not. A healthy cluster has a primary, streaming standbys, a complete
    /// DCS, and the configured mode and guard in effect.
    pub fn ailment(&self) -> Option<String> {
        if let Some(reason) = store::ailment() {
            return Some(reason);
        }
        let Some(leader) = self.leader() else { return Some("no leader".to_owned()) };
        let sql = "SELECT count(*) FILTER (WHERE state = 'streaming' AND application_name ~ '^postgres-') FROM pg_stat_replication";
        let socket = self.ways(leader).socket;
        let streaming = workload::ask(&socket, sql);
        let members = self.make.members;
        if streaming != Some((members - 1).to_string()) {
            return Some(format!("node {leader} leads, streaming standbys: {streaming:?}"));
        }
        let timelines: Vec<Value> = (0..members).map(|n| self.status(n)["timeline"].clone()).collect();
        if timelines.iter().any(|t| !t.is_number() || *t != timelines[0]) {
            return Some(format!("timelines: {timelines:?}"));
        }
        let sync: Value = store::key("sync").and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        let standbys = sync["sync_standby"].as_str().unwrap_or_default().split(',').filter(|n| !n.is_empty()).count();
        let wanted = match self.make.mode {
            Mode::Asynchronous => 0,
            Mode::Synchronous => 1,
            Mode::Quorum => members - 1,
        };
        if standbys != wanted || (wanted > 0 && sync["leader"] != self.nodes[leader].name) {
            return Some(format!("sync key: {sync}"));
        }
        let guard = &self.status(leader)["guard"];
        (self.make.guard && guard != "armed").then(|| format!("guard of node {leader}: {guard}"))
    }

    pub fn wait_healthy(&self, seconds: u64) {
        let end = process::deadline(seconds);
        while let Some(reason) = self.ailment() {
            assert!(Instant::now() < end, "not healthy in time ({seconds} s): {reason}\n{}", self.logs());
            std::thread::sleep(2 * self.make.poll);
        }
    }

    /// Waits for a condition. On timeout, fails the test and prints the tails of all logs.
    pub fn wait(&self, what: &str, seconds: u64, mut condition: impl FnMut() -> bool) {
        let end = process::deadline(seconds);
        while !condition() {
            assert!(Instant::now() < end, "waited too long for {what} ({seconds} s)\n{}", self.logs());
            std::thread::sleep(self.make.poll);
        }
    }

    /// The nodes whose log contains `text`.
    pub fn nodes_that_logged(&self, text: &str) -> Vec<usize> {
        let log = |node: usize| std::fs::read(&self.nodes[node].log_file).unwrap();
        (0..NODES).filter(|node| String::from_utf8_lossy(&log(*node)).contains(text)).collect()
    }

    /// The tails of all logs.
    pub fn logs(&self) -> String {
        let tail = |file: &Path| process::tail(file, 120);
        self.nodes.iter().map(|node| format!("--- {} ---\n{}\n", node.name, tail(&node.log_file))).collect()
    }
}

/// The member name of a node.
pub fn name(node: usize) -> String {
    format!("postgres-{node}")
}

/// Sends a request to a node. Returns null if there is no response within a few seconds.
pub fn call(node: usize, port: u16, method: &str, path: &str, body: Option<&Value>) -> Value {
    let reply = http::request_at((address(node), port).into(), method, path, body, Duration::from_secs(5));
    reply.map(|reply| reply.json()).unwrap_or_default()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in 0..self.nodes.len() {
            for _ in 0..3 {
                self.signal_node(node, "KILL");
            }
            (self.nodes[node].agent, self.nodes[node].server) = (None, None);
        }
        kill_everything_below(&self.dir);
        process::check_invariants(self.nodes.iter().map(|node| &node.log_file));
        let keep = std::env::var_os("PATRONI_TEST_KEEP").is_some();
        if keep {
            eprintln!("kept: {}", self.dir.display());
            for node in &self.nodes {
                // The content of the small disks disappears when they are unmounted.
                std::fs::remove_dir_all(&node.data_dir).ok();
            }
        }
        self.nodes.clear();
        if !keep && let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("could not remove {}: {error}", self.dir.display());
        }
    }
}
