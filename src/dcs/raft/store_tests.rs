use super::*;
use crate::dcs::Dcs;
use crate::dcs::key_value::KeyValueDcs;
use crate::dcs::raft::protocol::{Failure, Question};
use crate::dcs::raft::state::State;
use crate::dcs::raft::wire::Wire;
use crate::dcs::raft::{RaftPace, RaftSettings};
use crate::dcs::raft::{Service, Transport};

/// A store of one, which can be told to keep a deletion for later.
#[derive(Default)]
struct Slow {
    state: Mutex<State>,
    holds_back: std::sync::atomic::AtomicBool,
    held_back: Mutex<Vec<Command>>,
    index: AtomicU64,
    reads: AtomicU64,
    /// The state of the own node, where it lags.
    lagging: Mutex<Option<State>>,
}

impl Slow {
    fn carry_out(&self, command: &Command) -> Applied {
        locked(&self.state).apply(self.index.fetch_add(1, Ordering::Relaxed), command)
    }
}

#[async_trait]
impl Service for Slow {
    async fn serve(&self, question: Question) -> Answer {
        match question.request {
            Request::Read { prefix } => {
                self.reads.fetch_add(1, Ordering::Relaxed);
                let state = locked(&self.state);
                Answer::Items { revision: state.revision(), items: state.items(&prefix) }
            }
            Request::Write(command)
                if matches!(command.action, Action::Delete { .. }) && self.holds_back.load(Ordering::Relaxed) =>
            {
                locked(&self.held_back).push(command);
                Answer::Failed(Failure::Unknown("the answer is lost".to_owned()))
            }
            Request::Write(command) => Answer::Applied(self.carry_out(&command)),
            _ => Answer::Failed(Failure::Refused("it is not asked here".to_owned())),
        }
    }

    fn local_items(&self, prefix: &str) -> Option<(u64, Vec<Item>)> {
        let state = locked(&self.lagging).clone().unwrap_or_else(|| locked(&self.state).clone());
        Some((state.revision(), state.items(prefix)))
    }
}

const BUDGET: Duration = Duration::from_secs(10);

fn member(ttl: u64) -> (Arc<Slow>, KeyValueDcs) {
    let (slow, clock) = (Arc::new(Slow::default()), Clock::system());
    let raft = RaftSettings {
        self_addr: None,
        bind_addr: None,
        partner_addrs: Vec::new(),
        password: None,
        data_dir: ".".into(),
        cacert: None,
        cert: None,
        key: None,
        pace: RaftPace::default(),
    };
    let security = Arc::new(Security::new(&raft).unwrap());
    let wire: Arc<dyn Transport> = Arc::new(Wire::new(Arc::clone(&security), clock.clone()));
    let own: Arc<dyn Service> = Arc::clone(&slow) as Arc<dyn Service>;
    let client = Client::new(Some(own), wire, Vec::new(), 0, clock.clone());
    let keys = Keys::new("service", "late");
    let store = RaftStore::new(keys.clone(), Duration::from_secs(ttl), client, security, clock.clone());
    (slow, KeyValueDcs::new(Box::new(store), keys, Some("a"), clock))
}

#[tokio::test]
async fn a_quiet_cycle_under_a_long_lease_asks_no_majority() {
    for (ttl, expected) in [(30, 1), (19, 3)] {
        let (slow, store) = member(ttl);
        store.acquire_leader(BUDGET).await.unwrap();
        for _ in 0..3 {
            store.load(BUDGET).await.unwrap();
            store.renew_leader(BUDGET).await.unwrap();
        }
        store.load_now(BUDGET).await.unwrap();
        assert_eq!(slow.reads.load(Ordering::Relaxed), expected + 1, "ttl {ttl}");
    }
}

#[tokio::test]
async fn an_own_node_that_lags_hides_neither_a_write_nor_a_refusal() {
    let (slow, store) = member(30);
    let lag = || *locked(&slow.lagging) = Some(locked(&slow.state).clone());
    store.acquire_leader(BUDGET).await.unwrap();
    store.load(BUDGET).await.unwrap();
    lag();
    store.initialize(None, true, BUDGET).await.unwrap();
    assert!(store.load(BUDGET).await.unwrap().initialize.is_some());
    lag();
    let (key, value) = ("/service/late/leader".to_owned(), "b".to_owned());
    let action = Action::Put { key, value, expect: protocol::Expect::Anything, bound: false };
    slow.carry_out(&Command { id: 1, writer: 0, session: None, action }).unwrap();
    assert!(matches!(store.renew_leader(BUDGET).await, Err(DcsError::Conflict(_))));
    assert_eq!(store.load(BUDGET).await.unwrap().leader_name().unwrap().as_str(), "b");
}

#[tokio::test]
async fn a_release_that_arrives_late_does_not_take_the_lock_that_was_got_again() {
    let (slow, store) = member(30);
    store.acquire_leader(BUDGET).await.unwrap();
    slow.holds_back.store(true, Ordering::Relaxed);
    assert!(matches!(store.release_leader(BUDGET).await, Err(DcsError::Unknown(_))));
    store.renew_leader(BUDGET).await.unwrap();
    let late = locked(&slow.held_back).pop().unwrap();
    assert_eq!(slow.carry_out(&late), Err(Refusal::Changed));
    assert!(store.load(BUDGET).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
}
