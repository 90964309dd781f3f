//! The table of events, and the steps that are made from it.

use serde::Deserialize;
use std::fmt;
use std::sync::LazyLock;

/// A row of `events.yml`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Event {
    pub name: String,
    /// How often it is drawn; 1 by default.
    weight: Option<usize>,
    /// The roles of its possible targets. `standby` is the first standby by name, and `spare` is not a member.
    at: Vec<String>,
    /// A script that must succeed for the event to be possible.
    pub when: String,
    /// It overlaps no other event.
    alone: bool,
    pub effect: Effect,
    /// The script that begins it. A fault runs on its target, and a command on another server unless it is `local`.
    pub run: String,
    pub local: bool,
    /// The target is powered off after `run`, and on before `end`.
    pub power: bool,
    /// How long a fault lasts at least.
    pub seconds: u64,
    /// The fault lasts until a finding and an alert match this pattern.
    pub reported: Option<String>,
    /// The script that ends it.
    pub end: String,
    pub discards: Option<Discards>,
}

/// What an event may do to its target, according to the manual.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    #[default]
    None,
    /// Its commits are slow.
    Delay,
    /// Its server stops, and starts again at once.
    Restart,
    /// Its server is stopped until the data has been copied.
    Copy,
    /// It joins or leaves.
    Members,
    /// It is lost until the event ends.
    Loss,
    /// Its server makes no progress, while its agent runs.
    Hang,
    /// There is no automatic failover.
    Pause,
    /// The data of all members is replaced.
    Replacement,
    /// New connections are refused.
    Refusal,
}

/// The commits whose loss a command announces.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discards {
    /// Those of the old primary since the event began.
    Later,
    /// Those between the operation and its rollback.
    Interim,
}

#[derive(Deserialize)]
struct Table {
    commands: Vec<Event>,
    faults: Vec<Event>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let text = std::fs::read_to_string(format!("{}/events.yml", super::SOURCES)).unwrap();
    serde_json::from_value(patroni::config::yaml::load(&text, "events.yml").unwrap()).unwrap()
});

/// An event with the role of its target.
#[derive(Clone, Copy, Debug)]
pub struct Aimed {
    pub event: &'static Event,
    pub role: &'static str,
}

impl Aimed {
    fn parse(events: &'static [Event], text: &str) -> Option<Self> {
        let (name, role) = text.split_once(':').unwrap_or((text, ""));
        let event = events.iter().find(|event| event.name == name)?;
        Some(Self { event, role: event.at.iter().find(|it| role.is_empty() || *it == role)? })
    }

    fn text(self) -> String {
        if self.event.at.len() == 1 { self.event.name.clone() } else { format!("{}:{}", self.event.name, self.role) }
    }
}

/// A command, a fault, or both. Its text is like `power-loss:standby+switchover`, in the order in which they begin.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub command: Option<Aimed>,
    pub fault: Option<Aimed>,
    pub is_fault_first: bool,
}

impl Step {
    pub fn parse(text: &str) -> Self {
        let words: Vec<&str> = text.split('+').collect();
        let find = |events| words.iter().find_map(|word| Aimed::parse(events, word));
        let is_fault_first = Aimed::parse(&TABLE.faults, words[0]).is_some();
        let step = Self { command: find(&TABLE.commands), fault: find(&TABLE.faults), is_fault_first };
        assert!(step.parts().count() == words.len(), "{text}: use one command, one fault or both, from events.yml");
        step
    }

    /// The commands and the faults that can happen now, each as often as its weight specifies.
    pub fn possible(is_possible: impl Fn(Aimed) -> bool) -> [Vec<Vec<Aimed>>; 2] {
        let weighted = |event: &'static Event| {
            let targets = event.at.iter().map(|role| Aimed { event, role }).filter(|it| is_possible(*it));
            vec![targets.collect::<Vec<_>>(); event.weight.unwrap_or(1)]
        };
        [&TABLE.commands, &TABLE.faults].map(|all| all.iter().flat_map(weighted).filter(|it| !it.is_empty()).collect())
    }

    pub fn draw(rng: &mut fastrand::Rng, possible: &[Vec<Vec<Aimed>>; 2]) -> Self {
        // Other events before the end of the upgrade would find the bugs of the previous release.
        if let Some(targets) = possible[0].iter().find(|targets| targets[0].event.name == "upgrade-agent") {
            return Self { command: rng.choice(targets).copied(), fault: None, is_fault_first: false };
        }
        let [command, fault] =
            possible.each_ref().map(|events| rng.choice(events).and_then(|it| rng.choice(it)).copied());
        let both = Self { command, fault, is_fault_first: rng.bool() };
        let choices = if both.parts().any(|part| part.event.alone) { 2 } else { 4 };
        match rng.u8(..choices) {
            0 => Self { fault: None, ..both },
            1 => Self { command: None, ..both },
            _ => both,
        }
    }

    pub fn parts(self) -> impl Iterator<Item = Aimed> {
        if self.is_fault_first { [self.fault, self.command] } else { [self.command, self.fault] }.into_iter().flatten()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.parts().map(Aimed::text).collect::<Vec<_>>().join("+"))
    }
}
