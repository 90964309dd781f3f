//! A standby whose next WAL segment has been removed.

use super::sync::key;
use crate::cluster::ReplicationFault::{Diverged, MissingWal};
use crate::cluster::{CopyObstacle, PgState, ReplicationFault, Role};
use crate::ha::invariant::{Invariant, check_round};
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, JobResult, Round, View};
use crate::types::{Lsn, Timeline};
use serde_json::json;

/// `a` does not stream, and its leader `b` is ahead.
fn stalled() -> View {
    view().leader("b").member("b", 9000).change(|v| v.status.as_mut().unwrap().receiver = None)
}

fn allowed() -> View {
    stalled().change(|v| v.global.remove_data_directory_on_missing_wal = true)
}

fn responses(removed: &[(&'static str, bool)]) -> World {
    world().change(|w| w.wal_removed = removed.to_vec())
}

/// The view this many seconds after a cycle.
fn later(view: View, world: &World, seconds: u64) -> View {
    let memory = run(&view, world).finish.memory;
    view.change(|v| (v.memory, v.now) = (memory, v.now + secs(seconds)))
}

fn probes(trace: &Trace) -> bool {
    trace.asked.iter().any(|command| matches!(command, Command::ProbeWal { .. }))
}

fn fault(trace: &Trace) -> Option<ReplicationFault> {
    trace.member_key().unwrap().replication_fault
}

#[test]
fn the_upstream_is_asked_only_about_a_standby_that_has_stalled() {
    let gone = responses(&[("b", true)]);
    let due = |view| later(view, &gone, 30);
    for (what, view, asked) in [
        ("stalled", due(stalled()), true),
        ("in pause", due(stalled().paused()), true),
        ("not for long", later(stalled(), &gone, 29), false),
        (
            "the archive was skipped until recently",
            later(due(stalled()).change(|v| v.memory.archive.closed_until = Some(v.now)), &gone, 15)
                .change(|v| v.memory.archive.closed_until = None),
            false,
        ),
        ("it streams", due(stalled().replica(1000)), false),
        (
            "the archive helps",
            due(stalled()).change(|v| v.status.as_mut().unwrap().replay_lsn = Some(Lsn(2000))),
            false,
        ),
        ("it has not tried", due(stalled().change(|v| v.status.as_mut().unwrap().receive_lsn = None)), false),
        ("nostream", due(stalled().tagged(json!({"nostream": true}))), false),
        ("nothing is new", due(stalled().member("b", 1000)), false),
        ("a stopped upstream", due(stalled().member_with("b", |m| m.data.state = Some(PgState::Stopped))), false),
    ] {
        let trace = run(&view, &gone);
        assert_eq!((probes(&trace), fault(&trace)), (asked, asked.then_some(MissingWal)), "{what}");
        assert_eq!((trace.logged("has been removed from b"), trace.job()), (asked, None), "{what}");
    }
    for world in [responses(&[]), responses(&[("b", false)])] {
        assert_eq!(fault(&run(&due(allowed()), &world)), None);
    }
    let diverged = stalled().history(&[(1, 500)]).change(|v| {
        v.status.as_mut().unwrap().receiver = view().status.unwrap().receiver.map(|mut receiver| {
            receiver.status = "waiting".into();
            receiver
        });
        v.memory.fault.replication_fault = Some(Diverged);
    });
    let trace = run(&due(diverged), &gone);
    assert_eq!((probes(&trace), fault(&trace)), (false, Some(Diverged)));
}

#[test]
fn the_fault_lasts_until_the_standby_can_go_on() {
    let gone = responses(&[("b", true)]);
    let found = || later(later(stalled(), &gone, 30), &gone, 30);
    for (what, view, world, expected) in [
        ("no change", found(), gone.clone(), Some(MissingWal)),
        ("no answer", found(), responses(&[]), Some(MissingWal)),
        ("a failing attempt to stream", found().replica(1000), gone.clone(), Some(MissingWal)),
        ("the WAL is there", found(), responses(&[("b", false)]), None),
        ("progress", found().replica(1001), gone.clone(), None),
        ("no data", found().empty(), gone.clone(), None),
        ("promoted", found().primary().leader("a"), gone.clone(), None),
    ] {
        let trace = run(&view, &world);
        assert_eq!((fault(&trace), trace.logged("has been removed")), (expected, false), "{what}");
    }
}

#[test]
fn it_is_reinitialized_only_if_the_leader_has_all_of_its_data() {
    let cascading = || allowed().member("c", 9000).tagged(json!({"replicatefrom": "c"}));
    let copied = |ago| allowed().change(|v| v.memory.repair.copied_for_wal_at = Some(v.now - secs(ago)));
    let unpublished = || super::by_hand::without_identity(allowed()).cluster_with(|c| c.timeline_state.current = None);
    let has_led = unpublished().change(|v| v.memory.repair.primary_timeline = Some(Timeline(2)));
    let strict = |v: &mut View| (v.global.synchronous_mode_strict, v.global.strict_placeholder) = (true, true);
    for (what, view, world, copies) in [
        ("allowed", allowed(), &[("b", true)][..], true),
        ("no identities", unpublished(), &[("b", true)], true),
        ("no identities, and it was a primary on the timeline of another member", has_led, &[("b", true)], false),
        ("not allowed", stalled(), &[("b", true)], false),
        ("in pause", allowed().paused(), &[("b", true)], false),
        ("in a standby cluster", allowed().standby_cluster(), &[("b", true)], false),
        ("in the sync key", key(allowed(), "b", 0, &["a"]), &[("b", true)], false),
        ("strict mode keeps it there", key(allowed(), "b", 0, &["a"]).change(strict), &[("b", true)], true),
        ("no primary yet", allowed().member_with("b", |m| m.data.role = Some(Role::Replica)), &[("b", true)], false),
        ("copied recently", copied(3000), &[("b", true)], false),
        ("copied an hour ago", copied(3600), &[("b", true)], true),
        ("cascading", cascading(), &[("c", true), ("b", false)], true),
        ("cascading, the leader does not answer", cascading(), &[("c", true)], false),
    ] {
        let world = responses(world);
        let trace = run(&later(view, &world, 30), &world);
        assert_eq!(trace.job().map(Job::kind), copies.then_some(JobKind::Reinitialize), "{what}");
        assert_eq!(fault(&trace), Some(MissingWal), "{what}");
        assert!(!copies || trace.finish.memory.repair.copied_for_wal_at.is_some(), "{what}");
    }
}

#[test]
fn the_old_data_is_deleted_first_only_without_room_and_beside_another_copy() {
    let gone = responses(&[("b", true)]);
    let with = |view: View, name, state, fault| {
        view.member(name, 1000).member_with(name, |m| {
            (m.data.state, m.data.replication_fault) = (Some(state), fault);
            m.data.replication_state = (state == PgState::Running && fault.is_none()).then(|| "streaming".to_owned());
        })
    };
    let lacking = |view, name| with(view, name, PgState::Running, Some(MissingWal));
    let full = || allowed().change(|v| v.memory.repair.lacked_room_at = Some(v.now));
    let published = || lacking(full(), "a");
    let backed_up = || published().cluster_with(|c| c.has_backup = true);
    for (what, view, expected) in [
        ("there is room", allowed(), Some("beside")),
        ("no other copy", published(), None),
        ("another standby streams", with(published(), "c", PgState::Running, None), Some("first")),
        ("the others cannot know yet", with(full(), "c", PgState::Running, None), None),
        ("a backup", backed_up(), Some("first")),
        ("the next standby waits", lacking(backed_up(), "c"), Some("first")),
        ("another one goes first", lacking(backed_up(), "0"), None),
        ("another one is stopping for it", with(backed_up(), "c", PgState::Stopping, Some(MissingWal)), None),
        ("another one is being copied", with(backed_up(), "c", PgState::CreatingReplica, None), None),
        ("a script", lacking(allowed(), "a").change(|v| v.me.lacks_basebackup = true), None),
    ] {
        let trace = run(&later(view, &gone, 30), &gone);
        let how = trace.job().map(|job| if matches!(job, Job::CopyBeside { .. }) { "beside" } else { "first" });
        assert_eq!(how, expected, "{what}");
    }
}

#[test]
fn of_two_standbys_without_room_the_one_with_less_wal_deletes_first() {
    let lacking = |view: View, name, lsn| {
        view.member(name, lsn).member_with(name, |m| m.data.replication_fault = Some(MissingWal))
    };
    for (other, published, reported, expected) in [
        ("0", 2000, Some(2000), None),
        ("c", 1000, Some(1000), None),
        ("c", 900, Some(900), Some(CopyObstacle::OtherGoesFirst)),
        ("0", 1000, Some(1000), Some(CopyObstacle::OtherGoesFirst)),
        ("c", 2000, None, Some(CopyObstacle::NoRoom)),
        ("c", 2000, Some(900), Some(CopyObstacle::NoRoom)),
    ] {
        let view = lacking(lacking(allowed(), "a", 1000), other, published);
        let view = view.change(|v| v.memory.repair.lacked_room_at = Some(v.now));
        let world = responses(&[("b", true)]).change(|w| w.peers.extend(reported.map(|lsn| peer(other, lsn))));
        let trace = run(&later(view, &world, 30), &world);
        let found = (trace.member_key().unwrap().copy_obstacle, trace.job().is_some());
        assert_eq!(found, (expected, expected.is_none()), "{other} at {published}, {reported:?}");
        assert!(!trace.logged("remove_data_directory_on_missing_wal"));
    }
}

#[test]
fn a_copy_that_has_left_the_old_data_is_repeated() {
    let gone = responses(&[("b", true)]);
    let job = run(&later(allowed(), &gone, 30), &gone).job().cloned().unwrap();
    for (result, lacks_room) in [(JobResult::Failed(String::new()), false), (JobResult::TryAgain(String::new()), true)]
    {
        let view = allowed().change(|v| v.memory.repair.copied_for_wal_at = Some(v.now)).ended(job.clone(), result);
        let repair = run(&view, &gone).finish.memory.repair;
        assert_eq!((repair.copied_for_wal_at, repair.lacked_room_at.is_some()), (None, lacks_room));
    }
}

#[test]
fn the_setting_alone_does_not_permit_a_copy() {
    let job = Job::Reinitialize { source: None, upstream: None, basebackup_only: false };
    let round = Round::Need { commands: vec![Command::StartJob(job)], log: Vec::new() };
    assert_eq!(check_round(&allowed(), &round)[0].invariant, Invariant::KeepsData);
}
