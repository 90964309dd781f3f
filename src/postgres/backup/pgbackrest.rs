//! Runs pgBackRest.

use super::failure;
use super::output::{Stanza, explain, parse_stanza, time};
use crate::cluster::backup::Backup;
use crate::config::Settings;
use crate::config::backup::{self, Policy, Secrets, command, command_word};
use crate::postgres::connection::local;
use crate::postgres::instance::Instance;
use crate::postgres::process::activity::unchanged_for;
use crate::postgres::process::program::Program;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::{Cancel, PgError};
use crate::types::Wall;
use crate::types::digest::{hex, sha256};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// For one small file. pgBackRest itself retries an unreachable repository for minutes.
const SHORT: Duration = Duration::from_secs(40);
/// For work that grows with the data, this is the time without progress.
const LONG: Duration = Duration::from_mins(5);
/// The first release of pgBackRest 2 that works with each major version, and that has all options used here.
const RELEASES: [(u32, u32); 4] = [(13, 41), (16, 46), (17, 52), (18, 55)];
/// The start of the name of a stanza that exists only during a check.
pub(super) const PROBE: &str = "patroni-check-";
/// Version 2.60 neither restores nor expires a backup with bad pages by default. Earlier ones ignore the variable.
const PAGE_ERROR: &str = "PGBACKREST_CHECKSUM_PAGE_ERROR";

#[derive(Clone, Debug)]
pub struct Repository {
    pub program: PathBuf,
    pub config_file: PathBuf,
    pub stanza: String,
    pub place: String,
    pub cancel: Cancel,
    /// `None`: the first repository, which `archive_command` writes to.
    pub name: Option<String>,
    /// This is the small repository of one kept backup, inside the repository that the other fields describe.
    pub kept: Option<String>,
    /// The variables of pgBackRest in this process describe another repository.
    pub is_foreign: bool,
    /// The path in the storage, without a trailing slash.
    root: String,
    is_directory: bool,
}

impl Repository {
    /// The repository in this member's configuration.
    pub fn of(settings: &Settings, cancel: &Cancel) -> Result<Self, PgError> {
        Self::of_section(&settings.backup, cancel)
    }

    pub(super) fn of_section(section: &backup::Backup, cancel: &Cancel) -> Result<Self, PgError> {
        match (&section.policy, section.name.clone()) {
            (Some(policy), name) => Ok(Self {
                is_foreign: name.is_some(),
                name,
                ..Self::new(&section.program, section.config_file(), policy, cancel)
            }),
            (None, Some(name)) => failure(format!("this cluster has no repository {name}; see patronictl backup list")),
            (None, None) => failure("this cluster has no backups; see patronictl backup enable"),
        }
    }

    #[must_use]
    pub fn new(program: &Path, config_file: PathBuf, policy: &Policy, cancel: &Cancel) -> Self {
        let (stanza, place, cancel) = (policy.stanza.clone(), policy.place(), cancel.clone());
        let root =
            policy.location().filter(|it| !it.path.is_empty()).map(|it| format!("/{}", it.path)).unwrap_or_default();
        Self {
            program: program.to_owned(),
            config_file,
            stanza,
            place,
            cancel,
            name: None,
            kept: None,
            is_foreign: false,
            root,
            is_directory: policy.location().is_some_and(|it| it.kind == "posix"),
        }
    }

    #[must_use]
    pub fn of_kept(&self, name: &str) -> Self {
        Self { kept: Some(name.to_owned()), place: format!("the kept backup {name} in {}", self.place), ..self.clone() }
    }

    /// Another stanza in the same repository, for its kept backups.
    #[must_use]
    pub fn of_stanza(&self, stanza: &str) -> Self {
        let place = self.place.replace(&format!("(stanza {})", self.stanza), &format!("(stanza {stanza})"));
        Self { stanza: stanza.to_owned(), place, ..self.clone() }
    }

    /// Whether the agent copies the WAL to it. The time of a file then says nothing about its commits.
    #[must_use]
    pub fn is_relayed(&self) -> bool {
        self.name.is_some() || self.kept.is_some()
    }

    /// The directory of the kept backups, relative to the repository. pgBackRest's expiry does not look there.
    pub(super) fn kept_directory(&self) -> String {
        format!("kept/{}", self.stanza)
    }

    pub(super) fn kept_path(&self) -> Option<String> {
        Some(format!("{}/{}/{}", self.root, self.kept_directory(), self.kept.as_ref()?))
    }

    /// `None` for object storage.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        self.is_directory.then(|| self.kept_path().unwrap_or_else(|| self.root.clone()).into())
    }

    /// pgBackRest prefers its environment to its file, and the agent's environment describes the first repository.
    fn foreign_variables(&self) -> Vec<String> {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        names.filter(|name| self.is_foreign && name.starts_with("PGBACKREST_")).collect()
    }

    fn command(&self, name: &str) -> Program {
        let options = [format!("--config={}", self.config_file.display()), format!("--stanza={}", self.stanza)];
        let program = Program::new(&self.program).in_directory("/".into()).args(options).arg(name).keep_output();
        let program = program.without_variables(self.foreign_variables());
        let Some((kept, path)) = self.kept.as_ref().zip(self.kept_path()) else { return program };
        // Some commands refuse these as arguments. The stop file of a release must not stop the cluster's archiving.
        let locks = self.config_file.with_file_name("lock").join("kept").join(kept);
        program.env("PGBACKREST_REPO1_PATH", &path).env("PGBACKREST_LOCK_PATH", &locks.to_string_lossy())
    }

    fn on(&self, name: &str, data_dir: &Path) -> Program {
        let path: PathBuf = std::path::absolute(data_dir).as_deref().unwrap_or(data_dir).components().collect();
        self.command(name).arg(format!("--pg1-path={}", path.display()))
    }

    /// A command that logs in to the local server as the agent does.
    async fn with_login(&self, name: &str, instance: &Instance) -> Result<Program, PgError> {
        let program = self.command(name).env("PGOPTIONS", &local::program_options(instance).await?);
        Ok(local::conninfo(instance).iter().fold(program, |program, (key, value)| match key.as_str() {
            "port" | "user" => program.arg(format!("--pg1-{key}={value}")),
            "dbname" => program.arg(format!("--pg1-database={value}")),
            _ => program.env(&format!("PG{}", key.to_uppercase().replace('_', "")), value),
        }))
    }

    pub(super) async fn run(&self, program: Program) -> Result<String, PgError> {
        match program.run(&self.cancel).await {
            Ok(finished) if finished.success() => Ok(finished.stdout),
            Ok(finished) => {
                let text = finished.stderr.split_once("ERROR: ").map_or(finished.stderr.as_str(), |(_, rest)| rest);
                self.refused(format!("pgBackRest exited with code {}: {}", finished.code, explain(text))).await
            }
            Err(PgError::TimedOut(_)) => failure(format!("{} does not respond; check its address", self.place)),
            Err(PgError::Program(_)) if crate::sys::find_program(&self.program.to_string_lossy()).is_none() => {
                failure("pgBackRest is not installed; install the package pgbackrest, or set pgbackrest.program")
            }
            Err(other) => Err(other),
        }
    }

    /// Fails with pgBackRest's reason, and with a mistake in the secrets that would explain it.
    async fn refused<T>(&self, reason: String) -> Result<T, PgError> {
        if !["passphrase", "request failed with 40", "base64"].iter().any(|sign| reason.contains(sign)) {
            return failure(reason);
        }
        let options = tokio::fs::read_to_string(&self.config_file).await.unwrap_or_default();
        match Secrets::comment_warning(options.lines().filter_map(|line| line.split_once('='))) {
            Some(cause) => failure(format!("{cause}. {reason}")),
            None => failure(reason),
        }
    }

    pub async fn require_support(&self, major: u32) -> Result<(), PgError> {
        let Some((_, needed)) = RELEASES.iter().rfind(|(first, _)| major >= *first) else {
            return failure("these backups need PostgreSQL 13 or later; configure archive_command yourself");
        };
        let output = self.run(Program::new(&self.program).arg("version").keep_output().within(SHORT)).await?;
        let numbers: Vec<u32> = output.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse().ok()).collect();
        if numbers < vec![2, *needed] {
            return failure(format!("PostgreSQL {major} needs pgBackRest 2.{needed} or later, not {}", output.trim()));
        }
        Ok(())
    }

    /// pgBackRest only warns of a misspelt option in its file.
    pub(super) async fn require_known_options(&self) -> Result<(), PgError> {
        let warnings = match self.command("repo-ls").within(SHORT).run(&self.cancel).await {
            Err(PgError::TimedOut(_)) => return failure(format!("{} does not respond; check its address", self.place)),
            other => other?.stderr,
        };
        match warnings.split_once("configuration file contains ").and_then(|(_, rest)| rest.lines().next()) {
            Some(what) => failure(format!("pgBackRest ignores the {what}; correct it, or remove it with -o NAME=")),
            None => Ok(()),
        }
    }

    /// `info` exits with 0 whatever it finds, so its status decides.
    async fn info(&self, label: Option<&str>) -> Result<Option<Value>, PgError> {
        let program = self.command("info").arg("--output=json").args(label.map(|label| format!("--set={label}")));
        // With a label it reads the list of the backup's files.
        let program = if label.is_some() { program.idle_for_at_most(SHORT) } else { program.within(SHORT) };
        // A message can quote bytes that were decrypted with the wrong passphrase.
        let output = self.run(program).await?.replace(char::is_control, " ");
        let Ok([info]) = serde_json::from_str::<[Value; 1]>(&output) else {
            return self.refused(explain(&output)).await;
        };
        let message = info.pointer("/repo/0/status/message").and_then(Value::as_str);
        match info.pointer("/repo/0/status/code").and_then(Value::as_u64) {
            Some(0 | 2) => Ok(Some(info)),
            Some(1 | 3) => Ok(None),
            _ => self.refused(explain(message.unwrap_or(&output))).await,
        }
    }

    /// `None`: the stanza has not been created.
    pub async fn read_stanza(&self) -> Result<Option<Stanza>, PgError> {
        Ok(self.generations().await?.pop())
    }

    /// Oldest first.
    pub(super) async fn generations(&self) -> Result<Vec<Stanza>, PgError> {
        let Some(info) = self.info(None).await? else { return Ok(Vec::new()) };
        let mut databases: Vec<&Value> = info.get("db").and_then(Value::as_array).into_iter().flatten().collect();
        databases.sort_by_key(|db| db.get("id").and_then(Value::as_u64));
        let all: Option<Vec<_>> = databases.into_iter().map(|db| parse_stanza(&info, db, &self.stanza)).collect();
        all.filter(|all| !all.is_empty()).map_or(failure("the output of pgbackrest info is incomplete"), Ok)
    }

    /// The location of each tablespace in a backup, by OID.
    pub(super) async fn tablespaces(&self, label: &str) -> Result<BTreeMap<String, PathBuf>, PgError> {
        let info = self.info(Some(label)).await?.unwrap_or_default();
        let backups = info.get("backup").and_then(Value::as_array).into_iter().flatten();
        let all = backups.filter_map(|backup| backup.get("tablespace")?.as_array()).flatten();
        Ok(all.filter_map(|it| Some((it.get("oid")?.to_string(), it.get("destination")?.as_str()?.into()))).collect())
    }

    pub async fn stanzas(&self) -> Result<Vec<String>, PgError> {
        Ok(self.entries("backup").await?.into_iter().filter(|name| !name.starts_with(PROBE)).collect())
    }

    pub(super) async fn entries(&self, directory: &str) -> Result<Vec<String>, PgError> {
        Ok(self.run(self.command("repo-ls").arg(directory).within(SHORT)).await?.lines().map(str::to_owned).collect())
    }

    /// The matching files of a directory, with the time when each was written.
    pub(super) async fn files(&self, directory: &str, pattern: &str) -> Result<BTreeMap<String, Wall>, PgError> {
        let program = self.command("repo-ls").args(Some(directory).filter(|it| !it.is_empty()));
        let output = self.run(program.args(["--output=json", &format!("--filter={pattern}")]).within(SHORT)).await?;
        let Ok(files) = serde_json::from_str::<BTreeMap<String, Value>>(&output) else {
            return failure(explain(&output));
        };
        Ok(files.into_iter().filter_map(|(name, file)| Some((name, time(file.get("time")?)?))).collect())
    }

    pub(super) async fn archived_at(&self, archive: &str, segment: &str) -> Result<Option<Wall>, PgError> {
        let directory = format!("{archive}/{}", segment.get(..16).unwrap_or_default());
        Ok(self.files(&directory, &format!("^{segment}-")).await?.into_values().max())
    }

    /// Passes the paths in an archive to `visit`, in descending order, down to the directory of the segment `oldest`.
    pub(super) async fn walk(
        &self,
        (archive, oldest): (&str, &str),
        activity: &Activity,
        visit: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<(), PgError> {
        let (count, complete) = (Arc::new(AtomicU64::new(0)), Arc::new(Notify::new()));
        let read = {
            let (count, complete, activity) = (Arc::clone(&count), Arc::clone(&complete), activity.clone());
            let last_directory = oldest.get(..16).unwrap_or_default().to_owned();
            move |path: &str| {
                if path.split_once('/').is_some_and(|(directory, _)| directory < last_directory.as_str()) {
                    return complete.notify_one();
                }
                visit(path);
                let listed = count.fetch_add(1, Ordering::Relaxed) + 1;
                if listed.is_multiple_of(1000) {
                    activity.update(|| format!("listing the archive: {listed} files"));
                }
            }
        };
        // The default buffer holds back 12,000 names.
        let program = self.command("repo-ls").args([archive, "--recurse", "--sort=desc", "--buffer-size=16384"]);
        let names = async move || Some(count.load(Ordering::Relaxed));
        tokio::select! {
            result = self.run(program.read_lines(read)) => result.map(drop),
            () = complete.notified() => Ok(()),
            () = unchanged_for(LONG, names) => failure(format!("{} does not respond; check its address", self.place)),
        }
    }

    pub(super) async fn read(&self, path: &str) -> Result<String, PgError> {
        self.run(self.command("repo-get").arg(path).within(SHORT)).await
    }

    /// Creates the stanza from the control file alone, which a standby has too.
    pub(super) async fn create_probe(&self, data_dir: &Path) -> Result<(), PgError> {
        self.run(self.on("stanza-create", data_dir).arg("--no-online").within(SHORT)).await.map(drop)
    }

    /// Deletes the stanza of a check or of a kept backup.
    pub(super) async fn delete(&self, data_dir: &Path) -> Result<(), PgError> {
        let program = self.on("stanza-delete", data_dir).arg("--force");
        let program = match self.kept {
            Some(_) => program.idle_for_at_most(LONG),
            None if self.stanza.starts_with(PROBE) => program.within(SHORT),
            None => return failure(format!("the stanza {} is not that of a check", self.stanza)),
        };
        self.run(self.command("stop").within(SHORT)).await?;
        let deleted = self.run(program).await;
        // The stop file stays unless a stanza was deleted.
        deleted.and(self.run(self.command("start").within(SHORT)).await).map(drop)
    }

    /// Creates the stanza, or adds the server's system identifier to it.
    pub(super) async fn register(&self, instance: &Instance, exists: bool) -> Result<(), PgError> {
        let name = if exists { "stanza-upgrade" } else { "stanza-create" };
        self.run(self.with_login(name, instance).await?.within(LONG)).await.map(drop)
    }

    pub(super) async fn back_up(
        &self,
        instance: &Instance,
        is_full: bool,
        annotations: &[String],
        activity: &Activity,
    ) -> Result<(), PgError> {
        let attempt = async |zone: Option<String>| {
            let program = self.with_login("backup", instance).await?.envs(zone.map(|zone| ("TZ".to_owned(), zone)));
            let program = program.arg(if is_full { "--type=full" } else { "--type=diff" });
            let program = program.args(annotations.iter().map(|pair| format!("--annotation={pair}")));
            // The caller waits for the WAL, for as long as its copy makes progress.
            let program = program.args(self.is_relayed().then_some("--no-archive-check"));
            self.run(with_progress(program, "copying the files".to_owned(), None, activity)).await.map(drop)
        };
        let result = attempt(None).await;
        match result.as_ref().err().and_then(|error| later_zone(&error.to_string(), instance.clock().wall())) {
            Some(zone) => attempt(Some(zone)).await,
            None => result,
        }
    }

    /// A `count` of full backups replaces the configured retention.
    pub(super) async fn expire(&self, count: Option<usize>) -> Result<(), PgError> {
        let options =
            count.map(|it| [format!("--repo1-retention-full={it}"), "--repo1-retention-full-type=count".into()]);
        self.run(self.command("expire").env(PAGE_ERROR, "n").args(options.into_iter().flatten())).await.map(drop)
    }

    pub(super) async fn has_expired_backups(&self) -> Result<bool, PgError> {
        let program = self.command("expire").env(PAGE_ERROR, "n").args(["--dry-run", "--log-level-console=info"]);
        Ok(self.run(program.idle_for_at_most(LONG)).await?.contains("repo1: expire "))
    }

    /// Reads the entire repository. `verify` exits with 0 whatever it finds.
    pub(super) async fn is_intact(&self, backup: &Backup) -> Result<bool, PgError> {
        let report = self.run(self.command("verify").args(["--output=text", "--verbose"])).await?;
        Ok(report.contains(&format!("backup: {}, status: valid", backup.label)))
    }

    /// Restores the files of a backup, and keeps those that are equal. The caller writes the recovery settings.
    pub(super) fn restore(&self, backup: &Backup, data_dir: &Path, activity: &Activity) -> Program {
        // Restores into different directories may run at the same time.
        let lock = self.config_file.with_file_name("lock").join(hex(&sha256(data_dir.as_os_str().as_encoded_bytes())));
        let program = self.command("restore").env("PGBACKREST_LOCK_PATH", &lock.to_string_lossy());
        let program = if backup.has_bad_pages { program.env(PAGE_ERROR, "n") } else { program };
        let program = program.args(["--delta", "--type=standby", "--target-timeline=current"]);
        let program = program.args([format!("--set={}", backup.label), format!("--pg1-path={}", data_dir.display())]);
        with_progress(program, format!("restoring the backup {}", backup.label), Some(backup.size), activity)
    }

    /// pgBackRest reads the system identifier from `data_dir`.
    pub(super) async fn fetch_segment(&self, name: &str, to: &Path, data_dir: &Path) -> Result<(), PgError> {
        let program = self.on("archive-get", data_dir).args(["--no-archive-async", name]);
        self.run(program.arg(std::path::absolute(to).as_deref().unwrap_or(to)).idle_for_at_most(LONG)).await.map(drop)
    }

    pub(super) async fn push(&self, file: &Path) -> Result<(), PgError> {
        let program = self.command("archive-push").arg("--no-archive-async").ending_with_agent();
        let program = program.arg(std::path::absolute(file).as_deref().unwrap_or(file));
        let is_history = file.extension().is_some_and(|it| it == "history");
        self.run(if is_history { program.within(SHORT) } else { program.idle_for_at_most(SHORT) }).await.map(drop)
    }

    pub(super) fn restore_command(&self, data_dir: &Path) -> String {
        let mut start = command(&self.program, &self.config_file, &self.stanza);
        for name in self.foreign_variables() {
            start = format!("unset {}; {start}", command_word(Path::new(&name)));
        }
        start.extend(self.kept_path().map(|path| format!(" --repo1-path={}", command_word(Path::new(&path)))));
        format!("{start} --pg1-path={} --no-archive-async archive-get %f \"%p\"", command_word(data_dir))
    }
}

/// A label is a local time, and pgBackRest refuses one that is not the latest. For that error, returns a value of `TZ`
/// in which `now` is later than the last label. One fixed zone would fail in repositories with labels from another.
fn later_zone(error: &str, now: Wall) -> Option<String> {
    let label = error.split_once("is not later than latest backup label '")?.1.split('\'').next()?;
    let times = label.split('_').filter_map(|part| DateTime::strptime("%Y%m%d-%H%M%S", part.get(..15)?).ok());
    let ahead = Offset::UTC.to_timestamp(times.max()?).ok()?.as_second() - now.as_second();
    let hours = ahead.div_euclid(3600) + 1;
    // No zone is further east, so a clock is wrong. POSIX counts the hours westward.
    (hours <= 15).then(|| format!("UTC{:+}", -hours))
}

fn with_progress(program: Program, what: String, size: Option<u64>, activity: &Activity) -> Program {
    let activity = activity.clone();
    activity.begin(&what);
    program.arg("--log-level-console=detail").read_lines(move |line| {
        let percent = line.rsplit_once("%)").and_then(|(start, _)| start.rsplit_once(' ')?.1.parse::<f64>().ok());
        if let Some(percent) = percent {
            activity.update(|| format!("{what}: {percent:.0}%"));
            if let Some(size) = size {
                activity.copied(percent, size);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;

    /// A listing with these directories, which arrive four minutes apart. The program never exits.
    async fn listing(directories: &[u8]) -> Result<(), PgError> {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("pgbackrest");
        let script = format!(
            "#!/bin/sh\nfor n in 4 3 2 1; do until [ -e {}/$n ]; do sleep 0.01; done; echo 000000010000000$n/x; done\nsleep 600",
            dir.path().display()
        );
        // A file that this process has had open for writing can be busy.
        let write = ["-c", "printf %s \"$0\" >\"$1\"; chmod +x \"$1\"", &script];
        assert!(std::process::Command::new("sh").args(write).arg(&program).status().unwrap().success());
        let policy = Policy::parse(&serde_json::Map::new(), "s");
        let repository = Repository::new(&program, PathBuf::new(), &policy, &tokio::sync::watch::channel(false).1);
        let (seen, activity) = (Arc::new(AtomicU64::new(0)), Activity::new(Clock::system()));
        let counted = Arc::clone(&seen);
        let visit = move |_: &str| _ = counted.fetch_add(1, Ordering::Relaxed);
        let feed = async {
            for (directory, before) in directories.iter().zip(0..) {
                tokio::time::sleep(Duration::from_mins(4)).await;
                std::fs::write(dir.path().join(directory.to_string()), "").unwrap();
                // The paused clock does not advance during blocking work.
                while seen.load(Ordering::Relaxed) == before {
                    tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(5))).await.unwrap();
                }
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            result = repository.walk(("archive", "0000000100000002000000FF"), &activity, visit) => result,
            never = feed => never,
        };
        assert_eq!(seen.load(Ordering::Relaxed), 3);
        result
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_continues_while_names_arrive_and_ends_below_the_oldest_backup() {
        assert_eq!(listing(&[4, 3, 2, 1]).await, Ok(()));
        assert!(listing(&[4, 3, 2]).await.is_err());
    }

    #[test]
    fn a_label_from_an_eastern_host_is_overtaken() {
        let now = "2030-01-05T12:00:00Z".parse().unwrap();
        let zone = |label| later_zone(&format!("label 'x' is not later than latest backup label '{label}' HINT"), now);
        assert_eq!(zone("20300105-205900F").unwrap(), "UTC-9");
        assert_eq!(zone("20300101-000000F_20300105-172900D").unwrap(), "UTC-6");
        assert_eq!(zone("20300105-065900F").unwrap(), "UTC+5");
        assert_eq!([zone("20300107-120000F"), zone("x"), later_zone("no space", now)], [None, None, None]);
    }
}
