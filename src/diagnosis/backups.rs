//! The state of the backups, as GET /backup, the metrics, the page and `doctor` show it.

use crate::cluster::Cluster;
use crate::cluster::backup::{Backup, Run, RunEnd, Window};
use crate::config::backup::Policy;
use crate::ha::backup::age;
use crate::types::Wall;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The least time that a run may be late.
const GRACE: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct BackupStatus {
    pub enabled: bool,
    pub repo: Option<String>,
    pub last_backup: Option<Backup>,
    /// The last backup is older than one and a half intervals.
    pub backup_overdue: bool,
    /// Why the last attempt has failed.
    pub backup_error: Option<String>,
    /// When the leader last listed the repository.
    pub checked_at: Option<Wall>,
    pub windows: Vec<Window>,
    pub last_verification: Option<RunEnd>,
    pub verification_overdue: bool,
    pub running: Option<Run>,
    /// Why a member cannot use the repository.
    pub problems: BTreeMap<String, String>,
}

impl BackupStatus {
    #[must_use]
    pub fn of(cluster: &Cluster, now: Wall) -> Self {
        let Some(policy) = cluster.config.as_ref().and_then(|config| Policy::of_dynamic(&config.data, "")) else {
            return Self::default();
        };
        let mut state = cluster.backup.as_deref().cloned().unwrap_or_default();
        state.problems.retain(|name, _| cluster.member(name).is_some());
        let catalog = state.catalog.filter(|catalog| cluster.initialize.as_ref() == Some(&catalog.system_id));
        let last_backup = catalog.as_ref().and_then(|catalog| catalog.backups.last().cloned());
        let is_late = |time: Wall, interval: Duration| age(time, now) > interval + (interval / 2).max(GRACE);
        let verified_at = state.last_verification.as_ref().map(|end| end.at);
        Self {
            enabled: true,
            // An invalid value may contain a login.
            repo: policy.location().map(|_| policy.repo.clone()),
            backup_overdue: last_backup
                .as_ref()
                .is_some_and(|it| is_late(it.ended_at, policy.every.min(policy.full_every))),
            last_backup,
            backup_error: state.last_backup.and_then(|end| end.error),
            checked_at: catalog.as_ref().map(|catalog| catalog.checked_at),
            windows: catalog.map(|catalog| catalog.windows).unwrap_or_default(),
            verification_overdue: verified_at.zip(policy.verify_every).is_some_and(|(at, every)| is_late(at, every)),
            last_verification: state.last_verification,
            running: state.run,
            problems: state.problems,
        }
    }
}
