//! Bootstraps a new cluster: initdb or a custom method, then users and the `post_bootstrap` script.

use super::create_replica::{after_creation, flag, python_text};
use super::users;
use crate::postgres::configuration::backups::{restore_backups, save_backups};
use crate::postgres::configuration::state::{Configuration, CustomBootstrap};
use crate::postgres::configuration::{config_files, config_writer, hba};
use crate::postgres::connection::{conninfo, local, pgpass};
use crate::postgres::data_dir::directory;
use crate::postgres::data_dir::unfinished::{self, Writer};
use crate::postgres::instance::Instance;
use crate::postgres::mpp;
use crate::postgres::process::postmaster;
use crate::postgres::process::program::{self, Program};
use crate::postgres::{Cancel, PgError, StartAs, files};
use serde_json::{Map, Value};
use std::io::Write;
use tempfile::NamedTempFile;
use tracing::{error, info, warn};

/// Options that the agent sets itself or that would leave no usable data directory.
const REFUSED: [&str; 5] = ["pgdata", "nosync", "pwfile", "sync-only", "version"];
/// Keys of a custom method's section that are not arguments of its command.
const RESERVED: [&str; 6] =
    ["command", "no_params", "keep_existing_recovery_conf", "recovery_conf", "scope", "datadir"];

/// Runs initdb with the configured options, then appends `bootstrap.pg_hba` and backs up the configuration files.
///
/// `check` runs meanwhile. If it fails, the data directory stays marked as unfinished.
pub async fn initdb(
    instance: &Instance,
    check: impl Future<Output = Result<(), PgError>>,
    cancel: &Cancel,
) -> Result<(), PgError> {
    prepare_directory(instance).await?;
    let settings = instance.settings();
    let options = settings.bootstrap.as_ref().map(|b| b.initdb.clone()).unwrap_or_default();
    let mut program = Program::of_server(instance, "initdb").args(arguments(&options)?);
    let superuser = instance.superuser();
    if let Some(name) = &superuser.username {
        program = program.arg(format!("--username={name}"));
    }
    let password_file = superuser.password.as_ref().map(|password| write_password(password.reveal()));
    let password_file =
        password_file.transpose().map_err(|error| PgError::File(format!("cannot write the password: {error}")))?;
    if let Some(file) = &password_file {
        program = program.arg(format!("--pwfile={}", file.path().display()));
    }
    let program = program.arg(instance.data_dir()).input(unfinished::mark(instance, Writer::Initdb)?);
    let (finished, checked) = tokio::join!(program.run(cancel), check);
    drop(password_file);
    let finished = checked.and(finished)?;
    if !finished.success() {
        return Err(PgError::Program(format!("initdb exited with code={}", finished.code)));
    }
    directory::flush_if_skipped(instance, &options).await?;
    finish_files(instance).await
}

/// A partial copy is moved aside and not removed, because a script may have moved the only copy of its files here.
async fn prepare_directory(instance: &Instance) -> Result<(), PgError> {
    unfinished::end_writers(instance).await?;
    if unfinished::has_partial_copy(instance) {
        warn!("The creation of the data directory was interrupted: repeating it");
        unfinished::move_aside(instance).await?;
    }
    directory::restore_target(&instance.data_dir())
}

fn arguments(options: &[(String, Option<String>)]) -> Result<Vec<String>, PgError> {
    let argument = |(name, value): &(String, Option<String>)| {
        if REFUSED.contains(&name.as_str()) {
            return Err(PgError::Program(format!("{name} option for initdb is not allowed")));
        }
        Ok(program::option(name, value.as_deref()))
    };
    options.iter().map(argument).collect()
}

/// A temporary password file with mode 0600, removed on drop.
fn write_password(password: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::with_prefix("patroni-")?;
    file.write_all(password.as_bytes()).map(|()| file)
}

async fn finish_files(instance: &Instance) -> Result<(), PgError> {
    let settings = instance.settings();
    let lines = settings.bootstrap.as_ref().map(|b| b.pg_hba.clone()).unwrap_or_default();
    hba::append(instance, &lines).await?;
    save_backups(instance).await;
    Ok(())
}

/// Runs the custom bootstrap method. Returns how to start the server.
pub async fn custom_bootstrap(configuration: &Configuration, cancel: &Cancel) -> Result<StartAs, PgError> {
    let settings = configuration.instance.settings();
    let method = settings.bootstrap.as_ref().and_then(|b| b.method.as_ref());
    let method = method.ok_or_else(|| PgError::Program("no custom bootstrap method is configured".to_owned()))?;
    let command = method.options.get("command").and_then(Value::as_str);
    let command =
        command.ok_or_else(|| PgError::Program(format!("bootstrap method {} has no command", method.name)))?;
    let keep_recovery_conf = flag(&method.options, "keep_existing_recovery_conf");
    configuration.custom_bootstrap.set(CustomBootstrap { running: true, keep_recovery_conf });
    let result = run_method(configuration, command, &method.options, cancel).await;
    if result.is_err() {
        configuration.custom_bootstrap.set(CustomBootstrap::default());
    }
    result
}

/// `restore` fills the data directory. It gives the roles their passwords, so the first start needs no passwordless access.
pub async fn from_backup(
    configuration: &Configuration,
    restore: impl Future<Output = Result<(), PgError>>,
) -> Result<StartAs, PgError> {
    let instance = &*configuration.instance;
    prepare_directory(instance).await?;
    // After an interruption, the marker makes the next agent release the key `initialize`, and begin again.
    let _marker = unfinished::mark(instance, Writer::Script)?;
    restore.await?;
    after_creation(instance).await?;
    config_writer::remove_recovery_files(configuration)?;
    finish_files(instance).await?;
    unfinished::finish(instance).await.map(|()| StartAs::Primary)
}

async fn run_method(
    configuration: &Configuration,
    command: &str,
    options: &Map<String, Value>,
    cancel: &Cancel,
) -> Result<StartAs, PgError> {
    let mut arguments = Vec::new();
    if !flag(options, "no_params") {
        arguments.push(format!("--scope={}", configuration.instance.settings().scope));
        arguments.push(format!("--datadir={}", configuration.instance.data_dir().display()));
    }
    let own = options.iter().filter(|(name, _)| !RESERVED.contains(&name.as_str()));
    arguments.extend(own.map(|(name, value)| format!("--{name}={}", python_text(value))));
    prepare_directory(&configuration.instance).await?;
    let marker = unfinished::mark(&configuration.instance, Writer::Script)?;
    info!("Running custom bootstrap script: {command}");
    let finished =
        Program::command(&configuration.instance, command)?.args(arguments).input(marker).run(cancel).await?;
    if !finished.success() {
        return Err(PgError::Program(format!("{command} exited with code={}", finished.code)));
    }
    after_creation(&configuration.instance).await?;
    let start = match options.get("recovery_conf").and_then(Value::as_object) {
        Some(recovery) => {
            let recovery = recovery.iter().map(|(name, value)| (name.clone(), python_text(value))).collect();
            StartAs::CustomRecovery { recovery }
        }
        None if configuration.custom_bootstrap.get().keep_recovery_conf => {
            StartAs::CustomRecovery { recovery: indexmap::IndexMap::new() }
        }
        None => {
            config_writer::remove_recovery_files(configuration)?;
            StartAs::Primary
        }
    };
    finish_files(&configuration.instance).await?;
    unfinished::finish(&configuration.instance).await?;
    Ok(start)
}

/// Sets the superuser's password, runs the user's script, then creates the other users. Returns whether the final
/// configuration needs a restart.
pub async fn post_bootstrap(configuration: &Configuration, cancel: &Cancel) -> Result<bool, PgError> {
    users::set_superuser(&configuration.instance).await?;
    run_script(&configuration.instance, cancel).await?;
    users::create_others(&configuration.instance).await?;
    if configuration.instance.settings().bootstrap.as_ref().is_some_and(|b| b.users) {
        error!(
            "User creation is not be supported starting from v4.0.0. Please use \"bootstrap.post_bootstrap\" script to \
             create users."
        );
    }
    let mut restart = false;
    if configuration.custom_bootstrap.get().running {
        restart = end_custom_bootstrap(configuration).await?;
    } else {
        mpp::bootstrap(&configuration.instance).await?;
    }
    // Earlier sessions may have been authenticated without the password.
    configuration.connection.close().await;
    unfinished::unmark(&configuration.instance)?;
    Ok(restart)
}

/// Removes the passwordless access and the recovery settings of a custom bootstrap. Returns whether that needs a
/// restart, because `hba_file` points elsewhere or recovery used other limits.
async fn end_custom_bootstrap(configuration: &Configuration) -> Result<bool, PgError> {
    configuration.custom_bootstrap.set(CustomBootstrap::default());
    let elsewhere = !hba::own_files(&configuration.instance).contains(&"pg_hba.conf");
    if elsewhere || configuration.instance.settings().postgresql.pg_hba.is_none() {
        files::remove(&configuration.instance.config_dir().join("pg_hba.conf"))?;
        restore_backups(&configuration.instance).await?;
    }
    config_writer::remove_recovery_files(configuration)?;
    config_files::rewrite(configuration).await?;
    let pending = config_files::pending_restart(configuration).await?;
    postmaster::reload(&configuration.instance)?;
    Ok(elsewhere || !pending.is_empty())
}

async fn run_script(instance: &Instance, cancel: &Cancel) -> Result<(), PgError> {
    let settings = instance.settings();
    let Some(command) = settings.bootstrap.as_ref().and_then(|b| b.post_bootstrap.as_deref()) else { return Ok(()) };
    let mut conn = local::conninfo(instance);
    let connstring = {
        let mut shown = conn.clone();
        shown.shift_remove("password");
        conninfo::format(&shown, instance.any_version().await)
    };
    conn.entry("host".to_owned()).or_insert_with(|| "localhost".to_owned());
    let mut program = Program::command(instance, command)?
        .arg(connstring)
        .env("PGOPTIONS", "-c synchronous_commit=local -c statement_timeout=0 -c default_transaction_read_only=off");
    if let Some(file) = pgpass::write(&instance.settings(), &conn)? {
        program = program.env("PGPASSFILE", &file.to_string_lossy());
    }
    match program.run(cancel).await {
        Ok(finished) if finished.success() => Ok(()),
        Ok(finished) => {
            error!("post_init script {command} returned non-zero code {}", finished.code);
            Err(PgError::Program(format!("post_init script {command} returned non-zero code {}", finished.code)))
        }
        Err(PgError::Program(reason)) => {
            error!("post_init script {command} failed");
            Err(PgError::Program(reason))
        }
        Err(other) => Err(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initdb_options_become_arguments() {
        let options = |pairs: &[(&str, Option<&str>)]| -> Vec<(String, Option<String>)> {
            pairs.iter().map(|(k, v)| ((*k).to_owned(), v.map(str::to_owned))).collect()
        };
        let given = options(&[("encoding", Some("UTF8")), ("data-checksums", None)]);
        assert_eq!(arguments(&given).unwrap(), ["--encoding=UTF8", "--data-checksums"]);
        let error = arguments(&options(&[("pwfile", Some("/x"))])).unwrap_err();
        assert_eq!(error.to_string(), "pwfile option for initdb is not allowed");
    }

    #[test]
    fn a_password_file_is_private_and_short_lived() {
        use std::os::unix::fs::PermissionsExt;
        let file = write_password("secret").unwrap();
        let path = file.path().to_owned();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "secret");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        drop(file);
        assert!(!path.exists());
    }
}
