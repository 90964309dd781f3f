//! The supervisor on a paused clock, against a scripted PostgreSQL.

use crate::actors::messages::{Execute, LocalReread, Observe, Observed, SettingsChanged, Wake};
use crate::actors::testing::scripted_postgres::{ScriptedPostgres, settings};
use crate::actors::testing::testbed::{SECOND, TICKET, Testbed, ear, follow, paused, stop, upstream};
use crate::cluster::{DataDir, NodeStatus, PgState, Role, StopMode};
use crate::config::{RoleSettings, Settings};
use crate::ha::{Command, Job, JobKind, Outcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_running_primary_is_adopted_and_its_files_are_brought_up_to_date() {
    paused(async {
        let testbed = Testbed::primary().await;
        let report = testbed.observe().await;
        assert_eq!((report.state, report.role), (PgState::Running, Role::Primary));
        assert!(report.facts.postmaster.is_some());
        assert!(!testbed.postgres.was_called("launch"));
        assert!(testbed.postgres.was_called("rewrite_config") && testbed.postgres.was_called("reload"));
    });
}

#[test]
fn a_running_standby_is_adopted_without_touching_its_files() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        postgres.standby.set(true);
        postgres.ready_after.set(Duration::ZERO);
        *postgres.status.borrow_mut() = Ok(NodeStatus { in_recovery: true, ..NodeStatus::default() });
        postgres.run();
        let report = Testbed::with(postgres.clone(), settings(|_| ())).observe().await;
        assert_eq!((report.state, report.role), (PgState::Running, Role::Replica));
        assert!(!postgres.was_called("rewrite_config"));
    });
}

#[test]
fn a_stopped_primary_is_demoted_until_the_cluster_reports_otherwise() {
    paused(async {
        let report = Testbed::stopped().await.observe().await;
        assert_eq!((report.state, report.role), (PgState::Stopped, Role::Demoted));
    });
}

#[test]
fn the_end_of_the_postmaster_wakes_a_cycle_at_once_and_is_a_crash() {
    paused(async {
        let mut testbed = Testbed::primary().await;
        testbed.was_woken(Wake::Job);
        let before = testbed.clock.mono();
        testbed.postgres.kill();
        while testbed.wakes.recv().await != Some(Wake::PostmasterExit) {}
        assert_eq!(testbed.clock.mono(), before);
        let report = testbed.observe().await;
        assert_eq!((report.state, report.role), (PgState::Crashed, Role::Primary));
        assert_eq!(report.facts.postmaster, None);
    });
}

#[test]
fn the_end_of_the_supervisor_wakes_a_cycle_which_finds_it_out() {
    paused(async {
        let mut testbed = Testbed::primary().await;
        testbed.was_woken(Wake::Job);
        // Simulates a bug: recording the next call panics.
        std::mem::forget(testbed.postgres.calls.borrow());
        let (reply, _responses) = ear();
        let command = Command::EnforceFeedback(true);
        testbed.supervisor.do_send(Execute { ticket: TICKET, command, time_limit: SECOND, reply });
        assert_eq!(testbed.wakes.recv().await, Some(Wake::Job));
        tokio::task::yield_now().await;
        assert!(!testbed.supervisor.connected());
    });
}

#[test]
fn in_pause_a_server_stopped_by_hand_is_stopped_not_crashed() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.supervisor.do_send(SettingsChanged(settings(|s| s.global.pause = true)));
        sleep(SECOND).await;
        testbed.postgres.kill();
        assert_eq!(testbed.observe().await.state, PgState::Stopped);
    });
}

#[test]
fn a_stop_just_before_a_pause_is_known_is_not_a_crash() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.kill();
        assert_eq!(testbed.observe().await.state, PgState::Crashed);
        testbed.supervisor.do_send(SettingsChanged(settings(|s| s.global.pause = true)));
        sleep(SECOND).await;
        assert_eq!(testbed.observe().await.state, PgState::Stopped);
    });
}

#[test]
fn a_look_that_hangs_is_answered_with_the_last_facts_and_only_one_look_hangs() {
    paused(async {
        let testbed = Testbed::primary().await;
        let before = testbed.observe().await.facts;
        testbed.postgres.look_hangs.set(true);
        for _ in 0..3 {
            let asked = testbed.clock.mono();
            assert_eq!(testbed.observe().await.facts, before);
            assert_eq!(testbed.clock.mono().since(asked), 2 * SECOND);
        }
    });
}

#[test]
fn changed_settings_are_written_reloaded_and_reported_but_not_while_a_job_runs() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(Some(30 * SECOND));
        testbed.postgres.calls.borrow_mut().clear();
        testbed.start(Job::Restart { timeout: None }).await;
        testbed.supervisor.do_send(SettingsChanged(settings(|_| ())));
        sleep(20 * SECOND).await;
        assert!(testbed.postgres.was_called("configure"));
        assert!(!testbed.postgres.was_called("reload"));
        testbed.ended().await;
        sleep(2 * SECOND).await;
        assert!(testbed.postgres.was_called("reload"));
        assert!(testbed.postgres.was_called("callback OnReload primary"));
        testbed.postgres.config_changed.set(false);
        testbed.postgres.calls.borrow_mut().clear();
        testbed.supervisor.do_send(SettingsChanged(settings(|_| ())));
        sleep(2 * SECOND).await;
        assert!(testbed.postgres.was_called("rewrite_config") && !testbed.postgres.was_called("reload"));
    });
}

#[test]
fn short_commands_end_within_their_budget_and_tell_failures_apart() {
    paused(async {
        let testbed = Testbed::primary().await;
        let before = testbed.clock.mono();
        assert!(matches!(testbed.execute(Command::ResumeReplay).await, Outcome::Unknown(_)));
        assert_eq!(testbed.clock.mono().since(before), 5 * SECOND);
        assert!(matches!(testbed.execute(Command::QueryOwnTimeline).await, Outcome::Unreachable(_)));
        assert!(matches!(testbed.execute(Command::QueryLeader(upstream())).await, Outcome::Failed(_)));
        assert!(matches!(testbed.execute(Command::RenewLeader).await, Outcome::Failed(_)));
        let check = testbed.execute(Command::CheckRecovery { upstream: None }).await;
        assert_eq!(check, Outcome::RecoveryCheck { change: true, restart: false });
        testbed.execute(Command::SetRole(Role::Demoted)).await;
        assert_eq!(testbed.observe().await.role, Role::Demoted);
        assert_eq!(testbed.execute(Command::CancelJob).await, Outcome::Ok);
    });
}

#[test]
fn a_server_that_rejects_connections_again_is_starting() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.ready_after.set(30 * SECOND);
        testbed.postgres.run();
        assert_eq!(testbed.observe().await.state, PgState::Starting);
        sleep(31 * SECOND).await;
        assert_eq!(testbed.observe().await.state, PgState::Running);
        assert_eq!(testbed.observe().await.job.map(|j| j.job.kind()), None::<JobKind>);
    });
}

#[test]
fn before_the_first_look_has_ended_nothing_is_reported() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        postgres.ready_after.set(Duration::ZERO);
        postgres.run();
        postgres.look_hangs.set(true);
        let testbed = Testbed::with(postgres, settings(|_| ()));
        let (reply, mut responses) = ear::<Observed>();
        testbed.supervisor.do_send(Observe { ticket: TICKET, reply });
        assert!(responses.recv().await.is_none(), "an uninspected data directory was reported");
        testbed.postgres.look_hangs.set(false);
        sleep(10 * SECOND).await;
        let report = testbed.observe().await;
        assert!(matches!(report.facts.data_dir, DataDir::Present(_)) && report.facts.postmaster.is_some());
    });
}

#[test]
fn a_reload_with_other_settings_is_one_round_of_work() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.calls.borrow_mut().clear();
        testbed.supervisor.do_send(SettingsChanged(settings(|_| {})));
        testbed.supervisor.do_send(LocalReread);
        sleep(2 * SECOND).await;
        let called = |what: &str| testbed.postgres.calls.borrow().iter().filter(|call| *call == what).count();
        assert_eq!((called("rewrite_config"), called("reload")), (1, 1), "{:?}", testbed.postgres.called());
    });
}

#[test]
fn files_that_were_read_again_reload_the_server_although_none_of_ours_changed() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.config_changed.set(false);
        testbed.postgres.calls.borrow_mut().clear();
        testbed.supervisor.do_send(LocalReread);
        sleep(2 * SECOND).await;
        assert!(testbed.postgres.was_called("rewrite_config") && testbed.postgres.was_called("reload"));
        assert!(testbed.postgres.was_called("callback OnReload primary"));
    });
}

/// `work_mem` differs in each role.
fn settings_by_role() -> Arc<Settings> {
    settings(|s| {
        let of = |value: &str| {
            let mut parameters = s.postgresql.parameters.clone();
            parameters.insert("work_mem".to_owned(), value.to_owned());
            let recovery_conf = s.postgresql.recovery_conf.clone();
            Some(RoleSettings { parameters, recovery_conf, pg_hba: None, pg_ident: None, pg_hosts: None })
        };
        (s.postgresql.by_role.primary, s.postgresql.by_role.replica) = (of("primary"), of("replica"));
    })
}

fn work_mem(testbed: &Testbed) -> Option<String> {
    let configured = testbed.postgres.configured.borrow();
    configured.as_ref().and_then(|s| s.postgresql.parameters.get("work_mem").cloned())
}

#[test]
fn the_server_has_the_settings_of_its_role() {
    paused(async {
        let testbed = Testbed::primary().await;
        assert_eq!(work_mem(&testbed), None);
        testbed.supervisor.do_send(SettingsChanged(settings_by_role()));
        sleep(2 * SECOND).await;
        assert_eq!(work_mem(&testbed).as_deref(), Some("primary"));
        let called = |what: &str| testbed.postgres.calls.borrow().iter().filter(|call| *call == what).count();

        // Stopped and started in another role: the files are written once, for that role, before the start.
        testbed.run(stop(StopMode::Fast, None)).await;
        assert_eq!(work_mem(&testbed).as_deref(), Some("replica"), "a demoted primary will be a replica");
        testbed.postgres.calls.borrow_mut().clear();
        testbed.run(follow(None)).await;
        sleep(2 * SECOND).await;
        assert_eq!(work_mem(&testbed).as_deref(), Some("replica"));
        assert_eq!((called("write_config standby"), called("reload")), (1, 0), "{:?}", testbed.postgres.called());

        // Role change of a running server: the files are updated after the promotion.
        testbed.postgres.calls.borrow_mut().clear();
        testbed.run(Job::Promote { wait: 10 * SECOND, timeline: None }).await;
        assert_eq!(work_mem(&testbed).as_deref(), Some("primary"));
        sleep(2 * SECOND).await;
        assert_eq!((called("rewrite_config"), called("reload")), (1, 1), "{:?}", testbed.postgres.called());
        assert!(called("pending_restart") > 0 && testbed.postgres.was_called("callback OnReload primary"));

        // No settings for this role, and later none for any role.
        testbed.execute(Command::SetRole(Role::StandbyLeader)).await;
        sleep(2 * SECOND).await;
        assert_eq!((work_mem(&testbed), called("reload")), (None, 2));
        testbed.supervisor.do_send(SettingsChanged(settings(|_| ())));
        sleep(2 * SECOND).await;
        testbed.postgres.calls.borrow_mut().clear();
        testbed.execute(Command::SetRole(Role::Replica)).await;
        sleep(2 * SECOND).await;
        assert_eq!(called("rewrite_config"), 0, "a role without settings of its own changes no file");
    });
}

#[test]
fn sessions_that_a_proxy_let_in_during_a_long_checkpoint_get_a_second() {
    for job in [stop(StopMode::Fast, None), Job::Restart { timeout: None }] {
        for (seconds, has_proxy, waits) in [(3, true, true), (1, true, false), (3, false, false)] {
            let job = job.clone();
            paused(async move {
                let postgres = ScriptedPostgres::new();
                postgres.ready_after.set(Duration::ZERO);
                postgres.checkpoint_takes.set(seconds * SECOND);
                postgres.run();
                let listen = has_proxy.then(|| ("127.0.0.1".to_owned(), 5000));
                let testbed = Testbed::with(postgres, settings(|it| it.proxy.primary_listen = listen));
                testbed.observe().await;
                testbed.start(job).await;
                sleep(seconds * SECOND + SECOND / 2).await;
                assert_eq!(testbed.postgres.was_called("signal Fast"), !waits, "{seconds} {has_proxy}");
                sleep(SECOND).await;
                assert!(testbed.postgres.was_called("signal Fast"));
            });
        }
    }
}

#[test]
fn a_stop_continues_the_clean_shutdown_of_a_cancelled_restart() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(Some(30 * SECOND));
        testbed.start(Job::Restart { timeout: None }).await;
        sleep(SECOND).await;
        testbed.execute(Command::CancelJob).await;
        testbed.ended().await;
        testbed.start(Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: None }).await;
        sleep(SECOND).await;
        let phase = testbed.observe().await.job.unwrap().phase;
        assert!(matches!(phase, crate::ha::JobPhase::ShutDown { .. }), "{phase:?}");
    });
}

#[test]
fn a_server_that_got_no_signal_is_running_again() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.signal_fails.set(true);
        let (result, _) = testbed.run(stop(StopMode::Fast, None)).await;
        assert!(matches!(result, crate::ha::JobResult::Failed(_)), "{result:?}");
        let report = testbed.observe().await;
        assert_eq!((report.state, report.last_stop), (PgState::Running, None));
    });
}
