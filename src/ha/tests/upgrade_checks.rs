//! What keeps an upgrade from stopping the primary, and what follows when its data files are damaged.

use super::upgrade::{at, on_version, record_of, result, working};
use crate::cluster::operation::*;
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, View};
use crate::types::Lsn;
use MemberProgress::{Checked, Finished, NeedsCopy};
use UpgradeStep::{Check, Revert, Stop};
use std::sync::Arc;

fn with(view: View, change: impl FnOnce(&mut Upgrade)) -> View {
    let mut record = record_of(&view);
    let OperationKind::Upgrade(upgrade) = &mut record.kind else { unreachable!() };
    change(upgrade);
    view.cluster_with(|cluster| cluster.operation = Some(Arc::new(record)))
}

fn checked() -> View {
    at(Check, "b", [Checked; 3]).change(|v| v.server = view().server).primary()
}

fn reporting(report: TaskReport) -> World {
    working().change(|w| w.task = Some(TaskState::Done(Box::new(report))))
}

#[test]
fn the_primary_is_not_stopped_if_a_standby_would_get_a_control_file_with_other_checksums() {
    for (checksums, expected) in [
        ([Some(true); 3], Stop),
        ([Some(false), Some(true), Some(true)], Revert),
        ([Some(true), Some(false), Some(false)], Revert),
        ([Some(true), Some(true), Some(false)], Stop),
        ([None, Some(true), None], Stop),
    ] {
        let view =
            with(checked(), |it| it.members.values_mut().zip(checksums).for_each(|(m, on)| m.has_checksums = on));
        assert_eq!(result(&view, &working()), (Some(expected), None), "{checksums:?}");
    }
}

#[test]
fn logical_slots_are_tested_again_before_the_stop() {
    let view = with(checked(), |upgrade| upgrade.from = 17);
    let stands_still = reporting(TaskReport { obstacles: vec!["slot".into()], ..TaskReport::default() });
    let advances = reporting(TaskReport { warnings: vec!["slot".into()], ..TaskReport::default() });
    let steps = [world(), stands_still, advances].map(|world| result(&view, &world).0);
    assert_eq!(steps, [None, Some(Revert), Some(Stop)]);
}

#[test]
fn a_damaged_primary_gives_way_only_to_a_standby_with_all_commits() {
    let damaged =
        reporting(TaskReport { is_damaged: true, obstacles: vec!["damaged".into()], ..TaskReport::default() });
    let reverting = on_version(at(Revert, "b", [Finished, Checked, Finished]), None);
    let written = run(&reverting, &damaged).asked.into_iter().find_map(|command| match command {
        Command::WriteOperation(record) => Some(record),
        _ => None,
    });
    assert_eq!(written.unwrap().delay(), Some("damaged"));

    let waiting = on_version(at(Revert, "b", [Finished, NeedsCopy, Finished]), None);
    let releases = |position| {
        let view = waiting
            .clone()
            .cluster_with(|c| c.members.iter_mut().for_each(|m| m.data.xlog_location = Some(Lsn(position))));
        let trace = run(&view, &working());
        assert!(trace.job().is_none() && !trace.all().any(|command| matches!(command, Command::RunTask(_))));
        trace.release().is_some()
    };
    assert_eq!([800, 920].map(releases), [false, true]);
    let replaced = waiting.member_with("a", |a| a.data.role = Some(crate::cluster::Role::Primary)).leader("a");
    assert_eq!(result(&replaced, &working()).1, Some(JobKind::Reinitialize));
    assert_eq!(result(&replaced, &working().change(|w| w.sender = None)).1, None);
}
