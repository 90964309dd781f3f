//! The newest timeline recorded in a data directory, whether or not a server is running on it.

use super::history::HistoryFiles;
use crate::cluster::{ControlData, ControlState, DataDir};
use crate::postgres::instance::Instance;
use crate::types::Timeline;
use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tracing::error;

/// How long to wait for the WAL disk.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct NewestTimeline {
    /// A read of a separate WAL disk is in progress.
    reading: Arc<AtomicBool>,
    /// Only recovery adds history files, so a primary's WAL directory, which may be large, is listed once per
    /// checkpoint.
    of_primary: RefCell<Option<(ControlData, Timeline)>>,
}

impl NewestTimeline {
    /// 0 if there is no data; `None` if it cannot be determined.
    pub async fn look(
        &self,
        instance: &Instance,
        data_dir: &DataDir,
        control: Option<&ControlData>,
    ) -> Option<Timeline> {
        let primary = control.filter(|control| control.state == ControlState::InProduction);
        if let Some((known, newest)) = &*self.of_primary.borrow()
            && primary == Some(known)
        {
            return Some(*newest);
        }
        let newest = look(instance, &self.reading, data_dir, control).await;
        self.of_primary.replace(primary.cloned().zip(newest));
        newest
    }
}

/// A promotion appears in control data from its first record on, as the minimum recovery point. A standby that follows
/// a promotion has the timeline's history file before any of its WAL.
async fn look(
    instance: &Instance,
    reading: &Arc<AtomicBool>,
    data_dir: &DataDir,
    control: Option<&ControlData>,
) -> Option<Timeline> {
    let version = match data_dir {
        DataDir::Empty => return Some(Timeline(0)),
        DataDir::Inaccessible(_) => return None,
        DataDir::Present(version) => *version,
    };
    // A copy in progress has no control file until it is complete.
    let unread = control.is_none() && instance.data_dir().join("global/pg_control").exists();
    if unread {
        return None;
    }
    let in_control_file = control.map_or(Timeline(0), |c| c.timeline.max(c.min_recovery_timeline));
    match in_wal(instance.wal_dir_of(version), reading).await {
        Ok(newest) => Some(newest.max(in_control_file)),
        Err(reason) => {
            error!("Failed to look for timeline history files in {}: {reason}", instance.wal_dir().display());
            None
        }
    }
}

/// A separate WAL disk may hang, so it is read in another thread, one read at a time.
async fn in_wal(wal_dir: PathBuf, reading: &Arc<AtomicBool>) -> io::Result<Timeline> {
    if !wal_dir.is_symlink() {
        return HistoryFiles::newest_in(&wal_dir);
    }
    let reading = Arc::clone(reading);
    if reading.swap(true, Ordering::SeqCst) {
        return Err(io::Error::other("the previous read has not finished"));
    }
    let look = tokio::task::spawn_blocking(move || {
        let found = HistoryFiles::newest_in(&wal_dir);
        reading.store(false, Ordering::SeqCst);
        found
    });
    tokio::time::timeout(TIMEOUT, look).await.map_err(|_| io::Error::other("the disk does not respond"))??
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::cluster::ControlState;
    use crate::postgres::test_settings::settings;
    use crate::types::Lsn;
    use std::sync::Arc;

    fn control(timeline: u32, min_recovery: u32) -> ControlData {
        ControlData {
            system_id: None,
            state: ControlState::InProduction,
            checkpoint_lsn: Lsn(0),
            redo_lsn: Lsn(0),
            timeline: Timeline(timeline),
            min_recovery_lsn: Lsn(0),
            min_recovery_timeline: Timeline(min_recovery),
            checksums: true,
            wal_log_hints: true,
            lines: [].into(),
        }
    }

    #[tokio::test]
    async fn only_a_primary_between_two_checkpoints_is_not_listed_again() {
        let dir = tempfile::tempdir().unwrap();
        let instance = Instance::new(Arc::new(settings(dir.path())), Clock::system());
        std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
        let (newest, primary) = (NewestTimeline::default(), control(1, 0));
        let later = ControlData { checkpoint_lsn: Lsn(9), ..primary.clone() };
        let standby = ControlData { state: ControlState::InArchiveRecovery, ..later.clone() };
        for (file, control, expected) in
            [(2, &primary, 2), (3, &primary, 2), (4, &later, 4), (5, &standby, 5), (6, &standby, 6)]
        {
            std::fs::write(dir.path().join(format!("pg_wal/{file:08X}.history")), "x").unwrap();
            assert_eq!(newest.look(&instance, &DataDir::Present(None), Some(control)).await, Some(Timeline(expected)));
        }
    }

    #[tokio::test]
    async fn it_is_read_from_control_data_and_history_files() {
        let dir = tempfile::tempdir().unwrap();
        let instance = Instance::new(Arc::new(settings(dir.path())), Clock::system());
        let (present, reading) = (DataDir::Present(None), Arc::default());
        let seen = async |control: Option<ControlData>| {
            look(&instance, &reading, &present, control.as_ref()).await.map(|t| t.0)
        };
        assert_eq!(look(&instance, &reading, &DataDir::Empty, None).await, Some(Timeline(0)));
        assert_eq!(look(&instance, &reading, &DataDir::Inaccessible("x".to_owned()), None).await, None);
        assert_eq!(
            (seen(None).await, seen(Some(control(3, 0))).await, seen(Some(control(3, 4))).await),
            (Some(0), Some(3), Some(4))
        );
        let wal = dir.path().join("pg_wal");
        std::fs::create_dir(&wal).unwrap();
        for name in
            ["0000000A.history", "0000000B.history.tmp", "000000FF0000000000000001", "C.history", "xxxxxxxx.history"]
        {
            std::fs::write(wal.join(name), "x").unwrap();
        }
        // An older file is not examined. This one could not be read.
        std::os::unix::fs::symlink("00000002.history", wal.join("00000002.history")).unwrap();
        // A placeholder.
        std::fs::write(wal.join("0000000D.history"), "").unwrap();
        assert_eq!(
            (seen(None).await, seen(Some(control(3, 4))).await, seen(Some(control(11, 0))).await),
            (Some(10), Some(10), Some(11))
        );
        // A control file that exists but could not be read may have a newer timeline.
        std::fs::create_dir(dir.path().join("global")).unwrap();
        std::fs::write(dir.path().join("global/pg_control"), "").unwrap();
        assert_eq!((seen(None).await, seen(Some(control(3, 4))).await), (None, Some(10)));
        // A separate WAL disk. No second read starts while one hangs.
        let elsewhere = dir.path().join("elsewhere");
        std::fs::rename(&wal, &elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, &wal).unwrap();
        assert_eq!(seen(Some(control(3, 4))).await, Some(10));
        reading.store(true, Ordering::SeqCst);
        assert_eq!(seen(Some(control(3, 4))).await, None);
        reading.store(false, Ordering::SeqCst);
        std::fs::remove_file(&wal).unwrap();
        std::fs::write(&wal, "").unwrap();
        assert_eq!(seen(Some(control(3, 4))).await, None);
    }
}
