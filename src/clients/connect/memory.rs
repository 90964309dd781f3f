//! What `patroni connect` remembers across its restarts.

use super::args::ConnectArguments;
use crate::client_config::Certificates;
use crate::cluster::operation::RemoteServer;
use crate::reports::bulletin::{Bulletin, Listed};
use crate::sys::durable;
use crate::types::digest::{hex, sha256};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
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
    pub system_id: Option<String>,
    pub certificates: Certificates,
    /// The cluster's last list of its members.
    pub roster: Vec<Listed>,
    /// The members that have led or followed in a copy of the cluster, or were removed from it.
    pub foreign: BTreeSet<String>,
    /// The members that were silent when a leader was accepted without a majority of the members.
    pub unheard: BTreeSet<String>,
    /// The members at whose address somebody else has responded last.
    pub displaced: BTreeSet<String>,
    /// Those of the clusters of the same name that have had a leader at the same time as this one.
    pub other_system_ids: BTreeSet<String>,
}

/// `None` during a bootstrap too.
pub fn system_id(bulletin: &Bulletin) -> Option<&String> {
    bulletin.system_id.as_ref().filter(|id| !id.is_empty())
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
    /// The cluster of the members that have responded. A minority may be in a copy or a namesake of it.
    pub fn of(found: &[Bulletin]) -> Result<Self, String> {
        let agree = |one: &Bulletin, other: &Bulletin| {
            let shares_member = one.members.iter().any(|it| other.members.iter().any(|own| own.name == it.name));
            shares_member && system_id(one).zip(system_id(other)).is_none_or(|(one, other)| one == other)
        };
        let party = |one: &Bulletin| found.iter().filter(|it| agree(one, it)).collect::<Vec<_>>();
        // A host that was taken out of the cluster lists fewer members.
        let best =
            found.iter().rev().max_by_key(|it| (party(it).len(), it.members.len())).ok_or("no member responds")?;
        let leaders: BTreeSet<&String> = party(best).into_iter().filter_map(|it| it.leader.as_ref()).collect();
        let memory = Self {
            scope: Some(best.scope.clone()),
            group: best.group,
            members: best.members.iter().map(|it| Listed { is_absent: false, ..it.clone() }).collect(),
            leader: best.leader.clone().filter(|_| leaders.len() == 1),
            system_id: system_id(best).cloned(),
            certificates: best.certificates.clone(),
            roster: best.members.clone(),
            ..Self::default()
        };
        let has_majority = party(best).len() * 2 > found.len();
        match found.iter().find(|it| !memory.has_name_of(it) || !has_majority && !agree(best, it)) {
            Some(other) => Err(format!(
                "{:?} of {:?} and {:?} of {:?} belong to different clusters or Citus groups; name the members of only one",
                best.name, best.scope, other.name, other.scope
            )),
            None => Ok(memory),
        }
    }

    pub fn title(&self) -> String {
        let members = if self.roster.is_empty() { &self.members } else { &self.roster };
        let hosts: Vec<&str> = members.iter().map(|it| it.host.as_str()).collect();
        format!("{:?} on {}", self.scope.as_deref().unwrap_or_default(), hosts.join(", "))
    }

    pub fn adopt(&mut self, system_id: &str) {
        self.other_system_ids.remove(system_id);
        self.system_id = Some(system_id.to_owned());
    }

    pub fn member(&self, name: &str) -> Option<&Listed> {
        self.members.iter().find(|it| it.name == name)
    }

    /// Whether the server at the address of `name` belongs to another cluster.
    pub fn excludes(&self, name: &str) -> bool {
        self.foreign.contains(name) || self.displaced.contains(name)
    }

    pub fn has_name_of(&self, it: &Bulletin) -> bool {
        self.scope.as_ref() == Some(&it.scope) && it.group.zip(self.group).is_none_or(|(one, other)| one == other)
    }

    /// A cluster that is being bootstrapped has none of the data. A member that does not know may have it.
    pub fn has_data_of(&self, it: &Bulletin) -> bool {
        let own = self.system_id.as_ref().filter(|id| !id.is_empty());
        own.zip(it.system_id.as_ref()).is_none_or(|(one, other)| one == other)
    }

    /// Whether nothing that was seen earlier marks this member's cluster as another one.
    pub fn may_be_cluster_of(&self, it: &Bulletin) -> bool {
        let is_foreign = |name: &String| self.foreign.contains(name);
        let is_other = it.system_id.as_ref().is_some_and(|id| id.is_empty() || self.other_system_ids.contains(id));
        self.has_name_of(it) && !is_other && !is_foreign(&it.name) && !it.leader.as_ref().is_some_and(is_foreign)
    }

    /// Whether `found`, which comes from other members of the command line, is the cluster of this memory, or the one to
    /// which that has handed over the primary.
    pub fn is_cluster_of(&self, found: &[Bulletin]) -> bool {
        let urls = || self.members.iter().map(|it| &it.api_url);
        found.iter().all(|it| {
            let lists = |url: &String| it.members.iter().any(|member| member.api_url == *url);
            let is_remote = self.remote.iter().any(|server| it.members.iter().any(|member| member.host == server.host));
            self.has_data_of(it) && (is_remote || self.may_be_cluster_of(it) && urls().any(lists))
        })
    }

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
