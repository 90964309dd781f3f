//! What a member tells the proxies of `patroni connect`: one line of GET /leader?watch=true.
//! Proxies of other versions read it too, so fields may only be added.

use crate::client_config::Certificates;
use crate::cluster::membership::API_PORT;
use crate::cluster::operation::RemoteServer;
use crate::cluster::{Cluster, Role, host_and_port};
use crate::types::Lsn;
use crate::types::address::{UrlParts, join};
use serde::{Deserialize, Serialize};

/// The content type of the stream.
pub const CONTENT_TYPE: &str = "application/x-ndjson";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bulletin {
    pub scope: String,
    /// The Citus group.
    pub group: Option<u32>,
    pub name: String,
    /// The next line follows within this time. On the leader, it ends with the lease at the latest.
    pub valid_ms: u64,
    /// This member holds the leader lock.
    pub leads: bool,
    pub role: Option<Role>,
    /// Its server accepts connections, and is not about to stop.
    pub is_running: bool,
    /// It is a running standby without `noloadbalance` or a replication fault.
    pub serves_reads: bool,
    /// The replay lag of a standby in bytes, if it is known.
    pub lag: Option<u64>,
    /// The end of the written or replayed WAL. Its changes are sent at once only if `is_unfed`.
    pub position: Option<Lsn>,
    /// It is a standby that does not stream, and lacks the tag `nostream`.
    pub is_unfed: bool,
    /// It is a standby whose server is full or broken.
    pub refuses_logins: bool,
    pub ttl_ms: Option<u64>,
    /// Maintenance mode.
    pub is_paused: bool,
    /// Whether anybody holds the leader lock. `None` if this member has not read the DCS within `ttl`.
    pub is_locked: Option<bool>,
    /// The primary has recently told this member that it runs without the DCS.
    pub is_in_failsafe: bool,
    /// The holder of the lock.
    pub leader: Option<String>,
    /// In maintenance mode, the member that held the lock last, if it has expired.
    pub former_leader: Option<String>,
    /// An operation has stopped the primary, and clients should wait for the next one beyond their timeouts.
    pub holds_clients: bool,
    pub members: Vec<Listed>,
    /// `members` includes those that are down.
    pub lists_all: bool,
    /// The servers among which the primary is, if this is a standby cluster or is becoming one.
    pub remote: Vec<RemoteServer>,
    /// The `initialize` key. It is empty during a bootstrap.
    pub system_id: Option<String>,
    pub certificates: Certificates,
}

/// The addresses of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub name: String,
    pub api_url: String,
    /// Host and port of PostgreSQL.
    pub host: String,
    pub port: u16,
    /// It has no member key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_absent: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reporting: bool,
}

impl Listed {
    /// The members that have a key, and in a cluster from `patroni init` also the others.
    #[must_use]
    pub fn all(cluster: &Cluster) -> Vec<Self> {
        let present = cluster.members.iter().filter_map(|member| {
            let (host, port) = host_and_port(member.data.conn_url.as_deref()?);
            let (name, api_url) = (member.name.to_string(), member.data.api_url.clone()?);
            Some(Self {
                is_reporting: cluster.is_reporting(&name),
                name,
                api_url,
                host: host?,
                port: port?,
                is_absent: false,
            })
        });
        let enrolled = cluster.enrolled().into_iter().flat_map(|membership| membership.servers());
        let absent = enrolled.filter(|(name, _)| cluster.member(name).is_none()).filter_map(|(name, member)| {
            let api_url = format!("https://{}/patroni", join(&member.address, member.ports.api.unwrap_or(API_PORT)));
            let (name, host) = (name.clone(), member.address.clone());
            Some(Self {
                name,
                api_url,
                host,
                port: member.ports.postgres?,
                is_absent: true,
                is_reporting: member.is_reporting(),
            })
        });
        present.chain(absent).collect()
    }
}

/// The command that the manual recommends for an application's host. `None` if no member is known.
#[must_use]
pub fn connect_command(cluster: &Cluster) -> Option<String> {
    let members = Listed::all(cluster);
    let urls: Vec<UrlParts<'_>> = members.iter().filter_map(|member| UrlParts::of(&member.api_url)).collect();
    let default_port = format!(":{API_PORT}");
    let hosts: Vec<&str> = urls.iter().map(|url| url.address.trim_end_matches(&default_port)).collect();
    let hosts = hosts.join(",");
    let is_plain = hosts.chars().all(|c| c.is_ascii_alphanumeric() || ".,:_-".contains(c));
    let hosts = if is_plain { hosts.as_str().into() } else { shlex::try_quote(&hosts).ok()? };
    let ca_file = if urls.first()?.scheme == "https" { " --ca-file ca.crt" } else { "" };
    Some(format!("patroni connect {hosts}{ca_file}"))
}
