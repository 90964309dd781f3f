//! The Citus manager with an in-memory DCS and a scripted node table.

use super::*;
use crate::actors::peers::PeerResponse;
use crate::actors::testing::scripted_nodes::ScriptedCitus;
use crate::api_fixture as fixture;
use crate::cluster::Keys;
use crate::memory_dcs::MemoryStore;
use crate::reports::NodeRow;
use crate::types::Wall;
use async_trait::async_trait;
use serde_json::{Value, json};
use std::sync::Mutex;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(30);

/// Records the URL and body of each POST.
#[derive(Default)]
struct Post(Mutex<Vec<(String, Value)>>);

#[async_trait]
impl PeerTransport for Post {
    async fn get(&self, url: &str, _: Duration) -> Result<Vec<u8>, String> {
        Err(format!("unexpected GET {url}"))
    }

    async fn post(&self, url: &str, body: &Value, _: Duration) -> Result<PeerResponse, String> {
        self.0.lock().unwrap().push((url.to_owned(), body.clone()));
        Ok(PeerResponse { status: 200, lsn: None, body: "OK".to_owned() })
    }
}

struct Fixture {
    clock: Clock,
    store: MemoryStore,
    server: Rc<ScriptedCitus>,
    snapshots: watch::Sender<Arc<Snapshot>>,
    manager: actix::Addr<CitusManager>,
    post: Arc<Post>,
}

impl Fixture {
    /// The manager of this group's leader.
    fn new(group: u32) -> Self {
        Self::with_databases(group, &["postgres"])
    }

    fn with_databases(group: u32, databases: &[&str]) -> Self {
        let clock = Clock::tokio(Wall::UNIX_EPOCH);
        let store = MemoryStore::new(clock.clone());
        let server = Rc::new(ScriptedCitus(RefCell::new([("postgres".to_owned(), Rc::default())].into())));
        let snapshot = Snapshot { cycle_open: false, ..fixture::snapshot() };
        let (snapshots, seen) = watch::channel(Arc::new(snapshot));
        let post = Arc::new(Post::default());
        let citus = Citus { group, databases: databases.iter().map(|name| (*name).to_owned()).collect() };
        let groups = store.all_groups(&Keys::new("service", "batman"));
        let manager = CitusManager::new(clock.clone(), citus, groups, server.clone(), seen, post.clone()).start();
        let fixture = Self { clock, store, server, snapshots, manager, post };
        fixture.member(0, "a", Role::Primary);
        fixture.lead(0, "a");
        fixture
    }

    fn member(&self, group: u32, name: &str, role: Role) {
        let data = json!({"state": "running", "role": role.as_str(), "api_url": format!("http://{name}:8008/patroni"),
            "conn_url": format!("postgres://{name}:5432/postgres")});
        self.store.put(&format!("/service/batman/{group}/members/{name}"), &data.to_string());
    }

    fn lead(&self, group: u32, name: &str) {
        self.store.put(&format!("/service/batman/{group}/leader"), name);
    }

    /// Registers group 1 with a primary and a standby.
    async fn add_worker(&self) {
        self.member(1, "w", Role::Primary);
        self.member(1, "x", Role::Replica);
        self.lead(1, "w");
        self.cycle(true).await;
        assert_eq!(self.table(), "a w (x)");
    }

    /// Simulates the end of a cycle.
    async fn cycle(&self, leads: bool) {
        let now = self.clock.mono();
        self.snapshots.send_modify(|snapshot| {
            let lease_until = leads.then(|| now + TTL);
            *snapshot = Arc::new(Snapshot { cycle_started: now, lease_until, ..Snapshot::clone(snapshot) });
        });
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    /// Sends an event and returns whether it is acknowledged promptly.
    async fn hear(&self, change: WorkerChange, leader: &str) -> bool {
        let (done, acknowledged) = oneshot::channel();
        let cooldown = Duration::from_secs(10);
        let event = WorkerEvent { change, group: 1, leader: leader.to_owned(), timeout: TTL, cooldown };
        self.manager.do_send(HearWorker { event, done });
        tokio::time::timeout(Duration::from_millis(100), acknowledged)
            .await
            .is_ok_and(|acknowledged| acknowledged.is_ok())
    }

    /// The table by group: "host" for primaries, "(host)" for other nodes.
    fn table(&self) -> String {
        self.table_of("postgres")
    }

    fn nodes(&self, database: &str) -> Rc<RefCell<Vec<NodeRow>>> {
        Rc::clone(&self.server.0.borrow()[database])
    }

    fn table_of(&self, database: &str) -> String {
        let mut rows = self.nodes(database).borrow().clone();
        rows.sort_by_key(|row| (row.group, !row.is_primary, row.address.clone()));
        let one =
            |row: &NodeRow| if row.is_primary { row.address.host.clone() } else { format!("({})", row.address.host) };
        rows.iter().map(one).collect::<Vec<_>>().join(" ")
    }
}

fn run(test: impl AsyncFnOnce()) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    actix::System::with_tokio_rt(runtime).block_on(test());
}

#[test]
fn the_table_follows_cycles_and_events() {
    run(async || {
        let fixture = Fixture::new(0);
        fixture.add_worker().await;
        // An event from a member that is not the group's leader is ignored.
        assert!(fixture.hear(WorkerChange::BeforeDemote, "x").await);
        assert!(fixture.hear(WorkerChange::BeforeDemote, "w").await);
        assert_eq!(fixture.table(), "a w (x)", "what holds clients up is not committed");
        // The member key of the outgoing primary still shows it as running.
        fixture.cycle(true).await;
        fixture.lead(1, "x");
        assert!(fixture.hear(WorkerChange::BeforePromote, "x").await);
        assert_eq!(fixture.table(), "a w (x)");
        fixture.member(1, "x", Role::Primary);
        assert!(fixture.hear(WorkerChange::AfterPromote, "x").await);
        assert_eq!(fixture.table(), "a x (w)");
    });
}

#[test]
fn what_was_changed_by_hand_is_put_back() {
    run(async || {
        let fixture = Fixture::new(0);
        fixture.add_worker().await;
        fixture.nodes("postgres").borrow_mut().retain(|row| row.address.host != "x");
        fixture.nodes("postgres").borrow_mut()[1].address.host = "elsewhere".to_owned();
        assert_eq!(fixture.table(), "a elsewhere");
        // New rows are added one round after the primary's address is changed.
        fixture.cycle(true).await;
        fixture.cycle(true).await;
        assert_eq!(fixture.table(), "a w (x)");
    });
}

#[test]
fn the_next_cycle_compensates_for_a_lost_event() {
    run(async || {
        let fixture = Fixture::new(0);
        fixture.add_worker().await;
        assert!(fixture.hear(WorkerChange::BeforeDemote, "w").await);
        fixture.lead(1, "x");
        fixture.member(1, "x", Role::Primary);
        fixture.member(1, "w", Role::Replica);
        fixture.cycle(true).await;
        assert_eq!(fixture.table(), "a x (w)");
    });
}

#[test]
fn clients_are_released_at_the_deadline_and_other_groups_wait_for_it() {
    run(async || {
        let fixture = Fixture::new(0);
        for (group, name) in [(1, "w"), (2, "v")] {
            fixture.member(group, name, Role::Primary);
            fixture.lead(group, name);
        }
        fixture.cycle(true).await;
        assert!(fixture.hear(WorkerChange::BeforeDemote, "w").await);
        let (done, acknowledged) = oneshot::channel();
        let (leader, timeout, cooldown) = ("v".to_owned(), TTL * 2, TTL);
        let event = WorkerEvent { change: WorkerChange::BeforeDemote, group: 2, leader, timeout, cooldown };
        fixture.manager.do_send(HearWorker { event, done });
        let begun = fixture.clock.mono();
        let cycles = async {
            loop {
                fixture.cycle(true).await;
                tokio::time::sleep(TTL / 3).await;
            }
        };
        tokio::select! { acknowledged = acknowledged => acknowledged.unwrap(), () = cycles => {} }
        let waited = fixture.clock.mono().since(begun);
        assert!(waited >= TTL - Duration::from_secs(1) && waited <= TTL + Duration::from_secs(1), "{waited:?}");
        assert_eq!(fixture.table(), "a w v");
    });
}

#[test]
fn a_non_leader_does_not_change_the_table() {
    run(async || {
        let fixture = Fixture::new(0);
        fixture.cycle(false).await;
        assert!(!fixture.hear(WorkerChange::AfterPromote, "w").await);
        assert_eq!(fixture.table(), "");
        fixture.cycle(true).await;
        assert_eq!(fixture.table(), "a");
    });
}

#[test]
fn a_worker_tells_the_leader_of_the_coordinator() {
    run(async || {
        let fixture = Fixture::new(1);
        fixture.cycle(false).await;
        fixture.cycle(true).await;
        fixture.cycle(true).await;
        let (done, finished) = oneshot::channel();
        fixture.manager.do_send(AnnounceChange { change: WorkerChange::BeforeDemote, done });
        finished.await.unwrap();
        let posted = std::mem::take(&mut *fixture.post.0.lock().unwrap());
        let kinds: Vec<_> = posted.iter().map(|(url, body)| (url.as_str(), body["type"].as_str().unwrap())).collect();
        let url = "http://a:8008/citus";
        assert_eq!(kinds, [(url, "after_promote"), (url, "before_demote")]);
        assert_eq!(posted[1].1["timeout"], 30);
        // An unreachable coordinator does not block the shutdown of a primary.
        fixture.store.delete("/service/batman/0/leader");
        let (done, finished) = oneshot::channel();
        fixture.manager.do_send(AnnounceChange { change: WorkerChange::BeforeDemote, done });
        finished.await.unwrap();
        assert!(fixture.post.0.lock().unwrap().is_empty());
    });
}

#[test]
fn each_database_is_created_once_and_maintained_whatever_happens_to_the_others() {
    run(async || {
        let fixture = Fixture::with_databases(0, &["broken", "added", "postgres"]);
        fixture.add_worker().await;
        assert!(fixture.hear(WorkerChange::BeforeDemote, "w").await);
        fixture.lead(1, "x");
        fixture.member(1, "x", Role::Primary);
        assert!(fixture.hear(WorkerChange::AfterPromote, "x").await);
        assert_eq!([fixture.table_of("added"), fixture.table()], ["a x (w)"; 2]);
        fixture.server.0.borrow_mut().remove("added");
        fixture.cycle(true).await;
        assert!(!fixture.server.0.borrow().contains_key("added"));

        let worker = Fixture::with_databases(1, &["added"]);
        for leads in [false, true] {
            worker.cycle(leads).await;
            assert_eq!(worker.server.0.borrow().contains_key("added"), leads);
        }
    });
}
