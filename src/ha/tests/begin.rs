//! Empty and foreign data directories, bootstrap.

use crate::cluster::*;
use crate::ha::memory::ProcessEnd;
use crate::ha::testing::*;
use crate::ha::{Command, Exit, Job, JobKind, JobPhase, JobResult, Outcome, View};
use crate::reports::host;

fn nothing() -> View {
    view().empty().cluster_with(|c| {
        *c = Cluster::default();
    })
}

fn new_member() -> View {
    view().leader("b").empty()
}

#[test]
fn conditions_for_initializing_a_cluster() {
    let trace = does(nothing(), world(), "trying to bootstrap a new cluster", Some(JobKind::Bootstrap));
    assert_eq!(trace.asked.first(), Some(&Command::Initialize { system_id: None, create_only: true }));
    assert!(trace.finish.memory.bootstrap.is_running());
    let taken = world().change(|w| w.initialize = Some(Outcome::Conflict));
    logs(nothing(), taken, "failed to acquire initialize lock");
    let mute = world().change(|w| w.initialize = Some(Outcome::Unknown("late".to_owned())));
    logs(nothing(), mute, "DCS is not accessible");
    let waiting = "waiting for leader to bootstrap";
    logs(nothing().change(|v| v.me.may_bootstrap = false), world(), waiting);
    logs(nothing().tagged(serde_json::json!({"nofailover": true})), world(), waiting);
    logs(nothing().cluster_with(|c| c.initialize = Some(String::new())), world(), waiting);
    logs(nothing().cluster_with(|c| c.initialize = Some(SYSTEM_ID.to_string())), world(), waiting);
    logs(nothing().paused(), world(), "PAUSE: running with empty data directory");
    let refused = run(&nothing(), &world().change(|w| w.job = Some(Outcome::Conflict)));
    assert!(
        refused.finish.commands.contains(&Command::CancelInitialize) && !refused.finish.memory.bootstrap.is_running()
    );
}

#[test]
fn initdb_is_not_repeated_for_a_cluster_that_has_had_data() {
    for (host, expected) in [(None, None), (Some("old"), None), (Some("new"), Some(JobKind::Bootstrap))] {
        let mut view = nothing();
        view.me.no_initdb_for = Some("old".to_owned());
        view.host = host.map(|id| Box::new(host::HostReport { cluster_id: id.to_owned(), ..Default::default() }));
        assert_eq!(run(&view, &world()).job().map(|job| job.kind()), expected, "{host:?}");
    }
}

#[test]
fn the_clone_source_of_a_new_member() {
    let trace = does(new_member(), world(), "trying to bootstrap from leader 'b'", Some(JobKind::Clone));
    let Some(Job::Clone { source: Some(source), upstream: Some(upstream), .. }) = trace.job() else { panic!() };
    assert_eq!((source.name.as_str(), upstream.name.as_str()), ("b", "b"));
    let offering =
        |name: &str, view: View| view.member_with(name, |m| m.data.tags = tags(serde_json::json!({"clonefrom": true})));
    let two = || offering("d", offering("c", new_member()));
    // each failure moves on to the next source
    let from = |failed| {
        let view = two().change(|v| v.memory.start.failures = failed);
        ["c", "d"].map(|name| run(&view, &world()).sentence() == format!("trying to bootstrap from replica '{name}'"))
    };
    assert_eq!([from(0), from(1), from(2)], [[false, true], [true, false], [false, true]]);
    let stopped = offering("c", new_member()).member_with("c", |m| m.data.state = Some(PgState::Stopped));
    does(stopped, world(), "trying to bootstrap from leader 'b'", Some(JobKind::Clone));
    logs(new_member().member_with("b", |m| m.data.conn_url = None), world(), "waiting for leader to bootstrap");
    let alone = || nothing().cluster_with(|c| c.initialize = Some(SYSTEM_ID.to_string()));
    let backup = |v: &mut View| v.me.replica_method_without_leader = true;
    does(alone().change(backup), world(), "trying to bootstrap (without leader)", Some(JobKind::Clone));
    logs(
        nothing().cluster_with(|c| c.initialize = Some(String::new())).change(backup),
        world(),
        "waiting for leader to bootstrap",
    );
    // a failed copy is not repeated at once
    let job = Job::Clone { source: None, upstream: None, basebackup_only: false };
    let failed = new_member().ended(job, JobResult::Failed("x".to_owned()));
    assert_eq!(logs(failed, world(), "waiting for leader to bootstrap").finish.wake_in, Some(secs(1)));
}

#[test]
fn a_lost_data_directory_gives_the_lock_up() {
    let trace = logs(
        view().leader("a").empty(),
        world(),
        "released leader key voluntarily as data dir empty and currently leader",
    );
    assert_eq!(trace.release(), Some(None));
    assert_eq!(trace.member_key().unwrap().role, Some(Role::Uninitialized));
    let unreadable = |view: View| {
        view.empty().change(|v| {
            v.server.facts.data_dir = DataDir::Inaccessible("Permission denied".to_owned());
        })
    };
    logs(
        unreadable(view().leader("a")),
        world(),
        "released leader key voluntarily as data dir not accessible and currently leader",
    );
    logs(unreadable(view().leader("b")), world(), "data directory is not accessible: Permission denied");
    let running = view().leader("a").empty().change(|v| {
        v.server.facts.postmaster = Some(Postmaster { pid: 1, start_ticks: 1 });
    });
    assert_eq!(does(running, world(), "stop in progress", Some(JobKind::Stop)).release(), None, "the server first");
}

#[test]
fn a_bootstrap_goes_through_its_steps() {
    let fresh = || {
        view()
            .primary()
            .cluster_with(|c| {
                *c = Cluster { initialize: Some(String::new()), ..Cluster::default() };
            })
            .change(|v| {
                v.memory.bootstrap.begin();
                v.memory.callbacks.joined = false;
            })
    };
    logs(fresh().job(Job::Bootstrap, JobPhase::Working), world(), "bootstrap in progress");
    let trace = does(
        fresh().ended(Job::Bootstrap, JobResult::Done),
        world(),
        "running post_bootstrap",
        Some(JobKind::PostBootstrap),
    );
    assert!(trace.callbacks().is_empty());
    logs(fresh().replica(1000), world(), "waiting for end of recovery after bootstrap");
    logs(fresh().change(|v| v.status = None), world(), "waiting for end of recovery after bootstrap");
    let trace = logs(fresh().ended(Job::PostBootstrap, JobResult::Done), world(), "initialized a new cluster");
    let kinds: Vec<_> = trace.asked.iter().map(std::mem::discriminant).collect();
    let expected = [
        Command::Initialize { system_id: Some(SYSTEM_ID), create_only: false },
        Command::WriteConfig { data: (*view().me.dynamic_config).clone(), expect: None },
        Command::AcquireLeader,
    ];
    assert_eq!(kinds[..3], expected.iter().map(std::mem::discriminant).collect::<Vec<_>>()[..]);
    assert_eq!(trace.asked[0], expected[0]);
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnStart, Role::Primary)]);
    assert!(!trace.finish.memory.bootstrap.is_running() && trace.finish.memory.lease_until.is_some());
    assert_eq!(trace.finish.wake_in, Some(secs(0)), "the next cycle creates the slots");
    // the DCS does not respond: retry in the next cycle
    let mute = world().change(|w| w.initialize = Some(Outcome::Unreachable("no".to_owned())));
    let trace = logs(fresh().ended(Job::PostBootstrap, JobResult::Done), mute, "DCS is not accessible");
    assert!(trace.finish.memory.bootstrap.is_running() && trace.finish.memory.bootstrap.is_complete());
}

#[test]
fn a_failed_bootstrap_cleans_up_after_itself() {
    let fresh =
        || view().primary().cluster_with(|c| c.initialize = Some(String::new())).change(|v| v.memory.bootstrap.begin());
    for view in [
        fresh().ended(Job::Bootstrap, JobResult::Failed("initdb".to_owned())),
        fresh().ended(Job::Bootstrap, JobResult::Cancelled),
        fresh().ended(Job::PostBootstrap, JobResult::Failed("script".to_owned())),
        fresh().down(ControlState::InProduction),
    ] {
        let trace = does(view, world(), "", Some(JobKind::MoveDataAside));
        assert!(trace.asked.contains(&Command::CancelInitialize));
        assert_eq!(trace.finish.exit, None);
    }
    let moved = fresh().empty().change(|v| v.memory.bootstrap.fail()).ended(Job::MoveDataAside, JobResult::Done);
    let trace = logs(moved, world(), "");
    let reason = "Failed to bootstrap cluster".to_owned();
    assert_eq!(trace.finish.exit, Some(Exit { code: 1, reason, leave_postgres: false }));
}

/// The DCS became unreachable after the bootstrap, before its keys were written.
#[test]
fn a_complete_bootstrap_is_not_given_up() {
    let complete = |view: View| {
        view.cluster_with(|c| *c = Cluster { initialize: Some(String::new()), ..Cluster::default() })
            .change(|v| (v.memory.bootstrap, v.memory.callbacks.joined) = (completed_bootstrap(), false))
    };
    // Its server crashed: it is recovered normally.
    let trace = run(&complete(view().down(ControlState::InProduction)), &world());
    assert!(!trace.finish.memory.bootstrap.is_running() && trace.job() != Some(&Job::MoveDataAside), "{trace:#?}");
    assert!(!trace.all().any(|c| *c == Command::CancelInitialize));
    // The agent shuts down.
    let exit = Exit { code: 0, reason: String::new(), leave_postgres: false };
    let ending = complete(view().down(ControlState::ShutDown)).change(|v| {
        v.stopping = true;
        v.memory.process_end = Some(ProcessEnd::new(exit, v.now));
    });
    let trace = logs(ending, world(), "");
    assert!(trace.finish.exit.is_some() && trace.job().is_none());
    assert!(!trace.all().any(|c| *c == Command::CancelInitialize));
}

#[test]
fn a_leader_from_a_backup_proves_nothing_about_the_members_with_other_data() {
    let recorded = |timeline| {
        let view =
            view().primary().cluster_with(|c| *c = Cluster { initialize: Some(String::new()), ..Cluster::default() });
        let view = view.change(|v| {
            v.memory.bootstrap = completed_bootstrap();
            v.status.as_mut().unwrap().timeline = timeline;
            v.server.facts.control.as_mut().unwrap().timeline = timeline;
        });
        let trace = run(&view, &world());
        let mut before_lock = trace.asked.iter().take_while(|it| !matches!(it, Command::AcquireLeader));
        before_lock.find_map(|it| if let Command::WriteTimeline(key) = it { key.unverified_until } else { None })
    };
    let timelines = [1, 3].map(crate::types::Timeline);
    assert_eq!(timelines.map(|it| recorded(it).map(|limit| limit.0.0)), [None, Some(3)]);
}

#[test]
fn a_new_cluster_gives_way_to_data_that_came_meanwhile() {
    let view = view().primary().cluster_with(|c| c.initialize = Some("1234567890".to_owned()));
    let view = view.change(|v| v.memory.bootstrap = completed_bootstrap());
    let trace = does(view, world(), "", Some(JobKind::MoveDataAside));
    let touches =
        |c: &Command| matches!(c, Command::Initialize { .. } | Command::WriteConfig { .. } | Command::CancelInitialize);
    assert!(!trace.all().any(touches), "{trace:#?}");
}

#[test]
fn a_recovery_from_a_backup_has_no_timeout() {
    let restored = || {
        let view = view().starting(400).cluster_with(|c| c.initialize = Some(String::new()));
        view.change(|v| v.memory.bootstrap.begin())
    };
    let waiting = "waiting for end of recovery after bootstrap";
    let trace = logs(restored().ended(Job::Bootstrap, JobResult::StillStarting), world(), waiting);
    assert!(!trace.finish.memory.bootstrap.has_failed());
    assert_eq!(trace.finish.wake_in, Some(secs(1)));
    logs(restored(), world(), waiting);
}

#[test]
fn the_end_of_the_process_gives_a_bootstrap_up() {
    let ending = |view: View| {
        let exit = Exit { code: 0, reason: String::new(), leave_postgres: false };
        view.cluster_with(|c| c.initialize = Some(String::new())).change(|v| {
            v.stopping = true;
            v.memory.bootstrap.begin();
            v.memory.process_end = Some(ProcessEnd::new(exit, v.now));
        })
    };
    let cancels = |trace: &Trace| trace.all().any(|c| *c == Command::CancelInitialize);
    // first the bootstrap job is cancelled
    let trace = logs(ending(view().empty().job(Job::Bootstrap, JobPhase::Working)), world(), "");
    assert!(trace.finish.commands.contains(&Command::CancelJob) && !cancels(&trace));
    assert_eq!(trace.finish.exit, None);
    // then its data directory and the `initialize` key are removed
    let cut_short = || ending(view().down(ControlState::InProduction)).ended(Job::Bootstrap, JobResult::Cancelled);
    let trace = does(cut_short(), world(), "", Some(JobKind::MoveDataAside));
    assert!(!cancels(&trace) && trace.finish.exit.is_none());
    let trace = logs(ending(view().empty().job(Job::MoveDataAside, JobPhase::Working)), world(), "");
    assert!(!trace.finish.commands.contains(&Command::CancelJob) && trace.finish.exit.is_none());
    for view in [
        ending(view().empty()),
        ending(view().empty()).ended(Job::MoveDataAside, JobResult::Done),
        cut_short().ended(Job::MoveDataAside, JobResult::Failed("disk".to_owned())),
    ] {
        let trace = logs(view, world(), "");
        assert!(cancels(&trace));
        assert_eq!(trace.finish.exit.as_ref().map(|e| e.code), Some(0));
    }
}

#[test]
fn existing_data_is_adopted_or_refused() {
    let fresh = |view: View| view.change(|v| v.memory.callbacks.joined = false);
    let unknown = |initialize: Option<&str>| {
        let initialize = initialize.map(str::to_owned);
        fresh(view().primary().cluster_with(|c| c.initialize = initialize))
    };
    // a running primary initializes the cluster
    for (initialize, create_only) in [(None, true), (Some(""), false)] {
        let trace = logs(unknown(initialize), world(), "acquired session lock as a leader");
        assert_eq!(trace.asked[0], Command::Initialize { system_id: Some(SYSTEM_ID), create_only });
        assert_eq!(trace.callbacks(), [(CallbackEvent::OnStart, Role::Primary)]);
    }
    let taken = world().change(|w| w.initialize = Some(Outcome::Conflict));
    logs(unknown(None), taken, "failed to acquire initialize lock");
    // A history from before pg_upgrade is discarded; one that continues after initdb is kept.
    let upgraded = |view: View, time: &str| {
        let line = format!(r#"[[6,9,"no recovery target specified","{time}","b"]]"#);
        fresh(view)
            .cluster_with(|c| (c.initialize, c.history) = (None, History::parse(line.as_bytes()).map(Into::into)))
    };
    let (before, after) = ("2021-01-01T00:00:00+00:00", "2026-01-01T00:00:00+00:00");
    let trace = logs(upgraded(view().primary(), before), world(), "acquired session lock as a leader");
    assert_eq!(trace.asked[0], Command::WriteHistory(History::default()));
    let stopped = |time| upgraded(view().down(ControlState::ShutDown), time);
    does(stopped(before), world(), "starting as a secondary", Some(JobKind::Follow));
    for trace in [run(&upgraded(view().primary(), after), &world()), run(&stopped(after), &world())] {
        assert!(!trace.asked.iter().any(|command| matches!(command, Command::WriteHistory(_))));
    }
    // a running standby does not
    let trace = logs(fresh(view().cluster_with(|c| c.initialize = None)), world(), "");
    let exit = trace.finish.exit.unwrap();
    assert!(exit.code == 1 && exit.leave_postgres);
    // another cluster's data
    let foreign = |view: View| view.cluster_with(|c| c.initialize = Some("7999999999999999999".to_owned()));
    let trace = does(foreign(view().leader("b")), world(), "", Some(JobKind::Stop));
    assert_eq!(trace.finish.exit, None, "the server first");
    let trace = logs(foreign(view().leader("b")).down(ControlState::ShutDown), world(), "");
    let exit = trace.finish.exit.unwrap();
    let reason =
        "system ID mismatch, node a belongs to a different cluster: 7999999999999999999 != 7000000000000000001";
    assert_eq!((exit.code, exit.leave_postgres, exit.reason.as_str()), (1, false, reason));
    let trace = logs(
        foreign(view().primary().leader("a").paused()),
        world(),
        "PAUSE: released leader key voluntarily due to the system ID mismatch",
    );
    assert_eq!(trace.release(), Some(None));
    // after the pause the server is stopped, then the agent exits
    let resumed = foreign(view().primary().leader("a")).change(|v| v.memory.pause.was_paused = true);
    let stop = does(resumed, world(), "", Some(JobKind::Stop));
    let exit = stop.finish.memory.process_end.map(|end| end.exit).unwrap();
    assert_eq!((exit.code, exit.leave_postgres), (1, false));
    logs(
        view().change(|v| v.server.facts.control = None),
        world(),
        "data dir for the cluster is not empty, but system ID is invalid; consider doing reinitialize",
    );
}

#[test]
fn the_operator_learns_that_no_member_has_the_data_of_an_initialized_cluster() {
    let warns = |role| {
        let view = nothing().cluster_with(|c| c.initialize = Some(SYSTEM_ID.to_string())).member("b", 0);
        let trace =
            logs(view.member_with("b", |m| m.data.role = Some(role)), world(), "waiting for leader to bootstrap");
        format!("{:?}", trace.finish).contains("no running member has any")
    };
    assert_eq!([Role::Uninitialized, Role::Replica].map(warns), [true, false]);
}
