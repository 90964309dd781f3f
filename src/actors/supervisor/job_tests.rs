//! Jobs of the supervisor on a paused clock, against a scripted PostgreSQL.

use crate::actors::messages::{Execute, Wake};
use crate::actors::testing::scripted_postgres::{ScriptedPostgres, settings};
use crate::actors::testing::testbed::{SECOND, TICKET, Testbed, ear, follow, ms, paused, stop, upstream};
use crate::cluster::{ControlState, DataDir, PgState, Role, SlotKind, StopMode, WantedSlot};
use crate::ha::{Command, Job, JobPhase, JobResult, Outcome};
use crate::postgres::PgError;
use crate::types::Lsn;
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_crashed_primary_starts_in_place() {
    paused(async {
        let mut testbed = Testbed::primary().await;
        testbed.postgres.kill();
        testbed.observe().await;
        let (result, report) = testbed.run(Job::StartPrimary { timeout: 300 * SECOND }).await;
        assert_eq!(result, JobResult::Done);
        assert_eq!((report.state, report.role), (PgState::Running, Role::Primary));
        assert!(testbed.was_woken(Wake::Job));
    });
}

#[test]
fn a_start_continues_after_its_timeout_and_is_noticed_when_ready() {
    paused(async {
        let mut testbed = Testbed::stopped().await;
        testbed.postgres.ready_after.set(20 * SECOND);
        let (result, report) = testbed.run(follow(Some(5 * SECOND))).await;
        assert_eq!((result, report.state), (JobResult::StillStarting, PgState::Starting));
        sleep(SECOND).await;
        testbed.was_woken(Wake::Job);
        while testbed.wakes.recv().await != Some(Wake::Job) {}
        assert_eq!(testbed.observe().await.state, PgState::Running);
    });
}

#[test]
fn a_postmaster_that_ends_before_it_is_ready_is_a_failed_start() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.postgres.dies_at_start.set(true);
        let (result, report) = testbed.run(follow(None)).await;
        assert!(matches!(result, JobResult::Failed(_)));
        assert_eq!((report.state, report.facts.postmaster), (PgState::StartFailed, None));
    });
}

#[test]
fn a_primary_is_not_started_after_its_lease_can_have_ended() {
    paused(async {
        let renew = |testbed: &Testbed, left| {
            testbed.supervisor.do_send(crate::actors::watchdog::LeadRenewed { until: testbed.clock.mono() + left });
        };
        let testbed = Testbed::stopped().await;
        renew(&testbed, 30 * SECOND);
        testbed.postgres.config_takes.set(29 * SECOND);
        let (result, _) = testbed.run(Job::StartPrimary { timeout: 300 * SECOND }).await;
        assert!(matches!(result, JobResult::Failed(_)) && !testbed.postgres.is_alive(), "{result:?}");
        assert_eq!(testbed.run(follow(None)).await.0, JobResult::Done);
        let (result, _) = testbed.run(Job::Promote { wait: SECOND, timeline: None }).await;
        assert!(matches!(&result, JobResult::Failed(reason) if reason.contains("lease has ended")), "{result:?}");

        let testbed = Testbed::primary().await;
        renew(&testbed, SECOND);
        let (result, _) = testbed.run(Job::Restart { timeout: None }).await;
        assert!(matches!(result, JobResult::Failed(_)) && !testbed.postgres.is_alive(), "{result:?}");
    });
}

#[test]
fn a_cancelled_start_leaves_no_server_behind() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.postgres.ready_after.set(3600 * SECOND);
        testbed.start(Job::StartPrimary { timeout: 300 * SECOND }).await;
        sleep(SECOND).await;
        assert_eq!(testbed.execute(Command::CancelJob).await, Outcome::Ok);
        let (result, report) = testbed.ended().await;
        assert_eq!((result, report.state), (JobResult::Cancelled, PgState::Stopped));
        assert!(!testbed.postgres.is_alive());
    });
}

#[test]
fn a_second_job_is_refused_while_one_runs_and_waits_for_one_that_is_cancelled() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.postgres.ready_after.set(3600 * SECOND);
        testbed.start(follow(None)).await;
        let refused = testbed.execute(Command::StartJob(Job::CrashRecovery)).await;
        assert_eq!(refused, Outcome::Conflict);
        let (reply, mut responses) = ear();
        for command in [Command::CancelJob, Command::StartJob(Job::CrashRecovery)] {
            let reply = reply.clone();
            testbed.supervisor.do_send(Execute { ticket: TICKET, command, time_limit: 5 * SECOND, reply });
        }
        let outcomes = [responses.recv().await.unwrap().outcome, responses.recv().await.unwrap().outcome];
        assert!(outcomes.contains(&Outcome::Ok), "{outcomes:?}");
        assert!(outcomes.iter().any(|o| matches!(o, Outcome::JobStarted(_))), "{outcomes:?}");
    });
}

#[test]
fn a_clean_stop_tells_the_shutdown_point_before_the_postmaster_has_ended() {
    paused(async {
        let mut testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(Some(30 * SECOND));
        testbed.start(stop(StopMode::Fast, None)).await;
        sleep(SECOND).await;
        let report = testbed.observe().await;
        assert_eq!((report.state, report.role), (PgState::Stopping, Role::Demoted));
        let phase = JobPhase::ShutDown { checkpoint: Lsn(1000), release: Lsn(960) };
        assert_eq!(report.job.unwrap().phase, phase);
        assert!(report.no_clients && testbed.was_woken(Wake::Job));
        let (result, report) = testbed.ended().await;
        assert_eq!(result, JobResult::Stopped { checkpoint: Lsn(1000), release: Lsn(960) });
        assert_eq!(report.state, PgState::Stopped);
        let order: Vec<_> = testbed.postgres.called().into_iter().filter(|c| c != "configure").collect();
        let place = |call: &str| order.iter().position(|c| c == call).unwrap();
        assert!(place("checkpoint") < place("before_stop") && place("before_stop") < place("signal Fast"));
    });
}

#[test]
fn a_stop_that_hangs_ends_with_immediate_and_then_with_sigkill() {
    paused(async {
        for (immediate_works, killed) in [(true, false), (false, true)] {
            let testbed = Testbed::primary().await;
            testbed.postgres.fast_stop_takes.set(None);
            testbed.postgres.immediate_works.set(immediate_works);
            let (result, report) = testbed.run(stop(StopMode::Fast, Some(5 * SECOND))).await;
            assert_eq!((result, report.state), (JobResult::Done, PgState::Stopped));
            assert!(testbed.postgres.was_called("signal Immediate"));
            assert_eq!(testbed.postgres.was_called("kill_all"), killed);
        }
    });
}

#[test]
fn a_fast_stop_waits_only_while_the_checkpointer_writes() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(None);
        testbed.start(stop(StopMode::Fast, None)).await;
        for written in 0..3 {
            testbed.postgres.checkpointer_writes.set(Some(written));
            sleep(240 * SECOND).await;
            assert!(!testbed.postgres.was_called("signal Immediate"));
        }
        sleep(120 * SECOND).await;
        assert!(testbed.postgres.was_called("signal Immediate") && !testbed.postgres.is_alive());
    });
}

#[test]
fn a_primary_in_crash_recovery_is_stopped_immediately() {
    for (state, startup_io) in [(ControlState::InCrashRecovery, None), (ControlState::InProduction, Some(1))] {
        paused(async move {
            let testbed = Testbed::primary().await;
            testbed.postgres.fast_stop_takes.set(None);
            testbed.postgres.control.set(state);
            testbed.postgres.io.set(startup_io);
            testbed.start(stop(StopMode::Fast, None)).await;
            sleep(2 * SECOND).await;
            assert!(testbed.postgres.was_called("signal Immediate") && !testbed.postgres.is_alive());
        });
    }
}

#[test]
fn the_fast_stop_of_a_standby_that_is_not_ready_times_out_early() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.postgres.ready_after.set(100_000 * SECOND);
        testbed.run(follow(Some(5 * SECOND))).await;
        testbed.postgres.fast_stop_takes.set(None);
        testbed.postgres.checkpointer_writes.set(Some(0));
        testbed.postgres.io.set(Some(0));
        testbed.start(stop(StopMode::Fast, None)).await;
        sleep(20 * SECOND).await;
        assert!(testbed.postgres.is_alive());
        sleep(20 * SECOND).await;
        assert!(!testbed.postgres.is_alive());
    });
}

#[test]
fn a_stop_waits_after_its_checkpoint_only_while_the_server_does_io() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(Some(3600 * SECOND));
        testbed.start(stop(StopMode::Fast, None)).await;
        for bytes in 0..3 {
            testbed.postgres.io.set(Some(bytes));
            sleep(240 * SECOND).await;
            assert!(!testbed.postgres.was_called("signal Immediate"));
        }
        sleep(120 * SECOND).await;
        assert!(testbed.postgres.was_called("signal Immediate") && !testbed.postgres.is_alive());
    });
}

#[test]
fn a_standby_whose_start_makes_no_progress_is_stopped() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.postgres.ready_after.set(100_000 * SECOND);
        testbed.run(follow(Some(5 * SECOND))).await;
        for bytes in 0..2 {
            testbed.postgres.io.set(Some(bytes));
            sleep(9_000 * SECOND).await;
            assert!(testbed.postgres.is_alive());
        }
        sleep(3_600 * SECOND).await;
        assert_eq!(testbed.observe().await.state, PgState::StartFailed);
    });
}

#[test]
fn an_immediate_stop_needs_no_disk() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.look_hangs.set(true);
        testbed.start(stop(StopMode::Immediate, None)).await;
        sleep(ms(200)).await;
        assert!(!testbed.postgres.is_alive());
        assert!(!testbed.postgres.was_called("checkpoint"));
    });
}

#[test]
fn a_graceful_stop_that_hangs_gives_way_to_an_immediate_one() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(None);
        testbed.start(stop(StopMode::Fast, None)).await;
        sleep(SECOND).await;
        assert_eq!(testbed.execute(Command::CancelJob).await, Outcome::Ok);
        assert_eq!(testbed.observe().await.state, PgState::Stopping);
        let (result, report) = testbed.run(stop(StopMode::Immediate, None)).await;
        assert_eq!((result, report.state), (JobResult::Done, PgState::Stopped));
    });
}

#[test]
fn promotion_goes_from_promoted_to_primary() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.run(follow(None)).await;
        testbed.postgres.promote_takes.set(ms(300));
        let (result, report) = testbed.run(Job::Promote { wait: 10 * SECOND, timeline: None }).await;
        assert_eq!((result, report.role), (JobResult::Done, Role::Primary));
    });
}

#[test]
fn a_promotion_can_be_cancelled_until_the_script_has_passed_and_a_failed_script_stops_it() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.run(follow(None)).await;
        *testbed.postgres.pre_promote.borrow_mut() = Ok(60 * SECOND);
        testbed.start(Job::PreparePromotion { timeline: None, timeout: None }).await;
        sleep(SECOND).await;
        assert_eq!(testbed.observe().await.job.unwrap().phase, JobPhase::PrePromote);
        assert_eq!(testbed.execute(Command::CancelJob).await, Outcome::Ok);
        assert_eq!(testbed.ended().await.0, JobResult::Cancelled);
        *testbed.postgres.pre_promote.borrow_mut() = Err(PgError::Program("exited with code=1".to_owned()));
        assert_eq!(
            testbed.run(Job::PreparePromotion { timeline: None, timeout: None }).await.0,
            JobResult::PrePromoteFailed
        );
        assert!(!testbed.postgres.was_called("promote"));
        *testbed.postgres.pre_promote.borrow_mut() = Ok(Duration::ZERO);
        testbed.postgres.promote_takes.set(2 * SECOND);
        testbed.start(Job::Promote { wait: 10 * SECOND, timeline: None }).await;
        sleep(SECOND).await;
        assert!(matches!(testbed.execute(Command::CancelJob).await, Outcome::Failed(_)));
        assert_eq!(testbed.ended().await.0, JobResult::Done);
    });
}

#[test]
fn a_cancelled_copy_is_removed() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        postgres.data.set(false);
        let testbed = Testbed::with(postgres, settings(|_| ()));
        assert_eq!(testbed.observe().await.role, Role::Uninitialized);
        let job = || Job::Clone { source: Some(upstream()), upstream: Some(upstream()), basebackup_only: false };
        testbed.start(job()).await;
        sleep(SECOND).await;
        let report = testbed.observe().await;
        assert_eq!((report.state, report.job.unwrap().phase), (PgState::CreatingReplica, JobPhase::Copying));
        testbed.execute(Command::CancelJob).await;
        let (result, report) = testbed.ended().await;
        assert_eq!((result, report.state), (JobResult::Cancelled, PgState::Stopped));
        assert_eq!(report.facts.data_dir, DataDir::Empty);
        let (result, report) = testbed.run(job()).await;
        assert_eq!((result, report.state, report.role), (JobResult::Done, PgState::Running, Role::Replica));
    });
}

#[test]
fn a_failed_copy_is_removed_and_a_new_copy_replaces_a_running_standby() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.run(follow(None)).await;
        testbed.postgres.copy_fails.set(true);
        let job = || Job::Reinitialize { source: Some(upstream()), upstream: Some(upstream()), basebackup_only: true };
        testbed.postgres.copy_is_refused.set(true);
        assert!(matches!(testbed.run(job()).await.0, JobResult::Failed(_)));
        assert!(!testbed.postgres.was_called("remove_data"), "the old data is untouched and stays");
        testbed.postgres.copy_is_refused.set(false);
        let (result, report) = testbed.run(job()).await;
        assert!(matches!(result, JobResult::Failed(_)));
        assert_eq!(report.facts.data_dir, DataDir::Empty);
        testbed.postgres.copy_fails.set(false);
        assert_eq!(testbed.run(job()).await.0, JobResult::Done);
        assert!(testbed.postgres.is_alive());
    });
}

#[test]
fn a_new_copy_leaves_the_old_data_to_the_methods() {
    paused(async {
        let testbed = Testbed::stopped().await;
        testbed.run(follow(None)).await;
        let job = Job::Reinitialize { source: Some(upstream()), upstream: Some(upstream()), basebackup_only: false };
        assert_eq!(testbed.run(job).await.0, JobResult::Done);
        assert!(testbed.postgres.was_called("create_replica"));
        assert!(!testbed.postgres.was_called("remove_data"), "{:?}", testbed.postgres.called());
    });
}

#[test]
fn jobs_on_the_data_directory_stop_the_server_or_refuse() {
    paused(async {
        let testbed = Testbed::primary().await;
        assert!(matches!(testbed.run(Job::RemoveData).await.0, JobResult::Failed(_)));
        assert!(matches!(testbed.run(Job::CrashRecovery).await.0, JobResult::Failed(_)));
        assert_eq!(testbed.run(Job::Rewind { upstream: upstream() }).await.0, JobResult::Done);
        assert_eq!(testbed.run(Job::CrashRecovery).await.0, JobResult::Done);
        let (result, report) = testbed.run(Job::MoveDataAside).await;
        assert_eq!((result, report.role), (JobResult::Done, Role::Uninitialized));
    });
}

#[test]
fn a_bootstrap_creates_starts_and_sets_up_a_cluster() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        postgres.data.set(false);
        let testbed = Testbed::with(postgres, settings(|_| ()));
        testbed.observe().await;
        let (result, report) = testbed.run(Job::Bootstrap).await;
        assert_eq!((result, report.state, report.role), (JobResult::Done, PgState::Running, Role::Primary));
        assert_eq!(testbed.run(Job::PostBootstrap).await.0, JobResult::Done);
        let wanted = ["initdb", "write_config primary", "launch", "post_bootstrap", "checkpoint"];
        let calls = testbed.postgres.called();
        let mut rest = calls.iter();
        assert!(wanted.iter().all(|w| rest.any(|c| c == w)), "{calls:?}");
    });
}

#[test]
fn the_recovery_of_a_custom_bootstrap_is_not_repeated_by_a_later_restart() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        postgres.data.set(false);
        let method = crate::config::settings::CustomMethod { name: "own".to_owned(), ..Default::default() };
        let own = settings(|s| s.bootstrap.as_mut().unwrap().method = Some(method));
        let testbed = Testbed::with(postgres, own);
        testbed.observe().await;
        let (result, report) = testbed.run(Job::Bootstrap).await;
        assert_eq!((result, report.role), (JobResult::Done, Role::Replica));
        assert!(testbed.postgres.was_called("write_config recovery"));
        assert_eq!(testbed.run(Job::PostBootstrap).await.0, JobResult::Done);
        let before = testbed.postgres.called().len();
        assert_eq!(testbed.run(Job::Restart { timeout: None }).await.0, JobResult::Done);
        let later = testbed.postgres.called().split_off(before);
        assert!(!later.contains(&"write_config recovery".to_owned()), "{later:?}");
    });
}

#[test]
fn a_custom_bootstrap_may_end_in_a_restart_as_primary() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.restart_after_bootstrap.set(true);
        let (result, report) = testbed.run(Job::PostBootstrap).await;
        assert_eq!((result, report.state, report.role), (JobResult::Done, PgState::Running, Role::Primary));
        let calls = testbed.postgres.called();
        let place = |call: &str| calls.iter().position(|c| c == call).unwrap_or_else(|| panic!("{call}: {calls:?}"));
        assert!(place("post_bootstrap") < place("signal Fast") && place("signal Fast") < place("launch"));
    });
}

#[test]
fn a_restart_keeps_role_and_recovery_settings() {
    paused(async {
        let testbed = Testbed::primary().await;
        let (result, report) = testbed.run(Job::Restart { timeout: None }).await;
        assert_eq!((result, report.state, report.role), (JobResult::Done, PgState::Running, Role::Primary));
        assert!(testbed.postgres.was_called("checkpoint") && !testbed.postgres.was_called("write_config primary"));
        let standby = Testbed::stopped().await;
        standby.run(follow(None)).await;
        let (result, report) = standby.run(Job::Restart { timeout: None }).await;
        assert_eq!((result, report.role), (JobResult::Done, Role::Replica));
        assert!(standby.postgres.standby.get());
    });
}

#[test]
fn an_immediate_stop_takes_the_place_of_whatever_runs() {
    paused(async {
        let (script, promotion) = (
            Job::PreparePromotion { timeline: None, timeout: None },
            Job::Promote { wait: 10 * SECOND, timeline: None },
        );
        for (job, phase) in [(script, JobPhase::PrePromote), (promotion, JobPhase::Promoting)] {
            let testbed = Testbed::stopped().await;
            testbed.run(follow(None)).await;
            *testbed.postgres.pre_promote.borrow_mut() = Ok(60 * SECOND);
            testbed.postgres.promote_takes.set(20 * SECOND);
            testbed.start(job).await;
            sleep(SECOND).await;
            assert_eq!(testbed.observe().await.job.unwrap().phase, phase);
            let asked = testbed.clock.mono();
            testbed.start(stop(StopMode::Immediate, None)).await;
            sleep(SECOND).await;
            assert!(!testbed.postgres.is_alive(), "{phase:?}");
            assert!(testbed.clock.mono().since(asked) <= 2 * SECOND);
            let ended = testbed.observe().await.ended;
            let results: Vec<&JobResult> = ended.iter().map(|end| &end.result).collect();
            assert_eq!(results, [&JobResult::Cancelled, &JobResult::Done]);
        }
        // A restart that waits for clients, and a slow start.
        let testbed = Testbed::primary().await;
        testbed.postgres.fast_stop_takes.set(None);
        testbed.start(Job::Restart { timeout: None }).await;
        sleep(SECOND).await;
        testbed.start(stop(StopMode::Immediate, None)).await;
        sleep(SECOND).await;
        assert!(!testbed.postgres.is_alive());
        testbed.postgres.ready_after.set(3600 * SECOND);
        testbed.start(Job::StartPrimary { timeout: 300 * SECOND }).await;
        sleep(SECOND).await;
        testbed.start(stop(StopMode::Immediate, None)).await;
        sleep(SECOND).await;
        assert!(!testbed.postgres.is_alive());
        assert_eq!(testbed.observe().await.state, PgState::Stopped);
    });
}

#[test]
fn a_copy_is_not_made_over_data_that_has_appeared() {
    paused(async {
        let testbed = Testbed::stopped().await;
        let job = Job::Clone { source: Some(upstream()), upstream: Some(upstream()), basebackup_only: false };
        let (result, report) = testbed.run(job).await;
        assert!(matches!(result, JobResult::Failed(_)), "{result:?}");
        assert!(matches!(report.facts.data_dir, DataDir::Present(_)));
        assert!(!testbed.postgres.was_called("remove_data"), "{:?}", testbed.postgres.called());
    });
}

#[test]
fn logical_slots_are_written_while_the_standby_is_stopped() {
    let copy = |lsn: Option<Lsn>| {
        let kind = SlotKind::Logical { database: "d".to_owned(), plugin: "p".to_owned() };
        let slots = vec![WantedSlot { kind, ..WantedSlot::physical("l", lsn) }];
        Job::CopySlots { upstream: upstream(), slots }
    };
    paused(async {
        let standby = Testbed::stopped().await;
        standby.run(follow(None)).await;
        // Nothing to copy: the server keeps running.
        standby.postgres.calls.borrow_mut().clear();
        assert_eq!(standby.run(copy(None)).await.0, JobResult::Done);
        assert!(!standby.postgres.was_called("launch"));
        let (result, report) = standby.run(copy(Some(Lsn(1)))).await;
        assert_eq!((result, report.state, report.role), (JobResult::Done, PgState::Running, Role::Replica));
        let calls = standby.postgres.called();
        let at = |wanted: &str| calls.iter().position(|c| c.starts_with(wanted)).unwrap_or_else(|| panic!("{calls:?}"));
        assert!(at("signal ") < at("write_slots l") && at("write_slots l") < at("launch"), "{calls:?}");
        // A primary is not stopped for it.
        let primary = Testbed::primary().await;
        primary.postgres.calls.borrow_mut().clear();
        assert!(matches!(primary.run(copy(Some(Lsn(1)))).await.0, JobResult::Failed(_)));
        assert!(!primary.postgres.called().iter().any(|c| c.starts_with("signal ")));
    });
}
