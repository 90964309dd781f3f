//! Nodes with their disks, and a network between them that loses, delays and reorders, all on tokio's paused clock.

use super::disk::Disk;
use async_trait::async_trait;
use patroni::clock::Clock;
use patroni::dcs::raft::protocol::{Envelope, NodeStatus, Request, Response};
use patroni::dcs::raft::storage::Storage;
use patroni::dcs::raft::{Node, NodeOptions, Service, Transport, TransportError};
use patroni::types::Wall;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub type Chance = fastrand::Rng;

/// What the network does to each message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weather {
    /// The fraction of messages that are lost.
    pub loss: f64,
    /// The others take up to this long.
    pub delay: Duration,
}

/// Clones share the same world.
#[derive(Clone)]
pub struct World {
    pub clock: Clock,
    parts: Arc<Mutex<Parts>>,
    /// Notified whenever a node stops.
    ends: watch::Sender<()>,
}

struct Parts {
    chance: Chance,
    disks: BTreeMap<String, Disk>,
    nodes: BTreeMap<String, Arc<Node>>,
    /// Incremented whenever a node stops, so that its pending messages are discarded.
    generations: BTreeMap<String, u64>,
    /// The blocked links, as (from, to).
    cut: BTreeSet<(String, String)>,
    weather: Weather,
    snapshot_every: u64,
    spares: watch::Sender<Vec<String>>,
    raft_calls: u64,
    /// The number of openraft calls that are still delivered.
    raft_calls_left: u64,
}

pub fn address(number: usize) -> String {
    format!("10.0.0.{number}:2380")
}

impl World {
    pub fn new(seed: u64) -> Self {
        // The nodes use the thread-local generator.
        fastrand::seed(seed);
        let parts = Parts {
            chance: Chance::with_seed(seed),
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            generations: BTreeMap::new(),
            cut: BTreeSet::new(),
            weather: Weather { loss: 0.0, delay: Duration::from_millis(5) },
            snapshot_every: 40,
            spares: watch::Sender::default(),
            raft_calls: 0,
            raft_calls_left: u64::MAX,
        };
        let parts = Arc::new(Mutex::new(parts));
        Self { clock: Clock::tokio(Wall::UNIX_EPOCH), parts, ends: watch::Sender::new(()) }
    }

    fn parts(&self) -> MutexGuard<'_, Parts> {
        self.parts.lock().unwrap()
    }

    /// Starts a node on its disk, which is new if there was none.
    pub async fn start(&self, address: &str, all: &[String]) {
        let (disk, snapshot_every, generation) = {
            let mut parts = self.parts();
            let generation = *parts.generations.entry(address.to_owned()).or_default();
            (parts.disks.entry(address.to_owned()).or_default().clone(), parts.snapshot_every, generation)
        };
        let partners = all.iter().filter(|other| *other != address).cloned().collect();
        let spares = self.parts().spares.subscribe();
        let options =
            NodeOptions { snapshot_every, spares, ..NodeOptions::new(address.to_owned(), partners, "".into()) };
        let wire = Arc::new(Wire { world: self.clone(), from: address.to_owned(), generation });
        let is_unfit = disk.is_unfit();
        match Node::open_on(options, self.clock.clone(), wire, move || Storage::on(disk.open())).await {
            Ok(node) => drop(self.parts().nodes.insert(address.to_owned(), node)),
            Err(error) => assert!(is_unfit, "{error}"),
        }
    }

    fn end(&self, address: &str) -> Option<Arc<Node>> {
        let mut parts = self.parts();
        *parts.generations.entry(address.to_owned()).or_default() += 1;
        self.ends.send_replace(());
        parts.nodes.remove(address)
    }

    /// Stops a node cleanly.
    pub async fn stop(&self, address: &str) {
        let node = self.parts().nodes.get(address).cloned();
        if let Some(node) = node {
            node.close().await;
        }
        self.end(address);
    }

    /// The machine's power fails.
    pub fn crash(&self, address: &str) {
        drop(self.end(address));
        let mut parts = self.parts();
        let parts = &mut *parts;
        if let Some(disk) = parts.disks.get(address) {
            disk.crash(&mut parts.chance);
        }
    }

    /// Changes `raft.spare_voters` on all nodes.
    pub fn set_spares(&self, spares: &[String]) {
        self.parts().spares.send_replace(spares.to_vec());
    }

    pub fn lose_disk(&self, address: &str) {
        self.parts().disks.remove(address);
    }

    /// A node that is stopped gets another disk.
    pub fn set_disk(&self, address: &str, disk: Disk) {
        self.parts().disks.insert(address.to_owned(), disk);
    }

    /// Renames the file of a stopped node to that of another address.
    pub fn rename_disk(&self, from: &str, to: &str) {
        let mut parts = self.parts();
        let disk = parts.disks.remove(from).unwrap();
        parts.disks.insert(to.to_owned(), disk);
    }

    pub fn disk(&self, address: &str) -> Disk {
        self.parts().disks.entry(address.to_owned()).or_default().clone()
    }

    pub fn is_up(&self, address: &str) -> bool {
        self.parts().nodes.contains_key(address)
    }

    /// The number of openraft calls since the last call of this function.
    pub fn take_raft_calls(&self) -> u64 {
        std::mem::take(&mut self.parts().raft_calls)
    }

    pub fn set_weather(&self, weather: Weather) {
        self.parts().weather = weather;
    }

    pub fn cut(&self, from: &str, to: &str) {
        self.parts().cut.insert((from.to_owned(), to.to_owned()));
    }

    pub fn lose_raft_calls_after(&self, calls: u64) {
        self.parts().raft_calls_left = calls;
    }

    pub fn mend(&self) {
        self.parts().raft_calls_left = u64::MAX;
        self.parts().cut.clear();
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.parts().cut.contains(&(from.to_owned(), to.to_owned()))
    }

    /// The delay of a message, or `None` if it is lost.
    fn way(&self, from: &str, to: &str) -> Option<Duration> {
        if from == to {
            return Some(Duration::ZERO);
        }
        if self.is_cut(from, to) {
            return None;
        }
        let mut parts = self.parts();
        let weather = parts.weather;
        (parts.chance.f64() >= weather.loss).then(|| weather.delay.mul_f64(parts.chance.f64()))
    }

    /// Waits until this incarnation of a node has stopped.
    async fn end_of(self, address: String, generation: Option<u64>) {
        let mut ends = self.ends.subscribe();
        while self.parts().generations.get(&address).copied() == generation {
            ends.changed().await.unwrap();
        }
    }

    /// Sends a request to a node. Messages are serialized as on a real connection.
    pub async fn ask(&self, from: &str, to: &str, envelope: &Envelope) -> Result<Response, TransportError> {
        if matches!(envelope.request, Request::Raft { .. }) {
            let mut parts = self.parts();
            parts.raft_calls += 1;
            let lost = || TransportError::Lost(format!("{to}: no response"));
            parts.raft_calls_left = parts.raft_calls_left.checked_sub(1).ok_or_else(lost)?;
        }
        let time_limit = envelope.time_limit();
        let envelope: Envelope = serde_json::from_str(&serde_json::to_string(envelope).unwrap()).unwrap();
        let begun = self.parts().generations.get(to).copied();
        let exchange = async {
            let Some(there) = self.way(from, to) else { return std::future::pending().await };
            sleep(there).await;
            let node = self.parts().nodes.get(to).cloned();
            let Some(node) = node else { return Err(TransportError::NotSent(format!("{to}: connection refused"))) };
            // The request continues if the client stops waiting, but not if the node stops.
            let end = self.clone().end_of(to.to_owned(), begun);
            let response = tokio::spawn(async move {
                tokio::select! {
                    response = node.serve(envelope) => Some(response),
                    () = end => None,
                }
            });
            let Some(response) = response.await.unwrap() else { return std::future::pending().await };
            let Some(back) = self.way(to, from) else { return std::future::pending().await };
            sleep(back).await;
            Ok(serde_json::from_str(&serde_json::to_string(&response).unwrap()).unwrap())
        };
        // A stopping node closes its connections, which reachable clients notice.
        let end = async {
            self.clone().end_of(to.to_owned(), begun).await;
            let Some(back) = self.way(to, from) else { return std::future::pending().await };
            sleep(back).await;
            Err(TransportError::Lost(format!("{to}: it closed the connection")))
        };
        let response = async {
            tokio::select! {
                response = exchange => response,
                end = end => end,
            }
        };
        timeout(time_limit, response).await.unwrap_or_else(|_| Err(TransportError::Lost(format!("{to}: no response"))))
    }

    pub async fn status(&self, address: &str) -> Option<NodeStatus> {
        match self.ask(address, address, &Envelope::new(Duration::from_secs(1), Request::Status)).await {
            Ok(Response::Status(status)) => Some(status),
            _ => None,
        }
    }

    /// Whether the leader's voters are exactly the current incarnations of these nodes.
    pub async fn is_settled(&self, all: &[String]) -> bool {
        let mut present = Vec::new();
        for address in all {
            let Some(status) = self.status(address).await else { return false };
            present.push(status);
        }
        let Some(leader) = present.iter().find(|status| status.leader == Some(status.node)) else { return false };
        leader.members.len() == all.len()
            && leader.members.iter().all(|member| {
                member.voter && present.iter().any(|s| s.node == member.node && s.address == member.address)
            })
    }

    /// Waits until [`Self::is_settled`].
    pub async fn settled(&self, all: &[String], time_limit: Duration) {
        let settled = async {
            while !self.is_settled(all).await {
                sleep(Duration::from_millis(200)).await;
            }
        };
        if timeout(time_limit, settled).await.is_err() {
            for address in all {
                eprintln!("{address}: {:?}", self.status(address).await);
            }
            panic!("the store did not settle within {time_limit:?}");
        }
    }
}

/// A node's transport to the others.
struct Wire {
    world: World,
    from: String,
    generation: u64,
}

#[async_trait]
impl Transport for Wire {
    async fn ask(&self, address: &str, envelope: &Envelope) -> Result<Response, TransportError> {
        if self.world.parts().generations.get(&self.from) != Some(&self.generation) {
            return Err(TransportError::NotSent("this process has ended".to_owned()));
        }
        self.world.ask(&self.from, address, envelope).await
    }
}
