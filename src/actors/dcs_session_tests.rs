//! The DCS session with an in-memory DCS.

use super::*;
use crate::actors::messages::Ticket;
use crate::clock::Clock;
use crate::cluster::Keys;
use crate::memory_dcs::MemoryStore;
use crate::types::Wall;
use tokio::sync::mpsc;

const TIME_LIMIT: Duration = Duration::from_secs(10);

struct Probe(mpsc::UnboundedSender<Outcome>, mpsc::UnboundedSender<Wake>);

impl Actor for Probe {
    type Context = Context<Self>;
}

impl Handler<Executed> for Probe {
    type Result = ();
    fn handle(&mut self, msg: Executed, _ctx: &mut Self::Context) {
        self.0.send(msg.outcome).unwrap();
    }
}

impl Handler<Wake> for Probe {
    type Result = ();
    fn handle(&mut self, msg: Wake, _ctx: &mut Self::Context) {
        self.1.send(msg).unwrap();
    }
}

impl Handler<ClusterLoaded> for Probe {
    type Result = ();
    fn handle(&mut self, _msg: ClusterLoaded, _ctx: &mut Self::Context) {}
}

struct Fixture {
    store: MemoryStore,
    keys: Keys,
    clock: Clock,
    session: actix::Addr<DcsSession>,
    probe: actix::Addr<Probe>,
    outcomes: mpsc::UnboundedReceiver<Outcome>,
    wakes: mpsc::UnboundedReceiver<Wake>,
}

fn fixture() -> Fixture {
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    let store = MemoryStore::new(clock.clone());
    let keys = Keys::new("service", "demo");
    let session = DcsSession::new(Arc::new(store.session(&keys, "a", Duration::from_secs(30))), clock.clone()).start();
    let ((send, outcomes), (wake, wakes)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    Fixture { store, keys, clock, session, probe: Probe(send, wake).start(), outcomes, wakes }
}

impl Fixture {
    async fn execute(&mut self, command: Command) -> Outcome {
        let ticket = Ticket { cycle: 1, index: 0 };
        let reply = self.probe.clone().recipient();
        self.session.do_send(Execute { ticket, command, time_limit: TIME_LIMIT, reply });
        self.outcomes.recv().await.unwrap()
    }
}

fn on_paused_clock<F: Future<Output = ()>>(test: F) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    actix::System::with_tokio_rt(runtime).block_on(test);
}

#[test]
fn a_lease_counts_from_before_the_request_and_is_released_with_its_position() {
    on_paused_clock(async {
        let mut fixture = fixture();
        let before = fixture.clock.mono();
        let Outcome::Leased { until, .. } = fixture.execute(Command::AcquireLeader).await else { panic!("not leased") };
        assert!(until <= before + Duration::from_secs(30));
        assert_eq!(fixture.execute(Command::AcquireLeader).await, Outcome::Conflict);
        assert_eq!(fixture.execute(Command::ReleaseLeader { optime: Some(Lsn(77)) }).await, Outcome::Ok);
        let entries = fixture.store.entries();
        assert!(!entries.contains_key(&fixture.keys.key("leader")));
        assert!(entries[&fixture.keys.key("status")].contains("\"optime\":77"));
    });
}

#[test]
fn a_renewal_creates_the_leader_key_only_while_the_lease_runs() {
    on_paused_clock(async {
        let mut fixture = fixture();
        let is_missing = |outcome| matches!(outcome, Outcome::Cluster(cluster) if cluster.is_unlocked());
        assert!(is_missing(fixture.execute(Command::RenewLeader).await), "there was no lease");
        fixture.execute(Command::AcquireLeader).await;
        fixture.execute(Command::ReleaseLeader { optime: None }).await;
        assert!(matches!(fixture.execute(Command::RenewLeader).await, Outcome::Leased { .. }), "the key was deleted");
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert!(is_missing(fixture.execute(Command::RenewLeader).await));
        assert!(!fixture.store.entries().contains_key(&fixture.keys.key("leader")));
    });
}

#[test]
fn an_unreachable_dcs_is_never_reported_as_a_conflict() {
    on_paused_clock(async {
        let mut fixture = fixture();
        fixture.execute(Command::AcquireLeader).await;
        fixture.store.cut("a", true);
        for command in [Command::RenewLeader, Command::ReloadCluster, Command::CancelInitialize] {
            let outcome = fixture.execute(command.clone()).await;
            assert!(matches!(outcome, Outcome::Unreachable(_) | Outcome::Unknown(_)), "{command:?}: {outcome:?}");
        }
        let other = fixture.execute(Command::CancelJob).await;
        assert!(matches!(other, Outcome::Failed(_)), "a command for another actor: {other:?}");
    });
}

#[test]
fn changes_by_others_wake_and_the_start_waits_for_the_store() {
    on_paused_clock(async {
        let mut fixture = fixture();
        fixture.store.cut("a", true);
        let (response, mut cluster) = oneshot::channel();
        fixture.session.do_send(AwaitStore { time_limit: TIME_LIMIT, response });
        assert!(tokio::time::timeout(Duration::from_secs(120), &mut cluster).await.is_err());
        assert!(fixture.session.send(AskStartError).await.unwrap().is_some());
        fixture.store.cut("a", false);
        assert!(tokio::time::timeout(Duration::from_secs(16), cluster).await.unwrap().unwrap().is_unlocked());
        fixture.session.do_send(WatchStore(fixture.probe.clone().recipient()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        while fixture.wakes.try_recv().is_ok() {}
        fixture.store.put(&fixture.keys.key("leader"), "b");
        let woken = tokio::time::timeout(Duration::from_secs(5), fixture.wakes.recv()).await;
        assert_eq!(woken, Ok(Some(Wake::Store)));
    });
}

/// The candidate serves `GET /cluster` just as the old leader releases the lock.
#[test]
fn what_the_api_reads_first_wakes_all_the_same() {
    on_paused_clock(async {
        let mut fixture = fixture();
        fixture.session.do_send(WatchStore(fixture.probe.clone().recipient()));
        let reply = fixture.probe.clone().recipient();
        fixture.session.do_send(LoadCluster { ticket: Ticket { cycle: 1, index: 0 }, time_limit: TIME_LIMIT, reply });
        tokio::time::sleep(Duration::from_secs(1)).await;
        while fixture.wakes.try_recv().is_ok() {}
        // The watch pauses briefly after a change.
        fixture.store.put(&fixture.keys.key("status"), "{}");
        assert_eq!(fixture.wakes.recv().await, Some(Wake::Store));
        fixture.store.put(&fixture.keys.key("leader"), "b");
        let (response, read) = oneshot::channel();
        fixture.session.do_send(ReadStore { time_limit: TIME_LIMIT, response });
        assert!(!read.await.unwrap().unwrap().is_unlocked());
        let woken = tokio::time::timeout(Duration::from_secs(5), fixture.wakes.recv()).await;
        assert_eq!(woken, Ok(Some(Wake::Store)));
    });
}
