//! The text of `patroni.yml`.

use super::machine::Machine;
use crate::cluster::membership::Ports;
use crate::config::hba::Unlisted;
use crate::config::{patch, yaml};
use crate::postgres::connection::SOCKET_DIRS;
use crate::types::address::join;
use serde_json::{Map, Value, json};
use std::net::IpAddr;
use std::path::Path;

pub const VIP_COMMENT: &str = "One address for all clients. Change it with `patroni set-vip`.";

/// The sections of the file, each with its comment.
pub struct Template(Vec<(&'static str, Value)>);

/// A DCS other than the embedded store.
pub struct ExternalDcs {
    pub namespace: String,
    pub name: String,
    pub section: Map<String, Value>,
}

impl ExternalDcs {
    pub fn tree(&self) -> Value {
        json!({"namespace": self.namespace, &self.name: self.section})
    }
}

impl Template {
    /// What a witness needs too.
    pub fn new(machine: &Machine<'_>, scope: &str, address: &str, ports: &Ports, dcs: Option<&ExternalDcs>) -> Self {
        let mut sections = vec![
            (
                "Any key of the manual may be added here. Run `patronictl reload CLUSTER` after a change.",
                json!({"scope": scope, "name": machine.name}),
            ),
            (
                "Certificates, passwords and the list of members. The agent maintains this directory.",
                json!({"membership": {"dir": machine.dir}}),
            ),
        ];
        sections.extend(machine.args.site.as_ref().map(|site| ("The data centre or zone.", json!({"site": site}))));
        sections.extend(dcs.map(|dcs| ("The DCS.", dcs.tree())));
        sections.extend(ports.raft.map(|port| {
            let raft = json!({"self_addr": join(address, port), "data_dir": machine.dir.join("raft")});
            ("This host's node of the embedded store.", json!({"raft": raft}))
        }));
        Self(sections)
    }

    /// Adds a server. `postgresql` has its directories and overrides the other keys.
    pub fn with_server(mut self, machine: &Machine<'_>, address: &str, ports: &Ports, postgresql: &Value) -> Self {
        let at = |port: Option<u16>| join(address, port.unwrap_or_default());
        // pg_cron and other local programs connect to localhost. Members on loopback addresses share one host.
        let is_local = address == "localhost" || address.parse::<IpAddr>().is_ok_and(|it| it.is_loopback());
        let listen = format!("{}{}", if is_local { "" } else { "localhost," }, at(ports.postgres));
        let mut section = json!({"listen": listen, "connect_address": at(ports.postgres),
            "pgpass": machine.dir.join(crate::membership::PASSWORD_FILE), "parameters": {"unix_socket_directories": socket_dir(machine)}});
        if let (Some(section), Some(given)) = (section.as_object_mut(), postgresql.as_object()) {
            patch(section, given);
        }
        let mut proxy = json!({"primary_listen": at(ports.proxy_primary), "replica_listen": at(ports.proxy_replica),
            "balance": "source", "fallback_to_primary": true});
        if ports.proxy_session.is_some() {
            proxy["session_listen"] = json!(at(ports.proxy_session));
        }
        self.0.extend([
            ("The REST API and the page at /ui.", json!({"restapi": {"listen": at(ports.api), "connect_address": at(ports.api)}})),
            (
                "Clients connect to these ports on any member. With `source`, a cancel request inside TLS finds its replica.",
                json!({"proxy": proxy}),
            ),
            ("Set parameters and pg_hba for all members with `patronictl edit-config`.", json!({"postgresql": section})),
        ]);
        self
    }

    pub fn with_unlisted_clients(mut self, unlisted: Unlisted) -> Self {
        if let Some(proxy) = self.0.iter_mut().find_map(|(_, tree)| tree.get_mut("proxy")) {
            proxy["unlisted_clients"] = json!(unlisted.name());
        }
        self
    }

    pub fn with_vip(mut self, address: Option<std::net::IpAddr>) -> Self {
        self.0.extend(address.map(|address| (VIP_COMMENT, json!({"vip": {"address": address}}))));
        self
    }

    /// deploy/ansible/cluster.yml finds the section by this comment.
    pub fn with_webhook(mut self, section: &Value) -> Self {
        self.0.push(("Copied by `patroni join`. Change it on all members.", json!({"webhook": section})));
        self
    }

    pub fn with_bootstrap(mut self, bootstrap: &Value) -> Self {
        self.0.push(("Read only when the cluster is created.", json!({"bootstrap": bootstrap})));
        self
    }

    pub fn set_bootstrap(&mut self, bootstrap: Value) {
        if let Some(value) = self.0.iter_mut().find_map(|(_, tree)| tree.get_mut("bootstrap")) {
            *value = bootstrap;
        }
    }

    pub fn set_config_dir(&mut self, directory: &Path) {
        if let Some(value) = self.0.iter_mut().find_map(|(_, tree)| tree.pointer_mut("/postgresql/config_dir")) {
            *value = json!(directory);
        }
    }

    pub fn render(&self) -> String {
        let sections = self.0.iter().map(|(comment, tree)| format!("# {comment}\n{}", yaml::dump(tree, false)));
        sections.collect::<Vec<_>>().join("\n")
    }

    /// The text without the credentials of the DCS.
    pub fn masked(&self) -> String {
        let mut sections = self.0.clone();
        let below = sections.iter_mut().filter_map(|(_, tree)| tree.as_object_mut()).flat_map(Map::values_mut);
        for (key, value) in below.filter_map(Value::as_object_mut).flatten() {
            if ["password", "token", "auth_data"].iter().any(|secret| key.ends_with(secret)) {
                *value = json!("***");
            }
        }
        Self(sections).render()
    }
}

fn socket_dir(machine: &Machine<'_>) -> &'static str {
    let is_writable =
        |dir: &str| machine.as_user(|| Ok(super::machine::may(Path::new(dir), rustix::fs::Access::WRITE_OK)));
    SOCKET_DIRS.into_iter().find(|dir| is_writable(dir).unwrap_or(false)).unwrap_or("/tmp")
}
