//! Tracks which nodes have all acknowledged commits after each step, including commits made under earlier lists.
//!
//! A newly listed standby lacks them until it has caught up. Like the rules, the model assumes that a standby that has
//! caught up receives each commit before the next change of the list.

use super::*;

/// The key, the list, and what the standbys have received.
#[derive(Clone, Debug)]
struct World {
    at: QuorumState,
    /// The leader. It has all commits.
    acting: String,
    /// The standbys that have all commits acknowledged before the current list was set. The list covers later commits.
    have: NameSet,
    /// The listed standbys that the leader knows to be in `have`.
    known: NameSet,
}

/// The events before a run, and how far the run gets.
#[derive(Clone, Debug)]
struct Turn {
    active: NameSet,
    /// These catch up, if they stream and are listed.
    caught_up: NameSet,
    sync_wanted: i64,
    /// The leader loses its in-memory state.
    restarted: bool,
    /// Another node takes over.
    elected: Option<usize>,
    /// Steps until the leader fails or loses the DCS.
    cut: usize,
    /// The standbys that acknowledge commits first.
    quick: NameSet,
    /// One bit per step: whether commits precede it. The last bit is for the takeover.
    commits: u8,
}

prop_compose! {
    fn any_turn()(
        active in mostly(), caught_up in 0_u8..64, sync_wanted in 1_i64..5, restarted in prop::bool::weighted(0.1),
        elected in prop::option::weighted(0.2, 0_usize..6), cut in 0_usize..7,
        quick in 0_u8..64, commits: u8,
    ) -> Turn {
        let (active, caught_up, quick) = (nodes(active), nodes(caught_up), nodes(quick));
        Turn { active, caught_up, sync_wanted, restarted, elected, cut, quick, commits }
    }
}

/// Masks with more ones than zeros.
fn mostly() -> impl Strategy<Value = u8> {
    (0_u8..64, 0_u8..64).prop_map(|(one, other)| one | other)
}

fn nodes(mask: u8) -> NameSet {
    NODES.iter().enumerate().filter(|(at, _)| mask & (1 << at) != 0).map(|(_, name)| name).collect()
}

impl World {
    /// A smallest set of standbys that have all commits after one was acknowledged under the current list.
    fn commit(&self, quick: &NameSet) -> NameSet {
        let mut have = self.have.intersection(&self.at.sync);
        let quick = quick.intersection(&self.at.sync);
        for name in quick.iter().chain(self.at.sync.iter()) {
            if int(have.len()) < self.at.numsync {
                have.insert(name);
            }
        }
        have
    }

    /// Checks that no node that lacks an acknowledged commit can be elected.
    fn check(&self) -> Result<(), String> {
        sound(&self.at, &self.acting)?;
        let members = self.at.voters.with(&self.at.leader);
        let lacking = members.difference(&self.have.with(&self.acting));
        if int(lacking.len()) > self.at.quorum {
            return Err(format!("({}) elect one of them", lacking.joined()));
        }
        Ok(())
    }

    fn step(&mut self, step: &Transition, commits: bool, quick: &NameSet) {
        if let Transition::Sync { names, .. } = step {
            if commits {
                self.have = self.commit(quick);
            }
            self.known = self.known.intersection(names);
        }
        self.at = apply(&self.at, step);
    }

    /// Promotes another node, with the list of `list_to_promote_with`. The winner of the vote has all commits.
    fn elect(&mut self, winner: &str, commits: bool, quick: &NameSet) {
        if winner == self.acting || self.at.voters.is_empty() {
            return;
        }
        if commits {
            self.have = self.commit(quick);
        }
        self.have = self.have.with(&self.acting).without(winner);
        self.known = NameSet::default();
        let members = self.at.voters.with(&self.at.leader);
        let (voters, outside) = (members.without(winner), !members.contains(winner));
        let quorum = self.at.quorum + i64::from(outside);
        let num = int(voters.len()) - quorum;
        let sync = if num > 0 { voters.clone() } else { NameSet::default() };
        self.at = QuorumState { leader: winner.to_owned(), quorum, voters, numsync: num.max(0), sync };
        self.acting = winner.to_owned();
    }

    fn goal(&self, turn: &Turn) -> Goal {
        let active = turn.active.without(&self.acting);
        let confirmed = int(self.known.intersection(&active).len());
        Goal { confirmed, active, sync_wanted: turn.sync_wanted, leader: self.acting.clone() }
    }
}

/// A steady state in which enough standbys have all commits.
fn rest() -> impl Strategy<Value = World> {
    (steady(), 0_u8..64).prop_map(|(at, have)| {
        let mut have = set(have).intersection(&at.sync);
        for name in at.sync.iter() {
            if int(have.len()) < at.numsync {
                have.insert(name);
            }
        }
        World { at, acting: "a".to_owned(), known: have.clone(), have }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1200))]

    /// Standbys join, catch up and leave, the node count changes, and leaders restart or fail between any two steps.
    #[test]
    fn no_node_that_lacks_a_commit_is_elected(start in rest(), turns in prop::collection::vec(any_turn(), 1..8)) {
        let mut world = start;
        for turn in &turns {
            if let Some(winner) = turn.elected {
                world.elect(NODES[winner], turn.commits & 0x80 != 0, &turn.quick);
                prop_assert!(world.check().is_ok(), "{:?}: {world:?} after an election", world.check());
            }
            if turn.restarted {
                world.known = NameSet::default();
            }
            let caught_up = turn.caught_up.intersection(&turn.active).intersection(&world.at.sync);
            world.have = world.have.union(&caught_up);
            world.known = world.known.union(&caught_up);
            let before = world.clone();
            let goal = world.goal(turn);
            let (steps, broken) = transitions(world.at.clone(), goal.clone());
            for (at, step) in steps.iter().enumerate().take(turn.cut) {
                world.step(step, turn.commits & (1 << at) != 0, &turn.quick);
                let verdict = world.check();
                prop_assert!(
                    verdict.is_ok(),
                    "{verdict:?}: {step:?} of {steps:?} from {before:?} to {goal:?}, {broken:?}, now {world:?}"
                );
            }
        }
    }
}
