//! The response to GET /explain: what a member is doing and why, derived from its latest cycles.

use super::plain::{plain, reworded};
use super::{CycleResult, Decision, Outcome, View};
use crate::types::{Mono, Wall};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Explanation {
    /// Number of the last cycle of this agent process.
    pub cycle: u64,
    /// The time of that cycle.
    pub at: Wall,
    /// The name of the rule that ended it.
    pub rule: String,
    /// Since when every cycle has ended with this rule.
    pub since: Wall,
    /// `false`: older decisions were discarded, so the rule may have applied before `since`.
    pub since_is_known: bool,
    /// The cycle's log line; may be empty.
    pub sentence: String,
    /// What the member is doing, as a predicate ("is the leader").
    pub doing: String,
    pub why: String,
    /// The inputs of the decision.
    pub facts: Map<String, Value>,
    /// The other log lines of the cycle.
    pub lines: Vec<String>,
    /// Earlier decisions, oldest first.
    pub before: Vec<Past>,
}

/// An earlier decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Past {
    /// When it was first made.
    pub at: Wall,
    pub rule: String,
    /// The decision's log line.
    pub sentence: String,
}

impl Past {
    #[must_use]
    pub fn new(at: Wall, rule: &Decision, sentence: String) -> Self {
        Self { at, rule: rule_name(rule), sentence: corrected(rule, sentence) }
    }
}

impl Explanation {
    /// Explains a finished cycle. `history` has the earlier decisions, oldest first. `complete` means that it goes back
    /// to the first cycle of the process.
    #[must_use]
    pub fn new(view: &View, finish: &CycleResult, history: Vec<Past>, complete: bool) -> Self {
        let rule = rule_name(&finish.rule);
        let (doing, why) = plain(&finish.rule);
        let mut before = changes(history);
        // The latest change may be the one to the current rule.
        let same = before.pop_if(|last| last.rule == rule);
        Self {
            cycle: view.cycle,
            at: view.wall,
            since: same.map_or(view.wall, |same| same.at),
            since_is_known: complete || !before.is_empty(),
            rule,
            sentence: corrected(&finish.rule, finish.sentence.clone()),
            doing,
            why,
            facts: facts(view, finish),
            lines: finish.log.iter().map(|line| line.text.clone()).collect(),
            before,
        }
    }
}

/// The log line, unless Patroni's wording reports something that has not happened.
fn corrected(rule: &Decision, sentence: String) -> String {
    if let Decision::RewindPending(leader) = rule {
        format!("waiting to run pg_rewind from {leader}")
    } else {
        reworded(&sentence)
    }
}

/// The first of each run of equal rules.
fn changes(history: Vec<Past>) -> Vec<Past> {
    let mut changes: Vec<Past> = Vec::new();
    for past in history {
        if changes.last().is_none_or(|last| last.rule != past.rule) {
            changes.push(past);
        }
    }
    changes
}

/// The name of a rule without its values.
fn rule_name(rule: &Decision) -> String {
    format!("{rule:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// The inputs of the decision. Those that do not apply are omitted.
fn facts(view: &View, finish: &CycleResult) -> Map<String, Value> {
    let mut out = Map::new();
    let mut add = |key: &str, value: Value| drop(out.insert(key.to_owned(), value));
    if let Some(group) = view.me.citus_group {
        add("citus_group", json!(group));
    }
    match &view.cluster {
        Ok(cluster) => {
            add("store", json!("reached"));
            add("leader", json!(cluster.leader_name()));
            add("cluster_timeline", json!(cluster.timeline()));
            if let Some(key) = cluster.failover.as_ref().filter(|key| !key.is_empty()) {
                add("failover_request", json!({"leader": key.leader, "candidate": key.candidate}));
            }
        }
        Err(failure) => add("store", json!(failure.reason)),
    }
    let left = |until: Option<Mono>| until.map(|until| until.since(view.now).as_secs_f64().round());
    if let Some(seconds) = left(finish.memory.lease_until) {
        add("lease_seconds", json!(seconds));
    }
    if let Some(seconds) = left(finish.memory.failsafe.until) {
        add("failsafe_seconds", json!(seconds));
    }
    let server = &view.server;
    add("state", json!(server.state));
    add("role", json!(server.role));
    add("running", json!(server.facts.postmaster.is_some()));
    if let Some(failure) = &server.facts.start_failure {
        add("start_failure", json!(failure));
    }
    match &view.status {
        Some(status) => {
            add("in_recovery", json!(status.in_recovery));
            add("position", json!(status.position()));
            if status.replay_paused {
                add("replay_paused", json!(true));
            }
        }
        None => add("answers", json!(false)),
    }
    if let Some(timeline) = finish.memory.last_timeline.get() {
        add("timeline", json!(timeline));
    }
    if let Some(job) = &server.job {
        add(
            "work",
            json!({"job": job.job.kind(), "phase": phase(job), "seconds": view.now.since(job.since).as_secs()}),
        );
    }
    if !finish.memory.slots.unproven().is_empty() {
        add("unproven_slots", json!(finish.memory.slots.unproven()));
    }
    if view.global.pause {
        add("paused", json!(true));
    }
    if view.me.tags.nofailover() {
        add("nofailover", json!(true));
    }
    if view.watchdog.required || view.watchdog.active {
        let watchdog = view.watchdog;
        add("watchdog", json!({"required": watchdog.required, "active": watchdog.active, "healthy": watchdog.healthy}));
    }
    let asked = view.done.iter().filter_map(|(_, outcome)| match outcome {
        Outcome::Peers(peers) => Some(peers),
        _ => None,
    });
    let members: Map<String, Value> = asked
        .flatten()
        .map(|peer| {
            let reported = json!({"reachable": peer.reachable, "position": peer.position, "timeline": peer.timeline});
            (peer.name.clone(), reported)
        })
        .collect();
    if !members.is_empty() {
        add("asked_members", Value::Object(members));
    }
    out
}

fn phase(job: &super::JobReport) -> String {
    format!("{:?}", job.phase).chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[cfg(test)]
#[path = "explanation_tests.rs"]
mod tests;
