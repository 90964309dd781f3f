//! The coordinator's timeouts within a lease.

use super::*;
use crate::cluster::{Postmaster, Role};
use crate::ha::memory::{Archiving, DemoteMode};

fn primary(mut report: ServerReport) -> ServerReport {
    report.facts.postmaster = Some(Postmaster { pid: 100, start_ticks: 1 });
    report.facts.recovery_files = false;
    report
}

#[test]
fn dcs_timeouts_are_limited_by_the_lease_only_on_a_primary() {
    use crate::config::settings::SynchronousMode::{Off, On};
    // An asynchronous primary must detect quickly that a previously fast DCS has become slow.
    for (primary_runs, mode, took, read, renewal) in [
        (true, On, 0, 2_500, 5_000),
        (true, Off, 0, 1_000, 1_000),
        (true, Off, 300, 1_000, 5_000),
        (false, Off, 0, 10_000, 10_000),
    ] {
        on_paused_clock(async move {
            let mut fixture = fixture_of(leader, Box::new(NoFence), settings(|s| s.global.synchronous_mode = mode));
            if primary_runs {
                fixture.report = primary(fixture.report.clone());
            }
            fixture.gather().await;
            let renew = fixture.command().await;
            assert_eq!(renew.time_limit, Duration::from_secs(10), "no lease is at stake yet");
            let until = fixture.clock.mono() + Duration::from_secs(20);
            respond(&renew, Outcome::Leased { until, took: Duration::from_millis(took) });
            for _ in 0..2 {
                let command = fixture.command().await;
                respond(&command, Outcome::Ok);
            }
            // 10 s later, 10 s remain: 2 s are reserved for the fence and 3 s for the stop.
            let (load, observe, status) = fixture.requests().await;
            assert_eq!(load.time_limit, Duration::from_millis(read));
            load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
            observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
            status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
            assert_eq!(fixture.command().await.time_limit, Duration::from_millis(renewal));
        });
    }
}

#[test]
fn the_watchdog_is_fed_by_a_renewed_lease_at_once_and_by_nothing_else() {
    on_paused_clock(async {
        let mut fixture = fixture(leader);
        fixture.gather().await;
        let renew = fixture.command().await;
        assert!(fixture.fed.try_recv().is_err(), "a cycle alone is no reason");
        let until = fixture.clock.mono() + Duration::from_secs(30);
        respond(&renew, Outcome::leased(until));
        assert_eq!(fixture.fed.recv().await, Some(until));
        assert_eq!(fixture.clock.mono() + Duration::from_secs(30), until, "not at the end of the cycle");
        for _ in 0..2 {
            let command = fixture.command().await;
            respond(&command, Outcome::Ok);
        }
        for refused in [Outcome::Conflict, Outcome::Unknown("late".to_owned()), Outcome::Ok] {
            fixture.gather().await;
            let renew = fixture.command().await;
            respond(&renew, refused);
            while fixture.got.try_recv().is_ok() {}
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(fixture.fed.try_recv().is_err(), "what was not renewed feeds nothing");
    });
}

#[test]
fn nothing_is_promoted_on_a_lease_that_has_ended() {
    fn rules(view: &View) -> Round {
        match view.done.len() {
            0 => need(vec![Command::AcquireLeader]),
            1 => need(vec![Command::StartJob(Job::Promote { wait: Duration::ZERO, timeline: None })]),
            _ => idle(view),
        }
    }
    for (left, starts) in [(1, false), (30, true)] {
        on_paused_clock(async move {
            let mut fixture = fixture(rules);
            fixture.gather().await;
            let acquire = fixture.command().await;
            // The lease time that remains after the machine was suspended.
            respond(&acquire, Outcome::leased(fixture.clock.mono() + Duration::from_secs(left)));
            if starts {
                assert!(matches!(fixture.command().await.command, Command::StartJob(_)));
            } else {
                fixture.quiet(Duration::from_secs(5)).await;
            }
        });
    }
}

#[test]
fn a_shorter_ttl_shortens_the_lease_before_the_next_renewal() {
    on_paused_clock(async {
        let mut fixture = fixture(leader);
        fixture.gather().await;
        let renew = fixture.command().await;
        respond(&renew, Outcome::leased(fixture.clock.mono() + Duration::from_secs(30)));
        fixture.fed.recv().await.unwrap();
        for ttl in [60, 20] {
            fixture
                .coordinator
                .do_send(SettingsChanged(Arc::new(settings(|s| s.global.ttl = Duration::from_secs(ttl)))));
        }
        let until = fixture.fed.recv().await.unwrap();
        assert_eq!(until, fixture.clock.mono() + Duration::from_secs(20));
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(fixture.fed.try_recv().is_err());
    });
}

/// A demotion is in progress from the first cycle.
fn demoting(mode: DemoteMode) -> Round {
    let mut memory = Memory::default();
    memory.demotion.begin(mode, Role::Primary, Archiving::Off);
    done(finish(memory))
}

#[test]
fn a_demotion_waits_briefly_for_an_unreachable_dcs_whose_response_it_does_not_need() {
    for (rules, unreachable, time_limit) in [
        ((|_| demoting(DemoteMode::Offline)) as fn(&View) -> Round, true, 1),
        (|_| demoting(DemoteMode::Offline), false, 10),
        (|_| demoting(DemoteMode::Graceful), true, 10),
        (idle, true, 10),
    ] {
        on_paused_clock(async move {
            let mut fixture = fixture(rules);
            let (load, observe, status) = fixture.requests().await;
            observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
            status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
            if !unreachable {
                load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
            }
            let (again, ..) = fixture.requests().await;
            assert_eq!(again.time_limit, Duration::from_secs(time_limit));
        });
    }
}
