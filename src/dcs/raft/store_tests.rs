use super::*;
use crate::dcs::Dcs;
use crate::dcs::key_value::KeyValueDcs;
use crate::dcs::raft::protocol::{Envelope, Failure};
use crate::dcs::raft::state::State;
use crate::dcs::raft::wire::Wire;
use crate::dcs::raft::{RaftPace, RaftSettings};
use crate::dcs::raft::{Service, Transport};

/// A single-node store that can delay deletions.
#[derive(Default)]
struct Slow {
    state: Mutex<State>,
    holds_back: std::sync::atomic::AtomicBool,
    held_back: Mutex<Vec<Command>>,
    index: AtomicU64,
}

impl Slow {
    fn carry_out(&self, command: &Command) -> Applied {
        self.state.lock().apply(self.index.fetch_add(1, Ordering::Relaxed), command)
    }
}

#[async_trait]
impl Service for Slow {
    async fn serve(&self, envelope: Envelope) -> Response {
        match envelope.request {
            Request::Read { prefix } => {
                let state = self.state.lock();
                Response::Items { revision: state.revision(), items: state.items(&prefix) }
            }
            Request::Write(command)
                if matches!(command.action, Action::Delete { .. }) && self.holds_back.load(Ordering::Relaxed) =>
            {
                self.held_back.lock().push(command);
                Response::Failed(Failure::Unknown("the response is lost".to_owned()))
            }
            Request::Write(command) => Response::Applied(self.carry_out(&command)),
            _ => Response::Failed(Failure::Refused("unexpected request".to_owned())),
        }
    }
}

const TIME_LIMIT: Duration = Duration::from_secs(10);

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
        revoked_keys: Vec::new(),
        spare_voters: Vec::new(),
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
async fn a_release_that_arrives_late_does_not_take_a_reacquired_lock() {
    let (slow, store) = member(30);
    store.acquire_leader(TIME_LIMIT).await.unwrap();
    slow.holds_back.store(true, Ordering::Relaxed);
    assert!(matches!(store.release_leader(TIME_LIMIT).await, Err(DcsError::Unknown(_))));
    store.renew_leader(TIME_LIMIT).await.unwrap();
    let late = slow.held_back.lock().pop().unwrap();
    assert_eq!(slow.carry_out(&late), Err(Refusal::Changed));
    assert!(store.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
}

#[tokio::test]
async fn an_oversized_value_is_refused_unless_it_edits_a_stored_one() {
    let (slow, store) = member(30);
    let config = |size: usize| serde_json::json!({"x": "x".repeat(size)});
    let write = async |size| store.write_config(config(size).as_object().unwrap(), None, TIME_LIMIT).await;
    write(MAX_VALUE_BYTES - 100).await.unwrap();
    assert!(matches!(write(MAX_VALUE_BYTES).await, Err(DcsError::TooLarge(text)) if text.contains("1.5 MiB")));
    assert_eq!(slow.index.load(Ordering::Relaxed), 1, "it was not proposed");

    let (key, value) = (Keys::new("service", "late").key("config"), config(2 << 20).to_string());
    let action = Action::Put { key, value, expect: protocol::Expect::Anything, bound: false };
    slow.carry_out(&Command { id: 1, writer: 0, session: None, action }).unwrap();
    assert!(store.load(TIME_LIMIT).await.unwrap().config.is_some());
    write((2 << 20) + 100).await.unwrap();
    assert!(write(3 << 20).await.is_err());
}
