//! Messages between the coordinator and the other actors.

use super::*;
use crate::cluster::{ClusterConfig, Postmaster};

#[test]
fn actors_are_checked_after_each_cycle_and_when_the_coordinator_stops() {
    struct Broken;
    impl Fencing for Broken {
        fn lease(&self, _until: Mono, _ttl: Duration) {}
        fn server(&self, _may_write: bool, postmaster: Option<Postmaster>) {
            assert_eq!(postmaster, None, "as if there were a bug");
        }
        fn fired(&self) -> u64 {
            0
        }
    }
    on_paused_clock(async {
        let mut fixture = fixture_with(idle, Box::new(Broken));
        for _ in 0..2 {
            assert!(fixture.checks.try_recv().is_err(), "the cycle has not ended");
            fixture.gather().await;
            fixture.checks.recv().await.unwrap();
        }
        let (load, observe, _) = fixture.requests().await;
        let before = fixture.clock.mono();
        fixture.report.facts.postmaster = Some(Postmaster { pid: 1, start_ticks: 1 });
        observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
        fixture.checks.recv().await.unwrap();
        assert_eq!(fixture.clock.mono(), before);
        tokio::task::yield_now().await;
        assert!(!fixture.coordinator.connected() && !load.reply.connected());
    });
}

/// Otherwise a stopping primary would be `running` again, which resumes the pools that were paused for it.
#[test]
fn the_report_of_a_cycle_does_not_replace_a_newer_one() {
    use crate::cluster::PgState::{Running, Stopping};
    on_paused_clock(async {
        let mut fixture = fixture(idle);
        let (load, observe, status) = fixture.requests().await;
        let [old, new] = [Running, Stopping].map(|state| ServerReport { state, ..fixture.report.clone() });
        observe.reply.do_send(Observed { ticket: observe.ticket, report: old });
        fixture.coordinator.do_send(crate::actors::messages::ServerMoved(Box::new(new)));
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        fixture.checks.recv().await.unwrap();
        assert_eq!(fixture.snapshots.borrow().server.state, Stopping);
    });
}

#[test]
fn a_stop_is_shown_to_the_rules_and_their_exit_ends_the_cycles() {
    fn rules(view: &View) -> Round {
        let exit = view.stopping.then(|| Exit { code: 0, reason: String::new(), leave_postgres: false });
        done(CycleResult { exit, ..finish(view.memory.clone()) })
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        fixture.gather().await;
        fixture.coordinator.do_send(StopAgent);
        fixture.coordinator.do_send(StopAgent);
        fixture.gather().await;
        let Got::Done(exit) = fixture.next().await else { panic!("the lifecycle actor was not notified") };
        assert_eq!(exit.code, 0);
        fixture.coordinator.do_send(Wake::Store);
        fixture.quiet(Duration::from_secs(60)).await;
    });
}

#[test]
fn a_request_reaches_the_rules_at_once_and_gets_its_response() {
    fn rules(view: &View) -> Round {
        let say = |text: &str| Response { kind: ResponseKind::Done, text: text.to_owned() };
        let responses = view.requests.iter().map(|r| (r.id, say("as you wish"))).collect();
        done(CycleResult {
            responses,
            log: vec![LogLine { level: crate::ha::Level::Info, text: "x".into() }],
            ..finish(view.memory.clone())
        })
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        fixture.gather().await;
        let (sender, answered) = oneshot::channel();
        fixture.coordinator.do_send(Ask { request: Request::CancelRestart, response: sender });
        fixture.gather().await;
        assert_eq!(answered.await.unwrap().text, "as you wish");
        let (sender, explanation) = oneshot::channel();
        fixture.coordinator.do_send(ReadJournal { response: sender });
        assert_eq!(explanation.await.unwrap().unwrap().cycle, 2);
    });
}

#[test]
fn a_new_dynamic_configuration_is_in_force_before_the_rules_are_asked() {
    fn rules(view: &View) -> Round {
        let obeyed = view.global.pause && view.me.dynamic_config.contains_key("pause");
        let command = if obeyed { Command::WatchdogActivate } else { Command::WatchdogDisable };
        done(CycleResult { commands: vec![command], ..finish(view.memory.clone()) })
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        let (load, observe, status) = fixture.requests().await;
        observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: Some(NodeStatus::default()) });
        let data: Map<String, Value> = [("pause".to_owned(), Value::Bool(true))].into_iter().collect();
        let config = Some(ClusterConfig { revision: Revision(7), data: data.clone().into() });
        let cluster = Arc::new(Cluster { config, ..Cluster::default() });
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(cluster.clone()) });
        let Got::Apply(apply) = fixture.next().await else { panic!("the config store was not asked") };
        let mut paused = (*Arc::new(settings(|_| ()))).clone();
        paused.global.pause = true;
        let applied = DynamicApplied { ticket: apply.ticket, settings: Arc::new(paused), dynamic: Arc::new(data) };
        apply.reply.do_send(applied);
        let command = fixture.command().await;
        assert_eq!(command.command, Command::WatchdogActivate);
        respond(&command, Outcome::Ok);
        assert!(fixture.snapshots.borrow().settings.global.pause);
        fixture.coordinator.do_send(SettingsChanged(Arc::new(settings(|_| ()))));
        let (load, observe, status) = fixture.requests().await;
        observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(cluster) });
        assert_eq!(
            fixture.command().await.command,
            Command::WatchdogDisable,
            "the same configuration is not applied twice"
        );
    });
}

#[test]
fn others_learn_where_the_rest_api_really_is() {
    static SEEN: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());
    fn rules(view: &View) -> Round {
        SEEN.lock().unwrap().push(view.me.api_url.clone());
        idle(view)
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        fixture.gather().await;
        let elsewhere = settings(|s| s.restapi.connect_address = "elsewhere:1".to_owned());
        let first = settings(|_| {}).restapi.api_url();
        fixture.coordinator.do_send(SettingsChanged(Arc::new(elsewhere)));
        fixture.gather().await;
        fixture.coordinator.do_send(ApiServed("http://elsewhere:1/patroni".to_owned()));
        fixture.gather().await;
        fixture.quiet(Duration::from_secs(5)).await;
        assert_eq!(*SEEN.lock().unwrap(), [first.clone(), first, "http://elsewhere:1/patroni".to_owned()]);
    });
}
