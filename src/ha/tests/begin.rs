//! Empty and foreign data directories, bootstrap.

use crate::cluster::*;
use crate::ha::memory::ProcessEnd;
use crate::ha::testing::*;
use crate::ha::{Command, Exit, Job, JobKind, JobPhase, JobResult, Outcome, View};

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
    let course = does(nothing(), world(), "trying to bootstrap a new cluster", Some(JobKind::Bootstrap));
    assert_eq!(course.asked.first(), Some(&Command::Initialize { system_id: None, create_only: true }));
    assert!(course.finish.memory.bootstrap.is_running);
    let taken = world().change(|w| w.initialize = Some(Outcome::Conflict));
    says(nothing(), taken, "failed to acquire initialize lock");
    let mute = world().change(|w| w.initialize = Some(Outcome::Unknown("late".to_owned())));
    says(nothing(), mute, "DCS is not accessible");
    let waiting = "waiting for leader to bootstrap";
    says(nothing().change(|v| v.me.may_bootstrap = false), world(), waiting);
    says(nothing().tagged(serde_json::json!({"nofailover": true})), world(), waiting);
    says(nothing().cluster_with(|c| c.initialize = Some(String::new())), world(), waiting);
    says(nothing().cluster_with(|c| c.initialize = Some(SYSTEM_ID.to_string())), world(), waiting);
    says(nothing().paused(), world(), "PAUSE: running with empty data directory");
    let refused = run(&nothing(), &world().change(|w| w.job = Some(Outcome::Conflict)));
    assert!(
        refused.finish.commands.contains(&Command::CancelInitialize) && !refused.finish.memory.bootstrap.is_running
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
    let course = does(new_member(), world(), "trying to bootstrap from leader 'b'", Some(JobKind::Clone));
    let Some(Job::Clone { source: Some(source), upstream: Some(upstream), .. }) = course.job() else { panic!() };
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
    says(new_member().member_with("b", |m| m.data.conn_url = None), world(), "waiting for leader to bootstrap");
    let alone = || nothing().cluster_with(|c| c.initialize = Some(SYSTEM_ID.to_string()));
    let backup = |v: &mut View| v.me.replica_method_without_leader = true;
    does(alone().change(backup), world(), "trying to bootstrap (without leader)", Some(JobKind::Clone));
    says(
        nothing().cluster_with(|c| c.initialize = Some(String::new())).change(backup),
        world(),
        "waiting for leader to bootstrap",
    );
    // a failed copy is not repeated at once
    let job = Job::Clone { source: None, upstream: None, basebackup_only: false };
    let failed = new_member().ended(job, JobResult::Failed("x".to_owned()));
    assert_eq!(says(failed, world(), "waiting for leader to bootstrap").finish.wake_in, Some(secs(1)));
}

#[test]
fn a_lost_data_directory_gives_the_lock_up() {
    let course = says(
        view().leader("a").empty(),
        world(),
        "released leader key voluntarily as data dir empty and currently leader",
    );
    assert_eq!(course.release(), Some(None));
    assert_eq!(course.member_key().unwrap().role, Some(Role::Uninitialized));
    let unreadable = |view: View| {
        view.empty().change(|v| {
            v.server.facts.data_dir = DataDir::Inaccessible("Permission denied".to_owned());
        })
    };
    says(
        unreadable(view().leader("a")),
        world(),
        "released leader key voluntarily as data dir not accessible and currently leader",
    );
    says(unreadable(view().leader("b")), world(), "data directory is not accessible: Permission denied");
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
                v.memory.bootstrap.is_running = true;
                v.memory.callbacks.joined = false;
            })
    };
    says(fresh().job(Job::Bootstrap, JobPhase::Working), world(), "bootstrap in progress");
    let course = does(
        fresh().ended(Job::Bootstrap, JobResult::Done),
        world(),
        "running post_bootstrap",
        Some(JobKind::PostBootstrap),
    );
    assert!(course.callbacks().is_empty());
    says(fresh().replica(1000), world(), "waiting for end of recovery after bootstrap");
    says(fresh().change(|v| v.status = None), world(), "waiting for end of recovery after bootstrap");
    let course = says(fresh().ended(Job::PostBootstrap, JobResult::Done), world(), "initialized a new cluster");
    let kinds: Vec<_> = course.asked.iter().map(std::mem::discriminant).collect();
    let expected = [
        Command::Initialize { system_id: Some(SYSTEM_ID), create_only: false },
        Command::WriteConfig { data: (*view().me.dynamic_config).clone(), expect: None },
        Command::AcquireLeader,
    ];
    assert_eq!(kinds[..3], expected.iter().map(std::mem::discriminant).collect::<Vec<_>>()[..]);
    assert_eq!(course.asked[0], expected[0]);
    assert_eq!(course.callbacks(), [(CallbackEvent::OnStart, Role::Primary)]);
    assert!(!course.finish.memory.bootstrap.is_running && course.finish.memory.lease_until.is_some());
    assert_eq!(course.finish.wake_in, Some(secs(0)), "the next cycle creates the slots");
    // the DCS does not respond: retry in the next cycle
    let mute = world().change(|w| w.initialize = Some(Outcome::Unreachable("no".to_owned())));
    let course = says(fresh().ended(Job::PostBootstrap, JobResult::Done), mute, "DCS is not accessible");
    assert!(course.finish.memory.bootstrap.is_running && course.finish.memory.bootstrap.post_bootstrap_done);
}

#[test]
fn a_failed_bootstrap_cleans_up_after_itself() {
    let fresh = || {
        view()
            .primary()
            .cluster_with(|c| c.initialize = Some(String::new()))
            .change(|v| v.memory.bootstrap.is_running = true)
    };
    for view in [
        fresh().ended(Job::Bootstrap, JobResult::Failed("initdb".to_owned())),
        fresh().ended(Job::Bootstrap, JobResult::Cancelled),
        fresh().ended(Job::PostBootstrap, JobResult::Failed("script".to_owned())),
        fresh().down(ControlState::InProduction),
    ] {
        let course = does(view, world(), "", Some(JobKind::MoveDataAside));
        assert!(course.asked.contains(&Command::CancelInitialize));
        assert_eq!(course.finish.exit, None);
    }
    let moved =
        fresh().empty().change(|v| v.memory.bootstrap.has_failed = true).ended(Job::MoveDataAside, JobResult::Done);
    let course = says(moved, world(), "");
    let reason = "Failed to bootstrap cluster".to_owned();
    assert_eq!(course.finish.exit, Some(Exit { code: 1, reason, leave_postgres: false }));
}

/// The DCS became unreachable after the bootstrap, before its keys were written.
#[test]
fn a_complete_bootstrap_is_not_given_up() {
    let complete = |view: View| {
        view.cluster_with(|c| *c = Cluster { initialize: Some(String::new()), ..Cluster::default() }).change(|v| {
            (v.memory.bootstrap.is_running, v.memory.bootstrap.post_bootstrap_done, v.memory.callbacks.joined) =
                (true, true, false)
        })
    };
    // Its server crashed: it is recovered as usual.
    let course = run(&complete(view().down(ControlState::InProduction)), &world());
    assert!(!course.finish.memory.bootstrap.is_running && course.job() != Some(&Job::MoveDataAside), "{course:#?}");
    assert!(!course.all().any(|c| *c == Command::CancelInitialize));
    // The agent shuts down.
    let exit = Exit { code: 0, reason: String::new(), leave_postgres: false };
    let ending = complete(view().down(ControlState::ShutDown)).change(|v| {
        v.stopping = true;
        v.memory.process_end = Some(ProcessEnd::new(exit, v.now));
    });
    let course = says(ending, world(), "");
    assert!(course.finish.exit.is_some() && course.job().is_none());
    assert!(!course.all().any(|c| *c == Command::CancelInitialize));
}

#[test]
fn a_new_cluster_gives_way_to_data_that_came_meanwhile() {
    let view = view().primary().cluster_with(|c| c.initialize = Some("1234567890".to_owned()));
    let view = view.change(|v| (v.memory.bootstrap.is_running, v.memory.bootstrap.post_bootstrap_done) = (true, true));
    let course = does(view, world(), "", Some(JobKind::MoveDataAside));
    let touches =
        |c: &Command| matches!(c, Command::Initialize { .. } | Command::WriteConfig { .. } | Command::CancelInitialize);
    assert!(!course.all().any(touches), "{course:#?}");
}

#[test]
fn a_recovery_from_a_backup_has_no_timeout() {
    let restored = || {
        let view = view().starting(400).cluster_with(|c| c.initialize = Some(String::new()));
        view.change(|v| v.memory.bootstrap.is_running = true)
    };
    let waiting = "waiting for end of recovery after bootstrap";
    let course = says(restored().ended(Job::Bootstrap, JobResult::StillStarting), world(), waiting);
    assert!(!course.finish.memory.bootstrap.has_failed);
    assert_eq!(course.finish.wake_in, Some(secs(1)));
    says(restored(), world(), waiting);
}

#[test]
fn the_end_of_the_process_gives_a_bootstrap_up() {
    let ending = |view: View| {
        let exit = Exit { code: 0, reason: String::new(), leave_postgres: false };
        view.cluster_with(|c| c.initialize = Some(String::new())).change(|v| {
            v.stopping = true;
            v.memory.bootstrap.is_running = true;
            v.memory.process_end = Some(ProcessEnd::new(exit, v.now));
        })
    };
    let cancels = |course: &Course| course.all().any(|c| *c == Command::CancelInitialize);
    // first the bootstrap job is cancelled
    let course = says(ending(view().empty().job(Job::Bootstrap, JobPhase::Working)), world(), "");
    assert!(course.finish.commands.contains(&Command::CancelJob) && !cancels(&course));
    assert_eq!(course.finish.exit, None);
    // then its data directory and the `initialize` key are removed
    let cut_short = || ending(view().down(ControlState::InProduction)).ended(Job::Bootstrap, JobResult::Cancelled);
    let course = does(cut_short(), world(), "", Some(JobKind::MoveDataAside));
    assert!(!cancels(&course) && course.finish.exit.is_none());
    let course = says(ending(view().empty().job(Job::MoveDataAside, JobPhase::Working)), world(), "");
    assert!(!course.finish.commands.contains(&Command::CancelJob) && course.finish.exit.is_none());
    for view in [
        ending(view().empty()),
        ending(view().empty()).ended(Job::MoveDataAside, JobResult::Done),
        cut_short().ended(Job::MoveDataAside, JobResult::Failed("disk".to_owned())),
    ] {
        let course = says(view, world(), "");
        assert!(cancels(&course));
        assert_eq!(course.finish.exit.as_ref().map(|e| e.code), Some(0));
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
        let course = says(unknown(initialize), world(), "acquired session lock as a leader");
        assert_eq!(course.asked[0], Command::Initialize { system_id: Some(SYSTEM_ID), create_only });
        assert_eq!(course.callbacks(), [(CallbackEvent::OnStart, Role::Primary)]);
    }
    let taken = world().change(|w| w.initialize = Some(Outcome::Conflict));
    says(unknown(None), taken, "failed to acquire initialize lock");
    // A history from before pg_upgrade is discarded; one that continues after initdb is kept.
    let upgraded = |view: View, time: &str| {
        let line = format!(r#"[[6,9,"no recovery target specified","{time}","b"]]"#);
        fresh(view)
            .cluster_with(|c| (c.initialize, c.history) = (None, History::parse(line.as_bytes()).map(Into::into)))
    };
    let (before, after) = ("2021-01-01T00:00:00+00:00", "2026-01-01T00:00:00+00:00");
    let course = says(upgraded(view().primary(), before), world(), "acquired session lock as a leader");
    assert_eq!(course.asked[0], Command::WriteHistory(History::default()));
    let stopped = |time| upgraded(view().down(ControlState::ShutDown), time);
    does(stopped(before), world(), "starting as a secondary", Some(JobKind::Follow));
    for course in [run(&upgraded(view().primary(), after), &world()), run(&stopped(after), &world())] {
        assert!(!course.asked.iter().any(|command| matches!(command, Command::WriteHistory(_))));
    }
    // a running standby does not
    let course = says(fresh(view().cluster_with(|c| c.initialize = None)), world(), "");
    let exit = course.finish.exit.unwrap();
    assert!(exit.code == 1 && exit.leave_postgres);
    // another cluster's data
    let foreign = |view: View| view.cluster_with(|c| c.initialize = Some("7999999999999999999".to_owned()));
    let course = does(foreign(view().leader("b")), world(), "", Some(JobKind::Stop));
    assert_eq!(course.finish.exit, None, "the server first");
    let course = says(foreign(view().leader("b")).down(ControlState::ShutDown), world(), "");
    let exit = course.finish.exit.unwrap();
    let reason =
        "system ID mismatch, node a belongs to a different cluster: 7999999999999999999 != 7000000000000000001";
    assert_eq!((exit.code, exit.leave_postgres, exit.reason.as_str()), (1, false, reason));
    let course = says(
        foreign(view().primary().leader("a").paused()),
        world(),
        "PAUSE: released leader key voluntarily due to the system ID mismatch",
    );
    assert_eq!(course.release(), Some(None));
    // after the pause the server is stopped, then the agent exits
    let resumed = foreign(view().primary().leader("a")).change(|v| v.memory.pause.was_paused = true);
    let stop = does(resumed, world(), "", Some(JobKind::Stop));
    let exit = stop.finish.memory.process_end.map(|end| end.exit).unwrap();
    assert_eq!((exit.code, exit.leave_postgres), (1, false));
    says(
        view().change(|v| v.server.facts.control = None),
        world(),
        "data dir for the cluster is not empty, but system ID is invalid; consider doing reinitialize",
    );
}
