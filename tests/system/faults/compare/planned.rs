//! Generates the rows of `planned.yml`: every planned action under every condition.

use super::rows::{Row, Step, Trade, source};
use crate::faults::cluster::Mode;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Planned {
    settings: Value,
    prepare: String,
    endings: Vec<Ending>,
    conditions: Vec<Condition>,
    actions: Vec<Action>,
    trades: BTreeMap<String, Trade>,
}

/// When a condition ends.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ending {
    name: String,
    text: String,
    script: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    name: String,
    text: String,
    endings: Vec<String>,
    /// Runs before the action, and fails unless the condition has taken effect.
    setup: String,
    /// One command.
    repair: String,
    /// Runs after the action and the repair, and counts what a replication client has missed.
    #[serde(default)]
    check: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Action {
    name: String,
    text: String,
    steps: Vec<Step>,
    #[serde(default)]
    only_staged_commits: bool,
}

impl Planned {
    fn row(&self, action: &Action, condition: &Condition, ending: &Ending) -> Row {
        let name = format!("{}-{}-{}", action.name, condition.name, ending.name);
        let mut steps = vec![
            Step::Run(format!("echo {} >ending; {}", ending.name, condition.setup)),
            Step::Run(format!("{} {}", ending.script, condition.repair)),
        ];
        steps.extend(action.steps.iter().cloned());
        steps.push(Step::Run(format!("await_repair; {}", condition.check)));
        let matches = |pattern: &str| regex_lite::Regex::new(&format!("^({pattern})$")).unwrap().is_match(&name);
        let trade = self.trades.iter().find(|(pattern, _)| matches(pattern)).map(|(_, trade)| trade.clone());
        Row {
            name,
            action: action.text.clone(),
            condition: format!("{} {}", condition.text, ending.text),
            mode: Mode::Asynchronous,
            members: 2,
            settings: self.settings.clone(),
            prepare: self.prepare.clone(),
            steps,
            only_staged_commits: action.only_staged_commits,
            trade,
        }
    }
}

pub fn rows() -> Vec<Row> {
    let table = patroni::config::yaml::load(&source("planned.yml"), "planned.yml").unwrap();
    let planned: Planned = serde_json::from_value(table).unwrap();
    let mut rows = Vec::new();
    for condition in &planned.conditions {
        for name in &condition.endings {
            let ending = planned.endings.iter().find(|it| it.name == *name).expect("an ending of planned.yml");
            rows.extend(planned.actions.iter().map(|action| planned.row(action, condition, ending)));
        }
    }
    rows
}
