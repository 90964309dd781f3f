//! Writing, reloading and confirming `synchronous_standby_names`.

use super::*;
use crate::actors::messages::Ticket;
use crate::actors::testing::scripted_postgres::ScriptedPostgres;
use actix::System;
use tokio::sync::mpsc;

struct Probe(mpsc::UnboundedSender<Executed>);

impl Actor for Probe {
    type Context = Context<Self>;
}

impl Handler<Executed> for Probe {
    type Result = ();

    fn handle(&mut self, message: Executed, _: &mut Self::Context) {
        self.0.send(message).unwrap();
    }
}

struct Fixture {
    postgres: Rc<ScriptedPostgres>,
    manager: actix::Addr<SyncManager>,
    probe: actix::Addr<Probe>,
    got: mpsc::UnboundedReceiver<Executed>,
}

impl Fixture {
    fn new() -> Self {
        let postgres = ScriptedPostgres::new();
        let (sender, got) = mpsc::unbounded_channel();
        Self { manager: SyncManager::new(postgres.clone()).start(), probe: Probe(sender).start(), postgres, got }
    }

    fn send(&self, command: Command, time_limit: Duration) {
        let ticket = Ticket { cycle: 1, index: 0 };
        self.manager.do_send(Execute { ticket, command, time_limit, reply: self.probe.clone().recipient() });
    }

    async fn ask(&mut self, names: &str) -> Outcome {
        self.send(Command::SetSyncNames(SyncNames::Own(names.to_owned())), Duration::from_secs(6));
        self.got.recv().await.unwrap().outcome
    }
}

fn run(test: impl AsyncFnOnce(Fixture)) {
    System::new().block_on(async {
        tokio::time::pause();
        test(Fixture::new()).await;
    });
}

#[track_caller]
fn names(outcome: &Outcome) -> &str {
    match outcome {
        Outcome::Status(status) => &status.synchronous_standby_names,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_new_list_is_read_by_the_server_before_it_is_reported() {
    run(async |mut fixture| {
        assert_eq!(names(&fixture.ask("b").await), "b");
        assert!(fixture.postgres.was_called("reload") && fixture.postgres.was_called("produce_wal"));
        fixture.postgres.calls.borrow_mut().clear();
        assert_eq!(names(&fixture.ask("b").await), "b");
        assert!(!fixture.postgres.was_called("reload"), "nothing is new");
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the runtime's clock is paused")]
fn only_a_standby_that_had_the_placeholder_does_not_wait_for_its_other_processes() {
    for (in_recovery, former, waits) in [
        (true, STRICT_PLACEHOLDER_NAME, false),
        (true, "", true),
        (true, "c", true),
        (false, STRICT_PLACEHOLDER_NAME, true),
    ] {
        run(async |mut fixture| {
            fixture.postgres.status.borrow_mut().as_mut().unwrap().in_recovery = in_recovery;
            fixture.ask(former).await;
            let began = tokio::time::Instant::now();
            assert_eq!(names(&fixture.ask("b").await), "b");
            assert_eq!(began.elapsed() >= LOOK, waits, "{in_recovery} {former}");
        });
    }
}

#[test]
fn a_list_that_was_written_and_never_read_is_read_now() {
    run(async |mut fixture| {
        fixture.postgres.sync_names_written.replace(Some("b".to_owned()));
        assert_eq!(names(&fixture.ask("b").await), "b");
        assert!(fixture.postgres.was_called("reload"));
    });
}

#[test]
fn a_server_that_has_another_list_is_reported_as_it_is() {
    run(async |mut fixture| {
        fixture.postgres.sync_names_overridden.replace(Some("x".to_owned()));
        assert_eq!(names(&fixture.ask("b").await), "x");
    });
}

#[test]
fn an_unresponsive_server_gives_an_unknown_outcome() {
    run(async |mut fixture| {
        *fixture.postgres.status.borrow_mut() = Err(PgError::NoConnection("gone".to_owned()));
        assert_eq!(fixture.ask("b").await, Outcome::Unknown("gone".to_owned()));
    });
}

#[test]
fn what_outlives_its_budget_is_unknown_and_ends_before_the_next_begins() {
    run(async |mut fixture| {
        fixture.postgres.slots_take.set(Duration::from_secs(20));
        fixture.send(Command::SetSyncNames(SyncNames::Own("b".to_owned())), Duration::from_secs(6));
        tokio::time::sleep(Duration::from_secs(1)).await;
        // A command that times out before it begins is never executed.
        fixture.send(Command::SetSyncNames(SyncNames::Own("never".to_owned())), Duration::from_secs(2));
        for _ in 0..2 {
            assert!(matches!(fixture.got.recv().await.unwrap().outcome, Outcome::Unknown(_)));
        }
        fixture.postgres.slots_take.set(Duration::from_millis(5));
        fixture.send(Command::SetSyncNames(SyncNames::Own("c".to_owned())), Duration::from_secs(60));
        assert_eq!(names(&fixture.got.recv().await.unwrap().outcome), "c");
        let set = |call: &String| call.starts_with("set_sync_names");
        let calls: Vec<String> = fixture.postgres.called().into_iter().filter(set).collect();
        assert_eq!(calls, ["set_sync_names Own(\"b\")", "set_sync_names Own(\"c\")"]);
    });
}
