//! Which voters of the embedded store are healthy, and how many more can fail.

use super::protocol::{NodeStatus, StoreMember};
use crate::dcs::locked;
use std::sync::Mutex;

/// Gauge: the number of unhealthy voters.
pub const VOTERS_DOWN: &str = "patroni_raft_voters_down";
/// Gauge: see [`Quorum::failure_tolerance`].
pub const FAILURE_TOLERANCE: &str = "patroni_raft_failure_tolerance";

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
        locked(&LATEST).clone()
    }

    pub(super) fn export(&self) {
        *locked(&LATEST) = Some(self.clone());
        for (name, count) in [(VOTERS_DOWN, self.down.len()), (FAILURE_TOLERANCE, self.failure_tolerance())] {
            metrics::gauge!(name).set(u32::try_from(count).unwrap_or(u32::MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each member: `w`orks, `d`ead, `c`ut off, `r`eplaced by an empty node, dead `l`earner.
    fn quorum(letters: &str) -> Quorum {
        let member = |(node, letter): (u64, char)| {
            let status = NodeStatus {
                node: if letter == 'r' { 99 } else { node },
                address: String::new(),
                initialized: true,
                configured: Vec::new(),
                leader: (letter != 'c').then_some(0),
                term: 1,
                applied: 1,
                log: Default::default(),
                members: Vec::new(),
            };
            let status = if "dl".contains(letter) { Err("refused".to_owned()) } else { Ok(status) };
            (StoreMember { node, address: node.to_string(), voter: letter != 'l' }, status)
        };
        let members: Vec<_> = (0..).zip(letters.chars()).map(member).collect();
        Quorum::of(members.iter().map(|(member, status)| (member, status)))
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
