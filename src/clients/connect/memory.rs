//! What `patroni connect` remembers across its restarts.

use super::args::ConnectArguments;
use crate::client_config::Certificates;
use crate::cluster::operation::RemoteServer;
use crate::reports::bulletin::Listed;
use crate::sys::durable;
use crate::types::digest::{hex, sha256};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// Later versions read the file too, so fields may only be added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// `None` until a member has responded.
    pub scope: Option<String>,
    /// The Citus group.
    pub group: Option<u32>,
    /// The oldest first.
    pub members: Vec<Listed>,
    /// The last holder of the leader lock.
    pub leader: Option<String>,
    /// The servers of the cluster to which this one has handed over the primary, and the last primary among them.
    pub remote: Vec<RemoteServer>,
    pub remote_leader: Option<String>,
    /// Only for recognizing those servers.
    pub system_id: Option<String>,
    pub certificates: Certificates,
}

/// A command with other members has another file, because it may mean another cluster.
pub fn file(arguments: &ConnectArguments) -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let of_user = || variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let directory = arguments.state_dir.clone().or_else(|| variable("STATE_DIRECTORY"));
    let directory = directory.or_else(|| Some(of_user()?.join("patroni")))?;
    let mut seeds = arguments.seeds();
    seeds.sort();
    let key = format!("{} {}", seeds.join(","), arguments.scope.as_deref().unwrap_or_default());
    let digest: String = hex(&sha256(key.as_bytes())).chars().take(16).collect();
    Some(directory.join(format!("connect-{digest}.json")))
}

impl Memory {
    /// A missing file is an empty memory.
    pub fn load(file: &Path) -> io::Result<Self> {
        match std::fs::read(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            content => Ok(serde_json::from_slice(&content?)?),
        }
    }

    pub fn save(&self, file: &Path) -> io::Result<()> {
        file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        durable::replace(file, &serde_json::to_vec_pretty(self)?, 0o600)
    }
}
