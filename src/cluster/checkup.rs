//! What only an agent can see of its machine and its server: the answer to GET /doctor.

use crate::types::Wall;
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

/// The whole answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checkup {
    /// The agent's clock when the answer was sent.
    pub time: Wall,
    /// Seconds that a read of the store took just now; `None`: it failed.
    pub store_seconds: Option<f64>,
    /// Seconds of the slowest request to the store in the last one to two hours.
    #[serde(default)]
    pub store_slowest_seconds: Option<f64>,
    /// `watchdog.mode` is `required`.
    pub watchdog_required: bool,
    /// A required watchdog cannot be used.
    pub watchdog_failed: bool,
    /// Nothing can disarm the watchdog device: without an agent the machine is reset.
    #[serde(default)]
    pub watchdog_unstoppable: bool,
    /// The machine and the server.
    #[serde(flatten)]
    pub server: ServerCheckup,
}

/// What was found on the machine and in the server. Parts that could not be looked at are named in `missing`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServerCheckup {
    /// Where data and WAL lie.
    pub disks: Vec<Disk>,
    /// Certificates that the agent and the server use.
    pub certificates: Vec<CertificateFile>,
    /// Replication slots.
    pub slots: Vec<SlotUse>,
    /// Bytes of the files in pg_wal.
    pub wal_bytes: Option<u64>,
    /// `max_wal_size` in bytes.
    pub max_wal_size: Option<u64>,
    /// The archiver's last try failed: the segment.
    pub archiver_fails_at: Option<String>,
    /// Parameters that checks read, by name, and `data_checksums`.
    pub settings: IndexMap<String, String>,
    /// What could not be looked at, and why.
    pub missing: Vec<String>,
}

/// A file system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    /// What lies there: "data", "WAL" or "data and WAL".
    pub holds: String,
    /// The directory.
    pub path: String,
    /// Bytes in all.
    pub total: u64,
    /// Bytes left for the server's user.
    pub free: u64,
}

/// A PEM file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CertificateFile {
    /// The key of the configuration that names it.
    pub setting: String,
    /// Where it is.
    pub path: String,
    /// When it is of no use any more: the first certificate of a chain, or the last authority, has run out.
    pub expires: Option<Wall>,
    /// Why that is not known.
    pub error: Option<String>,
}

/// A replication slot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SlotUse {
    /// Name.
    pub name: String,
    /// `physical` or `logical`.
    pub kind: String,
    /// Somebody reads from it.
    pub active: bool,
    /// Bytes of WAL that it holds; `None`: none.
    pub held: Option<u64>,
    /// `wal_status` (13+): reserved, extended, unreserved or lost.
    pub wal_status: Option<String>,
    /// On a standby: why it may be unsafe to use after a failover to this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
}
