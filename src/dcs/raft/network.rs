//! Sends openraft's RPCs over the [`Transport`].

use super::protocol::{Envelope, NodeId, Request, Response};
use super::state::State;
use super::types::{LogId, RaftSnapshot, Snapshot, Types, Vote};
use super::{Transport, TransportError};
use crate::clock::Clock;
use crate::types::Mono;
use openraft::BasicNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// [`Request::Raft::call`]: entries or a heartbeat.
pub(super) const APPEND: &str = "append";
/// [`Request::Raft::call`]: a candidate requests a vote.
pub(super) const VOTE: &str = "vote";
/// [`Request::Raft::call`]: the entire state, for a node that is too far behind.
pub(super) const SNAPSHOT: &str = "snapshot";
/// [`Request::Raft::call`]: the leader names its successor, which then needs no timeout to start an election.
pub(super) const TRANSFER: &str = "transfer";

/// A partner is reported after this many consecutive failures, so that one lost message is not logged.
const MAX_TIMEOUTS: u32 = 3;

/// How long a node is looked for at an address that the membership does not have yet.
const MOVE_TIMEOUT: Duration = Duration::from_mins(1);

struct Move {
    from: String,
    to: String,
    until: Mono,
}

/// The content of [`SNAPSHOT`].
#[derive(Serialize, Deserialize)]
pub(super) struct SentSnapshot {
    pub vote: Vote,
    pub snapshot: Snapshot,
}

/// The response to [`APPEND`]. A node accepts all entries of a request or none.
#[derive(Serialize, Deserialize)]
pub(super) enum Appended {
    Success,
    /// The node lacks the entry before them.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<Types>> for Appended {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl Appended {
    /// The result of a request with the entries after `before`, up to `last`.
    fn into_result(self, before: Option<LogId>, last: Option<LogId>) -> Result<AppendResult<Types>, RpcError> {
        Ok(match (self, before) {
            (Self::Success, _) => Ok(last),
            (Self::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
            (Self::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (Self::Conflict, None) => return Err(Unreachable::from_string("a conflict at the start of the log").into()),
        })
    }
}

#[derive(Clone)]
pub(super) struct Network {
    transport: Arc<dyn Transport>,
    /// Also the interval between attempts to reach a failed node.
    heartbeat: Duration,
    /// The consecutive failures of each address.
    timeouts: Arc<Mutex<BTreeMap<String, u32>>>,
    /// The start and the duration of the last successful append to each address.
    appends: Arc<Mutex<BTreeMap<String, (Mono, Duration)>>>,
    moves: Arc<Mutex<BTreeMap<NodeId, Move>>>,
    faults: Arc<Notify>,
    clock: Clock,
}

impl Network {
    pub fn new(transport: Arc<dyn Transport>, heartbeat: Duration, clock: Clock) -> Self {
        Self {
            transport,
            heartbeat,
            timeouts: Arc::default(),
            appends: Arc::default(),
            moves: Arc::default(),
            faults: Arc::default(),
            clock,
        }
    }

    /// A lost message must not delay the next heartbeats, but a partner that is always slow needs more time.
    fn append_timeout(&self, address: &str) -> Duration {
        let (least, most) = (self.heartbeat * 2 / 3, self.heartbeat * 2);
        if self.timeouts.lock().get(address).is_some_and(|times| *times >= MAX_TIMEOUTS) {
            return most;
        }
        self.appends.lock().get(address).map_or(least, |(_, delay)| (*delay * 2).clamp(least, most))
    }

    /// When the last successful append or heartbeat was sent to this address.
    pub fn last_append(&self, address: &str) -> Option<Mono> {
        self.appends.lock().get(address).map(|(sent, _)| *sent)
    }

    pub fn note_move(&self, node: NodeId, from: String, to: String) {
        self.moves.lock().insert(node, Move { from, to, until: self.clock.mono() + MOVE_TIMEOUT });
    }

    /// Where to reach a node that the membership lists with this address.
    pub fn locate(&self, node: NodeId, listed: &str) -> String {
        match self.moves.lock().get(&node) {
            Some(moved) if moved.from == listed && self.clock.mono() < moved.until => moved.to.clone(),
            _ => listed.to_owned(),
        }
    }

    /// Returns when a call has failed since the last return.
    pub async fn fault(&self) {
        self.faults.notified().await;
    }

    /// Logs once when a partner becomes unreachable, and once when it recovers.
    fn note(&self, address: &str, result: Result<(), &Fault>) {
        let mut timeouts = self.timeouts.lock();
        match result {
            Ok(()) if timeouts.remove(address) >= Some(MAX_TIMEOUTS) => {
                tracing::info!("The Raft partner {address} responds again")
            }
            Ok(()) => {}
            Err(fault) => {
                self.faults.notify_one();
                let times = timeouts.entry(address.to_owned()).or_default();
                *times = times.saturating_add(1);
                if *times == MAX_TIMEOUTS {
                    tracing::warn!("The Raft partner {address} does not respond: {fault}");
                }
            }
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Line;

    async fn new_client(&mut self, target: NodeId, node: &BasicNode) -> Line {
        Line { network: self.clone(), target, address: node.addr.clone() }
    }
}

/// The client for one node.
pub(super) struct Line {
    network: Network,
    target: NodeId,
    address: String,
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("{0}")]
    Response(String),
}

impl Line {
    async fn ask<T: DeserializeOwned>(
        &self,
        call: &str,
        content: &(impl Serialize + Sync),
        time_limit: Duration,
    ) -> Result<T, Unreachable<Types>> {
        let response = self.call(call, content, time_limit).await;
        self.network.note(&self.address, response.as_ref().map(|_| ()));
        // openraft handles all failures alike: it retries after a pause.
        response.map_err(|fault| Unreachable::new(&fault))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        call: &str,
        content: &(impl Serialize + Sync),
        time_limit: Duration,
    ) -> Result<T, Fault> {
        let unfit = |error: serde_json::Error| Fault::Response(error.to_string());
        let content = serde_json::value::to_raw_value(content).map_err(unfit)?;
        let envelope = Envelope::new(time_limit, Request::Raft { target: self.target, call: call.to_owned(), content });
        let address = self.network.locate(self.target, &self.address);
        match self.network.transport.ask(&address, &envelope).await? {
            Response::Raft(content) => serde_json::from_str(content.get()).map_err(unfit),
            Response::Failed(failure) => Err(Fault::Response(failure.to_string())),
            _ => Err(Fault::Response("unexpected response".to_owned())),
        }
    }
}

type RpcError = RPCError<Types>;

impl RaftNetworkV2<Types> for Line {
    type SnapshotData = State;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RpcError> {
        let (network, sent) = (&self.network, self.network.clock.mono());
        let response: Appended = self.ask(APPEND, &rpc, network.append_timeout(&self.address)).await?;
        network.appends.lock().insert(self.address.clone(), (sent, network.clock.mono().since(sent)));
        response.into_result(rpc.prev_log_id, rpc.last_log_id())
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        Ok(self.ask(VOTE, &rpc, option.hard_ttl()).await?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        Ok(self.ask(TRANSFER, &rpc, option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let snapshot = Snapshot { meta: snapshot.meta, state: snapshot.snapshot };
        let content = SentSnapshot { vote, snapshot };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            response = self.ask(SNAPSHOT, &content, option.hard_ttl()) => Ok(response?),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.network.heartbeat)))
    }
}
