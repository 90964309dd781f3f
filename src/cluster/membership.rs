//! The `membership` key of a cluster that `patroni init` created: its members, their certificates, and the digests of
//! the join tokens. It holds no secret in clear text, and is changed by compare-and-swap only. Patroni ignores the key.

use super::Revision;
use super::purpose::{MemberRole, Purpose};
use crate::types::Wall;
use crate::types::address::join;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The port of the REST API that `patroni join` assumes.
pub const API_PORT: u16 = 8008;
/// About 100 KB in the key.
const MAX_REVOKED: usize = 1000;
/// The parameter that limits the WAL which a slot retains.
pub const WAL_LIMIT: &str = "max_slot_wal_keep_size";

/// The value of [`WAL_LIMIT`] in MB for a disk with this many bytes.
#[must_use]
pub fn wal_limit(total: u64, free: u64) -> u64 {
    ((total / 4).min(free / 2) >> 20).clamp(64, 1 << 30)
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Membership {
    /// Version of the key; `None` if it does not exist.
    #[serde(skip)]
    pub revision: Option<Revision>,
    /// Distinguishes clusters of the same name. Empty if the key is invalid.
    pub id: String,
    /// Incremented by every change that the members must apply to their files.
    pub version: u64,
    /// The superuser, and the operating system user of the agents.
    pub superuser: String,
    /// The first member took over an existing server.
    pub adopted: bool,
    /// `init` has set [`WAL_LIMIT`] to -1 for that server's slots, and no `join` has set a limit since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lifted_wal_limit: bool,
    /// `None` if the operator provides the certificates.
    pub authority: Option<Authority>,
    /// Further names in the certificates of all servers.
    pub alt_names: Vec<String>,
    /// The virtual IP address for connection strings and joining hosts. It is also in `alt_names`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vip: Option<std::net::IpAddr>,
    pub members: BTreeMap<String, Enrolled>,
    pub tokens: Vec<Token>,
    /// Digests of public keys that are no longer accepted, with the expiry of their last certificate.
    pub revoked: BTreeMap<String, Wall>,
    pub rotation: Option<Rotation>,
    /// The ID of the operation that completed the last rotation.
    pub rotated_by: Option<String>,
    /// The removed hosts that may still have the present passwords.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub exposed_passwords: BTreeSet<String>,
    /// The removed hosts that may still have the key of the present authority.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub exposed_authority: BTreeSet<String>,
    /// The removed hosts that may have the backup secrets of that time. Each has its key, which tells it from a namesake.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed_backups: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Authority {
    pub certificate: String,
    /// This authority's key, certified by the previous authority, followed by the cross-certificates of that one.
    /// Clients and removed hosts that trust only an earlier authority need them.
    pub cross_certificate: Option<String>,
}

/// A host that has joined, whether or not it is running.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Enrolled {
    pub address: String,
    /// The host's names.
    pub names: Vec<String>,
    pub ports: Ports,
    /// The site that it joined with. A witness has no member key to publish it in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    #[serde(default, skip_serializing_if = "Purpose::is_default")]
    pub purpose: Purpose,
    pub certificate: Certificate,
    /// During a rotation: its new public key, and the certificate for it.
    pub next_key: Option<String>,
    pub next_certificate: Option<Certificate>,
    /// During a rotation: the new secrets, encrypted for its key.
    pub sealed: Option<String>,
    /// The last [`Membership::version`] that is in effect on it.
    pub applied: u64,
    /// `None` if its settings keep it from confirming commits. Empty until it has streamed or led, and from then on the
    /// system identifier of that data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirms: Option<String>,
    /// During its removal: it no longer has the passwords, the authority's key and the backup secrets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_erased: bool,
}

/// A witness has only `raft`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    pub postgres: Option<u16>,
    pub api: Option<u16>,
    pub raft: Option<u16>,
    pub proxy_primary: Option<u16>,
    pub proxy_replica: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_session: Option<u16>,
}

/// A certificate and the fields that the rules need.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub pem: String,
    /// The common name.
    pub subject: String,
    /// The SHA-256 of the public key.
    pub key: String,
    /// The host names and addresses that it was issued for. Empty in an operator's certificate.
    pub names: BTreeSet<String>,
    pub expires_at: Wall,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Token {
    pub id: String,
    /// The SHA-256 of the secret part.
    pub digest: String,
    pub expires_at: Wall,
    pub created_by: String,
}

/// An unfinished rotation. Every phase is a working state, so it may outlast the operation that began it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rotation {
    pub id: String,
    pub what: Rotated,
    pub phase: Phase,
    /// The new authority, until it replaces the old one.
    pub authority: Option<Authority>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rotated {
    Passwords,
    /// The members' keys and certificates.
    Certificates,
    /// Those and the certificate authority.
    Authority,
}

/// A phase ends when all members have applied it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The members use the old secrets and accept both.
    Distribute,
    /// They use the new secrets and accept both.
    Switch,
    /// They accept only the new secrets.
    Retire,
}

impl Rotated {
    /// The arguments of `patronictl rotate`.
    #[must_use]
    pub fn arguments(self) -> &'static str {
        match self {
            Self::Passwords => "passwords",
            Self::Certificates => "certificates",
            Self::Authority => "certificates --authority",
        }
    }
}

impl Ports {
    /// The ports that other members connect to, with their purpose.
    pub fn internal(&self) -> impl Iterator<Item = (&'static str, u16)> {
        let all = [("PostgreSQL", self.postgres), ("the REST API", self.api), ("the embedded store", self.raft)];
        all.into_iter().filter_map(|(purpose, port)| Some((purpose, port?)))
    }
}

impl Enrolled {
    #[must_use]
    pub fn has_had_data(&self) -> bool {
        self.confirms.as_ref().is_some_and(|data| !data.is_empty())
    }

    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.ports.postgres.is_none()
    }

    #[must_use]
    pub fn is_reporting(&self) -> bool {
        self.purpose.role == MemberRole::Reporting
    }

    #[must_use]
    pub fn raft_address(&self) -> Option<String> {
        self.ports.raft.map(|port| join(&self.address, port))
    }

    /// The first argument of `patroni join`.
    #[must_use]
    pub fn join_address(&self) -> String {
        match self.ports.api.unwrap_or(API_PORT) {
            API_PORT if !self.address.contains(':') => self.address.clone(),
            port => join(&self.address, port),
        }
    }

    /// Both certificates during a rotation.
    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        std::iter::once(&self.certificate).chain(&self.next_certificate)
    }
}

impl Membership {
    /// Parses the key. An invalid value gives an empty `id`, and the leader replaces it.
    #[must_use]
    pub fn parse(revision: Revision, value: &[u8]) -> Self {
        Self { revision: Some(revision), ..serde_json::from_slice(value).unwrap_or_default() }
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// A copy for a change that the members must apply.
    #[must_use]
    pub fn next_version(&self) -> Self {
        Self { version: self.version.saturating_add(1), ..self.clone() }
    }

    /// The members that have PostgreSQL.
    pub fn servers(&self) -> impl Iterator<Item = (&String, &Enrolled)> {
        self.members.iter().filter(|(_, member)| !member.is_witness())
    }

    /// The servers that the cluster depends on: all but the reporting ones.
    pub fn regular_servers(&self) -> impl Iterator<Item = (&String, &Enrolled)> {
        self.servers().filter(|(_, server)| !server.is_reporting())
    }

    /// The names for a member's certificate. A server needs those of all servers, because TLS passes through the proxy.
    #[must_use]
    pub fn names_for(&self, member: &Enrolled) -> BTreeSet<String> {
        let of = |member: &Enrolled| member.names.iter().chain([&member.address]).cloned().collect::<Vec<_>>();
        let mut names: BTreeSet<String> = of(member).into_iter().collect();
        if !member.is_witness() {
            names.extend(self.servers().flat_map(|(_, server)| of(server)).chain(self.alt_names.clone()));
        }
        names
    }

    /// Revokes this certificate's key. Expired ones are forgotten only for space, because the clock can be wrong, and
    /// a removed server renews its own certificate.
    pub fn revoke(&mut self, certificate: &Certificate, now: Wall) {
        let oldest = self.revoked.values().min().copied();
        if self.revoked.len() >= MAX_REVOKED {
            self.revoked.retain(|_, until| *until > now || Some(*until) != oldest);
        }
        self.revoked.insert(certificate.key.clone(), certificate.expires_at);
    }

    /// Removes a host's entry and revokes its keys. Secrets that it has not erased are exposed until their rotation.
    pub fn expel(&mut self, name: &str, entry: &Enrolled, now: Wall) {
        self.members.remove(name);
        entry.certificates().for_each(|certificate| self.revoke(certificate, now));
        if !entry.is_witness() && !entry.has_erased {
            self.exposed_passwords.insert(name.to_owned());
            self.exposed_backups.insert(name.to_owned(), entry.certificate.key.clone());
            self.exposed_authority.extend(self.authority.as_ref().map(|_| name.to_owned()));
        }
    }

    /// Advice if the embedded store has two voters. Without their number from the store, every host counts, although
    /// one votes only after its first copy.
    #[must_use]
    pub fn witness_advice(&self, voters: Option<usize>) -> Option<&'static str> {
        let hosts = self.members.values().filter(|member| member.ports.raft.is_some()).count();
        // A reporting member is either the third voter or none.
        let has_spare = self.members.values().any(Enrolled::is_reporting);
        (voters.unwrap_or(hosts) == 2 && !has_spare).then_some(
            "With two members there is no automatic failover: while either host is down, even for a reboot, the other \
             has no majority and accepts no writes. Add a third member, or a witness: run `patronictl token create`, \
             and on another host the `patroni join` command that it prints, with --witness.",
        )
    }
}
