//! Running servers: the leader, a replica, DCS outages, maintenance mode.

use crate::cluster::*;
use crate::ha::memory::RewindState;
use crate::ha::testing::*;
use crate::ha::{Command, Decision, Job, JobKind, JobPhase, JobResult, Outcome, View};
use crate::types::{Lsn, Timeline};
use std::time::Duration;

const LEADER: &str = "no action. I am (a), the leader with the lock";
const REPLICA: &str = "no action. I am (a), a secondary, and following a leader (b)";

fn conflict(world: World) -> World {
    world.change(|w| w.renew = Some(Outcome::Conflict))
}

fn mute(world: World) -> World {
    world.change(|w| w.renew = Some(Outcome::Unknown("late".to_owned())))
}

#[test]
fn the_leader_renews_and_stays() {
    let trace = logs(view().primary().leader("a"), world(), LEADER);
    assert_eq!(trace.asked.first(), Some(&Command::RenewLeader));
    assert_eq!(trace.finish.memory.lease_until, Some(view().now + secs(30)));
    assert!(trace.logged("Lock owner: a; I am a"));
    logs(view().primary().leader("a").member("b", 900), world(), LEADER);
    logs(view().primary().leader("a").paused(), world(), &format!("PAUSE: {LEADER}"));
    // promoted manually: the role is adopted
    let trace = logs(view().primary().leader("a").change(|v| v.server.role = Role::Replica), world(), LEADER);
    assert!(trace.finish.commands.contains(&Command::SetRole(Role::Primary)));
    assert_eq!(trace.member_key().unwrap().role, Some(Role::Primary));
}

#[test]
fn the_leader_of_a_member_that_starts_produces_wal() {
    let helped = |state| {
        let view = view().primary().leader("a").member_with("b", |m| m.data.state = Some(state));
        run(&view, &world()).finish.commands.contains(&Command::ProduceWal)
    };
    assert!(helped(PgState::Starting));
    assert!(!helped(PgState::Running) && !helped(PgState::Stopped));
}

#[test]
fn a_leader_without_response_of_its_server_keeps_the_lock() {
    let unreachable = "Error communicating with PostgreSQL. Will try again later";
    let trace = logs(view().primary().leader("a").change(|v| v.status = None), world(), unreachable);
    assert!(trace.asked.contains(&Command::RenewLeader));
    logs(view().leader("a").change(|v| v.status = None), world(), unreachable);
    // a standby is not affected
    logs(view().leader("b").change(|v| v.status = None), world(), REPLICA);
}

#[test]
fn a_lost_lock_stops_a_primary_at_once() {
    let lost = "demoted self because failed to update leader lock in DCS";
    let trace = does(view().primary().leader("a"), conflict(world()), lost, Some(JobKind::Stop));
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, role: Some(Role::Demoted), .. })));
    assert_eq!(trace.release(), None);
    assert_eq!(trace.finish.memory.lease_until, None);
    logs(view().leader("a"), conflict(world()), "not promoting because failed to update leader lock in DCS");
    logs(
        view().primary().leader("a").paused(),
        conflict(world()),
        "PAUSE: continue to run as primary after failing to update leader lock in DCS",
    );
}

#[test]
fn a_dcs_failure_is_not_a_lost_lock() {
    let down = "demoted self because DCS is not accessible and I was a leader";
    for view in [view().primary().without_dcs(), view().primary().leader("a").without_dcs().lease(5)] {
        let trace = does(view, world(), down, Some(JobKind::Stop));
        let stop = trace.job().unwrap();
        assert!(matches!(stop, Job::Stop { mode: StopMode::Fast, checkpoint: false, .. }), "{stop:?}");
        assert_eq!(trace.release(), None);
        assert_eq!(trace.member_key(), None, "the DCS is unreachable");
    }
    for (response, why) in [
        (Outcome::Unknown("late".to_owned()), "unknown"),
        (Outcome::Unreachable("no".to_owned()), "unreachable"),
        (Outcome::Failed("permission denied".to_owned()), "refused is not lost"),
    ] {
        let world = world().change(|w| w.renew = Some(response));
        let trace = does(view().primary().leader("a").lease(5), world, down, Some(JobKind::Stop));
        assert!(trace.finish.memory.lease_until.is_some(), "{why}: the fence needs the lease until the server is down");
    }
    logs(view().without_dcs(), world(), "DCS is not accessible");
    logs(view().leader("a"), mute(world()), "DCS is not accessible");
    logs(view().primary().paused().without_dcs(), world(), "PAUSE: DCS is not accessible");
    logs(view().primary().leader("a").paused(), mute(world()), "PAUSE: DCS is not accessible");
    logs(view().down(ControlState::ShutDown).without_dcs(), world(), "DCS is not accessible");
    logs(view().primary().without_dcs().change(|v| v.memory.bootstrap.begin()), world(), "DCS is not accessible");
}

#[test]
fn a_primary_asks_an_unreachable_store_again_as_long_as_its_lease_allows() {
    let led = || view().primary().leader("a");
    assert_eq!(led().global.ttl, secs(30), "2 s for the fence, 3 s for the stop, 1 s until the next request");
    let holds = |view: View, world: World, left: u64, wake: Duration| {
        let trace = does(
            view,
            world,
            &format!(
                "DCS is not accessible, continue to run as a leader for the remaining {left} seconds of the lease"
            ),
            None,
        );
        assert_eq!((trace.member_key(), trace.finish.wake_in), (None, Some(wake)));
        assert!(trace.finish.memory.shown_lease().is_some() && trace.finish.memory.demotion.current.is_none());
    };
    holds(led().without_dcs().lease(20), world(), 14, secs(1));
    holds(led().without_dcs().lease(6), world(), 0, secs(1));
    // The failed renewal took an unknown time, so the next cycle starts at once.
    holds(led().lease(20), mute(world()), 14, Duration::ZERO);
    let demoted = |view: View, world: World| {
        assert_eq!(run(&view, &world).finish.rule, Decision::DemotedOffline);
    };
    demoted(led().without_dcs().lease(5), world());
    demoted(led().without_dcs().change(|v| v.memory.lease_until = None), world());
    // The key was missing at the last read: any member may hold the lock by now.
    let unlocked = view().primary().member("b", 900).lease(20);
    demoted(unlocked, world().change(|w| w.acquire = Some(Outcome::Unknown("late".to_owned()))));
    // A watchdog device fires before the lease expires.
    demoted(led().without_dcs().lease(20).change(|v| v.watchdog.resets = true), world());
    // Failsafe mode depends on the consent of the other members instead.
    demoted(led().without_dcs().lease(20).change(|v| v.global.failsafe_mode = true), world());
}

#[test]
fn a_promotion_is_called_off_when_the_store_becomes_unreachable() {
    let promote = Job::Promote { wait: secs(10), timeline: None };
    let trace = logs(view().without_dcs().job(promote.clone(), JobPhase::PrePromote), world(), "DCS is not accessible");
    assert!(trace.finish.commands.contains(&Command::CancelJob));
    let trace = run(&view().without_dcs().job(promote, JobPhase::Promoting), &world());
    assert_eq!(trace.finish.rule, Decision::DemotedOffline);
}

#[test]
fn a_primary_without_the_lock_is_demoted() {
    let demoted = "demoting self because I do not have the lock and I was a leader";
    let trace = does(view().primary().leader("b"), world(), demoted, Some(JobKind::Stop));
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    // known by its role alone
    does(view().primary().leader("b").change(|v| v.status = None), world(), demoted, Some(JobKind::Stop));
    // a promotion that was signalled
    does(view().leader("b").signalled(), world(), demoted, Some(JobKind::Stop));
    logs(view().primary().leader("b").paused(), world(), "PAUSE: continue to run as primary without lock");
}

#[test]
fn a_standby_with_the_lock_is_promoted() {
    let promoted = "promoted self to leader because I had the session lock";
    let trace = does(view().leader("a"), world(), promoted, Some(JobKind::Promote));
    assert_eq!(trace.asked.iter().position(|c| *c == Command::RenewLeader), Some(0));
    assert_eq!(trace.finish.memory.rewind.state, RewindState::Initial);
    // the promotion was already signalled
    let unfinished = "waiting to become primary after promote...";
    logs(view().leader("a").signalled(), world(), unfinished);
    // another job is running
    let world = world().change(|w| w.job = Some(Outcome::Conflict));
    let trace = run(&view().leader("a"), &world);
    assert!(matches!(trace.finish.rule, Decision::JobRefused(..)));
}

#[test]
fn a_failed_pre_promote_script_gives_the_lock_up() {
    let promote = || Job::Promote { wait: secs(10), timeline: None };
    let view = view().leader("a").ended(promote(), JobResult::PrePromoteFailed);
    let trace = logs(view, world(), "Promotion cancelled because the pre-promote script failed");
    assert_eq!(trace.release(), Some(None));
    assert_eq!(trace.finish.memory.candidacy.no_race_until, Some(self::view().now + secs(30)));
    // a new attempt, in pause, clears the earlier failure
    let chosen = self::view().leader("a").failover(None, Some("a"));
    let trace = run(&chosen.paused().change(|v| v.memory.promotion.pre_promote_failed = true), &world());
    assert_eq!(
        (trace.job().map(Job::kind), trace.finish.memory.promotion.pre_promote_failed),
        (Some(JobKind::Promote), false)
    );
    // a promotion that failed otherwise is tried again, not at once
    let view = self::view().leader("a").ended(promote(), JobResult::Failed("x".to_owned()));
    let trace = logs(view, world(), "promote in progress");
    assert_eq!(trace.finish.wake_in, Some(secs(1)));
}

#[test]
fn a_member_whose_promotions_keep_failing_leaves_the_lock_to_another() {
    let (mut view, world) = (view().leader("a").member("b", 1000), world().peer(peer("b", 1000)));
    for _ in 0..2 {
        let trace = run(&view, &world);
        assert_eq!(trace.job().map(Job::kind), Some(JobKind::Promote));
        view.memory.promotion.attempts = trace.finish.memory.promotion.attempts;
    }
    let trace = logs(view.clone(), world.clone(), "Not promoting self because the previous promotions failed");
    assert_eq!((trace.release(), trace.finish.memory.candidacy.no_race_until), (Some(None), Some(view.now + secs(30))));
    assert_eq!(run(&view, &self::world()).job().map(Job::kind), Some(JobKind::Promote), "no other member responds");
    assert_eq!(run(&view.primary(), &world).finish.memory.promotion.attempts, 0);
}

#[test]
fn the_leader_repairs_missing_keys() {
    let view = view().primary().leader("a").cluster_with(|c| {
        c.initialize = None;
        c.config = None;
    });
    let trace = logs(view, world(), LEADER);
    let initialize = Command::Initialize { system_id: Some(SYSTEM_ID), create_only: true };
    assert!(trace.finish.commands.contains(&initialize));
    assert!(trace.finish.commands.iter().any(|c| matches!(c, Command::WriteConfig { expect: None, .. })));
    let view = self::view().primary().leader("a").cluster_with(|c| c.initialize = Some("garbage".to_owned()));
    let initialize = Command::Initialize { system_id: Some(SYSTEM_ID), create_only: false };
    assert!(logs(view, world(), LEADER).finish.commands.contains(&initialize));
    let trace = does(
        self::view().primary().leader("a").cluster_with(|c| c.config = None),
        conflict(world()),
        "demoted self because failed to update leader lock in DCS",
        Some(JobKind::Stop),
    );
    assert!(!trace.all().any(|c| matches!(c, Command::WriteConfig { .. })), "not without the lock");
}

#[test]
fn history_follows_the_timeline() {
    let on = |timeline: u32| {
        view().primary().leader("a").change(|v| {
            if let Some(status) = &mut v.status {
                status.timeline = Timeline(timeline);
                status.control_timeline = Some(Timeline(timeline));
            }
        })
    };
    let history = |lines: &[(u32, u64)]| view().history(lines).cluster.unwrap().history.clone().unwrap();
    let written = |trace: &Trace| {
        trace.finish.commands.iter().find_map(|c| match c {
            Command::WriteHistory(history) => Some(history.lines.len()),
            _ => None,
        })
    };
    let world = || world().change(|w| w.history = Some((*history(&[(1, 10), (2, 20)])).clone()));
    assert_eq!(written(&logs(on(1), world(), LEADER)), None);
    assert_eq!(written(&logs(on(1).history(&[(1, 10)]), world(), LEADER)), Some(0));
    assert_eq!(written(&logs(on(3), world(), LEADER)), Some(2));
    assert_eq!(written(&logs(on(3).history(&[(1, 10)]), world(), LEADER)), Some(2));
    assert_eq!(written(&logs(on(3).history(&[(1, 10), (2, 20)]), world(), LEADER)), None);
    assert_eq!(written(&logs(on(3).history(&[(1, 10), (2, 21)]), world(), LEADER)), Some(2), "that of a twin");
    let trimmed = on(3).change(|v| v.global.max_timelines_history = 1);
    assert_eq!(written(&logs(trimmed, world(), LEADER)), Some(1));
    assert_eq!(written(&logs(on(3), self::world(), LEADER)), None, "no history file yet");
}

#[test]
fn a_new_primary_runs_a_checkpoint() {
    let fresh = |control: u32| {
        view().primary().leader("a").change(|v| {
            v.memory.rewind.state = RewindState::Initial;
            v.status.as_mut().unwrap().control_timeline = Some(Timeline(control));
        })
    };
    let trace = logs(fresh(0), world(), LEADER);
    assert!(trace.finish.commands.contains(&Command::CheckpointAfterPromote));
    assert_eq!(trace.member_key().unwrap().checkpoint_after_promote, Some(false));
    let trace = logs(fresh(1), world(), LEADER);
    assert!(!trace.finish.commands.contains(&Command::CheckpointAfterPromote));
    assert_eq!(trace.member_key().unwrap().checkpoint_after_promote, None);
}

#[test]
fn a_replica_follows() {
    let change = |change, restart| world().change(|w| w.recovery = Some((change, restart)));
    let trace = logs(view().leader("b"), change(false, false), REPLICA);
    assert!(!trace.finish.commands.iter().any(|c| matches!(c, Command::ReloadRecovery { .. })));
    let trace = logs(view().leader("b"), change(true, false), REPLICA);
    assert!(trace.finish.commands.iter().any(|c| matches!(c, Command::ReloadRecovery { .. })));
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnReload, Role::Replica)]);
    let trace = does(view().leader("b"), change(true, true), REPLICA, Some(JobKind::Follow));
    let Some(Job::Follow { upstream: Some(upstream), role: Role::Replica, .. }) = trace.job() else { panic!() };
    assert_eq!((upstream.name.as_str(), upstream.slot.as_deref(), &upstream.conn), ("b", Some("a"), &conn("b")));
    // slots are off
    let trace = run(&view().leader("b").change(|v| v.global.use_slots = false), &change(true, true));
    assert!(matches!(trace.job(), Some(Job::Follow { upstream: Some(u), .. }) if u.slot.is_none()));
    // found running: its files are written once
    let trace = logs(view().leader("b").change(|v| v.memory.callbacks.joined = false), change(false, false), REPLICA);
    assert!(trace.finish.commands.iter().any(|c| matches!(c, Command::ReloadRecovery { .. })));
    assert_eq!(trace.callbacks().last(), Some(&(CallbackEvent::OnStart, Role::Replica)));
}

#[test]
fn the_upstream_of_a_replica() {
    let followed = |view: View| {
        let trace = run(&view, &world());
        trace.asked.iter().find_map(|c| match c {
            Command::CheckRecovery { upstream } => Some(upstream.as_ref().map(|u| u.name.clone())),
            _ => None,
        })
    };
    let cluster = || view().leader("b").member("c", 1000);
    let json = |name: &str| serde_json::json!({ "replicatefrom": name });
    for (view, whom) in [
        (cluster(), Some(Some("b"))),
        (cluster().tagged(json("c")), Some(Some("c"))),
        (cluster().tagged(json("gone")), Some(Some("b"))),
        (cluster().tagged(json("a")), Some(Some("b"))),
        (cluster().tagged(serde_json::json!({"nostream": true})), Some(None)),
        (cluster().member_with("b", |m| m.data.conn_url = None), Some(None)),
    ] {
        assert_eq!(followed(view), whom.map(|w| w.map(str::to_owned)));
    }
    // without a leader the upstream is kept; a cascading replica still follows its source
    let leaderless = || view().member("b", 2000).tagged(serde_json::json!({"nofailover": true}));
    assert_eq!(followed(leaderless()), None);
    assert_eq!(
        followed(leaderless().tagged(serde_json::json!({"nofailover": true, "replicatefrom": "b"}))),
        Some(Some("b".to_owned()))
    );
}

#[test]
fn replay_that_stands_still_is_resumed() {
    let halted = || view().leader("b").change(|v| v.status.as_mut().unwrap().replay_paused = true);
    let resumes = |view| run(&view, &world()).finish.commands.contains(&Command::ResumeReplay);
    assert!(resumes(halted()));
    assert!(!resumes(halted().paused()));
    assert!(!resumes(halted().change(|v| v.server.version = Some(crate::types::PgVersion(130_000)))));
    assert!(!resumes(view().leader("b")));
}

#[test]
fn pause_leaves_servers_alone() {
    logs(view().leader("a").paused(), world(), "PAUSE: removed leader lock because postgres is not running as primary");
    logs(view().paused(), world(), "PAUSE: no action. I am (a)");
    logs(view().leader("b").paused(), world(), &format!("PAUSE: {REPLICA}"));
    let trace = logs(view().primary().paused(), world(), "PAUSE: acquired session lock as a leader");
    assert!(trace.asked.contains(&Command::AcquireLeader));
    let other = view().primary().paused().cluster_with(|c| c.initialize = Some("7999999999999999999".to_owned()));
    let trace = logs(other, world(), "PAUSE: continue to run as primary without lock");
    assert!(trace.logged("system ID has changed while in paused mode"));
    // a server that an operator is starting is not reconfigured before it reports its role
    let by_hand = view().leader("b").paused().change(|v| {
        v.server.facts.recovery_files = false;
        v.status = None;
    });
    let trace = logs(by_hand, world(), "PAUSE: no action. I am (a)");
    assert!(!trace.asked.iter().any(|c| matches!(c, Command::CheckRecovery { .. })), "{:?}", trace.asked);
    // leaving pause: divergence is checked again
    let answered = |v: &mut View| {
        v.memory.pause.was_paused = true;
        v.memory.rewind.state = RewindState::Failed;
    };
    let trace = run(&view().leader("b").change(answered), &world());
    assert_eq!(trace.finish.memory.rewind.state, RewindState::Initial);
    assert!(!trace.finish.memory.pause.was_paused);
    // so is the checkpoint of a primary that was promoted manually
    let promoted = |v: &mut View| {
        v.memory.pause.was_paused = true;
        v.status.as_mut().unwrap().timeline = Timeline(2);
    };
    let trace = run(&view().primary().leader("a").change(promoted), &world());
    assert!(trace.finish.commands.contains(&Command::CheckpointAfterPromote));
}

#[test]
fn divergence_is_looked_at_when_the_leader_is_on_a_newer_timeline() {
    let point = |lines: Vec<(Timeline, Lsn)>, timeline: u32| {
        Some(Outcome::LeaderPoint { read_write: true, timeline: Timeline(timeline), lsn: Lsn(3000), history: lines })
    };
    let behind = || {
        view().leader("b").member_with("b", |m| {
            m.data.role = Some(Role::Primary);
            m.data.timeline = Some(Timeline(2));
        })
    };
    let rewinding = || behind().change(|v| v.global.use_pg_rewind = true);
    let diverged = || {
        world().change(|w| {
            w.own_timeline = Some(1);
            w.leader_point = point(vec![(Timeline(1), Lsn(500))], 2);
        })
    };
    let straight = || {
        world().change(|w| {
            w.own_timeline = Some(1);
            w.leader_point = point(vec![(Timeline(1), Lsn(1000))], 2);
        })
    };
    does(rewinding(), diverged(), "running pg_rewind from b", Some(JobKind::Rewind));
    assert_eq!(logs(rewinding(), straight(), REPLICA).finish.memory.rewind.state, RewindState::NotNeed);
    logs(behind(), diverged(), REPLICA);
    let remove = behind().change(|v| v.global.remove_data_directory_on_diverged_timelines = true);
    does(remove, diverged(), "reinitializing due to diverged timelines", Some(JobKind::Reinitialize));
    // no data is discarded before it is known that pg_rewind cannot be used
    let unknown = |works| {
        rewinding().change(|v| {
            v.global.remove_data_directory_on_diverged_timelines = true;
            v.server.pg_rewind_works = works;
        })
    };
    assert_eq!(logs(unknown(None), diverged(), "checking whether pg_rewind can be executed").job(), None);
    does(unknown(Some(false)), diverged(), "reinitializing due to diverged timelines", Some(JobKind::Reinitialize));
    // in a standby cluster a divergence from the remote server never discards data
    let elsewhere = behind().change(|v| {
        v.global.remove_data_directory_on_diverged_timelines = true;
        v.global.standby_cluster = Some(crate::config::StandbyCluster::default());
    });
    assert_eq!(run(&elsewhere, &diverged()).job().map(crate::ha::Job::kind), None);
    // a cascading member compares itself with the leader, not with its upstream
    let cascading = rewinding().member("c", 1000).tagged(serde_json::json!({"replicatefrom": "c"}));
    let trace = does(cascading, diverged(), "running pg_rewind from b", Some(JobKind::Rewind));
    let asks = |c: &crate::ha::Command| matches!(c, crate::ha::Command::QueryLeader(u) if u.name == "b");
    assert!(trace.asked.iter().any(asks));
    // the leader has not run its checkpoint yet
    let early = rewinding().member_with("b", |m| {
        m.data.role = Some(Role::Primary);
        m.data.timeline = Some(Timeline(2));
        m.data.checkpoint_after_promote = Some(false);
    });
    assert!(logs(early, diverged(), "running pg_rewind from b").logged("Waiting for checkpoint on b before rewind"));
    // the leader is not a primary yet
    let standby = rewinding().member_with("b", |m| m.data.role = Some(Role::Replica));
    assert_eq!(logs(standby, diverged(), REPLICA).finish.memory.rewind.state, RewindState::Check);
    // the queries failed
    for world in [world(), straight().change(|w| w.own_timeline = None)] {
        assert_eq!(logs(rewinding(), world, REPLICA).finish.memory.rewind.state, RewindState::Check);
    }
    let recovering = diverged().change(|w| {
        w.leader_point =
            Some(Outcome::LeaderPoint { read_write: false, timeline: Timeline(2), lsn: Lsn(1), history: vec![] });
    });
    assert_eq!(logs(rewinding(), recovering, REPLICA).finish.memory.rewind.state, RewindState::Check);
    // not in pause
    logs(rewinding().paused(), diverged(), &format!("PAUSE: {REPLICA}"));
}

#[test]
fn timelines_of_the_same_number_that_began_elsewhere_are_twins() {
    let twin = |switch_point: u64| {
        world().change(|w| {
            w.own_timeline = Some(2);
            let history = vec![(Timeline(1), Lsn(500))];
            w.leader_point =
                Some(Outcome::LeaderPoint { read_write: true, timeline: Timeline(2), lsn: Lsn(3000), history });
            let own = view().history(&[(1, switch_point)]).cluster.ok().and_then(|c| c.history.clone());
            w.history = own.as_deref().cloned();
        })
    };
    let armed = || {
        view().leader("b").member_with("b", |m| m.data.role = Some(Role::Primary)).change(|v| {
            v.global.use_pg_rewind = true;
            v.memory.rewind.state = RewindState::Check;
        })
    };
    let trace = logs(armed(), twin(500), REPLICA);
    assert_eq!(trace.finish.memory.rewind.state, RewindState::NotNeed);
    assert!(trace.asked.contains(&crate::ha::Command::ReadHistory(Timeline(2))));
    // pg_rewind changes nothing between timelines with the same number, so it is not run
    let trace = logs(armed(), twin(400), REPLICA);
    assert_eq!(trace.finish.memory.rewind.state, RewindState::Twin);
    assert!(trace.logged("Timeline 2 of the leader started at another point in WAL than the local one"));
    let allowed = armed().change(|v| v.global.remove_data_directory_on_diverged_timelines = true);
    does(allowed, twin(400), "reinitializing due to diverged timelines", Some(JobKind::Reinitialize));
    // if the leader is on a later timeline by now, pg_rewind compares the histories
    let gone_on = |switch_point: u64| {
        twin(switch_point).change(|w| {
            let history = vec![(Timeline(1), Lsn(500)), (Timeline(2), Lsn(2000))];
            w.leader_point =
                Some(Outcome::LeaderPoint { read_write: true, timeline: Timeline(3), lsn: Lsn(3000), history });
        })
    };
    let trace = does(armed(), gone_on(400), "running pg_rewind from b", Some(JobKind::Rewind));
    assert!(trace.logged("Timeline 2 in the leader's history started at another point in WAL than the local one"));
    assert_eq!(logs(armed(), gone_on(500), REPLICA).finish.memory.rewind.state, RewindState::NotNeed);
    // a missing history proves nothing, and none is read without a pending check
    let unknown = logs(armed(), twin(400).change(|w| w.history = None), REPLICA);
    assert_eq!(unknown.finish.memory.rewind.state, RewindState::NotNeed);
    let unarmed = logs(armed().change(|v| v.memory.rewind.state = RewindState::NotNeed), twin(400), REPLICA);
    assert!(!unarmed.asked.iter().any(|c| matches!(c, crate::ha::Command::ReadHistory(_))));
}
