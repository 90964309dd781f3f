//! pg_rewind: its preconditions, its invocation and its result.

use super::archive::{archive_ready, missing_segment, restore_segment};
use super::{checksums, hint_bits, interrupted, rewind_marker, single_user};
use crate::cluster::{ControlState, Upstream};
use crate::postgres::configuration::guc;
use crate::postgres::configuration::places::postgresql_conf;
use crate::postgres::configuration::restore_gate;
use crate::postgres::configuration::state::Configuration;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::{aim_at_primary, is_primary, leader_point, member_connection};
use crate::postgres::connection::session::{IN_RECOVERY, Session, checkpoint_by};
use crate::postgres::connection::session_defaults;
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::connection::{conninfo, member_session, pgpass};
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::data_dir::directory;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::{self, Finished, Program};
use crate::postgres::process::progress::ProgressBoard;
use crate::postgres::process::{last_lines, postmaster};
use crate::postgres::{Cancel, PgError, RewindEnd};
use crate::reports::Work;
use std::io::ErrorKind;
use std::time::Duration;
use tracing::{error, info, warn};

/// 10 and later: whether control data has the current timeline, which means that a checkpoint completed after the
/// promotion. Until then, pg_rewind would see the leader on its old timeline.
const CHECKPOINT_RUN_10: &str = "SELECT NOT pg_catalog.pg_is_in_recovery() AND ('x' || pg_catalog.substr(\
    pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8))::bit(32)::int = timeline_id \
    FROM pg_catalog.pg_control_checkpoint()";
/// 9.6.
const CHECKPOINT_RUN_96: &str = "SELECT NOT pg_catalog.pg_is_in_recovery() AND ('x' || pg_catalog.substr(\
    pg_catalog.pg_xlogfile_name(pg_catalog.pg_current_xlog_location()), 1, 8))::bit(32)::int = timeline_id \
    FROM pg_catalog.pg_control_checkpoint()";

/// A checkpoint on the leader may have a lot to write.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(300);
/// Settings for pg_rewind's sessions. With `default_transaction_read_only`, the leader would look read-only.
const SESSION: &str = "-c statement_timeout=0 -c default_transaction_read_only=off";
/// `pg_rewind --help`.
const HELP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether pg_rewind can be executed. `None` if it timed out or no process could be started.
pub async fn works(instance: &Instance) -> Option<bool> {
    let mut command = tokio::process::Command::new(instance.bin("pg_rewind"));
    command.arg("--help");
    match crate::sys::output(&mut command, HELP_TIMEOUT).await {
        Ok(output) => Some(output.status.success()),
        Err(error) => {
            let missing = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];
            missing.contains(&error.kind()).then_some(false)
        }
    }
}

/// Archives ready WAL segments, checks that the leader is ready, and runs pg_rewind. The server must be stopped.
pub async fn run(
    configuration: &Configuration,
    progress: &ProgressBoard,
    leader: &Upstream,
    cancel: &Cancel,
) -> RewindEnd {
    let (instance, control) = (&*configuration.instance, &*configuration.control);
    let ready = match postmaster::ensure_unused(instance).await {
        Ok(()) => archive_ready(instance, cancel).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = ready {
        return RewindEnd::TryAgain(reason.to_string());
    }
    let mut conn = member_connection(instance, leader, &instance.rewind_user());
    aim_at_primary(&mut conn);
    if let Err(reason) = leader_is_fit(instance, leader, &mut conn).await {
        return RewindEnd::TryAgain(reason);
    }
    // pg_rewind copies the leader's control file, under which pages without a checksum cannot be read.
    if checksums::of_source_if_different(instance, leader).await == Some(true) {
        let reason =
            format!("{} has data checksums, and this member has none. Run `patronictl reinit` for it", leader.name);
        error!("Not running pg_rewind: {reason}");
        return RewindEnd::Failed(reason);
    }
    match require_repairable(configuration, leader, cancel).await {
        Ok(()) => {}
        Err(PgError::Program(reason)) => {
            error!("Not running pg_rewind: {reason}. Run `patronictl reinit` for this member");
            return classify(control, leader, &conn, PgError::Program(reason)).await;
        }
        Err(error) => return RewindEnd::TryAgain(error.to_string()),
    }
    // pg_rewind replaces this list with that of the leader.
    let interrupted = interrupted::list(instance).await;
    let result = pg_rewind(configuration, progress, &conn, cancel).await;
    interrupted::write(instance, interrupted).await;
    match result {
        Ok(true) => {
            clean_slot_directories(instance);
            RewindEnd::Done
        }
        Ok(false) => classify(control, leader, &conn, PgError::Program("pg_rewind failed".to_owned())).await,
        Err(error) => classify(control, leader, &conn, error).await,
    }
}

/// Fails with [`PgError::Program`] if the rewound files could show a discarded transaction.
async fn require_repairable(configuration: &Configuration, leader: &Upstream, cancel: &Cancel) -> Result<(), PgError> {
    let instance = &*configuration.instance;
    // No server has run on the files of an earlier rewind or copy, and the local WAL is no longer their own.
    if rewind_marker::exists(instance) || instance.has_file("backup_label") {
        return Ok(());
    }
    let control = configuration.control.read().await;
    let control = control.ok_or_else(|| PgError::File("the control file cannot be read".to_owned()))?;
    let point = leader_point(instance, leader).await.map_err(|error| PgError::NoConnection(error.to_string()))?;
    let command = restore_command(instance).await.command;
    match hint_bits::find_transaction(instance, &control, &point, command.as_deref(), cancel).await? {
        None => Ok(()),
        Some(xid) => Err(PgError::Program(format!(
            "this standby has replayed the end of transaction {xid}, which {} lacks. It began before the last common \
             checkpoint, so its rows could stay visible after a rewind",
            leader.name
        ))),
    }
}

/// A failure is final, unless the leader became unavailable and the control file is still intact.
async fn classify(control: &ControlFile, leader: &Upstream, conn: &Conninfo, error: PgError) -> RewindEnd {
    let reason = error.to_string();
    // An interrupted run proves nothing about the data directory, which a final failure can remove.
    if matches!(error, PgError::Cancelled | PgError::TimedOut(_)) {
        return RewindEnd::TryAgain(reason);
    }
    let asked = async { is_primary(&Session::open(conn, &SessionOptions::short("")).await?).await };
    let healthy = match asked.await {
        Ok(primary) => primary,
        Err(error) => {
            error!("Exception when working with leader: {error}");
            false
        }
    };
    if healthy {
        error!("Failed to rewind from healthy primary: {}", leader.name);
        return RewindEnd::Failed(reason);
    }
    warn!("Failed to rewind because primary {} become unreachable", leader.name);
    // The attempt may have damaged pg_control.
    match control.read().await {
        Some(data) if data.checksums || data.wal_log_hints => RewindEnd::TryAgain(reason),
        _ => RewindEnd::Failed(reason),
    }
}

/// Whether the leader accepts writes and its control data has its current timeline. A member of this cluster runs its
/// own checkpoint after promotion, so we wait for it. On any other server, we run it as the superuser.
async fn leader_is_fit(instance: &Instance, leader: &Upstream, conn: &mut Conninfo) -> Result<(), String> {
    let refuse = |reason: &str| {
        warn!("Can not use {} for rewind: {reason}", leader.name);
        Err(reason.to_owned())
    };
    match checkpoint_was_run(instance, conn).await {
        Ok(Some(true)) => return Ok(()),
        Ok(Some(false)) if leader.is_member => {
            info!("Waiting for checkpoint on {} before rewind", leader.name);
            return Err(format!("waiting for checkpoint on {}", leader.name));
        }
        Ok(_) => {}
        Err(error) => {
            error!("Exception when working with leader: {error}");
            return refuse("not accessible or not healthy");
        }
    }
    if instance.rewind_user() != instance.superuser() {
        return refuse("leader has not run a checkpoint yet");
    }
    match checkpoint_by(conn, true, CHECKPOINT_TIMEOUT).await {
        Ok(()) => Ok(()),
        Err(error) if error.message == "is_in_recovery=true" => refuse(&error.message),
        Err(error) => {
            error!("Exception during CHECKPOINT: {error}");
            refuse("not accessible or not healthy")
        }
    }
}

/// `None` before 9.6, where this cannot be queried. `Some(false)` for a server in recovery.
async fn checkpoint_was_run(instance: &Instance, conn: &mut Conninfo) -> Result<Option<bool>, SqlError> {
    let session = member_session::open(instance, conn, &SessionOptions::short("")).await?;
    let sql = match session.version() {
        version if version.at_least(100_000) => CHECKPOINT_RUN_10,
        version if version.at_least(90_600) => CHECKPOINT_RUN_96,
        _ => return Ok(None),
    };
    // Check this first, because the write position functions fail during recovery.
    let in_recovery = session.query(IN_RECOVERY).await?.first().is_none_or(|row| row.flag(0));
    if in_recovery {
        info!("Leader is still in_recovery and therefore can't be used for rewind");
        return Ok(Some(false));
    }
    let rows = session.query(sql).await?;
    Ok(Some(rows.first().is_some_and(|row| row.flag(0))))
}

/// Runs pg_rewind, and repeats it after fetching each WAL segment that it reports as missing.
async fn pg_rewind(
    configuration: &Configuration,
    progress: &ProgressBoard,
    conn: &Conninfo,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    let instance = &*configuration.instance;
    let version = instance.any_version().await;
    let restore = restore_command(instance).await;
    let config_file = postgresql_conf(instance);
    let separate_config = config_file != instance.data_dir().join("postgresql.conf");
    // Before 15, pg_rewind looks for postgresql.conf only in the data directory.
    let mut restores_itself =
        restore.is_in_files && (version.at_least(150_000) || (version.at_least(130_000) && !separate_config));
    let mut source = conn.clone();
    source.insert("target_session_attrs".to_owned(), "read-write".to_owned());
    let passfile = pgpass::write(&instance.settings(), &source)?;
    source.shift_remove("password");
    let dsn = conninfo::format(&source, version);
    info!("running pg_rewind from {dsn}");
    let config_option = separate_config.then(|| format!("--config-file={}", config_file.display()));
    let command = |restores_itself: bool| {
        let mut program = Program::of_server(instance, "pg_rewind").keep_output();
        if restores_itself {
            program = program.arg("--restore-target-wal").args(config_option.clone());
        }
        program = program
            .arg("-D")
            .arg(instance.data_dir())
            .arg("--source-server")
            .arg(format!("{dsn} {}", conninfo::keepalives(&instance.settings())));
        let options = &instance.settings().postgresql.rewind_options;
        program = program.arg("--progress").tell_progress(progress, Work::Rewind);
        program = program.args(options.iter().map(|(name, value)| program::option(name, value.as_deref())));
        let session = format!("{SESSION}{}", session_defaults::startup_options(version));
        program = program.env("LANG", "C").env("LC_ALL", "C").env("PGOPTIONS", &session);
        program.envs(passfile.as_ref().map(|file| ("PGPASSFILE".to_owned(), file.to_string_lossy().into_owned())))
    };
    let mut fetched: Option<String> = None;
    let failed = loop {
        let finished = run_marked(instance, command(restores_itself), cancel).await?;
        if finished.success() {
            return Ok(true);
        }
        if restores_itself && finished.stderr.contains("could not restore file") {
            // Unlike the server, pg_rewind does not run the command in the data directory.
            restores_itself = false;
            continue;
        }
        if !version.at_least(160_000) && needs_checkpoint(configuration, &finished).await {
            info!("pg_rewind needs a checkpoint on the local timeline, doing crash recovery in a single user mode");
            single_user::checkpoint_standby(configuration, cancel).await?;
            continue;
        }
        let Some(command) = restore.command.as_deref().filter(|_| !restores_itself) else { break finished };
        let Some(segment) = missing(instance, &finished) else { break finished };
        // If the same segment is missing again, restore_command reported success without fetching it.
        if fetched.as_ref() == Some(&segment) || !restore_segment(instance, command, &segment, cancel).await? {
            info!("Failed to fetch WAL segment {segment} required for pg_rewind");
            break finished;
        }
        fetched = Some(segment);
    };
    last_lines::log_failure("pg_rewind", &failed.stdout, &failed.stderr);
    Ok(false)
}

/// Before 16, pg_rewind reads the WAL of the last checkpoint's timeline, even if a standby has replayed a later one.
/// A recovery cannot be undone, so it follows only that failure, and only if pg_rewind has changed nothing.
async fn needs_checkpoint(configuration: &Configuration, finished: &Finished) -> bool {
    let printed = |text| finished.stderr.contains(text) || finished.stdout.contains(text);
    (printed("could not find previous WAL record") || printed("could not read WAL record"))
        && !rewind_marker::exists(&configuration.instance)
        && configuration.control.read().await.is_some_and(|control| {
            control.state == ControlState::ShutDownInRecovery && control.min_recovery_timeline > control.timeline
        })
}

/// One run. The data directory stays marked unless this run has completed its changes, or no run has made any.
async fn run_marked(instance: &Instance, program: Program, cancel: &Cancel) -> Result<Finished, PgError> {
    let was_marked = rewind_marker::exists(instance);
    rewind_marker::create(instance)?;
    let finished = match program.run(cancel).await {
        // It could not be executed.
        Err(error @ PgError::Program(_)) if !was_marked => return rewind_marker::remove(instance).and(Err(error)),
        result => result?,
    };
    log(&finished);
    // pg_rewind copies this directory from a source that has it, but without its contents.
    std::fs::remove_dir(instance.data_dir().join(directory::UPGRADE_DIRECTORY)).ok();
    // With `--progress` this is printed just before the first change.
    let has_changed = [&finished.stdout, &finished.stderr].iter().any(|output| output.contains("need to copy"));
    if if has_changed { finished.success() } else { !was_marked } {
        directory::flush_if_skipped(instance, &instance.settings().postgresql.rewind_options).await?;
        rewind_marker::remove(instance)?;
    } else {
        // pg_rewind has removed the marker if that is a regular file.
        rewind_marker::create(instance)?;
        warn!(
            "pg_rewind was interrupted: PostgreSQL stays stopped until the data directory is rewound or copied again"
        );
    }
    Ok(finished)
}

fn log(finished: &Finished) {
    info!("pg_rewind exit code={}", finished.code);
    info!(" stdout={}", finished.stdout);
    info!(" stderr={}", finished.stderr);
}

fn missing(instance: &Instance, finished: &Finished) -> Option<String> {
    let wal_dir = instance.wal_dir();
    let name = wal_dir.file_name()?.to_str()?;
    missing_segment(&finished.stderr, name).or_else(|| missing_segment(&finished.stdout, name))
}

/// How missing WAL can be fetched.
pub(crate) struct Restore {
    pub command: Option<String>,
    /// The command is in the configuration files, where pg_rewind can read it.
    is_in_files: bool,
}

/// Reads `restore_command` from the configuration files (12+). Falls back to the agent's settings on older versions, or
/// if the files lack it, as those of a primary may.
pub(crate) async fn restore_command(instance: &Instance) -> Restore {
    if instance.any_version().await.at_least(120_000) {
        match guc::offline(instance, "restore_command").await {
            Ok(Some(text)) => {
                return Restore { command: Some(restore_gate::unwrap(&text).to_owned()), is_in_files: true };
            }
            Ok(None) => {}
            Err(error) => error!("{error}"),
        }
    }
    Restore { command: restore_gate::configured(&instance.settings()).map(str::to_owned), is_in_files: false }
}

/// Before 11, pg_rewind also copies the leader's slots, which would retain WAL here forever.
fn clean_slot_directories(instance: &Instance) {
    if instance.major_version().is_none_or(|v| v.at_least(110_000)) {
        return;
    }
    let dir = instance.data_dir().join("pg_replslot");
    let clean = || -> std::io::Result<()> {
        for entry in std::fs::read_dir(&dir)? {
            std::fs::remove_dir_all(entry?.path())?;
        }
        crate::sys::durable::sync_directory(&dir)
    };
    if let Err(error) = clean() {
        warn!("Unable to clean {}: {error}", dir.display());
    }
}

#[cfg(test)]
#[path = "rewind_tests.rs"]
mod tests;
