//! A member's check of a repository, before backups are enabled.

use super::pgbackrest::Repository;
use super::{QUERY_TIMEOUT, config_file, failure};
use crate::cluster::backup::{Check, CheckResult};
use crate::cluster::operation::{UpgradeTask, UpgradeWork};
use crate::config::backup::{Policy, command_word, discards};
use crate::postgres::configuration::parameters;
use crate::postgres::configuration::places::conf_name;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::instance::Instance;
use crate::postgres::{Cancel, PgError};
use std::path::Path;

const ARCHIVING: &str = "SELECT name, reset_val, sourcefile FROM pg_catalog.pg_settings \
    WHERE name IN ('archive_mode', 'archive_command', 'archive_library')";

fn policy(instance: &Instance, check: &Check) -> Policy {
    let settings = instance.settings();
    let mut policy = Policy::parse(&check.section, &settings.scope);
    policy.add_group(settings.citus.as_ref().map(|citus| citus.group));
    policy
}

fn repository(instance: &Instance, policy: &Policy, cancel: &Cancel) -> Repository {
    let backup = &instance.settings().backup;
    Repository::new(&backup.program, backup.dir.join("check.conf"), policy, cancel)
}

fn probe_name(check: &Check, member: &str) -> String {
    format!("patroni-check-{}-{member}", check.id).replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

pub async fn run(instance: &Instance, check: &Check, system_id: &str, cancel: &Cancel) -> Result<CheckResult, PgError> {
    let (settings, policy) = (instance.settings(), policy(instance, check));
    let repository = repository(instance, &policy, cancel);
    let is_down =
        |error| PgError::NoConnection(format!("PostgreSQL must be running ({error}); repair it, or stop its agent"));
    let session = local::open(instance, &SessionOptions::unlimited()).await.map_err(is_down)?;
    repository.require_support(session.version().number()).await?;
    let result = check_archiving(instance, &session, &policy).await?;
    if Path::new(policy.repo.trim_start_matches("file://")).starts_with(instance.data_dir()) {
        return failure("the repository must be outside the data directory");
    }
    config_file::write(&settings, &policy, repository.config_file.clone()).await?;
    repository.require_known_options().await?;
    let place = &repository.place;
    match repository.read_stanza().await? {
        Some(stanza) if stanza.system_id != system_id => {
            return failure(format!("{place} has the backups of another cluster; choose another path or --stanza"));
        }
        Some(_) if !check.reuses_stanza => {
            return failure(format!(
                "{place} has backups of this cluster, or of the one that it was copied from. Choose another --stanza, or \
                 add --reuse if no other cluster writes there"
            ));
        }
        _ => {}
    }
    let (is_first, first) = (check.first == settings.name, &check.first);
    if !is_first && repository.files("", &format!("^{}$", probe_name(check, first))).await?.is_empty() {
        let repo = &policy.repo;
        return failure(format!("{repo} is not shared with {first}; mount it on all members, or use object storage"));
    }
    repository.create_empty(&probe_name(check, &settings.name)).await?;
    if !is_first {
        clean_up(instance, check, cancel).await?;
    }
    Ok(result)
}

/// Removes this member's file from the repository. The first member does so when the check has ended.
pub async fn clean_up(instance: &Instance, check: &Check, cancel: &Cancel) -> Result<(), PgError> {
    repository(instance, &policy(instance, check), cancel).remove(&probe_name(check, &instance.settings().name)).await
}

/// The value of a command is not shown, because it can contain a password.
async fn check_archiving(instance: &Instance, session: &Session, policy: &Policy) -> Result<CheckResult, PgError> {
    let (settings, mut result) = (instance.settings(), CheckResult::Ready);
    let is_foreign = |value: &str| !discards(value) && !value.contains(&command_word(&settings.backup.config_file()));
    let of_primary = settings.postgresql.by_role.primary.as_ref().map(|role| &role.parameters);
    for row in session.query_within(ARCHIVING, QUERY_TIMEOUT).await? {
        let [name, value, file] = [0, 1, 2].map(|column| row.text(column).unwrap_or_default());
        let configured = parameters::get(of_primary.unwrap_or(&settings.postgresql.parameters), name);
        match name {
            "archive_mode" if value == "on" => {}
            _ if file.ends_with("postgresql.auto.conf") => {
                return failure(format!("ALTER SYSTEM has set {name}; run ALTER SYSTEM RESET {name}, and reload"));
            }
            "archive_mode" => result = CheckResult::NeedsRestart,
            "archive_library" if !value.is_empty() && !Path::new(file).ends_with(conf_name(instance)) => {
                return failure(format!("{file} sets archive_library; remove it, and reload"));
            }
            _ if (is_foreign(value) || configured.is_some_and(is_foreign)) && !policy.replace_archive_command => {
                return failure(format!("{name} is set already. To stop using it, add --replace-archive-command"));
            }
            _ => {}
        }
    }
    Ok(result)
}

/// After an upgrade that pgBackRest does not support, no WAL could be archived.
pub(in crate::postgres) async fn before_upgrade(
    instance: &Instance,
    task: &UpgradeTask,
    cancel: &Cancel,
) -> Result<(), PgError> {
    match (&task.work, Repository::of(&instance.settings(), cancel)) {
        (UpgradeWork::Check { .. }, Ok(repository)) => repository.require_support(task.to).await,
        _ => Ok(()),
    }
}
