//! The `backup` key: who runs a backup, and what the repository contains. It holds no secret in clear text, and is changed
//! by compare-and-swap only. No HA cycle depends on it, and Patroni ignores it.

mod catalog;
mod moment;
mod target;

pub use catalog::{Backup, Catalog, Window};
pub use target::{ArchiveMark, Plan, Point, TableName, Target, WalPoint, utc};

use super::Revision;
use crate::types::{Timeline, Wall};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupState {
    /// Version of the key; `None` if it does not exist.
    #[serde(skip)]
    pub revision: Option<Revision>,
    /// The last section that worked, so that `enable` can continue with it after its removal.
    pub disabled: Option<Map<String, Value>>,
    pub check: Option<Check>,
    /// The members that wait for secrets.
    pub recipients: BTreeMap<String, Recipient>,
    /// It stays until a run has ended, so another leader takes it up after a failover.
    pub request: Option<Request>,
    /// The ID of the last request that could not run, and the reason.
    pub refusal: Option<(String, String)>,
    pub run: Option<Run>,
    /// It lists only the last backup and the last full one.
    pub catalog: Option<Catalog>,
    /// The members that have read the repository.
    pub ready: BTreeSet<String>,
    /// Why a member cannot use the repository.
    pub problems: BTreeMap<String, String>,
    pub last_backup: Option<RunEnd>,
    pub last_verification: Option<RunEnd>,
    /// Agents of version 0.2 drop this field, and the leader writes it again.
    pub archive: Option<ArchiveLag>,
}

/// The primary's comparison of its completed segments with the repository.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveLag {
    pub timeline: Timeline,
    pub measured_at: Wall,
    /// The oldest segment that the repository lacks, and when it was completed.
    pub lacking: Option<(String, Wall)>,
    /// The last run of `archive_command` has failed.
    pub is_failing: bool,
}

/// A section that all members try before it becomes part of the configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    pub id: String,
    pub section: Map<String, Value>,
    /// The member that begins. It leaves a stanza in the repository, which the others must find.
    pub first: String,
    /// The stanza may exist already.
    pub reuses_stanza: bool,
    /// No agent has version 0.2, which looks for a file instead of that stanza.
    #[serde(default)]
    pub has_only_new_agents: bool,
    /// The repository may be full, so reading the cluster's stanza is enough. Earlier agents ignore this.
    #[serde(default)]
    pub is_read_only: bool,
    pub results: BTreeMap<String, CheckResult>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    Ready,
    /// `archive_mode` is not `on`.
    NeedsRestart,
    Obstacle(String),
}

/// Whoever has the secrets encrypts them for this certificate. So they need write access to the DCS, which would also
/// allow setting `archive_command`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recipient {
    pub secrets_id: String,
    pub certificate: String,
    pub sealed: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    Full,
    Diff,
    Verify,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub id: String,
    pub job: Job,
}

/// The claim of one member. pgBackRest's own locks work only within a host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub id: String,
    pub job: Job,
    pub member: String,
    /// The commit that a verification must reach.
    pub marker: Option<WalPoint>,
    pub activity: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunEnd {
    pub id: String,
    pub member: String,
    pub at: Wall,
    /// For a verification, the time of the restore without `pg_amcheck`.
    pub seconds: f64,
    pub error: Option<String>,
}

impl Job {
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Full => "full backup",
            Self::Diff => "differential backup",
            Self::Verify => "verification",
        }
    }
}

impl BackupState {
    /// Parses the key. An invalid value is empty, because all of it can be derived again.
    #[must_use]
    pub fn parse(revision: Revision, value: &[u8]) -> Self {
        Self { revision: Some(revision), ..serde_json::from_slice(value).unwrap_or_default() }
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    #[must_use]
    pub fn last(&self, job: Job) -> Option<&RunEnd> {
        if job == Job::Verify { self.last_verification.as_ref() } else { self.last_backup.as_ref() }
    }

    /// Records the result of a run, and removes its claim and its request.
    pub fn end(&mut self, job: Job, end: RunEnd) {
        self.run.take_if(|run| run.id == end.id && run.member == end.member);
        self.request.take_if(|request| request.id == end.id);
        *(if job == Job::Verify { &mut self.last_verification } else { &mut self.last_backup }) = Some(end);
    }
}
