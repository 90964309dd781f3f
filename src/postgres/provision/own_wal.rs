//! `patroni.written`: whether the data files have got the WAL of a timeline on a primary or on a standby. The control file
//! does not show that once a former primary has run as a standby, or a standby in single-user mode. These functions block.
//!
//! The file stays true in a copy of the data directory.

use crate::cluster::{ControlData, ControlState};
use crate::postgres::{PgError, files};
use crate::types::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "patroni.written";

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Written {
    timeline: Timeline,
    /// The primary's shutdown checkpoint. `None`: a standby has replayed this timeline.
    until: Option<Lsn>,
}

pub(super) fn is_standby(control: &ControlData) -> bool {
    matches!(control.state, ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery)
}

pub(super) fn timeline(control: &ControlData) -> Timeline {
    control.timeline.max(control.min_recovery_timeline)
}

fn read(data_dir: &Path, control: &ControlData) -> Option<Written> {
    let written: Written = serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).ok()?).ok()?;
    (written.timeline == timeline(control)).then_some(written)
}

fn write(data_dir: &Path, control: &ControlData, until: Option<Lsn>) -> Result<(), PgError> {
    let written = Written { timeline: timeline(control), until };
    if read(data_dir, control) == Some(written) {
        return Ok(());
    }
    let content = serde_json::to_vec(&written).unwrap_or_default();
    files::write(&data_dir.join(FILE), &content, files::data_file_mode(data_dir))
}

/// The position up to which a primary has written the last timeline of this stopped server.
pub(super) fn written_until(data_dir: &Path, control: &ControlData) -> Option<Lsn> {
    match read(data_dir, control) {
        Some(Written { until: None, .. }) => None,
        Some(Written { until, .. }) if is_standby(control) => until,
        None if is_standby(control) => None,
        _ => Some(Lsn(u64::MAX)),
    }
}

/// Before a start, which may be that of a standby.
pub fn before_start(data_dir: &Path, control: &ControlData) -> Result<(), PgError> {
    if control.state != ControlState::ShutDown || written_until(data_dir, control).is_none() {
        return Ok(());
    }
    write(data_dir, control, Some(control.checkpoint_lsn))
}

/// Single-user mode leaves the control file of a primary.
pub(super) fn before_single_user(data_dir: &Path, control: &ControlData) -> Result<(), PgError> {
    if is_standby(control) { write(data_dir, control, None) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::data_dir::controldata;

    fn control(state: ControlState, timeline: u32) -> ControlData {
        let parsed = controldata::parse("Database cluster state: shut down\n").unwrap();
        ControlData { state, timeline: Timeline(timeline), checkpoint_lsn: Lsn(50), ..parsed }
    }

    #[test]
    fn the_role_outlasts_a_start_in_the_other_one() {
        let (primary, standby) = (control(ControlState::ShutDown, 1), control(ControlState::InArchiveRecovery, 1));
        let dir = tempfile::tempdir().unwrap();
        let until = |control: &ControlData| written_until(dir.path(), control);
        assert_eq!((until(&primary), until(&standby)), (Some(Lsn(u64::MAX)), None));
        before_start(dir.path(), &primary).unwrap();
        assert_eq!(until(&standby), Some(Lsn(50)));
        assert_eq!(until(&control(ControlState::InArchiveRecovery, 2)), None);
        before_single_user(dir.path(), &standby).unwrap();
        before_start(dir.path(), &primary).unwrap();
        assert_eq!((until(&primary), until(&control(ControlState::ShutDown, 2))), (None, Some(Lsn(u64::MAX))));
    }
}
