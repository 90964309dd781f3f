//! Finds out to which cluster each configured server belongs.

use super::caller::Caller;
use super::error::Failure;
use crate::dcs::{ServerCluster, ServerClusters, countdown};
use etcd_client::{Client, Error, LeaseGrantOptions};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

/// The TTL in seconds of the lease that tests whether two servers share their data.
const TEST_TTL: i64 = 60;

struct Responder {
    endpoint: String,
    client: Client,
    cluster: u64,
    member: u64,
}

impl Caller {
    /// `key` is any key that this client may read. The connections of other requests are not used.
    pub(super) async fn server_clusters(&self, key: &str, time_limit: Duration) -> ServerClusters {
        let left = countdown(self.clock(), time_limit);
        let endpoints = self.rotation().configured();
        // An unreachable server must leave time to compare the others.
        let identified =
            join_all(endpoints.into_iter().map(|endpoint| self.identify(endpoint, key, time_limit * 3 / 4)));
        let responders: Vec<Responder> = identified.await.into_iter().flatten().collect();
        let mut servers = Vec::new();
        for (index, server) in responders.iter().enumerate() {
            // etcd derives both IDs from the peer URLs, so all servers with the default settings have the same ones.
            // But so have two addresses of one server.
            let has_same_ids = |other: &&Responder| (other.cluster, other.member) == (server.cluster, server.member);
            let is_duplicate = match responders.iter().take(index).find(has_same_ids) {
                Some(earlier) => matches!(timeout(left(), share_data(earlier, server)).await, Ok(Ok(false))),
                None => false,
            };
            servers.push(ServerCluster { endpoint: server.endpoint.clone(), id: server.cluster, is_duplicate });
        }
        ServerClusters(servers)
    }

    async fn identify(&self, endpoint: String, key: &str, time_limit: Duration) -> Option<Responder> {
        let asking = async {
            let mut client = self.accesses().in_force().client(&endpoint, time_limit).await.ok()?;
            let header = client.get(key, None).await.ok()?.take_header()?;
            Some(Responder { endpoint, client, cluster: header.cluster_id(), member: header.member_id() })
        };
        timeout(time_limit, asking).await.ok()?
    }
}

/// Whether a lease that one server grants can be revoked on the other. Both requests pass through the Raft log.
async fn share_data(one: &Responder, other: &Responder) -> Result<bool, Error> {
    // The IDs that etcd would choose can be equal on such servers.
    let options = LeaseGrantOptions::new().with_id(fastrand::i64(1..));
    let lease = one.client.lease_client().grant(TEST_TTL, Some(options)).await?;
    match other.client.lease_client().revoke(lease.id()).await {
        Ok(_) => Ok(true),
        Err(error) if matches!(Failure::of(&error), Failure::LeaseNotFound) => Ok(false),
        Err(error) => Err(error),
    }
}
