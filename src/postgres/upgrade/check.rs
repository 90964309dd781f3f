//! Looks for obstacles to an upgrade while the server is running.
//!
//! Every member starts the new version with its configuration and loads the libraries that the databases use. The leader
//! also runs `pg_upgrade` on a copy of the schema, because `pg_upgrade --check` does not restore it and so misses errors.

use super::facts::{self, Facts};
use super::sql::{self, column};
use super::tools::{MAX_ORIGINS, Purpose, Tools};
use super::{Work, indexes, layout, proof, slots, transfer};
use crate::cluster::operation::TaskReport;
use crate::config::parameters::MAX_LOCKS;
use crate::postgres::configuration::parameters;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::{conninfo, local, session_defaults};
use crate::postgres::data_dir::directory;
use crate::postgres::process::program::{Program, raised};
use crate::postgres::{PgError, debian, files};
use crate::types::PgVersion;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CHECKPOINT_TIMEOUT: Duration = Duration::from_mins(10);
/// An empty cluster without its WAL.
const EMPTY_CLUSTER: u64 = 32 << 20;

const PREPARED: &str = "SELECT pg_catalog.format('the prepared transaction %L in database %I is open; commit it or \
    roll it back', gid, database) FROM pg_catalog.pg_prepared_xacts";
const CLOSED_DATABASES: &str = "SELECT pg_catalog.format('database %I is invalid or allows no connections; drop it, or \
    set ALLOW_CONNECTIONS', datname) FROM pg_catalog.pg_database \
    WHERE datname <> 'template0' AND (NOT datallowconn OR datconnlimit = -2)";
const LOST_SLOTS: &str = "SELECT pg_catalog.format('the logical slot %I will be lost with its position, because \
    pg_upgrade keeps slots only from PostgreSQL 17 on; synchronize its client afterwards', slot_name) \
    FROM pg_catalog.pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary";
const PLUGINS: &str = "SELECT DISTINCT plugin FROM pg_catalog.pg_replication_slots WHERE NOT temporary";
const NO_ORIGIN: &str = "SELECT pg_catalog.format('the subscription %I has no replication origin; drop it', subname) \
    FROM pg_catalog.pg_subscription s WHERE 'pg_' || s.oid NOT IN (SELECT roname FROM pg_catalog.pg_replication_origin)";
const BACKLOG: &str = "SELECT pg_catalog.format('%s WAL files are not archived yet. The stop of the primary waits for \
    them, and the upgrade is reverted if that takes a minute; let the archiver catch up first', count(*)) \
    FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready' HAVING count(*) > 2";
const DELAY: &str = "SELECT 'recovery_min_apply_delay is set, so this standby will be copied again' \
    WHERE pg_catalog.pg_is_in_recovery() AND pg_catalog.current_setting('recovery_min_apply_delay') <> '0'";
const ARCHIVING: &str = "SELECT name FROM pg_catalog.pg_settings WHERE setting NOT LIKE '%PG\\_VERSION%' AND \
    (name = 'restore_command' OR name IN ('archive_command', 'archive_library') \
        AND pg_catalog.current_setting('archive_mode') <> 'off') AND setting NOT IN ('', 'true', '/bin/true')";
const COLLATIONS: &str = "SELECT collname || ' ' || pg_catalog.pg_collation_actual_version(oid) \
    FROM pg_catalog.pg_collation WHERE collname = ";

/// pg_upgrade would succeed, and leave every distributed table empty.
const CITUS: &str = "the extension citus is installed, and pg_upgrade would lose its metadata; follow Citus's upgrade \
    procedure, or drop the extension";
/// What the documentation of an extension requires around pg_upgrade.
const EXTENSION_STEPS: [(&str, &str); 5] = [
    (
        "age",
        "update it to 1.8 or later, run age_prepare_pg_upgrade() before the upgrade, and age_finish_pg_upgrade() after it",
    ),
    ("citus_columnar", "run columnar_finish_pg_upgrade() afterwards, if its version has that function"),
    ("pglogical", "its replication origins will be lost; set up its subscriptions again afterwards"),
    ("postgis", "run postgis_extensions_upgrade() afterwards in each database that has it"),
    ("timescaledb", "install the same version of it for the old and the new PostgreSQL, and update it to that first"),
];

pub(super) async fn run(work: &Work<'_>, is_leader: bool, prepares: bool) -> Result<TaskReport, PgError> {
    let session = sql::connect(&local::conninfo(work.instance)).await?;
    // The connection proves that the files in place are in use, so any in the work directory are not.
    work.on_disk("create the work directory", layout::Layout::begin).await?;
    let mut report = TaskReport { token_digest: Some(transfer::create_token(work).await?), ..TaskReport::default() };
    let mut facts = Facts::read(work, &session, is_leader).await?;
    report.has_checksums = Some(facts.has_checksums);
    report.obstacles.append(&mut facts.obstacles);
    report.warnings.append(&mut facts.warnings);
    examine_server(work, &session, is_leader, &mut report).await?;
    if is_leader && work.task.from >= 17 {
        facts.libraries.extend(column(&session, PLUGINS).await?);
        let tested = slots::test(work, 1).await?;
        report.obstacles.extend(tested.obstacles);
        report.warnings.extend(tested.warnings);
    }
    drop(session);
    report.parcel_estimate =
        is_leader.then(|| facts.catalog_size + facts.segment_size + transaction_logs(&work.layout.data));
    let mut before_trial = examine_disks(work, &facts);
    if is_leader {
        let (obstacle, warnings) = examine_extensions(&facts);
        before_trial.extend(obstacle);
        report.warnings.extend(warnings);
        report.warnings.extend(indexes::warnings(&facts.stale_indexes, &facts.stale_columns, work.task.to));
    }
    let result = if before_trial.is_empty() { try_out(work, &facts, is_leader, &mut report).await } else { Ok(()) };
    report.obstacles.extend(before_trial);
    match result {
        Err(PgError::Cancelled) => return Err(PgError::Cancelled),
        Err(error) => report.obstacles.push(error.to_string()),
        Ok(()) => {}
    }
    super::tools::end_leftovers(&work.layout.work()).await?;
    work.on_disk("remove the scratch clusters", |layout| layout::remove(&layout.work().join("trial"))).await?;
    if prepares && report.obstacles.is_empty() {
        work.showing("running a checkpoint", prepare(work, &facts, is_leader)).await?;
        // Later steps rely on the work directory. This also shortens the flushes during the downtime.
        directory::flush(work.instance).await?;
    }
    Ok(report)
}

async fn examine_server(
    work: &Work<'_>,
    session: &Session,
    is_leader: bool,
    report: &mut TaskReport,
) -> Result<(), PgError> {
    report.warnings.extend(column(session, DELAY).await?);
    let registration = debian::registration(&work.instance.data_dir(), &work.instance.config_dir());
    report.warnings.extend(registration.filter(|it| it.major != work.task.to).map(|it| it.warning()));
    let settings = work.instance.settings();
    report.warnings.extend(debian::clone_warning(&settings.postgresql.create_replica_methods));
    let archiving = column(session, ARCHIVING).await?;
    // pgBackRest keeps the versions apart, and the backup manager registers the new one.
    let is_managed = settings.backup.policy.as_ref().is_some_and(|policy| policy.problems.is_empty());
    if !is_managed && settings.postgresql.post_upgrade.is_none() && !archiving.is_empty() {
        report.obstacles.push(format!(
            "{} would use the old version's archive, whose files the new version must neither read nor overwrite; put \
             $(cat PG_VERSION) into the archive's path, or set postgresql.post_upgrade to switch it",
            archiving.join(" and ")
        ));
    }
    if !is_leader {
        return Ok(());
    }
    if let Some(value) = parameters::get(&settings.postgresql.parameters, MAX_LOCKS)
        && work.task.from < 19
        && work.task.to >= 19
    {
        report
            .warnings
            .push(format!("{MAX_LOCKS} = {value} allows about half as many locks from PostgreSQL 19 on; double it"));
    }
    let keeps_slots = work.task.from >= 17;
    for sql in [PREPARED, CLOSED_DATABASES].into_iter().chain(keeps_slots.then_some(NO_ORIGIN)) {
        report.obstacles.extend(column(session, sql).await?);
    }
    for sql in [BACKLOG].into_iter().chain((!keeps_slots).then_some(LOST_SLOTS)) {
        report.warnings.extend(column(session, sql).await?);
    }
    if settings.restapi.certfile.is_none() {
        let text = "the standbys fetch the new catalog, which has the password hashes, without TLS; set restapi.certfile \
                    if the network is not trusted";
        report.warnings.push(text.to_owned());
    }
    Ok(())
}

/// Returns an obstacle and the warnings.
fn examine_extensions(facts: &Facts) -> (Option<String>, Vec<String>) {
    let steps = EXTENSION_STEPS.iter().filter(|(name, _)| facts.extensions.contains(*name));
    let warnings = steps.map(|(name, step)| format!("the extension {name} needs manual work: {step}")).collect();
    (facts.extensions.contains("citus").then(|| CITUS.to_owned()), warnings)
}

/// The size of the files that `pg_upgrade` copies instead of linking them.
fn transaction_logs(data: &Path) -> u64 {
    let directories = ["pg_xact", "pg_multixact/members", "pg_multixact/offsets"];
    let files = directories.iter().flat_map(|name| std::fs::read_dir(data.join(name))).flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|found| found.len()).sum()
}

fn examine_disks(work: &Work<'_>, facts: &Facts) -> Vec<String> {
    let (data, mut obstacles) = (&work.layout.data, Vec::new());
    for path in [data, &work.instance.config_dir()] {
        if path.to_string_lossy().contains(['\'', '"', '$', '`', '\\', '\n']) {
            obstacles.push(format!("pg_upgrade cannot pass the path {} to a shell; rename it", path.display()));
        }
    }
    let entries =
        |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_moved = |path: &PathBuf| path.file_name().is_some_and(|name| layout::is_of_version(&name.to_string_lossy()));
    for path in entries(data).filter(is_moved).filter(|path| path.is_symlink()) {
        obstacles.push(format!("{} is a symlink, which only pg_wal may be; move its files there", path.display()));
    }
    for path in entries(&data.join("pg_tblspc")).filter(|path| path.read_link().is_ok_and(|it| it.is_relative())) {
        obstacles.push(format!("the tablespace link {} is relative; make it absolute", path.display()));
    }
    // A revert would remove them.
    match work.layout.tablespaces_of_new_version() {
        Ok(found) => obstacles.extend(
            found
                .iter()
                .map(|path| format!("{} exists, and may belong to another cluster; move it away", path.display())),
        ),
        Err(error) => obstacles.push(format!("the tablespaces cannot be listed: {error}")),
    }
    // Two scratch clusters and a dump, or the new cluster and the catalog archive. Restoring a schema writes WAL too.
    let for_data = 2 * (EMPTY_CLUSTER + transaction_logs(data) + 3 * facts.segment_size) + 4 * facts.catalog_size;
    for (directory, needed) in
        [(data.clone(), for_data), (data.join("pg_wal"), 4 * facts.segment_size + facts.catalog_size)]
    {
        let free = rustix::fs::statvfs(&directory).map_or(u64::MAX, |fs| fs.f_bavail.saturating_mul(fs.f_frsize));
        if free < needed {
            let (free, needed) = (free >> 20, needed >> 20);
            obstacles.push(format!(
                "{} has {free} MB free, and the upgrade needs {needed} MB; make room",
                directory.display()
            ));
        }
    }
    obstacles
}

fn initdb(tools: &Tools<'_>, facts: &Facts, major: u32, data_dir: &Path) -> Program {
    tools.program("initdb").args(facts.initdb_options(major)).arg(data_dir)
}

/// An error is an obstacle after which nothing more can be checked.
async fn try_out(work: &Work<'_>, facts: &Facts, is_leader: bool, report: &mut TaskReport) -> Result<(), PgError> {
    let (to, directory) = (work.task.to, work.layout.work().join("trial/new"));
    let new = Tools::of(work, to).await?;
    new.run("initdb", initdb(&new, facts, to, &directory)).await?;
    let conn = new.start(&directory, &facts.superuser).await.map_err(|error| match error {
        PgError::Program(log) => {
            PgError::Program(format!("PostgreSQL {to} does not start; change the configuration: {log}"))
        }
        other => other,
    })?;
    let before = report.obstacles.len();
    let session = sql::connect(&conn).await?;
    examine_new_version(&session, facts, to, report).await?;
    // From 17 on, pg_upgrade keeps the origins. The trial has no subscriptions, so it would not notice.
    let findings = if work.task.from >= 17 { &mut report.obstacles } else { &mut report.warnings };
    findings.extend(lack_of_origins(&session, facts.subscriptions, to).await?);
    drop(session);
    new.stop(&directory).await?;
    if is_leader && report.obstacles.len() == before {
        let (old, copy) = (Tools::of(work, work.task.from).await?, directory.with_file_name("old"));
        report.warnings.extend(copy_schema(work, &old, facts, &copy).await?);
        let trial = new.pg_upgrade(&old, &facts.superuser, (&copy, &directory), Purpose::Trial);
        let trial = work.showing("running pg_upgrade on a copy of the schema", trial).await;
        report.estimate = Some(trial.map_err(|error| match error {
            PgError::Program(text) => PgError::Program(format!(
                "on a copy of the schema, {text}; change or drop these objects, or install a later release of {to}"
            )),
            other => other,
        })?);
    }
    Ok(())
}

async fn lack_of_origins(session: &Session, count: usize, to: u32) -> Result<Option<String>, PgError> {
    let limit = column(session, &format!("SELECT pg_catalog.current_setting('{MAX_ORIGINS}', true)")).await?;
    let is_too_low = limit.concat().parse::<usize>().is_ok_and(|limit| limit < count);
    // Each table that a subscription is copying needs one more.
    Ok(is_too_low.then(|| {
        format!(
            "PostgreSQL {to} needs a higher limit, which versions before 18 ignore, for {count} subscriptions; run \
             patronictl edit-config -p {MAX_ORIGINS}={}",
            count + 10
        )
    }))
}

async fn examine_new_version(
    session: &Session,
    facts: &Facts,
    to: u32,
    report: &mut TaskReport,
) -> Result<(), PgError> {
    let available = column(session, "SELECT name FROM pg_catalog.pg_available_extensions").await?;
    for name in facts.extensions.iter().filter(|name| !available.contains(name)) {
        report.obstacles.push(format!("the extension {name} is not installed for PostgreSQL {to}; install or drop it"));
    }
    for library in &facts.libraries {
        if let Err(error) = column(session, &format!("LOAD {}", literal(library))).await {
            report
                .obstacles
                .push(format!("PostgreSQL {to} cannot load {library} ({error}); install it, or drop what uses it"));
        }
    }
    for collation in &facts.collations {
        let name = collation.rsplit_once(' ').map_or(collation.as_str(), |(name, _)| name);
        let sql = if name == "default" {
            facts::DEFAULT_COLLATION.to_owned()
        } else {
            format!("{COLLATIONS}{}", literal(name))
        };
        if !column(session, &sql).await?.contains(collation) {
            report.warnings.push(format!(
                "the collation {name} has another version in PostgreSQL {to}; rebuild the indexes that use it"
            ));
        }
    }
    Ok(())
}

/// A client binary that connects to the local server. `option` takes the connection string.
pub(super) async fn client(work: &Work<'_>, program: Program, option: &str) -> Result<Program, PgError> {
    let mut conn = local::conninfo(work.instance);
    let password = conn.shift_remove("password");
    let program = program.arg(format!("{option}={}", conninfo::format(&conn, PgVersion(work.task.from * 10_000))));
    let program = program.env("PGOPTIONS", &local::program_options(work.instance).await?);
    Ok(program.arg("--no-password").envs(password.map(|password| ("PGPASSWORD".to_owned(), password))))
}

/// Restores the schema into a scratch cluster of the old version. Returns a warning if it is incomplete.
async fn copy_schema(work: &Work<'_>, old: &Tools<'_>, facts: &Facts, copy: &Path) -> Result<Option<String>, PgError> {
    let dump = copy.with_extension("sql");
    let options =
        ["--schema-only", "--no-tablespaces", "--no-subscriptions", "--no-role-passwords", "--no-sync", "--file"];
    let program = client(work, old.program("pg_dumpall"), "--dbname").await?.args(options).arg(&dump);
    work.showing("dumping the schema", old.run("pg_dumpall", program)).await?;
    old.run("initdb", initdb(old, facts, work.task.from, copy)).await?;
    let conn = conninfo::format(&old.start(copy, &facts.superuser).await?, PgVersion(work.task.from * 10_000));
    let restore = old
        .program("psql")
        .env("PGOPTIONS", &session_defaults::for_private_server(work.task.from))
        .args(["-X", "-q", "-o", "/dev/null", "-v", "VERBOSITY=verbose", "-d", &conn, "-f"])
        .arg(&dump);
    let restored = work.showing("restoring the schema into a scratch cluster", old.run("psql", restore)).await?;
    old.stop(copy).await?;
    // 42710: the superuser exists already.
    let error =
        restored.stderr.lines().filter(|line| !line.contains(" 42710: ")).find_map(|line| line.split_once("ERROR:"));
    Ok(error.map(|(_, error)| format!("the trial ran on an incomplete copy of the schema: {}", error.trim())))
}

/// Does the work that would otherwise add to the downtime.
async fn prepare(work: &Work<'_>, facts: &Facts, is_leader: bool) -> Result<(), PgError> {
    if is_leader {
        let (new, superuser) = (Tools::of(work, work.task.to).await?, facts.superuser.clone());
        work.on_disk("write the superuser's name", move |layout| layout.write("superuser", &superuser)).await?;
        let files = facts.read_and_linked.join("\n");
        work.on_disk("list catalog files", move |layout| layout.write(proof::READ_AND_LINKED, &files)).await?;
        let has_group_access = files::data_file_mode(&work.layout.data) == 0o640;
        let program =
            initdb(&new, facts, work.task.to, &work.layout.next()).arg("--waldir").arg(work.layout.next_wal());
        new.run("initdb", program.args(has_group_access.then_some("--allow-group-access"))).await?;
    }
    tokio::select! {
        done = local::checkpoint(work.instance, CHECKPOINT_TIMEOUT) => Ok(done?),
        () = raised(work.cancel) => Err(PgError::Cancelled),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn citus_is_refused_and_other_extensions_with_steps_are_named() {
        let examine = |names: [&str; 2]| {
            let mut facts = Facts::default();
            facts.extensions.extend(names.map(str::to_owned));
            examine_extensions(&facts)
        };
        assert_eq!(examine(["plpgsql", "citus"]), (Some(CITUS.to_owned()), Vec::new()));
        let (obstacle, warnings) = examine(["plpgsql", "postgis"]);
        assert!(obstacle.is_none() && matches!(&warnings[..], [only] if only.contains("postgis_extensions_upgrade")));
    }
}
