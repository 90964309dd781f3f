//! Checks the real rules against the invariants of a round. An agent would only log a violation or a panic and
//! continue.

use patroni::cluster::Role;
use patroni::ha::invariant::check_round;
use patroni::ha::memory::RewindState;
use patroni::ha::{Cause, CycleResult, Decision, Event, Round, View, decide};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::io::Write;
use std::mem::{Discriminant, discriminant};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The file that gets a hash of each run's decisions.
const DECISIONS: &str = "PATRONI_SIM_DECISIONS";

thread_local! {
    static ROUNDS: RefCell<Option<DefaultHasher>> = RefCell::new(std::env::var_os(DECISIONS).map(|_| DefaultHasher::new()));
    /// Each cluster has its own thread.
    static VIOLATIONS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// The members that have asked the operator what to do with their diverged data.
    static KEPT: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
    static SEEN: RefCell<Seen> = RefCell::default();
}

/// What the members have decided.
#[derive(Default)]
struct Seen {
    names: BTreeSet<String>,
    last: BTreeMap<String, Discriminant<Decision>>,
    changes: u64,
    /// The member that has begun to give up its running primary, although it could have kept it.
    chosen_failover: Option<String>,
}

impl Seen {
    fn note(&mut self, view: &View, finish: &CycleResult) {
        let kind = discriminant(&finish.rule);
        if self.last.insert(view.me.name.clone(), kind) != Some(kind) {
            self.changes += 1;
            self.names.insert(format!("{:?}", finish.rule).chars().take_while(char::is_ascii_alphanumeric).collect());
        }
        let is_choice =
            |it: &Event| matches!(it, Event::Demoting(Cause::WalStall | Cause::DiskFull | Cause::Unresponsive));
        let runs = view.server.role == Role::Primary && view.server.facts.postmaster.is_some();
        if runs && finish.events.iter().any(is_choice) {
            self.chosen_failover = Some(view.me.name.clone());
        }
    }
}

/// The names of all variants of [`Decision`], which serde lists in its error.
pub fn all_decisions() -> BTreeSet<String> {
    let error = serde_json::from_str::<Decision>("\"?\"").unwrap_err().to_string();
    let names: BTreeSet<String> = error.split('`').skip(3).step_by(2).map(str::to_owned).collect();
    assert!(names.contains("StoreSilent") && names.contains("Stopping"), "{error}");
    names
}

pub fn take_decisions() -> BTreeSet<String> {
    SEEN.take().names
}

/// How often a member has ended a cycle with another decision than its previous one.
pub fn decision_changes() -> u64 {
    SEEN.with_borrow(|seen| seen.changes)
}

/// Whether the last cycle of this member has waited for the keys of the others.
pub fn awaits_members(name: &str) -> bool {
    SEEN.with_borrow(|seen| seen.last.get(name) == Some(&discriminant(&Decision::AwaitingMembers)))
}

pub fn take_chosen_failover() -> Option<String> {
    SEEN.with_borrow_mut(|seen| seen.chosen_failover.take())
}

/// [`decide`], checked.
pub fn checked(view: &View) -> Round {
    let round = check(decide, view);
    if let Round::Done(finish) = &round {
        super::incidents::cycle(view, finish);
    }
    round
}

/// A round of any rules, checked.
pub fn check(rules: fn(&View) -> Round, view: &View) -> Round {
    let note = |what: String| {
        let text = format!("{} in cycle {} at {}: {what}", view.me.name, view.cycle, view.wall);
        VIOLATIONS.with_borrow_mut(|found| found.push(text));
    };
    let round = catch_unwind(AssertUnwindSafe(|| rules(view))).unwrap_or_else(|panic| {
        note("the rules panic".to_owned());
        resume_unwind(panic)
    });
    if matches!(&round, Round::Done(finish) if finish.memory.rewind.state() == RewindState::Kept) {
        KEPT.with_borrow_mut(|kept| kept.insert(view.me.name.clone()));
    }
    if let Round::Done(finish) = &round {
        SEEN.with_borrow_mut(|seen| seen.note(view, finish));
        if finish.rule == Decision::Bug {
            note("the rules report an internal error".to_owned());
        }
    }
    ROUNDS.with_borrow_mut(|hash| hash.iter_mut().for_each(|hash| add_to_hash(hash, &round)));
    check_round(view, &round).iter().for_each(|violation| note(violation.to_string()));
    round
}

/// Keys, certificates and their digests do not follow from the seed, so they are left out.
fn add_to_hash(hash: &mut DefaultHasher, round: &Round) {
    let ends_with_digest = |text: &str| text.bytes().rev().take_while(u8::is_ascii_hexdigit).count() >= 16;
    for text in serde_json::to_string(round).unwrap().split('"') {
        if !text.starts_with("-----BEGIN") && !ends_with_digest(text) {
            hash.write(text.as_bytes());
        }
    }
}

/// What was found since the last call.
pub fn take_violations() -> Vec<String> {
    VIOLATIONS.take()
}

/// Whether this member has asked the operator since the last call.
pub fn keeps_data(name: &str) -> bool {
    KEPT.with_borrow_mut(|kept| kept.remove(name))
}

/// Appends the hash of this thread's rounds, so that two builds can be compared.
pub fn record_decisions(test: &str, seed: u64) {
    let Some((path, hash)) = std::env::var_os(DECISIONS).zip(ROUNDS.take()) else { return };
    let mut file = std::fs::File::options().create(true).append(true).open(path).unwrap();
    file.write_all(format!("{test} {seed} {:016x}\n", hash.finish()).as_bytes()).unwrap();
}
