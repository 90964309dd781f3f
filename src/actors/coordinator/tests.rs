//! Cycles on a paused clock, with the test acting as all other actors.

use super::*;
use crate::actors::config_store::DynamicApplied;
use crate::actors::messages::{
    ApiServed, Ask, ClusterLoaded, Executed, Observed, SettingsChanged, StatusResponse, Wake,
};
use crate::api::Snapshot;
use crate::cluster::{Cluster, NodeStatus, Revision};
use crate::fencing::NoFence;
use crate::ha::{
    Command, CycleResult, Decision, Job, JobEnd, JobId, JobResult, LogLine, Outcome, Request, Response, ResponseKind,
    ServerReport,
};
use crate::reports::{FailsafeAnswer, FailsafeCall};
use crate::test_settings::settings;
use crate::types::Wall;
use actix::{Addr, Handler};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// What the coordinator sent to others.
enum Got {
    Load(LoadCluster),
    Observe(Observe),
    Status(QueryStatus),
    Execute(Execute),
    Apply(ApplyDynamic),
    Done(Exit),
}

struct Probe(mpsc::UnboundedSender<Got>);

impl Actor for Probe {
    type Context = Context<Self>;
}

macro_rules! passes_on {
    ($($message:ty => $got:expr),*) => {$(
        impl Handler<$message> for Probe {
            type Result = ();
            fn handle(&mut self, msg: $message, _ctx: &mut Self::Context) {
                self.0.send($got(msg)).unwrap();
            }
        }
    )*};
}

passes_on!(LoadCluster => Got::Load, Observe => Got::Observe, QueryStatus => Got::Status, Execute => Got::Execute,
           ApplyDynamic => Got::Apply, AgentDone => |done: AgentDone| Got::Done(done.0));

/// Replaces the watchdog and records the lease renewals.
struct Fed(mpsc::UnboundedSender<Mono>);

impl Actor for Fed {
    type Context = Context<Self>;
}

impl Handler<LeadRenewed> for Fed {
    type Result = ();
    fn handle(&mut self, msg: LeadRenewed, _ctx: &mut Self::Context) {
        self.0.send(msg.until).unwrap();
    }
}

/// Replaces the lifecycle actor and records the checks after each cycle.
struct CheckRecorder(mpsc::UnboundedSender<CheckActors>);

impl Actor for CheckRecorder {
    type Context = Context<Self>;
}

impl Handler<CheckActors> for CheckRecorder {
    type Result = ();
    fn handle(&mut self, msg: CheckActors, _ctx: &mut Self::Context) {
        self.0.send(msg).ok();
    }
}

impl Handler<DataDirExists> for Probe {
    type Result = ();
    fn handle(&mut self, _msg: DataDirExists, _ctx: &mut Self::Context) {}
}

struct Fixture {
    got: mpsc::UnboundedReceiver<Got>,
    fed: mpsc::UnboundedReceiver<Mono>,
    checks: mpsc::UnboundedReceiver<CheckActors>,
    coordinator: Addr<Coordinator>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Clock,
    report: ServerReport,
}

fn fixture(decide: fn(&View) -> Round) -> Fixture {
    fixture_with(decide, Box::new(NoFence))
}

fn fixture_with(decide: fn(&View) -> Round, fence: Box<dyn Fencing>) -> Fixture {
    fixture_of(decide, fence, settings(|_| ()))
}

fn fixture_of(decide: fn(&View) -> Round, fence: Box<dyn Fencing>, settings: Settings) -> Fixture {
    let settings = Arc::new(settings);
    let (sender, got) = mpsc::unbounded_channel();
    let probe = Probe(sender).start();
    let (feed, fed) = mpsc::unbounded_channel();
    let (look, checks) = mpsc::unbounded_channel();
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    let (publisher, snapshots) = SnapshotPublisher::new(settings.clone(), clock.mono(), Arc::new(|| (0, 0)));
    let report = snapshots.borrow().server.clone();
    let partners = Partners {
        load: probe.clone().recipient(),
        store: probe.clone().recipient(),
        observe: probe.clone().recipient(),
        server: probe.clone().recipient(),
        status: probe.clone().recipient(),
        slots: probe.clone().recipient(),
        sync: probe.clone().recipient(),
        peers: probe.clone().recipient(),
        callbacks: probe.clone().recipient(),
        watchdog: probe.clone().recipient(),
        membership: None,
        renewals: vec![Fed(feed).start().recipient()],
        config: probe.clone().recipient(),
        data_dir_seen: probe.clone().recipient(),
    };
    let coordinator = Coordinator::new(Parts {
        clock: clock.clone(),
        decide,
        partners,
        fence,
        publisher,
        journal: Journal::in_memory(),
        lifecycle: probe.recipient(),
        actor_check: CheckRecorder(look).start().recipient(),
        settings,
        dynamic: Arc::default(),
        memory: Memory::default(),
    })
    .start();
    Fixture { got, fed, checks, coordinator, snapshots, clock, report }
}

impl Fixture {
    async fn next(&mut self) -> Got {
        tokio::time::timeout(Duration::from_secs(3600), self.got.recv()).await.unwrap().unwrap()
    }

    /// Receives the three initial requests of a cycle.
    async fn requests(&mut self) -> (LoadCluster, Observe, QueryStatus) {
        match (self.next().await, self.next().await, self.next().await) {
            (Got::Load(load), Got::Observe(observe), Got::Status(status)) => (load, observe, status),
            _ => panic!("a cycle asks for store, server and status"),
        }
    }

    /// Replies to them as for a stopped server.
    async fn gather(&mut self) -> u64 {
        let (load, observe, status) = self.requests().await;
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
        observe.reply.do_send(Observed { ticket: observe.ticket, report: self.report.clone() });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        load.ticket.cycle
    }

    async fn command(&mut self) -> Execute {
        match self.next().await {
            Got::Execute(execute) => execute,
            _ => panic!("a command was expected"),
        }
    }

    /// Asserts that nothing is sent within this time.
    async fn quiet(&mut self, time: Duration) {
        assert!(tokio::time::timeout(time, self.got.recv()).await.is_err(), "something was sent");
    }
}

fn respond(execute: &Execute, outcome: Outcome) {
    execute.reply.do_send(Executed { ticket: execute.ticket, outcome });
}

fn finish(memory: Memory) -> CycleResult {
    CycleResult {
        rule: Decision::StoreSilent,
        sentence: "nothing".to_owned(),
        log: Vec::new(),
        memory,
        commands: Vec::new(),
        events: Vec::new(),
        responses: Vec::new(),
        wake_in: None,
        refused: None,
        exit: None,
    }
}

fn need(commands: Vec<Command>) -> Round {
    Round::Need { commands, log: Vec::new() }
}

fn done(finish: CycleResult) -> Round {
    Round::Done(Box::new(finish))
}

/// Does nothing in each cycle.
fn idle(view: &View) -> Round {
    done(finish(view.memory.clone()))
}

/// Renews the lease, stores it in the memory, and writes the status at the end.
fn leader(view: &View) -> Round {
    match view.done.first() {
        None => need(vec![Command::RenewLeader]),
        Some((_, Outcome::Leased { until, .. })) => done(CycleResult {
            commands: vec![Command::CancelInitialize, Command::CancelJob],
            ..finish(Memory { lease_until: Some(*until), ..view.memory.clone() })
        }),
        Some(_) => done(finish(Memory { lease_until: None, ..view.memory.clone() })),
    }
}

fn on_paused_clock<F: Future<Output = ()>>(test: F) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    actix::System::with_tokio_rt(runtime).block_on(test);
}

#[test]
fn a_cycle_gathers_renews_writes_in_order_and_comes_again_on_schedule() {
    on_paused_clock(async {
        let mut fixture = fixture(leader);
        let start = fixture.clock.mono();
        assert_eq!(fixture.gather().await, 1);
        let renew = fixture.command().await;
        assert_eq!((renew.command.clone(), renew.time_limit), (Command::RenewLeader, Duration::from_secs(10)));
        let until = fixture.clock.mono() + Duration::from_secs(30);
        respond(&renew, Outcome::leased(until));
        let first = fixture.command().await;
        assert_eq!(fixture.snapshots.borrow().lease_until, Some(until), "the lease is published before the cycle ends");
        assert_eq!(first.command, Command::CancelInitialize);
        fixture.quiet(Duration::from_millis(500)).await;
        respond(&first, Outcome::Ok);
        let second = fixture.command().await;
        assert_eq!(second.command, Command::CancelJob);
        respond(&second, Outcome::Ok);
        let (load, ..) = fixture.requests().await;
        assert_eq!(load.ticket.cycle, 2);
        assert_eq!(fixture.clock.mono().since(start), Duration::from_secs(10));
    });
}

/// Sends failsafe calls instead of renewing in the DCS.
fn calls(view: &View) -> Round {
    let (name, url) = ("a".to_owned(), "http://a".to_owned());
    let call = FailsafeCall { name, conn_url: url.clone(), api_url: url, slots: None, ttl: None };
    let command = Command::CallFailsafe { call: Box::new(call), ttl: Duration::from_secs(30), members: Vec::new() };
    if view.done.is_empty() { need(vec![command]) } else { done(finish(view.memory.clone())) }
}

#[test]
fn a_failsafe_round_also_feeds_the_watchdog() {
    on_paused_clock(async {
        for accepted in [true, false] {
            let mut fixture = fixture(calls);
            fixture.gather().await;
            let call = fixture.command().await;
            let until = fixture.clock.mono() + Duration::from_secs(30);
            let responses = vec![FailsafeAnswer { name: "b".to_owned(), accepted, refused: false, position: None }];
            respond(&call, Outcome::Failsafe { until, answers: responses });
            fixture.quiet(Duration::from_millis(500)).await;
            assert_eq!(fixture.fed.try_recv().ok(), accepted.then_some(until));
        }
    });
}

#[test]
fn a_dcs_read_times_out_after_retry_timeout() {
    fn rules(view: &View) -> Round {
        assert_eq!(view.cluster.as_ref().unwrap_err().reason, "the DCS request timed out");
        assert!(view.now.since(view.server.facts.at) >= Duration::from_secs(10));
        done(CycleResult { commands: vec![Command::WatchdogDisable], ..finish(view.memory.clone()) })
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        let (_load, observe, status) = fixture.requests().await;
        observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        assert_eq!(fixture.command().await.command, Command::WatchdogDisable);
    });
}

#[test]
fn a_write_without_response_is_unknown_and_its_late_response_is_dropped() {
    on_paused_clock(async {
        let mut fixture = fixture(leader);
        fixture.gather().await;
        let renew = fixture.command().await;
        let (_, observe, _) = fixture.requests().await;
        assert_eq!(observe.ticket.cycle, 2, "the first cycle has ended without an answer");
        respond(&renew, Outcome::leased(fixture.clock.mono() + Duration::from_secs(30)));
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(fixture.snapshots.borrow().lease_until, None);
    });
}

#[test]
fn without_a_report_of_the_server_nothing_is_decided_and_late_ended_jobs_are_kept() {
    fn rules(view: &View) -> Round {
        assert_eq!(view.cycle, 2);
        let ids: Vec<u64> = view.server.ended.iter().map(|e| e.id.0).collect();
        assert_eq!(ids, [1, 2]);
        done(CycleResult { commands: vec![Command::WatchdogDisable], ..finish(view.memory.clone()) })
    }
    let ended = |id, at| JobEnd { id: JobId(id), job: Job::CrashRecovery, result: JobResult::Done, at };
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        let (load, observe, status) = fixture.requests().await;
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        tokio::time::sleep(Duration::from_secs(6)).await;
        let at = fixture.clock.mono();
        let late = ServerReport { ended: vec![ended(1, at)], ..fixture.report.clone() };
        observe.reply.do_send(Observed { ticket: observe.ticket, report: late });
        fixture.report.ended = vec![ended(2, at)];
        fixture.gather().await;
        assert_eq!(fixture.command().await.command, Command::WatchdogDisable);
    });
}

#[test]
fn wake_ups_coalesce_and_those_of_an_open_cycle_lead_to_one_more() {
    on_paused_clock(async {
        let mut fixture = fixture(idle);
        let (load, observe, status) = fixture.requests().await;
        for _ in 0..3 {
            fixture.coordinator.do_send(Wake::Store);
            fixture.coordinator.do_send(Wake::Request);
        }
        fixture.quiet(Duration::from_millis(100)).await;
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
        observe.reply.do_send(Observed { ticket: observe.ticket, report: fixture.report.clone() });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        let before = fixture.clock.mono();
        assert_eq!(fixture.gather().await, 2);
        assert_eq!(fixture.clock.mono().since(before), Duration::from_millis(2));
        fixture.quiet(Duration::from_secs(10)).await;
        assert_eq!(fixture.gather().await, 3, "on schedule, half a second late as no leader");
        fixture.quiet(Duration::from_secs(1)).await;
        fixture.coordinator.do_send(Wake::PostmasterExit);
        let before = fixture.clock.mono();
        assert_eq!(fixture.gather().await, 4);
        assert_eq!(fixture.clock.mono(), before);
    });
}

#[test]
fn while_the_store_is_unreachable_the_server_is_looked_at_when_something_happens_to_it() {
    fn rules(view: &View) -> Round {
        let newest = view.server.state == crate::cluster::PgState::Crashed;
        let command =
            if newest && view.server.ended.len() == 2 { Command::WatchdogActivate } else { Command::WatchdogDisable };
        done(CycleResult { commands: vec![command], ..finish(view.memory.clone()) })
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        let (load, observe, status) = fixture.requests().await;
        let ended =
            || vec![JobEnd { id: JobId(1), job: Job::CrashRecovery, result: JobResult::Done, at: Mono::default() }];
        let report = ServerReport { ended: ended(), ..fixture.report.clone() };
        observe.reply.do_send(Observed { ticket: observe.ticket, report });
        status.reply.do_send(StatusResponse { ticket: status.ticket, status: None });
        fixture.coordinator.do_send(Wake::Job);
        let Got::Observe(again) = fixture.next().await else { panic!("the server was not looked at") };
        let state = crate::cluster::PgState::Crashed;
        again.reply.do_send(Observed {
            ticket: again.ticket,
            report: ServerReport { state, ended: ended(), ..fixture.report.clone() },
        });
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(fixture.snapshots.borrow().server.state, state);
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: Ok(Arc::new(Cluster::default())) });
        assert_eq!(
            fixture.command().await.command,
            Command::WatchdogActivate,
            "the newest report with all ends of jobs"
        );
    });
}

#[test]
fn rules_that_reach_no_decision_abort_only_one_cycle() {
    fn rules(view: &View) -> Round {
        if view.cycle == 1 { need(vec![Command::WatchdogActivate]) } else { idle(view) }
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        fixture.gather().await;
        for _ in 0..crate::ha::MAX_ROUNDS {
            let command = fixture.command().await;
            respond(&command, Outcome::Ok);
        }
        assert_eq!(fixture.gather().await, 2);
    });
}

#[test]
fn rules_that_panic_cost_one_cycle() {
    fn rules(view: &View) -> Round {
        assert!(view.cycle != 1, "as if there were a bug");
        idle(view)
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        fixture.gather().await;
        assert_eq!(fixture.gather().await, 2);
        assert_eq!(fixture.gather().await, 3);
    });
}

#[path = "lease_tests.rs"]
mod lease;

#[path = "failsafe_tests.rs"]
mod failsafe;

#[path = "partner_tests.rs"]
mod partners;

#[test]
fn invariant_violations_are_detected() {
    fn rules(view: &View) -> Round {
        if !view.done.is_empty() {
            return idle(view);
        }
        let promotion = need(vec![Command::StartJob(Job::Promote { wait: Duration::ZERO, timeline: None })]);
        assert_eq!(cycle_log::violations(view, &promotion), 1, "without a lease");
        assert_eq!(cycle_log::violations(view, &idle(view)), 0);
        need(vec![Command::RenewLeader])
    }
    on_paused_clock(async {
        let mut fixture = fixture(rules);
        fixture.gather().await;
        assert_eq!(fixture.command().await.command, Command::RenewLeader, "the rules have panicked");
    });
}
