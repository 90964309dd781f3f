//! The server's archive settings, and the commands that look up and archive one file.

use super::directory::{self, Disk};
use crate::cluster::archive::WalFile;
use crate::postgres::PgError;
use crate::postgres::configuration::restore_gate;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::Finished;
use crate::postgres::provision::archive::{command_for, synchronous};
use std::path::Path;
use std::time::Duration;

/// 10 and later. With `always` every standby archives by itself.
const SETTINGS: &str = "SELECT pg_catalog.current_setting('archive_command'), \
    pg_catalog.current_setting('archive_library', true), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('max_wal_size')) \
    WHERE pg_catalog.current_setting('archive_mode') = 'on'";
/// The common ways to have `archive_mode` on without an archive.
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
        if !connection.connected_version().is_some_and(|version| version.at_least(100_000)) {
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

/// What the archive has of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Complete,
    Damaged,
    /// Also if the archive cannot be asked.
    Nothing,
}

/// Compression programs with their suffixes.
const COMPRESSORS: [(&str, &str); 5] =
    [("gzip", ".gz"), ("bzip2", ".bz2"), ("xz", ".xz"), ("zstd", ".zst"), ("lz4", ".lz4")];

/// Derives a `restore_command` from the forms of `archive_command` in PostgreSQL's manual. That the file exists proves
/// nothing, because the command can have been interrupted.
fn implied_fetch(archive_command: &str) -> Option<String> {
    let mut fetch = None;
    for part in archive_command.split("&&") {
        let is_plain = !part.contains([';', '|', '&', '<', '>', '`', '(', '\n']);
        match part.split_whitespace().collect::<Vec<_>>().as_slice() {
            _ if !is_plain => break,
            ["cp" | "/bin/cp" | "/usr/bin/cp", "%p" | "\"%p\"" | "'%p'", path] if path.contains("%f") => {
                // The copy can be a temporary file that a later part renames.
                let is_last = archive_command.ends_with(part);
                return if is_last { Some(format!("cp {path} %p")) } else { fetch };
            }
            ["test", "!", "-f" | "-e", path] | ["[", "!", "-f" | "-e", path, "]"] if path.contains("%f") => {
                fetch = Some(format!("{} <{path} >%p", decompressor(archive_command, path)));
            }
            ["test" | "[", ..] => {}
            _ => break,
        }
    }
    fetch
}

fn decompressor(archive_command: &str, path: &str) -> String {
    let is_used = |(program, suffix): &&(&str, &str)| {
        let is_called = archive_command.split_whitespace().any(|word| word.rsplit('/').next() == Some(*program));
        is_called || path.trim_end_matches(['"', '\'']).ends_with(suffix)
    };
    COMPRESSORS.iter().find(is_used).map_or("cat".to_owned(), |(program, _)| format!("{program} -dc"))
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

    pub(super) async fn look_up(&self) -> Result<Found, PgError> {
        let restore = restore_gate::configured(&self.instance.settings()).map(str::to_owned);
        let with_path = |fetch| format!("PATH=\"$PATH:{}\"; {fetch}", crate::sys::SYSTEM_PATH);
        let Some(command) = restore.or_else(|| implied_fetch(self.archiving.command.as_deref()?).map(with_path)) else {
            return Ok(Found::Nothing);
        };
        let (scratch, file, size) = (self.instance.data_dir().join(SCRATCH), self.file, self.archiving.segment_size);
        self.disk.run(scratch.clone(), directory::create_scratch).await?;
        let has_succeeded = self.run(&command).await?.success();
        let judge = move |path: &Path| {
            if has_succeeded && directory::is_complete(path, file, size)? {
                return Ok(Found::Complete);
            }
            let has_part = path.metadata().is_ok_and(|fetched| has_succeeded || fetched.len() > 0);
            Ok(if has_part { Found::Damaged } else { Found::Nothing })
        };
        self.disk.run(scratch.join(self.name()), judge).await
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
        synchronous(program).keep_output().within(COMMAND_TIMEOUT).run(&cancel).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_commands_imply_a_lookup() {
        for (command, expected) in [
            ("cp %p /a/%f", Some("cp /a/%f %p")),
            ("test ! -f /a/%f && cp %p /a/%f", Some("cp /a/%f %p")),
            ("[ ! -f /a/%f.gz ] && pigz <%p >/a/%f.gz", Some("gzip -dc </a/%f.gz >%p")),
            ("test ! -f /a/%f && /bin/zstd <%p >/a/%f", Some("zstd -dc </a/%f >%p")),
            ("test ! -f /a/%f && rsync %p /a/%f", Some("cat </a/%f >%p")),
            ("cp %p /a/%f.tmp && mv /a/%f.tmp /a/%f", None),
            ("cd /a && test ! -f %f && cp /d/%p %f", None),
            ("cp %p /a/%f;sync", None),
            ("pgbackrest archive-push %p", None),
        ] {
            assert_eq!(implied_fetch(command).as_deref(), expected, "{command}");
        }
    }

    #[tokio::test]
    async fn a_truncated_file_does_not_count_as_archived() {
        let dir = tempfile::tempdir().unwrap();
        let instance =
            Instance::new(crate::postgres::test_settings::settings(dir.path()).into(), crate::clock::Clock::system());
        let command = Some("test ! -f %f.gz && gzip <%p >%f.gz".to_owned());
        let archiving = Archiving { command, segment_size: 1 << 20, max_wal_size: 0 };
        let file = WalFile { timeline: crate::types::Timeline(1), number: 3 };
        let transfer = Transfer { instance: &instance, disk: &Disk::default(), archiving: &archiving, file };
        for directory in ["base", "pg_wal"] {
            std::fs::create_dir(dir.path().join(directory)).unwrap();
        }
        std::fs::write(instance.wal_dir().join(transfer.name()), (3_u64 << 20).to_ne_bytes().repeat(1 << 17)).unwrap();
        assert_eq!(transfer.look_up().await, Ok(Found::Nothing));
        transfer.archive().await.unwrap();
        assert_eq!(transfer.look_up().await, Ok(Found::Complete));
        let archived = std::fs::File::options().write(true).open(dir.path().join(transfer.name() + ".gz")).unwrap();
        archived.set_len(500).unwrap();
        assert_eq!(transfer.look_up().await, Ok(Found::Damaged));
    }
}
