//! One member's events and samples of the last day, bounded in size.

use crate::types::Wall;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

const DAY_SECONDS: i64 = 86_400;
const HOUR_SECONDS: i64 = 3600;
/// Resolution of the samples of the last hour.
const FINE_SECONDS: i64 = 10;
/// Resolution of older samples.
const COARSE_SECONDS: i64 = 300;
/// A day at both resolutions takes 637.
const MAX_SAMPLES: usize = 700;
const MAX_EVENTS: usize = 200;
const MAX_TEXT_BYTES: usize = 240;

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A promotion, a demotion, or a new holder of the leader key.
    Role,
    /// PostgreSQL or the agent starts or stops.
    Restart,
    /// A key was lost, or the DCS does not respond.
    Lease,
    /// Something was refused or has failed.
    Refusal,
    /// Any other change.
    #[serde(other)]
    Other,
}

/// An entry in the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since the epoch.
    pub at: i64,
    pub kind: Kind,
    /// The subject of `what`; empty for the cluster.
    pub member: String,
    /// What the subject does.
    pub what: String,
    /// The reason in plain English.
    pub why: String,
    /// The cycle's log lines.
    pub log: String,
    /// It was observed in the DCS, so other members record it too.
    pub observed: bool,
}

impl Event {
    /// An event without log lines.
    #[must_use]
    pub fn new(at: Wall, kind: Kind, member: &str, what: &str, why: &str) -> Self {
        let (member, what, why) = (shorten(member), shorten(what), shorten(why));
        Self { at: at.as_millisecond(), kind, member, what, why, log: String::new(), observed: false }
    }

    #[must_use]
    pub fn with_log(self, log: &str) -> Self {
        Self { log: shorten(log), ..self }
    }
}

fn shorten(text: &str) -> String {
    match text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES)) {
        (integer, "") => integer.to_owned(),
        (start, _) => format!("{start}…"),
    }
}

/// The worst values of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Seconds since the epoch.
    pub at: i64,
    /// Bytes of WAL that a standby had not replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// Seconds left of the leader's lease before it was renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<u32>,
}

impl Sample {
    /// Merges `other` if it belongs to the same interval.
    fn merge(&mut self, other: Self, seconds: i64) -> bool {
        let same = self.at / seconds == other.at / seconds;
        if same {
            self.lag = self.lag.max(other.lag);
            self.lease = self.lease.into_iter().chain(other.lease).min();
        }
        same
    }
}

/// The response to GET /ui/history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct History {
    /// Changes with each event.
    pub revision: i64,
    /// Oldest first.
    pub events: Vec<Event>,
    /// Oldest first.
    pub samples: Vec<Sample>,
}

/// The summary of the history that is sent with each status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Latest {
    /// See [`History::revision`].
    pub revision: i64,
    /// What the member does now.
    pub decision: Option<Event>,
    /// The DCS did not respond in the last cycle.
    pub store_failed: bool,
    /// The DCS has rejected this host as removed, so its failures say nothing about the cluster.
    #[serde(skip)]
    pub is_removed: bool,
}

impl History {
    /// Adds an event. When full, drops a repetition: a loop of failed starts must not displace the failover before it.
    pub fn add_event(&mut self, event: Event) {
        self.revision = event.at.max(self.revision.saturating_add(1));
        self.events.push(event);
        if self.events.len() > MAX_EVENTS {
            let mut places: HashMap<&str, Vec<usize>> = HashMap::new();
            for (place, event) in self.events.iter().enumerate() {
                places.entry(&event.what).or_default().push(place);
            }
            // The first and the last of a series stay.
            let commonest = places.into_values().filter(|p| p.len() > 2).max_by_key(|p| (p.len(), p.first().copied()));
            self.events.remove(commonest.and_then(|places| places.get(1).copied()).unwrap_or(0));
        }
    }

    /// Adds a sample and drops entries older than a day.
    pub fn add_sample(&mut self, sample: Sample) {
        if self.samples.last_mut().is_some_and(|last| last.merge(sample, FINE_SECONDS)) {
            return;
        }
        let age = |at: i64| sample.at.saturating_sub(at);
        // The clock may have been set back.
        while self.samples.pop_if(|last| last.at > sample.at).is_some() {}
        if self.samples.len() >= MAX_SAMPLES {
            self.samples.retain(|old| age(old.at) <= DAY_SECONDS);
            self.samples.dedup_by(|later, kept| age(later.at) > HOUR_SECONDS && kept.merge(*later, COARSE_SECONDS));
        }
        self.samples.push(sample);
        let expired = self.events.iter().take_while(|event| age(event.at / 1000) > DAY_SECONDS).count();
        self.events.drain(..expired);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(second: i64, what: &str) -> Event {
        Event::new(Wall::from_second(second).unwrap(), Kind::Other, "a", what, "")
    }

    #[test]
    fn a_day_is_kept_with_its_worst_values() {
        let mut history = History::default();
        history.add_event(event(5, "old"));
        history.add_event(event(100_000, "recent"));
        for at in (0..2 * DAY_SECONDS).step_by(5) {
            let (lag, lease) = if at == 100_005 { (999, 1) } else { (0, 20) };
            history.add_sample(Sample { at, lag: Some(lag), lease: Some(lease) });
            assert!(history.samples.len() <= MAX_SAMPLES);
        }
        assert!((DAY_SECONDS - HOUR_SECONDS..=DAY_SECONDS + COARSE_SECONDS).contains(&history.samples[0].at));
        assert!(history.samples.contains(&Sample { at: 99_900, lag: Some(999), lease: Some(1) }));
        assert_eq!(history.events, [event(100_000, "recent")]);
        history.add_sample(Sample { at: 150_000, lag: None, lease: None });
        assert!(history.samples.is_sorted_by_key(|sample| sample.at));
    }

    #[test]
    fn repetitions_do_not_displace_other_events() {
        let mut history = History::default();
        history.add_event(event(0, "steps down"));
        (1..1000).for_each(|second| history.add_event(event(second, "fails")));
        assert_eq!(history.events[..2], [event(0, "steps down"), event(1, "fails")]);
        assert_eq!(history.events.last(), Some(&event(999, "fails")));
        (0..1000).for_each(|second| history.add_event(event(second, &second.to_string())));
        assert_eq!(history.events.len(), MAX_EVENTS);
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(event(0, &format!("x{}", "ü".repeat(500))).what, format!("x{}…", "ü".repeat(119)));
    }
}
