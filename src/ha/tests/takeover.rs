//! What the standby that holds the lock does before its promotion: votes, catching up, `pre_promote`, the archive.

use super::histories::{NOT_FIRST, PROMOTED, WON, cluster, on, promoted_to, reserved, synchronous, written};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::{On, Quorum};
use crate::ha::testing::*;
use crate::ha::{Command, Decision, Job, JobEnd, JobId, JobKind, JobResult, View};
use crate::types::{Lsn, Timeline};

/// The next cycle of the member that has taken the lock, so many seconds later.
fn later(view: View, trace: &Trace, seconds: u64) -> View {
    let memory = trace.finish.memory.clone();
    view.change(|v| (v.memory, v.now) = (memory, v.now + secs(seconds))).leader("a")
}

fn source(trace: &Trace) -> Option<(&str, Option<&str>)> {
    trace.asked.iter().find_map(|command| match command {
        Command::CheckRecovery { upstream: Some(to) } => Some((to.name.as_str(), to.slot.as_deref())),
        _ => None,
    })
}

fn voter(ballot: Option<u64>, lsn: u64) -> World {
    world().peer(PeerStatus { ballot, ..peer("c", lsn) })
}

#[test]
fn a_vote_counts_when_the_voter_has_detached_for_this_takeover() {
    let view = || synchronous(Quorum, 1000, 1000);
    let asked = run(&view(), &voter(Some(0), 1000));
    assert_eq!((&asked.finish.rule, asked.job(), written(&asked)), (&Decision::AwaitingVotes, None, None));
    let ballot = asked.member_key().unwrap().ballot.unwrap();
    assert!(asked.asked.iter().any(|it| matches!(it, Command::TouchMember(key) if key.ballot == Some(ballot))));
    let Some(Command::SetSyncNames(prepared)) = asked.finish.commands.first() else {
        panic!("the standby list is set while the voters detach: {:?}", asked.finish.commands);
    };
    let strict = view().change(|v| (v.global.synchronous_mode_strict, v.global.strict_placeholder) = (true, true));
    let keeps_placeholder = run(&strict, &voter(Some(0), 1000));
    assert_eq!(keeps_placeholder.finish.rule, Decision::AwaitingVotes);
    assert!(!keeps_placeholder.all().any(|it| matches!(it, Command::SetSyncNames(_))));
    let promoted = run(&later(view(), &asked, 1), &voter(Some(ballot), 1000));
    assert!(promoted.asked.contains(&Command::SetSyncNames(prepared.clone())));
    let next = |cast, lsn, seconds| run(&later(view(), &asked, seconds), &voter(Some(cast), lsn));
    assert_eq!(next(ballot - 1, 1000, 1).finish.rule, Decision::AwaitingVotes, "an earlier takeover");
    assert_eq!(promoted_to(&next(ballot, 1000, 1)), Some(2));
    assert_eq!(next(ballot, 1100, 1).finish.rule, Decision::CatchingUp("c".to_owned()), "it confirmed more meanwhile");
    let late = next(0, 1000, 30);
    assert!(late.job().is_some() && late.logged("has not detached"));
    // Patroni cannot detach.
    does(view(), voter(None, 1000), WON, Some(JobKind::Promote));
}

#[test]
fn no_standby_changes_its_upstream_while_the_lock_is_free() {
    let changes = voter(None, 2000).change(|w| w.recovery = Some((true, false)));
    for view in [cluster(), synchronous(Quorum, 1000, 1000)] {
        let trace = logs(view, changes.clone(), NOT_FIRST);
        assert!(!trace.all().any(|c| matches!(c, Command::ReloadRecovery { .. } | Command::Detach)));
    }
}

#[test]
fn a_synchronous_standby_catches_up_under_the_lock() {
    for (confirmed, is_promoted_without) in [(1000, true), (1500, false)] {
        let view = || synchronous(On, confirmed, confirmed);
        let first = run(&view(), &voter(None, 2000));
        assert!(first.asked.contains(&Command::AcquireLeader));
        assert_eq!((source(&first), first.job()), (Some(("c", None)), None));
        let next = |lsn, seconds| run(&later(view().replica(lsn), &first, seconds), &voter(None, 2000));
        assert_eq!(next(1200, 3).finish.rule, Decision::CatchingUp("c".to_owned()));
        assert_eq!(promoted_to(&next(2000, 3)), Some(2));
        let stalled = next(1000, 3);
        assert_eq!((stalled.job().is_some(), stalled.release().is_none()), (is_promoted_without, is_promoted_without));
    }
}

#[test]
fn an_asynchronous_standby_catches_up_if_the_member_that_is_ahead_does_not_take_the_lock() {
    let waited = |seconds| cluster().change(|v| v.memory.race.since = Some(v.now - secs(seconds)));
    logs(waited(9), voter(None, 2000), NOT_FIRST);
    assert_eq!(source(&run(&waited(10), &voter(None, 2000))), Some(("c", None)));
}

#[test]
fn a_lock_from_a_restored_dcs_is_released_to_a_primary_or_to_more_wal() {
    let primary = PeerStatus { in_recovery: Some(false), position: Lsn(0), ..peer("c", 900) };
    let incomplete = PeerStatus { received: Some(Lsn(8192)), ..peer("c", 1000) };
    let of_patroni = PeerStatus { position: Lsn(8192), ..peer("c", 1000) };
    let foreign = PeerStatus { system_id: Some(crate::types::SystemId(1)), ..peer("c", 5000) };
    for (other, is_released) in [
        (foreign, false),
        (primary, true),
        (peer("c", 1001), true),
        (peer("c", 1000), false),
        (incomplete, false),
        (of_patroni, false),
    ] {
        let trace = run(&cluster().leader("a"), &world().peer(other.clone()));
        let expected = if is_released { NOT_FIRST } else { PROMOTED };
        assert_eq!((trace.sentence(), trace.release().is_some()), (expected, is_released), "{other:?}");
    }
}

#[test]
fn a_primary_that_a_restored_dcs_has_demoted_is_waited_for_until_it_has_replayed_its_wal() {
    for (replays_own_wal, expected) in [(true, NOT_FIRST), (false, WON)] {
        let timeline = Some(Timeline(2));
        let demoted = PeerStatus { timeline, newest_timeline: timeline, replays_own_wal, ..peer("c", 900) };
        let view = on(cluster().cluster_with(|c| c.status.optime = Some(Lsn(500))), 2, 7);
        assert_eq!(run(&view, &world().peer(demoted)).sentence(), expected);
    }
}

#[test]
fn a_later_timeline_that_no_leader_reserved_must_have_the_confirmed_commits() {
    for (fork, expected) in [(499, NOT_FIRST), (500, WON)] {
        let drill = on(synchronous(On, 500, 500), 2, 7);
        let view = drill.change(|v| v.status.as_mut().unwrap().switch_points = vec![(Timeline(1), Lsn(fork))]);
        assert_eq!(run(&view, &world()).sentence(), expected);
    }
}

#[test]
fn the_number_is_reserved_after_pre_promote_and_above_those_in_the_archive() {
    let view = || cluster().change(|v| (v.me.has_pre_promote, v.me.has_restore_command) = (true, true));
    let first = does(view(), world(), WON, Some(JobKind::PreparePromotion));
    let job = Job::PreparePromotion { timeline: Some(Timeline(2)), timeout: Some(secs(10)) };
    assert_eq!((first.job(), written(&first)), (Some(&job), None));
    let next = |result| {
        let end = |v: &View| JobEnd { id: JobId(41), job: job.clone(), result, at: v.now };
        let view = later(view(), &first, 1);
        let end = end(&view);
        run(&view.change(|v| v.server.ended = vec![end]), &world())
    };
    let plain = next(JobResult::Prepared { archived: Timeline(0) });
    assert_eq!((promoted_to(&plain), plain.logged("skips from")), (Some(2), false));
    let skips = next(JobResult::Prepared { archived: Timeline(3) });
    assert_eq!((promoted_to(&skips), skips.logged("skips from timeline 1 to 4")), (Some(4), true));
    let vetoed = next(JobResult::PrePromoteFailed);
    assert_eq!((written(&vetoed), vetoed.release()), (None, Some(None)));
}

fn access(trace: &Trace) -> Option<ArchiveAccess> {
    trace.asked.iter().find_map(|c| if let Command::LimitArchive(access) = c { Some(*access) } else { None })
}

#[test]
fn the_archive_is_limited_to_the_cluster_s_timeline_and_skipped_while_it_delivers_nothing() {
    let view = |replayed| {
        cluster().leader("b").replica(replayed).cluster_with(|c| c.status.optime = Some(Lsn(1000))).change(|v| {
            (v.me.has_restore_command, v.server.facts.fetch_pid) = (true, Some(7));
            v.status.as_mut().unwrap().receiver = None;
        })
    };
    let next = |trace: &Trace, replayed, seconds| {
        let memory = trace.finish.memory.clone();
        run(&view(replayed).change(|v| (v.memory, v.now) = (memory, v.now + secs(seconds))), &world())
    };
    let limited = Some(ArchiveAccess::UpTo(Timeline(1)));
    let first = run(&view(900), &world());
    assert_eq!((access(&first), access(&next(&first, 900, 9)), access(&next(&first, 901, 10))), (limited, None, None));
    let closed = next(&first, 900, 10);
    assert_eq!((access(&closed), access(&next(&closed, 900, 20))), (Some(ArchiveAccess::Closed), limited));
    let starting =
        |memory, seconds| view(900).starting(0).change(|v| (v.memory, v.now) = (memory, v.now + secs(seconds)));
    let started = run(&starting(view(900).memory, 0), &world());
    assert_eq!(access(&run(&starting(started.finish.memory, 10), &world())), Some(ArchiveAccess::Closed));
    let catching_up = |memory, seconds| {
        let holder = cluster()
            .leader("a")
            .replica(900)
            .change(|v| (v.me.has_restore_command, v.server.facts.fetch_pid) = (true, Some(7)));
        run(&holder.change(|v| (v.memory, v.now) = (memory, v.now + secs(seconds))), &world())
    };
    let streaming = catching_up(view(900).memory, 0);
    assert_eq!(access(&catching_up(streaming.finish.memory, 10)), Some(ArchiveAccess::Closed));
    assert_eq!(access(&run(&view(900).standby_cluster(), &world())), Some(ArchiveAccess::Open));
}

#[test]
fn a_pending_recovery_target_keeps_the_server_stopped_until_there_is_a_primary() {
    let elected = cluster().leader("b").member_with("b", |b| b.data.role = Some(Role::Replica));
    for (view, starts) in
        [(cluster(), false), (cluster().leader("a"), false), (elected, false), (cluster().leader("b"), true)]
    {
        let target = Some("recovery_target_name = 'good'".to_owned());
        let view = view.down(ControlState::InProduction).change(|v| v.server.facts.recovery_target = target);
        let trace = run(&view, &world());
        assert!(trace.job().is_some() == starts && trace.logged("recovery_target_name = 'good'"), "{trace:?}");
    }
}

#[test]
fn a_recovery_target_applies_to_a_starting_backup_but_not_to_a_silent_primary() {
    for (leader, state, readiness, is_pending) in
        [("b", PgState::Starting, Readiness::Rejecting, true), ("a", PgState::Running, Readiness::NoResponse, false)]
    {
        let running = cluster().server.facts.postmaster;
        let view = cluster().leader(leader).down(ControlState::InProduction).change(|v| {
            (v.server.state, v.server.readiness, v.server.facts.postmaster) = (state, readiness, running);
            v.server.facts.recovery_target = Some("recovery_target_name = 'good'".to_owned());
        });
        let trace = run(&view, &world());
        assert_eq!(matches!(trace.finish.rule, Decision::RecoveryTargetPending(_)), is_pending, "{trace:?}");
    }
}

#[test]
fn a_manual_failover_to_another_member_gives_no_right() {
    let view = synchronous(Quorum, 1000, 1000).failover(None, Some("b"));
    assert_eq!(run(&view, &voter(Some(0), 1000)).finish.rule, Decision::AwaitingVotes);
    let waited = view.change(|v| v.memory.race.since = Some(v.now - secs(10)));
    assert_eq!(run(&waited, &voter(None, 2000)).finish.rule, Decision::CatchingUp("c".to_owned()));
}

/// The agent of `b`, whose server is down.
fn stopped(shutdown_checkpoint: Option<u64>) -> World {
    let (shutdown_checkpoint, newest_timeline) = (shutdown_checkpoint.map(Lsn), Some(Timeline(1)));
    world().peer(PeerStatus { answered: true, shutdown_checkpoint, newest_timeline, ..PeerStatus::unreachable("b") })
}

#[test]
fn the_shutdown_checkpoint_of_a_switchover_replaces_the_votes() {
    let view = || synchronous(Quorum, 900, 900).failover(Some("b"), Some("a"));
    for (case, view, checkpoint, is_promoted) in [
        ("it has the record", view(), Some(1000), true),
        ("it lacks the record", view(), Some(1001), false),
        ("the position is withdrawn", view(), None, false),
        ("no request", synchronous(Quorum, 900, 900), Some(1000), false),
        ("another leader", view().cluster_with(|c| c.sync.leader = Some("d".to_owned())), Some(1000), false),
        ("a later timeline", reserved(view(), 2, Some("c")), Some(1000), false),
    ] {
        assert_eq!(run(&view, &stopped(checkpoint)).job().is_some(), is_promoted, "{case}");
    }
}

#[test]
fn a_candidate_that_has_missed_the_last_wal_waits_for_the_former_leader() {
    let view = || cluster().failover(Some("b"), Some("a")).cluster_with(|c| c.status.optime = Some(Lsn(1100)));
    let first = run(&view(), &stopped(Some(1100)));
    assert!(first.asked.contains(&Command::AcquireLeader) && first.job().is_none());
    let next = |world: World, seconds| run(&later(view(), &first, seconds), &world);
    assert_eq!(next(world().peer(peer("b", 1200)), 3).finish.rule, Decision::CatchingUp("b".to_owned()));
    assert_eq!(promoted_to(&next(stopped(None), 30)), Some(2));
    let former = world().peer(peer("b", 1200));
    let stalled = run(&later(view(), &next(former.clone(), 3), 6), &former);
    assert_eq!((stalled.release(), stalled.job()), (Some(None), None), "it gives way to the member that has the WAL");
}

#[test]
fn a_member_whose_position_is_not_known_yet_delays_the_election_for_one_loop_wait() {
    let busy = PeerStatus::parse("c", br#"{"state":"unknown","role":"replica"}"#, view().wall).unwrap();
    for (seconds, expected) in [(9, NOT_FIRST), (10, WON)] {
        let view = cluster().change(|v| v.memory.race.since = Some(v.now - secs(seconds)));
        assert_eq!(run(&view, &world().peer(busy.clone())).sentence(), expected);
    }
}

#[test]
fn what_a_standby_has_decides_how_long_its_promotion_waits_for_a_fetch() {
    let detached = |view: View| view.change(|v| v.status.as_mut().unwrap().receiver = None);
    let lagging = cluster().cluster_with(|c| c.status.optime = Some(Lsn(9 << 20))).failover(None, Some("a"));
    for (view, timeout) in [
        (cluster().failover(Some("b"), Some("a")), 0),
        (synchronous(On, 1000, 1000), 10),
        (detached(synchronous(On, 1000, 1000)), 10),
        (cluster(), 10),
        (detached(cluster()), 60),
        (lagging, 60),
    ] {
        let view = view.change(|v| v.me.has_restore_command = true);
        let next = |trace: &Trace, seconds, pid, fetched| {
            let view = later(view.clone(), trace, seconds)
                .change(|v| (v.server.facts.fetch_pid, v.server.facts.fetched_bytes) = (pid, fetched));
            run(&view.job(Job::Promote { wait: secs(10), timeline: None }, crate::ha::JobPhase::Promoting), &world())
        };
        let closes = |trace: &Trace| access(trace) == Some(ArchiveAccess::Closed);
        let elected = run(&view, &if timeout == 0 { stopped(Some(1000)) } else { world() });
        let waiting = next(&elected, 0, Some(7), None);
        assert_eq!((closes(&waiting), waiting.logged("Skipping")), (timeout == 0, false));
        if timeout > 0 {
            assert!(!closes(&next(&waiting, timeout - 1, Some(7), None)), "{timeout}");
            let late = next(&waiting, timeout, Some(7), None);
            assert!(closes(&late) && late.logged("Skipping the WAL archive"), "{timeout}");
            assert!(!closes(&next(&waiting, timeout, Some(7), Some(8192))), "the fetch makes progress");
            let has_all_commits = view.global.synchronous_mode == On;
            assert_eq!(closes(&next(&waiting, timeout, Some(8), None)), has_all_commits, "another fetch");
            assert!(!closes(&next(&next(&elected, 0, None, None), timeout, None, None)), "replay is slow");
        }
    }
}

#[test]
fn the_promotion_of_the_previous_agent_waits_a_minute_for_a_fetch() {
    let view = cluster().leader("a").signalled().change(|v| {
        v.me.has_restore_command = true;
        (v.server.facts.fetch_pid, v.status.as_mut().unwrap().receiver) = (Some(7), None);
    });
    let first = run(&view, &world());
    let closes = |seconds| access(&run(&later(view.clone(), &first, seconds), &world())) == Some(ArchiveAccess::Closed);
    assert_eq!((closes(59), closes(60)), (false, true));
}

#[test]
fn a_standby_for_which_commits_wait_skips_an_unreachable_archive_after_a_second() {
    let nosync = synchronous(On, 1000, 1000).tagged(serde_json::json!({"nosync": true}));
    for (view, skips) in [(synchronous(On, 1000, 1000), true), (nosync, false), (cluster(), false)] {
        let view = view.leader("b").change(|v| {
            (v.me.has_restore_command, v.server.facts.fetch_pid) = (true, Some(7));
            (v.status.as_mut().unwrap().receiver, v.memory.archive.streamed_at) = (None, Some(v.now));
        });
        let memory = run(&view, &world()).finish.memory;
        let trace = run(&view.change(|v| (v.memory, v.now) = (memory, v.now + secs(1))), &world());
        assert_eq!(access(&trace) == Some(ArchiveAccess::Closed), skips);
    }
}

#[test]
fn a_holder_that_may_release_the_lock_does_not_write_the_failsafe_map() {
    let trace = run(&cluster().leader("a").change(|v| v.global.failsafe_mode = true), &voter(None, 2000));
    assert!(trace.release().is_some() && !trace.all().any(|c| matches!(c, Command::WriteFailsafe(_))));
}
