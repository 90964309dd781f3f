//! The state of the backups, as GET /backup, the metrics, the page and `doctor` show it.

use super::units::span;
use crate::cluster::Cluster;
use crate::cluster::backup::{Backup, Job, Run, RunEnd, Window};
use crate::config::backup::Policy;
use crate::ha::backup::{age, is_expiry_suspended, is_past_interval};
use crate::types::{Timeline, Wall};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The least time that a run may be late.
const GRACE: Duration = Duration::from_hours(1);
/// The primary refreshes its measurement of the archive every minute.
const MEASUREMENT_LIFETIME: Duration = Duration::from_mins(3);
const LATE_SECONDS: u64 = 60;

pub const STOPPED: &str = "the backups have stopped, because the section backup was removed from the configuration";
pub const STOPPED_ADVICE: &str = "Run `patronictl backup enable` to continue them, and add the section to the file that \
    has replaced the configuration. To go without them, run patronictl backup disable.";

pub const SUSPENDED: &str = "no backup expires, because the stanza has older backups than the default retention allows";
pub const SUSPENDED_ADVICE: &str = "Choose a retention, such as with `patronictl backup enable --retention 365d`.";

#[must_use]
pub fn foreign_timeline(timeline: Timeline) -> String {
    format!(
        "the repository has a timeline {timeline} that is not the cluster's. After the loss of all hosts, a restore \
         could follow it, unless --timeline names the cluster's"
    )
}

/// Makes the commands in an advice apply to a further repository.
#[must_use]
pub fn addressed(advice: &str, name: Option<&str>) -> String {
    let Some(name) = name else { return advice.to_owned() };
    ["now", "verify", "enable", "disable"].iter().fold(advice.to_owned(), |text, action| {
        text.replace(&format!("patronictl backup {action}"), &format!("patronictl backup {action} --name {name}"))
    })
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct BackupStatus {
    pub enabled: bool,
    /// The section was removed without `patronictl backup disable`.
    pub stopped: bool,
    pub repo: Option<String>,
    pub last_backup: Option<Backup>,
    /// The last backup is older than one and a half intervals.
    pub backup_overdue: bool,
    /// A scheduled backup cannot start until the running verification ends.
    #[serde(skip)]
    pub awaits_verification: bool,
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
    /// The age of the oldest completed segment that the repository lacks. `None`: unknown.
    pub archive_lag_seconds: Option<u64>,
    /// That segment, according to the last measurement.
    pub archive_lacks: Option<String>,
    pub archive_failing: bool,
    /// The stanza has inherited backups, and no retention is set.
    pub expiry_suspended: bool,
    pub foreign_timeline: Option<Timeline>,
    /// That timeline is above all that the cluster has used, so another cluster has written it.
    #[serde(skip)]
    pub has_other_writer: bool,
    /// The removed hosts that may still have the secrets of this repository.
    #[serde(skip)]
    pub exposed_to: Vec<String>,
    /// The further repositories. The fields above describe the first.
    pub repositories: BTreeMap<String, BackupStatus>,
}

impl BackupStatus {
    #[must_use]
    pub fn of(cluster: &Cluster, now: Wall) -> Self {
        let mut first = Self::of_repository(cluster, None, now);
        let configured = cluster.config.iter().flat_map(|config| Policy::names(&config.data));
        let recorded = cluster.backup.iter().flat_map(|state| state.repositories.keys().map(String::as_str));
        let others =
            configured.chain(recorded).map(|name| (name.to_owned(), Self::of_repository(cluster, Some(name), now)));
        let is_enabled = first.enabled;
        first.repositories = others.filter(|(_, it)| is_enabled && (it.enabled || it.stopped)).collect();
        first
    }

    /// This status and those of the further repositories, with their names.
    pub fn all(&self) -> impl Iterator<Item = (Option<&str>, &Self)> {
        std::iter::once((None, self)).chain(self.repositories.iter().map(|(name, it)| (Some(name.as_str()), it)))
    }

    fn of_repository(cluster: &Cluster, name: Option<&str>, now: Wall) -> Self {
        let mut state = cluster.backup.as_ref().map(|all| all.of(name)).unwrap_or_default();
        let Some(policy) = cluster.config.as_ref().and_then(|config| Policy::of_repository(&config.data, name, ""))
        else {
            return Self { stopped: state.catalog.is_some(), ..Self::default() };
        };
        state.problems.retain(|name, _| cluster.member(name).is_some());
        let catalog = state.catalog.clone().filter(|catalog| cluster.initialize.as_ref() == Some(&catalog.system_id));
        // A promotion since then has begun a timeline above it.
        let foreign_timeline =
            catalog.as_ref().filter(|it| it.timeline >= cluster.timeline()).and_then(|it| it.foreign_timeline);
        let is_own = |it: Timeline| it != cluster.timeline() && it <= cluster.lineage().highest();
        let removed = cluster.enrolled().into_iter().flat_map(|membership| &membership.exposed_backups);
        let has_secrets = policy.encrypt || policy.location().is_some_and(|it| it.kind != "posix");
        let exposed = removed.filter(|(_, key)| has_secrets && !state.safe_from.contains(*key));
        let last_backup = catalog.as_ref().and_then(|catalog| catalog.backups.last().cloned());
        let is_late = |time: Wall, interval: Duration| age(time, now) > interval + (interval / 2).max(GRACE);
        let verified_at = state.last_verification.as_ref().map(|end| end.at);
        let primary = cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running());
        let lag = state.archive.as_ref().filter(|lag| {
            primary.is_some_and(|it| it.data.timeline == Some(lag.timeline))
                && age(lag.measured_at, now) < MEASUREMENT_LIFETIME
        });
        Self {
            enabled: true,
            stopped: false,
            expiry_suspended: is_expiry_suspended(&state, &policy),
            foreign_timeline,
            has_other_writer: foreign_timeline.is_some_and(|timeline| !is_own(timeline)),
            exposed_to: exposed.map(|(host, _)| host.clone()).collect(),
            archive_lag_seconds: lag
                .map(|lag| lag.lacking.as_ref().map_or(0, |(_, at)| age(*at, now).as_secs().max(1))),
            archive_lacks: state.archive.as_ref().and_then(|lag| Some(lag.lacking.clone()?.0)),
            archive_failing: lag.is_some_and(|lag| lag.is_failing),
            // An invalid value may contain a login.
            repo: policy.location().map(|_| policy.repo.clone()),
            backup_overdue: last_backup
                .as_ref()
                .is_some_and(|it| is_late(it.ended_at, policy.every.min(policy.full_every))),
            awaits_verification: state.run.as_ref().is_some_and(|run| run.job == Job::Verify)
                && last_backup.as_ref().is_some_and(|last| is_past_interval(&policy, last, now)),
            last_backup,
            backup_error: state.last_backup.and_then(|end| end.error),
            checked_at: catalog.as_ref().map(|catalog| catalog.checked_at),
            windows: catalog.map(|catalog| catalog.windows).unwrap_or_default(),
            verification_overdue: verified_at.zip(policy.verify_every).is_some_and(|(at, every)| is_late(at, every)),
            last_verification: state.last_verification,
            running: state.run,
            problems: state.problems,
            repositories: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn archive_is_late(&self) -> bool {
        self.archive_failing || self.archive_lag_seconds >= Some(LATE_SECONDS)
    }

    #[must_use]
    pub fn describe_lag(&self) -> String {
        let cause = if self.archive_failing { ", and archive_command fails" } else { "" };
        match (self.archive_lag_seconds.map(Duration::from_secs), &self.archive_lacks) {
            (Some(lag), Some(segment)) => format!("{}; the repository lacks {segment}{cause}", span(lag)),
            (Some(_), None) => "none; the repository has all completed segments".to_owned(),
            (None, Some(segment)) => format!("unknown; at the last measurement the repository lacked {segment}"),
            (None, None) => "unknown; no primary has compared its WAL with the repository recently".to_owned(),
        }
    }
}
