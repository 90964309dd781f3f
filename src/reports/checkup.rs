//! The response to `GET /doctor`: facts about the host and the server that only the local agent can collect.

use super::host::StartupCheckup;
use crate::cluster::defaults::{Protection, ttl_on};
use crate::config::DynamicConfig;
use crate::types::{PgVersion, Wall};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checkup {
    /// The agent's clock when the response was sent.
    pub time: Wall,
    /// Duration of a fresh DCS read, in seconds; `None` if it failed.
    pub store_seconds: Option<f64>,
    /// Duration of the slowest DCS request in the last one to two hours, in seconds.
    #[serde(default)]
    pub store_slowest_seconds: Option<f64>,
    /// The type of the DCS, such as `etcd3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// `watchdog.mode` is `required`.
    pub watchdog_required: bool,
    /// A required watchdog cannot be used.
    pub watchdog_failed: bool,
    /// The watchdog device cannot be disarmed, so the host is reset if no agent runs.
    #[serde(default)]
    pub watchdog_unstoppable: bool,
    #[serde(flatten)]
    pub server: ServerCheckup,
}

/// Facts about the host and the server. Parts that could not be checked are listed in `missing`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServerCheckup {
    /// The file systems that hold data and WAL.
    pub disks: Vec<Disk>,
    /// pg_rewind is running, or was interrupted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rewind_unfinished: bool,
    /// The certificate that the REST API presents, which may be older than its file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shown_certificate: Option<CertificateFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vip: Option<VipCheckup>,
    /// The memory of the host or container, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Certificates that the agent and the server use.
    pub certificates: Vec<CertificateFile>,
    pub slots: Vec<SlotUse>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<SubscriptionUse>,
    /// Total size of the files in pg_wal.
    pub wal_bytes: Option<u64>,
    /// `max_wal_size` in bytes.
    pub max_wal_size: Option<u64>,
    /// Whether an `archive_command` or `archive_library` keeps the WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archives: Option<bool>,
    /// The segment on which the archiver's last attempt failed.
    pub archiver_fails_at: Option<String>,
    /// The files during which the agent has terminated `archive_command`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archive_interrupted_at: Vec<String>,
    /// The history files of skipped timelines that the agent could not archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unarchived_placeholders: Vec<String>,
    /// The number of WAL files that wait for the archiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_backlog: Option<u64>,
    /// How long WAL has waited while the archiver completed no file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archiver_stall_seconds: Option<u64>,
    /// Parameters that checks read, by name, and `data_checksums`.
    pub settings: IndexMap<String, String>,
    /// The configured parameters that the agent has left out or limited, in the words of its log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_parameters: Vec<String>,
    /// Set if Debian's tools have the data directory registered under another major version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debian_warning: Option<String>,
    /// The pg_hba rules that this member's proxy cannot apply; `None` without a proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_hba_gaps: Option<Vec<crate::config::hba::Gap>>,
    #[serde(default)]
    pub service: ServiceCheckup,
    /// `None` if the server does not respond, or is older than 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostCheckup>,
    #[serde(default)]
    pub versions: Versions,
    #[serde(default)]
    pub startup: StartupCheckup,
    /// Whether `webhook.url` is set; `None` from an older agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_webhook: Option<bool>,
    /// The secrets file of the cluster that `bootstrap.from_backup` copies can still be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_source_secrets: bool,
    /// `None` without a proxy that applies pg_hba.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_unlisted_clients: Option<crate::config::hba::Unlisted>,
    /// GET /config shows secrets only to a caller with a login or a client certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub api_is_private: bool,
    /// The key that turns off a check of the DCS's certificate, such as `etcd3.verify`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disabled_store_check: Option<String>,
    /// `synchronous_mode_strict_placeholder` has a value, which may be a local one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_placeholder_setting: bool,
    /// The indexes that a major upgrade has yet to rebuild, each with its database.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale_indexes: Vec<String>,
    /// `None` from an older agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protections: Option<Protections>,
    /// What could not be checked, and why.
    pub missing: Vec<String>,
}

/// What `patronictl harden` needs to know of the values that a member really uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Protections {
    /// The names of those that are in force.
    pub in_force: BTreeSet<String>,
    /// The keys and parameters of any protection that its own configuration sets.
    pub local: BTreeSet<String>,
}

impl Protections {
    /// `local_names` is [`crate::config::Settings::local_names`], and `server` is [`ServerCheckup::settings`].
    #[must_use]
    pub fn of(
        global: &DynamicConfig,
        store: &str,
        local_names: &BTreeSet<String>,
        server: &IndexMap<String, String>,
    ) -> Self {
        let ttl = ttl_on(store);
        let is_on = |it: &Protection| it.is_on(global, ttl, |name| server.get(name)?.parse().ok());
        let paths = Protection::all().flat_map(|it| it.settings(ttl)).map(|(path, _)| path);
        let names = paths.filter_map(|path| Some(path.rsplit_once('.')?.1.to_owned()));
        Self {
            in_force: Protection::all().filter(is_on).map(|it| it.to_string()).collect(),
            local: names
                .chain(["synchronous_standby_names".to_owned()])
                .filter(|it| local_names.contains(it))
                .collect(),
        }
    }
}

/// Whether applications can log in and commit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceCheckup {
    /// The server's reason for refusing a new connection of the agent.
    pub login_error: Option<String>,
    /// On a primary, how long a new connection has waited for the postmaster.
    pub connection_wait_seconds: u64,
    /// The connections in use, and the number at which ordinary roles are refused.
    pub connections: Option<(u32, u32)>,
    /// A commit has waited for some time, and the synchronous standbys confirm nothing.
    pub commits_stall: bool,
    /// `RestartSec` of a unit in /etc, which no upgrade of the package replaces.
    pub restart_seconds: Option<u64>,
    /// On a primary, the keys of `postgresql.authentication` whose roles have a password other than the configured one.
    pub changed_passwords: Vec<String>,
    /// What has reached its `CONNECTION LIMIT`, such as "role app".
    pub reached_limits: Vec<String>,
    /// What sets `synchronous_commit` to `off` or `local` for its sessions, such as "database app".
    pub asynchronous_defaults: Vec<String>,
    /// A pg_hba rule of the primary that admits logins which a replica rejects.
    pub primary_only_rule: Option<String>,
    /// The quoted rewind role and the database, if that role was granted access to `pg_authid` there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authid_grant: Option<(String, String)>,
}

/// What the databases need from the host, which replication does not copy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostCheckup {
    /// The operating system's locales that databases were created with.
    pub locales: Vec<String>,
    pub problems: Vec<HostProblem>,
    /// The number of databases that pg_hba does not let the agent check.
    pub forbidden_databases: usize,
    /// The number of databases that are left for a later request.
    pub unchecked_databases: usize,
    /// The settings of ALTER SYSTEM. A value can be a secret, so only one byte of its digest is given.
    pub altered: BTreeMap<String, u8>,
    /// The pg_hba options and parameters that hold a secret, without their values; `None` if unknown.
    pub secrets: Option<BTreeSet<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostProblem {
    pub kind: HostProblemKind,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostProblemKind {
    Database,
    Collation,
    CollationVersion,
    Library,
    Localhost,
    Overridden,
    ReadOnly,
    /// From a later agent.
    #[serde(other)]
    Other,
}

/// The installed versions are those that a restart would run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    pub installed_server: Option<PgVersion>,
    /// The version of this implementation, not the compatible one of Patroni.
    pub running_agent: Option<String>,
    /// `None` unless the agent's file has been replaced.
    pub installed_agent: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    /// "data", "WAL" or "data and WAL".
    pub holds: String,
    pub path: String,
    /// Total size in bytes.
    pub total: u64,
    /// Bytes available to the server's user.
    pub free: u64,
}

/// A PEM file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CertificateFile {
    /// The configuration key that refers to the file.
    pub setting: String,
    pub path: String,
    /// When the first certificate of a chain, or the last CA certificate, expires.
    pub expires: Option<Wall>,
    /// Why the expiry time is unknown.
    pub error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotUse {
    pub name: String,
    /// `physical` or `logical`.
    pub kind: String,
    /// The slot is in use.
    pub active: bool,
    /// Bytes of WAL that the slot retains, if any.
    pub held: Option<u64>,
    /// `wal_status` (13+): reserved, extended, unreserved or lost.
    pub wal_status: Option<String>,
    /// PostgreSQL synchronizes it from the primary, and keeps it in a promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synced: Option<bool>,
    /// On a standby: why it may be unsafe to use after a failover to this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
    /// For how many transactions it has kept VACUUM from removing catalog rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog_age: Option<u64>,
}

/// A subscription of this server, other than those of Citus.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SubscriptionUse {
    pub name: String,
    pub database: String,
    /// Its `synchronous_commit` is off.
    pub is_asynchronous: bool,
    /// While its worker is busy: how long ago the publisher sent the change that it applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_seconds: Option<u64>,
}

/// `vip.address` on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipCheckup {
    pub address: std::net::IpAddr,
    /// An interface has the address.
    pub held: bool,
    /// `patroni vip` is running.
    pub managed: bool,
}
