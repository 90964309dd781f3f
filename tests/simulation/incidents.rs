//! Compares the incident records with what the servers did. The real observer takes the notes; their storage and exchange
//! are modelled.

use super::wal::Position;
use super::world::{Inner, World};
use patroni::diagnosis::incident::{Fact, Incident, Note, Observer, incidents, merge};
use patroni::ha::{CycleResult, Decision, Outcome, View};
use patroni::types::{Timeline, Wall};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An agent that is killed loses the notes of this time. It is longer than the real delay, to make that frequent.
const UNSAVED: Duration = Duration::from_secs(3);
/// A server is seen to accept writes one step of the world late at most.
const SLACK: Duration = Duration::from_millis(250);

thread_local! {
    /// Each cluster has its own thread.
    static STATE: RefCell<State> = RefCell::default();
}

#[derive(Default)]
struct State {
    members: BTreeMap<String, Member>,
    runs: Vec<Run>,
    /// In the order in which they held the leader lock.
    holders: Vec<Holder>,
}

#[derive(Default)]
struct Member {
    observer: Observer,
    cycle: u64,
    notes: Vec<Note>,
    saved: Vec<Note>,
    /// When the notes are saved and exchanged next.
    due: Option<Wall>,
    leader: Option<String>,
}

#[derive(Debug)]
struct Holder {
    name: String,
    since: Wall,
    /// The cycles in which it has led a standby cluster with a server that responds.
    standby_cycles: u32,
    /// The time of the second of them.
    established: Wall,
}

/// The time in which one postmaster accepted writes.
#[derive(Debug)]
struct Run {
    leader: String,
    pid: i32,
    timeline: Timeline,
    /// The timeline before it, if that began with a promotion by hand. The change of leader is recorded for that one.
    by_hand: Option<Timeline>,
    began: Wall,
    /// The end of its last commit.
    end: Position,
    has_commits: bool,
}

pub fn cycle(view: &View, finish: &CycleResult) {
    STATE.with_borrow_mut(|state| {
        let cluster = view.cluster.as_ref().ok();
        if view.done.iter().any(|(_, outcome)| matches!(outcome, Outcome::Leased { .. })) {
            state.extend_holder(view, finish);
        }
        let member = state.members.entry(view.me.name.clone()).or_default();
        if view.cycle <= std::mem::replace(&mut member.cycle, view.cycle) {
            (member.observer, member.notes, member.leader) = (Observer::default(), member.saved.clone(), None);
        }
        let new = member.observer.cycle(view, finish, &member.notes);
        let leader = cluster.and_then(|cluster| cluster.leader_name()).map(ToString::to_string);
        if !new.is_empty() || leader != member.leader {
            new.iter().for_each(|note| tracing::info!(target: "patroni", "{note:?}"));
            merge(&mut member.notes, new);
            (member.due, member.leader) = (member.due.or(Some(view.wall + UNSAVED)), leader);
        }
        if finish.exit.is_some() {
            member.saved = member.notes.clone();
        }
    });
}

/// Checks that no member reports "none" for lost commits, whichever notes it has.
pub fn step(world: &World) {
    let (wall, mut inner) = (world.clock.wall(), world.lock());
    STATE.with_borrow_mut(|state| {
        for node in 0..inner.members() {
            let it = &inner.nodes[node];
            // A standby that was promoted without its agent is a primary before it has the lock.
            if inner.serves_writes(node, world.now()) || it.is_unguarded && it.server.writable(world.now()) {
                state.extend_run(&inner, node, wall);
            }
            let member = state.members.get_mut(&inner.nodes[node].name).filter(|_| has_agent(&inner, node));
            if member.and_then(|member| member.due.take_if(|due| *due <= wall)).is_none() {
                continue;
            }
            state.exchange(&inner, node);
            let all = incidents(&state.members[&inner.nodes[node].name].notes);
            let mut claims = all.iter().rev().take(5).filter(|it| it.wal_lost.text == "none");
            if let Some((incident, run)) = claims.find_map(|it| Some((it, state.lost_run(&inner, it)?))) {
                inner.violate_once(world.now(), format!("commits of {run:?} are lost in {incident:?}"));
            }
        }
    });
}

fn has_agent(inner: &Inner, node: usize) -> bool {
    inner.nodes[node].agent && !inner.nodes[node].stalled
}

/// Checks that the notes of all members give one record for each noted change of leader, and invent no primary.
pub fn check_records(world: &World) {
    STATE.with_borrow(|state| {
        let mut notes = Vec::new();
        merge(&mut notes, state.members.values().flat_map(|member| member.notes.clone()).collect());
        if state.members.is_empty() {
            // The rules of this cluster are deliberately broken.
            return;
        }
        // A standby leader begins no timeline, so its record is not that of a promotion.
        let (standby, all): (Vec<_>, Vec<_>) = incidents(&notes).into_iter().partition(|it| it.is_standby);
        // The oldest notes have been dropped, and the newest are not written yet.
        let period = notes.len().checked_sub(300).map_or(Wall::MIN, |index| notes[index].at)..world.clock.wall();
        let describes = |it: &Incident, run: &Run| {
            it.new_leader.as_ref() == Some(&run.leader)
                && it.timeline.is_some_and(|it| it == run.timeline || Some(it) == run.by_hand)
        };
        // A primary that is lost before its notes are saved can have no record.
        let is_noted = |run: &Run| {
            let mut own = notes.iter().filter(|note| note.member == run.leader);
            own.any(|note| matches!(&note.fact, Fact::Resumed(it) if it.timeline == run.timeline && !it.is_standby))
        };
        let mut faults = Vec::new();
        for runs in state.runs.windows(3).filter(|runs| period.contains(&runs[0].began)) {
            let count = all.iter().filter(|it| it.changes_leader() && describes(it, &runs[1])).count();
            let is_missing = count == 0 && runs[..2].iter().all(is_noted);
            // After a wiped DCS, a member that was restored from a snapshot can take the same number again.
            let is_twin = |run: &&Run| (&run.leader, run.timeline) == (&runs[1].leader, runs[1].timeline);
            let twins = BTreeSet::from_iter(state.runs.iter().filter(is_twin).map(|run| run.end.branch.0));
            if runs[0].leader != runs[1].leader && (count > twins.len() || is_missing) {
                faults.push(format!("{count} records for the change from {:?} to {:?}", runs[0], runs[1]));
            }
        }
        // One that is lost before its notes are saved can leave no trace.
        let have_led = |holders: &&[Holder]| holders[..2].iter().all(|it| it.standby_cycles > 2);
        for holders in state.holders.windows(3).filter(have_led).filter(|it| period.contains(&it[0].since)) {
            // The end of an earlier incident can be known only from the start of the next leader.
            let period = holders[0].established..holders[2].since;
            let is_in_time = |it: &&Incident| it.ended_at.is_some_and(|at| period.contains(&at));
            let is_change =
                |it: &&Incident| it.new_leader != it.old_leader && it.new_leader.as_ref() == Some(&holders[1].name);
            let count = standby.iter().chain(&all).filter(is_in_time).filter(is_change).count();
            if count != 1 {
                faults.push(format!("{count} records for the change from {:?} to {:?}", holders[0], holders[1]));
            }
        }
        let resumed = all.iter().filter(|it| it.writes_resumed_at.is_some_and(|at| at + SLACK < period.end));
        let invented = resumed.filter(|it| !state.runs.iter().any(|run| describes(it, run)));
        faults.extend(invented.map(|it| format!("no server has led as in {it:?}")));
        faults.into_iter().for_each(|fault| world.lock().violate_once(world.now(), fault));
    });
}

impl State {
    fn extend_holder(&mut self, view: &View, finish: &CycleResult) {
        // A stalled agent finishes its old cycle when it resumes.
        if self
            .holders
            .last()
            .is_some_and(|last| view.wall < last.since && last.name != view.me.name && last.standby_cycles > 0)
        {
            return;
        }
        if self.holders.last().is_none_or(|last| last.name != view.me.name) {
            let (name, since) = (view.me.name.clone(), view.wall);
            self.holders.push(Holder { name, since, standby_cycles: 0, established: since });
        }
        let holder = self.holders.last_mut().unwrap();
        // The observer takes no note of a leader whose server does not respond.
        if finish.rule == Decision::StandbyLeader && view.status.is_some() {
            holder.standby_cycles += 1;
            if holder.standby_cycles == 2 {
                holder.established = view.wall;
            }
        }
    }

    fn extend_run(&mut self, inner: &Inner, node: usize, began: Wall) {
        let server = &inner.nodes[node].server;
        let (pid, end) = (server.process.as_ref().unwrap().postmaster.pid, server.end().unwrap());
        if let Some(run) = self.runs.iter_mut().rfind(|run| run.pid == pid) {
            run.has_commits |= std::mem::replace(&mut run.end, end) != end;
            return;
        }
        let (leader, timeline) = (inner.name(node), inner.wal.timeline(end.branch));
        let parent = inner.wal.history(end.branch).last().map(|(timeline, _)| *timeline);
        let is_foreign = |parent: &Timeline| {
            inner.wal.ancestor(end.branch, *parent).is_some_and(|it| inner.foreign_branches.contains(&it))
        };
        self.runs.push(Run {
            leader,
            pid,
            timeline,
            by_hand: parent.filter(is_foreign),
            began,
            end,
            has_commits: !inner.idle && !inner.is_foreign(end),
        });
    }

    fn exchange(&mut self, inner: &Inner, node: usize) {
        let is_reached = |name: &str| inner.find(name).is_some_and(|n| has_agent(inner, n) && inner.linked(node, n));
        let mut reached: Vec<_> = self.members.iter_mut().filter(|(name, _)| is_reached(name)).collect();
        let mut notes = Vec::new();
        merge(&mut notes, reached.iter().flat_map(|(_, member)| member.notes.clone()).collect());
        for (_, member) in &mut reached {
            (member.notes, member.saved) = (notes.clone(), notes.clone());
        }
    }

    /// A run of the old leader, or one between the two leaders, with commits that the new leader lacks.
    fn lost_run(&self, inner: &Inner, incident: &Incident) -> Option<&Run> {
        let last = |runs: &[Run], leader: &Option<String>, at: Wall| {
            runs.iter().rposition(|run| Some(&run.leader) == leader.as_ref() && run.began <= at + SLACK)
        };
        let new = last(&self.runs, &incident.new_leader, incident.writes_resumed_at?)?;
        if incident.old_leader == incident.new_leader && self.runs[new].began <= incident.began_at {
            // The same server has accepted writes before and after.
            return None;
        }
        let old = last(&self.runs[..new], &incident.old_leader, incident.began_at)?;
        self.runs[old..new].iter().find(|run| run.has_commits && !inner.wal.contains(self.runs[new].end, run.end))
    }
}
