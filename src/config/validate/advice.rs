//! Warnings for configurations that are valid but do not give a working cluster.

use crate::config::Settings;
use crate::config::generate::FILL_IN;
use serde_json::{Map, Value};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The keys whose value is still the placeholder of a generated configuration.
pub(super) fn placeholders(tree: &Map<String, Value>) -> Vec<Vec<String>> {
    let below = |value: &Value| match value {
        Value::Object(section) => placeholders(section),
        Value::String(text) if text.starts_with(FILL_IN) => vec![Vec::new()],
        _ => Vec::new(),
    };
    let paths = tree.iter().flat_map(|(key, value)| below(value).into_iter().map(move |path| (key, path)));
    paths.map(|(key, path)| [vec![key.clone()], path].concat()).collect()
}

/// A warning for each of the agent's connections to `localhost` that `postgresql.pg_hba` certainly refuses.
pub(super) fn loopback_access(settings: &Settings) -> Vec<String> {
    let postgresql = &settings.postgresql;
    let is_local = |host: &str| ["*", "0.0.0.0", "127.0.0.1", "localhost"].contains(&host.trim());
    let applies =
        postgresql.listen_addresses.split(',').any(is_local) && !postgresql.parameters.contains_key("hba_file");
    let Some(lines) = postgresql.pg_hba.as_ref().filter(|lines| applies && !lines.is_empty()) else {
        return Vec::new();
    };
    let kinds = [("all", false, postgresql.use_unix_socket), ("replication", true, postgresql.use_unix_socket_repl)];
    let refused = kinds.into_iter().filter(|(_, is_replication, uses_socket)| {
        !uses_socket && !lines.iter().flat_map(|text| text.lines()).any(|line| may_admit(line, *is_replication))
    });
    let warning = |(database, is_replication, _)| {
        let kind = if is_replication { "replication connections" } else { "connections" };
        format!(
            "postgresql.pg_hba has no line for the agent's {kind} to localhost; \
             add \"host {database} all 127.0.0.1/32 scram-sha-256\""
        )
    };
    refused.map(warning).collect()
}

/// Whether a `pg_hba.conf` line can match such a connection. Includes, host names and netmasks count as a match.
fn may_admit(line: &str, is_replication: bool) -> bool {
    match *line.split_whitespace().collect::<Vec<_>>() {
        [kind, ..] if kind.starts_with("include") => true,
        [kind, databases, _, address, ..] if kind.starts_with("host") => {
            let fits = |name: &str| name.starts_with('@') || (name == "replication") == is_replication;
            databases.split(',').any(fits) && covers_loopback(address).unwrap_or(true)
        }
        _ => false,
    }
}

/// `None` if the address is not in CIDR notation.
fn covers_loopback(address: &str) -> Option<bool> {
    let (network, prefix) = address.split_once('/')?;
    let same_bits = match network.parse().ok()? {
        IpAddr::V4(network) => (network.to_bits() ^ Ipv4Addr::LOCALHOST.to_bits()).leading_zeros(),
        IpAddr::V6(network) => (network.to_bits() ^ Ipv6Addr::LOCALHOST.to_bits()).leading_zeros(),
    };
    Some(same_bits >= prefix.parse().ok()?)
}
