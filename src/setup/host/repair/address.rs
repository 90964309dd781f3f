//! `patroni set-address`. The agent then tells the embedded store and the `membership` key.

use super::host::Host;
use crate::clock::Clock;
use crate::config::yaml;
use crate::membership::{self, State, pki};
use crate::setup::host::{files, say};
use crate::sys::{Account, durable};
use crate::types::address::{bare, split_port};
use anyhow::{Context as _, Result, anyhow, bail};
use serde_json::Value;
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The sections and keys that can hold this host's address.
const KEYS: [(&str, &str); 9] = [
    ("raft", "self_addr"),
    ("raft", "bind_addr"),
    ("restapi", "listen"),
    ("restapi", "connect_address"),
    ("postgresql", "listen"),
    ("postgresql", "connect_address"),
    ("proxy", "primary_listen"),
    ("proxy", "replica_listen"),
    ("proxy", "session_listen"),
];

pub(super) fn run(host: &Host<'_>, given: &[(Option<String>, String)]) -> Result<()> {
    host.require_member()?;
    let (name, file, now) = (&host.state.name, &host.options.config, Clock::system().wall());
    let addresses: Vec<_> = given.iter().map(|(of, to)| (of.as_ref().unwrap_or(name).clone(), to.clone())).collect();
    if addresses.iter().filter(|(of, _)| of == name).count() != 1 {
        bail!("give one address for {name}; a host that keeps its address needs no command");
    }
    let planned = host.state.with_addresses(&addresses, now)?;
    let (old, new) = (host.state.entry()?, planned.entry()?);
    check(&planned, &new.address)?;
    let content = edited(&membership::read(file)?, &old.address, &new.address, new.raft_address())
        .map_err(|reason| anyhow!("{reason:#} in {}, and run this command again", file.display()))?;
    if planned != host.state || membership::read(file)? != content {
        if host.state.membership.witness_advice(None).is_some() {
            say("WARNING: the cluster has two voters, so it accepts no writes while this agent is stopped.");
        }
        let steps = [
            "stop the agent and PostgreSQL; if this is the primary, another member takes over".to_owned(),
            format!("replace {} by {} in {} and in the list of members", old.address, new.address, file.display()),
            "start the agent".to_owned(),
        ];
        if !host.options.confirm(&steps)? {
            return Ok(());
        }
        let (_lock, before) = host.stop()?;
        let after = before.with_addresses(&addresses, now)?;
        // With this file, the agent refuses to start until the node's file has its new name.
        save_config(file, &content).with_context(|| format!("cannot write {}", file.display()))?;
        rename_node(host, &before, &after)?;
        files::save_state(&host.machine, &after)?;
    } else if !host.options.confirm(&["start the agent, whose files have this address already".to_owned()])? {
        return Ok(());
    }
    host.service.start()?;
    if addresses.len() > 1 {
        say("Run the same command on the other hosts that have moved. The cluster resumes when a majority runs.");
    } else {
        host.until_ready()?;
    }
    say(format!("{name} has the address {}. Give clients the new `patronictl dsn --uri --direct`.", new.address));
    Ok(())
}

fn check(state: &State, address: &str) -> Result<()> {
    if address.parse::<IpAddr>().is_ok_and(|it| it.is_unspecified()) || TcpListener::bind((address, 0)).is_err() {
        bail!("{address} is not an address of this host; configure the network first");
    }
    let Some(own) = &state.own_files else { return Ok(()) };
    let verify = || pki::verify(&membership::read(&own.cert)?, &membership::read(&own.ca)?, address);
    verify().with_context(|| format!("replace {} first", own.cert.display()))
}

/// With its file the node keeps its ID, and so its one vote.
fn rename_node(host: &Host<'_>, before: &State, after: &State) -> Result<()> {
    let (Some(from), Some(to)) = (host.node_file(before), host.node_file(after)) else { return Ok(()) };
    if from == to || !from.exists() {
        return Ok(());
    }
    if to.exists() {
        say("This host has run under both addresses. `patronictl doctor` shows how to remove its old vote.");
        return Ok(());
    }
    host.machine.as_user(|| durable::rename(&from, &to).with_context(|| format!("{}", from.display())))
}

pub(super) fn save_config(file: &Path, content: &str) -> std::io::Result<()> {
    let file = file.canonicalize()?;
    let (meta, draft) = (file.metadata()?, file.with_added_extension("new-address"));
    durable::remove_file(&draft)?;
    durable::create(
        &draft,
        content.as_bytes(),
        meta.mode() & 0o777,
        Some(Account { uid: meta.uid(), gid: meta.gid() }),
    )?;
    durable::rename(&draft, &file)
}

/// `HOST,HOST:PORT` with the new address, if it has the old one.
fn replaced(value: &str, old: &str, new: &str) -> Option<String> {
    let (hosts, port) = split_port(value);
    let new = if new.contains(':') { format!("[{new}]") } else { new.to_owned() };
    let hosts: Vec<&str> =
        hosts.split(',').map(|host| if bare(host.trim()) == old { new.as_str() } else { host }).collect();
    Some(hosts.join(",") + &port.map(|port| format!(":{port}")).unwrap_or_default()).filter(|result| result != value)
}

/// Edits the text, to keep the operator's comments, and checks that it has the intended meaning.
fn edited(content: &str, old: &str, new: &str, node: Option<String>) -> Result<String> {
    let edit = |line: &str| {
        let entry = yaml::load(line, "").ok()?;
        let value = KEYS.iter().find_map(|(_, key)| entry.get(key))?.as_str()?;
        let (result, (before, after)) = (replaced(value, old, new)?, line.split_once(value)?);
        let quote = if result.starts_with('[') && before.ends_with(' ') { "'" } else { "" };
        Some(format!("{before}{quote}{result}{quote}{after}"))
    };
    let result: String = content.split_inclusive('\n').map(|line| edit(line).unwrap_or(line.to_owned())).collect();
    let mut wanted = yaml::load(content, "the configuration")?;
    for (section, key) in KEYS {
        if let Some(Value::String(value)) = wanted.pointer_mut(&format!("/{section}/{key}")) {
            *value = replaced(value, old, new).unwrap_or(value.clone());
        }
    }
    if let Some(node) = node.filter(|node| wanted.pointer("/raft/self_addr").is_none_or(|it| it != node.as_str())) {
        bail!("set raft.self_addr to {node}");
    }
    if yaml::load(&result, "") == Ok(wanted) { Ok(result) } else { Err(anyhow!("replace {old} by {new} yourself")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_hosts_address_is_replaced() {
        let file = "etcd3:\n  host: 10.0.0.1:1\npostgresql:\n  listen: 10.0.0.11,A:2 # mine\n  connect_address: B\n";
        let with = |a: &str, b: &str| file.replace('A', a).replace('B', b);
        let (v4, v6) = (with("10.0.0.1", "10.0.0.1:2"), with("[fd00::1]", "'[fd00::1]:2'"));
        assert_eq!(edited(&v4, "10.0.0.1", "fd00::1", None).unwrap(), v6.clone());
        assert_eq!(edited(&v6, "fd00::1", "db", None).unwrap(), with("db", "'db:2'"));
        assert!(edited("restapi: {listen: 'a:1'}", "a", "b", None).is_err());
        assert!(edited("raft:\n  self_addr: c:1\n", "a", "b", Some("b:1".into())).is_err());
    }
}
