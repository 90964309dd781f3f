//! Lists and removes the nodes of the embedded store, for administration.

use super::protocol::{Envelope, NodeStatus, Request, Response, StoreMember};
use super::quorum::Quorum;
use super::settings::RaftSettings;
use super::{Client, Security, Transport, Wire};
use crate::clock::Clock;
use crate::dcs::failover::Retries;
use crate::dcs::{ConnectError, DcsError, countdown};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of a status request before a removal.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the check of a removal waits for the end of an election, and how often it polls.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(6);
const ELECTION_POLL: Duration = Duration::from_millis(200);

/// A node that is listed in the configuration or the membership.
#[derive(Clone, Debug)]
pub struct Found {
    /// The node's `self_addr`.
    pub address: String,
    /// `None` if it is not in the membership.
    pub member: Option<StoreMember>,
    /// The node's status, or why the request failed.
    pub status: Result<NodeStatus, String>,
}

impl Found {
    /// Whether the node reports that it is the Raft leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.leader == Some(status.node))
    }

    /// Whether it is a running voter that has no leader.
    fn awaits_leader(&self) -> bool {
        let (Some(member), Ok(status)) = (&self.member, &self.status) else { return false };
        member.voter && status.leader.is_none()
    }
}

/// A client for the individual nodes.
pub struct Nodes {
    security: Arc<Security>,
    wire: Arc<Wire>,
    client: Client,
    configured: Vec<String>,
    clock: Clock,
}

impl Nodes {
    /// Creates the client without connecting.
    ///
    /// # Errors
    /// The certificates are invalid.
    pub fn new(raft: &RaftSettings, clock: &Clock) -> Result<Self, ConnectError> {
        let security = Security::new(raft).map_err(|error| ConnectError::Invalid(format!("raft: {error}")))?;
        let security = Arc::new(security);
        let wire = Arc::new(Wire::new(Arc::clone(&security), clock.clone()));
        let configured: Vec<String> = raft.self_addr.iter().chain(&raft.partner_addrs).cloned().collect();
        let client = Client::new(None, Arc::clone(&wire) as Arc<dyn Transport>, configured.clone(), 0, clock.clone());
        Ok(Self { security, wire, client, configured, clock: clock.clone() })
    }

    /// Requests the status of all nodes, with this timeout for each. Sorted by address.
    pub async fn list(&self, time_limit: Duration) -> Vec<Found> {
        let mut statuses = self.ask(self.configured.clone(), time_limit).await;
        // Take the membership from the most advanced node.
        let known = statuses.values().flatten().max_by_key(|status| (status.initialized, status.term, status.applied));
        let members = known.map(|status| status.members.clone()).unwrap_or_default();
        let named = members.iter().map(|member| member.address.clone());
        let others = named.filter(|address| !statuses.contains_key(address)).collect();
        statuses.extend(self.ask(others, time_limit).await);
        let found = statuses.into_iter().map(|(address, status)| {
            let member = members.iter().find(|member| member.address == address).cloned();
            Found { address, member, status }
        });
        found.collect()
    }

    /// Whether a node has rejected this host's key as revoked, in an earlier request.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.security.is_removed()
    }

    /// Like [`Nodes::list`], but a node that does not catch up has an error as its status.
    async fn examine(&self, timeout: Duration) -> Vec<Found> {
        let mut found = self.list(timeout).await;
        let ask = |address: String| async move { self.ask(vec![address], timeout).await.pop_first()?.1.ok() };
        let voters = found.iter_mut().filter(|found| found.member.as_ref().is_some_and(|member| member.voter));
        super::quorum::note_stalls(voters.map(|found| &mut found.status).collect(), ask).await;
        found
    }

    /// Polls all nodes, with this timeout for each. Returns `None` if no node reports the voters.
    pub async fn quorum(&self, timeout: Duration) -> Option<Quorum> {
        let found = self.examine(timeout).await;
        let members = found.iter().filter_map(|found| Some((found.member.as_ref()?, &found.status)));
        Some(Quorum::of(members)).filter(|quorum| quorum.voters > 0)
    }

    /// Checks that the other voters are a working majority without this node.
    ///
    /// # Errors
    /// The reason why they are not, with its remedy.
    pub async fn check_removal(&self, address: &str, timeout: Duration) -> Result<(), String> {
        let left = countdown(&self.clock, ELECTION_TIMEOUT);
        loop {
            let found = self.examine(timeout).await;
            let result = majority_without(&found, address);
            // A node is usually stopped just before its removal, and may have been the leader.
            let is_election = found.iter().any(Found::awaits_leader);
            if result.is_ok() || !is_election || left().is_zero() {
                return result;
            }
            tokio::time::sleep(ELECTION_POLL).await;
        }
    }

    async fn ask(&self, addresses: Vec<String>, time_limit: Duration) -> BTreeMap<String, Result<NodeStatus, String>> {
        let envelope = Envelope::new(time_limit, Request::Status);
        let asked = addresses.into_iter().map(async |address| {
            let status = match self.wire.ask(&address, &envelope).await {
                Ok(Response::Status(status)) => Ok(status),
                Ok(Response::Failed(failure)) => Err(failure.to_string()),
                Ok(_) => Err("unexpected response".to_owned()),
                Err(error) => {
                    let reason = error.to_string();
                    Err(reason.strip_prefix(&format!("{address}: ")).unwrap_or(&reason).to_owned())
                }
            };
            (address, status)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Removes a node from the membership. It no longer gets the log or counts toward the majority.
    ///
    /// # Errors
    /// `Refused` if [`Nodes::check_removal`] fails. `time_limit` counts from the end of that check.
    pub async fn remove(&self, address: &str, time_limit: Duration) -> Result<(), DcsError> {
        self.check_removal(address, STATUS_TIMEOUT).await.map_err(DcsError::Refused)?;
        let request = Request::Remove { address: address.to_owned() };
        match self.client.ask(request, Retries::UntilTimeout, time_limit).await? {
            Response::Done => Ok(()),
            _ => Err(DcsError::Unknown("unexpected response from Raft".to_owned())),
        }
    }
}

fn majority_without(found: &[Found], address: &str) -> Result<(), String> {
    let others = found.iter().filter(|found| found.address != address);
    let rest = Quorum::of(others.filter_map(|found| Some((found.member.as_ref()?, &found.status))));
    let down: Vec<&str> = rest.down.iter().map(|(address, _)| address.as_str()).collect();
    match rest.voters {
        0 => Err(format!("no voter of the embedded store would be left without {address}; add a member first")),
        voters if rest.working() > voters / 2 => Ok(()),
        _ => Err(format!(
            "without {address} the embedded store would have no majority; first start or remove {}",
            down.join(", ")
        )),
    }
}
