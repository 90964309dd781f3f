//! A planned stop of the primary while replication stalls.

use super::demotion::{after, leading, over, running, stopped, switchover};
use crate::cluster::*;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, JobPhase, JobResult, Outcome, View};
use crate::types::{Lsn, Timeline};

fn requested() -> View {
    leading().member("c", 1000).failover(Some("a"), Some("b"))
}

/// The timeouts for the senders of `b` and `c`, if the WAL ends at 1100 and only `b` responds.
fn timeouts(view: View, b: PeerStatus) -> [Option<u64>; 2] {
    let view = view.change(|v| {
        v.server.last_stop = Some((v.server.facts.postmaster.unwrap(), v.now - secs(3)));
        v.server.no_clients = true;
    });
    let trace = run(&view, &world().peer(b).change(|w| w.wal_end = Some(1100)));
    let timeout = |name: &str| {
        trace.all().find_map(|command| match command {
            Command::EndStalledSenders(timeouts) => Some(timeouts.get(name)?.as_secs()),
            _ => None,
        })
    };
    ["b", "c"].map(timeout)
}

#[test]
fn a_stalled_sender_is_ended_only_if_no_commit_can_be_lost() {
    let exits = || leading().member("c", 1000).change(|v| v.stopping = true);
    let stop = |phase| running(exits(), after(&exits(), &world()), phase);
    let switch = |phase| running(requested(), switchover(), phase);
    let shut_down = || JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1100) };
    let restart = |phase| leading().member("c", 1000).job(Job::Restart { timeout: None }, phase);
    let promoted = stop(JobPhase::Stopping).change(|v| v.server.facts.control.as_mut().unwrap().timeline = Timeline(0));
    for (case, view, received, expected) in [
        ("a stop", stop(JobPhase::Stopping), 1099, [None, None]),
        ("a stop after its checkpoint", stop(shut_down()), 1099, [None, None]),
        ("a stop with a successor", stop(JobPhase::Stopping), 1100, [None, Some(3)]),
        ("the control file has the former timeline", promoted, 1100, [None, None]),
        ("a switchover", switch(JobPhase::Stopping), 1099, [None, None]),
        ("a switchover with a successor", switch(JobPhase::Stopping), 1100, [None, Some(3)]),
        ("a switchover without the DCS", switch(JobPhase::Stopping).without_dcs(), 1099, [None, None]),
        ("the lock is released", switch(shut_down()), 1100, [Some(3), Some(3)]),
        ("a restart", restart(JobPhase::Stopping), 1099, [None, None]),
        ("a restart with a successor", restart(JobPhase::Stopping), 1100, [None, Some(3)]),
        ("the same after its checkpoint", restart(shut_down()), 1100, [None, Some(3)]),
    ] {
        assert_eq!(timeouts(view, peer("b", received)), expected, "{case}");
    }
}

#[test]
fn a_switchover_is_cancelled_if_the_last_wal_does_not_arrive() {
    let down = || requested().down(ControlState::ShutDown);
    let first = run(&over(down(), switchover(), stopped()), &world().peer(peer("b", 1000)));
    assert_eq!((first.release(), first.job()), (None, None));
    let next = |view: View, seconds, received| {
        let view = view.change(|v| (v.memory, v.now) = (first.finish.memory.clone(), v.now + secs(seconds)));
        let trace = run(&view, &world().peer(peer("b", received)));
        (trace.release().is_some(), trace.job().map(Job::kind), trace.finish.memory.switchover.state)
    };
    let (waits, cancels) = (Some(SwitchoverState::Stopping), Some(SwitchoverState::Cancelled));
    assert_eq!(next(down(), 5, 1000), (false, None, waits));
    assert_eq!(next(down(), 6, 1001), (false, None, waits), "WAL still arrives");
    assert_eq!(next(down(), 6, 1050), (true, None, None));
    assert_eq!(next(down(), 6, 1000), (false, Some(JobKind::Follow), cancels));
    assert_eq!(next(down().cluster_with(|c| c.failover = None), 1, 1000), (false, None, waits), "the key is gone");
    assert_eq!(next(down().failover(None, Some("b")), 1, 1000), (true, None, Some(SwitchoverState::Interrupted)));
}

#[test]
fn a_switchover_whose_primary_crashes_becomes_a_failover() {
    let trace = run(&over(requested().down(ControlState::InProduction), switchover(), JobResult::Done), &world());
    assert_eq!(
        (trace.release(), trace.finish.memory.switchover.state),
        (Some(None), Some(SwitchoverState::Interrupted))
    );
}

#[test]
fn a_holder_in_recovery_hands_over_only_to_a_member_with_its_wal() {
    for (received, stops) in [(999, false), (1000, true)] {
        let view = view().member("b", 1000).leader("a").failover(Some("a"), Some("b"));
        let trace = run(&view, &world().peer(peer("b", received)));
        assert_eq!(trace.job().map(Job::kind) == Some(JobKind::Stop), stops);
    }
}

#[test]
fn a_candidate_that_is_lost_while_the_primary_archives_is_replaced() {
    let third = |received| world().peer(peer("c", received));
    for (case, seconds, world, expected) in [
        ("lost", 15, third(1100), Some("c")),
        ("too early", 14, third(1100), None),
        ("slow", 15, third(1100).peer(peer("b", 1000)), None),
        ("the other member lacks WAL", 15, third(1099), None),
    ] {
        let view = running(requested(), switchover(), JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1100) })
            .change(|v| v.server.last_stop = Some((v.server.facts.postmaster.unwrap(), v.now - secs(seconds))));
        let trace = run(&view, &world);
        let named = trace.all().find_map(|command| match command {
            Command::WriteFailover { leader: Some(_), candidate, .. } => candidate.as_deref(),
            _ => None,
        });
        assert_eq!((named, trace.release()), (expected, None), "{case}");
    }
}

#[test]
fn a_planned_stop_does_not_wait_for_a_hung_postmaster() {
    let exits = || leading().change(|v| v.stopping = true);
    let shut_down = JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1100) };
    for (phase, seconds, has_successor, kills) in [
        (JobPhase::Stopping, 30, true, true),
        (JobPhase::Stopping, 29, true, false),
        (JobPhase::Stopping, 30, false, false),
        (shut_down, 30, true, false),
    ] {
        for (case, view) in [
            ("switchover", running(requested(), switchover(), phase.clone())),
            ("stop", running(exits(), after(&exits(), &world()), phase.clone())),
            ("restart", leading().job(Job::Restart { timeout: None }, phase.clone())),
        ] {
            let view = view.change(|v| v.server.connection_wait = secs(seconds));
            let trace = run(&view, &if has_successor { world().peer(peer("b", 1000)) } else { world() });
            let is_killed = matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. }));
            assert_eq!((is_killed, trace.release()), (kills, None), "{case} {phase:?} {seconds}");
        }
    }
}

#[test]
fn the_primary_stops_only_for_a_candidate_that_accepts_a_connection() {
    let (slow, hung) = (|| Outcome::Unknown(String::new()), || Outcome::Failed(String::new()));
    for (candidate, b, c, stops, rewritten) in [
        (Some("b"), Outcome::Ok, hung(), true, None),
        (Some("b"), slow(), Outcome::Ok, false, None),
        (Some("b"), hung(), Outcome::Ok, false, Some(None)),
        (None, Outcome::Ok, Outcome::Ok, true, None),
        (None, slow(), Outcome::Ok, false, Some(Some("c"))),
        (None, hung(), slow(), false, None),
        (None, hung(), hung(), false, Some(None)),
    ] {
        let case = format!("{candidate:?} {b:?} {c:?}");
        let world =
            world().peer(peer("b", 1000)).peer(peer("c", 1000)).change(|w| w.connections = [("b", b), ("c", c)].into());
        let trace = run(&requested().failover(Some("a"), candidate), &world);
        let key = trace.all().find_map(|command| match command {
            Command::WriteFailover { candidate, .. } => Some(candidate.as_deref()),
            _ => None,
        });
        assert_eq!((trace.job().is_some(), key), (stops, rewritten), "{case}");
    }
}

/// The primary has flushed WAL up to `flushed`, and its senders show these positions.
fn sending(view: View, flushed: u64, senders: &[(&str, u64)]) -> View {
    view.change(|v| {
        let status = v.status.as_mut().unwrap();
        status.write_lsn = Lsn(flushed);
        status.replication = senders.iter().map(|(name, lsn)| standby(name, "async", *lsn)).collect();
    })
}

#[test]
fn the_primary_stops_only_for_a_candidate_that_receives_wal() {
    let peers = |b, c| world().peer(peer("b", b)).peer(peer("c", c));
    let (stops, waits, cancels) =
        ((true, Some(SwitchoverState::Stopping)), (false, None), (false, Some(SwitchoverState::Cancelled)));
    for (case, candidate, seconds, flushed, sent_to_b, [b, c], expected) in [
        ("too early", Some("b"), 9, 1040, 1000, [1000, 1040], waits),
        ("stalled", Some("b"), 10, 1040, 1000, [1000, 1040], cancels),
        ("only the member reports it", Some("b"), 0, 1040, 1000, [1040, 1000], stops),
        ("slow, within a record", Some("b"), 10, 9000, 1008, [1000, 1000], stops),
        ("the record is not flushed", Some("b"), 10, 1000, 1000, [1000, 1000], stops),
        ("another candidate receives", None, 0, 1040, 1000, [1000, 1040], stops),
        ("all are stalled", None, 10, 1040, 1000, [1000, 1000], cancels),
    ] {
        let request = || requested().failover(Some("a"), candidate);
        let first = run(&sending(request(), 1000, &[("b", 1000), ("c", 1000)]), &peers(1000, 1000));
        assert!(first.job().is_none() && first.finish.commands.contains(&Command::ProduceWal), "{case}");
        let view = sending(request(), flushed, &[("b", sent_to_b), ("c", 1000)])
            .change(|v| (v.memory, v.now) = (first.finish.memory.clone(), v.now + secs(seconds)));
        let trace = run(&view, &peers(b, c));
        assert_eq!((trace.job().is_some(), trace.finish.memory.switchover.state), expected, "{case}");
        let is_cleared = trace.all().any(|it| matches!(it, Command::WriteFailover { leader: None, .. }));
        let is_remembered = trace.finish.memory.link_check.is_some();
        assert_eq!((is_cleared, is_remembered), (expected == cancels, expected == waits), "{case}");
    }
}

#[test]
fn a_manual_failover_and_a_candidate_without_a_sender_need_no_check_of_the_link() {
    let world = world().peer(peer("b", 1000)).peer(peer("c", 1000));
    for (leader, candidate) in [(None, Some("b")), (Some("a"), Some("c")), (Some("a"), None)] {
        let view = sending(requested().failover(leader, candidate), 1040, &[("b", 1000)]);
        assert!(run(&view, &world).job().is_some(), "{leader:?} {candidate:?}");
    }
}

#[test]
fn a_service_stop_keeps_the_lock_until_its_checkpoint_and_may_end_other_clients() {
    let exits = || leading().member("c", 1000).member("é", 1000).change(|v| v.stopping = true);
    let members = |stop: View, received| {
        let view = stop.change(|v| {
            let postmaster = v.server.facts.postmaster.unwrap();
            (v.server.last_stop, v.server.no_clients) = (Some((postmaster, v.now - v.global.ttl * 2)), true);
        });
        let trace = run(&view, &world().peer(peer("b", received)).change(|w| w.wal_end = Some(1100)));
        assert_eq!((trace.job(), trace.release()), (None, None));
        trace.all().find_map(|command| match command {
            Command::EndOtherSenders(members) => Some(members.clone()),
            _ => None,
        })
    };
    let stop = || running(exits(), after(&exits(), &world()), JobPhase::Stopping);
    let spared = members(stop(), 1100).unwrap();
    assert!(["b", "c", "é", "??"].iter().all(|name| spared.contains(&slot_name(name))), "{spared:?}");
    assert_eq!(members(stop(), 1099), None, "the successor lacks WAL");
    assert_eq!(members(stop().without_dcs(), 1100), None);
    let checkpoints = |v: &mut View| v.server.facts.control.as_mut().unwrap().state = ControlState::ShuttingDown;
    assert_eq!(members(stop().change(checkpoints), 1100), None, "a long checkpoint");
    assert_eq!(members(running(requested(), switchover(), JobPhase::Stopping), 1100), None, "a switchover");
    let cancelled = run(&exits().job(Job::Restart { timeout: None }, JobPhase::Checkpoint), &world());
    let continued = stop().change(|v| v.memory.process_end = cancelled.finish.memory.process_end.clone());
    assert_eq!(members(continued, 1100), Some(spared.clone()), "the service is stopped during a restart");
    let restart = || stop().change(|v| (v.stopping, v.memory.process_end) = (false, None));
    let restart = || restart().job(Job::Restart { timeout: None }, JobPhase::Stopping);
    assert_eq!(members(restart(), 1100), None, "a restart");
    let shut_down = restart().change(|v| v.server.shutdown_checkpoint = Some(Lsn(1100)));
    assert_eq!(members(shut_down, 1099), Some(spared), "after the checkpoint, a client may not confirm");
}

#[test]
fn a_stop_spares_the_senders_that_feed_its_successor() {
    let from = |source: &str| tags(serde_json::json!({"replicatefrom": source}));
    let spare = |sources: [&str; 4], received: &[(&str, u64)]| {
        let mut view = leading().job(Job::Restart { timeout: None }, JobPhase::Stopping).change(|v| {
            v.server.last_stop = Some((v.server.facts.postmaster.unwrap(), v.now - secs(3)));
            v.server.no_clients = true;
        });
        for (name, source) in ["a", "b", "c", "d"].into_iter().zip(sources) {
            view = view.member_with(name, |member| member.data.tags = from(source));
        }
        let view = view.cluster_with(|cluster| cluster.status.retain_slots = Some(vec![sources[2].to_owned()]));
        let world = received.iter().fold(world(), |world, (name, lsn)| world.peer(peer(name, *lsn)));
        let trace = run(&view, &world.change(|w| w.wal_end = Some(1100)));
        let spare = trace.all().find_map(|command| match command {
            Command::EndStalledSenders(timeouts) => Some(timeouts.keys().filter(|it| *it != "a").cloned().collect()),
            _ => None,
        });
        spare.unwrap_or_else(String::new)
    };
    assert_eq!(spare(["", "", "b", ""], &[("b", 1050), ("c", 1100)]), "d");
    assert_eq!(spare(["", "d", "b", ""], &[("c", 1100)]), "", "two steps");
    assert_eq!(spare(["d", "a", "b", ""], &[("c", 1100)]), "d", "the primary's own tag");
    assert_eq!(spare(["", "c", "b", ""], &[("c", 1100)]), "d", "a cycle");
    assert_eq!(spare(["", "", "", "b"], &[("c", 1100), ("d", 1100)]), "bd", "a direct successor is preferred");
    assert_eq!(spare(["", "", "e", ""], &[("c", 1100)]), "bde", "a source without a key is not followed");
}

#[test]
fn a_successor_has_all_wal_inside_a_record_and_without_the_vote_of_a_lost_standby() {
    let restart = || leading().member("c", 1000).job(Job::Restart { timeout: None }, JobPhase::Stopping);
    let quorum = || {
        let mode = crate::config::settings::SynchronousMode::Quorum;
        super::sync::key(restart(), "a", 1, &["b", "c"]).change(|v| v.global.synchronous_mode = mode)
    };
    let inside = |received| PeerStatus { received: Some(Lsn(received)), ..peer("b", 1050) };
    for (case, view, b, expected) in [
        ("inside a record", restart(), inside(1100), [None, Some(3)]),
        ("it lacks WAL", restart(), inside(1099), [None, None]),
        ("without a vote", quorum(), peer("b", 1100), [None, Some(3)]),
        ("without a vote and WAL", quorum(), peer("b", 1099), [None, None]),
        ("without a vote and space", quorum(), PeerStatus { disk_full: true, ..peer("b", 1100) }, [None, None]),
    ] {
        assert_eq!(timeouts(view, b), expected, "{case}");
    }
}

#[test]
fn a_candidate_that_was_within_the_lag_stays_eligible_during_the_check_of_its_request() {
    let request = || requested().failover(Some("a"), None).change(|v| v.global.maximum_lag_on_failover = 100);
    let peers = |b, c| world().peer(peer("b", b)).peer(peer("c", c));
    let first = run(&sending(request(), 9000, &[("b", 1000), ("c", 10)]), &peers(1000, 10));
    let stops = |revision: u64, b, c| {
        let view = sending(request(), 9000, &[("b", b), ("c", c)])
            .change(|v| v.memory = first.finish.memory.clone())
            .cluster_with(|cluster| {
                cluster.status.optime = Some(Lsn(9000));
                cluster.failover.as_mut().unwrap().revision.0 += revision;
            });
        run(&view, &peers(b, c)).job().is_some()
    };
    assert!(stops(0, 2000, 10));
    assert!(!stops(0, 1000, 2000), "the other member was lagging from the start");
    assert!(!stops(1, 2000, 10), "another request");
}

#[test]
fn a_switchover_away_from_a_full_disk_continues_as_a_failover() {
    let full = || requested().down(ControlState::ShutDown).change(|v| v.server.facts.disk_full = true);
    let first = run(&over(full(), switchover(), stopped()), &world().peer(peer("b", 1000)));
    let (continues, cancels) = ((true, Some(SwitchoverState::Interrupted)), (false, Some(SwitchoverState::Cancelled)));
    for (case, view, b, expected) in [
        ("it is full", full(), peer("b", 1000), continues),
        ("the stop has freed space", full().change(|v| v.server.facts.disk_full = false), peer("b", 1000), cancels),
        ("maintenance mode", full().paused(), peer("b", 1000), cancels),
        ("the candidate is full too", full(), PeerStatus { disk_full: true, ..peer("b", 1000) }, cancels),
    ] {
        let view = view.change(|v| (v.memory, v.now) = (first.finish.memory.clone(), v.now + secs(6)));
        let trace = run(&view, &world().peer(b));
        assert_eq!((trace.release().is_some(), trace.finish.memory.switchover.state), expected, "{case}");
    }
}
