//! Slow and dead parts must do no harm that Python Patroni or the previous release avoids.
//! See docs/internals/fault-tests.md.

mod outcome;
mod planned;
mod rows;
mod trial;

use crate::common::{installed, process, scratch};
use outcome::{DOWNTIME_NOISE, Harm, MAX_EXTRA_DOWNTIME, Outcome};
use rows::Row;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;
use trial::Trial;

/// Between the starts of two clusters, which take most of a row's CPU time.
const STAGGER: Duration = Duration::from_secs(5);

/// A variable of `make compare`.
fn option(name: &str) -> Option<String> {
    std::env::var(format!("PATRONI_COMPARE_{name}")).ok().filter(|value| !value.is_empty())
}

fn results() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("compare")
}

/// A column of the table.
struct Agent {
    program: PathBuf,
    version: String,
    /// Has a directory for each row, with the logs and the outcome.
    results: PathBuf,
    is_reference: bool,
}

impl Agent {
    fn reference(bin: &Path) -> Self {
        let program = bin.join("patroni");
        let ask = |(language, option): (&str, &str)| {
            let mut command = Command::new(&program);
            command.arg(option);
            let (0, output) = process::run(command) else { return None };
            Some(format!("{language} {}", output.split_whitespace().nth(1)?))
        };
        let version = [("Rust", "--build-version"), ("Python", "--version")].into_iter().find_map(ask);
        let version = version.unwrap_or_else(|| panic!("{} prints no version", program.display()));
        Self { program, results: results().join(version.to_lowercase().replace(' ', "-")), version, is_reference: true }
    }

    fn tested(bin: &Path) -> Self {
        Self { results: results().join("tested"), is_reference: false, ..Self::reference(bin) }
    }

    fn outcome_file(&self, row: &Row) -> PathBuf {
        self.results.join(&row.name).join("outcome.json")
    }

    fn outcome(&self, row: &Row) -> Option<Outcome> {
        let (definition, outcome): (String, Outcome) =
            serde_json::from_slice(&fs::read(self.outcome_file(row)).ok()?).ok()?;
        (definition == row.definition()).then_some(outcome)
    }

    /// Stores the outcome, unless the row cannot be staged.
    fn run(&self, row: &Row) {
        let mut trial = Trial::new(row, Some(self.program.clone()), &self.results.join(&row.name));
        let outcome = trial.run();
        if !self.is_reference {
            // This panics if the agent has logged a violated invariant.
            drop(trial);
        }
        println!("{} {}, {}: {outcome}", jiff::ZonedDateTime::now().strftime("%T"), row.name, self.version);
        fs::write(self.outcome_file(row), serde_json::to_vec(&(row.definition(), outcome)).unwrap()).unwrap();
    }
}

/// The user postgres may have no access to the original directory.
fn accessible_copy(bin: &Path) -> PathBuf {
    let names = ["patroni", "patronictl", "patroni-guard"];
    let programs = names.map(|name| bin.join(name));
    programs.iter().for_each(|program| assert!(program.exists(), "{} is missing", program.display()));
    scratch::shared("release", &programs, |copy| {
        for name in names {
            fs::copy(bin.join(name), copy.join(name)).unwrap();
        }
    })
}

/// Runs what has no stored outcome. Each trial has a thread, which it moves into its own network.
fn run_all(rows: &[Row], agents: &[Agent]) {
    let jobs = option("JOBS").map_or(8, |text| text.parse::<usize>().expect("JOBS must be a number"));
    let trials = rows.iter().flat_map(|row| agents.iter().map(move |agent| (row, agent)));
    let queue = Mutex::new(trials.filter(|(row, agent)| agent.outcome(row).is_none()));
    let next = || {
        let mut queue = queue.lock().unwrap();
        queue.next().inspect(|_| std::thread::sleep(STAGGER))
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(move || {
                while let Some((row, agent)) = next() {
                    let thread = std::thread::Builder::new().name(format!("{}, {}", row.name, agent.version));
                    // A panic leaves no outcome, which fails the row.
                    thread.spawn_scoped(scope, move || agent.run(row)).unwrap().join().ok();
                }
            });
        }
    });
}

/// The results in Markdown.
struct Tables {
    full: String,
    /// Has only the rows in which the agents differ.
    short: String,
    /// The rows that `short` omits, and those of them with a harm.
    alike: usize,
    alike_with_harm: usize,
}

impl Tables {
    fn new(versions: &[&str]) -> Self {
        let rule = "---|".repeat(versions.len() + 4);
        let head = format!("| action | condition | members | {} | remark |\n|{rule}\n", versions.join(" | "));
        Self { full: head.clone(), short: head, alike: 0, alike_with_harm: 0 }
    }

    fn add(&mut self, line: &str, outcomes: &[Option<Outcome>]) {
        self.full += line;
        let known: Vec<&Outcome> = outcomes.iter().flatten().collect();
        if known.len() == outcomes.len() && known.iter().all(|one| known.iter().all(|other| one.is_like(other))) {
            self.alike += 1;
            self.alike_with_harm += usize::from(known.iter().any(|outcome| !outcome.harms.is_empty()));
        } else {
            self.short += line;
        }
    }

    /// The form for docs/reference/comparison.md.
    fn published(&self) -> String {
        format!(
            "{}\nOmitted cases, in which all agents have the same kinds of harm, the same number of moves, \
             and downtimes within {DOWNTIME_NOISE} s of each other: {}, of which {} with harm.\n",
            self.short, self.alike, self.alike_with_harm
        )
    }
}

/// The tables, and the rows that fail.
fn judge(rows: &[Row], agents: &[Agent]) -> (Tables, Vec<String>) {
    let versions: Vec<&str> = agents.iter().map(|agent| agent.version.as_str()).collect();
    let mut tables = Tables::new(&versions);
    let mut failures = Vec::new();
    for row in rows {
        let outcomes: Vec<_> = agents.iter().map(|agent| agent.outcome(row)).collect();
        let mut fail = |agent: &Agent, reason: &str| {
            failures.push(format!("{}: {reason}; see {}", row.name, agent.results.join(&row.name).display()));
        };
        let mut cells = Vec::new();
        for (agent, outcome) in agents.iter().zip(&outcomes) {
            cells.push(outcome.as_ref().map_or("no outcome".to_owned(), Outcome::to_string));
            if outcome.is_none() {
                fail(agent, "no outcome");
            }
        }
        let mut remarks: Vec<String> = row.trade.iter().map(|trade| format!("trade: {}", trade.name)).collect();
        if let [Some(python), Some(previous), Some(ours)] = &outcomes[..] {
            // Smaller differences depend on the moment in the agents' cycles.
            if ours.downtime > python.downtime.min(previous.downtime) + 5.0 {
                remarks.push("slower".to_owned());
            }
            let worse = ours.worse_than([python, previous], row.trade.as_ref().map_or(&[][..], |trade| &trade.accepts));
            let mut reasons: Vec<String> = worse.iter().map(|harm| format!("{harm:?}")).collect();
            if row.trade.is_none() && ours.is_much_slower_than(python) {
                reasons.push(format!("no writes for {:.0} s, with Python for {:.0} s", ours.downtime, python.downtime));
            }
            if !reasons.is_empty() {
                remarks.push("**fails**".to_owned());
                fail(&agents[2], &reasons.join(", "));
            }
        }
        let members = format!("{}, {:?}", row.members, row.mode).to_lowercase().replace("hronous", "");
        let (cells, remarks) = (cells.join(" | "), remarks.join("; "));
        tables.add(&format!("| {} | {} | {members} | {cells} | {remarks} |\n", row.action, row.condition), &outcomes);
    }
    (tables, failures)
}

/// Whether no outcome of a reference can fail the row.
fn passes_alone(row: &Row, outcome: &Outcome) -> bool {
    let is_accepted = |harm: &Harm| row.trade.as_ref().is_some_and(|trade| trade.accepts.contains(harm));
    outcome.harms.keys().all(is_accepted) && (row.trade.is_some() || outcome.downtime <= MAX_EXTRA_DOWNTIME)
}

#[apply(system_test)]
#[needs(Request, Etcd3, Python, Network, LoopDevices)]
fn all_rows() {
    let only = regex_lite::Regex::new(&option("ONLY").unwrap_or_default()).expect("ONLY must be a regular expression");
    let mut rows = Row::all();
    rows.retain(|row| only.is_match(&row.name));
    assert!(!rows.is_empty(), "ONLY matches no row of rows.yml or planned.yml");
    let previous = accessible_copy(Path::new(&option("PREVIOUS").expect("set PREVIOUS")));
    let mut agents = vec![Agent::reference(&installed::python_bin()), Agent::reference(&previous)];
    let built = Path::new(env!("CARGO_BIN_EXE_patroni")).parent().unwrap();
    let bin = option("AGENT").map_or(built.to_owned(), PathBuf::from);
    if bin != Path::new("none") {
        let tested = Agent::tested(&accessible_copy(&bin));
        for file in rows.iter().map(|row| tested.outcome_file(row)).filter(|file| file.exists()) {
            fs::remove_file(file).unwrap();
        }
        agents.push(tested);
    }
    if let (Some(_), [_, _, tested]) = (option("QUICK"), &agents[..]) {
        run_all(&rows, std::slice::from_ref(tested));
        let all = rows.len();
        rows.retain(|row| !tested.outcome(row).is_some_and(|outcome| passes_alone(row, &outcome)));
        println!("{} of {all} rows pass without the references", all - rows.len());
    }
    run_all(&rows, &agents[..if option("QUICK").is_some() { 2 } else { agents.len() }]);
    let (tables, failures) = judge(&rows, &agents);
    let (full, short) = (results().join("full-table.md"), results().join("table.md"));
    fs::write(&full, &tables.full).unwrap();
    fs::write(&short, tables.published()).unwrap();
    println!("\n{}\nThis table is in {}.", tables.full, full.display());
    println!("The rows in which the agents differ are in {}.", short.display());
    assert!(failures.is_empty(), "these rows fail:\n{}", failures.join("\n"));
}

#[apply(system_test)]
fn the_published_table_counts_the_rows_in_which_the_agents_are_alike() {
    let down = |downtime| Some(Outcome { downtime, ..Outcome::default() });
    let lossy = || Some(Outcome { harms: [(Harm::LostRows, 1)].into(), ..Outcome::default() });
    let mut tables = Tables::new(&["a", "b", "c"]);
    tables.add("| alike |\n", &[down(1.0), down(2.0), down(3.0)]);
    tables.add("| lossy |\n", &[lossy(), lossy(), lossy()]);
    tables.add("| spread |\n", &[down(20.0), down(12.0), down(28.0)]);
    tables.add("| missing |\n", &[down(1.0), down(1.0), None]);
    assert!(tables.full.ends_with("---|\n| alike |\n| lossy |\n| spread |\n| missing |\n"));
    assert!(tables.published().contains("---|\n| spread |\n| missing |\n\nOmitted"));
    assert!(tables.published().ends_with("within 10 s of each other: 2, of which 1 with harm.\n"));
}

/// For rows in which Python Patroni does no harm.
fn does_no_harm(name: &str) {
    let row = Row::all().into_iter().find(|row| row.name == name).expect("a row of rows.yml");
    let logs = results().join("short").join(name);
    let outcome = Trial::new(&row, None, &logs).run();
    assert!(outcome.harms.is_empty(), "{outcome}; see {}", logs.display());
}

#[apply(system_test)]
#[needs(Etcd3, Network)]
fn a_switchover_over_a_stalled_link_loses_no_commit() {
    does_no_harm("switchover-link-stalls-in-stop");
}

#[apply(system_test)]
#[needs(Etcd3, Network)]
fn a_service_stop_over_a_stalled_link_loses_no_commit() {
    does_no_harm("stop-link-stalls-briefly");
}

#[apply(system_test)]
#[needs(Etcd3, Network)]
fn a_restart_during_a_slow_copy_leaves_the_archive_intact() {
    does_no_harm("restart-archive-stalls-briefly");
}
