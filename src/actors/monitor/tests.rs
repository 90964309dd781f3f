//! Monitor, slot manager and callback runner on a paused clock, against a scripted PostgreSQL.

use crate::actors::messages::{AskStatus, Execute, QueryStatus};
use crate::actors::testing::scripted_postgres::ScriptedPostgres;
use crate::actors::testing::testbed::{SECOND, TICKET, Testbed, ear, ms, paused};
use crate::actors::{CallbackRunner, PostgresMonitor, SlotManager};
use crate::api::Freshness;
use crate::cluster::{CallbackEvent, NodeStatus, Role, SlotKind, SlotPlan, SlotReport, WantedSlot};
use crate::ha::{Command, Outcome};
use crate::types::Lsn;
use actix::{Actor, Addr};
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn requests_share_a_status_query_and_rest_is_not_kept_waiting() {
    paused(async {
        let testbed = Testbed::primary().await;
        testbed.postgres.calls.borrow_mut().clear();
        let seen = testbed.supervisor.clone().recipient();
        let monitor = PostgresMonitor::new(testbed.postgres.clone(), testbed.clock.clone(), seen).start();
        let (reply, mut responses) = ear();
        for _ in 0..3 {
            monitor.do_send(QueryStatus { ticket: TICKET, reply: reply.clone() });
        }
        for _ in 0..3 {
            assert!(responses.recv().await.unwrap().status.is_some());
        }
        assert_eq!(testbed.postgres.called(), ["status"]);
        let ask = |max_age: Duration| {
            let (response, given) = tokio::sync::oneshot::channel();
            monitor.do_send(AskStatus { freshness: Freshness::Recent(max_age), time_limit: ms(500), response });
            given
        };
        assert!(ask(SECOND).await.unwrap().is_some());
        assert_eq!(testbed.postgres.called(), ["status"]);
        // A status is not reused after its session has ended.
        testbed.postgres.session.take();
        assert!(ask(SECOND).await.unwrap().is_some());
        assert_eq!(testbed.postgres.called(), ["status", "status"]);
        sleep(2 * SECOND).await;
        // The server is frozen: the last status is returned.
        testbed.postgres.status_takes.set(3600 * SECOND);
        let before = testbed.clock.mono();
        assert!(ask(SECOND).await.unwrap().is_some());
        assert_eq!(testbed.clock.mono().since(before), ms(500));
        // After one second without a response, the last status is stale and requests no longer wait.
        sleep(ms(500)).await;
        let before = testbed.clock.mono();
        assert!(ask(SECOND).await.unwrap().is_none());
        assert_eq!(testbed.clock.mono(), before);
        // The query times out, which leaves no status to reuse.
        sleep(20 * SECOND).await;
        assert!(ask(SECOND).await.unwrap().is_none());
    });
}

#[test]
fn at_most_one_checkup_starts_in_a_second() {
    paused(async {
        let testbed = Testbed::primary().await;
        let seen = testbed.supervisor.clone().recipient();
        let monitor = PostgresMonitor::new(testbed.postgres.clone(), testbed.clock.clone(), seen).start();
        let ask = async || {
            let (response, given) = tokio::sync::oneshot::channel();
            monitor.do_send(super::checkup::AskCheckup { response });
            given.await.unwrap();
        };
        let began = testbed.clock.mono();
        for second in 0..3 {
            tokio::join!(ask(), ask());
            assert_eq!(testbed.clock.mono().since(began).as_secs(), second);
        }
    });
}

/// Sends the request of a member at once, and returns the future position.
fn ask_position(monitor: &Addr<PostgresMonitor>) -> impl Future<Output = Option<Lsn>> {
    let (response, given) = tokio::sync::oneshot::channel();
    monitor.do_send(AskStatus { freshness: Freshness::Current, time_limit: ms(1500), response });
    async { given.await.unwrap().map(|reported| reported.status.position()) }
}

#[test]
fn a_member_gets_no_position_of_a_standby_from_before_its_request() {
    for (in_recovery, query_takes, expected) in [(true, 700, Some(2)), (true, 900, None), (false, 900, Some(1))] {
        paused(async move {
            let testbed = Testbed::primary().await;
            let (postgres, seen) = (ScriptedPostgres::new(), testbed.supervisor.clone().recipient());
            let monitor = PostgresMonitor::new(postgres.clone(), testbed.clock.clone(), seen).start();
            let move_to = |lsn| {
                let status =
                    NodeStatus { in_recovery, write_lsn: lsn, receive_lsn: Some(lsn), ..NodeStatus::default() };
                *postgres.status.borrow_mut() = Ok(status);
            };
            move_to(Lsn(1));
            postgres.status_takes.set(ms(query_takes));
            let first = ask_position(&monitor);
            sleep(ms(100)).await;
            let during_query = [ask_position(&monitor), ask_position(&monitor)];
            assert_eq!(first.await, Some(Lsn(1)));
            move_to(Lsn(2));
            for position in during_query {
                assert_eq!(position.await, expected.map(Lsn), "{in_recovery} {query_takes}");
            }
            assert_eq!(postgres.called(), ["status", "status"]);

            sleep(SECOND).await;
            postgres.status_takes.set(3600 * SECOND);
            assert_eq!(ask_position(&monitor).await, (!in_recovery).then_some(Lsn(2)), "frozen");
            assert_eq!(ask_position(&monitor).await, None, "unresponsive");
        });
    }
}

#[test]
fn logical_slots_are_advanced_beside_the_passes() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        let slots = SlotManager::new(postgres.clone()).start();
        let (reply, mut responses) = ear();
        let logical = |name: &str| {
            let kind = SlotKind::Logical { database: "d".to_owned(), plugin: "p".to_owned() };
            WantedSlot { kind, ..WantedSlot::physical(name, None) }
        };
        let sync = |name: &str, primary| {
            let command = Command::SyncSlots(SlotPlan { slots: vec![logical(name)], primary, ..SlotPlan::default() });
            slots.do_send(Execute { ticket: TICKET, command, time_limit: 2 * SECOND, reply: reply.clone() });
        };
        // Decoding takes a minute. Passes continue, and afterwards only the newest plan is used.
        postgres.advances_take.set(60 * SECOND);
        for name in ["a", "b", "c"] {
            sync(name, false);
            assert!(matches!(responses.recv().await.unwrap().outcome, Outcome::Slots(_)));
        }
        sleep(300 * SECOND).await;
        assert_eq!(postgres.called(), ["sync_slots", "advance_slots a", "sync_slots", "sync_slots", "advance_slots c"]);
        // A primary advances no slots.
        postgres.calls.borrow_mut().clear();
        sync("a", true);
        assert!(matches!(responses.recv().await.unwrap().outcome, Outcome::Slots(_)));
        sleep(SECOND).await;
        assert_eq!(postgres.called(), ["sync_slots"]);
    });
}

#[test]
fn one_pass_over_the_slots_at_a_time_and_each_within_its_timeout() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        let slots = SlotManager::new(postgres.clone()).start();
        let (reply, mut responses) = ear();
        let plan = |name: &str| SlotPlan { slots: vec![WantedSlot::physical(name, None)], ..SlotPlan::default() };
        let there = |name: &str| {
            Outcome::Slots(SlotReport { slots: vec![(name.to_owned(), None, false)], ..SlotReport::default() })
        };
        let sync = |name: &str| {
            let command = Command::SyncSlots(plan(name));
            slots.do_send(Execute { ticket: TICKET, command, time_limit: 2 * SECOND, reply: reply.clone() });
        };
        sync("b");
        assert_eq!(responses.recv().await.unwrap().outcome, there("b"));
        postgres.slots_take.set(3 * SECOND);
        sync("b");
        sync("c");
        assert!(matches!(responses.recv().await.unwrap().outcome, Outcome::Unknown(_)));
        assert!(matches!(responses.recv().await.unwrap().outcome, Outcome::Unknown(_)));
        sleep(10 * SECOND).await;
        // The plan whose request had timed out was not executed.
        assert_eq!(postgres.called().len(), 2);
        postgres.slots_take.set(ms(5));
        sync("d");
        assert_eq!(responses.recv().await.unwrap().outcome, there("d"));
    });
}

#[test]
fn callbacks_know_a_promoted_server_as_primary() {
    paused(async {
        let postgres = ScriptedPostgres::new();
        let runner = CallbackRunner::new(postgres.clone()).start();
        let (reply, mut responses) = ear();
        let command = Command::Callback { event: CallbackEvent::OnRoleChange, role: Role::Promoted };
        runner.do_send(Execute { ticket: TICKET, command, time_limit: SECOND, reply });
        assert_eq!(responses.recv().await.unwrap().outcome, Outcome::Ok);
        assert_eq!(postgres.called(), ["callback OnRoleChange primary"]);
    });
}

#[tokio::test]
async fn a_missing_certificate_is_not_taken_for_a_stopped_server() {
    use crate::postgres::connection::{options::SessionOptions, session::Session, tls::Tls};
    let pairs = [("host", "/nowhere"), ("user", "u"), ("sslmode", "verify-ca"), ("sslrootcert", "/nowhere/root.crt")];
    let conn = pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let socket = Session::open(&conn, &SessionOptions::short("")).await.err().unwrap();
    assert!(matches!(socket.clone().into(), crate::postgres::PgError::ServerDown(_)), "{socket}");
    let certificate = Tls::of(&conn, false).unwrap().session("host").unwrap_err();
    assert!(matches!(certificate.clone().into(), crate::postgres::PgError::NoConnection(_)), "{certificate}");
}
