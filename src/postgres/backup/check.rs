//! A member's check of a repository, before backups are enabled.

use super::output::Stanza;
use super::pgbackrest::{PROBE, Repository};
use super::work_directory::WorkDirectory;
use super::{QUERY_TIMEOUT, config_file, failure, jobs, on_disk};
use crate::cluster::backup::{Backup, Check, CheckResult, expiry, utc};
use crate::cluster::operation::{UpgradeTask, UpgradeWork};
use crate::config::backup::{Policy, Secrets, command_word, discards};
use crate::postgres::configuration::parameters;
use crate::postgres::configuration::places::conf_name;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::Program;
use crate::postgres::{Cancel, PgError, programs};
use crate::types::Wall;
use std::path::Path;

/// The labels pass through the DCS.
const NAMED: usize = 50;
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
    let mut repository = Repository::new(&backup.program, backup.dir.join("check.conf"), policy, cancel);
    (repository.name, repository.is_foreign) = (backup.name.clone(), backup.name.is_some());
    repository
}

/// The stanza with which a member proves that it can write to the repository.
fn probe(repository: &Repository, check: &Check, member: &str) -> Repository {
    let stanza = format!("{PROBE}{}-{member}", check.id).replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let mut probe = repository.clone();
    probe.stanza = stanza;
    probe
}

/// Also returns the labels for [`Check::expiring`].
pub async fn run(
    instance: &Instance,
    check: &Check,
    system_id: &str,
    cancel: &Cancel,
) -> Result<(CheckResult, Vec<String>), PgError> {
    let (settings, policy) = (instance.settings(), policy(instance, check));
    let repository = repository(instance, &policy, cancel);
    let is_down =
        |error| PgError::NoConnection(format!("PostgreSQL must be running ({error}); repair it, or stop its agent"));
    let session = local::open(instance, &SessionOptions::unlimited()).await.map_err(is_down)?;
    repository.require_support(session.version().number()).await?;
    let result = match settings.backup.name {
        None => check_archiving(instance, &session, &policy).await?,
        Some(_) => CheckResult::Ready,
    };
    if Path::new(policy.repo.trim_start_matches("file://")).starts_with(instance.data_dir()) {
        return failure("the repository must be outside the data directory");
    }
    config_file::require_agreement(&settings, &policy).await?;
    config_file::write(&settings, &policy, repository.config_file.clone()).await?;
    repository.require_known_options().await?;
    let (place, generations) = (&repository.place, repository.generations().await?);
    match generations.last() {
        None if check.expects_stanza => {
            return failure(format!(
                "{place} no longer has the cluster's backups. If it is a directory, check that it is mounted. If they \
                 are lost, add --start-anew"
            ));
        }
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
    let inherited = if check.inherits { generations.as_slice() } else { &[] };
    let result = (result, expiring(inherited, &policy, instance.clock().wall())?);
    if check.is_read_only && !generations.is_empty() {
        return Ok(result);
    }
    let is_first = check.first == settings.name;
    if !is_first && !is_visible(&probe(&repository, check, &check.first)).await? {
        let (repo, first) = (&policy.repo, &check.first);
        return failure(format!("{repo} is not shared with {first}; mount it on all members, or use object storage"));
    }
    let written = write_probe(instance, &probe(&repository, check, &settings.name)).await;
    if written.is_err() || !is_first {
        written.and(clean_up(instance, check, cancel).await)?;
    }
    Ok(result)
}

/// The backups that the retention removes from a stanza that the cluster takes over. The default must not decide that.
fn expiring(generations: &[Stanza], policy: &Policy, now: Wall) -> Result<Vec<String>, PgError> {
    if let (old @ [oldest, ..], false) = (jobs::inherited(generations, now).as_slice(), policy.has_retention) {
        return failure(format!(
            "{} has {} backups that are older than the default retention of 14 days, the oldest from {}. Say how long \
             backups are kept, such as with --retention 365d",
            policy.place(),
            old.len(),
            utc(oldest.ended_at)
        ));
    }
    let all: Vec<Backup> = generations.iter().flat_map(|it| &it.backups).map(|(backup, _)| backup.clone()).collect();
    let expiring = policy.limit().map(|retention| expiry::expiring(&all, retention, now)).unwrap_or_default();
    let mut labels: Vec<String> = expiring.iter().take(NAMED).map(|backup| backup.label.clone()).collect();
    let last = expiring.last().filter(|_| expiring.len() > NAMED);
    labels.extend(last.map(|last| format!("and {} more, up to {}", expiring.len() - NAMED, last.label)));
    Ok(labels)
}

/// Reading the stanza also proves the passphrase.
async fn is_visible(probe: &Repository) -> Result<bool, PgError> {
    Ok(probe.read_stanza().await?.is_some())
}

async fn write_probe(instance: &Instance, probe: &Repository) -> Result<(), PgError> {
    probe.create_probe(&instance.data_dir()).await?;
    if !is_visible(probe).await? {
        return failure(format!("{} does not return what was written to it", probe.place));
    }
    Ok(())
}

/// Removes this member's probe from the repository. The first member does so when the check has ended.
pub async fn clean_up(instance: &Instance, check: &Check, cancel: &Cancel) -> Result<(), PgError> {
    let probe = probe(&repository(instance, &policy(instance, check), cancel), check, &instance.settings().name);
    probe.delete(&instance.data_dir()).await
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
    let (UpgradeWork::Check { .. }, Ok(repository)) = (&task.work, Repository::of(&instance.settings(), cancel)) else {
        return Ok(());
    };
    repository.require_support(task.to).await?;
    // The upgrade's own check reports missing binaries.
    let Ok(bin_dir) = programs::directory(instance, task.to).await else { return Ok(()) };
    let directory = WorkDirectory::new(&instance.data_dir(), "probe");
    let remove = async |it: WorkDirectory| on_disk("remove the scratch directory", move || it.remove()).await;
    remove(directory.clone()).await?;
    let initdb = Program::of_version(instance, instance.bin_in(Some(&bin_dir), "initdb"));
    let result = try_version(&repository, initdb, &directory.scratch(), task.to).await;
    result.and(remove(directory).await)
}

/// Creates a stanza for an empty cluster, in a scratch repository.
async fn try_version(real: &Repository, initdb: Program, dir: &Path, major: u32) -> Result<(), PgError> {
    let section = serde_json::json!({"repo": dir.join("repository"), "encrypt": false});
    let policy = Policy::parse(&section.as_object().cloned().unwrap_or_default(), PROBE);
    let (data_dir, file) = (dir.join("data"), dir.join("pgbackrest.conf"));
    config_file::write_private(file.clone(), config_file::render(&policy, &Secrets::default(), dir, &data_dir)).await?;
    let initdb = initdb.args(["--no-sync", "--no-locale", "--username=postgres"]).arg(&data_dir);
    let finished = initdb.keep_output().run(&real.cancel).await?;
    if !finished.success() {
        return failure(format!("initdb of PostgreSQL {major} has failed: {}", finished.stderr.trim()));
    }
    match Repository::new(&real.program, file, &policy, &real.cancel).create_probe(&data_dir).await {
        Err(PgError::Program(reason)) => failure(format!("PostgreSQL {major} could not be backed up: {reason}")),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::output::{DEFAULT_RETENTION, SEGMENT_SIZE, parse_stanza};
    use super::*;
    use serde_json::{Value, json};

    const DAY: i64 = 86_400;

    /// Full backups of these ages in days, as `pgbackrest info` shows them on day 1000.
    fn stanza(ages: &[i64], annotation: &Value) -> Stanza {
        let backup = |age: &i64| {
            json!({"label": format!("{age}F"), "type": "full", "database": {"id": 1}, "annotation": annotation,
                "archive": {"start": "000000010000000100000000"}, "lsn": {"start": "1/28", "stop": "1/100"},
                "timestamp": {"start": 0, "stop": (1000 - age) * DAY}, "info": {"size": 1, "repository": {"delta": 1}}})
        };
        let info = json!({"backup": ages.iter().map(backup).collect::<Vec<_>>()});
        parse_stanza(&info, &json!({"id": 1, "version": "17", "system-id": 7}), "s").unwrap()
    }

    #[test]
    fn the_default_retention_does_not_decide_about_inherited_backups() {
        let expired = |ages: &[i64], annotation: Value, section: Value| {
            let policy = Policy::parse(section.as_object().unwrap(), "s");
            let now = Wall::from_second(1000 * DAY).unwrap();
            expiring(&[stanza(ages, &annotation)], &policy, now).map(|labels| labels.join(" ")).ok()
        };
        assert_eq!(expired(&[300, 90, 30], json!({}), json!({})), None);
        assert_eq!(expired(&[30], json!({}), json!({})), None, "it would expire in two weeks");
        assert_eq!(expired(&[13], json!({}), json!({})).unwrap(), "");
        assert_eq!(expired(&[300, 90, 30], json!({}), json!({"retention": "60d"})).unwrap(), "300F");
        assert_eq!(expired(&[300, 90], json!({}), json!({"options": {"repo1-retention-full": 2}})).unwrap(), "300F");
        assert_eq!(expired(&[22, 15], json!({DEFAULT_RETENTION: "y"}), json!({})).unwrap(), "22F");
        assert_eq!(expired(&[22, 15], json!({DEFAULT_RETENTION: "suspended"}), json!({})), None);
        let upgraded = [stanza(&[20], &json!({})), stanza(&[1], &json!({DEFAULT_RETENTION: "y"}))];
        assert!(jobs::inherited(&upgraded, Wall::from_second(1000 * DAY).unwrap()).is_empty());
    }

    #[test]
    fn a_backup_records_the_segment_size_that_its_position_does_not_show() {
        let sizes = ["67108864", "5"].map(|size| stanza(&[1], &json!({SEGMENT_SIZE: size})).annotated_size);
        assert_eq!(sizes, [Some(64 << 20), None]);
    }
}
