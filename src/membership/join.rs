//! The messages of POST /join, and the conditions for admitting a host.

use super::{Secrets, State, pki};
use crate::cluster::membership::{Certificate, Enrolled, Membership, Ports};
use crate::cluster::purpose::Purpose;
use crate::cluster::{Cluster, slot_name};
use crate::config::DynamicConfig;
use crate::types::Wall;
use crate::types::address::join;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::time::Duration;

/// The largest difference between the clocks, in seconds. It includes the time that the request takes.
const MAX_CLOCK_DIFFERENCE: u64 = 10;
/// Keeps the key small enough for every DCS, also during a rotation.
const MAX_MEMBERS: usize = 32;
const MAX_NAMES: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    pub token: String,
    #[serde(flatten)]
    pub step: Step,
}

/// Only the last step changes anything.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum Step {
    /// The response is a [`Description`].
    Describe,
    /// Checks the host, which listens on its ports meanwhile.
    Check { host: Applicant },
    /// The response is a [`Welcome`].
    Join { host: Applicant },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Applicant {
    pub name: String,
    pub address: String,
    pub names: Vec<String>,
    pub ports: Ports,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    #[serde(default, skip_serializing_if = "Purpose::is_default")]
    pub purpose: Purpose,
    /// The major version of its PostgreSQL.
    pub major: Option<u32>,
    pub time: Wall,
    /// The host's public key, or the operator's certificate with its issuers.
    pub key: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Description {
    pub scope: String,
    pub namespace: String,
    pub major: u32,
    pub superuser: String,
    pub adopted: bool,
    pub own_certificates: bool,
    /// `max_slot_wal_keep_size` of the dynamic configuration, in MB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_limit: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_port: Option<u16>,
    pub unlisted_clients: crate::config::hba::Unlisted,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vip: Option<std::net::IpAddr>,
    /// The other memory and WAL sizes of the dynamic configuration, in MB.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub sizes: std::collections::BTreeMap<String, u64>,
    /// The name and the section of an external DCS.
    pub dcs: Option<(String, Map<String, Value>)>,
    /// The running members, with their addresses and ports.
    pub members: Vec<(String, String, Ports)>,
    pub adoption: Adoption,
    /// An agent without this would admit a reporting host as an ordinary standby.
    #[serde(default)]
    pub knows_roles: bool,
}

/// What `join --adopt` compares a standby with.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Adoption {
    pub system_id: Option<String>,
    pub leader: Option<String>,
    /// The hosts of the embedded store whose agents have run.
    pub voters: usize,
    /// The dynamic configuration.
    pub dynamic: Value,
}

impl Adoption {
    #[must_use]
    pub fn of(cluster: &Cluster, membership: &Membership) -> Self {
        Self {
            system_id: cluster.initialize.clone(),
            leader: cluster.leader_name().map(ToString::to_string),
            voters: membership
                .members
                .values()
                .filter(|it| it.ports.raft.is_some() && it.applied > 0 && !it.is_reporting())
                .count(),
            dynamic: cluster.config.as_ref().map(|config| Map::clone(&config.data)).into(),
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Welcome {
    pub membership: Membership,
    pub secrets: Secrets,
    /// The webhook of the member that has admitted a server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<Webhook>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Webhook {
    /// The section of the configuration, without `cacert`.
    pub section: Value,
    /// The contents of the file that `cacert` names.
    pub authorities: Option<String>,
}

/// Whether the string can be the name of a cluster or a member.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    text.len() <= 63 && text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.bytes().all(is_allowed)
}

/// Whether the string is an IP address or a DNS name.
#[must_use]
pub fn is_host(text: &str) -> bool {
    let is_label = |label: &str| is_name(label) && !label.contains('_');
    text.parse::<IpAddr>().is_ok() || text.len() <= 253 && text.split('.').all(is_label)
}

/// Connects to the ports that members use. The error names the first one that is closed.
pub async fn reach(address: &str, ports: &Ports) -> Result<(), String> {
    let attempts = ports.internal().map(async |(purpose, port)| {
        let reason = match tokio::time::timeout(CONNECT_TIMEOUT, crate::net::connect((address, port))).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        Err(format!("cannot connect to {} ({purpose}): {reason}", join(address, port)))
    });
    futures_util::future::join_all(attempts).await.into_iter().collect()
}

/// What the member that receives a request knows.
pub struct Reception<'a> {
    pub cluster: &'a Cluster,
    pub membership: &'a Membership,
    pub state: &'a State,
    /// The contents of its CA file.
    pub authorities: &'a str,
    pub major: u32,
    pub now: Wall,
}

impl Reception<'_> {
    /// The key with the host's entry, and the host's secrets. A host that repeats its request gets the same place.
    ///
    /// # Errors
    /// The reason for a refusal, with its remedy.
    pub fn admit(&self, host: &Applicant) -> Result<Welcome, String> {
        self.check_cluster()?;
        self.check_host(host)?;
        let key = pki::digest_of(&host.key).map_err(|_| "the request has no valid public key")?;
        self.check_unique(host, &key)?;
        let (address, names) = (host.address.clone(), host.names.clone());
        let mut entry = Enrolled {
            address,
            names,
            ports: host.ports,
            site: host.site.clone(),
            purpose: host.purpose.clone(),
            ..Enrolled::default()
        };
        entry.certificate = self.certificate(host, &entry).map_err(|error| format!("the certificate: {error}"))?;
        let secrets = if entry.is_witness() { self.state.secrets.for_witness() } else { self.state.secrets.clone() };
        let mut membership = self.membership.next_version();
        membership.members.insert(host.name.clone(), entry);
        Ok(Welcome { membership, secrets, webhook: None })
    }

    fn certificate(&self, host: &Applicant, entry: &Enrolled) -> Result<Certificate, super::MembershipError> {
        match &self.membership.authority {
            Some(authority) => {
                self.state.signer(authority)?.issue(&host.name, &host.key, self.membership.names_for(entry), self.now)
            }
            None => pki::verify(&host.key, self.authorities, &host.address).and_then(|()| pki::describe(&host.key)),
        }
    }

    fn check_cluster(&self) -> Result<(), String> {
        if let Some(operation) = self.cluster.running_operation() {
            return Err(format!("an operation is under way ({}); wait for it", operation.summary()));
        }
        if let Some(rotation) = &self.membership.rotation {
            return Err(format!("a rotation is unfinished; run patronictl rotate {}", rotation.what.arguments()));
        }
        if self.cluster.is_unlocked() {
            return Err("the cluster has no leader; run patronictl explain on a member".to_owned());
        }
        match self.cluster.config.as_ref().is_some_and(|config| DynamicConfig::of_dynamic(&config.data).0.pause) {
            true => Err("the cluster is in maintenance mode; run patronictl resume on a member".to_owned()),
            false => Ok(()),
        }
    }

    fn check_host(&self, host: &Applicant) -> Result<(), String> {
        let has_hosts = host.names.len() <= MAX_NAMES && host.names.iter().chain([&host.address]).all(|n| is_host(n));
        if !is_name(&host.name) || !host.site.as_deref().is_none_or(is_name) || !has_hosts {
            return Err("the request has an invalid name or address".to_owned());
        }
        host.purpose.check()?;
        if host.ports.postgres.is_none() && !host.purpose.is_default() {
            return Err("a witness has no role".to_owned());
        }
        let is_embedded = self.membership.members.values().any(|member| member.ports.raft.is_some());
        if host.ports.raft.is_some() != is_embedded || host.ports.internal().next().is_none() {
            return Err("the host's ports do not fit the cluster's DCS".to_owned());
        }
        if host.ports.postgres.is_some() && host.major != Some(self.major) {
            return Err(format!("the cluster runs PostgreSQL {}; install that major version", self.major));
        }
        let difference = host.time.duration_since(self.now).unsigned_abs().as_secs();
        if difference > MAX_CLOCK_DIFFERENCE {
            let member = &self.state.name;
            return Err(format!("the clocks of this host and {member} differ by {difference} s; set up NTP on both"));
        }
        Ok(())
    }

    fn check_unique(&self, host: &Applicant, key: &str) -> Result<(), String> {
        if self.membership.revoked.contains_key(key) {
            return Err("this key was revoked when its member was removed; delete the directory with join.key, or give a new --key-file".to_owned());
        }
        let is_repeat = |name: &str, member: &Enrolled| name == host.name && member.certificate.key == key;
        let others = self.membership.members.iter().filter(|(name, member)| !is_repeat(name, member));
        for (name, member) in others.clone() {
            let remedy =
                format!("If this host replaces {name}, run `patronictl member remove {name}` on a member first");
            let shares_port = member.ports.internal().any(|(_, a)| host.ports.internal().any(|(_, b)| a == b));
            if slot_name(name) == slot_name(&host.name) {
                return Err(format!("the name {name} is in use; choose another with --member. {remedy}"));
            } else if member.address == host.address && shares_port {
                return Err(format!("{name} has the address {} and the same ports. {remedy}", host.address));
            } else if member.certificate.key == key {
                return Err(format!("{name} has the same key; each member needs its own"));
            }
        }
        if self.cluster.member(&host.name).is_some() && !self.membership.members.contains_key(&host.name) {
            return Err(format!("an agent named {} is running; choose another name with --member", host.name));
        }
        match others.count() < MAX_MEMBERS {
            true => Ok(()),
            false => Err(format!("a cluster is limited to {MAX_MEMBERS} members")),
        }
    }
}
