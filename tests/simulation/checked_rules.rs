//! Checks the real rules against the invariants of a round. An agent would only log a violation or a panic and
//! continue.

use patroni::ha::invariant::check_round;
use patroni::ha::rewind::RewindState;
use patroni::ha::{Round, View, decide};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The file that gets a hash of each run's decisions.
const DECISIONS: &str = "PATRONI_SIM_DECISIONS";

thread_local! {
    static ROUNDS: RefCell<Option<DefaultHasher>> = RefCell::new(std::env::var_os(DECISIONS).map(|_| DefaultHasher::new()));
    /// Each cluster has its own thread.
    static VIOLATIONS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// The members that have asked the operator what to do with their diverged data.
    static KEPT: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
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
    if matches!(&round, Round::Done(finish) if finish.memory.rewind == RewindState::Kept) {
        KEPT.with_borrow_mut(|kept| kept.insert(view.me.name.clone()));
    }
    ROUNDS.with_borrow_mut(|hash| hash.iter_mut().for_each(|hash| hash.write(&serde_json::to_vec(&round).unwrap())));
    check_round(view, &round).iter().for_each(|violation| note(violation.to_string()));
    round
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
