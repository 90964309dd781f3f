//! The table in `rows.yml`.

use super::outcome::Harm;
use crate::faults::cluster::Mode;
use serde::Deserialize;
use serde_json::Value;

pub const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/faults/compare");

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    pub name: String,
    /// The action and the condition, for the published table.
    pub action: String,
    pub condition: String,
    #[serde(default)]
    pub mode: Mode,
    /// Member 0 is the first primary.
    pub members: usize,
    /// Additions to the dynamic configuration.
    #[serde(default)]
    pub settings: Value,
    /// A script that runs before the agents start.
    #[serde(default)]
    pub prepare: String,
    pub steps: Vec<Step>,
    /// An asynchronous failover loses the workload's last commits by chance, so only the script's commits count.
    #[serde(default)]
    pub only_staged_commits: bool,
    pub trade: Option<Trade>,
}

/// A deliberate difference, which docs/reference/differences.md must name. Every trade accepts a longer downtime.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trade {
    pub name: String,
    #[serde(default)]
    pub accepts: Vec<Harm>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// A script with the functions of `testbed.sh`. If it fails, the row was not staged.
    Run(String),
    /// A fault of `kinds.rs`, by name.
    Inject(String),
    Repair(String),
    /// Sends SIGTERM to the agent of this member.
    Stop(usize),
    AwaitExit(usize),
    Start(usize),
    PowerOff(usize),
    PowerOn(usize),
}

pub fn source(file: &str) -> String {
    std::fs::read_to_string(format!("{SOURCES}/{file}")).unwrap()
}

impl Row {
    pub fn all() -> Vec<Self> {
        let mut table = patroni::config::yaml::load(&source("rows.yml"), "rows.yml").unwrap();
        let mut rows: Vec<Self> = serde_json::from_value(table["rows"].take()).unwrap();
        rows.extend(super::planned::rows());
        rows
    }

    /// What a stored outcome depends on.
    pub fn definition(&self) -> String {
        let row = (self.mode, self.members, &self.settings, &self.prepare, &self.steps, self.only_staged_commits);
        format!("{row:?}\n{}\n{}", crate::common::installed::pg_bin().display(), source("patroni.yml"))
    }
}

#[apply(system_test)]
fn every_row_has_its_own_name_and_the_manual_names_its_trade() {
    let manual = include_str!("../../../../docs/reference/differences.md");
    let mut names = std::collections::BTreeSet::new();
    for row in Row::all() {
        assert!(names.insert(row.name.clone()), "two rows are named {}", row.name);
        if let Some(trade) = row.trade {
            assert!(manual.contains(&format!("\n| {} |", trade.name)), "differences.md lacks the trade {}", trade.name);
        }
    }
}
