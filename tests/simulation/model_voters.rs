//! A model of the embedded store's availability: each agent is a voter, and the loss of their leader needs an election.

use super::world::Inner;
use patroni::types::Mono;

#[derive(Default)]
pub struct Voters {
    pub is_used: bool,
    /// The real store runs, so this model only tells the checker what to expect.
    pub is_real: bool,
    /// Whether the witness runs, if there is one. Its number follows those of the members.
    pub witness: Option<bool>,
    /// The hosts whose agents have ever run.
    joined: [bool; 4],
    leader: Option<usize>,
    election_ends: Option<Mono>,
}

impl Inner {
    fn hosts(&self) -> std::ops::Range<usize> {
        0..self.members() + usize::from(self.voters.witness.is_some())
    }

    fn is_voter(&self, node: usize) -> bool {
        let has_joined = |node: &usize| self.voters.joined[*node] && !self.is_removed(*node);
        let is_needed = !self.is_reporting(node) || (0..3).filter(has_joined).count() == 2;
        node == self.members() || has_joined(&node) && is_needed
    }

    /// A member that is cut off from the DCS does not reach the witness.
    fn hosts_are_linked(&self, a: usize, b: usize) -> bool {
        let reaches_witness = |node: usize| self.nodes.get(node).is_none_or(|it| !it.off && !it.store.cut);
        match a.max(b) == self.members() {
            true => self.voters.witness == Some(true) && reaches_witness(a.min(b)),
            false => self.linked(a, b),
        }
    }

    /// The store has its own thread, so it also votes in a stalled agent.
    fn reaches_voter(&self, node: usize, voter: usize) -> bool {
        self.is_voter(voter) && self.nodes.get(voter).is_none_or(|it| it.agent) && self.hosts_are_linked(node, voter)
    }

    fn has_majority(&self, node: usize) -> bool {
        let count = |is: &dyn Fn(usize) -> bool| self.hosts().filter(|voter| is(*voter)).count();
        self.reaches_voter(node, node) && count(&|it| self.reaches_voter(node, it)) * 2 > count(&|it| self.is_voter(it))
    }

    /// Whether a request of this node arrives. Any voter forwards it to the leader.
    pub fn reaches_store(&self, node: usize) -> bool {
        let forwards =
            |leader| self.hosts().any(|it| self.reaches_voter(node, it) && self.hosts_are_linked(it, leader));
        !self.voters.is_used || self.voters.leader.is_some_and(|leader| self.has_majority(leader) && forwards(leader))
    }

    /// The embedded store refuses any other removal of a voter.
    pub fn keeps_majority_without(&self, node: usize) -> bool {
        let rest = || (0..self.members()).filter(|it| *it != node && self.is_voter(*it));
        !self.voters.is_used || rest().filter(|it| self.nodes[*it].agent).count() * 2 > rest().count()
    }

    /// `patroni recover` on a survivor, if the lost hosts were needed for a majority. They join again when they return.
    pub fn recover_store(&mut self, now: Mono) -> bool {
        let is_needed = self.voters.is_used && !(0..self.members()).any(|node| self.has_majority(node));
        if is_needed {
            self.log(now, "operator recovers the store".to_owned());
            (0..self.members()).for_each(|node| self.voters.joined[node] &= !self.nodes[node].off);
        }
        is_needed
    }

    /// Returns whether an election has ended.
    pub(super) fn move_voters(&mut self, now: Mono) -> bool {
        if !self.voters.is_used {
            return false;
        }
        (0..self.members()).for_each(|node| self.voters.joined[node] |= self.nodes[node].agent);
        let fit: Vec<usize> = self.hosts().filter(|node| self.has_majority(*node)).collect();
        // A mere election justifies no failover.
        if fit.is_empty() || self.holder(now).is_some_and(|holder| !fit.contains(&holder)) {
            self.excuses.last = now;
        }
        self.voters.leader.take_if(|leader| !fit.contains(leader));
        if self.voters.leader.is_some() || fit.is_empty() {
            self.voters.election_ends = None;
            return false;
        }
        let pause = self.span(1500, 2500);
        if now < *self.voters.election_ends.get_or_insert(now + pause) {
            return false;
        }
        self.voters.leader = self.rng.choice(fit);
        self.log(now, format!("the store elects node {:?}", self.voters.leader));
        true
    }
}
