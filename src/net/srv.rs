//! Looks up DNS SRV records.

use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, rdata::SRV};
use hickory_resolver::{Resolver, system_conf};
use std::time::Duration;

/// The timeout of one attempt. UDP datagrams can get lost, so each server is queried twice.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Reads this machine's name servers from `resolv.conf`.
///
/// # Errors
/// The file exists but cannot be read.
pub fn name_servers() -> Result<Vec<NameServerConfig>, NetError> {
    match std::fs::read_to_string("/etc/resolv.conf") {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(servers_in("")),
        text => Ok(servers_in(&text?)),
    }
}

/// hickory rejects some search lists, which are not needed here. Without a `nameserver` line, the local server is used
/// (resolv.conf(5)).
fn servers_in(text: &str) -> Vec<NameServerConfig> {
    let lines = Vec::from_iter(text.lines().filter(|line| line.trim_start().starts_with("nameserver")));
    let local = |_| vec![NameServerConfig::udp_and_tcp(std::net::Ipv4Addr::LOCALHOST.into())];
    system_conf::parse_resolv_conf(lines.join("\n")).map_or_else(local, |(config, _)| config.into_parts().2)
}

/// Returns the host and port of each record, in the order in which they should be tried. Uses the first server that
/// responds, and waits at most 2 s for each.
///
/// # Errors
/// No server responds.
pub async fn lookup(name: &str, servers: &[NameServerConfig]) -> Result<Vec<(String, u16)>, NetError> {
    let (name, mut last) = (Name::from_str_relaxed(name)?.append_domain(&Name::root())?, NetError::NoConnections);
    // With all servers in one resolver, a silent one would use up the time of the next.
    for server in servers {
        let config = ResolverConfig::from_name_servers(vec![server.clone()]);
        let mut builder = Resolver::builder_with_config(config, TokioRuntimeProvider::default());
        let options = builder.options_mut();
        (options.timeout, options.attempts, options.use_hosts_file) = (TIMEOUT, 1, ResolveHosts::Never);
        // Some name servers reject EDNS. A long response comes by TCP instead.
        options.edns0 = false;
        match builder.build()?.srv_lookup(name.clone()).await {
            Ok(found) => {
                // The target "." means that the service is not available.
                let records = found.answers().iter().filter_map(|record| match &record.data {
                    RData::SRV(srv) if !srv.target.is_root() => Some(srv.clone()),
                    _ => None,
                });
                return Ok(in_order(records.collect(), &mut fastrand::Rng::new()));
            }
            Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Orders by priority, lowest first, and within a priority by weighted random selection (RFC 2782).
fn in_order(mut records: Vec<SRV>, random: &mut fastrand::Rng) -> Vec<(String, u16)> {
    random.shuffle(&mut records);
    // Records with weight 0 go first, which gives them a very small chance of being selected.
    records.sort_by_key(|record| (record.priority, record.weight > 0));
    let mut ordered = Vec::with_capacity(records.len());
    while let Some(priority) = records.first().map(|record| record.priority) {
        let equal = || records.iter().take_while(|record| record.priority == priority);
        let mut drawn = random.u32(0..=equal().map(|record| u32::from(record.weight)).sum());
        let chosen = equal().position(|record| {
            let reached = drawn <= u32::from(record.weight);
            drawn = drawn.saturating_sub(u32::from(record.weight));
            reached
        });
        let SRV { target, port, .. } = records.remove(chosen.unwrap_or(0));
        ordered.push((target.to_ascii().trim_end_matches('.').to_owned(), port));
    }
    ordered
}

/// A name server on a port of its own.
#[must_use]
pub fn server_at(address: std::net::SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    server.connections.iter_mut().for_each(|connection| connection.port = address.port());
    server
}

#[cfg(test)]
#[path = "srv_tests.rs"]
mod tests;
