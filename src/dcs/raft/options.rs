//! How a node of the embedded store is set up.

use std::path::PathBuf;
use std::time::Duration;

/// How a node is set up.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Where the others reach it (`host:port`).
    pub address: String,
    /// The other nodes' addresses.
    pub partners: Vec<String>,
    /// The folder of its file, `<address>.redb`.
    pub data_dir: PathBuf,
    /// Time between two signs of life of the leading node.
    pub heartbeat: Duration,
    /// A leading node that is silent is replaced after a time between these two, each time another.
    pub election: (Duration, Duration),
    /// Added to `heartbeat` and to the shorter time of `election` while all leases are long.
    pub slack: Duration,
    /// So many changes are kept before they are replaced by a snapshot.
    pub snapshot_every: u64,
}

impl NodeOptions {
    /// With the usual times.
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
        }
    }

    /// All addresses, in order.
    pub(super) fn configured(&self) -> Vec<String> {
        let mut all = self.partners.clone();
        all.push(self.address.clone());
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The moment after an outage in which no session ends. A shorter silence is no outage: sessions outlast it.
    pub(super) fn grace(&self) -> Duration {
        self.election.1 * 2
    }
}
