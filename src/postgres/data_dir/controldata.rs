//! Reads the control file with pg_controldata, which also works when the server is down.

use crate::cluster::{ControlData, ControlState};
use crate::postgres::instance::Instance;
use crate::sys;
use crate::types::{Lsn, SystemId, Timeline};
use std::cell::RefCell;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::error;

/// pg_controldata reads only 8 kB.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The control file's inode, size and modification time.
type Stamp = (u64, u64, i64, i64);

/// The control file of an instance.
pub struct ControlFile {
    instance: Rc<Instance>,
    /// The result of the last run, valid while the file is unchanged.
    unchanged: RefCell<Option<(Stamp, ControlData)>>,
    /// The last successful result, with the file's inode.
    last: RefCell<Option<(u64, ControlData)>>,
}

impl ControlFile {
    /// Does not read the file yet.
    #[must_use]
    pub fn new(instance: Rc<Instance>) -> Self {
        Self { instance, unchanged: RefCell::default(), last: RefCell::default() }
    }

    /// Returns the control data, running pg_controldata only if the file has changed. `None` if there is no data
    /// directory, a base backup is in progress (it copies the control file last), or pg_controldata fails, which is
    /// logged.
    pub async fn read(&self) -> Option<ControlData> {
        let data_dir = self.instance.data_dir();
        if !data_dir.join("PG_VERSION").is_file() {
            return None;
        }
        let file = data_dir.join("global/pg_control");
        let before = stamp(&file)?;
        if let Some((stamp, data)) = &*self.unchanged.borrow()
            && *stamp == before
        {
            return Some(data.clone());
        }
        let text = run(&self.instance, &data_dir).await?;
        let data = parse(&text);
        if data.is_none() {
            error!("Error when calling pg_controldata: no cluster state in its output");
        }
        // Timestamps are coarse, so a file that was just written may change again without a new stamp.
        let age = self.instance.clock().wall().as_second().saturating_sub(before.2);
        let trusted = stamp(&file) == Some(before) && age > 1;
        self.unchanged.replace(data.clone().filter(|_| trusted).map(|data| (before, data)));
        data
    }

    /// Like `read`, for a server that may be running. If pg_controldata fails (for example, the host cannot fork), a
    /// running server gets the last result for the same file, since its system identifier cannot have changed.
    pub async fn read_or_remembered(&self, runs: impl Fn() -> bool) -> Option<ControlData> {
        let read = self.read().await;
        let inode = || Some(stamp(&self.instance.data_dir().join("global/pg_control"))?.0);
        match read {
            Some(data) => {
                self.last.replace(inode().map(|inode| (inode, data.clone())));
                Some(data)
            }
            None if runs() => self.last.borrow().clone().filter(|(of, _)| Some(*of) == inode()).map(|(_, data)| data),
            None => None,
        }
    }
}

/// The control data of a data directory that has just been written.
pub(in crate::postgres) async fn read_now(instance: &Instance) -> Option<ControlData> {
    parse(&run(instance, &instance.data_dir()).await?)
}

fn stamp(file: &Path) -> Option<Stamp> {
    let meta = std::fs::metadata(file).ok()?;
    Some((meta.ino(), meta.size(), meta.mtime(), meta.mtime_nsec()))
}

async fn run(instance: &Instance, data_dir: &Path) -> Option<String> {
    let mut command = tokio::process::Command::new(instance.bin("pg_controldata"));
    command.arg(data_dir).env("LANG", "C").env("LC_ALL", "C");
    match sys::output(&mut command, TIMEOUT).await {
        Ok(output) if output.status.success() => Some(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr);
            error!("Error when calling pg_controldata: {}: {}", output.status, reason.trim());
            None
        }
        Err(reason) => {
            error!("Error when calling pg_controldata: {reason}");
            None
        }
    }
}

/// Parses pg_controldata's output of any version. `None` if it has no cluster state.
#[must_use]
pub fn parse(text: &str) -> Option<ControlData> {
    let lines: Arc<[(String, String)]> = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        // Before version 10 some labels began with "Current".
        .map(|(label, value)| (label.replacen("Current ", "", 1), value.trim().to_owned()))
        .collect();
    let value = |label: &str| lines.iter().find(|(l, _)| l == label).map(|(_, v)| v.as_str());
    let lsn = |label: &str| value(label).and_then(|v| v.parse::<Lsn>().ok()).unwrap_or_default();
    let timeline = |label: &str| Timeline(value(label).and_then(|v| v.parse().ok()).unwrap_or(0));
    Some(ControlData {
        system_id: value("Database system identifier").and_then(SystemId::parse),
        state: state(value("Database cluster state")?),
        checkpoint_lsn: lsn("Latest checkpoint location"),
        redo_lsn: lsn("Latest checkpoint's REDO location"),
        timeline: timeline("Latest checkpoint's TimeLineID"),
        min_recovery_lsn: lsn("Minimum recovery ending location"),
        min_recovery_timeline: timeline("Min recovery ending loc's timeline"),
        checksums: value("Data page checksum version").is_some_and(|v| v != "0"),
        wal_log_hints: value("wal_log_hints setting") == Some("on"),
        lines,
    })
}

fn state(text: &str) -> ControlState {
    match text {
        "starting up" => ControlState::StartingUp,
        "shut down" => ControlState::ShutDown,
        "shut down in recovery" => ControlState::ShutDownInRecovery,
        "shutting down" => ControlState::ShuttingDown,
        "in crash recovery" => ControlState::InCrashRecovery,
        "in archive recovery" => ControlState::InArchiveRecovery,
        "in production" => ControlState::InProduction,
        _ => ControlState::Unrecognized,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Arc;

    const NEW: &str = "pg_control version number:            1300
Database system identifier:           7123456789012345678
Database cluster state:               in archive recovery
pg_control last modified:             Mon 01 Jan 2024 12:00:00 PM UTC
Latest checkpoint location:           0/3000060
Latest checkpoint's REDO location:    0/3000028
Latest checkpoint's TimeLineID:       2
Latest checkpoint's PrevTimeLineID:   1
Minimum recovery ending location:     16/B374D848
Min recovery ending loc's timeline:   2
wal_level setting:                    replica
wal_log_hints setting:                on
max_connections setting:              100
Data page checksum version:           1
";

    #[test]
    fn output_is_read() {
        let data = parse(NEW).unwrap();
        assert_eq!(data.system_id, Some(SystemId(7_123_456_789_012_345_678)));
        assert_eq!(data.state, ControlState::InArchiveRecovery);
        assert_eq!((data.checkpoint_lsn, data.redo_lsn), (Lsn(0x300_0060), Lsn(0x300_0028)));
        assert_eq!((data.timeline, data.min_recovery_timeline), (Timeline(2), Timeline(2)));
        assert_eq!(data.min_recovery_lsn, Lsn(97_500_059_720));
        assert!(data.checksums && data.wal_log_hints);
        assert!(data.lines.contains(&("max_connections setting".to_owned(), "100".to_owned())));
        assert!(data.lines.iter().any(|(l, v)| l == "pg_control last modified" && v.contains("12:00:00 PM")));
    }

    #[test]
    fn labels_of_old_versions_are_read() {
        let old = "Database cluster state:  shut down\nCurrent max_connections setting: 77\n\
                   Current wal_log_hints setting: off\nData page checksum version: 0\n";
        let data = parse(old).unwrap();
        assert_eq!(data.state, ControlState::ShutDown);
        assert!(!data.checksums && !data.wal_log_hints);
        assert!(data.lines.contains(&("max_connections setting".to_owned(), "77".to_owned())));
        assert_eq!(data.system_id, None);
        assert!(parse("pg_controldata: fatal").is_none());
        assert_eq!(parse("Database cluster state: x").unwrap().state, ControlState::Unrecognized);
    }

    #[tokio::test]
    async fn the_program_runs_once_for_each_change_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        std::fs::create_dir_all(data_dir.join("global")).unwrap();
        let program = dir.path().join("pg_controldata");
        let runs = dir.path().join("runs");
        let script = format!("#!/bin/sh\necho run >> {}\necho 'Database cluster state: shut down'\n", runs.display());
        std::fs::write(&program, script).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut settings = settings(&data_dir);
        settings.postgresql.bin_dir = Some(dir.path().to_owned());
        let file = ControlFile::new(Rc::new(Instance::new(Arc::new(settings), Clock::system())));
        let count = || std::fs::read_to_string(&runs).unwrap_or_default().lines().count();
        assert!(file.read().await.is_none());
        std::fs::write(data_dir.join("PG_VERSION"), "15\n").unwrap();
        assert!(file.read().await.is_none());
        let control = data_dir.join("global/pg_control");
        let touch = |seconds: u64| {
            let written = std::fs::File::create(&control).unwrap();
            let time = std::time::SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            written.set_modified(time).unwrap();
        };
        touch(1_000_000);
        for _ in 0..3 {
            assert_eq!(file.read().await.unwrap().state, ControlState::ShutDown);
        }
        assert_eq!(count(), 1);
        touch(1_000_001);
        assert!(file.read().await.is_some());
        assert_eq!(count(), 2);
        // A file that was just written is not cached. The time is in the future to allow for a slow run.
        touch(u64::try_from(crate::clock::Clock::system().wall().as_second()).unwrap() + 60);
        file.read().await.unwrap();
        file.read().await.unwrap();
        assert_eq!(count(), 4);
        // If the binary cannot be run, a running server keeps its last result, unless the file was replaced.
        let remembered = |runs: bool| file.read_or_remembered(move || runs);
        assert!(remembered(true).await.is_some());
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o644)).unwrap();
        touch(1_000_002);
        assert_eq!(remembered(true).await.unwrap().state, ControlState::ShutDown);
        assert!(remembered(false).await.is_none());
        std::fs::rename(&control, control.with_extension("old")).unwrap();
        std::fs::write(&control, "").unwrap();
        assert!(remembered(true).await.is_none());
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]

        #[test]
        fn no_value_breaks_the_reader(values in proptest::collection::vec("\\PC{0,12}|[0-9A-F]{1,9}/[0-9A-F]{1,9}|[0-9]{1,24}", 14)) {
            let labels = NEW.lines().filter_map(|line| line.split_once(':')).map(|(label, _)| label);
            let text: String = labels.zip(&values).map(|(label, value)| format!("{label}: {value}\n")).collect();
            let data = parse(&text).unwrap();
            proptest::prop_assert_eq!(data.lines.len(), NEW.lines().count());
            proptest::prop_assert!(data.lines.iter().zip(&values).all(|((_, read), value)| read == value.trim()));
        }

        #[test]
        fn no_text_breaks_the_reader(text in "(.|\n){0,80}") {
            let _ = parse(&text);
        }
    }
}
