//! The real embedded store under the simulated agents. Each node lives as long as its agent.
//!
//! Tokio polls the branches of the store's `select!` in random order, so a seed does not repeat such a run exactly.

use super::world::{World, address};
use crate::run::{STEP, StoreClients};
use async_trait::async_trait;
use patroni::cluster::Keys;
use patroni::dcs::raft::protocol::{Envelope, Failure, Response};
use patroni::dcs::raft::{Client, RaftPace, RaftSettings, Security, Service, Transport, TransportError, session};
use std::rc::Rc;
use std::sync::Arc;

/// The way from one host to the nodes.
struct Link {
    store: World,
    from: String,
}

#[async_trait]
impl Transport for Link {
    async fn ask(&self, address: &str, envelope: &Envelope) -> Result<Response, TransportError> {
        self.store.ask(&self.from, address, envelope).await
    }
}

#[async_trait]
impl Service for Link {
    async fn serve(&self, envelope: Envelope) -> Response {
        self.ask(&self.from, &envelope).await.unwrap_or_else(|error| match error {
            TransportError::NotSent(text) => Response::Failed(Failure::NotDone(text)),
            TransportError::Lost(text) => Response::Failed(Failure::Unknown(text)),
        })
    }
}

fn without_tls() -> Security {
    let settings = RaftSettings {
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
    Security::new(&settings).unwrap()
}

/// Gives the nodes the state of their agents and of the links between the hosts.
async fn follow_hosts(hosts: Arc<crate::world::World>, store: World, all: Vec<String>) {
    loop {
        store.mend();
        for (node, own) in all.iter().enumerate() {
            let is_cut = |(other, _): &(usize, &String)| !hosts.lock().linked(node, *other);
            all.iter().enumerate().filter(is_cut).for_each(|(_, other)| store.cut(own, other));
        }
        for (node, own) in all.iter().enumerate() {
            let has_agent = hosts.lock().nodes[node].agent;
            match (has_agent, store.is_up(own)) {
                (true, false) => store.start(own, &all).await,
                (false, true) => store.crash(own),
                _ => {}
            }
        }
        tokio::time::sleep(STEP).await;
    }
}

pub fn under_agents(hosts: &Arc<crate::world::World>) -> StoreClients {
    let (hosts, seed) = (Arc::clone(hosts), hosts.lock().rng.u64(..));
    let (store, all) = (World::new(seed), Vec::from_iter((1..=3).map(address)));
    actix::spawn(follow_hosts(Arc::clone(&hosts), store.clone(), all.clone()));
    Rc::new(move |member| {
        let node = member.and_then(|name| hosts.lock().find(name));
        let from = node.map_or("operator".to_owned(), |node| all[node].clone());
        let partners = all.iter().filter(|other| **other != from).cloned().collect();
        let link = Arc::new(Link { store: store.clone(), from });
        let own = node.map(|_| Arc::clone(&link) as Arc<dyn Service>);
        let client = Client::new(own, link, partners, node.unwrap_or_default(), hosts.clock.clone());
        session(&Keys::new("service", "sim"), member, client, without_tls(), hosts.clock.clone())
    })
}
