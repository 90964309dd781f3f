//! Quorum mode: the steps from any state of `synchronous_standby_names` (the list) and the `sync` key to the desired
//! state.
//!
//! A commit waits for `numsync` of the nodes in `sync`, besides the leader. A candidate needs `quorum` + 1 nodes, out
//! of `voters` and the leader, that are not ahead of it. After every step, each such commit set and each such vote
//! share a node: a guarantee is strengthened before it is relied on, and weakened only after that has ended. The caller
//! may stop after any step; the next run starts from the resulting state.

use super::sync::NameSet;

/// A snapshot of the `sync` key and of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumState {
    /// `leader` of the key.
    pub leader: String,
    /// `quorum` of the key.
    pub quorum: i64,
    /// `sync_standby` of the key.
    pub voters: NameSet,
    /// How many standbys a commit waits for.
    pub numsync: i64,
    /// The standbys that it may wait for.
    pub sync: NameSet,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Goal {
    /// How many listed standbys have reached the position at which they were added.
    pub confirmed: i64,
    /// Standbys that stream and may be in the list.
    pub active: NameSet,
    /// `synchronous_node_count`.
    pub sync_wanted: i64,
    pub leader: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transition {
    /// Write the key.
    Quorum {
        leader: String,
        quorum: i64,
        /// Stored as `sync_standby`.
        voters: NameSet,
    },
    /// Set the list.
    Sync { num: i64, names: NameSet },
    /// No standby has confirmed anything yet; retry shortly.
    Restart,
}

/// Why steps end before the goal is reached.
enum Stop {
    Restart,
    Broken(String),
}

type Done = Result<(), Stop>;

impl QuorumState {
    /// Checks that each commit set and each vote share a node, and that one of the two name sets contains the other.
    /// `leader` is the current leader.
    ///
    /// # Errors
    /// The condition that is violated.
    pub fn check(&self, leader: &str) -> Result<(), String> {
        let voters = self.voters.with(&self.leader);
        let sync = self.sync.with(leader);
        let nodes = int(voters.union(&sync).len());
        if !self.voters.is_empty() && nodes > self.quorum + self.numsync + 1 {
            let Self { quorum, numsync, .. } = self;
            return Err(format!(
                "Quorum and sync not guaranteed to overlap: nodes {nodes} >= quorum {quorum} + sync {numsync} + 1"
            ));
        }
        if !voters.is_subset(&sync) && !sync.is_subset(&voters) {
            let voters_only = voters.difference(&sync).as_list();
            let sync_only = sync.difference(&voters).as_list();
            return Err(format!("Mismatched sets: voter only={voters_only} sync only={sync_only}"));
        }
        Ok(())
    }
}

/// The steps from `state` to `goal`, and a log message if the state was inconsistent.
#[must_use]
pub fn transitions(state: QuorumState, goal: Goal) -> (Vec<Transition>, Option<String>) {
    let numsync = state.numsync.min(int(state.sync.len()));
    let state = QuorumState { numsync, ..state };
    let mut resolver = Resolver { last: state.clone(), state, goal, steps: Vec::new(), broken: None };
    match resolver.run() {
        Ok(()) => {}
        Err(Stop::Restart) => resolver.steps.push(Transition::Restart),
        Err(Stop::Broken(why)) => {
            resolver.broken = Some(why);
            resolver.take_the_long_way();
        }
    }
    (collapse(resolver.steps), resolver.broken)
}

/// Keeps only the last of consecutive steps of the same kind.
fn collapse(steps: Vec<Transition>) -> Vec<Transition> {
    let mut kept: Vec<Transition> = Vec::new();
    for step in steps {
        let same = kept.last().is_some_and(|last| std::mem::discriminant(last) == std::mem::discriminant(&step));
        if same {
            kept.pop();
        }
        kept.push(step);
    }
    kept
}

fn int(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::MAX)
}

/// The first `count` names, or all.
fn first(names: &NameSet, count: i64, from_the_end: bool) -> NameSet {
    let count = usize::try_from(count).unwrap_or(0);
    if from_the_end { names.iter().rev().take(count).collect() } else { names.iter().take(count).collect() }
}

struct Resolver {
    state: QuorumState,
    /// The state after the last recorded step.
    last: QuorumState,
    goal: Goal,
    steps: Vec<Transition>,
    broken: Option<String>,
}

impl Resolver {
    fn run(&mut self) -> Done {
        if self.state.leader.to_lowercase() == self.goal.leader.to_lowercase() {
            if let Err(why) = self.state.check(&self.goal.leader) {
                self.repair(why);
            }
        } else if !self.change_leader()? {
            return Ok(());
        }
        self.finish_half()?;
        self.remove_gone()?;
        self.add_new()?;
        self.change_factor()
    }

    // --- single steps ---

    /// Writes the key. It requires more votes than `quorum` while fewer standbys have confirmed than a commit waits
    /// for.
    fn key(&mut self, quorum: i64, voters: NameSet) -> Done {
        let exceeds_voters = quorum > 0 && quorum >= int(voters.len());
        if quorum < 0 || exceeds_voters {
            return Err(Stop::Broken(format!("Quorum {quorum} of ({})", voters.joined())));
        }
        let (quorum, voters) = if self.goal.confirmed == 0 && self.state.voters.is_empty() {
            // No standby is known to have all commits, so none may vote.
            (0, NameSet::default())
        } else {
            (quorum.max(self.may_lack(&voters)), voters)
        };
        if (quorum, &voters) == (self.state.quorum, &self.state.voters) {
            return if self.state.voters.is_empty() { Err(Stop::Restart) } else { Ok(()) };
        }
        self.state.quorum = quorum;
        self.state.voters = voters;
        self.push_key()
    }

    /// How many voters may lack a commit that was acknowledged before they were listed. That is at most the unconfirmed
    /// ones, and at most the current key's `quorum` plus the new voters. Only the latter is known after a restart or a
    /// failover.
    fn may_lack(&self, voters: &NameSet) -> i64 {
        let strangers = int(voters.difference(&self.state.voters).len());
        (self.state.quorum + strangers).min(int(voters.len()) - self.goal.confirmed)
    }

    fn push_key(&mut self) -> Done {
        self.state.check(&self.goal.leader).map_err(Stop::Broken)?;
        let QuorumState { leader, quorum, voters, .. } = self.state.clone();
        self.push(Transition::Quorum { leader, quorum, voters });
        Ok(())
    }

    /// Sets the list.
    fn list(&mut self, num: i64, names: NameSet) -> Done {
        if num < 0 || num > int(names.len()) {
            return Err(Stop::Broken(format!("Sync {num} of ({})", names.joined())));
        }
        self.state.numsync = num;
        self.state.sync = names.clone();
        self.state.check(&self.goal.leader).map_err(Stop::Broken)?;
        self.push(Transition::Sync { num, names });
        Ok(())
    }

    fn push(&mut self, step: Transition) {
        self.last.clone_from(&self.state);
        self.steps.push(step);
    }

    /// The fallback when no sequence of steps keeps an election possible. Without voters only the leader can be
    /// elected, so the list can change freely. Standbys that have confirmed become voters again in a later run.
    fn take_the_long_way(&mut self) {
        self.state.clone_from(&self.last);
        let empty = self.state.voters.is_empty();
        if !empty || self.state.leader != self.goal.leader {
            self.state.leader.clone_from(&self.goal.leader);
            self.state.quorum = 0;
            self.state.voters = NameSet::default();
            self.push(Transition::Quorum { leader: self.state.leader.clone(), quorum: 0, voters: NameSet::default() });
        }
        let names = self.goal.active.clone();
        let num = self.goal.sync_wanted.min(int(names.len()));
        if names != self.state.sync || num != self.state.numsync {
            self.state.sync = names.clone();
            self.state.numsync = num;
            self.push(Transition::Sync { num, names });
        }
        if !empty {
            self.steps.push(Transition::Restart);
        }
    }

    // --- phases ---

    /// Takes over the key after a promotion. The former leader becomes a voter, because it has all of its own commits.
    /// Returns whether to continue; if no standby is connected, they get another cycle to reconnect.
    fn change_leader(&mut self) -> Result<bool, Stop> {
        let voters = self.state.voters.without(&self.goal.leader).with(&self.state.leader);
        if self.state.sync.is_empty() {
            let num = int(voters.len()) - self.state.quorum;
            if num < 0 {
                self.state.leader.clone_from(&self.goal.leader);
                self.repair(format!("Quorum {} of ({})", self.state.quorum, voters.joined()));
                return Ok(!self.state.sync.intersection(&self.goal.active).is_empty());
            }
            self.state.numsync = num;
            self.state.sync = voters.clone();
            self.push(Transition::Sync { num, names: voters.clone() });
        }
        self.state.leader.clone_from(&self.goal.leader);
        self.state.voters = voters;
        let sound = self.state.quorum == 0 || self.state.quorum < int(self.state.voters.len());
        match self.state.check(&self.goal.leader) {
            Ok(()) if sound => self.push_key()?,
            Ok(()) => self.repair(format!("Quorum {} of ({})", self.state.quorum, self.state.voters.joined())),
            Err(why) => self.repair(why),
        }
        Ok(!self.state.sync.intersection(&self.goal.active).is_empty())
    }

    /// Repairs an inconsistent state by adapting the key to the list, which determines what commits really wait for.
    fn repair(&mut self, why: String) {
        self.broken = Some(why);
        self.state.voters = if self.state.numsync > 0 { self.state.sync.clone() } else { NameSet::default() };
        self.state.quorum = (int(self.state.voters.len()) - self.state.numsync).max(0);
        let QuorumState { leader, quorum, voters, .. } = self.state.clone();
        self.push(Transition::Quorum { leader, quorum, voters });
    }

    /// An earlier run was interrupted between its steps.
    fn finish_half(&mut self) -> Done {
        if self.state.sync.is_proper_subset(&self.state.voters) {
            self.list_behind()?;
        } else if self.state.voters.is_proper_subset(&self.state.sync) {
            self.key_behind()?;
        }
        if self.state.voters != self.state.sync {
            return Err(Stop::Broken(format!(
                "voters ({}) and synchronous standbys ({}) could not be made equal",
                self.state.voters.joined(),
                self.state.sync.joined()
            )));
        }
        self.release_surplus()
    }

    /// The key has more names than the list.
    fn list_behind(&mut self) -> Done {
        let known = self.state.sync.union(&self.goal.active);
        let dead = self.state.voters.difference(&known);
        if !dead.is_empty() {
            let voters = self.state.voters.difference(&dead);
            self.key(int(voters.len()) - self.state.numsync, voters)?;
        }
        let add = self.state.voters.intersection(&self.goal.active).difference(&self.state.sync);
        if add.is_empty() { Ok(()) } else { self.list(self.state.numsync, self.state.sync.union(&add)) }
    }

    /// The list has more names than the key.
    fn key_behind(&mut self) -> Done {
        // Absent voters stay for now, so that the list still contains the key's names.
        let kept = self.state.sync.intersection(&self.goal.active).union(&self.state.voters);
        if kept != self.state.sync && !kept.is_empty() {
            self.list(self.state.numsync.min(int(kept.len())), kept)?;
        }
        let add = self.state.sync.difference(&self.state.voters).intersection(&self.goal.active);
        if !add.is_empty() {
            let voters = self.state.voters.union(&add);
            self.key(int(voters.len()) - self.state.numsync, voters)?;
        }
        let rest = self.state.sync.difference(&self.state.voters);
        if rest.is_empty() {
            return Ok(());
        }
        let names = self.state.sync.difference(&rest);
        self.list(self.state.numsync.min(int(names.len())), names)
    }

    /// Relaxes a state that guarantees more than is needed.
    fn release_surplus(&mut self) -> Done {
        let numsync = self.state.numsync;
        let listed = int(self.state.sync.len());
        let certain = self.state.quorum + numsync.min(self.goal.confirmed) - listed;
        if certain > 0 {
            if numsync > self.goal.sync_wanted {
                let num = self.goal.sync_wanted.max(int(self.state.voters.len()) - self.state.quorum);
                self.list(num, self.state.sync.clone())
            } else {
                self.key(listed - numsync, self.state.voters.clone())
            }
        } else {
            Ok(())
        }
    }

    /// Removes listed standbys that are no longer active.
    fn remove_gone(&mut self) -> Done {
        let mut gone = self.state.sync.difference(&self.goal.active);
        if gone.is_empty() {
            return Ok(());
        }
        if gone == self.state.sync {
            self.key(0, NameSet::default())?;
            return self.list(0, NameSet::default());
        }
        if self.state.quorum > 0 {
            let remove = first(&gone, self.state.quorum, true);
            let sync = self.state.sync.difference(&remove);
            let num = self.state.numsync.max(self.goal.sync_wanted).min(int(sync.len()));
            self.list(num, sync)?;
            let voters = self.state.voters.difference(&remove);
            gone = gone.intersection(&self.state.sync);
            self.key(int(voters.len()) - self.state.numsync, voters)?;
        }
        if gone.is_empty() {
            return Ok(());
        }
        if self.state.quorum != 0 {
            return Err(Stop::Broken(format!(
                "quorum {} remains although its standbys are missing",
                self.state.quorum
            )));
        }
        let num = self.state.numsync - int(gone.len());
        let sync = self.state.sync.difference(&gone);
        let voters = self.state.voters.difference(&gone);
        let surplus = num - self.goal.sync_wanted.min(int(sync.len()));
        let quorum = if surplus == 0 { 0 } else { surplus.min(int(voters.len()) - 1) };
        self.key(quorum, voters)?;
        self.list(num, sync)
    }

    /// Adds active standbys that are not listed yet.
    fn add_new(&mut self) -> Done {
        let mut add = self.goal.active.difference(&self.state.sync);
        if add.is_empty() {
            return Ok(());
        }
        let wanted = self.goal.sync_wanted.min(int(self.state.sync.union(&add).len()));
        let missing = wanted - self.state.numsync;
        if missing > 0 {
            // If the list is empty, all are added at once.
            let some = if self.state.sync.is_empty() { add.clone() } else { first(&add, missing, false) };
            let more = if self.state.sync.is_empty() { missing } else { int(some.len()) };
            self.list(self.state.numsync + more, self.state.sync.union(&some))?;
            let voters = self.state.voters.union(&some);
            self.key(int(voters.len()) - self.state.numsync, voters)?;
            add = add.difference(&self.state.sync);
        }
        if add.is_empty() {
            return Ok(());
        }
        let voters = self.state.voters.union(&add);
        self.key(int(voters.len()) - wanted, voters)?;
        self.list(wanted, self.state.sync.union(&add))
    }

    /// Applies a changed `synchronous_node_count`.
    fn change_factor(&mut self) -> Done {
        let more = self.goal.sync_wanted.min(int(self.state.sync.len())) - self.state.numsync;
        if more > 0 {
            self.list(self.state.numsync + more, self.state.sync.clone())?;
            return self.key(int(self.state.voters.len()) - self.state.numsync, self.state.voters.clone());
        }
        if more < 0 {
            let voters = int(self.state.voters.len());
            self.key(voters - self.state.numsync - more, self.state.voters.clone())?;
            return self.list(self.state.numsync + more, self.state.sync.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "quorum_tests.rs"]
mod tests;
