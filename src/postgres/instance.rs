//! This member's PostgreSQL instance: its settings, the paths of its files and binaries, and its last observed state.

use crate::clock::Clock;
use crate::cluster::archive::ArchiveReport;
use crate::cluster::{NodeStatus, Postmaster};
use crate::config::Settings;
use crate::config::settings::PgUser;
use crate::postgres::claim::Claim;
use crate::sys::Process;
use crate::types::PgVersion;
use std::cell::{Cell, Ref, RefCell};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long `postgres --version` may take.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The state shared by all operations on the server. Used on one thread only.
pub struct Instance {
    settings: RefCell<Arc<Settings>>,
    clock: Clock,
    program_version: RefCell<Option<(PathBuf, PgVersion)>>,
    pub(super) programs: RefCell<Option<Programs>>,
    /// The postmaster that was launched or seen last.
    pub postmaster: Cell<Option<Postmaster>>,
    /// The process of the postmaster that was found last.
    pub process: RefCell<Option<Process>>,
    /// The file system that the data directory was on when a copy began. Cleared once there is a server.
    pub copying_to: Cell<Option<u64>>,
    status: RefCell<Option<NodeStatus>>,
    pub claim: Claim,
    /// The warnings about the parameters that were last written.
    pub dropped_parameters: RefCell<Vec<String>>,
    /// For the next status.
    pub archive_report: RefCell<Option<ArchiveReport>>,
    /// When a rejoin last stopped waiting for `archive_command`.
    pub archiver_stalled_at: Cell<Option<crate::types::Mono>>,
    /// The skipped timelines whose history files the archive lacked when they were last looked up.
    pub lacking_placeholders: RefCell<Vec<crate::types::Timeline>>,
    /// The WAL to keep because it is not archived, in bytes and in segments.
    pub wal_retention: Cell<(u64, u64)>,
}

/// Where the binaries of a major version are.
pub(super) struct Programs {
    /// The `bin_dir` for which they were looked up.
    pub configured: Option<PathBuf>,
    pub major: u32,
    /// `None`: the configured ones.
    pub directory: Option<PathBuf>,
}

impl Instance {
    #[must_use]
    pub fn new(settings: Arc<Settings>, clock: Clock) -> Self {
        Self {
            settings: RefCell::new(settings),
            clock,
            program_version: RefCell::default(),
            programs: RefCell::default(),
            postmaster: Cell::default(),
            process: RefCell::default(),
            copying_to: Cell::default(),
            status: RefCell::default(),
            claim: Claim::default(),
            dropped_parameters: RefCell::default(),
            archive_report: RefCell::default(),
            archiver_stalled_at: Cell::default(),
            lacking_placeholders: RefCell::default(),
            wal_retention: Cell::default(),
        }
    }

    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings.borrow())
    }

    pub fn configure(&self, settings: Arc<Settings>) {
        self.settings.replace(settings);
    }

    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.settings.borrow().postgresql.data_dir.clone()
    }

    /// The directory of postgresql.conf: `config_dir`, else the data directory.
    #[must_use]
    pub fn config_dir(&self) -> PathBuf {
        let settings = self.settings.borrow();
        let postgresql = &settings.postgresql;
        let given = !postgresql.config_dir.as_os_str().is_empty();
        if given { postgresql.config_dir.clone() } else { postgresql.data_dir.clone() }
    }

    /// The path of a PostgreSQL binary ("pg_ctl", "postgres", ...) according to `bin_dir` and `bin_name`. Without
    /// `bin_dir`, a bare name that is looked up in PATH. After a major upgrade, the binary of the new version.
    #[must_use]
    pub fn bin(&self, program: &str) -> PathBuf {
        let (settings, programs) = (self.settings.borrow(), self.programs.borrow());
        let configured = &settings.postgresql.bin_dir;
        let found = programs.as_ref().filter(|programs| programs.configured == *configured);
        self.bin_in(found.and_then(|programs| programs.directory.as_deref()).or(configured.as_deref()), program)
    }

    /// The path of a binary in this directory, or its bare name.
    #[must_use]
    pub fn bin_in(&self, directory: Option<&Path>, program: &str) -> PathBuf {
        let settings = self.settings.borrow();
        let name = settings.postgresql.bin_name.get(program).map_or(program, String::as_str);
        directory.map_or_else(|| PathBuf::from(name), |directory| directory.join(name))
    }

    /// The major version from PG_VERSION; `None` if the file is missing or unreadable.
    #[must_use]
    pub fn major_version(&self) -> Option<PgVersion> {
        let text = std::fs::read_to_string(self.data_dir().join("PG_VERSION")).ok()?;
        PgVersion::from_major(&text)
    }

    /// The version of the installed `postgres` binary, cached per path.
    pub async fn program_version(&self) -> Option<PgVersion> {
        self.version_of(self.bin("postgres")).await
    }

    /// The version of this `postgres` binary. The last result is cached.
    pub(super) async fn version_of(&self, program: PathBuf) -> Option<PgVersion> {
        if let Some((path, version)) = &*self.program_version.borrow()
            && *path == program
        {
            return Some(*version);
        }
        let mut command = tokio::process::Command::new(&program);
        command.arg("--version").stdin(std::process::Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(VERSION_TIMEOUT, command.output()).await.ok()?.ok()?;
        // "postgres (PostgreSQL) 15.18 (Debian ...)"
        let text = String::from_utf8_lossy(&output.stdout);
        let version = PgVersion::from_full(text.split_once(") ")?.1)?;
        self.program_version.replace(Some((program, version)));
        Some(version)
    }

    /// The major version from PG_VERSION, else from the installed binary, else the newest known one.
    pub async fn any_version(&self) -> PgVersion {
        match self.major_version() {
            Some(version) => version,
            None => self.program_version().await.map_or(PgVersion(180_000), PgVersion::major),
        }
    }

    /// The WAL directory: `pg_wal`, or `pg_xlog` before version 10.
    #[must_use]
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir_of(self.major_version())
    }

    /// Like `wal_dir`, for a version that has already been read.
    #[must_use]
    pub fn wal_dir_of(&self, version: Option<PgVersion>) -> PathBuf {
        let old = version.is_some_and(|v| !v.at_least(100_000));
        self.data_dir().join(if old { "pg_xlog" } else { "pg_wal" })
    }

    /// `authentication.superuser`.
    #[must_use]
    pub fn superuser(&self) -> PgUser {
        self.settings.borrow().postgresql.superuser.clone()
    }

    /// `authentication.replication`.
    #[must_use]
    pub fn replication_user(&self) -> PgUser {
        self.settings.borrow().postgresql.replication.clone()
    }

    /// The user for pg_rewind: `authentication.rewind` since version 11, otherwise the superuser.
    #[must_use]
    pub fn rewind_user(&self) -> PgUser {
        let settings = self.settings.borrow();
        let own = self.major_version().is_none_or(|v| v.at_least(110_000));
        let rewind = settings.postgresql.rewind.as_ref().filter(|_| own);
        rewind.unwrap_or(&settings.postgresql.superuser).clone()
    }

    /// The result of the last status query; `None` if it failed.
    #[must_use]
    pub fn last_status(&self) -> Ref<'_, Option<NodeStatus>> {
        self.status.borrow()
    }

    /// Stores the result of the status query; `None` if it failed.
    pub fn remember_status(&self, status: Option<NodeStatus>) {
        self.status.replace(status);
    }

    #[must_use]
    pub fn has_file(&self, name: impl AsRef<Path>) -> bool {
        self.data_dir().join(name).exists()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::test_settings::settings;

    #[test]
    fn the_directory_of_wal_was_renamed_in_10() {
        let dir = tempfile::tempdir().unwrap();
        let instance = Instance::new(Arc::new(settings(dir.path())), Clock::system());
        for (version, name) in [("9.6", "pg_xlog"), ("10", "pg_wal"), ("18", "pg_wal")] {
            std::fs::write(dir.path().join("PG_VERSION"), version).unwrap();
            assert_eq!(instance.wal_dir(), dir.path().join(name));
        }
    }
}
