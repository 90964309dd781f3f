//! The server's archive settings, and the commands that look up and archive one file.

use super::directory::{self, Disk};
use crate::cluster::archive::WalFile;
use crate::postgres::PgError;
use crate::postgres::configuration::restore_gate;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::Finished;
use crate::postgres::provision::archive::command_for;
use std::path::Path;
use std::time::Duration;

/// 10 and later. With `always` every standby archives by itself.
const SETTINGS: &str = "SELECT pg_catalog.current_setting('archive_command'), \
    pg_catalog.current_setting('archive_library', true), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('max_wal_size')) \
    WHERE pg_catalog.current_setting('archive_mode') = 'on'";
/// The usual ways to have `archive_mode` on without an archive.
const NO_ARCHIVE: [&str; 7] = ["", ":", "true", "/bin/true", "/usr/bin/true", "cd .", "exit 0"];
/// Backups and pg_rewind skip this directory, and the server removes it at a start.
const SCRATCH: &str = "base/pgsql_tmp/pgsql_tmp.patroni";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The settings of a server that archives.
#[derive(Clone)]
pub(super) struct Archiving {
    /// `None`: it uses `archive_library`, which the agent cannot call.
    pub command: Option<String>,
    pub segment_size: u64,
    pub max_wal_size: u64,
}

impl Archiving {
    pub(super) async fn read(connection: &LocalConnection) -> Result<Option<Self>, PgError> {
        if !connection.told_version().is_some_and(|version| version.at_least(100_000)) {
            return Ok(None);
        }
        let rows = connection.query(SETTINGS).await?;
        Ok(rows.first().and_then(|row| {
            let command = row.text(0).filter(|_| row.text(1).is_none_or(str::is_empty)).map(str::trim);
            if command.is_some_and(|command| NO_ARCHIVE.contains(&command)) {
                return None;
            }
            Some(Self { command: command.map(str::to_owned), segment_size: row.parse(2)?, max_wal_size: row.parse(3)? })
        }))
    }
}

/// A command that succeeds if a file is in the archive.
#[derive(Debug, PartialEq, Eq)]
enum Lookup {
    Fetch(String),
    Test(String),
}

/// Derives the lookup from the forms of `archive_command` in PostgreSQL's manual.
fn implied_lookup(archive_command: &str) -> Option<Lookup> {
    let mut lookup = None;
    for part in archive_command.split("&&") {
        let is_plain = !part.contains([';', '|', '&', '<', '>', '`', '(', '\n']);
        match part.split_whitespace().collect::<Vec<_>>().as_slice() {
            _ if !is_plain => break,
            ["cp" | "/bin/cp" | "/usr/bin/cp", "%p" | "\"%p\"" | "'%p'", path] if path.contains("%f") => {
                // The copy can be a temporary file that a later part renames.
                let is_last = archive_command.ends_with(part);
                return if is_last { Some(Lookup::Fetch(format!("cp {path} %p"))) } else { lookup };
            }
            ["test", "!", "-f" | "-e", path] | ["[", "!", "-f" | "-e", path, "]"] if path.contains("%f") => {
                lookup = Some(Lookup::Test(format!("test -s {path}")));
            }
            ["test" | "[", ..] => {}
            _ => break,
        }
    }
    lookup
}

/// The commands for one file.
pub(super) struct Transfer<'a> {
    pub instance: &'a Instance,
    pub disk: &'a Disk,
    pub archiving: &'a Archiving,
    pub file: WalFile,
}

impl Transfer<'_> {
    pub(super) fn name(&self) -> String {
        self.file.name(self.archiving.segment_size)
    }

    /// `false` also if the archive cannot be asked.
    pub(super) async fn is_archived(&self) -> Result<bool, PgError> {
        let restore = restore_gate::configured(&self.instance.settings()).map(|it| Lookup::Fetch(it.to_owned()));
        let command = match restore.or_else(|| implied_lookup(self.archiving.command.as_deref()?)) {
            None => return Ok(false),
            Some(Lookup::Test(command)) => return Ok(self.run(&command).await?.success()),
            Some(Lookup::Fetch(command)) => command,
        };
        let (scratch, file, size) = (self.instance.data_dir().join(SCRATCH), self.file, self.archiving.segment_size);
        self.disk.run(scratch.clone(), directory::create_scratch).await?;
        if !self.run(&command).await?.success() {
            return Ok(false);
        }
        self.disk.run(scratch.join(self.name()), move |path| directory::is_complete(path, file, size)).await
    }

    pub(super) async fn archive(&self) -> Result<(), PgError> {
        let unset = || PgError::Program("archive_command is not set".to_owned());
        let command = self.archiving.command.as_deref().ok_or_else(unset)?;
        let (scratch, file, size) = (self.instance.data_dir().join(SCRATCH), self.file, self.archiving.segment_size);
        let source = self.instance.wal_dir().join(self.name());
        self.disk.run(source, move |source| directory::copy(source, &scratch, file, size)).await?;
        let Finished { code, stdout, stderr } = self.run(command).await?;
        if code == 0 {
            return Ok(());
        }
        let reason = stderr.lines().chain(stdout.lines()).next().map(|line| format!(": {line}")).unwrap_or_default();
        Err(PgError::Program(format!("archive_command exited with code={code}{reason}")))
    }

    pub(super) async fn clean_up(&self) -> Result<(), PgError> {
        self.disk.run(self.instance.data_dir().join(SCRATCH), directory::remove_scratch).await
    }

    /// Nothing cancels a command, because that could leave a part of the file in the archive.
    async fn run(&self, command: &str) -> Result<Finished, PgError> {
        let (name, (_owner, cancel)) = (self.name(), tokio::sync::watch::channel(false));
        let program = command_for(self.instance, command, &Path::new(SCRATCH).join(&name), &name);
        // In asynchronous mode pgBackRest would share its lock and its spool directory with the server's archiver.
        program.env("PGBACKREST_ARCHIVE_ASYNC", "n").keep_output().within(COMMAND_TIMEOUT).run(&cancel).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_commands_imply_a_lookup() {
        let fetch = || Some(Lookup::Fetch("cp /a/%f %p".to_owned()));
        for (command, expected) in [
            ("cp %p /a/%f", fetch()),
            ("test ! -f /a/%f && cp %p /a/%f", fetch()),
            ("[ ! -f /a/%f.gz ] && gzip <%p >/a/%f.gz", Some(Lookup::Test("test -s /a/%f.gz".to_owned()))),
            ("cp %p /a/%f.tmp && mv /a/%f.tmp /a/%f", None),
            ("cd /a && test ! -f %f && cp /d/%p %f", None),
            ("cp %p /a/%f;sync", None),
            ("pgbackrest archive-push %p", None),
        ] {
            assert_eq!(implied_lookup(command), expected, "{command}");
        }
    }
}
