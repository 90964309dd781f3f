//! Clones another member by trying the replica creation methods in order, including pg_basebackup.

use super::{backup_targets, checksums};
use crate::cluster::{DataDir, Upstream};
use crate::config::settings::CustomMethod;
use crate::postgres::configuration::backups::restore_backups;
use crate::postgres::connection::replication::ReplicationSession;
use crate::postgres::connection::replication::member_connection;
use crate::postgres::connection::{conninfo, pgpass};
use crate::postgres::data_dir::unfinished::{self, Writer};
use crate::postgres::data_dir::{directory, volumes};
use crate::postgres::files;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::{self, Program, pause};
use crate::postgres::process::progress::ProgressBoard;
use crate::postgres::programs;
use crate::postgres::{Cancel, PgError};
use crate::reports::Work;
use crate::types::PgVersion;
use serde_json::{Map, Value};
use std::path::Path;
use std::time::Duration;
use tracing::{error, info, warn};

/// The number of pg_basebackup attempts.
const TRIES: usize = 2;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The server to copy from: a connection string without the password, and an environment with the password file.
pub(super) struct Source<'a> {
    upstream: Option<&'a Upstream>,
    connstring: String,
    environment: Vec<(String, String)>,
}

/// Ends the processes that a server or an interrupted copy has left. Fails if the data directory is still in use.
pub async fn end_earlier_use(instance: &Instance) -> Result<(), PgError> {
    directory::settle(instance).await?;
    unfinished::end_writers(instance).await?;
    directory::refuse_while_running(instance)
}

/// Fills the data directory from `source` with the configured methods in order, or with pg_basebackup only. The
/// leftovers of a failed method are removed, unless it has `keep_data`. The saved configuration files are then
/// restored. The directory stays marked as unfinished.
pub async fn create_replica(
    instance: &Instance,
    progress: &ProgressBoard,
    source: Option<&Upstream>,
    basebackup_only: bool,
    cancel: &Cancel,
) -> Result<(), PgError> {
    directory::refuse_while_running(instance)?;
    directory::restore_target(&instance.data_dir())?;
    if unfinished::has_partial_copy(instance) {
        warn!("The creation of the data directory was interrupted: repeating it");
    }
    // The removal of the old data can be interrupted too.
    unfinished::mark(instance, Writer::BaseBackup)?;
    instance.copying_to.set(directory::file_system(&instance.data_dir()));
    let settings = instance.settings();
    let mut methods = settings.postgresql.create_replica_methods.clone();
    if basebackup_only || methods.is_empty() {
        methods = vec![CustomMethod { name: "basebackup".to_owned(), options: Map::new() }];
    }
    let place = match source {
        Some(source) => describe(instance, source).await?,
        None => {
            methods.retain(|method| method.name != "basebackup" && flag(&method.options, "no_leader"));
            Source { upstream: None, connstring: String::new(), environment: Vec::new() }
        }
    };
    for (tried, method) in methods.iter().enumerate() {
        let done = if method.name == "basebackup" {
            basebackup(instance, progress, &place, cancel).await?
        } else {
            custom_method(instance, method, &place, cancel).await?
        };
        if let Some(source) = source.filter(|_| done && method.name != "basebackup")
            && checksums::of_source_if_different(instance, source).await.is_some()
        {
            warn!("Replica creation method {}: {}", method.name, checksums::OLD_BACKUP);
            // Such a standby works, until it is rewound or upgraded.
            if methods.iter().skip(tried).any(|later| later.name == "basebackup") {
                continue;
            }
        }
        if done {
            info!("replica has been created using {}", method.name);
            return after_creation(instance).await;
        }
    }
    let names: Vec<_> = methods.iter().map(|method| method.name.as_str()).collect();
    Err(PgError::Program(if names.is_empty() {
        "no replica creation method works without a leader".to_owned()
    } else {
        format!("replica could not be created using {}", names.join(", "))
    }))
}

pub(super) async fn describe<'a>(instance: &Instance, source: &'a Upstream) -> Result<Source<'a>, PgError> {
    let mut conn = member_connection(instance, source, &instance.replication_user());
    let passfile = pgpass::write(&instance.settings(), &conn)?;
    conn.shift_remove("password");
    let connstring = conninfo::format(&conn, server_version(instance).await);
    let environment = passfile.map(|file| ("PGPASSFILE".to_owned(), file.to_string_lossy().into_owned()));
    Ok(Source { upstream: Some(source), connstring, environment: environment.into_iter().collect() })
}

/// The version of the binaries, since the data directory is empty or about to be replaced.
async fn server_version(instance: &Instance) -> PgVersion {
    match instance.program_version().await {
        Some(version) => version,
        None => instance.any_version().await,
    }
}

fn is_empty(instance: &Instance) -> bool {
    directory::look(&instance.data_dir()) == DataDir::Empty
}

/// Removes the contents of the data directory.
async fn wipe(instance: &Instance) -> Result<(), PgError> {
    if is_empty(instance) {
        return Ok(());
    }
    directory::remove(instance).await
}

async fn basebackup(
    instance: &Instance,
    progress: &ProgressBoard,
    place: &Source<'_>,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    // The WAL stays on its disk only if this copy removes the data that it belongs to. A configured `waldir` is also
    // cleared while the data volume is not mounted yet.
    let is_from_init = instance.settings().membership.dir.is_some();
    let linked_wal = volumes::linked_wal(&instance.data_dir()).filter(|it| is_from_init && volumes::can_be_emptied(it));
    for attempt in 1..=TRIES {
        wipe(instance).await?;
        if let Some(source) = place.upstream {
            select_programs(instance, source).await;
            backup_targets::clear_targets(instance, source).await;
        }
        let mut options = configured_arguments(instance).await;
        if !options.iter().any(|option| option.starts_with("--waldir")) {
            options.extend(linked_wal.iter().map(|wal| format!("--waldir={}", wal.display())));
        }
        let program = basebackup_program(instance, progress, place, &instance.data_dir(), &options);
        let end = program.input(unfinished::mark(instance, Writer::BaseBackup)?).run(cancel).await;
        match end {
            Ok(finished) if finished.success() => return Ok(true),
            Ok(finished) => {
                error!("Error when fetching backup: pg_basebackup exited with code={}", finished.code);
            }
            Err(PgError::Cancelled) => return cancelled(instance).await,
            Err(reason) => error!("Error when fetching backup with pg_basebackup: {reason}"),
        }
        if attempt < TRIES {
            warn!("Trying again in 5 seconds");
            if pause(RETRY_PAUSE, cancel).await.is_err() {
                return cancelled(instance).await;
            }
        }
    }
    wipe(instance).await?;
    Ok(false)
}

/// The source may have been upgraded since `bin_dir` was set. If it does not respond, `pg_basebackup` reports that.
async fn select_programs(instance: &Instance, source: &Upstream) {
    let mut conn = member_connection(instance, source, &instance.replication_user());
    conn.shift_remove("dbname");
    if let Ok(mut session) = ReplicationSession::open(&conn).await
        && let Ok(Some(version)) = session.version().await
    {
        programs::select(instance, version.number()).await;
    }
}

pub(super) async fn configured_arguments(instance: &Instance) -> Vec<String> {
    basebackup_arguments(&instance.settings().postgresql.basebackup, server_version(instance).await)
}

/// It reports its progress, unless the user has disabled the size estimate.
pub(super) fn basebackup_program(
    instance: &Instance,
    progress: &ProgressBoard,
    place: &Source<'_>,
    target: &Path,
    arguments: &[String],
) -> Program {
    let program = Program::of_server(instance, "pg_basebackup")
        .arg(format!("--pgdata={}", target.display()))
        .args(["-X", "stream"])
        .arg(format!("--dbname={} {}", place.connstring, conninfo::keepalives(&instance.settings())))
        .args(arguments)
        .envs(place.environment.clone());
    let unwanted = instance.settings().postgresql.basebackup.iter().any(|(name, _)| name == "no-estimate-size");
    if unwanted { program } else { program.arg("--progress").tell_progress(progress, Work::BaseBackup) }
}

/// A partial copy is useless, so it is removed.
async fn cancelled(instance: &Instance) -> Result<bool, PgError> {
    wipe(instance).await?;
    Err(PgError::Cancelled)
}

/// Converts the options to pg_basebackup arguments. Only server-side compression (15+) is allowed, because the result
/// must be a plain directory.
fn basebackup_arguments(options: &[(String, Option<String>)], version: PgVersion) -> Vec<String> {
    let mut arguments = Vec::new();
    for (name, value) in options {
        if name == "compress" && !version.at_least(150_000) {
            error!("{name} option for basebackup is not allowed");
        } else if name == "compress" && !value.as_deref().is_some_and(|v| v.starts_with("server")) {
            error!(
                "compress option for basebackup must use server-side compression (e.g., server-gzip, server-zstd). \
                 Client-side compression is not allowed."
            );
        } else {
            arguments.push(program::option(name, value.as_deref()));
        }
    }
    arguments
}

async fn custom_method(
    instance: &Instance,
    method: &CustomMethod,
    place: &Source<'_>,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    let keep_data = flag(&method.options, "keep_data");
    if keep_data && !is_empty(instance) {
        info!("Leaving data directory uncleaned");
    } else {
        wipe(instance).await?;
    }
    let command = method.options.get("command").and_then(Value::as_str).unwrap_or(&method.name);
    let arguments = method_arguments(
        &method.options,
        &[
            ("scope", &instance.settings().scope),
            ("role", "replica"),
            ("datadir", &instance.data_dir().to_string_lossy()),
            ("connstring", &place.connstring),
        ],
    );
    let run = async {
        let program = Program::command(instance, command)?.args(arguments).envs(place.environment.clone());
        program.input(unfinished::mark(instance, Writer::Script)?).run(cancel).await
    };
    let mut was_cancelled = false;
    match run.await {
        Ok(finished) if finished.success() => match foreign_system_id(instance, place.upstream).await {
            None => return Ok(true),
            Some(id) => error!(
                "Error creating replica using method {}: it has restored the system identifier {id}, which is not the \
                 cluster's. After a major upgrade, take a new backup",
                method.name
            ),
        },
        Ok(finished) => {
            error!("Error creating replica using method {}: {command} exited with code={}", method.name, finished.code)
        }
        Err(PgError::Cancelled) => was_cancelled = true,
        Err(reason) => error!("Error creating replica using method {}: {reason}", method.name),
    }
    if !keep_data {
        wipe(instance).await?;
    }
    if was_cancelled { Err(PgError::Cancelled) } else { Ok(false) }
}

/// The system identifier of the copy, if the source is known to have another one.
async fn foreign_system_id(instance: &Instance, source: Option<&Upstream>) -> Option<u64> {
    // It is the first field of the control file in every version.
    let control = std::fs::read(instance.data_dir().join("global/pg_control")).ok()?;
    let own = u64::from_ne_bytes(*control.first_chunk()?);
    let mut conn = member_connection(instance, source?, &instance.replication_user());
    conn.shift_remove("dbname");
    let theirs = ReplicationSession::open(&conn).await.ok()?.identify_system().await.ok()?.system_id;
    (theirs != own.to_string()).then_some(own)
}

/// `--key=value` for each key of the section and for `given`. With `no_params`, only for the user's own keys.
fn method_arguments(options: &Map<String, Value>, given: &[(&str, &str)]) -> Vec<String> {
    let mut all: Map<String, Value> = options.clone();
    all.shift_remove("command");
    if flag(options, "no_params") {
        for name in ["no_params", "no_leader", "keep_data"] {
            all.shift_remove(name);
        }
    } else {
        for (name, value) in given {
            all.insert((*name).to_owned(), Value::from(*value));
        }
    }
    all.iter().map(|(name, value)| format!("--{name}={}", python_text(value))).collect()
}

/// Formats a value as Python does, which scripts written for Patroni expect.
pub(crate) fn python_text(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Whether an option is present and truthy.
pub(crate) fn flag(options: &Map<String, Value>, name: &str) -> bool {
    match options.get(name) {
        None | Some(Value::Null) => false,
        Some(Value::Bool(value)) => *value,
        Some(Value::Number(number)) => number.as_f64() != Some(0.0),
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Array(items)) => !items.is_empty(),
        Some(Value::Object(fields)) => !fields.is_empty(),
    }
}

/// Restores the configuration files that were saved on the source, and removes any trigger file that would promote the
/// new replica at startup.
pub(crate) async fn after_creation(instance: &Instance) -> Result<(), PgError> {
    restore_backups(instance).await?;
    let settings = instance.settings();
    let recovery = &settings.postgresql.recovery_conf;
    let new_name = instance.major_version().is_none_or(|v| v.at_least(120_000));
    let parameter = if new_name { "promote_trigger_file" } else { "trigger_file" };
    let trigger = recovery.get(parameter).map(String::as_str).filter(|t| !t.is_empty()).unwrap_or("promote");
    files::remove(&instance.data_dir().join(trigger))
}

#[cfg(test)]
#[path = "create_replica_tests.rs"]
mod tests;
