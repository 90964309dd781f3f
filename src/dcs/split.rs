//! Whether the configured servers form one cluster. Separate clusters could each give the leader lock to a member.

use std::fmt;

/// The cluster of each configured server that has responded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerClusters(pub Vec<ServerCluster>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCluster {
    pub endpoint: String,
    pub id: u64,
    /// It does not share its data with an earlier server that reports the same ID.
    pub is_duplicate: bool,
}

impl ServerClusters {
    pub const REMEDY: &str = "Each of them could elect a primary. Join the servers into one etcd cluster, or list \
                              only the servers of one cluster in the configuration of every member.";

    #[must_use]
    pub fn is_split(&self) -> bool {
        let Some(first) = self.0.first() else { return false };
        self.0.iter().any(|server| server.id != first.id || server.is_duplicate)
    }

    /// # Errors
    /// The servers belong to separate clusters. The text includes the remedy.
    pub fn require_one(&self) -> Result<(), String> {
        if self.is_split() { Err(format!("{self}. {}", Self::REMEDY)) } else { Ok(()) }
    }
}

impl fmt::Display for ServerClusters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_split() {
            return write!(f, "the {} etcd servers that respond belong to one cluster", self.0.len());
        }
        let describe = |ServerCluster { endpoint, id, is_duplicate }: &ServerCluster| {
            format!("{endpoint} has cluster ID {id:x}{}", if *is_duplicate { " but other data" } else { "" })
        };
        let servers: Vec<String> = self.0.iter().map(describe).collect();
        write!(f, "the etcd servers belong to separate clusters: {}", servers.join(", "))
    }
}
