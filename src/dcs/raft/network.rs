//! openraft's calls to other nodes, as questions over the [`Transport`].

use super::protocol::{Answer, NodeId, Question, Request};
use super::types::{Snapshot, Types};
use super::{Transport, TransportError};
use crate::dcs::locked;
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{BasicNode, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// [`Request::Raft::call`]: entries, or a sign of life.
pub(super) const APPEND: &str = "append";
/// [`Request::Raft::call`]: a candidate asks for a vote.
pub(super) const VOTE: &str = "vote";
/// [`Request::Raft::call`]: the whole state, for a node that is too far behind.
pub(super) const SNAPSHOT: &str = "snapshot";

/// So often must a partner be silent before it is said: one lost message is no news.
const SILENT: u32 = 3;

/// The content of [`SNAPSHOT`].
#[derive(Serialize, Deserialize)]
pub(super) struct SentSnapshot {
    pub vote: Vote<NodeId>,
    pub snapshot: Snapshot,
}

/// The way to all other nodes.
#[derive(Clone)]
pub(super) struct Network {
    transport: Arc<dyn Transport>,
    /// Also the time between two tries to reach a node that does not answer.
    heartbeat: Duration,
    /// How often in a row each address has not answered.
    silent: Arc<Mutex<BTreeMap<String, u32>>>,
    faults: Arc<Notify>,
}

impl Network {
    pub fn new(transport: Arc<dyn Transport>, heartbeat: Duration) -> Self {
        Self { transport, heartbeat, silent: Arc::default(), faults: Arc::default() }
    }

    /// Returns when a call has failed since it returned last.
    pub async fn fault(&self) {
        self.faults.notified().await;
    }

    /// What came of asking a partner: said in the log once when it falls silent, and once when it is back.
    fn note(&self, address: &str, result: Result<(), &Fault>) {
        let mut silent = locked(&self.silent);
        match result {
            Ok(()) if silent.remove(address) >= Some(SILENT) => tracing::info!("{address} answers again"),
            Ok(()) => {}
            Err(fault) => {
                self.faults.notify_one();
                let times = silent.entry(address.to_owned()).or_default();
                *times = times.saturating_add(1);
                if *times == SILENT {
                    tracing::warn!("{address}, which keeps the store with this node, does not answer: {fault}");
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

/// The way to one node.
pub(super) struct Line {
    network: Network,
    target: NodeId,
    address: String,
}

/// Why a node did not answer as it should.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error("{0}")]
    Answer(String),
}

impl Line {
    async fn ask<T: DeserializeOwned>(
        &self,
        call: &str,
        content: &(impl Serialize + Sync),
        budget: Duration,
    ) -> Result<T, Unreachable> {
        let answer = self.call(call, content, budget).await;
        self.network.note(&self.address, answer.as_ref().map(|_| ()));
        // To openraft all faults are one: it tries again after a pause.
        answer.map_err(|fault| Unreachable::new(&fault))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        call: &str,
        content: &(impl Serialize + Sync),
        budget: Duration,
    ) -> Result<T, Fault> {
        let unfit = |error: serde_json::Error| Fault::Answer(error.to_string());
        let content = serde_json::value::to_raw_value(content).map_err(unfit)?;
        let question = Question::new(budget, Request::Raft { target: self.target, call: call.to_owned(), content });
        match self.network.transport.ask(&self.address, &question).await? {
            Answer::Raft(content) => serde_json::from_str(content.get()).map_err(unfit),
            Answer::Failed(failure) => Err(Fault::Answer(failure.to_string())),
            _ => Err(Fault::Answer("the answer is to another question".to_owned())),
        }
    }
}

type RpcError = RPCError<NodeId, BasicNode, RaftError<NodeId>>;

impl RaftNetwork<Types> for Line {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError> {
        // A message that is lost must not hold up the next heartbeats.
        Ok(self.ask(APPEND, &rpc, self.network.heartbeat * 2 / 3).await?)
    }

    async fn vote(&mut self, rpc: VoteRequest<NodeId>, option: RPCOption) -> Result<VoteResponse<NodeId>, RpcError> {
        Ok(self.ask(VOTE, &rpc, option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<NodeId>,
        snapshot: openraft::Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<Types, Fatal<NodeId>>> {
        let snapshot = Snapshot { meta: snapshot.meta, state: *snapshot.snapshot };
        let content = SentSnapshot { vote, snapshot };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.ask(SNAPSHOT, &content, option.hard_ttl()) => Ok(answer?),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.network.heartbeat))
    }
}
