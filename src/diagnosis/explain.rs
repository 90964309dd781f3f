//! The report of `patronictl explain`, from what the store and the members have told.

use super::units::{bytes, span};
use crate::cluster::{Cluster, ClusterView, Member};
use crate::ha::election::Obstacle;
use crate::ha::explanation::Explanation;
use crate::ha::forecast::{Candidate, Standstill, Succession};
use crate::types::Wall;
use jiff::Zoned;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Earlier decisions that are shown.
const BEFORE: usize = 5;

/// What is told of one member.
pub struct MemberExplanation<'a> {
    /// As the store has it.
    pub member: &'a Member,
    /// Its own explanation; an older agent, or one of another implementation, has none.
    pub explanation: Option<Explanation>,
    /// Its status.
    pub status: Option<Map<String, Value>>,
    /// Why its REST API gave no answer.
    pub silence: Option<String>,
}

/// All that is told.
pub struct ClusterExplanation<'a> {
    /// The cluster's name.
    pub name: &'a str,
    /// The store.
    pub cluster: &'a Cluster,
    /// The members to tell of.
    pub members: Vec<MemberExplanation<'a>>,
    /// What the loss of the leader would bring.
    pub succession: Succession,
    /// The present moment.
    pub now: Zoned,
}

impl ClusterExplanation<'_> {
    /// For people.
    #[must_use]
    pub fn text(&self) -> String {
        let leader = self.cluster.leader_name();
        let leads = leader.map_or("nobody leads".to_owned(), |name| format!("{name} leads"));
        let paused = if ClusterView::of(self.cluster).pause { ", paused (maintenance mode)" } else { "" };
        let mut lines = vec![format!("Cluster {}: {leads}{paused}", self.name), String::new()];
        for explained in &self.members {
            lines.push(self.heading(explained));
            lines.extend(self.member(explained).into_iter().map(|line| format!("  {line}")));
            lines.push(String::new());
        }
        lines.push(match leader {
            Some(name) => format!("If {name} were lost now:"),
            None => "The next leader:".to_owned(),
        });
        lines.extend(self.prospects().into_iter().map(|line| format!("  {line}")));
        lines.join("\n") + "\n"
    }

    /// For programs.
    #[must_use]
    pub fn json(&self) -> Value {
        let member = |explained: &MemberExplanation<'_>| {
            json!({
                "name": explained.member.name,
                "role": self.role(explained),
                "state": explained.member.data.state,
                "reachable": explained.silence.is_none(),
                "reason": explained.silence,
                "explanation": explained.explanation,
                "text": self.member(explained),
            })
        };
        json!({
            "cluster": self.name,
            "leader": self.cluster.leader_name(),
            "members": self.members.iter().map(member).collect::<Vec<_>>(),
            "failover": self.succession,
            "text": self.prospects(),
        })
    }

    fn role(&self, explained: &MemberExplanation<'_>) -> &'static str {
        let view = ClusterView::of(self.cluster);
        view.members.iter().find(|m| explained.member.name == m.name.as_str()).map_or("replica", |m| m.role)
    }

    fn heading(&self, explained: &MemberExplanation<'_>) -> String {
        let told = explained.status.as_ref().and_then(|s| s.get("state")?.as_str());
        let stored = explained.member.data.state.map_or("state not known", |s| s.as_str());
        format!("{} ({}, {})", explained.member.name, self.role(explained).replace('_', " "), told.unwrap_or(stored))
    }

    fn member(&self, explained: &MemberExplanation<'_>) -> Vec<String> {
        let mut lines = Vec::new();
        match (&explained.explanation, &explained.silence) {
            (Some(told), _) => {
                lines.push(format!("It {}: {}.", told.doing, told.why));
                let known = if told.since_is_known { "" } else { "at least " };
                let ago = span(self.ago(told.since));
                lines.push(format!("So for {known}{ago}, since {}.", self.moment(told.since)));
                let cycle = if told.sentence.is_empty() { "no line in the log" } else { told.sentence.as_str() };
                lines.push(format!("Last cycle {} ago: {cycle}", span(self.ago(told.at))));
                lines.extend(told.lines.iter().map(|line| format!("  {line}")));
                lines.extend(facts(&told.facts));
                let earlier = told.before.iter().rev().filter(|past| !past.sentence.is_empty()).take(BEFORE);
                let earlier: Vec<_> = earlier.map(|p| format!("  {} {}", self.moment(p.at), p.sentence)).collect();
                if !earlier.is_empty() {
                    lines.push("Before that:".to_owned());
                    lines.extend(earlier.into_iter().rev());
                }
            }
            (None, Some(reason)) => {
                lines.push(format!("Its REST API does not answer: {reason}."));
                let stored = explained.member.data.role.map_or("nothing", |r| r.as_str());
                lines.push(format!("All that is known is from the store, where it says to be: {stored}."));
            }
            (None, None) => {
                let leads = self.cluster.leader_name() == Some(&explained.member.name);
                lines.push(match (leads, self.cluster.leader_name()) {
                    (true, _) => "It leads the cluster: it holds the leader key.".to_owned(),
                    (false, Some(leader)) => format!("It follows {leader}, who holds the leader key."),
                    (false, None) => "Nobody holds the leader key.".to_owned(),
                });
                lines.push(
                    "Its agent does not explain itself (an older one, or Patroni in Python): less is known.".to_owned(),
                );
            }
        }
        lines
    }

    /// What the loss of the leader would bring.
    fn prospects(&self) -> Vec<String> {
        let succession = &self.succession;
        let mut lines = vec![successor(succession)];
        for Candidate { name, obstacle, position } in &succession.candidates {
            let place = position.filter(|p| p.0 > 0).map_or(String::new(), |p| format!(" (has WAL up to {p})"));
            lines.push(match obstacle {
                None => format!("{name} could{place}."),
                Some(obstacle) => format!("{name} could not{place}: {}.", reason(*obstacle)),
            });
        }
        lines.extend(loss(succession));
        let can_be_forced =
            !matches!(succession.standstill, None | Some(Standstill::Alone | Standstill::PrimaryAlive { .. }));
        if self.cluster.is_unlocked() && can_be_forced {
            lines.push(
                "`patronictl failover --candidate NAME` promotes a member and accepts the loss of what it lacks."
                    .to_owned(),
            );
        }
        lines
    }

    fn ago(&self, at: Wall) -> Duration {
        Duration::try_from(self.now.timestamp().duration_since(at)).unwrap_or_default()
    }

    fn moment(&self, at: Wall) -> String {
        at.to_zoned(self.now.time_zone().clone()).strftime("%Y-%m-%d %H:%M:%S").to_string()
    }
}

/// Who would take over, or why nobody would.
#[must_use]
pub fn successor(succession: &Succession) -> String {
    let tied = Some(succession.tied.join(" or ")).filter(|names| !names.is_empty());
    match (&succession.standstill, tied.as_ref().or(succession.next.as_ref())) {
        (None, Some(next)) if tied.is_some() => {
            format!("{next} would take over, whichever gets the leader lock first.")
        }
        (None, Some(next)) => format!("{next} would take over."),
        (Some(Standstill::Paused), Some(next)) => {
            format!("Nobody would take over, since the cluster is paused; by hand {next} could.")
        }
        (Some(Standstill::Alone), _) => "Nobody would take over: there is no other member.".to_owned(),
        (Some(Standstill::NoQuorum { votes, quorum }), _) => format!(
            "Nobody would take over: {votes} of the synchronous members could vote, {} are needed.",
            u64::from(*quorum) + 1
        ),
        (Some(Standstill::PrimaryAlive { member }), _) => format!(
            "Nobody would take over while PostgreSQL of {member} accepts writes. Start its agent, or stop that server."
        ),
        (Some(Standstill::MemberStarting { member }), _) => format!(
            "Nobody would take over for up to primary_start_timeout: {member} has a newer timeline and is starting."
        ),
        _ => "Nobody would take over: no member is fit to.".to_owned(),
    }
}

/// What a failover would lose.
#[must_use]
pub fn loss(succession: &Succession) -> Vec<String> {
    let mut lines = Vec::new();
    if succession.commits_are_safe {
        lines.push("No acknowledged commit would be lost: commits wait for a synchronous standby.".to_owned());
        if let Some(missing) = succession.missing {
            lines.push(format!("WAL that nobody was told to be committed would be lost: {}.", bytes(missing)));
        }
    } else if let Some(missing) = succession.missing {
        lines.push(format!(
            "Lost would be {} of WAL by what is known now (replication is asynchronous).",
            bytes(missing)
        ));
    }
    lines
}

/// Facts that are worth a line of their own.
fn facts(facts: &Map<String, Value>) -> Vec<String> {
    let mut lines = Vec::new();
    let flag = |key: &str| facts.get(key).and_then(Value::as_bool);
    if let Some(reason) = facts.get("store").and_then(Value::as_str).filter(|text| *text != "reached") {
        lines.push(format!("The store did not answer it: {reason}."));
    }
    if let Some(seconds) = facts.get("lease_seconds").and_then(Value::as_f64) {
        lines.push(format!("Its right to lead lasted {seconds:.0} s more at the end of that cycle."));
    }
    if let Some(seconds) = facts.get("failsafe_seconds").and_then(Value::as_f64) {
        lines.push(format!("The members leave it the lead for {seconds:.0} s without the store."));
    }
    if flag("running") == Some(false) {
        lines.push("Its PostgreSQL does not run.".to_owned());
    } else if flag("answers") == Some(false) {
        lines.push("Its PostgreSQL runs but does not answer queries.".to_owned());
    }
    if let Some(work) = facts.get("work") {
        let text = |key: &str| work.get(key).and_then(Value::as_str).unwrap_or_default();
        let seconds = work.get("seconds").and_then(Value::as_u64).unwrap_or_default();
        lines.push(format!(
            "Work under way for {}: {} ({}).",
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
            "Logical slots that may be unsafe to use after a failover to it: {names} (see `patronictl doctor`)."
        ));
    }
    if let Some(watchdog) = facts.get("watchdog")
        && watchdog.get("healthy") == Some(&Value::Bool(false))
    {
        lines.push("Its watchdog cannot be used.".to_owned());
    }
    lines
}

/// Why a member cannot take over, for people.
#[must_use]
pub fn reason(obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::NotReachable => "its REST API does not answer from here".to_owned(),
        Obstacle::NoServer => "its PostgreSQL does not run or does not answer".to_owned(),
        Obstacle::NoFailover => "its tags forbid it (nofailover, or failover_priority 0)".to_owned(),
        Obstacle::NoWatchdog => "it requires a watchdog and has none that works".to_owned(),
        Obstacle::DiskFull => "its disk is full".to_owned(),
        Obstacle::Lagging { behind, allowed } => {
            format!("it is {} behind, and maximum_lag_on_failover allows {}", bytes(behind), bytes(allowed))
        }
        Obstacle::NotCaughtUp => "it has not received all that the leader has written".to_owned(),
        Obstacle::OldTimeline { own, cluster } if own.0 == 0 => {
            format!("it does not say its timeline, and check_timeline asks for {cluster}")
        }
        Obstacle::OldTimeline { own, cluster } => format!("it is on timeline {own}, the cluster on {cluster}"),
        Obstacle::NotSynchronous => {
            "the sync key does not name it: it may lack acknowledged commits (synchronous_mode)".to_owned()
        }
        Obstacle::NotStandby => "it runs as a primary without the leader lock".to_owned(),
        Obstacle::NotInFailsafeMap => "it is not in the failsafe key (failsafe_mode)".to_owned(),
        Obstacle::StillReplaying => {
            "it is still replaying WAL of an earlier timeline, and may have diverged".to_owned()
        }
        Obstacle::Diverged => "it has diverged from the cluster's timeline history".to_owned(),
        Obstacle::LacksConfirmedCommits { behind } => {
            format!("it lacks {} of WAL that synchronous standbys have confirmed", bytes(behind))
        }
        Obstacle::NoQuorum { votes, quorum } => {
            format!("it has {votes} of the {} votes that prove it has every acknowledged commit", u64::from(quorum) + 1)
        }
    }
}

#[cfg(test)]
#[path = "explain_tests.rs"]
mod tests;
