//! The options of a node of the embedded store.

use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;

#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The advertised `host:port`.
    pub address: String,
    /// The other nodes' addresses.
    pub partners: Vec<String>,
    /// The directory of the node's file, `<address>.redb`.
    pub data_dir: PathBuf,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The range of the random election timeout.
    pub election: (Duration, Duration),
    /// Added to `heartbeat` and to the minimum of `election` while all leases are long.
    pub slack: Duration,
    /// The number of log entries between snapshots.
    pub snapshot_every: u64,
    /// A file that exists once this host's server has its data. Until then, a new node does not become a voter whose
    /// loss would cost the majority.
    pub vote_after: Option<PathBuf>,
    /// The addresses of the spare voters, which `spares.rs` describes.
    pub spares: watch::Receiver<Vec<String>>,
}

impl NodeOptions {
    /// Uses the default timeouts.
    #[must_use]
    pub fn new(address: String, partners: Vec<String>, data_dir: PathBuf) -> Self {
        Self {
            address,
            partners,
            data_dir,
            heartbeat: Duration::from_millis(500),
            election: (Duration::from_millis(1500), Duration::from_millis(2500)),
            slack: Duration::from_millis(500),
            snapshot_every: 1000,
            vote_after: None,
            spares: watch::channel(Vec::new()).1,
        }
    }

    /// All addresses, sorted.
    pub(super) fn configured(&self) -> Vec<String> {
        let mut all = self.partners.clone();
        all.push(self.address.clone());
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The period after an outage in which no session expires. A silence shorter than this is not an outage, because
    /// sessions outlast it.
    pub(super) fn grace(&self) -> Duration {
        self.election.1 * 2
    }
}
