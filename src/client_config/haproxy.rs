//! A configuration for HAProxy on the application's host, and the string with which the application connects to it.

use super::{Application, Certificates, Driver, LocalString};
use crate::cluster::membership::{API_PORT, Membership};
use crate::cluster::{Cluster, host_and_port};
use crate::types::address::{join, split_host_port};
use std::collections::BTreeSet;
use std::net::IpAddr;

const LOOPBACK: &str = "127.0.0.1";

const DEFAULTS: &str = "
global
    user haproxy
    group haproxy

defaults
    mode tcp
    retries 2
    timeout connect 4s
    timeout check 2s
    # The checks end the sessions of a lost server, so no timeout has to. HAProxy accepts at most 24 days.
    timeout client 24d
    timeout server 24d
    # Firewalls forget idle connections, and the application's keepalives reach only HAProxy.
    option srvtcpka
    srvtcpka-idle 60s
    srvtcpka-intvl 10s
    srvtcpka-cnt 6
    # With fewer failed checks, a network stall of 3 s would end the sessions of a healthy primary.
    default-server check inter 1s fastinter 300ms fall 6 rise 1 on-marked-down shutdown-sessions init-addr libc,none
";

/// The options of `patronictl dsn --haproxy`. The paths are those on the application's host.
#[derive(Clone, Copy, Debug)]
pub struct Haproxy<'a> {
    pub application: Application<'a>,
    /// The port for the primary. The next one is for the standbys.
    pub port: u16,
    pub ca_file: &'a str,
    /// The certificate and key that the checks present.
    pub cert_file: Option<&'a str>,
    /// A name in the certificates of all PostgreSQL servers.
    pub server_name: Option<&'a str>,
    /// The present address of a host name. HAProxy resolves a name only when it starts, and uses this if that fails.
    pub resolve: fn(&str) -> Option<IpAddr>,
}

#[derive(Debug)]
pub struct HaproxyConfig {
    pub file: String,
    pub connection_string: String,
    /// What remains to be done, and what is not verified.
    pub notes: Vec<String>,
}

struct Server {
    name: String,
    postgres: (String, u16),
    api: (String, u16),
    uses_tls: bool,
    /// The name that the certificate of its REST API must have.
    certified_name: Option<String>,
}

impl Haproxy<'_> {
    /// # Errors
    /// No member is known, a value cannot be written safely, or the string could not verify the server.
    pub fn config(self, cluster: &Cluster) -> Result<HaproxyConfig, String> {
        self.check_options()?;
        let mut notes = Vec::new();
        let servers = match cluster.enrolled() {
            Some(membership) => enrolled(membership),
            None => running(cluster, &mut notes),
        };
        if servers.is_empty() {
            return Err("Can not find a suitable member".to_owned());
        }
        let lines = self.server_lines(&servers)?;
        self.explain_checks(cluster, &servers, &mut notes);
        let connection_string = self.connection_string(cluster, &mut notes)?;
        let comments: String = notes.iter().map(|note| format!("# {note}\n")).collect();
        let (primary, replicas) = (self.port, self.port + 1);
        let file = format!(
            "# Printed by `patronictl dsn --haproxy`. Print it again after a member is added or removed.\n\
             {comments}# Connection string: {connection_string}\n{DEFAULTS}
listen primary
    bind {LOOPBACK}:{primary}
    option httpchk OPTIONS /primary
    http-check expect status 200
{lines}
listen replicas
    bind {LOOPBACK}:{replicas}
    # A cancel request is a new connection, and must reach the standby of its session. So this host stays with one.
    balance random
    stick-table type ip size 1k
    stick on src
    option redispatch
    use_backend primary if {{ nbsrv(replicas) eq 0 }}
    option httpchk OPTIONS /replica
    http-check expect status 200
{lines}"
        );
        Ok(HaproxyConfig { file, connection_string, notes })
    }

    /// A value must mean the same in HAProxy's syntax, in a URI and in Django's options.
    fn check_options(self) -> Result<(), String> {
        let is_path = |path: &str| path.starts_with('/') && path.chars().all(|c| c == '/' || is_plain(c));
        if let Some(path) = self.cert_file.into_iter().chain([self.ca_file]).find(|path| !is_path(path)) {
            return Err(format!("{path:?} must be an absolute path of letters, digits, '.', '_' and '-'"));
        }
        if let Some(name) = self.server_name.filter(|name| !is_host_name(name)) {
            return Err(format!("{name:?} is not a host name"));
        }
        if !(1..u16::MAX).contains(&self.port) {
            return Err(format!("the port must be from 1 to 65534, not {}", self.port));
        }
        Ok(())
    }

    fn server_lines(self, servers: &[Server]) -> Result<String, String> {
        let (mut lines, mut labels) = (String::new(), BTreeSet::new());
        for Server { name, postgres, api, uses_tls, certified_name } in servers {
            let is_invalid = |host: &&String| !is_host_name(host) && host.parse::<IpAddr>().is_err();
            if let Some(host) = [&postgres.0, &api.0].into_iter().find(is_invalid) {
                return Err(format!("member {name:?} has the address {host:?}, which HAProxy cannot use"));
            }
            let mut label = label(name);
            while label.is_empty() || !labels.insert(label.clone()) {
                label.push('_');
            }
            lines += &format!("    server {label} {} port {}", join(&postgres.0, postgres.1), api.1);
            let fallback = Some(&postgres.0).filter(|host| is_host_name(host)).and_then(|host| (self.resolve)(host));
            lines.extend(fallback.map(|address| format!(" init-addr libc,{address}")));
            if api.0 != postgres.0 {
                lines += &if api.0.contains(':') { format!(" addr [{}]", api.0) } else { format!(" addr {}", api.0) };
            }
            if *uses_tls {
                lines += &format!(" check-ssl verify required ca-file {}", self.ca_file);
                lines.extend(certified_name.iter().map(|name| format!(" verifyhost {name}")));
                lines.extend(self.cert_file.map(|file| format!(" crt {file}")));
            }
            lines.push('\n');
        }
        Ok(lines)
    }

    fn explain_checks(self, cluster: &Cluster, servers: &[Server], notes: &mut Vec<String>) {
        if !servers.iter().any(|server| server.uses_tls) {
            return;
        }
        let source = if cluster.enrolled().is_some_and(|membership| membership.authority.is_some()) {
            "the cluster's ca.crt (/var/lib/postgresql/patroni/ca.crt by default)"
        } else {
            "the certificate of the CA that signed restapi.certfile"
        };
        notes.push(format!("Copy {source} to {} on the application's host.", self.ca_file));
        if self.cert_file.is_none() {
            notes.push("If restapi.verify_client is `required`, all checks fail without --cert-file.".to_owned());
        }
        let unnamed = servers.iter().filter(|server| server.uses_tls && server.certified_name.is_none());
        let unnamed: Vec<String> = unnamed.map(|server| label(&server.name)).collect();
        if !unnamed.is_empty() {
            notes.push(format!(
                "WARNING: HAProxy cannot verify an IP address, so the checks of {} accept any certificate from that CA.",
                unnamed.join(", ")
            ));
        }
    }

    fn connection_string(self, cluster: &Cluster, notes: &mut Vec<String>) -> Result<String, String> {
        let Self { application, port, ca_file, server_name, .. } = self;
        let timeout =
            (application.driver.uses_libpq() || application.driver == Driver::Pgx).then_some("connect_timeout=10");
        let string =
            LocalString { application, address: (LOOPBACK, port), ca_file: Some(ca_file), server_name, timeout };
        string.render(&Certificates::of(cluster), notes)
    }
}

/// Includes the members that are down.
fn enrolled(membership: &Membership) -> Vec<Server> {
    let servers = membership.servers().filter_map(|(name, member)| {
        // HAProxy compares only names. Our certificates also have an IPv4 address as a name. Their subject would not do,
        // because a rotation changes it.
        let certified_name = match membership.authority {
            Some(_) => Some(&member.address).filter(|address| !address.contains(':')),
            None => [&member.address, &member.certificate.subject].into_iter().find(|it| is_host_name(it)),
        };
        Some(Server {
            name: name.clone(),
            postgres: (member.address.clone(), member.ports.postgres?),
            api: (member.address.clone(), member.ports.api.unwrap_or(API_PORT)),
            uses_tls: true,
            certified_name: certified_name.cloned(),
        })
    });
    servers.collect()
}

fn running(cluster: &Cluster, notes: &mut Vec<String>) -> Vec<Server> {
    let mut servers = Vec::new();
    for member in &cluster.members {
        let server = || {
            let (host, port) = host_and_port(member.data.conn_url.as_deref()?);
            let url: hyper::Uri = member.data.api_url.as_deref()?.parse().ok()?;
            let uses_tls = url.scheme_str()? == "https";
            let api = split_host_port(url.authority()?.as_str(), if uses_tls { 443 } else { 80 })?;
            let certified_name = is_host_name(&api.0).then(|| api.0.clone());
            Some(Server { name: member.name.to_string(), postgres: (host?, port?), api, uses_tls, certified_name })
        };
        match server() {
            Some(server) => servers.push(server),
            None => {
                notes.push(format!("WARNING: {} is left out: it has no valid addresses.", label(member.name.as_str())))
            }
        }
    }
    let names: Vec<String> = servers.iter().map(|server| label(&server.name)).collect();
    notes.push(format!("Only running members are known. Check that none is missing: {}.", names.join(", ")));
    servers
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

fn is_host_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_plain) && text.parse::<IpAddr>().is_err()
}

/// A member's name in the characters that HAProxy allows.
fn label(name: &str) -> String {
    name.replace(|c| !is_plain(c), "_")
}

#[cfg(test)]
#[path = "haproxy_tests.rs"]
mod tests;
