//! `patroni_wale_restore`: creates a replica from the latest WAL-E backup, unless the leader has written too much WAL
//! since.

mod backup;
mod leader;
mod thresholds;

use super::log::Log;
use super::refuse;
use crate::config::python;
use crate::setup::block_on;
use crate::types::PgVersion;
use backup::{Backup, Unusable};
use clap::Parser;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use thresholds::Thresholds;
use tokio::process::Command;

/// An external failure; a retry may succeed.
const RETRY_LATER: u8 = 1;
/// Another method must create the replica.
const FAILED: u8 = 2;

const BETWEEN_TRIES: Duration = Duration::from_secs(1);
/// The timeout of `wal-e backup-list`.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);

/// Create a replica from the latest WAL-E backup, unless the leader has written too much WAL since. Use it as a replica
/// creation method.
#[derive(Parser)]
#[command(name = "patroni_wale_restore", infer_long_args = true, args_override_self = true)]
#[command(
    after_help = "Exit codes: 0 if the backup was restored, 1 if every attempt of WAL-E failed, 2 if another method should \
    create the replica; otherwise WAL-E's exit code."
)]
struct Arguments {
    /// Cluster name (passed by the agent)
    #[arg(long = "scope", value_name = "NAME")]
    _scope: String,
    /// Role of the new member (passed by the agent)
    #[arg(long = "role", value_name = "ROLE")]
    _role: Option<String>,
    /// Destination directory (passed by the agent)
    #[arg(long, value_name = "DIR")]
    datadir: PathBuf,
    /// Connection string of the leader (passed by the agent). If empty, the backup is used without measuring the WAL
    #[arg(long, value_name = "CONNINFO")]
    connstring: String,
    /// Retries after a failure, counted separately for WAL-E and for the leader
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    retries: u32,
    /// Directory with WAL-E's environment variables, in envdir format
    #[arg(long, value_name = "DIR")]
    envdir: PathBuf,
    /// Use the backup only if less WAL than this was written since it started
    #[arg(long = "threshold_megabytes", value_name = "MB", default_value_t = 10240, allow_negative_numbers = true)]
    megabytes: i64,
    /// Use the backup only if the WAL written since is below this percentage of its size
    #[arg(long = "threshold_backup_size_percentage", value_name = "PERCENT", default_value_t = 30)]
    #[arg(allow_negative_numbers = true)]
    percent: i64,
    /// 1: WAL-E authenticates with the EC2 instance profile
    #[arg(long = "use_iam", value_name = "0|1", default_value_t = 0, value_parser = number_or_flag)]
    use_iam: i64,
    /// 1: also use the backup if the leader is unreachable
    #[arg(long = "no_leader", value_name = "0|1", default_value_t = 0, value_parser = number_or_flag)]
    no_leader: i64,
}

/// Returns the exit code.
pub fn main(words: Vec<OsString>) -> u8 {
    let arguments = match Arguments::try_parse_from(words) {
        Ok(arguments) => arguments,
        Err(error) => return refuse(&error),
    };
    let log = Log::standard_error();
    block_on(async { Ok(arguments.run(&log).await) }).unwrap_or_else(|reason| {
        log.error(reason);
        FAILED
    })
}

impl Arguments {
    async fn run(&self, log: &Log) -> u8 {
        for _ in 0..self.retries {
            let code = self.try_once(log).await;
            if code != RETRY_LATER {
                return code;
            }
            tokio::time::sleep(BETWEEN_TRIES).await;
        }
        self.try_once(log).await
    }

    async fn try_once(&self, log: &Log) -> u8 {
        if !self.envdir.exists() {
            let envdir = python::repr(&self.envdir.to_string_lossy().into());
            log.error(format_args!("init error: {envdir} did not exist at initialization time"));
            return FAILED;
        }
        let backup = match self.newest_backup().await {
            Ok(backup) => backup,
            Err(Unusable::Warn(reason)) => {
                log.warning(reason);
                return FAILED;
            }
            Err(Unusable::Later(reason)) => {
                log.error(reason);
                return RETRY_LATER;
            }
            Err(Unusable::Never(reason)) => {
                log.error(format_args!("Unhandled exception when running WAL-E restore\n{reason}"));
                return FAILED;
            }
        };
        let Some(written) = self.written_since(&backup, log).await else { return FAILED };
        let thresholds = Thresholds { megabytes: self.megabytes, percent: self.percent };
        let (is_near, sentence) = thresholds.judge(backup.size, written);
        log.info(sentence);
        if is_near { self.fetch(log).await } else { FAILED }
    }

    fn wal_e(&self) -> Command {
        let mut command = Command::new("envdir");
        command.arg(&self.envdir).arg("wal-e").stdin(Stdio::null());
        if self.use_iam == 1 {
            command.arg("--aws-instance-profile");
        }
        command
    }

    async fn newest_backup(&self) -> Result<Backup, Unusable> {
        let mut command = self.wal_e();
        command.args(["backup-list", "--detail", "LATEST"]).stderr(Stdio::inherit()).kill_on_drop(true);
        let later = |reason: String| Unusable::Later(format!("could not query wal-e latest backup\n{reason}"));
        match tokio::time::timeout(LIST_TIMEOUT, command.output()).await {
            Ok(Ok(output)) if output.status.success() => Backup::read(&String::from_utf8_lossy(&output.stdout)),
            Ok(Ok(output)) => Err(later(format!("wal-e: {}", output.status))),
            Ok(Err(error)) => Err(Unusable::Never(format!("envdir cannot be run: {error}"))),
            Err(_) => Err(later(format!("wal-e did not finish within {} s", LIST_TIMEOUT.as_secs()))),
        }
    }

    /// The WAL that the leader has written since the backup started. `None`: unknown, so another method should be used.
    async fn written_since(&self, backup: &Backup, log: &Log) -> Option<u64> {
        if self.connstring.is_empty() {
            return Some(0);
        }
        for left in (0..=self.retries).rev() {
            match leader::written_since(&self.connstring, backup).await {
                Ok(bytes) => return Some(bytes),
                Err(reason) => {
                    log.error(format_args!("could not determine difference with the leader location\n{reason:#}"));
                }
            }
            if left > 0 {
                tokio::time::sleep(BETWEEN_TRIES).await;
            }
        }
        if self.no_leader == 0 {
            return None;
        }
        log.info("continue with base backup from S3 since leader is not available");
        Some(0)
    }

    /// Restores the backup without a timeout. The agent terminates this program to cancel the wait.
    async fn fetch(&self, log: &Log) -> u8 {
        let done = self.wal_e().arg("backup-fetch").arg(&self.datadir).arg("LATEST").status().await;
        let code = match done {
            Ok(status) => exit_code(status),
            Err(error) => {
                log.error(format_args!("Error when fetching backup with WAL-E: {error}"));
                return RETRY_LATER;
            }
        };
        if code == 0 && !add_wal_directory(&self.datadir, log) { FAILED } else { code }
    }
}

/// The agent passes `no_leader: true` as `--no_leader=True`.
fn number_or_flag(text: &str) -> Result<i64, String> {
    match text {
        "True" => Ok(1),
        "False" => Ok(0),
        _ => text.parse().map_err(|_| "0 or 1 is expected".to_owned()),
    }
}

/// The child's exit code, as in Python: signal N gives 256 - N.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| -signal)).unwrap_or_else(|| FAILED.into());
    u8::try_from(code & 0xff).unwrap_or(FAILED)
}

/// Creates the WAL directory if it is missing or a dangling symbolic link.
fn add_wal_directory(datadir: &Path, log: &Log) -> bool {
    let version =
        std::fs::read_to_string(datadir.join("PG_VERSION")).ok().and_then(|text| PgVersion::from_major(&text));
    let name = if version.is_some_and(|version| version.at_least(100_000)) { "pg_wal" } else { "pg_xlog" };
    let path = datadir.join(name);
    if path.exists() {
        return true;
    }
    if let Ok(goal) = std::fs::read_link(&path)
        && let Err(error) = std::fs::remove_file(&path)
    {
        log.error(format_args!("could not remove broken {name} symlink pointing to {}\n{error}", goal.display()));
        return false;
    }
    if let Err(error) = std::fs::create_dir(&path) {
        log.error(format_args!("could not create missing {name} directory path\n{error}"));
        return false;
    }
    true
}
