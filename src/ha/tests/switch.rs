//! The decisions of a switch between two clusters that a kill at a random moment rarely reaches. The shutdown
//! checkpoint is at 900.

use crate::cluster::operation::*;
use crate::cluster::{ControlState, NodeStatus, PgState, Revision, Role, UpgradeFiles};
use crate::ha::operation::switch::{SwitchFacts, obstacles};
use crate::ha::operation::{Action, act};
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, Outcome, View};
use crate::reports::{ServerIdentity, ServerProbe, ServerState};
use crate::types::{Lsn, SystemId, Timeline};
use Side::{Source, Target};
use SwitchStep::{Checkpoint, Follow, Hold, Prepare, Promote, Ready, Revert, Stop, Stopped};
use serde_json::{Value, json};
use std::sync::Arc;

fn record(side: Side, step: SwitchStep) -> Operation {
    let server = RemoteServer { host: "far".to_owned(), port: 5433, api_url: "http://far:8008/patroni".to_owned() };
    let stop = StopPoint { system_id: SYSTEM_ID, timeline: Timeline(1), checkpoint: Lsn(900) };
    let switch = Switch {
        side,
        step,
        other: OtherCluster { name: "other".to_owned(), servers: vec![server] },
        leader: "a".to_owned(),
        slot: Some("old".to_owned()),
        adds_slot: true,
        old_slot: None,
        position: Some(Lsn(800)),
        stop: matches!(step, Stopped | Promote | Follow).then_some(stop),
    };
    Operation {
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
        kind: OperationKind::Switch(Box::new(switch)),
    }
}

fn with_section(view: View, section: Value) -> View {
    view.standby_cluster().cluster_with(|cluster| {
        Arc::make_mut(&mut cluster.config.as_mut().unwrap().data).insert("standby_cluster".to_owned(), section);
    })
}

fn source(step: SwitchStep) -> View {
    let operation = record(Source, step);
    let view = view().primary().leader("a").cluster_with(|cluster| cluster.operation = Some(operation.clone().into()));
    if matches!(step, Stopped | Revert) {
        with_section(stopped(view), operation.switch().unwrap().section())
    } else {
        view
    }
}

fn stopped(view: View) -> View {
    view.down(ControlState::ShutDown).change(|v| v.server.state = PgState::Stopped)
}

fn target(step: SwitchStep, replayed: u64) -> View {
    let view = with_section(view().replica(replayed).leader("a"), json!({"host": "far"}));
    view.change(|v| v.server.role = Role::StandbyLeader)
        .cluster_with(|cluster| cluster.operation = Some(record(Target, step).into()))
}

fn other(side: Side, step: SwitchStep) -> World {
    world().change(|w| (w.other_record, w.own_timeline) = (Some(record(side, step)), Some(1)))
}

fn unlocked(view: View) -> View {
    view.cluster_with(|cluster| cluster.leader = None).change(|v| v.memory.lease_until = None)
}

/// `view`, this much later.
fn after(view: View, world: &World, seconds: u64) -> View {
    let operation = run(&view, world).finish.memory.operation;
    view.change(|v| (v.memory.operation, v.now) = (operation, v.now + secs(seconds))).lease(20)
}

/// The writes, jobs and elections of a cycle, in order.
#[track_caller]
fn actions(view: &View, world: &World) -> Vec<String> {
    let name = |command: &Command| match command {
        Command::WriteOperation(next) if next.is_running() => Some(format!("{:?}", next.switch()?.step)),
        Command::WriteOperation(next) => Some(format!("{:?}", next.state)),
        Command::WriteConfig { data, .. } => {
            Some(if data.contains_key("standby_cluster") { "standby" } else { "primary" }.to_owned())
        }
        Command::StartJob(job) => Some(format!("job {:?}", job.kind())),
        Command::AcquireLeader | Command::PausePools => Some(format!("{command:?}")),
        Command::ReleaseLeader { .. } => Some("release".to_owned()),
        _ => None,
    };
    run(view, world).all().filter_map(name).collect()
}

const NOTHING: [&str; 0] = [];

#[test]
fn the_source_stops_only_after_the_target_holds_its_clients() {
    assert_eq!(actions(&source(Prepare), &other(Target, Prepare)), NOTHING);
    assert_eq!(actions(&source(Prepare), &other(Target, Ready)), ["Checkpoint"]);
    assert_eq!(actions(&source(Checkpoint), &world()), ["Ready"]);
    assert_eq!(actions(&source(Ready), &other(Target, Ready)), NOTHING);
    assert_eq!(actions(&source(Ready), &other(Source, Hold)), NOTHING, "its own record");
    assert_eq!(actions(&source(Ready), &other(Target, Hold)), ["Stop"]);
    assert_eq!(actions(&after(source(Ready), &world(), 60), &world()), ["Revert"]);
    assert_eq!(actions(&target(Ready, 799), &other(Source, Ready)), NOTHING);
    assert_eq!(actions(&target(Ready, 800), &other(Source, Ready)), ["PausePools", "Hold"]);
}

#[test]
fn the_source_reports_only_a_clean_stop_of_a_standby_cluster() {
    assert_eq!(actions(&source(Stop), &world()), ["job Stop"]);
    assert_eq!(actions(&stopped(source(Stop)), &world()), ["standby", "Stopped"]);
    let unknown = world().change(|w| w.write_config = Some(Outcome::Unknown("late".to_owned())));
    assert_eq!(actions(&stopped(source(Stop)), &unknown), ["standby"]);
    assert_eq!(actions(&source(Stop).down(ControlState::InProduction), &world()), ["Revert"]);
}

#[test]
fn no_member_of_the_source_is_elected_before_the_switch_is_reverted() {
    let standby = |step| {
        let view =
            if step == Stop { view() } else { with_section(view(), record(Source, step).switch().unwrap().section()) };
        unlocked(view).cluster_with(|cluster| cluster.operation = Some(record(Source, step).into()))
    };
    let conflict = world().change(|w| w.write_operation = Some(Outcome::Conflict));
    assert_eq!(actions(&standby(Stop), &conflict), ["Revert"]);
    assert_eq!(actions(&standby(Stopped), &other(Target, Hold)), NOTHING);
    assert_eq!(actions(&standby(Revert), &world()), ["primary", "Aborted"]);
}

#[test]
fn a_stopped_source_goes_back_only_if_the_target_has() {
    let ended = |step| other(Target, step).change(|w| w.other_record.as_mut().unwrap().state = OperationState::Failed);
    for (world, at_once, in_the_end) in [
        (world(), &[][..], &["Stopped"][..]),
        (other(Target, Hold), &[], &["Stopped"]),
        (other(Target, Promote), &[], &["Follow"]),
        (ended(Promote), &["Follow"], &["Follow"]),
        (other(Target, Revert), &["Revert"], &["Revert"]),
        (ended(Revert), &["Revert"], &["Revert"]),
    ] {
        assert_eq!(actions(&source(Stopped), &world), at_once);
        assert_eq!(actions(&after(source(Stopped), &world, 600), &world), in_the_end);
    }
    let aborted = act(source(Stopped).cluster.as_ref().unwrap(), Action::Abort).unwrap();
    assert_eq!((aborted.state, aborted.switch().unwrap().step), (OperationState::Aborted, Stopped));
}

/// The view after the timeout of its step has been recorded.
fn delayed(view: View) -> View {
    let late = after(view, &world(), 600);
    let trace = run(&late, &world());
    let written = trace.all().find_map(|it| if let Command::WriteOperation(next) = it { Some(next) } else { None });
    let written = (**written.unwrap()).clone();
    assert!(written.delay().unwrap().contains("operation --abort") && !written.holds_clients(), "{written:?}");
    late.cluster_with(|cluster| cluster.operation = Some(written.into()))
}

#[test]
fn a_switch_continues_after_the_timeout_of_a_step_that_cannot_be_reverted() {
    assert_eq!(actions(&delayed(source(Stopped)), &world()), NOTHING);
    assert_eq!(actions(&delayed(source(Stopped)), &other(Target, Revert)), ["Revert"]);
    assert_eq!(actions(&delayed(source(Stopped)), &other(Target, Promote)), ["Follow"]);
    assert_eq!(actions(&delayed(unlocked(target(Promote, 900))), &world()), NOTHING);
}

#[test]
fn the_source_stays_a_standby_cluster_when_its_configuration_is_replaced() {
    let replaced = source(Stopped).change(|v| v.global.standby_cluster = None);
    assert_eq!(actions(&replaced, &world()), ["standby"]);
    let started_by_hand =
        source(Stopped).primary().change(|v| v.server.facts.postmaster = view().server.facts.postmaster);
    assert_eq!(run(&started_by_hand, &world()).job().map(crate::ha::Job::kind), Some(JobKind::Stop));
    let of_operator = with_section(source(Revert), json!({"host": "third"}));
    assert_eq!(actions(&of_operator, &world()), ["standby", "Aborted"]);
}

#[test]
fn the_target_is_promoted_only_at_the_shutdown_checkpoint() {
    let source = other(Source, Stopped);
    assert_eq!(actions(&target(Hold, 1020), &source), ["Promote", "primary"]);
    assert_eq!(actions(&target(Hold, 1020), &other(Source, Stop)), NOTHING);
    assert_eq!(
        actions(&target(Hold, 1020), &source.clone().change(|w| w.write_operation = Some(Outcome::Conflict))),
        ["Promote"]
    );
    let received = target(Hold, 900).change(|v| v.status.as_mut().unwrap().receive_lsn = Some(Lsn(1020)));
    assert_eq!(actions(&received, &source), NOTHING);
    assert_eq!(actions(&after(received, &source, 10), &source), ["Revert"]);
    assert_eq!(actions(&target(Hold, 9000), &source), ["Revert"]);
    assert_eq!(actions(&target(Hold, 1020), &source.clone().change(|w| w.own_timeline = Some(2))), ["Revert"]);
    let foreign = target(Hold, 1020).change(|v| v.server.facts.control.as_mut().unwrap().system_id = Some(SystemId(1)));
    assert_eq!(actions(&foreign, &source), ["Revert"]);
    let aborted = source.change(|w| w.other_record.as_mut().unwrap().state = OperationState::Aborted);
    assert_eq!(actions(&target(Hold, 1020), &aborted), ["Revert"]);
    assert_eq!(actions(&after(target(Hold, 1020), &world(), 30), &world()), ["Revert"]);
}

#[test]
fn a_member_of_the_target_that_lacks_the_checkpoint_never_leads() {
    assert_eq!(actions(&unlocked(target(Promote, 900)), &world()), NOTHING);
    assert_eq!(actions(&target(Promote, 900), &world()), ["release"]);
    assert_eq!(actions(&unlocked(target(Promote, 1020)), &world()), ["AcquireLeader"]);
    assert_eq!(actions(&target(Promote, 1020), &world()), ["primary"]);
}

#[test]
fn a_standby_leader_removes_the_sync_key_of_an_earlier_primary() {
    let revision = crate::cluster::Revision(7);
    let view = target(SwitchStep::Prepare, 100).change(|view| view.server.role = crate::cluster::Role::StandbyLeader);
    let view = view.cluster_with(|cluster| {
        (cluster.operation, cluster.sync.revision, cluster.sync.leader) = (None, Some(revision), Some("a".to_owned()));
    });
    assert!(run(&view, &World::default()).all().any(|command| *command == Command::DeleteSync(revision)));
}

#[test]
fn the_slot_is_added_to_the_key_that_is_in_use() {
    let view = target(Prepare, 1000).cluster_with(|cluster| {
        Arc::make_mut(&mut cluster.config.as_mut().unwrap().data)
            .insert("permanent_slots".to_owned(), json!({"x": {}}));
    });
    let trace = run(&view, &world());
    let written =
        trace.asked.iter().find_map(|it| if let Command::WriteConfig { data, .. } = it { Some(data) } else { None });
    assert_eq!(written.unwrap()["permanent_slots"], json!({"x": {}, "old": {"type": "physical"}}));
}

#[test]
fn the_record_is_read_as_it_was_written() {
    let written = record(Source, Stopped);
    assert_eq!(Operation::parse(Revision(9), written.to_json().as_bytes()), written);
}

#[test]
fn obstacles_name_the_server_and_the_cause() {
    let probe = |system_id: &str, lsn: u64, accepts_writes: bool| ServerProbe {
        identity: Some(ServerIdentity {
            system_id: system_id.to_owned(),
            timeline: Timeline(1),
            lsn: Lsn(lsn),
            round_trip: None,
        }),
        state: Some(ServerState { accepts_writes, ..ServerState::default() }),
        ..ServerProbe::failed("far", 5433, "denied".to_owned())
    };
    let (primary, standby) = (view().primary().status.unwrap(), view().status.unwrap());
    let unreachable = NodeStatus { receiver: None, ..standby.clone() };
    for (side, status, probe, expected) in [
        (Source, &primary, probe("7", 1000, false), ""),
        (Target, &standby, probe("7", 1 << 24, true), ""),
        (Source, &primary, probe("8", 1000, false), "far:5433 has the system identifier 8, not 7"),
        (Source, &primary, probe("7", 1000, true), "far:5433 accepts writes too"),
        (Source, &standby, probe("7", 1000, false), "its leader does not run in its role"),
        (Source, &primary, ServerProbe { state: None, ..probe("7", 1, false) }, "the rewind user cannot log in"),
        (Source, &primary, ServerProbe { identity: None, ..probe("7", 1, false) }, "the replication user cannot"),
        (Target, &standby, probe("7", 33 << 20, true), "its leader is 32 MB behind"),
        (Target, &unreachable, probe("7", 1000, true), "its leader does not stream"),
    ] {
        let switch_facts =
            SwitchFacts { system_id: Some("7"), status: Some(status), probes: &[probe], checks_divergence: true };
        let found = obstacles(side, switch_facts).join("");
        assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{found}");
    }
    let found =
        obstacles(Source, SwitchFacts { system_id: Some("7"), status: None, probes: &[], checks_divergence: true });
    assert!(found.concat().contains("did not respond in time"), "{found:?}");
}

/// A leader that has saved the completed switch, and has published a position after the stop.
fn after_switch(side: Side, is_standby_cluster: bool, has_record: bool) -> View {
    let done = Operation { state: OperationState::Done, ..record(side, if side == Source { Follow } else { Promote }) };
    let files = UpgradeFiles { switch: done.as_saved_switch(), ..UpgradeFiles::default() };
    let view = if side == Source { view().replica(1000) } else { view().primary() };
    let view = view.leader("a").change(|v| v.server.facts.upgrade_files = Some(files.into()));
    let view = if is_standby_cluster { with_section(view, json!({"host": "far"})) } else { view };
    view.cluster_with(|cluster| {
        cluster.status.optime = Some(Lsn(1000));
        cluster.operation = has_record.then(|| done.into());
    })
}

/// Whether the last of these cycles of one agent writes the saved record back.
fn restores_record(views: Vec<View>) -> bool {
    let (mut memory, mut writes) = (false, false);
    for view in views {
        let trace = run(&view.change(|v| v.memory.saw_switched_role = memory), &world());
        memory = trace.finish.memory.saw_switched_role;
        writes = trace.all().any(|command| matches!(command, Command::WriteOperation(_)));
    }
    writes
}

#[test]
fn a_position_that_was_published_into_a_restored_dcs_does_not_undo_the_switch() {
    for (side, is_standby) in [(Source, true), (Target, false)] {
        let (switched, restored) = (|| after_switch(side, is_standby, true), || after_switch(side, !is_standby, false));
        assert!(restores_record(vec![switched(), restored()]), "{side:?}");
        assert!(restores_record(vec![switched(), restored(), restored()]), "{side:?}: the first write was lost");
        let unlocked = |left| restored().lease(left).cluster_with(|cluster| cluster.leader = None);
        assert!(restores_record(vec![switched(), unlocked(5)]), "{side:?}: without the leader key");
        assert!(!restores_record(vec![switched(), unlocked(0)]), "{side:?}: the memory can be outdated");
    }
}

#[test]
fn a_dcs_that_is_restored_into_the_previous_switch_does_not_promote_the_source() {
    let restored = |earlier: Operation, state| {
        let started_at = earlier.started_at - secs(600);
        let earlier = Operation { id: "0".to_owned(), started_at, state, ..earlier };
        after_switch(Source, true, false).cluster_with(|cluster| {
            (cluster.operation, cluster.status.optime) = (Some(earlier.into()), Some(Lsn(800)));
        })
    };
    let writes_back = |view: View| {
        let is_saved = |command: &Command| matches!(command, Command::WriteOperation(record) if record.id == "1");
        run(&view, &world()).all().any(is_saved)
    };
    for (side, step) in [(Target, Hold), (Target, Promote), (Source, Stopped), (Source, Revert)] {
        assert!(writes_back(restored(record(side, step), OperationState::Running)), "{side:?} at {step:?}");
        assert!(!writes_back(restored(record(side, step), OperationState::Failed)), "{side:?} at {step:?}");
    }
}

#[test]
fn a_clone_and_a_role_change_by_the_operator_are_no_restored_dcs() {
    for (side, is_standby) in [(Source, true), (Target, false)] {
        let switched = |has_record| after_switch(side, is_standby, has_record);
        let changed = |has_record| after_switch(side, !is_standby, has_record);
        for (case, views) in [
            ("a clone", vec![changed(false), changed(false)]),
            ("a role change", vec![switched(true), changed(true)]),
            ("a role change, then the key is lost", vec![switched(true), changed(true), changed(false)]),
            ("the key is lost", vec![switched(true), switched(false)]),
            ("the key is lost, then a role change", vec![switched(true), switched(false), changed(false)]),
            ("a member has missed both", vec![switched(true), changed(false).member("b", 1000).leader("b")]),
        ] {
            assert!(!restores_record(views), "{side:?}: {case}");
        }
    }
}
