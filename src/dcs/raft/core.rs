//! A running node: openraft and its supporting state, from opening the file to closing it.

use super::machine::{Machine, Replica};
use super::network::Network;
use super::options::NodeOptions;
use super::protocol::{Envelope, LogEnd, NodeId, NodeStatus, Request, SessionLease, StoreMember};
use super::storage::Storage;
use super::touch::Touch;
use super::types::{LogId, StoredMembership, Types};
use super::{Transport, protocol::Response};
use crate::clock::Clock;
use crate::types::Mono;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, Raft, ServerState, SnapshotPolicy, StepDownPolicy};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A snapshot is a few KB and is sent in one message.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Core {
    pub options: NodeOptions,
    pub clock: Clock,
    pub transport: Arc<dyn Transport>,
    pub network: Network,
    pub node: NodeId,
    pub raft: Raft<Types, Machine>,
    pub replica: Arc<Replica>,
    pub touch: Touch,
    /// Serializes membership changes.
    pub membership_turn: tokio::sync::Mutex<()>,
    /// For each command in progress, the lock that its attempts take in turn.
    pub writing: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<()>>>>,
    /// The renewals that wait for the next write, by session, each with the time by which it is proposed.
    pub renewals: tokio::sync::watch::Sender<BTreeMap<u64, (SessionLease, Mono)>>,
    pub storage: Storage,
}

impl Core {
    /// Starts on an open file. `Err` describes what is wrong with the file or the options.
    pub async fn start(
        options: NodeOptions,
        clock: Clock,
        transport: Arc<dyn Transport>,
        storage: Storage,
    ) -> Result<Self, String> {
        storage.forget_leader().map_err(|error| error.to_string())?;
        let machine = Machine::new(storage.clone(), clock.clone()).map_err(|error| error.to_string())?;
        let replica = machine.replica();
        let config = Arc::new(config(&options)?);
        let network = Network::new(Arc::clone(&transport), options.heartbeat, clock.clone());
        let node = storage.node();
        let raft =
            Raft::new(node, config, network.clone(), storage.clone(), machine).await.map_err(|e| e.to_string())?;
        // openraft's first response means that it has read the file and published its metrics.
        raft.is_initialized().await.map_err(|error| error.to_string())?;
        let touch = Touch::new(clock.clone(), &options, Arc::clone(&replica));
        let membership_turn = tokio::sync::Mutex::new(());
        Ok(Self {
            options,
            clock,
            transport,
            network,
            node,
            raft,
            replica,
            touch,
            membership_turn,
            writing: Mutex::default(),
            renewals: Default::default(),
            storage,
        })
    }

    /// Waits until openraft stops, and returns the reason.
    pub async fn end(&self) -> String {
        // This channel closes when openraft stops. It changes less often than the one that has the reason.
        drop(self.raft.server_metrics().wait_until(|_| false).await);
        match &self.raft.metrics().borrow_watched().running_state {
            Err(reason) => reason.to_string(),
            Ok(()) => "it stopped unexpectedly".to_owned(),
        }
    }

    pub async fn until_leader(&self) {
        self.until(|state| state == ServerState::Leader).await;
    }

    pub async fn while_leader(&self) {
        self.until(|state| state != ServerState::Leader).await;
    }

    async fn until(&self, is_wanted: fn(ServerState) -> bool) {
        if self.raft.server_metrics().wait_until(|metrics| is_wanted(metrics.state)).await.is_err() {
            // openraft has stopped, which `Self::end` detects.
            std::future::pending::<()>().await;
        }
    }

    /// Stops openraft and closes the file.
    pub async fn close(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!("The Raft node did not shut down cleanly: {error}");
        }
        if let Err(error) = self.storage.close() {
            tracing::warn!("The Raft file was not closed cleanly: {error}");
        }
    }

    /// The members as of the last entry in the log.
    pub fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config)
    }

    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.listed_address(node).map(|listed| self.network.locate(node, &listed))
    }

    /// Only a leader can record a new address. If a majority has moved, the nodes must find each other before that.
    pub fn note_address(&self, node: NodeId, address: &str) {
        if let Some(listed) = self.listed_address(node).filter(|_| node != self.node && !self.touch.is_held()) {
            self.network.note_move(node, listed, address.to_owned());
        }
    }

    fn listed_address(&self, node: NodeId) -> Option<String> {
        self.membership().nodes().find(|(id, _)| **id == node).map(|(_, known)| known.addr.clone())
    }

    pub fn is_voter(&self) -> bool {
        self.membership().voter_ids().any(|id| id == self.node)
    }

    /// A leader that is the only voter is its own majority, and gets no acknowledgments.
    pub fn feel_self(&self) {
        if self.is_leader() && self.membership().voter_ids().eq([self.node]) {
            self.touch.felt(self.clock.mono());
        }
    }

    /// Whether the node at this address is one of [`NodeOptions::spares`].
    pub fn is_spare(&self, address: &str) -> bool {
        self.options.spares.borrow().iter().any(|spare| spare == address)
    }

    /// Whether the membership lists this node with its current address.
    pub fn is_found(&self) -> bool {
        self.address_of(self.node).is_some_and(|known| known == self.options.address)
    }

    pub fn is_leader(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Whether the log has entries, which means that the node belongs to a store.
    pub fn is_initialized(&self) -> bool {
        self.raft.metrics().borrow_watched().last_log_index.is_some()
    }

    pub fn status(&self) -> NodeStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = self.membership();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, node)| StoreMember {
            node: *id,
            address: node.addr.clone(),
            voter: voters.contains(id),
        });
        NodeStatus {
            node: self.node,
            address: self.options.address.clone(),
            initialized: metrics.last_log_index.is_some(),
            configured: self.options.configured(),
            leader: metrics.current_leader.filter(|_| self.touch.is_held()),
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |id| id.index),
            log: self.log_end(),
            members: members.collect(),
        }
    }

    pub fn last_entry(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    /// The entry that a candidate must have to get the vote of this node, whose log ends with `last`.
    ///
    /// A leader that removes itself may be the only node with the final entry of that change. It can then no longer be
    /// a candidate, while the others still need its vote. Its copies of that entry and of its later ones never counted
    /// toward a commit, so it votes as if it had not stored them.
    pub fn required_entry(&self, last: Option<LogId>) -> Option<LogId> {
        let membership = self.membership();
        let (Some(end), Some(change)) = (last, *membership.log_id()) else { return last };
        let is_removed = membership.voter_ids().all(|id| id != self.node);
        let wrote_both = change.leader_id.node_id == self.node && end.leader_id == change.leader_id;
        if !is_removed || !wrote_both {
            return last;
        }
        // A leader begins with a blank entry, so the one before the change is also its own.
        Some(LogId::new(change.leader_id, change.index.saturating_sub(1)))
    }

    /// The end of the log, as it counts in an election.
    pub fn log_end(&self) -> LogEnd {
        self.required_entry(self.last_entry()).map_or_else(LogEnd::default, |id| LogEnd {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        })
    }

    /// Requests a node's status. Returns `None` on failure or timeout.
    pub async fn status_of(&self, address: &str, time_limit: Duration) -> Option<NodeStatus> {
        let envelope = Envelope::new(time_limit, Request::Status);
        match timeout(time_limit, self.transport.ask(address, &envelope)).await {
            Ok(Ok(Response::Status(status))) => Some(status),
            _ => None,
        }
    }
}

fn config(options: &NodeOptions) -> Result<Config, String> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    // `election.rs` starts the elections. openraft's maximum election timeout now only sets how long after a heartbeat
    // a node refuses to vote for another candidate.
    let lease = millis(options.election.0);
    let config = Config {
        cluster_name: "patroni".to_owned(),
        enable_elect: false,
        // `work.rs` sends the heartbeats. The interval is now only openraft's timeout for one, so it is the longest
        // that openraft allows.
        enable_tick: false,
        enable_heartbeat: false,
        heartbeat_interval: lease.saturating_sub(2),
        election_timeout_min: lease.saturating_sub(1),
        election_timeout_max: lease,
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        max_in_snapshot_log_to_keep: options.snapshot_every / 2,
        replication_lag_threshold: options.snapshot_every * 2,
        // A node that was restored from an older image catches up from a snapshot.
        allow_log_reversion: Some(true),
        removed_leader_step_down: StepDownPolicy::After(0),
        ..Config::default()
    };
    config.validate().map_err(|error| error.to_string())
}
