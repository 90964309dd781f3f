//! The decisions of an upgrade that a kill at a random moment rarely reaches. `b` is the leader, and `c` is kept.

use crate::cluster::operation::*;
use crate::cluster::{ControlState, DataDir, Milestone, PeerStatus, PgState, Revision, SavedUpgrade, UpgradeFiles};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::ha::election::{Election, Occasion, elect};
use crate::ha::memory::{Archiving, DemoteMode, Demotion, StopJob};
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, Outcome, View};
use crate::types::{Lsn, PgVersion};
use MemberProgress::{Checked, NeedsCopy, Parked, Upgraded};
use UpgradeStep::{Follow, PgUpgrade, Relink, Revert, Rollback, Start, Wait};

const NEW_ID: &str = "7000000000000000002";

/// The view of the stopped member `me`.
pub(super) fn at(step: UpgradeStep, me: &str, progress: [MemberProgress; 3]) -> View {
    let participant =
        |(name, progress): (&str, _)| (name.to_owned(), Participant { progress, ..Participant::default() });
    let (system_id, parcel_digest) = (NEW_ID.to_owned(), String::new());
    let upgrade = Upgrade {
        from: 15,
        to: 18,
        check_only: false,
        step,
        direction: if step == Revert { Direction::Reverted } else { Direction::Forward },
        leader: "b".to_owned(),
        kept: Some("c".to_owned()),
        old_system_id: SYSTEM_ID.to_string(),
        estimate: Some(2.0),
        parcel_estimate: None,
        checkpoint: Some(Lsn(800)),
        new: Some(NewCluster { system_id, checkpoint: Lsn(900), seconds: 2.0, parcel_size: 100, parcel_digest }),
        stopped_at: Some(view().wall),
        members: ["a", "b", "c"].into_iter().zip(progress).map(participant).collect(),
        failed_rollbacks: 0,
        gives_up_rollback: false,
    };
    let operation = Operation {
        revision: Some(Revision(9)),
        id: "1".to_owned(),
        requested_by: "ann".to_owned(),
        started_at: view().wall,
        state: OperationState::Running,
        error: None,
        earlier_upgrades: Vec::new(),
        restores: 0,
        commit_alone: false,
        restored: None,
        kind: OperationKind::Upgrade(Box::new(upgrade)),
    };
    let view = view().change(|v| v.me.name = me.to_owned()).member("c", 1000).leader("b").down(ControlState::ShutDown);
    let view = view.change(|v| (v.server.state, v.server.facts.recovery_files) = (PgState::Stopped, me != "b"));
    view.cluster_with(|cluster| cluster.operation = Some(operation.into()))
}

/// Tasks succeed, and the leader's server responds.
pub(super) fn working() -> World {
    let sender = crate::cluster::SenderWal { timeline: crate::types::Timeline(1), lsn: Lsn(1000), history: Vec::new() };
    world().change(|w| (w.task, w.sender) = (Some(TaskState::Done(Box::default())), Some(sender)))
}

pub(super) fn on_version(view: View, major: Option<u32>) -> View {
    view.change(|v| v.server.facts.data_dir = DataDir::Present(major.map(|major| PgVersion(major * 10_000))))
}

fn unlocked_for(view: View, seconds: u64) -> View {
    view.cluster_with(|cluster| cluster.leader = None)
        .change(|v| v.memory.operation.unlocked_since = Some(v.now - secs(seconds)))
}

fn synchronous(view: View) -> View {
    let view = view.change(|v| v.global.synchronous_mode = SynchronousMode::On);
    view.cluster_with(|cluster| cluster.sync.sync_standby = vec!["a".to_owned()])
}

/// The step that the cycle has written, and the job that it has started.
#[track_caller]
pub(super) fn result(view: &View, world: &World) -> (Option<UpgradeStep>, Option<JobKind>) {
    let trace = run(view, world);
    let written = trace.all().find_map(|command| match command {
        Command::WriteOperation(operation) => operation.upgrade().map(|upgrade| upgrade.step),
        _ => None,
    });
    (written, trace.job().map(crate::ha::Job::kind))
}

#[test]
fn without_the_leader_the_standbys_go_back_before_the_start_and_forward_after_it() {
    for (step, me, seconds, expected) in [
        (PgUpgrade, "a", 5, None),
        (PgUpgrade, "a", 20, Some(Revert)),
        (Relink, "c", 20, Some(Revert)),
        (Start, "a", 20, Some(Follow)),
        (Start, "c", 20, None),
    ] {
        let view = unlocked_for(at(step, me, [Upgraded, Upgraded, Parked]), seconds);
        assert_eq!(result(&view, &world()), (expected, None), "{step:?} {me}");
        assert!(!run(&view, &world()).asked.contains(&Command::AcquireLeader));
    }
}

#[test]
fn the_kept_standby_votes_until_it_may_have_been_copied() {
    for (step, winners) in [(Follow, &["a"][..]), (Wait, &["a"]), (UpgradeStep::Finish, &[])] {
        let view = at(step, "a", [Upgraded, Upgraded, Parked]).cluster_with(|cluster| {
            (cluster.leader, cluster.sync.leader, cluster.sync.quorum) = (None, Some("b".to_owned()), 1);
            cluster.sync.sync_standby = vec!["a".to_owned(), "c".to_owned()];
        });
        let global = DynamicConfig { synchronous_mode: SynchronousMode::Quorum, ..DynamicConfig::default() };
        let cluster = view.cluster.as_ref().unwrap();
        let responses = [peer("a", 1000), PeerStatus::unreachable("b"), PeerStatus::unreachable("c")];
        let occasion = Occasion::Vacancy { former_leader: Some("b"), elapsed: secs(0) };
        let result = elect(&Election { cluster, global: &global, responses: &responses, request: None, occasion });
        assert_eq!(result.winners(), winners, "{step:?} {result:#?}");
    }
}

#[test]
fn the_new_version_starts_only_with_the_lock_and_an_unchanged_record() {
    let start = || on_version(at(Start, "b", [Upgraded, Upgraded, Parked]), Some(18));
    assert_eq!(result(&start(), &world()), (None, Some(JobKind::StartPrimary)));
    assert_eq!(result(&start(), &world().change(|w| w.renew = Some(Outcome::Conflict))), (None, None));
    assert_eq!(result(&start().paused(), &world()), (None, None));
    let read = |view: View| world().change(|w| w.reload = view.cluster.ok());
    assert_eq!(result(&unlocked_for(start(), 0), &read(start())), (None, Some(JobKind::StartPrimary)));
    let late = run(&unlocked_for(start(), 0), &read(at(Follow, "b", [Upgraded, Upgraded, Parked])));
    assert_eq!((late.job(), late.release()), (None, Some(None)));
}

#[test]
fn a_failed_start_is_undone_only_if_the_control_file_is_unchanged() {
    for (state, expected) in [(ControlState::ShutDown, Revert), (ControlState::InProduction, Follow)] {
        let view =
            at(Start, "b", [Upgraded, Upgraded, Parked]).down(state).change(|v| v.server.state = PgState::StartFailed);
        assert_eq!(result(&view, &world()), (Some(expected), None));
    }
}

#[test]
fn the_point_of_no_return_needs_the_kept_standby_and_a_synchronous_one() {
    for (view, expected) in [
        (at(Relink, "b", [Parked, Upgraded, Parked]), None),
        (at(Relink, "b", [Upgraded, Upgraded, Checked]), None),
        (at(Relink, "b", [Upgraded, Upgraded, NeedsCopy]), Some(Revert)),
        (at(Relink, "b", [NeedsCopy, Upgraded, Parked]), Some(Start)),
        (synchronous(at(Relink, "b", [NeedsCopy, Upgraded, Parked])), Some(Revert)),
        (synchronous(at(Relink, "b", [Upgraded, Upgraded, Parked])), Some(Start)),
    ] {
        assert_eq!(result(&view, &world()), (expected, None));
    }
}

#[test]
fn data_is_replaced_only_from_a_running_primary_of_the_new_cluster() {
    let done = working();
    let view = |me, leader| {
        on_version(at(Wait, me, [NeedsCopy, leader, Parked]), None)
            .cluster_with(|c| c.initialize = Some(NEW_ID.to_owned()))
    };
    let serving = |me| view(me, MemberProgress::Serving);
    assert_eq!(result(&serving("a"), &done), (None, Some(JobKind::Reinitialize)));
    assert_eq!(result(&serving("a"), &working().change(|w| w.sender = None)), (None, None));
    for view in [
        serving("c"),
        serving("a").paused(),
        view("a", Upgraded),
        serving("a").cluster_with(|cluster| cluster.initialize = Some(SYSTEM_ID.to_string())),
        serving("a").member_with("b", |b| b.data.state = Some(PgState::Stopped)),
    ] {
        let trace = run(&view, &done);
        assert!(
            trace.job().is_none() && !trace.all().any(|command| matches!(command, Command::RunTask(_))),
            "{trace:?}"
        );
    }
}

#[test]
fn a_member_that_looks_complete_is_not_started_before_its_task_has_been_undone() {
    assert_eq!(result(&at(Revert, "a", [Checked, Checked, Checked]), &world()), (None, None));
    assert_eq!(result(&at(Revert, "a", [Checked, Checked, Checked]).paused(), &world()), (None, None));
}

#[test]
fn a_rollback_stops_the_primary_only_when_the_old_files_are_in_place() {
    let primary = |kept| {
        let running = view().server;
        at(Rollback, "b", [Upgraded, Upgraded, kept]).change(|v| v.server = running).primary()
    };
    assert_eq!(result(&primary(Parked), &world()), (None, None));
    assert_eq!(result(&primary(MemberProgress::Restored), &world()), (None, Some(JobKind::Stop)));
    let kept = at(Rollback, "c", [Upgraded, Upgraded, MemberProgress::Restored]);
    assert_eq!(result(&kept, &world()), (None, None));
    assert_eq!(result(&unlocked_for(kept, 0), &world()), (Some(Follow), None));
}

pub(super) fn record_of(view: &View) -> Operation {
    view.cluster.as_ref().unwrap().operation.as_deref().unwrap().clone()
}

fn with_system_id(view: View, id: &str) -> View {
    view.change(|v| v.server.facts.control.as_mut().unwrap().system_id = crate::types::SystemId::parse(id))
}

#[test]
fn a_member_whose_disk_is_ahead_of_the_dcs_restores_the_record_and_changes_nothing() {
    let progress = [Upgraded, Upgraded, Parked];
    assert!(run(&at(Follow, "a", progress), &world()).asked.iter().any(|it| matches!(it, Command::SaveUpgrade(_))));
    let upgraded = |view: View| {
        let (id, target_system_id) = ("1".to_owned(), NEW_ID.to_owned());
        let saved = SavedUpgrade {
            id,
            started_at: view.wall,
            milestone: Milestone::Started,
            failed_rollbacks: 0,
            target_system_id,
        };
        let files = UpgradeFiles { work: Some("1".to_owned()), saved: Some(saved), ..UpgradeFiles::default() };
        with_system_id(on_version(view, Some(18)), NEW_ID).change(|v| v.server.facts.upgrade_files = Some(files.into()))
    };
    let world = world().change(|w| w.other_record = Some(record_of(&at(Follow, "a", progress))));
    let wiped = || at(Follow, "a", progress).cluster_with(|cluster| cluster.operation = None);
    for view in [at(UpgradeStep::Check, "a", progress), at(Revert, "a", progress), unlocked_for(wiped(), 0)] {
        let view = upgraded(view);
        assert_eq!(result(&view, &world), (Some(Follow), None));
        assert!(!run(&view, &world).all().any(|command| matches!(command, Command::RunTask(_))));
    }
    assert_eq!(result(&upgraded(wiped()), &world).0, None, "the leader may have been restored from a backup");

    // The DCS is from an attempt that was rolled back, and that the saved record does not name.
    let view = upgraded(at(Follow, "a", progress)).cluster_with(|cluster| {
        let record = std::sync::Arc::make_mut(cluster.operation.as_mut().unwrap());
        (record.id, record.started_at) = ("0".to_owned(), crate::types::Wall::MIN);
        let OperationKind::Upgrade(upgrade) = &mut record.kind else { panic!() };
        upgrade.new.as_mut().unwrap().system_id = cluster.initialize.insert("7000000000000000099".to_owned()).clone();
    });
    let names_it = |it: &Operation| it.upgrades().any(|it| it.replaced_system_id.is_some_and(|id| id.ends_with("99")));
    assert!(run(&view, &world).all().any(|command| matches!(command, Command::WriteOperation(it) if names_it(it))));
}

#[test]
fn a_member_that_has_missed_an_upgrade_sets_its_data_aside_once_a_primary_runs() {
    let upgraded = at(Wait, "d", [Upgraded, Upgraded, Parked]).cluster_with(|c| c.initialize = Some(NEW_ID.to_owned()));
    let record = record_of(&upgraded);
    let later = Operation {
        id: "2".to_owned(),
        earlier_upgrades: record.upgrades().collect(),
        kind: OperationKind::Unknown,
        ..record
    };
    for view in [upgraded.clone(), upgraded.cluster_with(|cluster| cluster.operation = Some(later.into()))] {
        assert_eq!(result(&view, &world()).1, Some(JobKind::MoveDataAside));
        assert_eq!(result(&unlocked_for(view.clone(), 0), &world()).1, None);
        assert_ne!(result(&with_system_id(view, "7000000000000000003"), &world()).1, Some(JobKind::MoveDataAside));
    }
}

#[test]
fn the_kept_standby_must_run_before_the_primary_is_given_up() {
    let done = working();
    let kept = || at(Rollback, "c", [Upgraded, Upgraded, Parked]);
    assert_eq!(result(&kept().empty(), &done), (Some(Follow), None));
    assert_eq!(result(&kept(), &done), (None, Some(JobKind::Follow)));
    for (replayed, step) in [(900, Rollback), (700, Follow)] {
        assert_eq!(result(&kept().change(|v| v.server = view().server).replica(replayed), &done), (Some(step), None));
    }
}

#[test]
fn a_stop_that_waits_for_the_archiver_ends_after_a_minute_or_an_abort() {
    let archiving = |step, seconds| {
        let stop =
            crate::ha::Job::Stop { mode: crate::cluster::StopMode::Fast, checkpoint: true, timeout: None, role: None };
        let phase = crate::ha::JobPhase::ShutDown { checkpoint: Lsn(800), release: Lsn(800) };
        at(step, "b", [Checked; 3]).job(stop, phase).change(|v| {
            v.memory.operation.claim = Some(crate::ha::memory::ServerClaim::Exclusive);
            v.memory.operation.step = Some(("1 archiving".to_owned(), v.now - secs(seconds)));
        })
    };
    assert_eq!(result(&archiving(UpgradeStep::Stop, 59), &world()), (None, None));
    assert_eq!(result(&archiving(UpgradeStep::Stop, 60), &world()), (Some(Revert), None));
    assert_eq!(result(&archiving(Revert, 1), &world()), (None, Some(JobKind::Stop)));

    // The loss of the lock starts no second stop in that cycle.
    let superseded = archiving(Revert, 1).leader("c").change(|v| v.server.role = crate::cluster::Role::Primary);
    assert_eq!(run(&superseded, &world()).all().filter(|it| matches!(it, Command::StartJob(_))).count(), 1);

    // The stop of a demotion is replaced once, by that demotion.
    let demoting = archiving(Revert, 1).change(|v| {
        v.memory.demotion.current = Some(Demotion {
            mode: DemoteMode::Offline,
            stop: StopJob::Running(v.server.job.as_ref().unwrap().id),
            role: crate::cluster::Role::Primary,
            archiving: Archiving::Off,
            released: false,
            wait_until: None,
            received: None,
            candidate_seen_at: None,
        });
    });
    let trace = run(&demoting, &world());
    assert!(matches!(trace.job(), Some(crate::ha::Job::Stop { mode: crate::cluster::StopMode::Immediate, .. })));
    assert_eq!(trace.finish.memory.demotion.current.map(|it| it.mode), Some(DemoteMode::ImmediateNolock));
}

/// The first agents wrote no other fields, and saved no copy in the data directory.
#[test]
fn a_waiting_upgrade_in_the_first_format_can_be_finished_or_rolled_back() {
    use crate::ha::operation::{Action, act};
    let text = format!(
        r#"{{"id":"1","requested_by":"ann","started_at":"2026-12-01T00:00:00Z","state":"running","kind":"upgrade","from":15,
        "to":18,"check_only":false,"step":"wait","direction":"forward","leader":"b","kept":"c","old_system_id":"{SYSTEM_ID}",
        "estimate":2.0,"checkpoint":800,"new":{{"system_id":"{NEW_ID}","checkpoint":900,"seconds":2.0,"parcel_size":1,
        "parcel_digest":"00"}},"stopped_at":"2026-12-01T00:00:09Z","members":{{"a":{{"progress":"serving"}},
        "b":{{"progress":"serving"}},"c":{{"progress":"parked","token_digest":"00"}}}}}}"#
    );
    let record = Operation::parse(Revision(9), text.as_bytes());
    assert_eq!(record.to_json(), text.split_whitespace().collect::<String>());
    for (action, work) in [(Action::Finish, UpgradeWork::CleanUp), (Action::Rollback, UpgradeWork::Unpark)] {
        let kept = on_version(at(Wait, "c", [Parked; 3]), None).cluster_with(|cluster| {
            (cluster.initialize, cluster.operation) = (Some(NEW_ID.to_owned()), Some(record.clone().into()));
            cluster.operation = Some(act(cluster, action).unwrap().into());
        });
        let trace = run(&kept, &working());
        assert!(trace.all().any(|it| matches!(it, Command::RunTask(task) if task.work == work)), "{trace:?}");
    }
}

#[test]
fn after_a_rollback_one_member_keeps_the_new_version_and_an_abort_returns_to_it() {
    use crate::ha::operation::{Action, act};
    let rolled_back = |progress_of_a| {
        let view = at(UpgradeStep::Finish, "b", [progress_of_a, NeedsCopy, MemberProgress::Serving]).leader("c");
        let mut record = Operation { state: OperationState::Aborted, ..record_of(&view) };
        let OperationKind::Upgrade(upgrade) = &mut record.kind else { panic!() };
        upgrade.direction = Direction::RolledBack;
        with_system_id(on_version(view, Some(18)), NEW_ID).cluster_with(|it| it.operation = Some(record.into()))
    };
    let done = working();
    assert_eq!(result(&rolled_back(NeedsCopy).member("a", 0), &done).1, None);
    assert_eq!(result(&rolled_back(MemberProgress::Serving), &done).1, Some(JobKind::Reinitialize));

    let aborted = unlocked_for(rolled_back(NeedsCopy), 0)
        .cluster_with(|cluster| cluster.operation = Some(act(cluster, Action::Abort).unwrap().into()));
    let is_revised = |record: &Operation| record.upgrade().unwrap().milestone() == Some(Milestone::Revised);
    assert!(run(&aborted, &done).all().any(|it| matches!(it, Command::WriteOperation(next) if is_revised(next))));
}

#[test]
fn a_primary_keeps_running_while_it_corrects_a_wiped_dcs() {
    let waiting = at(Wait, "b", [Upgraded, Upgraded, Parked]);
    let record = record_of(&waiting);
    let files =
        UpgradeFiles { work: Some("1".to_owned()), saved: record.as_saved_upgrade(), ..UpgradeFiles::default() };
    let primary = with_system_id(waiting.change(|v| v.server = view().server).primary(), NEW_ID)
        .change(|v| v.server.facts.upgrade_files = Some(files.into()))
        .cluster_with(|cluster| (cluster.operation, cluster.leader, cluster.initialize) = (None, None, None));
    let world = world().change(|w| w.other_record = Some(record));
    assert_eq!(result(&primary.clone().lease(20), &world), (Some(Wait), None));
    assert_eq!(result(&primary.change(|v| v.memory.lease_until = None), &world), (Some(Wait), Some(JobKind::Stop)));
}

/// After ten minutes of the transfer, `a` has reported these bytes, this many seconds ago.
fn transferring(me: &str, progress_of_a: MemberProgress, bytes: u64, seconds: u64) -> View {
    let view = at(Relink, me, [progress_of_a, Upgraded, Parked]).member("a", 800);
    let mut record = record_of(&view);
    let OperationKind::Upgrade(upgrade) = &mut record.kind else { panic!() };
    upgrade.members["a"].received = Some(bytes);
    view.cluster_with(|cluster| cluster.operation = Some(record.into())).change(|v| {
        v.memory.operation.step = Some(("1 Relink".to_owned(), v.now - secs(600)));
        v.memory.operation.transfer = Some((bytes, v.now - secs(seconds)));
    })
}

#[test]
fn a_slow_transfer_is_awaited_only_while_bytes_arrive_at_a_standby_that_commits_need() {
    for (me, progress, bytes, seconds, expected) in [
        ("b", Parked, 50, 29, None),
        ("b", Parked, 50, 30, Some(Revert)),
        ("b", Parked, 100, 33, None),
        ("b", Parked, 100, 34, Some(Revert)),
        ("b", Upgraded, 90, 9, Some(Start)),
        ("c", Upgraded, 90, 9, None),
        ("c", Parked, 50, 60, Some(Revert)),
    ] {
        let view = synchronous(transferring(me, progress, bytes, seconds));
        assert_eq!(result(&view, &world()).0, expected, "{me} {progress:?} {bytes} {seconds}");
    }
    assert_eq!(result(&transferring("b", Parked, 50, 1), &world()).0, Some(Start));

    for (size, seconds, expected) in [(60, 5, Some(Relink)), (60, 4, None), (50, 5, None)] {
        let files = UpgradeFiles { parcel_size: Some(size), ..UpgradeFiles::default() };
        let view = transferring("a", Parked, 50, seconds).change(|v| v.server.facts.upgrade_files = Some(files.into()));
        assert_eq!(result(&view, &world()).0, expected, "{size} {seconds}");
    }
}

#[test]
fn the_primary_is_not_stopped_while_a_needed_standby_has_a_backlog() {
    use UpgradeStep::{Check, Stop};
    // The primary has gone on from 900 to 1000.
    let after = |seconds| {
        at(Check, "b", [Checked; 3]).member("a", 0).change(|v| v.server = view().server).primary().change(|v| {
            let since = v.now - secs(seconds);
            v.memory.operation.step = Some(("1 Check".to_owned(), since));
            v.memory.operation.replay_trial =
                Some(crate::ha::memory::ReplayTrial { target: Lsn(900), backlog: 500, since });
        })
    };
    for (view, a, kept, expected) in [
        (after(1), 0, 900, Some(Stop)),
        (after(25), 900, 400, None),
        (after(26), 900, 600, Some(Check)),
        (after(26), 900, 500, Some(Revert)),
        (synchronous(after(1)), 900, 900, Some(Stop)),
        (synchronous(after(26)), 500, 900, Some(Revert)),
    ] {
        assert_eq!(result(&view, &world().peer(peer("a", a)).peer(peer("c", kept))), (expected, None), "{a} {kept}");
    }
}
