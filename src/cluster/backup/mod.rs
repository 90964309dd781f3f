//! The `backup` key: who runs a backup, and what the repository contains. It holds no secret in clear text, and is changed
//! by compare-and-swap only. No HA cycle depends on it, and Patroni ignores it.

mod catalog;
pub mod expiry;
mod moment;
mod target;

pub use catalog::{Backup, Catalog, KeptBackup, Window};
pub use target::{ArchiveMark, Plan, Point, TableName, Target, WalPoint, utc};

use super::Revision;
use crate::types::{Lsn, Timeline, Wall};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// How many verifications of a repository are remembered.
pub const KEPT_VERIFICATIONS: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupState {
    /// Version of the key; `None` if it does not exist.
    #[serde(skip)]
    pub revision: Option<Revision>,
    /// The last section that worked, so that `enable` can continue with it after its removal.
    pub disabled: Option<Map<String, Value>>,
    /// That section was disabled before it has ever worked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_untried: bool,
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
    pub archive: Option<ArchiveLag>,
    /// The last run for a kept backup. It has no effect on the schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_kept: Option<RunEnd>,
    /// The last verification of a backup that the operator has named. It has no effect on the schedule either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_named_verification: Option<RunEnd>,
    /// The verifications that the leader has yet to add to the list in the repository, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsaved_verifications: Vec<RunEnd>,
    /// In a further repository: the shutdown checkpoint of the leader, once that has copied all WAL before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_for_stop: Option<Lsn>,
    /// When the cluster first used the stanza, that had backups which are older than the default retention.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_inherited: bool,
    /// The keys of the hosts in [`super::membership::Membership::exposed_backups`] that are no danger to this repository.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub safe_from: BTreeSet<String>,
    /// The state of each further repository. The fields above are those of the first.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub repositories: BTreeMap<String, BackupState>,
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
    /// The repository may be full, so reading the cluster's stanza is enough.
    #[serde(default)]
    pub is_read_only: bool,
    /// The cluster has used the stanza, so a repository without it may not be mounted.
    #[serde(default)]
    pub expects_stanza: bool,
    /// Nobody has decided yet how long the backups that the stanza has already are kept.
    #[serde(default)]
    pub inherits: bool,
    pub results: BTreeMap<String, CheckResult>,
    /// With `inherits`: the labels of the backups that the retention removes, according to the first member.
    #[serde(default)]
    pub expiring: Vec<String>,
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
    /// A full backup under a path of its own, which no retention removes.
    Kept,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub id: String,
    pub job: Job,
    /// The name of a kept backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    /// The label or the name of the backup to verify. `None`: the newest, with all WAL since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunEnd {
    pub id: String,
    pub member: String,
    pub at: Wall,
    /// For a verification, the time of the restore without `pg_amcheck`.
    pub seconds: f64,
    pub error: Option<String>,
    #[serde(flatten)]
    pub tested: Tested,
}

/// What a verification has restored, as far as it has got.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tested {
    /// The label of the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// Its name, if it is a kept one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_commit: Option<Wall>,
    /// As in [`Catalog::foreign_timeline`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_timeline: Option<Timeline>,
}

impl Request {
    #[must_use]
    pub fn new(id: String, job: Job) -> Self {
        Self { id, job, keep: None, backup: None }
    }
}

impl Run {
    #[must_use]
    pub fn new(request: Request, member: String) -> Self {
        let Request { id, job, keep, backup } = request;
        Self { id, job, member, marker: None, activity: String::new(), keep, backup }
    }
}

impl Job {
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Full => "full backup",
            Self::Diff => "differential backup",
            Self::Verify => "verification",
            Self::Kept => "kept backup",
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

    /// `is_named`: the operator has chosen the backup.
    #[must_use]
    pub fn last(&self, job: Job, is_named: bool) -> Option<&RunEnd> {
        match job {
            Job::Verify if is_named => self.last_named_verification.as_ref(),
            Job::Full | Job::Diff => self.last_backup.as_ref(),
            Job::Verify => self.last_verification.as_ref(),
            Job::Kept => self.last_kept.as_ref(),
        }
    }

    /// The state of one repository. `None` names the first.
    #[must_use]
    pub fn of(&self, repository: Option<&str>) -> Self {
        match repository {
            None => Self { repositories: BTreeMap::new(), ..self.clone() },
            Some(name) => self.repositories.get(name).cloned().unwrap_or_default(),
        }
    }

    /// This state after a change to that of one repository. The others stay as they are.
    #[must_use]
    pub fn changed(&self, repository: Option<&str>, change: impl FnOnce(&mut Self)) -> Self {
        let (mut own, mut repositories) = (self.of(repository), self.repositories.clone());
        change(&mut own);
        let Some(name) = repository else { return Self { revision: self.revision, repositories, ..own } };
        repositories.insert(name.to_owned(), own);
        repositories.retain(|_, state| *state != Self::default());
        Self { repositories, ..self.clone() }
    }

    /// The section of the stanza that the cluster has last used.
    #[must_use]
    pub fn used(&self) -> Option<&Map<String, Value>> {
        self.disabled.as_ref().filter(|_| !self.is_untried)
    }

    /// What cannot be derived from the repository, and so outlasts `backup enable` and `backup disable`.
    #[must_use]
    pub fn lasting(&self) -> Self {
        let Self { disabled, is_untried, unsaved_verifications, has_inherited, safe_from, .. } = self.clone();
        Self { disabled, is_untried, unsaved_verifications, has_inherited, safe_from, ..Self::default() }
    }

    /// Enters a request, unless another one has not ended.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn submit(&mut self, request: &Request, leader: &str) -> Result<(), String> {
        // The operator may just have repaired the repository, so the leader looks again.
        self.problems.remove(leader);
        match self.request.get_or_insert_with(|| request.clone()) {
            other if other == request => Ok(()),
            other => Err(format!("a requested {} has not ended; see patronictl backup list", other.job.title())),
        }
    }

    /// Records the result of a run, and removes its claim and its request.
    pub fn end(&mut self, run: &Run, end: RunEnd) {
        self.run.take_if(|run| run.id == end.id && run.member == end.member);
        self.request.take_if(|request| request.id == end.id);
        let unsaved = &mut self.unsaved_verifications;
        if run.job == Job::Verify && !unsaved.contains(&end) {
            unsaved.push(end.clone());
            unsaved.drain(..unsaved.len().saturating_sub(KEPT_VERIFICATIONS));
        }
        *match run.job {
            Job::Verify if run.backup.is_some() => &mut self.last_named_verification,
            Job::Full | Job::Diff => &mut self.last_backup,
            Job::Verify => &mut self.last_verification,
            Job::Kept => &mut self.last_kept,
        } = Some(end);
    }
}
