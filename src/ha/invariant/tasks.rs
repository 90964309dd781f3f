//! Which tasks of an upgrade or a restore may move or delete this member's data. It is a part of INV-5.

use crate::cluster::operation::{
    Direction, Operation, RestoreStep, RestoreWork, SecondProgress, UpgradeStep, UpgradeTask, UpgradeWork,
};
use crate::ha::{Command, Outcome, View};

/// Whether the record, as it was read or as this cycle has written it, calls for this task.
pub(super) fn is_permitted(view: &View, command: &Command) -> bool {
    let read = view.cluster.as_ref().ok().and_then(|cluster| cluster.operation.as_deref());
    let later = view.done.iter().filter_map(|done| match done {
        (Command::WriteOperation(next), Outcome::Written(_)) => Some(&**next),
        (Command::ReloadCluster, Outcome::Cluster(cluster)) => cluster.operation.as_deref(),
        _ => None,
    });
    std::iter::once(read).chain(later.map(Some)).any(|record| match command {
        Command::RunTask(task) => upgrade_permits(view, record, task),
        Command::RunRestoreTask(task) => restore_permits(view, record, &task.work),
        _ => true,
    })
}

fn upgrade_permits(view: &View, record: Option<&Operation>, task: &UpgradeTask) -> bool {
    let me = view.me.name.as_str();
    let has_files = view.server.facts.data_dir.major().is_some();
    let Some(upgrade) = record.filter(|record| record.id == task.id).and_then(Operation::upgrade) else {
        // The work directory of an earlier upgrade has the only files if none are in place.
        return match task.work {
            UpgradeWork::Unpark => !has_files,
            UpgradeWork::CleanUp => has_files,
            _ => false,
        };
    };
    let is_kept = upgrade.kept.as_deref() == Some(me);
    let has_source = view.done.iter().any(|(_, outcome)| matches!(outcome, Outcome::SenderWal(_)));
    match task.work {
        UpgradeWork::Check { .. } | UpgradeWork::TestSlots | UpgradeWork::Finalize { .. } => true,
        UpgradeWork::PgUpgrade => upgrade.step == UpgradeStep::PgUpgrade && upgrade.leader == me,
        UpgradeWork::Park { .. } => upgrade.direction == Direction::Forward && upgrade.leader != me,
        UpgradeWork::Relink { .. } => upgrade.direction == Direction::Forward && upgrade.leader != me && !is_kept,
        UpgradeWork::Unpark => upgrade.step == UpgradeStep::Rollback && is_kept,
        UpgradeWork::Revert => upgrade.step == UpgradeStep::Revert,
        UpgradeWork::CleanUp => upgrade.step == UpgradeStep::Finish || has_source,
    }
}

fn restore_permits(view: &View, record: Option<&Operation>, work: &RestoreWork) -> bool {
    let Some(restore) = record.filter(|record| record.is_running()).and_then(Operation::restore) else {
        return *work == RestoreWork::CleanUp;
    };
    let is_first = restore.member == view.me.name;
    let as_second = restore.second.as_ref().filter(|second| second.member == view.me.name).map(|it| it.progress);
    match work {
        RestoreWork::Install => {
            let is_stopped = view.server.facts.postmaster.is_none();
            is_stopped && !restore.can_be_undone() && (is_first || as_second == Some(SecondProgress::Ready))
        }
        RestoreWork::Discard => !is_first || restore.step >= RestoreStep::Follow,
        // The first member's replaced files stay until `--finish`.
        RestoreWork::CleanUp => as_second == Some(SecondProgress::Installed),
        // These change only the scratch directory.
        RestoreWork::Recover { .. }
        | RestoreWork::Unpack { .. }
        | RestoreWork::Replay { .. }
        | RestoreWork::CatchUp { .. }
        | RestoreWork::Prepare { .. }
        | RestoreWork::CheckArchive { .. }
        | RestoreWork::CheckPrepared => true,
    }
}
