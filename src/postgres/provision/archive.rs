//! Runs the user's archive and restore commands from the agent.

use super::interrupted;
use crate::cluster::archive::ARCHIVER_TIMEOUT;
use crate::postgres::configuration::guc;
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::{Finished, Program};
use crate::postgres::{Cancel, PgError};
use std::path::Path;
use std::time::Duration;
use tracing::{error, info};

/// The label in pg_controldata's output.
const LAST_SEGMENT: &str = "Latest checkpoint's REDO WAL file";
/// How long a user's command may make no progress with one segment.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(300);
/// The later steps of the same rejoin do not wait again.
const STALL_MEMORY: Duration = Duration::from_secs(60);

/// Only the built-in command is known to leave no partial file when it is terminated.
#[must_use]
pub fn is_built_in(instance: &Instance, command: &str) -> bool {
    let backup = &instance.settings().backup;
    let Some(policy) = &backup.policy else { return false };
    let start = crate::config::backup::command(&backup.program, &backup.config_file(), &policy.stanza);
    command.strip_suffix(" archive-push %p") == Some(start.as_str())
}

/// Runs an `archive_command` that may leave a partial file.
async fn run_patiently(
    instance: &Instance,
    program: Program,
    segment: &str,
    cancel: &Cancel,
) -> Result<Finished, PgError> {
    if *cancel.borrow() {
        return Err(PgError::Cancelled);
    }
    let result = program.idle_for_at_most(SEGMENT_TIMEOUT).run(cancel).await;
    if matches!(result, Err(PgError::TimedOut(_) | PgError::Cancelled)) {
        interrupted::add(instance, segment).await;
    }
    result
}

/// `archive_command`, if archiving is enabled in the configuration files.
pub async fn archive_command(instance: &Instance) -> Option<String> {
    let get = async |name| match guc::offline(instance, name).await {
        Ok(value) => value,
        Err(reason) => {
            error!("{reason}");
            None
        }
    };
    let mode = get("archive_mode").await?;
    let on = matches!(mode.as_str(), "on" | "always");
    if on { get("archive_command").await.filter(|command| !command.is_empty()) } else { None }
}

/// Archives the segment in which the stopped server's shutdown checkpoint starts. The server's archiver skips the last
/// segment because it is incomplete.
pub async fn archive_checkpoint(instance: &Instance, control: &ControlFile, cancel: &Cancel) -> Result<(), PgError> {
    let Some(command) = archive_command(instance).await else {
        info!("Not archiving latest checkpoint WAL file. Archiving is not configured.");
        return Ok(());
    };
    let control = control.read().await;
    let line = control.as_ref().and_then(|c| c.lines.iter().find(|(label, _)| label == LAST_SEGMENT));
    let Some((_, segment)) = line.filter(|(_, segment)| is_segment(segment)) else {
        return Err(PgError::File("Cannot extract latest checkpoint's WAL file name".to_owned()));
    };
    let line = expand(&command, &instance.wal_dir(), segment);
    info!("Archiving {segment} with the shutdown checkpoint: {line}");
    if run_patiently(instance, synchronous(shell(instance, &line)), segment, cancel).await?.success() {
        return Ok(());
    }
    Err(PgError::Program("Failed to archive WAL file with the shutdown checkpoint".to_owned()))
}

/// Archives the segments that are marked ready, which could otherwise be lost: the new primary may have recycled them,
/// and this server will not archive them as a standby. A failure is only logged.
pub async fn archive_ready(instance: &Instance, cancel: &Cancel) -> Result<(), PgError> {
    let clock = instance.clock();
    if instance.archiver_stalled_at.get().is_some_and(|at| clock.mono().since(at) < STALL_MEMORY) {
        return Ok(());
    }
    let Some(command) = archive_command(instance).await else { return Ok(()) };
    let wal_dir = instance.wal_dir();
    let status_dir = wal_dir.join("archive_status");
    let mut ready = match ready_segments(&status_dir) {
        Ok(ready) => ready,
        Err(reason) => {
            error!("Unable to list {}: {reason}", status_dir.display());
            return Ok(());
        }
    };
    ready.sort();
    let is_built_in = is_built_in(instance, &command);
    let timeout = if is_built_in { ARCHIVER_TIMEOUT } else { SEGMENT_TIMEOUT };
    let mut deadline = clock.mono() + timeout;
    for segment in ready {
        let marker = status_dir.join(format!("{segment}.ready"));
        if !marker.is_file() || !wal_dir.join(&segment).is_file() {
            continue;
        }
        let line = expand(&command, &wal_dir, &segment);
        info!("Trying to archive {segment}: {line}");
        let result = if is_built_in {
            shell(instance, &line).within(deadline.since(clock.mono())).run(cancel).await
        } else {
            run_patiently(instance, shell(instance, &line), &segment, cancel).await
        };
        match result {
            Ok(finished) if finished.success() => {
                deadline = clock.mono() + timeout;
                let done = status_dir.join(format!("{segment}.done"));
                if let Err(reason) = std::fs::rename(&marker, &done) {
                    error!("Unable to rename {} to {}: {reason}", marker.display(), done.display());
                }
            }
            Ok(_) => info!("Failed to archive WAL segment {segment}"),
            Err(PgError::Cancelled) => return Err(PgError::Cancelled),
            Err(reason) => info!("Failed to archive WAL segment {segment}: {reason}"),
        }
        if clock.mono() >= deadline {
            instance.archiver_stalled_at.set(Some(clock.mono()));
            break;
        }
    }
    Ok(())
}

/// An archive or restore command for the file `name` at `path`, which is relative to the data directory.
#[must_use]
pub fn command_for(instance: &Instance, command: &str, path: &Path, name: &str) -> Program {
    shell(instance, &expand_path(command, path, name))
}

/// For a file that is not marked ready. In asynchronous mode, pgBackRest would not push it, and would share its lock
/// and its spool directory with the server's archiver. A stopped server's backlog needs the configured mode: only the
/// asynchronous one pushes in parallel and accepts `--spool-path`.
#[must_use]
pub fn synchronous(program: Program) -> Program {
    program.env("PGBACKREST_ARCHIVE_ASYNC", "n")
}

fn shell(instance: &Instance, line: &str) -> Program {
    Program::shell(instance, &in_data_dir(instance, line))
}

/// PostgreSQL runs both commands through a shell in the data directory, so they may use relative paths.
fn in_data_dir(instance: &Instance, line: &str) -> String {
    let dir = instance.data_dir();
    match shlex::try_quote(&dir.to_string_lossy()) {
        Ok(quoted) => format!("cd {quoted} && {{ {line}\n}}"),
        Err(_) => line.to_owned(),
    }
}

/// Names of segments (also `.partial`) with a `.ready` marker.
pub(in crate::postgres) fn ready_segments(status_dir: &Path) -> std::io::Result<Vec<String>> {
    let mut ready = Vec::new();
    for entry in std::fs::read_dir(status_dir)? {
        let name = entry?.file_name();
        let Some(segment) = name.to_str().and_then(|n| n.strip_suffix(".ready")) else { continue };
        if is_segment(segment.strip_suffix(".partial").unwrap_or(segment)) {
            ready.push(segment.to_owned());
        }
    }
    Ok(ready)
}

/// Whether a file name is that of a WAL segment.
fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|b| b.is_ascii_digit() || (b'A'..=b'F').contains(&b))
}

/// Fetches a missing segment with `restore_command`. Returns whether that succeeded.
pub async fn restore_segment(
    instance: &Instance,
    command: &str,
    segment: &str,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    let line = expand(command, &instance.wal_dir(), segment);
    info!("Trying to fetch the missing wal: {line}");
    if line.trim().is_empty() {
        return Ok(false);
    }
    let path = instance.wal_dir().join(segment);
    let was_missing = !path.exists();
    let program = Program::shell(instance, &in_data_dir(instance, &line)).idle_for_at_most(SEGMENT_TIMEOUT);
    let result = program.run(cancel).await.map(|finished| finished.success());
    // A partial file would make the next pg_rewind fail instead of asking for it again.
    if result != Ok(true) && was_missing && path.exists() {
        std::fs::remove_file(&path).map_err(|error| PgError::File(format!("{}: {error}", path.display())))?;
    }
    result
}

/// Replaces `%p`, `%f`, `%r` and `%%` as PostgreSQL does. The oldest segment still needed (`%r`) is unknown here, so
/// the very first segment is used, which keeps everything.
fn expand(command: &str, wal_dir: &Path, segment: &str) -> String {
    // Relative, so that spaces in the path of the data directory do not reach the shell.
    expand_path(command, &Path::new(wal_dir.file_name().unwrap_or_default()).join(segment), segment)
}

fn expand_path(command: &str, path: &Path, name: &str) -> String {
    let mut line = String::with_capacity(command.len());
    let mut rest = command.chars().peekable();
    while let Some(c) = rest.next() {
        let follows = if c == '%' { rest.peek().copied() } else { None };
        match follows {
            Some('p') => line.push_str(&path.to_string_lossy()),
            Some('f') => line.push_str(name),
            Some('r') => line.push_str("000000010000000000000001"),
            Some('%') => line.push('%'),
            _ => {
                line.push(c);
                continue;
            }
        }
        rest.next();
    }
    line
}

/// The segment that pg_rewind reports as missing.
#[must_use]
pub fn missing_segment(output: &str, wal_dir_name: &str) -> Option<String> {
    output.lines().find_map(|line| {
        let (_, after) = line.split_once("could not open file \"")?;
        let (path, _) = after.split_once("\": ")?;
        let (dir, name) = path.rsplit_once('/')?;
        (dir.ends_with(&format!("/{wal_dir_name}")) && name.len() == 24).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_as_postgresql_does() {
        let dir = Path::new("/data/pg_wal");
        for (command, line) in [
            ("cp %p /arch/%f", "cp pg_wal/SEG /arch/SEG"),
            ("x %r %% %x %", "x 000000010000000000000001 % %x %"),
            ("%%p", "%p"),
        ] {
            assert_eq!(expand(command, dir, "SEG"), line);
        }
    }

    #[tokio::test]
    async fn restore_command_is_run_by_a_shell_as_postgresql_does() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data dir");
        std::fs::create_dir_all(data.join("pg_wal")).unwrap();
        std::fs::write(dir.path().join("SEG.old"), "wal").unwrap();
        let settings = std::sync::Arc::new(crate::postgres::test_settings::settings(&data));
        let instance = Instance::new(settings, crate::clock::Clock::system());
        let (_owner, cancel) = tokio::sync::watch::channel(false);
        let command = "F=../%f.old; test -f $F && cat < $F | cat > %p";
        assert!(restore_segment(&instance, command, "SEG", &cancel).await.unwrap());
        assert_eq!(std::fs::read_to_string(data.join("pg_wal/SEG")).unwrap(), "wal");
        assert!(!restore_segment(&instance, command, "OTHER", &cancel).await.unwrap());
        assert!(!restore_segment(&instance, "echo part >%p; false", "OTHER", &cancel).await.unwrap());
        assert!(!data.join("pg_wal/OTHER").exists());
        assert!(!restore_segment(&instance, " ", "SEG", &cancel).await.unwrap());
    }

    /// A stopped server with two ready segments, whose `archive_command` runs this script.
    fn with_backlog(dir: &Path, script: &str, is_built_in: bool) -> Instance {
        use std::os::unix::fs::PermissionsExt;
        let mut settings = crate::postgres::test_settings::settings(dir);
        settings.postgresql.bin_dir = Some(dir.to_owned());
        settings.backup.program = dir.join("archiver");
        let dynamic = serde_json::json!({"backup": {"repo": "/repo", "stanza": "s"}});
        let policy = crate::config::backup::Policy::of_dynamic(dynamic.as_object().unwrap(), "s").unwrap();
        let start =
            crate::config::backup::command(&settings.backup.program, &settings.backup.config_file(), &policy.stanza);
        settings.backup.policy = is_built_in.then_some(policy);
        let postgres = format!("case $4 in archive_mode) echo on ;; *) echo \"{start} archive-push %p\" ;; esac");
        for (name, text) in [("postgres", postgres.as_str()), ("archiver", script)] {
            std::fs::write(dir.join(name), format!("#!/bin/sh\n{text}")).unwrap();
            std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        std::fs::create_dir_all(dir.join("pg_wal/archive_status")).unwrap();
        for name in ["000000010000000000000003", "000000010000000000000004"] {
            std::fs::write(dir.join("pg_wal").join(name), "").unwrap();
            std::fs::write(dir.join(format!("pg_wal/archive_status/{name}.ready")), "").unwrap();
        }
        Instance::new(settings.into(), crate::clock::Clock::system())
    }

    #[tokio::test]
    async fn a_rejoin_ends_the_built_in_command_once_and_waits_for_that_of_a_user() {
        let rejoin = async |is_built_in| {
            let dir = tempfile::tempdir().unwrap();
            let instance = with_backlog(dir.path(), "echo >>runs; ! mkdir slept || sleep 14", is_built_in);
            let (_owner, cancel) = tokio::sync::watch::channel(false);
            for _ in 0..2 {
                archive_ready(&instance, &cancel).await.unwrap();
            }
            assert!(interrupted::list(&instance).await.is_empty());
            let runs = std::fs::read(dir.path().join("runs")).unwrap().len();
            (runs, ready_segments(&dir.path().join("pg_wal/archive_status")).unwrap().len())
        };
        assert_eq!(tokio::join!(rejoin(true), rejoin(false)), ((1, 2), (2, 0)));
    }

    #[tokio::test]
    async fn a_backlog_is_archived_in_pgbackrest_s_configured_mode() {
        for is_built_in in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let instance = with_backlog(dir.path(), "printf %s ${PGBACKREST_ARCHIVE_ASYNC-y} >>runs", is_built_in);
            let (_owner, cancel) = tokio::sync::watch::channel(false);
            archive_ready(&instance, &cancel).await.unwrap();
            synchronous(command_for(&instance, "./archiver", Path::new("file"), "file")).run(&cancel).await.unwrap();
            assert_eq!(std::fs::read_to_string(dir.path().join("runs")).unwrap(), "yyn");
        }
    }

    #[tokio::test]
    async fn the_file_of_a_terminated_command_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let instance = with_backlog(dir.path(), "echo >>runs; sleep 99", false);
        let (owner, cancel) = tokio::sync::watch::channel(false);
        let cancels = async {
            while !dir.path().join("runs").exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            owner.send_replace(true);
        };
        assert_eq!(tokio::join!(archive_ready(&instance, &cancel), cancels).0, Err(PgError::Cancelled));
        assert_eq!(interrupted::list(&instance).await, ["000000010000000000000003"]);
    }

    #[test]
    fn the_missing_segment_is_found_in_the_output() {
        let name = "0000000A00006AA100000068";
        let output =
            format!("x\npg_rewind: fatal: could not open file \"/d/pg_wal/{name}\": No such file or directory\n");
        assert_eq!(missing_segment(&output, "pg_wal").as_deref(), Some(name));
        assert_eq!(missing_segment(&output, "pg_xlog"), None);
        assert_eq!(missing_segment("could not open file \"/d/pg_wal/x\": No", "pg_wal"), None);
    }

    #[test]
    fn only_segments_with_a_marker_are_ready() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            "000000010000000000000003.ready",
            "000000010000000000000004.done",
            "000000010000000000000005.partial.ready",
            "00000002.history.ready",
        ] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let mut ready = ready_segments(dir.path()).unwrap();
        ready.sort();
        assert_eq!(ready, ["000000010000000000000003", "000000010000000000000005.partial"]);
    }
}
