//! Failsafe mode in the coordinator: incoming calls, and the result of its own round of calls.

use super::*;
use crate::actors::messages::{HearPrimary, Verdict};
use crate::cluster::{Leader, Postmaster, Role};
use crate::dcs::DcsError;
use crate::reports::{FailsafeAnswer, FailsafeCall};
use crate::types::Lsn;
use std::sync::Mutex;

fn call(name: &str) -> FailsafeCall {
    let (conn_url, api_url) = ("postgres://p/x".to_owned(), "http://p/patroni".to_owned());
    FailsafeCall { name: name.to_owned(), conn_url, api_url, slots: None, ttl: None }
}

impl Fixture {
    async fn verdict(&self, call: FailsafeCall) -> Verdict {
        let (response, verdict) = oneshot::channel();
        self.coordinator.do_send(HearPrimary { call, response });
        verdict.await.unwrap()
    }

    /// Provides the inputs of a cycle.
    async fn view(&mut self, cluster: Result<Cluster, DcsError>, status: Option<NodeStatus>) {
        let (load, observe, response) = self.requests().await;
        load.reply.do_send(ClusterLoaded { ticket: load.ticket, result: cluster.map(Arc::new) });
        observe.reply.do_send(Observed { ticket: observe.ticket, report: self.report.clone() });
        response.reply.do_send(StatusResponse { ticket: response.ticket, status });
    }

    fn server(&mut self, role: Role, standby: bool) {
        self.report.role = role;
        self.report.promote_signal = (role == Role::Promoted).then_some(crate::reports::PromoteSignal::Pending);
        self.report.facts.postmaster = Some(Postmaster { pid: 100, start_ticks: 1 });
        self.report.facts.recovery_files = standby;
    }
}

fn standby() -> Option<NodeStatus> {
    Some(NodeStatus { in_recovery: true, replay_lsn: Some(Lsn(700)), ..NodeStatus::default() })
}

fn led(by: &str) -> Cluster {
    let leader = Leader { name: by.into(), own_session: false, revision: Revision(1) };
    Cluster { leader: Some(leader), ..Cluster::default() }
}

fn unreachable() -> Result<Cluster, DcsError> {
    Err(DcsError::Unreachable("away".to_owned()))
}

/// Tries to acquire the lock in each cycle.
fn racer(view: &View) -> Round {
    if view.done.is_empty() { need(vec![Command::AcquireLeader]) } else { idle(view) }
}

/// Polls a member first.
fn careful(view: &View) -> Round {
    match view.done.len() {
        0 => need(vec![Command::PollPeers(Vec::new())]),
        1 => need(vec![Command::AcquireLeader]),
        _ => done(CycleResult { commands: vec![Command::CancelJob], ..finish(view.memory.clone()) }),
    }
}

#[test]
fn a_promise_counts_also_in_the_cycle_that_was_open() {
    for called in [true, false] {
        on_paused_clock(async move {
            let mut fixture = fixture(careful);
            fixture.server(Role::Replica, true);
            fixture.view(Ok(Cluster::default()), standby()).await;
            let poll = fixture.command().await;
            if called {
                assert_eq!(fixture.verdict(call("b")).await, Verdict::Accepted(Some(Lsn(700))));
            }
            respond(&poll, Outcome::Peers(Vec::new()));
            let next = if called { Command::CancelJob } else { Command::AcquireLeader };
            assert_eq!(fixture.command().await.command, next);
        });
    }
}

#[test]
fn a_winner_that_was_suspended_after_its_poll_learns_the_age_of_the_responses() {
    fn checks(view: &View) -> Round {
        match view.done.get(1) {
            Some((_, Outcome::Leased { took, .. })) if *took < Duration::from_secs(50) => idle(view),
            _ => careful(view),
        }
    }
    on_paused_clock(async {
        let mut fixture = fixture(checks);
        fixture.server(Role::Replica, true);
        fixture.view(Ok(Cluster::default()), standby()).await;
        respond(&fixture.command().await, Outcome::Peers(Vec::new()));
        tokio::time::advance(Duration::from_secs(60)).await;
        let acquire = fixture.command().await;
        assert_eq!(acquire.command, Command::AcquireLeader);
        respond(&acquire, Outcome::leased(fixture.clock.mono() + Duration::from_secs(30)));
        let next = tokio::time::timeout(Duration::from_secs(1), fixture.command()).await;
        assert_eq!(next.unwrap().command, Command::CancelJob);
    });
}

fn refused(text: &str) -> Verdict {
    Verdict::Refused(text.to_owned())
}

#[test]
fn a_standby_accepts_a_failsafe_call() {
    static SEEN: Mutex<Vec<Option<Mono>>> = Mutex::new(Vec::new());
    fn notes(view: &View) -> Round {
        SEEN.lock().unwrap().push(view.caller.as_ref().map(|c| c.until));
        idle(view)
    }
    on_paused_clock(async {
        let mut fixture = fixture(notes);
        assert_eq!(fixture.verdict(call("b")).await, Verdict::Accepted(None), "before anything is known");
        let until = fixture.clock.mono() + Duration::from_secs(30);
        assert_eq!(fixture.snapshots.borrow().failsafe_until, Some(until));
        fixture.server(Role::Replica, true);
        fixture.view(unreachable(), standby()).await;
        let (load, ..) = fixture.requests().await;
        assert_eq!(load.ticket.cycle, 2);
        assert_eq!(*SEEN.lock().unwrap(), [Some(until)], "it is in the view of the cycle that was open");
        // A longer `ttl` of the caller extends the promise; a shorter one does not shorten it.
        let longer = FailsafeCall { ttl: Some(Duration::from_secs(60)), ..call("b") };
        assert_eq!(fixture.verdict(longer).await, Verdict::Accepted(Some(Lsn(700))));
        let until = fixture.clock.mono() + Duration::from_secs(60);
        assert_eq!(
            fixture.verdict(FailsafeCall { ttl: Some(Duration::ZERO), ..call("b") }).await,
            Verdict::Accepted(Some(Lsn(700)))
        );
        assert_eq!(fixture.snapshots.borrow().failsafe_until, Some(until));
        assert_eq!(
            fixture.verdict(call("c")).await,
            Verdict::Accepted(Some(Lsn(700))),
            "the lead has passed on meanwhile"
        );
        assert_eq!(fixture.snapshots.borrow().failsafe_until, Some(until), "the earlier promise holds");
        assert!(matches!(fixture.verdict(call(&settings(|_| ()).name)).await, Verdict::Refused(_)), "my own name");
    });
}

#[test]
fn a_leader_or_imminent_leader_rejects_failsafe_calls() {
    for (role, files, status, verdict) in [
        (Role::Primary, false, Some(NodeStatus::default()), refused("Running as a leader")),
        (Role::Primary, false, None, refused("Running as a leader")),
        (Role::Promoted, true, standby(), refused("Running as a leader")),
        (Role::Replica, true, standby(), Verdict::Accepted(Some(Lsn(700)))),
    ] {
        on_paused_clock(async move {
            let mut fixture = fixture(idle);
            fixture.server(role, files);
            fixture.view(unreachable(), status).await;
            fixture.requests().await;
            assert_eq!(fixture.verdict(call("b")).await, verdict, "{role:?}");
        });
    }
    // The lock is acquired, but the server is not a primary yet.
    on_paused_clock(async {
        let mut fixture = fixture(leader);
        fixture.server(Role::Replica, true);
        fixture.view(Ok(Cluster::default()), standby()).await;
        let renew = fixture.command().await;
        respond(&renew, Outcome::leased(fixture.clock.mono() + Duration::from_secs(30)));
        fixture.command().await;
        assert_eq!(fixture.verdict(call("b")).await, refused("Running as a leader"));
    });
    // The attempt to acquire the lock is in progress.
    on_paused_clock(async {
        let mut fixture = fixture(racer);
        fixture.server(Role::Replica, true);
        fixture.view(Ok(Cluster::default()), standby()).await;
        let acquire = fixture.command().await;
        assert_eq!(fixture.verdict(call("b")).await, refused("Running as a leader"));
        respond(&acquire, Outcome::Conflict);
        fixture.requests().await;
        assert_eq!(fixture.verdict(call("b")).await, Verdict::Accepted(Some(Lsn(700))));
    });
}

#[test]
fn a_call_is_rejected_if_the_dcs_shows_another_leader() {
    on_paused_clock(async {
        let mut fixture = fixture(idle);
        fixture.server(Role::Replica, true);
        fixture.view(Ok(led("c")), standby()).await;
        fixture.requests().await;
        assert_eq!(fixture.verdict(call("b")).await, refused("c has the leader lock"));
        assert_eq!(fixture.verdict(call("c")).await, Verdict::Accepted(Some(Lsn(700))), "its key has not run out yet");
    });
    // The leader may have changed since the DCS was last read.
    on_paused_clock(async {
        let mut fixture = fixture(idle);
        fixture.server(Role::Replica, true);
        fixture.view(Ok(led("c")), standby()).await;
        fixture.view(unreachable(), standby()).await;
        fixture.requests().await;
        assert_eq!(fixture.verdict(call("b")).await, Verdict::Accepted(Some(Lsn(700))));
    });
}

/// Calls `b` in each cycle.
fn caller(view: &View) -> Round {
    if view.done.is_empty() {
        let (call, ttl) = (Box::new(call("a")), Duration::from_secs(30));
        need(vec![Command::CallFailsafe { call, ttl, members: vec![("b".to_owned(), "http://b".to_owned())] }])
    } else {
        done(CycleResult { commands: vec![Command::CancelJob], ..finish(view.memory.clone()) })
    }
}

/// Records the deadlines sent to the fence.
struct RecordedFence(mpsc::UnboundedSender<Mono>);

impl Fencing for RecordedFence {
    fn lease(&self, until: Mono, _: Duration) {
        self.0.send(until).unwrap();
    }

    fn server(&self, _: bool, _: Option<Postmaster>) {}

    fn fired(&self) -> u64 {
        0
    }
}

#[test]
fn only_a_unanimous_failsafe_round_extends_the_fence_deadline() {
    for accepted in [true, false] {
        on_paused_clock(async move {
            let (sender, mut deadlines) = mpsc::unbounded_channel();
            let mut fixture = fixture_with(caller, Box::new(RecordedFence(sender)));
            fixture.server(Role::Primary, false);
            fixture.view(unreachable(), Some(NodeStatus::default())).await;
            let called = fixture.command().await;
            assert_eq!(called.time_limit, Duration::from_millis(4200), "two tries");
            let until = fixture.clock.mono() + Duration::from_secs(30);
            let responses = vec![FailsafeAnswer { name: "b".to_owned(), accepted, refused: false, position: None }];
            respond(&called, Outcome::Failsafe { until, answers: responses });
            fixture.command().await;
            let expected = accepted.then_some(until);
            assert_eq!((deadlines.try_recv().ok(), deadlines.try_recv().ok()), (expected, None));
            let seen = fixture.snapshots.borrow().clone();
            assert_eq!(
                (seen.lease_until, seen.failsafe_until),
                (None, None),
                "the rules of this test remember nothing"
            );
        });
    }
}
