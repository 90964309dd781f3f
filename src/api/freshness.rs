//! How old the server's status in a response may be.

use crate::cluster::NodeStatus;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// A status of up to this age is reused, and the last one is returned after a timeout.
    Recent(Duration),
    /// The status is from a query that began after the request. Elections need that: with an earlier WAL position, a
    /// standby would vote for a candidate that lacks its last commits.
    Current,
}

impl Freshness {
    /// Whether a request that has timed out may get this earlier status. A primary does not vote, and its status
    /// prevents the promotion of another member.
    #[must_use]
    pub fn accepts_earlier(self, status: &NodeStatus) -> bool {
        self != Self::Current || !status.in_recovery
    }
}
