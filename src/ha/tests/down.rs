//! The server is down or starting.

use crate::cluster::ControlState as S;
use crate::cluster::*;
use crate::ha::memory::RewindState;
use crate::ha::testing::*;
use crate::ha::{Command, Decision, Job, JobKind, JobResult, Outcome, View};
use crate::types::{Lsn, Mono, Timeline};

const SECONDARY: &str = "starting as a secondary";
const IN_PLACE: &str = "starting primary after failure";
const READ_ONLY: &str = "starting as readonly because i had the session lock";
const SINGLE_USER: &str = "doing crash recovery in a single user mode";

fn crashed(state: S) -> View {
    view().primary().member("b", 1000).leader("a").down(state)
}

fn standby_down(state: S) -> View {
    view().leader("b").down(state)
}

#[test]
fn a_crashed_primary_is_started_in_place_under_the_lock() {
    for state in [S::InProduction, S::InCrashRecovery, S::ShuttingDown, S::ShutDown] {
        let trace = does(crashed(state), world(), IN_PLACE, Some(JobKind::StartPrimary));
        assert_eq!(trace.job(), Some(&Job::StartPrimary { timeout: secs(300) }));
        assert!(trace.finish.memory.start.recovering);
        assert!(trace.logged("pg_controldata:"));
    }
    // only if it certainly was a primary just before
    does(crashed(S::ShutDown).change(|v| v.server.role = Role::Demoted), world(), READ_ONLY, Some(JobKind::Follow));
    does(
        crashed(S::ShutDown).change(|v| v.server.facts.recovery_files = true),
        world(),
        READ_ONLY,
        Some(JobKind::Follow),
    );
    does(crashed(S::ShutDown).change(|v| v.server.state = PgState::Stopped), world(), READ_ONLY, Some(JobKind::Follow));
    let trace = does(crashed(S::ShutDownInRecovery), world(), READ_ONLY, Some(JobKind::Follow));
    assert!(matches!(trace.job(), Some(Job::Follow { upstream: None, .. })));
}

#[test]
fn the_only_member_continues_as_the_primary_after_its_container_ended_in_a_pause() {
    let stopped = || {
        let view = view().primary().down(S::ShutDown).change(|v| v.me.ends_container = true);
        let checkpoint = view.server.facts.control.as_ref().unwrap().checkpoint_lsn;
        view.cluster_with(|cluster| cluster.status.optime = Some(checkpoint))
    };
    let paused = run(&stopped().paused(), &world());
    assert_eq!(paused.job(), None);
    let resumed = || stopped().change(|v| v.memory = paused.finish.memory.clone());
    does(resumed(), world(), IN_PLACE, Some(JobKind::StartPrimary));
    for view in [
        stopped(),
        resumed().member("b", 1000),
        resumed().cluster_with(|cluster| cluster.sync.sync_standby = vec!["b".into()]),
        resumed().cluster_with(|cluster| cluster.status.optime = Some(Lsn(1 << 40))),
        super::histories::reserved(resumed(), 2, Some("b")),
        resumed().tagged(serde_json::json!({"nofailover": true})),
        resumed().change(|v| v.server.facts.recovery_files = true),
        resumed().change(|v| v.me.ends_container = false),
    ] {
        does(view, world(), SECONDARY, Some(JobKind::Follow));
    }
}

#[test]
fn a_primary_that_holds_the_lock_after_a_successor_is_started_as_a_standby() {
    use super::histories::{published, reserved};
    does(published(crashed(S::ShutDown), 900), world(), READ_ONLY, Some(JobKind::Follow));
    does(reserved(crashed(S::ShutDown), 2, Some("b")), world(), READ_ONLY, Some(JobKind::Follow));
    // its own promotion, before the first checkpoint
    let promoted = || crashed(S::InProduction).change(|v| v.server.facts.newest_timeline = Some(Timeline(2)));
    does(reserved(promoted(), 2, Some("a")), world(), IN_PLACE, Some(JobKind::StartPrimary));
    does(published(promoted(), 900), world(), IN_PLACE, Some(JobKind::StartPrimary));
}

#[test]
fn fail_over_first_on_request() {
    let view = || crashed(S::InProduction).change(|v| v.global.primary_start_timeout = secs(0));
    let fail_over = "stopped PostgreSQL to fail over after a crash";
    let trace = logs(view(), world().peer(peer("b", 1000)), fail_over);
    assert_eq!(trace.release(), Some(None));
    assert_eq!(trace.finish.wake_in, Some(secs(2)));
    // no other member can take over: it is recovered here
    does(view(), world(), READ_ONLY, Some(JobKind::Follow));
}

#[test]
fn a_long_crash_recovery_is_avoided_only_if_all_synchronous_standbys_are_faster() {
    use crate::config::settings::SynchronousMode;
    // Redo begins at 900.
    let with = |view: View, standbys: &[&str]| {
        let view = view.cluster_with(|cluster| {
            (cluster.status.optime, cluster.sync.leader) = (Some(Lsn(1000)), Some("a".into()));
            cluster.sync.sync_standby = standbys.iter().map(|name| (*name).into()).collect();
        });
        view.change(|v| {
            (v.global.synchronous_mode, v.global.maximum_wal_on_crash_recovery) = (SynchronousMode::Quorum, Some(50));
        })
    };
    let fails_over = |view: View, replayed| {
        let world = world().peer(PeerStatus { replayed: Lsn(replayed), ..peer("b", 1000) });
        run(&view, &world).finish.rule == Decision::FailedOverAfterCrash
    };
    let down = || with(crashed(S::InProduction), &["b"]);
    assert!(fails_over(down(), 1000) && !fails_over(down(), 940));
    assert!(!fails_over(with(crashed(S::InProduction).member("c", 1000), &["b", "c"]), 1000));
    assert!(!fails_over(with(crashed(S::InProduction), &[]), 1000));
    assert!(!fails_over(with(crashed(S::ShutDown), &["b"]), 1000));
    assert!(!fails_over(down().paused(), 1000));
    assert!(!fails_over(down().change(|v| v.global.synchronous_mode = SynchronousMode::Off), 1000));
    for limit in [None, Some(100)] {
        assert!(!fails_over(down().change(|v| v.global.maximum_wal_on_crash_recovery = limit), 1000));
    }
    let recovering = |since| with(view().primary().member("b", 1000).leader("a").starting(since), &["b"]);
    assert!(fails_over(recovering(1), 1000) && !fails_over(recovering(60), 1000));
    assert!(!fails_over(recovering(1).change(|v| v.server.readiness = Readiness::NoResponse), 1000), "only busy");
    let recovered = world().peer(peer("b", 1000)).change(|w| w.own_status = view().primary().status);
    assert_eq!(run(&recovering(1), &recovered).job(), None);
}

#[test]
fn without_a_renewed_lock_nothing_starts_as_a_primary() {
    let lost = || {
        world().change(|w| {
            w.renew = Some(Outcome::Conflict);
            w.reload = view().leader("b").cluster.ok();
        })
    };
    let trace = does(crashed(S::ShutDown), lost(), SECONDARY, Some(JobKind::Follow));
    assert!(matches!(trace.job(), Some(Job::Follow { upstream: Some(u), .. }) if u.name == "b"));
    let unreachable = world().change(|w| w.renew = Some(Outcome::Unknown("late".to_owned())));
    logs(crashed(S::InProduction), unreachable, "DCS is not accessible");
    let unlocked = view().primary().down(S::InProduction);
    does(unlocked, world(), SINGLE_USER, Some(JobKind::CrashRecovery));
}

#[test]
fn crash_recovery_is_done_once_and_where_it_is_of_use() {
    for state in [S::InProduction, S::ShuttingDown, S::InCrashRecovery] {
        does(view().down(state), world(), SINGLE_USER, Some(JobKind::CrashRecovery));
        does(standby_down(state), world(), SECONDARY, Some(JobKind::Follow));
        let rewind = standby_down(state).change(|v| v.global.use_pg_rewind = true);
        does(rewind, world(), SINGLE_USER, Some(JobKind::CrashRecovery));
        let again = view().down(state).change(|v| v.memory.start.crash_recovery = Some(v.now));
        does(again, world(), SECONDARY, Some(JobKind::Follow));
        let restored = view().down(state).change(|v| v.server.facts.backup_label = true);
        assert!(does(restored, world(), SECONDARY, Some(JobKind::Follow)).logged("backup_label exists"));
    }
    does(view().down(S::ShutDown), world(), SECONDARY, Some(JobKind::Follow));
}

#[test]
fn an_old_primary_is_rewound_before_it_follows() {
    let old = |state| {
        standby_down(state)
            .member_with("b", |m| m.data.timeline = Some(Timeline(2)))
            .change(|v| v.global.use_pg_rewind = true)
    };
    let leader = |switch: u64| {
        world().change(|w| {
            w.leader_point = Some(Outcome::LeaderPoint {
                read_write: true,
                timeline: Timeline(2),
                lsn: Lsn(5000),
                history: vec![(Timeline(1), Lsn(switch))],
            });
        })
    };
    does(old(S::ShutDown), leader(900), "running pg_rewind from b", Some(JobKind::Rewind));
    // the checkpoint record at 900 ends where the new timeline begins
    let fits = leader(950).change(|w| w.checkpoint_end = Some(950));
    let trace = does(old(S::ShutDown), fits, SECONDARY, Some(JobKind::Follow));
    assert_eq!(trace.finish.memory.rewind.state, RewindState::NotNeed);
    let beyond = leader(950).change(|w| w.checkpoint_end = Some(960));
    does(old(S::ShutDown), beyond, "running pg_rewind from b", Some(JobKind::Rewind));
    does(old(S::ShutDown), leader(950), "running pg_rewind from b", Some(JobKind::Rewind));
    // a standby: its minimum recovery point counts
    does(old(S::ShutDownInRecovery), leader(1000), SECONDARY, Some(JobKind::Follow));
    does(old(S::ShutDownInRecovery), leader(999), "running pg_rewind from b", Some(JobKind::Rewind));
    does(old(S::InArchiveRecovery), leader(999), SINGLE_USER, Some(JobKind::CrashRecovery));
    let tried = old(S::InArchiveRecovery).change(|v| v.memory.start.crash_recovery = Some(v.now));
    does(tried, leader(999), "running pg_rewind from b", Some(JobKind::Rewind));
    // pg_rewind cannot be used
    for change in [
        (|v: &mut View| v.global.use_pg_rewind = false) as fn(&mut View),
        |v| v.server.pg_rewind_works = Some(false),
        |v| v.server.facts.control.as_mut().unwrap().checksums = false,
    ] {
        does(old(S::ShutDown).change(change), leader(900), SECONDARY, Some(JobKind::Follow));
    }
    // after a rewind it is started, without another check
    let rewound = old(S::ShutDownInRecovery).ended(rewind_job(), JobResult::Done);
    does(rewound, leader(1), SECONDARY, Some(JobKind::Follow));
}

fn rewind_job() -> Job {
    let upstream = Upstream {
        name: "b".to_owned(),
        conn: conn("b"),
        slot: None,
        recovery: indexmap::IndexMap::new(),
        is_member: true,
    };
    Job::Rewind { upstream: Box::new(upstream) }
}

#[test]
fn a_failed_rewind_follows_the_settings() {
    let failed =
        |result| standby_down(S::ShutDown).change(|v| v.global.use_pg_rewind = true).ended(rewind_job(), result);
    let hard = || failed(JobResult::Failed("x".to_owned()));
    does(hard(), world(), SECONDARY, Some(JobKind::Follow));
    assert_eq!(run(&hard(), &world()).finish.memory.rewind.state, RewindState::Failed);
    for set in [(|v: &mut View| v.global.remove_data_directory_on_rewind_failure = true) as fn(&mut View), |v| {
        v.global.remove_data_directory_on_diverged_timelines = true
    }] {
        let trace =
            does(hard().change(set), world(), "removing data directory after failed rewind", Some(JobKind::RemoveData));
        assert_eq!(trace.finish.memory.rewind.state, RewindState::Initial);
    }
    // nothing is removed in pause, nor afterwards for a reason from before it
    let paused = hard().change(|v| {
        v.global.remove_data_directory_on_rewind_failure = true;
        v.global.pause = true;
    });
    let trace = run(&paused, &world());
    assert_ne!(trace.job().map(Job::kind), Some(JobKind::RemoveData));
    let mut resumed = standby_down(S::ShutDown);
    resumed = resumed.change(|v| {
        v.memory.pause.was_paused = true;
        v.memory.repair.remove_data = true;
    });
    assert_ne!(run(&resumed, &world()).job().map(Job::kind), Some(JobKind::RemoveData));
    // the leader was unreachable: retry after a delay
    let again = failed(JobResult::TryAgain("gone".to_owned())).change(|v| v.memory.rewind.state = RewindState::Need);
    let trace = logs(again, world(), "running pg_rewind from b");
    let shown = crate::ha::explanation::Past::new(view().wall, &trace.finish.rule, trace.sentence().to_owned());
    assert_eq!(shown.sentence, "waiting to run pg_rewind from b");
    assert_eq!(trace.finish.wake_in, Some(secs(1)));
    // also when pg_rewind has been switched off since: it never ran
    let switched_off = failed(JobResult::TryAgain("gone".to_owned())).change(|v| {
        v.global.use_pg_rewind = false;
        v.global.remove_data_directory_on_rewind_failure = true;
    });
    assert_ne!(run(&switched_off, &world()).job().map(Job::kind), Some(JobKind::RemoveData));
    // the data directory of a running server is not removed later
    let runs = view().leader("b").change(|v| v.memory.repair.remove_data = true);
    assert!(!run(&runs, &world()).finish.memory.repair.remove_data);
    // an unreadable control file does not prove damage
    let unread = failed(JobResult::TryAgain("gone".to_owned())).change(|v| {
        v.global.remove_data_directory_on_rewind_failure = true;
        v.server.facts.control = None;
    });
    assert_ne!(run(&unread, &world()).job().map(Job::kind), Some(JobKind::RemoveData));
    // unless the attempt damaged the control file
    let spoiled = failed(JobResult::TryAgain("gone".to_owned()))
        .change(|v| v.server.facts.control.as_mut().unwrap().checksums = false);
    assert_eq!(run(&spoiled, &world()).finish.memory.rewind.state, RewindState::Failed);
}

#[test]
fn a_failed_rewind_is_repeated_if_the_server_does_not_start() {
    let history = vec![(Timeline(1), Lsn(1))];
    let point = Outcome::LeaderPoint { read_write: true, timeline: Timeline(2), lsn: Lsn(9000), history };
    let world = world().change(|w| w.leader_point = Some(point));
    let mut memory = view().memory;
    for _ in 0..2 {
        let down = |memory| standby_down(S::ShutDown).change(|v| (v.global.use_pg_rewind, v.memory) = (true, memory));
        let started = run(&down(memory).ended(rewind_job(), JobResult::Failed("x".to_owned())), &world);
        let start = started.job().filter(|job| job.kind() == JobKind::Follow).unwrap().clone();
        let failed = run(&down(started.finish.memory).ended(start, JobResult::Failed("x".to_owned())), &world);
        let early = run(&down(failed.finish.memory), &world);
        assert_eq!(early.job(), None);
        let later = down(early.finish.memory).change(|v| v.memory.start.not_before = Some(v.now));
        let retried = run(&later, &world);
        assert_eq!(retried.job().map(Job::kind), Some(JobKind::Rewind));
        memory = retried.finish.memory;
    }
}

#[test]
fn a_rewind_that_leaves_a_standby_on_a_newer_timeline_has_failed() {
    let unchanged = || {
        standby_down(S::ShutDownInRecovery)
            .member_with("b", |m| m.data.timeline = Some(Timeline(2)))
            .change(|v| {
                v.global.use_pg_rewind = true;
                let control = v.server.facts.control.as_mut().unwrap();
                (control.timeline, control.min_recovery_timeline) = (Timeline(2), Timeline(3));
            })
            .ended(rewind_job(), JobResult::Done)
    };
    let trace = does(unchanged(), world(), SECONDARY, Some(JobKind::Follow));
    assert_eq!(trace.finish.memory.rewind.state, RewindState::Failed);
    assert!(trace.logged("It must be reinitialized"));
    let removable = || unchanged().change(|v| v.global.remove_data_directory_on_diverged_timelines = true);
    does(removable(), world(), "removing data directory after failed rewind", Some(JobKind::RemoveData));
    for (case, view) in [
        ("pg_rewind has changed the data", removable().change(|v| v.server.facts.backup_label = true)),
        ("the leader is on a later timeline", removable().member_with("b", |m| m.data.timeline = Some(Timeline(4)))),
        ("the leader has yet to promote", removable().member_with("b", |m| m.data.role = Some(Role::Replica))),
        (
            "the standby is on the leader's timeline",
            removable().change(|v| v.server.facts.control.as_mut().unwrap().min_recovery_timeline = Timeline(2)),
        ),
    ] {
        assert_eq!(run(&view, &world()).finish.memory.rewind.state, RewindState::Success, "{case}");
    }
}

#[test]
fn a_restart_is_refused_in_the_cycle_that_releases_the_lock() {
    let (filter, body) = Default::default();
    let restart = crate::ha::Request::Restart { schedule: None, schedule_text: None, filter, timeout: None, body };
    let failed =
        crashed(S::InProduction).ended(Job::StartPrimary { timeout: secs(300) }, JobResult::Failed("x".into()));
    let trace = run(&failed.change(|v| v.memory.start.recovering = true).request(restart), &world());
    assert!(trace.release().is_some() && trace.job().is_none(), "{trace:?}");
    assert_eq!(trace.response().unwrap().1, "postgres is not running, and waits to follow the leader");
}

#[test]
fn a_failed_start_is_detected() {
    let follow = || Job::Follow { upstream: None, role: Role::Replica, timeout: None };
    let failed = || JobResult::Failed("x".to_owned());
    let recovering = |v: &mut View| v.memory.start.recovering = true;
    let trace = logs(
        standby_down(S::ShutDown).ended(follow(), failed()).change(recovering),
        world(),
        "failed to start postgres",
    );
    assert_eq!(trace.finish.memory.start.not_before, Some(view().now + secs(1)));
    let trace = logs(
        crashed(S::InProduction).ended(Job::StartPrimary { timeout: secs(300) }, failed()).change(recovering),
        world(),
        "removed leader key after trying and failing to start postgres",
    );
    assert_eq!(trace.release(), Some(None));
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnRoleChange, Role::Demoted)]);
    // the next attempt waits, longer each time
    let trace = logs(
        standby_down(S::ShutDown).change(|v| v.memory.start.not_before = Some(v.now + secs(3))),
        world(),
        "failed to start postgres",
    );
    assert_eq!(trace.finish.wake_in, Some(secs(3)));
    let often = standby_down(S::ShutDown).ended(follow(), failed()).change(|v| v.memory.start.failures = 9);
    assert_eq!(run(&often, &world()).finish.memory.start.not_before, Some(view().now + secs(10)));
    // a successful start
    let trace =
        run(&view().leader("b").change(recovering).change(|v| v.memory.start.crash_recovery = Some(v.now)), &world());
    assert!(!trace.finish.memory.start.recovering && trace.finish.memory.start.crash_recovery.is_none());
    let success = view().leader("b").change(recovering).change(|v| v.memory.rewind.state = RewindState::Success);
    assert_eq!(run(&success, &world()).finish.memory.rewind.state, RewindState::Initial);
}

#[test]
fn pause_leaves_a_stopped_server_alone() {
    logs(standby_down(S::ShutDown).paused(), world(), "PAUSE: postgres is not running");
    let trace =
        logs(crashed(S::InProduction).paused(), world(), "PAUSE: removed leader lock because postgres is not running");
    assert_eq!(trace.release(), Some(None));
    let armed = |state| {
        standby_down(S::ShutDown).paused().change(move |v| {
            v.global.use_pg_rewind = true;
            v.memory.rewind.state = state;
        })
    };
    logs(armed(RewindState::Need), world(), "PAUSE: postgres is not running");
    // left by a switchover within this pause
    let ours = |state| armed(state).change(|v| v.memory.pause.has_switched_over = true);
    does(ours(RewindState::Need), world(), "PAUSE: running pg_rewind from b", Some(JobKind::Rewind));
    does(ours(RewindState::Success), world(), "PAUSE: starting as a secondary", Some(JobKind::Follow));
    logs(ours(RewindState::Failed), world(), "PAUSE: postgres is not running");
}

#[test]
fn a_start_under_the_lock_has_a_timeout() {
    let starting = |since| view().primary().member("b", 1000).leader("a").starting(since);
    let trace = logs(starting(100), world(), "PostgreSQL is still starting up, 200 seconds until timeout");
    assert!(trace.asked.contains(&Command::RenewLeader));
    logs(
        starting(300),
        world(),
        "primary start has timed out, but continuing to wait because failover is not possible",
    );
    let trace = does(
        starting(300),
        world().peer(peer("b", 1000)),
        "stopped PostgreSQL because of startup timeout",
        Some(JobKind::Stop),
    );
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    does(
        starting(1),
        world().change(|w| w.renew = Some(Outcome::Conflict)),
        "stopped PostgreSQL while starting up because leader key was lost",
        Some(JobKind::Stop),
    );
    let short = starting(100).change(|v| v.memory.start.timeout = Some(secs(60)));
    does(short, world().peer(peer("b", 1000)), "stopped PostgreSQL because of startup timeout", Some(JobKind::Stop));
    does(
        starting(1).failover(Some("a"), None),
        world().peer(peer("b", 1000)),
        "switchover: demoting myself",
        Some(JobKind::Stop),
    );
    // a standby continues normally
    let trace =
        logs(view().leader("b").starting(999), world(), "no action. I am (a), a secondary, and following a leader (b)");
    assert!(trace.logged("Still starting up as a standby."));
}

#[test]
fn a_primary_on_a_full_disk_fails_over_to_a_member_with_free_space() {
    let full = |seconds: u64| {
        view().primary().leader("a").member("b", 900).change(|v| {
            v.server.facts.disk_full = true;
            v.memory.health.disk_full_since = Some(v.now - secs(seconds));
        })
    };
    let other = |disk_full: bool| world().peer(PeerStatus { disk_full, ..peer("b", 900) });
    assert_eq!(full(0).global.retry_timeout, secs(10));
    let stays = |view: View, world: World| {
        let trace = run(&view, &world);
        assert_eq!((&trace.finish.rule, trace.job()), (&Decision::Leader, None));
        trace
    };
    let first = stays(full(0).change(|v| v.memory.health.disk_full_since = None), other(false));
    assert_eq!((first.finish.memory.health.disk_full_since, first.finish.wake_in), (Some(full(0).now), Some(secs(10))));
    stays(full(9), other(false));
    let trace = run(&full(10), &other(false));
    assert_eq!(trace.sentence(), "demoting self because the disk is full");
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Fast, .. })), "{:?}", trace.job());
    assert_eq!(trace.finish.memory.health.disk_full_since, None);
    // No other member has free space.
    assert!(stays(full(60), other(true)).logged("Member b is out of disk space"));
    stays(full(60), world());
    let alone = view().primary().leader("a").change(|v| v.server.facts.disk_full = true);
    stays(alone.change(|v| v.memory.health.disk_full_since = Some(Mono::default())), world());
    // A peak that has passed, and a pause.
    let over = stays(full(9).change(|v| v.server.facts.disk_full = false), other(false));
    assert_eq!(over.finish.memory.health.disk_full_since, None);
    assert_eq!(run(&full(60).paused(), &other(false)).job(), None);
}

#[test]
fn a_primary_that_is_unresponsive_for_a_ttl_fails_over() {
    let mute = |seconds: u64| {
        view().primary().leader("a").member("b", 900).change(|v| {
            v.status = None;
            v.server.readiness = Readiness::NoResponse;
            v.memory.health.last_sign = Some(v.now - secs(seconds));
        })
    };
    let others = || world().peer(peer("b", 900));
    assert_eq!(mute(0).global.ttl, secs(30));
    let waits = |view: View, world: World| {
        let trace = run(&view, &world);
        assert_eq!((&trace.finish.rule, trace.job()), (&Decision::ServerSilent, None));
        trace.finish.memory.health.last_sign
    };
    let now = mute(0).now;
    assert_eq!(waits(mute(29), others()), Some(now - secs(29)));
    let trace = run(&mute(30), &others());
    assert_eq!(trace.sentence(), "demoting self because PostgreSQL has not answered for longer than ttl");
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    assert_eq!(trace.release(), None, "not before it is stopped");
    // No other member can take over.
    waits(mute(300), world());
    // The port responds, although the status query fails.
    for readiness in [Readiness::Accepting, Readiness::Rejecting] {
        assert_eq!(waits(mute(300).change(|v| v.server.readiness = readiness), others()), Some(now));
    }
    // The last probe is older than the failure, or there was none.
    let stale = |readiness| {
        mute(300).change(|v| (v.server.readiness, v.server.probed_at) = (readiness, Some(v.now - secs(400))))
    };
    for readiness in [Readiness::Accepting, Readiness::Unknown] {
        assert_eq!(waits(stale(readiness), others()), Some(now - secs(300)));
    }
    let paused = run(&mute(300).paused(), &others());
    assert_eq!((paused.job(), paused.finish.memory.health.last_sign), (None, Some(now)));
    // A response restarts the timer, and so does a new agent process.
    let answered = mute(300).change(|v| v.status = view().primary().status);
    assert_eq!(run(&answered, &others()).finish.memory.health.last_sign, Some(now));
    assert_eq!(waits(mute(0).change(|v| v.memory.health.last_sign = None), others()), Some(now));
}
