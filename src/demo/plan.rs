//! The members of the demo, their ports and their configuration.

use super::error::DemoError;
use super::options::{Mode, Options, StoreKind};
use super::ports::Ports;
use crate::cluster::defaults::{self, Protection};
use crate::config::backup::DISCARD;
use serde_json::{Value, json};
use std::path::PathBuf;

/// Name of the cluster.
pub const SCOPE: &str = "demo";
/// The user name and the password of the REST API.
pub const LOGIN: &str = "demo";

#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    /// Port of PostgreSQL.
    pub postgres: u16,
    /// Port of the REST API.
    pub api: u16,
    pub data_dir: PathBuf,
}

/// The addresses of the DCS.
#[derive(Clone, Debug)]
pub enum Store {
    /// The addresses of the Raft nodes, one per agent. With two agents there is a third node without PostgreSQL, so
    /// that a majority survives the loss of one agent.
    Raft(Vec<String>),
    /// The client and peer ports of an etcd.
    Etcd(u16, u16),
}

/// The layout of the cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The directory that the processes write to.
    pub data: PathBuf,
    /// The directory of the PostgreSQL binaries.
    pub bin_dir: PathBuf,
    pub members: Vec<Member>,
    pub store: Store,
    /// The session port of each member. Scripts that read `--json` use none.
    session_ports: Vec<u16>,
    /// The port of `patroni connect`, behind which the writer runs. Scripts that read `--json` get neither.
    pub connect_port: Option<u16>,
    mode: Mode,
    /// Whether the REST API has a login. Scripts that read `--json` send none.
    pub has_login: bool,
}

impl Plan {
    /// Builds the layout from the options.
    ///
    /// # Errors
    /// There are not enough free ports.
    pub fn new(options: &Options, data: PathBuf, bin_dir: PathBuf, ports: &mut Ports) -> Result<Self, DemoError> {
        let mut port = |first| ports.next(first).ok_or(DemoError::NoPort(first));
        let mut members = Vec::new();
        for number in 0..options.nodes {
            let name = format!("postgresql{number}");
            members.push(Member {
                postgres: port(options.ports.postgres)?,
                api: port(options.ports.api)?,
                data_dir: data.join(&name),
                name,
            });
        }
        let store = match options.dcs {
            StoreKind::Etcd3 => Store::Etcd(port(options.ports.store)?, port(options.ports.store)?),
            StoreKind::Raft => {
                let nodes = if options.nodes == 2 { 3 } else { options.nodes };
                let address = |_| port(options.ports.store).map(|port| format!("127.0.0.1:{port}"));
                Store::Raft((0..nodes).map(address).collect::<Result<_, _>>()?)
            }
        };
        let session_ports = members.iter().filter(|_| !options.json).map(|_| port(options.ports.postgres));
        let session_ports = session_ports.collect::<Result<_, _>>()?;
        let first = options.ports.postgres;
        let connect_port =
            (!options.json).then(|| ports.next_pair(first).ok_or(DemoError::NoPort(first))).transpose()?;
        let mode = options.mode.unwrap_or(Mode::Quorum);
        Ok(Self { data, bin_dir, members, store, session_ports, connect_port, mode, has_login: !options.json })
    }

    /// The leader lease in seconds.
    #[must_use]
    pub fn ttl(&self) -> u32 {
        defaults::ttl_on(self.store(0).0)
    }

    /// The dynamic configuration of a cluster from `patroni init`, with the chosen mode.
    fn dynamic(&self) -> Value {
        let is_strict = self.members.len() >= 3 && self.mode != Mode::Async;
        let protections = Protection::all().filter(|it| *it != Protection::Strict || is_strict);
        let settings = Vec::from_iter(protections.flat_map(|it| it.settings(self.ttl())));
        let mut dynamic = Value::Object(defaults::tree(&settings));
        dynamic["synchronous_mode"] = match self.mode {
            Mode::Async => json!(false),
            Mode::Sync => json!(true),
            Mode::Quorum => json!("quorum"),
        };
        dynamic["postgresql"]["basebackup"] = json!({"checkpoint": "fast"});
        // Backups can then be enabled without a restart.
        dynamic["postgresql"]["parameters"]["archive_mode"] = json!("on");
        dynamic["postgresql"]["parameters"]["archive_command"] = json!(DISCARD);
        dynamic
    }

    /// The configuration of a member.
    #[must_use]
    pub fn configuration(&self, number: usize, member: &Member) -> Value {
        let Member { name, postgres, api, data_dir } = member;
        let mut config = json!({
            "scope": SCOPE,
            "name": name,
            "restapi": {"listen": format!("127.0.0.1:{api}"), "connect_address": format!("127.0.0.1:{api}")},
        });
        if self.has_login {
            config["restapi"]["authentication"] = json!({"username": LOGIN, "password": LOGIN});
        }
        let (key, section) = self.store(number);
        config[key] = section;
        config["bootstrap"] = json!({
            "dcs": self.dynamic(),
            "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums", {"auth": "trust"}],
        });
        // Never the watchdog device, which would reset the machine.
        config["watchdog"] = json!({"driver": "guard"});
        config["postgresql"] = json!({
            "listen": format!("127.0.0.1:{postgres}"),
            "connect_address": format!("127.0.0.1:{postgres}"),
            "data_dir": data_dir,
            "bin_dir": self.bin_dir,
            "pgpass": self.data.join(format!("{name}.pgpass")),
            "authentication": {
                "superuser": {"username": "postgres", "password": "demo"},
                "replication": {"username": "replicator", "password": "demo"},
                "rewind": {"username": "rewind_user", "password": "demo"},
            },
            // No Unix socket, because its path is limited to 107 bytes.
            "parameters": {
                "unix_socket_directories": "",
                "shared_buffers": "16MB",
            },
            "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
        });
        if let Some(port) = self.session_ports.get(number) {
            self.add_session_port(&mut config, *port);
        }
        config
    }

    /// The session port admits nobody without a password, so it gets a user of its own.
    fn add_session_port(&self, config: &mut Value, port: u16) {
        let sql =
            format!("SET password_encryption = 'scram-sha-256'; CREATE USER {LOGIN} SUPERUSER PASSWORD '{LOGIN}'");
        let command = shlex::try_join([&*self.bin_dir.join("psql").to_string_lossy(), "-Xqc", &sql]);
        config["bootstrap"]["post_bootstrap"] = json!(command.ok());
        config["proxy"] = json!({"session_listen": format!("127.0.0.1:{port}")});
        if let Some(rules) = config["postgresql"]["pg_hba"].as_array_mut() {
            rules.insert(0, json!(format!("host all {LOGIN} 127.0.0.1/32 scram-sha-256")));
        }
    }

    /// A libpq URL of a session port.
    #[must_use]
    pub fn session_url(&self) -> Option<String> {
        self.session_ports.first().map(|port| format!("postgresql://{LOGIN}:{LOGIN}@127.0.0.1:{port}/postgres"))
    }

    /// The configuration of the Raft node without PostgreSQL, if any.
    #[must_use]
    pub fn witness(&self) -> Option<Value> {
        let Store::Raft(nodes) = &self.store else { return None };
        (nodes.len() > self.members.len()).then(|| {
            let (key, section) = self.store(self.members.len());
            json!({ key: section })
        })
    }

    fn store(&self, number: usize) -> (&'static str, Value) {
        match &self.store {
            Store::Etcd(port, _) => ("etcd3", json!({"host": format!("127.0.0.1:{port}")})),
            Store::Raft(nodes) => {
                let own = nodes.get(number);
                let partners: Vec<&String> = nodes.iter().filter(|node| Some(*node) != own).collect();
                let section = json!({"self_addr": own, "bind_addr": own, "partner_addrs": partners, "data_dir": self.data.join("raft")});
                ("raft", section)
            }
        }
    }

    /// The number of synchronous or quorum standbys when all members are up.
    #[must_use]
    pub fn synchronous_standbys(&self) -> usize {
        match self.mode {
            Mode::Async => 0,
            Mode::Sync => 1,
            Mode::Quorum => self.members.len() - 1,
        }
    }

    /// A libpq URL that connects to the writable member.
    #[must_use]
    pub fn primary_url(&self) -> String {
        let hosts: Vec<String> = self.members.iter().map(|m| format!("127.0.0.1:{}", m.postgres)).collect();
        format!("postgresql://postgres@{}/postgres?target_session_attrs=read-write", hosts.join(","))
    }
}

impl Member {
    /// A libpq URL for this member.
    #[must_use]
    pub fn conn_url(&self) -> String {
        format!("postgresql://postgres@127.0.0.1:{}/postgres", self.postgres)
    }

    #[must_use]
    pub fn api_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.api)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, yaml};
    use clap::Parser;

    fn plan(words: &[&str]) -> Plan {
        let options = Options::parse_from(["patroni demo", "--ports", "41000"].iter().chain(words));
        let data = PathBuf::from("/tmp/it's, {a} \"place\"");
        Plan::new(&options, data, "/usr/bin".into(), &mut Ports::default()).unwrap()
    }

    fn read(plan: &Plan, number: usize) -> (Config, Vec<String>) {
        let text = yaml::dump(&plan.configuration(number, &plan.members[number]), false);
        let variable = [("PATRONI_CONFIGURATION".to_owned(), text)];
        Config::load(None, variable, crate::dcs::STORES).unwrap()
    }

    #[test]
    fn agents_read_their_configuration_without_a_warning() {
        for mode in ["async", "sync", "quorum"] {
            let plan = plan(&["--mode", mode, "--dcs", "etcd3"]);
            let (config, warnings) = read(&plan, 1);
            assert!(warnings.is_empty(), "{warnings:?}");
            assert_eq!(config.settings().postgresql.data_dir, plan.members[1].data_dir);
        }
    }

    #[test]
    fn each_agent_knows_its_partners() {
        for (nodes, all) in [("1", 1), ("2", 3), ("3", 3), ("4", 4)] {
            let plan = plan(&["--nodes", nodes]);
            assert_eq!(plan.witness().is_some(), nodes == "2");
            let section = &plan.configuration(0, &plan.members[0])["raft"];
            assert_eq!(section["partner_addrs"].as_array().unwrap().len(), all - 1);
            assert!(!section["partner_addrs"].as_array().unwrap().contains(&section["self_addr"]));
        }
    }
}
