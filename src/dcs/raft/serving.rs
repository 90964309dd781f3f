//! How a node serves requests.

use super::TransportError;
use super::core::Core;
use super::join_or_create::{NOT_JOINED, is_deferred};
use super::network::{APPEND, Appended, SNAPSHOT, SentSnapshot, TRANSFER, VOTE};
use super::protocol::{Applied, Command, Envelope, Failure, NodeId, Request, Response};
use super::state::State;
use super::types::Types;
use crate::types::Mono;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The response must arrive before the client times out. This fraction of the timeout, at most [`WAY`], is reserved for
/// transit.
const WAY_PART: u32 = 10;
const WAY: Duration = Duration::from_millis(200);
/// The interval between attempts while there is no working leader.
const PAUSE: Duration = Duration::from_millis(100);

impl Core {
    pub async fn respond(&self, envelope: Envelope) -> Response {
        let time_limit = envelope.time_limit();
        let deadline = self.clock.mono() + time_limit.saturating_sub(WAY.min(time_limit / WAY_PART));
        if let Request::Join { node, address, .. } = &envelope.request {
            self.note_address(*node, address);
        }
        match envelope.request {
            Request::Status => Response::Status(self.status()),
            Request::Raft { target, .. } if target != self.node => {
                Response::Failed(Failure::Refused(format!("node {target} was replaced by node {}", self.node)))
            }
            Request::Raft { call, content, .. } => {
                self.raft(&call, content.get()).await.unwrap_or_else(Response::Failed)
            }
            _ if is_deferred(self) => Response::Failed(Failure::NotDone(NOT_JOINED.to_owned())),
            Request::Watch { prefix, after } => self.watch(&prefix, after, deadline).await,
            _ => self.lead(&envelope, deadline).await.unwrap_or_else(Response::Failed),
        }
    }

    fn left(&self, deadline: Mono) -> Duration {
        deadline.since(self.clock.mono())
    }

    /// Handles an RPC from openraft on another node.
    async fn raft(&self, call: &str, content: &str) -> Result<Response, Failure> {
        let unfit = |error: serde_json::Error| Failure::Refused(format!("{call}: {error}"));
        match call {
            APPEND => {
                let request: AppendEntriesRequest<Types> = serde_json::from_str(content).map_err(unfit)?;
                // openraft checks this only in debug builds. A gap in the log would give this node an invalid state.
                let first = request.prev_log_id.map_or(0, |id| id.index.wrapping_add(1));
                if request.entries.iter().zip(0..).any(|(entry, place)| entry.log_id.index != first.wrapping_add(place))
                {
                    return Err(Failure::Refused(format!("{call}: the entries are not consecutive")));
                }
                let response = self.raft.append_entries(request).await.map(Appended::from);
                if matches!(response, Ok(Appended::Success | Appended::Conflict)) {
                    self.touch.felt(self.clock.mono());
                }
                raft_response(response)
            }
            VOTE => {
                let mut request: VoteRequest<Types> = serde_json::from_str(content).map_err(unfit)?;
                // openraft would compare the candidate's log with all of ours.
                let last = self.last_entry();
                if request.last_log_id >= self.required_entry(last) {
                    request.last_log_id = request.last_log_id.max(last);
                }
                raft_response(self.raft.vote(request).await)
            }
            SNAPSHOT => {
                let SentSnapshot { vote, snapshot } = serde_json::from_str(content).map_err(unfit)?;
                self.storage.expect_snapshot(&snapshot).map_err(|error| Failure::NotDone(error.to_string()))?;
                raft_response(self.raft.install_full_snapshot(vote, snapshot.into()).await)
            }
            TRANSFER => {
                raft_response(self.raft.handle_transfer_leader(serde_json::from_str(content).map_err(unfit)?).await)
            }
            _ => Err(Failure::Refused(format!("{call}: no such call"))),
        }
    }

    /// Waits until this node applies changes.
    async fn watch(&self, prefix: &str, after: u64, deadline: Mono) -> Response {
        let (mut bell, mut touch) = (self.replica.bell(), self.touch.times());
        loop {
            bell.mark_unchanged();
            let (revision, changes) = self.replica.look(|state| (state.revision(), state.changes_after(after, prefix)));
            // This node may lag behind what the client has already seen.
            let revision = revision.max(after);
            let should_wake = changes.as_ref().is_none_or(|changes| !changes.is_empty());
            let left = self.left(deadline);
            if should_wake || left.is_zero() {
                return Response::Changes { revision, changes, regained: false };
            }
            tokio::select! {
                _ = bell.changed() => {}
                _ = touch.changed() => return Response::Changes { revision, changes, regained: true },
                // This core applies nothing more. If the node resumes, it does so with a new core.
                reason = self.end() => {
                    return Response::Failed(Failure::NotDone(format!("the Raft node has stopped: {reason}")));
                }
                () = sleep(left) => {}
            }
        }
    }

    /// Runs the request here or forwards it to the leader, and retries until it succeeds or the deadline passes. A
    /// retried command keeps its ID, so it is applied once.
    async fn lead(&self, envelope: &Envelope, deadline: Mono) -> Result<Response, Failure> {
        let Envelope { request, forwarded, .. } = envelope;
        let mut updates = self.raft.server_metrics();
        let mut reason = "the store has no leader".to_owned();
        let is_read = matches!(request, Request::Read { .. });
        let mut is_unclear = false;
        let bad_end = |is_unclear: bool, reason: String| {
            if is_unclear && !is_read { Failure::Unknown(reason) } else { Failure::NotDone(reason) }
        };
        while !self.left(deadline).is_zero() {
            let leader = updates.borrow_and_update().current_leader;
            let result = match leader {
                Some(leader) if leader == self.node => self.carry_out(envelope, deadline).await,
                // The forwarding node finds the new leader itself.
                _ if *forwarded => return Err(bad_end(is_unclear, "this node is not the Raft leader".to_owned())),
                Some(leader) => self.pass_on(request, leader, deadline).await,
                None => Err(Failure::NotDone(reason.clone())),
            };
            match result {
                Err(Failure::NotDone(why)) => reason = why,
                Err(Failure::Unknown(why)) => (reason, is_unclear) = (why, true),
                response => return response,
            }
            tokio::select! {
                Ok(_) = updates.wait_until(|metrics| metrics.current_leader != leader) => {}
                () = sleep(PAUSE.min(self.left(deadline))) => {}
            }
        }
        Err(bad_end(is_unclear, reason))
    }

    async fn pass_on(&self, request: &Request, leader: NodeId, deadline: Mono) -> Result<Response, Failure> {
        let Some(address) = self.address_of(leader) else {
            return Err(Failure::NotDone("the Raft leader's address is unknown".to_owned()));
        };
        let prefix = if let Request::Read { prefix } = request { Some(prefix) } else { None };
        // Without contact, the leader's address may now belong to another store, whose revisions mean something else.
        let has_revision = prefix.filter(|_| self.touch.is_held()).map(|_| self.replica.look(State::revision));
        let envelope =
            Envelope { forwarded: true, has_revision, ..Envelope::new(self.left(deadline), request.clone()) };
        let mut updates = self.raft.server_metrics();
        let response = tokio::select! {
            response = self.transport.ask(&address, &envelope) => response,
            _ = updates.wait_until(|metrics| metrics.current_leader != Some(leader)) => {
                Err(TransportError::Lost(format!("{address} is no longer the Raft leader")))
            }
        };
        match response {
            Ok(Response::Failed(failure)) => Err(failure),
            // The leader has confirmed with a majority that this copy was current, and it has only got newer since.
            Ok(Response::Done) if let Some(prefix) = prefix => Ok(self.items(prefix)),
            Ok(response) => Ok(response),
            Err(TransportError::NotSent(reason)) => Err(Failure::NotDone(reason)),
            Err(TransportError::Lost(reason)) => Err(Failure::Unknown(reason)),
        }
    }

    fn items(&self, prefix: &str) -> Response {
        self.replica.look(|state| Response::Items { revision: state.revision(), items: state.items(prefix) })
    }

    /// Runs the request as the leader.
    async fn carry_out(&self, envelope: &Envelope, deadline: Mono) -> Result<Response, Failure> {
        let (request, left) = (&envelope.request, self.left(deadline));
        let no_majority = || "the majority of the Raft nodes does not respond".to_owned();
        if let Request::Read { prefix } = request {
            return match timeout(left, self.raft.ensure_linearizable(ReadPolicy::ReadIndex)).await {
                Ok(Ok(_)) if envelope.has_revision == Some(self.replica.look(State::revision)) => Ok(Response::Done),
                Ok(Ok(_)) => Ok(self.items(prefix)),
                Ok(Err(error)) => Err(Failure::NotDone(error.to_string())),
                Err(_) => Err(Failure::NotDone(no_majority())),
            };
        }
        // A write that is started without a majority could be applied much later.
        if !self.touch.is_held() {
            return Err(Failure::NotDone(no_majority()));
        }
        let work = async {
            match request {
                Request::Write(command) => self.write_once(command).await.map(Response::Applied),
                Request::Join { node, address, is_spare } => self.join(*node, address, *is_spare).await,
                Request::Remove { address } => self.remove(address).await,
                _ => Err(Failure::Refused("this request cannot be forwarded".to_owned())),
            }
        };
        timeout(left, work).await.unwrap_or_else(|_| Err(Failure::Unknown(no_majority())))
    }

    /// A retry waits for the entry of the first attempt. Each further entry would cost a sync on every node, and make
    /// a slow store slower still.
    async fn write_once(&self, command: &Command) -> Result<Applied, Failure> {
        if let Some(version) = self.defer_renewal(command) {
            return Ok(Ok(version));
        }
        let turn = {
            let mut writing = self.writing.lock();
            writing.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(writing.entry(command.id).or_default())
        };
        let _alone = turn.lock().await;
        if let Some(outcome) = self.replica.look(|state| state.outcome_of(command.id)) {
            return Ok(outcome);
        }
        self.propose_renewals().await;
        // Unknown even if another node is now the leader: the entry may have reached a future leader.
        let written = self.raft.client_write(command.clone()).await;
        written.map(|response| response.data).map_err(|error| Failure::Unknown(error.to_string()))
    }
}

fn raft_response<T: Serialize, E: std::error::Error>(response: Result<T, E>) -> Result<Response, Failure> {
    let response = response.map_err(|error| Failure::NotDone(error.to_string()))?;
    serde_json::value::to_raw_value(&response).map(Response::Raft).map_err(|error| Failure::NotDone(error.to_string()))
}
