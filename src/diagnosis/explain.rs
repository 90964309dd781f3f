//! The report of `patronictl explain`, built from the DCS and the members' responses.

use super::succession::{loss, place_in_line, reason, successor};
use super::units::span;
use crate::cluster::{Cluster, ClusterView, Member, Operation};
use crate::ha::explanation::Explanation;
use crate::ha::forecast::{Candidate, Standstill, Succession};
use crate::ha::site_loss::SiteLoss;
use crate::reports::MemberStatus;
use crate::types::Wall;
use jiff::ZonedDateTime;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// How many earlier decisions are shown.
const BEFORE: usize = 5;

pub struct MemberExplanation<'a> {
    pub member: &'a Member,
    /// `None` for Python Patroni and older agents.
    pub explanation: Option<Explanation>,
    /// The response to GET /patroni.
    pub status: Option<MemberStatus>,
    /// Why its REST API did not respond.
    pub error: Option<String>,
}

pub struct ClusterExplanation<'a> {
    pub name: &'a str,
    pub cluster: &'a Cluster,
    pub members: Vec<MemberExplanation<'a>>,
    /// What would happen if the leader failed.
    pub succession: Succession,
    /// What the loss of each site would do.
    pub sites: Vec<SiteLoss>,
    pub now: ZonedDateTime,
}

impl ClusterExplanation<'_> {
    #[must_use]
    pub fn text(&self) -> String {
        let leader = self.cluster.leader_name();
        let leads = leader.map_or("no leader".to_owned(), |name| format!("{name} is the leader"));
        let paused = if ClusterView::of(self.cluster).pause { ", paused (maintenance mode)" } else { "" };
        let mut lines = vec![format!("Cluster {}: {leads}{paused}", self.name)];
        lines.extend(self.cluster.running_operation().map(|operation| format!("Operation: {}", operation.summary())));
        lines.push(String::new());
        for explained in &self.members {
            lines.push(self.heading(explained));
            lines.extend(self.member(explained).into_iter().map(|line| format!("  {line}")));
            lines.push(String::new());
        }
        lines.push(match leader {
            Some(name) => format!("If {name} failed now:"),
            None => "Next leader:".to_owned(),
        });
        lines.extend(self.prospects().into_iter().map(|line| format!("  {line}")));
        for site in &self.sites {
            lines.extend([String::new(), format!("If site {} were lost now:", site.site)]);
            lines.extend(self.site(site).into_iter().map(|line| format!("  {line}")));
        }
        lines.join("\n") + "\n"
    }

    #[must_use]
    pub fn json(&self) -> Value {
        let member = |explained: &MemberExplanation<'_>| {
            json!({
                "name": explained.member.name,
                "role": self.role(explained),
                "state": explained.member.data.state,
                "reachable": explained.error.is_none(),
                "reason": explained.error,
                "explanation": explained.explanation,
                "text": self.member(explained),
            })
        };
        let site = |site: &SiteLoss| {
            json!({"site": site.site, "votes": site.votes, "failover": site.failover,
                "blocks_commits": site.blocks_commits, "text": self.site(site)})
        };
        let mut report = json!({
            "cluster": self.name,
            "leader": self.cluster.leader_name(),
            "operation": self.cluster.running_operation().map(Operation::summary),
            "members": self.members.iter().map(member).collect::<Vec<_>>(),
            "failover": self.succession,
            "text": self.prospects(),
        });
        if let Some(fields) = report.as_object_mut().filter(|_| !self.sites.is_empty()) {
            fields.insert("sites".to_owned(), self.sites.iter().map(site).collect());
        }
        report
    }

    fn site(&self, site: &SiteLoss) -> Vec<String> {
        super::sites::lines(site, self.cluster.leader_name().map(|name| name.as_str()))
    }

    fn role(&self, explained: &MemberExplanation<'_>) -> &'static str {
        let view = ClusterView::of(self.cluster);
        view.members.iter().find(|m| explained.member.name == m.name.as_str()).map_or("replica", |m| m.role)
    }

    fn heading(&self, explained: &MemberExplanation<'_>) -> String {
        let reported = explained.status.as_ref().and_then(|s| s.state.as_deref());
        let stored = explained.member.data.state.map_or("state unknown", |s| s.as_str());
        format!(
            "{} ({}, {})",
            explained.member.name,
            self.role(explained).replace('_', " "),
            reported.unwrap_or(stored)
        )
    }

    fn member(&self, explained: &MemberExplanation<'_>) -> Vec<String> {
        let name = &explained.member.name;
        let mut lines = Vec::new();
        match (&explained.explanation, &explained.error) {
            (Some(reported), _) => {
                lines.push(format!("{name} {}: {}.", reported.doing, reported.why));
                let known = if reported.since_is_known { "" } else { "at least " };
                let ago = span(self.ago(reported.since));
                lines.push(format!("Unchanged for {known}{ago}, since {}.", self.moment(reported.since)));
                let cycle =
                    if reported.sentence.is_empty() { "nothing was logged" } else { reported.sentence.as_str() };
                lines.push(format!("Last cycle {} ago: {cycle}", span(self.ago(reported.at))));
                lines.extend(reported.lines.iter().map(|line| format!("  {line}")));
                lines.extend(facts(&reported.facts));
                let earlier = reported.before.iter().rev().filter(|past| !past.sentence.is_empty()).take(BEFORE);
                let earlier: Vec<_> = earlier.map(|p| format!("  {} {}", self.moment(p.at), p.sentence)).collect();
                if !earlier.is_empty() {
                    lines.push("Earlier decisions:".to_owned());
                    lines.extend(earlier.into_iter().rev());
                }
            }
            (None, Some(reason)) => {
                lines.push(format!("The REST API does not respond: {reason}."));
                let stored = explained.member.data.role.map_or("unknown", |r| r.as_str());
                lines.push(format!("Last role published in the DCS: {stored}."));
            }
            (None, None) => {
                let leads = self.cluster.leader_name() == Some(&explained.member.name);
                lines.push(match (leads, self.cluster.leader_name()) {
                    (true, _) => format!("{name} is the leader: it holds the leader lock."),
                    (false, Some(leader)) => format!("{name} is following the leader: {leader} holds the leader lock."),
                    (false, None) => "No member holds the leader lock.".to_owned(),
                });
                lines.push("No details are available: the agent is Python Patroni or an older version.".to_owned());
            }
        }
        lines
    }

    /// What would happen if the leader failed.
    fn prospects(&self) -> Vec<String> {
        let succession = &self.succession;
        let mut lines = vec![successor(succession)];
        for candidate @ Candidate { name, obstacle, position } in &succession.candidates {
            let place = position.filter(|p| p.0 > 0).map_or(String::new(), |p| format!(" (WAL position {p})"));
            lines.push(match obstacle {
                None => format!("{name} is eligible{place}."),
                Some(_) if let Some((rank, why)) = place_in_line(succession, candidate) => {
                    format!("{name} is {rank}{place}: {why}.")
                }
                Some(obstacle) => format!("{name} is not eligible{place}: {}.", reason(*obstacle)),
            });
        }
        lines.extend(loss(succession));
        let can_be_forced = !matches!(
            succession.standstill,
            None | Some(Standstill::Alone | Standstill::PrimaryAlive { .. } | Standstill::UnfencedPrimary { .. })
        );
        // On Kubernetes, the lock of a removed pod looks valid to a client that has only just begun to watch it.
        if self.cluster.leader_name().is_none_or(|name| self.cluster.member(name.as_str()).is_none()) && can_be_forced {
            lines.extend(self.missing_holders());
        }
        if self.cluster.is_unlocked() && can_be_forced {
            let (name, whom) = match &succession.furthest {
                Some(name) => (name.as_str(), "the member with the newest WAL"),
                None => ("NAME", "a member"),
            };
            lines
                .push(format!("`patronictl failover --candidate {name}` promotes {whom} anyway, which may lose data."));
        }
        lines
    }

    /// The members that are gone although they may be the only ones with the last commits.
    fn missing_holders(&self) -> Option<String> {
        let sync = &self.cluster.sync;
        let holders = sync.leader.iter().chain(&sync.sync_standby).map(String::as_str);
        let missing: Vec<&str> = holders.filter(|name| *name != "*" && self.cluster.member(name).is_none()).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "The last commits may be only on {}, whose agents are not running. Start them again; after `kubectl \
                 scale`, scale the StatefulSet up again.",
                missing.join(", ")
            )
        })
    }

    fn ago(&self, at: Wall) -> Duration {
        Duration::try_from(self.now.timestamp().duration_since(at)).unwrap_or_default()
    }

    fn moment(&self, at: Wall) -> String {
        at.to_zoned_datetime(self.now.time_zone().clone()).strftime("%Y-%m-%d %H:%M:%S").to_string()
    }
}

/// One line for each notable fact.
fn facts(facts: &Map<String, Value>) -> Vec<String> {
    let mut lines = Vec::new();
    let flag = |key: &str| facts.get(key).and_then(Value::as_bool);
    if let Some(reason) = facts.get("store").and_then(Value::as_str).filter(|text| *text != "reached") {
        lines.push(format!("The DCS was unreachable from this member: {reason}."));
    }
    if let Some(seconds) = facts.get("lease_seconds").and_then(Value::as_f64) {
        lines.push(format!("The leader lease had {seconds:.0} s left in that cycle."));
    }
    if let Some(seconds) = facts.get("failsafe_seconds").and_then(Value::as_f64) {
        lines.push(format!("Failsafe mode allowed it to remain the leader for another {seconds:.0} s."));
    }
    if flag("running") == Some(false) {
        lines.push("PostgreSQL is not running.".to_owned());
    } else if flag("answers") == Some(false) {
        lines.push("PostgreSQL is running but does not respond to queries.".to_owned());
    }
    if let Some(failure) = facts.get("start_failure").and_then(Value::as_str) {
        lines.push(format!("The last start of PostgreSQL failed: {failure}"));
    }
    if flag("replay_paused") == Some(true) {
        lines.push("WAL replay is paused; `SELECT pg_wal_replay_resume()` resumes it.".to_owned());
    }
    if let Some(work) = facts.get("work") {
        let text = |key: &str| work.get(key).and_then(Value::as_str).unwrap_or_default();
        let seconds = work.get("seconds").and_then(Value::as_u64).unwrap_or_default();
        lines.push(format!(
            "Operation in progress for {}: {} ({}).",
            span(Duration::from_secs(seconds)),
            text("job"),
            text("phase")
        ));
    }
    let names = facts.get("unproven_slots").and_then(Value::as_array).into_iter().flatten();
    let names: Vec<&str> = names.filter_map(Value::as_str).collect();
    if !names.is_empty() {
        let names = names.join(", ");
        lines.push(format!(
            "Logical slots that may be unsafe to use after a failover to this member: {names} \
             (see `patronictl doctor`)."
        ));
    }
    if let Some(watchdog) = facts.get("watchdog")
        && watchdog.get("healthy") == Some(&Value::Bool(false))
    {
        lines.push("The watchdog cannot be used.".to_owned());
    }
    lines
}

#[cfg(test)]
#[path = "explain_tests.rs"]
mod tests;
