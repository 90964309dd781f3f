//! Which voters of the embedded store are healthy, and how many more can fail.

use super::protocol::{NodeStatus, StoreMember};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::time::Duration;

/// Gauge: the number of unhealthy voters.
pub const VOTERS_DOWN: &str = "patroni_raft_voters_down";
/// Gauge: see [`Quorum::failure_tolerance`].
pub const FAILURE_TOLERANCE: &str = "patroni_raft_failure_tolerance";

/// Longer than the timeout of a message and its repetition.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const STALL_POLL: Duration = Duration::from_millis(50);

static LATEST: Mutex<Option<Quorum>> = Mutex::new(None);

/// The state of the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    pub voters: usize,
    /// The addresses of all voters.
    pub addresses: Vec<String>,
    /// The address of each unhealthy voter, and the reason.
    pub down: Vec<(String, String)>,
}

impl Quorum {
    /// Takes each member's status, or the reason why the request failed.
    pub(super) fn of<'a>(members: impl Iterator<Item = (&'a StoreMember, &'a Result<NodeStatus, String>)>) -> Self {
        let mut quorum = Self::default();
        for (member, status) in members.filter(|(member, _)| member.voter) {
            quorum.voters += 1;
            quorum.addresses.push(member.address.clone());
            let reason = match status {
                Err(reason) => reason,
                Ok(status) if status.node != member.node => "another node responds at its address",
                Ok(status) if status.leader.is_none() => "it has no contact with the Raft leader",
                Ok(_) => continue,
            };
            quorum.down.push((member.address.clone(), reason.to_owned()));
        }
        quorum
    }

    #[must_use]
    pub fn working(&self) -> usize {
        self.voters.saturating_sub(self.down.len())
    }

    /// How many more voters can fail while a majority remains.
    #[must_use]
    pub fn failure_tolerance(&self) -> usize {
        self.working().saturating_sub(self.voters / 2 + 1)
    }

    /// The address of each voter, and whether it is healthy.
    #[must_use]
    pub fn states(&self) -> Vec<(String, bool)> {
        let is_up = |address: &String| self.down.iter().all(|(down, _)| down != address);
        self.addresses.iter().map(|address| (address.clone(), is_up(address))).collect()
    }

    /// The result of the last check by this process's node; `None` if it runs none.
    #[must_use]
    pub fn latest() -> Option<Self> {
        LATEST.lock().clone()
    }

    pub(super) fn export(&self) {
        *LATEST.lock() = Some(self.clone());
        for (name, count) in [(VOTERS_DOWN, self.down.len()), (FAILURE_TOLERANCE, self.failure_tolerance())] {
            metrics::gauge!(name).set(u32::try_from(count).unwrap_or(u32::MAX));
        }
    }
}

/// Turns the status of each node into an error if it is behind the leader and applies nothing. Such a node responds and
/// votes, but stores no new entry. `ask` requests a new status from an address.
pub(super) async fn note_stalls<F: Future<Output = Option<NodeStatus>>>(
    statuses: Vec<&mut Result<NodeStatus, String>>,
    ask: impl Fn(String) -> F,
) {
    let leaders = statuses.iter().filter_map(|it| it.as_ref().ok()).filter(|it| it.leader == Some(it.node));
    let Some((_, goal)) = leaders.map(|leader| (leader.term, leader.applied)).max() else { return };
    let ask = &ask;
    let check = |status: &'_ Result<NodeStatus, String>| {
        let behind = status.as_ref().ok().filter(|it| it.leader.is_some() && it.applied < goal);
        let behind = behind.map(|it| (it.address.clone(), it.applied));
        async move {
            let (address, applied) = behind?;
            let advances = async {
                while ask(address.clone()).await.is_none_or(|next| next.applied <= applied) {
                    tokio::time::sleep(STALL_POLL).await;
                }
            };
            tokio::time::timeout(STALL_TIMEOUT, advances).await.err()?;
            Some(format!("it has applied {applied} of {goal} entries, and does not catch up"))
        }
    };
    let checks: Vec<_> = statuses.iter().map(|status| check(status)).collect();
    for (status, reason) in statuses.into_iter().zip(join_all(checks).await) {
        if let Some(reason) = reason {
            *status = Err(reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node: u64, applied: u64) -> NodeStatus {
        NodeStatus {
            node,
            address: node.to_string(),
            initialized: true,
            configured: Vec::new(),
            leader: Some(0),
            term: 1,
            applied,
            log: Default::default(),
            members: Vec::new(),
        }
    }

    /// One letter for each member: `w`orks, `d`ead, `c`ut off, `r`eplaced by an empty node, dead `l`earner.
    fn quorum(letters: &str) -> Quorum {
        let member = |(node, letter): (u64, char)| {
            let leader = (letter != 'c').then_some(0);
            let status = NodeStatus { leader, ..status(if letter == 'r' { 99 } else { node }, 1) };
            let status = if "dl".contains(letter) { Err("refused".to_owned()) } else { Ok(status) };
            (StoreMember { node, address: node.to_string(), voter: letter != 'l' }, status)
        };
        let members: Vec<_> = (0..).zip(letters.chars()).map(member).collect();
        Quorum::of(members.iter().map(|(member, status)| (member, status)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_behind_is_down_only_if_it_stands_still() {
        let clock = &crate::clock::Clock::tokio(crate::types::Wall::UNIX_EPOCH);
        let began = clock.mono();
        // Node 2 is slow, and node 3 is stuck.
        let ask = |address: String| async move {
            Some(status(0, 5 + u64::from(address == "2" && clock.mono().since(began) > Duration::from_secs(2))))
        };
        let mut statuses = [(0, 100), (1, 100), (2, 5), (3, 5)].map(|(node, applied)| Ok(status(node, applied)));
        note_stalls(statuses.iter_mut().collect(), ask).await;
        assert_eq!(statuses.map(|status| status.is_ok()), [true, true, true, false]);
    }

    #[test]
    fn only_voters_in_contact_with_the_leader_count() {
        for (letters, down, tolerance) in
            [("w", 0, 0), ("ww", 0, 0), ("wwwl", 0, 1), ("wwd", 1, 0), ("wwwwc", 1, 1), ("wwwr", 1, 0), ("cdd", 3, 0)]
        {
            let quorum = quorum(letters);
            assert_eq!((quorum.down.len(), quorum.failure_tolerance()), (down, tolerance), "{letters}");
        }
    }
}
