//! A server on a restored directory. It has only a private socket, archives nothing, and runs no subscription or other
//! background worker.

use super::scratch_settings::{self, raise_limits};
use super::{failure, on_disk};
use crate::cluster::ControlData;
use crate::cluster::backup::Point;
use crate::config::backup::ScratchParameters;
use crate::postgres::configuration::conf_file;
use crate::postgres::configuration::parameters::Parameters;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::connection::session_defaults;
use crate::postgres::data_dir::controldata;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::{Program, clean_environment, pause};
use crate::postgres::process::task_activity::Activity;
use crate::postgres::process::{activity, postmaster};
use crate::postgres::{Cancel, PgError, programs};
use crate::sys::{self, durable};
use crate::types::{PgVersion, Timeline};
use rustix::process::{Pid, Signal, kill_process};
use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// Names only the socket.
const PORT: &str = "50432";
const HEADER: &str = "# Written by Patroni for a scratch server. The backup's file has the suffix .restored.\n";
const REPLACED: [&str; 2] = ["postgresql.conf", "postgresql.auto.conf"];
const INSUFFICIENT_PRIVILEGE: &str = "42501";
const HBA: &str = "scratch_hba";
const LOG: &str = "scratch.log";
const POLL: Duration = Duration::from_millis(50);
const IDLE_TIMEOUT: Duration = Duration::from_mins(30);
/// Recovery stops before it fills a disk that a member may use too.
pub(super) const RESERVE: u64 = 256 << 20;
const FIXED: &str = "listen_addresses= unix_socket_permissions=0700 archive_command= max_logical_replication_workers=0 \
    autovacuum=off huge_pages=off wal_recycle=off lc_messages=C log_timezone=UTC log_line_prefix= \
    log_min_error_statement=panic restart_after_crash=off";
const ADVICE: &str = "If a parameter is the cause, set it with patronictl edit-config -s \
    backup.scratch_parameters.NAME=VALUE, or with --scratch-parameter of patroni init";

/// What a scratch server needs to know about this host.
#[derive(Clone, Debug)]
pub struct Installation {
    pub bin_dir: PathBuf,
    pub postgres: PathBuf,
    pub superuser: String,
    /// Where these lack a setting that the recovery needs, that of the backup applies.
    pub parameters: Parameters,
    pub overrides: ScratchParameters,
}

impl Installation {
    pub(super) async fn of(instance: &Instance, major: u32) -> Result<Self, PgError> {
        let overrides = instance.settings().backup.policy.as_ref().map(|policy| policy.scratch_parameters.clone());
        Ok(Self {
            overrides: overrides.transpose().or_else(failure)?.unwrap_or_default(),
            parameters: scratch_settings::of_member(instance, major).await,
            ..Self::without_parameters(instance, major).await?
        })
    }

    /// Enough to read WAL.
    pub(super) async fn without_parameters(instance: &Instance, major: u32) -> Result<Self, PgError> {
        let bin_dir = programs::directory(instance, major).await?;
        Ok(Self {
            postgres: instance.bin_in(Some(&bin_dir), "postgres"),
            bin_dir,
            superuser: instance.superuser().username.or_else(sys::user_name).unwrap_or_default(),
            parameters: Parameters::new(),
            overrides: ScratchParameters::default(),
        })
    }

    pub(super) fn program(&self, name: &str) -> Program {
        Program::new(self.bin_dir.join(name)).in_directory("/".into()).env("LC_ALL", "C").env("TZ", "UTC").keep_output()
    }

    pub(super) async fn control_data(&self, dir: &Path, cancel: &Cancel) -> Result<ControlData, PgError> {
        let output = self.program("pg_controldata").arg(dir).within(super::QUERY_TIMEOUT).run(cancel).await?;
        controldata::parse(&output.stdout).map_or_else(|| failure(format!("pg_controldata: {}", output.stderr)), Ok)
    }
}

/// What the server does at the target.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Ending {
    Pause,
    Shutdown,
    Promote,
    /// It keeps its WAL for the archiver of the member that takes the directory over.
    PromoteForCluster,
}

pub(super) struct Launch<'a> {
    pub installation: &'a Installation,
    pub dir: &'a Path,
    pub major: u32,
    pub restore_command: String,
    pub timeline: Timeline,
    pub point: Point,
    pub ending: Ending,
}

/// Dropping it stops the server immediately.
pub(super) struct Scratch {
    child: Option<tokio::process::Child>,
    dir: PathBuf,
    /// Holds the socket if the path of `dir` is too long for that.
    temporary: Option<tempfile::TempDir>,
    superuser: String,
    /// The login role is no superuser, and gets those privileges from its default role.
    needs_default_role: Cell<bool>,
    major: u32,
}

impl Launch<'_> {
    fn configuration(&self, settings: &Parameters, sockets: &Path) -> String {
        // The last line for a name applies.
        let mut lines: Vec<(&str, String)> =
            settings.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        lines.extend(FIXED.split_whitespace().filter_map(|it| it.split_once('=')).map(|(name, it)| (name, it.into())));
        let (action, archive_mode) = match self.ending {
            Ending::Pause => ("pause", "off"),
            Ending::Shutdown => ("shutdown", "off"),
            Ending::Promote => ("promote", "off"),
            Ending::PromoteForCluster => ("promote", "on"),
        };
        // For the operator's sessions in a side copy.
        lines.extend((self.major >= 17).then(|| ("event_triggers", "off".into())));
        if self.ending != Ending::Pause {
            lines.extend([("hot_standby", "off".into()), ("max_worker_processes", "0".into())]);
        }
        lines.extend([
            ("port", PORT.into()),
            ("unix_socket_directories", format!("\"{}\"", sockets.display())),
            ("hba_file", self.dir.join(HBA).display().to_string()),
            ("archive_mode", archive_mode.into()),
            ("restore_command", self.restore_command.clone()),
            ("recovery_target_timeline", self.timeline.to_string()),
            ("recovery_target_action", action.into()),
            ("recovery_target_inclusive", (!matches!(self.point, Point::Before(_))).to_string()),
            ("recovery_target_lsn", self.point.lsn().to_string()),
        ]);
        HEADER.to_owned() + &lines.iter().map(|(name, value)| conf_file::line(name, value)).collect::<String>()
    }

    /// Starts the server, and waits until it is at the target.
    pub async fn run(&self, activity: &Activity, cancel: &Cancel) -> Result<Scratch, PgError> {
        let (control, dir) = (self.installation.control_data(self.dir, cancel).await?, self.dir.to_owned());
        let saved = on_disk("read the configuration", move || Ok(scratch_settings::saved(&dir))).await?;
        let mut settings = scratch_settings::select(&self.installation.parameters, &saved, &control, self.major);
        settings.extend(self.installation.overrides.values().clone());
        raise_limits(&mut settings, &control);
        loop {
            let result = self.attempt(&settings, activity, cancel).await;
            let Err(PgError::Program(reason)) = &result else { return result };
            // From 15 on, recovery reads ahead, and fails on a truncated segment that the target does not need.
            let may_have_read_ahead = reason.contains("has wrong size") && self.major >= 15;
            if may_have_read_ahead && settings.insert("recovery_prefetch".to_owned(), "off".to_owned()).is_none() {
                continue;
            }
            // Recovery writes a higher limit of the primary to the control file before it fails for the lack of it.
            let control = self.installation.control_data(self.dir, cancel).await;
            if !control.is_ok_and(|control| raise_limits(&mut settings, &control)) {
                return result;
            }
        }
    }

    async fn attempt(&self, settings: &Parameters, activity: &Activity, cancel: &Cancel) -> Result<Scratch, PgError> {
        end_leftovers(self.dir, &self.installation.postgres).await;
        // The path of a socket has at most 107 bytes.
        let temporary = (self.dir.as_os_str().len() >= 90).then(crate::sys::temporary::private_directory);
        let temporary = temporary.transpose().map_err(|error| PgError::File(error.to_string()))?;
        let text = self.configuration(settings, temporary.as_ref().map_or(self.dir, |it| it.path()));
        let dir = self.dir.to_owned();
        let log = on_disk("configure the scratch server", move || configure(&dir, &text)).await?;
        let mut command = tokio::process::Command::new(&self.installation.postgres);
        command.arg("-D").arg(self.dir).current_dir("/").process_group(0);
        clean_environment(&mut command);
        // A client's PGPORT can be a list, with which the server does not start.
        command.env_remove("PGPORT");
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let child = spawned.map_err(|error| PgError::Program(format!("could not start PostgreSQL: {error}")))?;
        let superuser = self.installation.superuser.clone();
        let mut scratch = Scratch {
            child: Some(child),
            dir: self.dir.to_owned(),
            temporary,
            superuser,
            needs_default_role: Cell::new(false),
            major: self.major,
        };
        let awaited = match self.ending {
            Ending::Pause => "LOG:  pausing at the end of recovery",
            Ending::Shutdown => "LOG:  shutdown at recovery target",
            Ending::Promote | Ending::PromoteForCluster => "LOG:  database system is ready to accept connections",
        };
        scratch.wait(Some(awaited), activity, cancel).await?;
        Ok(scratch)
    }
}

/// The backup's own configuration would make the copy archive, listen on the cluster's port and wait for standbys.
fn configure(dir: &Path, text: &str) -> io::Result<File> {
    for name in REPLACED {
        if fs::read(dir.join(name)).is_ok_and(|text| !text.starts_with(HEADER.as_bytes())) {
            durable::rename(&dir.join(name), &dir.join(format!("{name}.restored")))?;
        }
    }
    durable::replace(&dir.join("postgresql.conf"), text.as_bytes(), 0o600)?;
    durable::replace(&dir.join(HBA), b"local all all trust\n", 0o600)?;
    if dir.join("standby.signal").exists() {
        durable::rename(&dir.join("standby.signal"), &dir.join("recovery.signal"))?;
    }
    durable::remove_file(&dir.join("postmaster.pid"))?;
    File::create(dir.join(LOG))
}

/// Undoes `configure`, for a directory that an agent takes over.
pub(super) fn restore_configuration(dir: &Path) -> io::Result<()> {
    ["postgresql.conf", HBA, LOG, "postmaster.opts"]
        .iter()
        .try_for_each(|name| durable::remove_file(&dir.join(name)))?;
    for name in REPLACED.iter().filter(|name| dir.join(format!("{name}.restored")).exists()) {
        durable::rename(&dir.join(format!("{name}.restored")), &dir.join(name))?;
    }
    Ok(())
}

/// A scratch server outlives an agent that is killed.
pub(super) async fn end_leftovers(dir: &Path, postgres: &Path) {
    let name = postgres.file_name().unwrap_or_default().to_string_lossy();
    let find = || if dir.exists() { sys::server_processes(dir, &name, None) } else { Vec::new() };
    let found = find();
    // SIGQUIT lets the postmaster release its shared memory.
    for leader in found.iter().filter(|process| found.iter().all(|other| other.pid != process.ppid)) {
        if let Ok(Some(process)) = sys::Process::open(leader.pid, leader.start_ticks)
            && process.signal(Signal::QUIT).unwrap_or(false)
        {
            tokio::time::sleep(POLL * 10).await;
        }
    }
    postmaster::kill(&find()).await;
}

pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    let found = path.ancestors().find_map(|place| rustix::fs::statvfs(place).ok())?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}

fn log_tail(dir: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(dir.join(LOG))?, Vec::new());
    file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(16 << 10)))?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn explain(log: &str) -> String {
    // The server reports the reason for an invalid configuration file at the level LOG.
    let marks = ["FATAL:", "PANIC:", "ERROR:", "DETAIL:", " parameter \""];
    let is_error = |line: &&str| marks.iter().any(|it| line.contains(it));
    let errors = log.lines().filter(is_error).take(3).collect::<Vec<_>>().join(" ");
    let reason = if errors.is_empty() { log.lines().last().unwrap_or_default() } else { &errors };
    format!("the recovery has failed: {}. {ADVICE}", reason.trim_end_matches('.'))
}

impl Scratch {
    fn signal(&self, signal: Signal) {
        // The ID is that of a child that has not been reaped.
        if let Some(pid) = self.child.as_ref().and_then(|child| Pid::from_raw(child.id()?.cast_signed()))
            && let Err(error) = kill_process(pid, signal)
        {
            tracing::debug!("could not signal the scratch server: {error}");
        }
    }

    /// Waits for a line of the log or, without one, for the exit.
    async fn wait(&mut self, line: Option<&str>, progress: &Activity, cancel: &Cancel) -> Result<(), PgError> {
        let pid = self.child.as_ref().and_then(tokio::process::Child::id).map(u32::cast_signed);
        let watch = async {
            loop {
                let has_exited = self.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
                let dir = self.dir.clone();
                let (log, free) = on_disk("read the log", move || Ok((log_tail(&dir)?, free_bytes(&dir)))).await?;
                if line.map_or(has_exited, |line| log.lines().any(|it| it == line)) {
                    return Ok(());
                }
                // A hot standby pauses if a limit was higher on the primary.
                if has_exited || log.contains("LOG:  recovery has paused") {
                    return failure(explain(&log));
                }
                if free.is_some_and(|free| free < RESERVE / 2) {
                    return failure(format!("the disk of {} is almost full; free some space", self.dir.display()));
                }
                if let Some(segment) = log.rsplit_once("restored log file \"").and_then(|it| it.1.split('"').next()) {
                    progress.update(|| format!("replaying WAL: {segment}"));
                }
                pause(POLL, cancel).await?;
            }
        };
        tokio::select! {
            result = watch => result,
            () = activity::unchanged_for(IDLE_TIMEOUT, async || activity::io_of_tree(pid?)) => {
                failure("the scratch server has made no progress for 30 minutes")
            }
        }
    }

    pub fn conninfo(&self, database: &str) -> Conninfo {
        let host = self.temporary.as_ref().map_or(self.dir.as_path(), |it| it.path()).to_string_lossy();
        let all = [("host", &*host), ("port", PORT), ("user", &self.superuser), ("dbname", database)];
        all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Overrides the settings of databases and roles, as far as the first connection has shown that to be permitted.
    pub fn options(&self) -> String {
        if self.needs_default_role.get() {
            return session_defaults::for_program(PgVersion(self.major * 10_000), false);
        }
        session_defaults::for_private_server(self.major) + " -c session_preload_libraries= -c local_preload_libraries="
    }

    /// For the shared catalogs. Either database can have been dropped or closed.
    pub async fn connect_to_any(&self) -> Result<Session, PgError> {
        match self.connect("template1").await {
            Err(_) => self.connect("postgres").await,
            session => session,
        }
    }

    pub async fn connect(&self, database: &str) -> Result<Session, PgError> {
        loop {
            let mut conn = self.conninfo(database);
            conn.insert("options".to_owned(), self.options());
            let options = SessionOptions { connect_timeout: super::QUERY_TIMEOUT, ..SessionOptions::unlimited() };
            match Session::open(&conn, &options).await {
                Err(error) if error.is(INSUFFICIENT_PRIVILEGE) && !self.needs_default_role.replace(true) => {}
                result => return Ok(result?),
            }
        }
    }

    pub async fn stop(mut self, activity: &Activity, cancel: &Cancel) -> Result<(), PgError> {
        self.signal(Signal::INT);
        self.wait(None, activity, cancel).await
    }

    pub fn leave_running(mut self) {
        self.child = None;
        self.temporary.take().map(tempfile::TempDir::keep);
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.signal(Signal::QUIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agent_s_own_settings_are_reserved_and_take_precedence() {
        let installation = &Installation {
            bin_dir: PathBuf::new(),
            postgres: PathBuf::new(),
            superuser: String::new(),
            parameters: Parameters::new(),
            overrides: ScratchParameters::default(),
        };
        let (dir, point) = (Path::new("/copy"), Point::After(crate::types::Lsn(1)));
        let launch = Launch {
            installation,
            dir,
            major: 18,
            restore_command: String::new(),
            timeline: Timeline(1),
            point,
            ending: Ending::Promote,
        };
        let effective =
            |given| conf_file::parse(&launch.configuration(&given, dir)).into_iter().collect::<Parameters>();
        let own = effective(Parameters::new());
        assert_eq!(own["max_logical_replication_workers"], "0");
        assert_eq!(effective(own.keys().map(|name| (name.clone(), "x".to_owned())).collect()), own);
        for name in own.keys() {
            assert!(ScratchParameters::of_arguments(&[format!("{name}=x")]).is_err(), "{name}");
        }
    }
}
