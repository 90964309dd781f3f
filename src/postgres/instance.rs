//! The PostgreSQL instance of this member: its settings, where its files and programs are, and what was last seen of it.

use crate::clock::Clock;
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

/// What all that is done to the server needs to know of it. Lives on one thread.
pub struct Instance {
    settings: RefCell<Arc<Settings>>,
    clock: Clock,
    program_version: RefCell<Option<(PathBuf, PgVersion)>>,
    /// The postmaster that was launched or seen last.
    pub postmaster: Cell<Option<Postmaster>>,
    /// The process of the postmaster that was found last.
    pub process: RefCell<Option<Process>>,
    /// The file system that the data directory was on when a copy was begun, until there is a server.
    pub copying_to: Cell<Option<u64>>,
    status: RefCell<Option<NodeStatus>>,
    /// This agent's right to the data directory.
    pub claim: Claim,
}

impl Instance {
    /// An instance with these settings. Touches nothing.
    #[must_use]
    pub fn new(settings: Arc<Settings>, clock: Clock) -> Self {
        Self {
            settings: RefCell::new(settings),
            clock,
            program_version: RefCell::default(),
            postmaster: Cell::default(),
            process: RefCell::default(),
            copying_to: Cell::default(),
            status: RefCell::default(),
            claim: Claim::default(),
        }
    }

    /// The settings in force.
    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings.borrow())
    }

    /// Takes new settings.
    pub fn configure(&self, settings: Arc<Settings>) {
        self.settings.replace(settings);
    }

    /// Where time comes from.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// `postgresql.data_dir`.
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

    /// A program of PostgreSQL ("pg_ctl", "postgres", ...) by `bin_dir` and `bin_name`; without `bin_dir` a bare name
    /// that is looked up in PATH.
    #[must_use]
    pub fn bin(&self, program: &str) -> PathBuf {
        let settings = self.settings.borrow();
        let name = settings.postgresql.bin_name.get(program).map_or(program, String::as_str);
        settings.postgresql.bin_dir.as_ref().map_or_else(|| PathBuf::from(name), |dir| dir.join(name))
    }

    /// Major version by PG_VERSION in the data directory; `None` when there is none (or it cannot be read).
    #[must_use]
    pub fn major_version(&self) -> Option<PgVersion> {
        let text = std::fs::read_to_string(self.data_dir().join("PG_VERSION")).ok()?;
        PgVersion::from_major(&text)
    }

    /// Version of the installed `postgres` program. Asked once for each path of the program.
    pub async fn program_version(&self) -> Option<PgVersion> {
        let program = self.bin("postgres");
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

    /// Major version by PG_VERSION, else by the installed program, else the newest that is known.
    pub async fn any_version(&self) -> PgVersion {
        match self.major_version() {
            Some(version) => version,
            None => self.program_version().await.map_or(PgVersion(180_000), PgVersion::major),
        }
    }

    /// Where the write-ahead log lies: `pg_wal`, before version 10 `pg_xlog`.
    #[must_use]
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir_of(self.major_version())
    }

    /// The same where the version has just been read.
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

    /// Who runs pg_rewind's queries: `authentication.rewind` from version 11, else the superuser (REW-06).
    #[must_use]
    pub fn rewind_user(&self) -> PgUser {
        let settings = self.settings.borrow();
        let own = self.major_version().is_none_or(|v| v.at_least(110_000));
        let rewind = settings.postgresql.rewind.as_ref().filter(|_| own);
        rewind.unwrap_or(&settings.postgresql.superuser).clone()
    }

    /// The last answer to the status query; `None` when the last question was not answered.
    #[must_use]
    pub fn last_status(&self) -> Ref<'_, Option<NodeStatus>> {
        self.status.borrow()
    }

    /// Remembers the answer to the status query (`None`: no answer).
    pub fn remember_status(&self, status: Option<NodeStatus>) {
        self.status.replace(status);
    }

    /// Whether a file of this name is in the data directory.
    #[must_use]
    pub fn has_file(&self, name: impl AsRef<Path>) -> bool {
        self.data_dir().join(name).exists()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::test_settings::settings;

    // rows: PG-40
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
