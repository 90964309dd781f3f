//! The repositories that a restore tries, and why it has passed over some.

use super::failure;
use super::pgbackrest::Repository;
use super::relay;
use crate::cluster::backup::{Plan, Target, WalPoint};
use crate::config::Settings;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::{Cancel, PgError};
use crate::types::Timeline;
use std::time::Duration;

/// The leader copies a segment within seconds, unless a repository is down.
const COPY_DELAY: Duration = Duration::from_secs(10);

/// The repository with this name, or else all, beginning with the first. With `kept`, that backup in each of them.
pub fn candidates(
    settings: &Settings,
    name: Option<&str>,
    kept: Option<&str>,
    cancel: &Cancel,
) -> Result<Vec<Repository>, PgError> {
    let first = &settings.backup;
    let sections = match name {
        Some(name) => vec![first.named(name)],
        None => std::iter::once(first.clone()).chain(first.repositories.keys().map(|name| first.named(name))).collect(),
    };
    let within = |parent: Repository| kept.map(|name| parent.of_kept(name)).unwrap_or(parent);
    sections.iter().map(|section| Repository::of_section(section, cancel).map(within)).collect()
}

pub(super) fn of_plan(settings: &Settings, plan: &Plan, cancel: &Cancel) -> Result<Repository, PgError> {
    Ok(candidates(settings, plan.repository.as_deref(), plan.kept.as_deref(), cancel)?.swap_remove(0))
}

/// Gives the leader time to copy the WAL that the first repository has, including the `marker` that the primary has archived
/// for this restore. Without that WAL, a target that is searched from the end would silently be an earlier one. Other
/// targets are refused later if they need it. `current` is the cluster's timeline.
pub async fn await_copy(
    settings: &Settings,
    source: &Repository,
    (target, current, marker): (&Target, Timeline, Option<WalPoint>),
    activity: &Activity,
) -> Result<(), PgError> {
    if source.name.is_none() || source.kept.is_some() {
        return Ok(());
    }
    let wait = async {
        if let Some(marker) = marker {
            relay::await_wal(source, marker, COPY_DELAY, activity).await?;
        }
        if target.depends_on_end() {
            relay::await_copy((&Repository::of(settings, &source.cancel)?, source), current, COPY_DELAY, activity)
                .await?;
        }
        Ok(())
    };
    match wait.await {
        Err(PgError::Program(reason)) if target.depends_on_end() => {
            failure(format!("{reason}. Wait until it has the newest WAL, or give a time or an LSN that it reaches"))
        }
        Err(PgError::Program(_)) => Ok(()),
        other => other,
    }
}

/// For a failure of the scratch server, which the backup of another repository would mostly repeat, hours later.
pub(super) fn conclusive(error: PgError) -> PgError {
    match error {
        PgError::Program(reason) => PgError::Conclusive(reason),
        other => other,
    }
}

#[derive(Default)]
pub struct Failures(Vec<(String, String)>);

impl Failures {
    /// Returns the error unless another repository can help.
    pub fn add(&mut self, source: &Repository, error: PgError) -> Result<(), PgError> {
        let PgError::Program(reason) = error else { return Err(error) };
        let title = source.name.as_ref().map_or("the first repository".to_owned(), |it| format!("the repository {it}"));
        self.0.push((title, reason));
        Ok(())
    }

    /// For the operator, after a later repository has worked.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.0.iter().map(|(title, reason)| format!("{title} is not used: {reason}")).collect()
    }

    /// The error after all have failed.
    pub fn into_error<T>(mut self) -> Result<T, PgError> {
        self.0.dedup_by(|a, b| a.1 == b.1);
        match self.0.as_slice() {
            [(_, reason)] => failure(reason),
            all => {
                failure(all.iter().map(|(title, reason)| format!("{title}: {reason}")).collect::<Vec<_>>().join("; "))
            }
        }
    }
}
