//! A member's host: whether it would start again and, after `patroni init`, its membership directory and the work on it.

use crate::cluster::membership::{Certificate, Membership, Ports, Rotated};
use serde::{Deserialize, Serialize};

/// The membership actor's report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostReport {
    pub name: String,
    /// Differs from its entry after `patroni set-address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// [`Membership::id`] of its cluster.
    pub cluster_id: String,
    /// The digest of its public key.
    pub key: String,
    /// The version of its copy of the key.
    pub saved: u64,
    /// The ID of the rotation in that copy.
    pub rotation: Option<String>,
    /// The version that is known to be in effect here; 0 after a start.
    pub applied: u64,
    /// The public key that it has created for the current rotation.
    pub next_key: Option<String>,
    /// The operator's certificate as it is on disk.
    pub own_certificate: Option<Certificate>,
    /// The ports in its configuration; `None` on a witness.
    pub ports: Option<Ports>,
}

/// Work that runs beside the cycles, and can be repeated. Its result is the next value of the key, if it has one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostTask {
    /// The key as the cycle has read it.
    pub membership: Membership,
    pub work: HostWork,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HostWork {
    /// Read the local copy, because the DCS has no key, an invalid one or an older one.
    Restore,
    /// Write the local files for the current version, and reload.
    Apply,
    /// Erase the cluster's secrets, before the host leaves.
    Erase,
    /// This member was removed: stop the agent permanently.
    Leave,
    /// Issue these certificates for the next version.
    Issue(Vec<Order>),
    /// Create the new secrets for the first phase.
    BeginRotation(Rotated),
    /// Give the superuser the new password.
    SetPassword,
    /// Remove this node from the embedded store if the others are a working majority.
    RemoveVote(String),
}

/// A certificate to issue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub member: String,
    /// It is for the member's new key.
    pub is_next: bool,
}

/// What would keep the member from starting again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartupCheckup {
    /// Where the configuration files, as they are now, have an error.
    pub config_error: Option<String>,
    pub missing_programs: Vec<String>,
    /// Each replica creation method whose program does not exist, and that program without its arguments.
    pub missing_methods: Vec<(String, String)>,
    /// The agent's systemd unit, if it is not started at boot.
    pub disabled_unit: Option<String>,
    /// The server's package, if `apt autoremove` may delete it.
    pub removable_package: Option<String>,
    /// The agent's unit, and the line that it lacks to wait for the separate file systems of the data.
    pub unawaited_mounts: Option<(String, String)>,
    pub adoption: AdoptionCheckup,
}

/// What a restart, a rewind or a new copy takes from an adopted server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AdoptionCheckup {
    /// The names in Debian's file `environment` that the agent's own environment lacks.
    pub lost_variables: Vec<String>,
    /// The member's certificate, key and CA file, if they are in the data directory.
    pub replaced_tls_files: Vec<String>,
    /// The directory that `pg_wal` is a link to, if a new copy would not use it.
    pub unkept_wal_directory: Option<String>,
    /// The server's former `ssl_ca_file`, if a rule checks client certificates and the CAs have changed.
    pub former_client_ca: Option<String>,
}
