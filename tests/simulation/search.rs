//! `make search`: runs new seeds of all kinds until the time is up, and reports every failure.

use super::checked_rules::all_decisions;
use super::kinds::KINDS;
use super::{number, raft, simulate};
use patroni::clock::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

/// The kind that runs the embedded store without agents.
const RAFT: &str = "raft";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// The result of one seed.
#[derive(Default)]
struct Finding {
    simulated: Duration,
    decisions: BTreeSet<String>,
    failure: Option<String>,
}

#[derive(Default)]
struct Tally {
    begun: u64,
    simulated: Duration,
    /// The real time of its runs.
    spent: Duration,
}

#[derive(Default)]
struct Search {
    kinds: BTreeMap<&'static str, Tally>,
    decisions: BTreeSet<String>,
    /// The commands that replay the failures, by the pattern of their message.
    failures: BTreeMap<String, Vec<String>>,
    reported: Duration,
}

fn run_seed(name: &str, seed: u64) -> Finding {
    let run = || match KINDS.iter().find(|kind| kind.name == name) {
        Some(kind) => {
            let outcome = simulate((kind.options)(seed, Duration::from_mins(kind.minutes)));
            let failure = outcome.violations.into_iter().next();
            Finding { simulated: outcome.simulated, decisions: outcome.decisions, failure }
        }
        None => Finding { simulated: raft::run_seed(seed), ..Finding::default() },
    };
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Finding { failure: Some(format!("panic: {}", text.unwrap_or_default())), ..Finding::default() }
    })
}

/// A message without the names of members, numbers and positions.
fn pattern(message: &str) -> String {
    let words = message.split_whitespace().take(20).map(|word| match word.trim_matches([',', ':']) {
        "b" | "c" | "d" | "a" => "_",
        _ if word.contains(|it: char| it.is_ascii_digit()) => "_",
        _ => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

fn hours(time: Duration) -> f64 {
    time.as_secs_f64() / 3600.0
}

impl Search {
    /// Each kind gets the same share of the real time.
    fn next(&mut self, first: u64) -> (&'static str, u64) {
        let (name, tally) = self.kinds.iter_mut().min_by_key(|(_, tally)| (tally.spent, tally.begun)).unwrap();
        tally.begun += 1;
        (name, first + tally.begun - 1)
    }

    fn add(&mut self, name: &str, seed: u64, finding: Finding, spent: Duration) {
        let tally = self.kinds.get_mut(name).unwrap();
        (tally.simulated, tally.spent) = (tally.simulated + finding.simulated, tally.spent + spent);
        self.decisions.extend(finding.decisions);
        if let Some(message) = finding.failure {
            let command = format!("make search KIND={name} SEED={seed}");
            println!("FAILED {command}: {}", message.chars().take(300).collect::<String>());
            self.failures.entry(pattern(&message)).or_default().push(command);
        }
    }

    fn simulated(&self) -> Duration {
        self.kinds.values().map(|tally| tally.simulated).sum()
    }

    fn summary(&self) -> String {
        let failures = self.failures.values().map(Vec::len).sum::<usize>();
        format!("{:.0} simulated hours, {failures} failures", hours(self.simulated()))
    }

    fn print(&self) {
        println!("\n{:16} {:>7} {:>9}", "kind", "seeds", "hours");
        for (name, tally) in &self.kinds {
            println!("{name:16} {:7} {:9.1}", tally.begun, hours(tally.simulated));
        }
        for (message, commands) in &self.failures {
            println!("\n{} x {message}\n    {}", commands.len(), commands.join("\n    "));
        }
        let missing = Vec::from_iter(all_decisions().difference(&self.decisions).cloned());
        println!("\n{} decisions never occurred: {}\n\n{}", missing.len(), missing.join(", "), self.summary());
    }
}

fn kinds() -> Vec<&'static str> {
    let all: Vec<_> = KINDS.iter().map(|kind| kind.name).chain([RAFT]).collect();
    let Ok(wanted) = std::env::var("PATRONI_SIM_KIND") else { return all };
    let find = |name| all.iter().copied().find(|it| *it == name);
    wanted.split(',').map(|name| find(name).unwrap_or_else(|| panic!("KIND must be among {all:?}"))).collect()
}

#[test]
#[ignore = "make search runs it"]
fn new_seeds_pass() {
    let (clock, kinds) = (Clock::system(), kinds());
    if let Some(seed) = number("PATRONI_SIM_SEED") {
        return kinds.into_iter().for_each(|name| assert_eq!(run_seed(name, seed).failure, None));
    }
    let first = number("PATRONI_SIM_FROM").unwrap_or(clock.wall().as_millisecond().unsigned_abs());
    let length = Duration::from_mins(number("PATRONI_SIM_MINUTES").unwrap_or(10));
    let goal = number("PATRONI_SIM_HOURS").map_or(Duration::MAX, Duration::from_hours);
    let jobs = number("PATRONI_SIM_JOBS").unwrap_or(std::thread::available_parallelism().unwrap().get() as u64);
    println!("Searching from seed {first} for {} minutes with {jobs} threads", length.as_secs() / 60);
    let kinds = kinds.into_iter().map(|name| (name, Tally::default())).collect();
    let (search, began) = (Mutex::new(Search { kinds, ..Search::default() }), clock.mono());
    let work = || {
        while clock.mono().since(began) < length && search.lock().unwrap().simulated() < goal {
            let ((name, seed), since) = (search.lock().unwrap().next(first), clock.mono());
            let finding = run_seed(name, seed);
            let (mut search, elapsed) = (search.lock().unwrap(), clock.mono().since(began));
            search.add(name, seed, finding, clock.mono().since(since));
            if elapsed > search.reported + PROGRESS_INTERVAL {
                search.reported = elapsed;
                println!("{:5} s: {}", elapsed.as_secs(), search.summary());
            }
        }
    };
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    let search = search.into_inner().unwrap();
    search.print();
    assert!(search.failures.is_empty(), "some seeds have failed");
}

#[test]
fn a_late_renewal_does_not_restart_a_replaced_primary() {
    assert_eq!(run_seed("random", 1_799_135_275_958).failure, None);
}

#[test]
fn a_dcs_that_is_restored_into_an_aborted_switch_leaves_one_primary() {
    assert_eq!(run_seed("operations-init", 1_799_135_275_807).failure, None);
}

#[test]
fn standbys_that_have_stopped_within_a_second_take_over_from_a_lost_primary() {
    assert_eq!(run_seed("dense-init", 1_799_177_007_739).failure, None);
}

#[test]
fn a_switchover_to_any_member_does_not_wait_for_a_standby_that_was_just_lost() {
    assert_eq!(run_seed("dense-init", 1_799_177_007_752).failure, None);
}

#[test]
fn one_new_disk_in_maintenance_mode_leaves_strict_mode_on() {
    assert_eq!(run_seed("dense-init", 1_799_177_910_677).failure, None);
}

#[test]
fn a_stop_does_not_wait_for_a_standby_that_was_shut_down_before_its_host_was_lost() {
    assert_eq!(run_seed("dense-init", 1_799_423_976_098).failure, None);
}

/// The new primary is lost right after a switchover, while the former one archives for 20 s before it exits. That is the
/// only standby left, so commits in strict mode wait for 23 s.
#[test]
#[ignore = "it fails, because the stop does not give way to commits that wait"]
fn commits_resume_in_time_after_a_switchover_and_a_lost_host() {
    assert_eq!(run_seed("dense-init", 1_799_477_104_521).failure, None);
}

/// The other standby is lost in a switchover, while the former primary needs more than 12 s to stop.
#[test]
#[ignore = "it fails, because the stop does not give way to commits that wait"]
fn commits_resume_in_time_after_a_switchover_with_a_logical_slot_and_a_lost_host() {
    assert_eq!(run_seed("slots", 1_799_557_923_114).failure, None);
}

/// The lock of a frozen primary expires in maintenance mode. A requested restart then starts it as the primary again,
/// which the rules allow for a primary that runs. No other member is promoted.
#[test]
#[ignore = "it fails, because the rules and the checker disagree on this restart"]
fn a_frozen_primary_whose_lock_has_expired_is_restarted_in_maintenance_mode() {
    assert_eq!(run_seed("maintenance", 1_799_503_661_248).failure, None);
}

#[test]
fn failures_are_grouped_by_their_message() {
    let group = pattern("no primary for 60 s although a is fit to lead");
    assert_eq!(group, pattern("no primary for 90 s although c is fit to lead"));
    assert_ne!(group, pattern("not healed 60 s after faults: 0 writable primaries"));
}
