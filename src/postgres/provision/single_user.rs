//! Crash recovery in single-user mode, which shuts the server down cleanly without accepting any client.

use super::archive::archive_ready;
use super::own_wal;
use crate::postgres::configuration::config_writer;
use crate::postgres::configuration::state::Configuration;
use crate::postgres::data_dir::names;
use crate::postgres::process::program::Program;
use crate::postgres::process::{last_lines, postmaster};
use crate::postgres::{Cancel, PgError};
use std::collections::BTreeMap;
use std::path::Path;
use tracing::{error, info, warn};

/// Recovers the stopped server and shuts it down cleanly. Ready WAL is archived first. Archiving is blocked during
/// recovery, because WAL that the leader does not have must not be archived under the old timeline.
pub async fn crash_recovery(configuration: &Configuration, cancel: &Cancel) -> Result<(), PgError> {
    let instance = &*configuration.instance;
    postmaster::ensure_unused(instance).await?;
    archive_ready(instance, cancel).await?;
    clean_archive_status(&instance.wal_dir().join("archive_status"));
    let mut options = postmaster_options(&instance.data_dir());
    options.insert("archive_mode".to_owned(), "on".to_owned());
    options.insert("archive_command".to_owned(), "false".to_owned());
    if let Some(control) = configuration.control.read().await {
        own_wal::before_single_user(&instance.data_dir(), &control)?;
    }
    config_writer::remove_recovery_files(configuration)?;
    let mut program = Program::of_server(instance, "postgres").arg("--single").arg("-D").arg(instance.data_dir());
    for (name, value) in options {
        program = program.arg("-c").arg(format!("{name}={value}"));
    }
    if let Some((name, pid)) = postmaster::stale_pid_variable(&instance.data_dir()) {
        program = program.env(name, &pid);
    }
    // It reads commands from standard input, which is empty, and needs a database name.
    let finished = program.arg("template1").keep_output().run(cancel).await?;
    if finished.success() {
        return Ok(());
    }
    error!("Crash recovery finished with code={}", finished.code);
    info!(" stdout={}", finished.stdout);
    info!(" stderr={}", finished.stderr);
    last_lines::log_failure("postgres", &finished.stdout, &finished.stderr);
    Err(PgError::Program(format!("Crash recovery finished with code={}", finished.code)))
}

/// Writes a checkpoint at the end of a diverged standby's WAL, without marking that WAL for archiving.
pub(super) async fn checkpoint_standby(configuration: &Configuration, cancel: &Cancel) -> Result<(), PgError> {
    crash_recovery(configuration, cancel).await?;
    clean_archive_status(&configuration.instance.wal_dir().join("archive_status"));
    Ok(())
}

/// The options with which the postmaster was last started, as names and values.
fn postmaster_options(data_dir: &Path) -> BTreeMap<String, String> {
    match std::fs::read_to_string(data_dir.join("postmaster.opts")) {
        Ok(text) => parse_options(&text),
        Err(reason) => {
            error!("Error when reading postmaster.opts: {reason}");
            BTreeMap::new()
        }
    }
}

/// The file contains the binary's path and each argument in double quotes, without escaping.
fn parse_options(text: &str) -> BTreeMap<String, String> {
    let option = |piece: &str| {
        let (name, value) = piece.strip_prefix("--")?.split_once('=')?;
        Some((name.to_owned(), value.trim_end_matches(['"', '\n']).to_owned()))
    };
    text.split("\" \"").filter_map(option).collect()
}

/// Old markers would make the archiver wait for segments that must no longer be archived.
fn clean_archive_status(dir: &Path) {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(reason) => {
            warn!("Unable to list {}: {reason}", dir.display());
            return;
        }
    };
    for entry in entries.flatten() {
        let path = entry.path();
        if entry.file_name().to_str().is_some_and(names::is_archive_status)
            && let Err(reason) = std::fs::remove_file(&path)
        {
            warn!("Unable to remove {}: {reason}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::parse_options;

    #[test]
    fn options_of_the_last_start_are_read() {
        let text = "/usr/bin/postgres \"-D\" \"/data\" \"--config_file=/data/postgresql.conf\" \
            \"--listen_addresses=a, b\" \"--wal_log_hints=on\"\n";
        let options = parse_options(text);
        let expected =
            [("config_file", "/data/postgresql.conf"), ("listen_addresses", "a, b"), ("wal_log_hints", "on")];
        assert_eq!(options, expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into_iter().collect());
    }
}
