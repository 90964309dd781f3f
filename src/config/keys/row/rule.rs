//! Constraints on values. `--validate-config` reports violations with Patroni's messages; the readers use the bounds.

use super::Key;

/// Python's types, as messages name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Integer,
    Boolean,
    List,
    Dictionary,
}

/// Checks that go beyond the type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// `log.format`.
    LogFormat,
    /// An address for other members.
    ConnectAddress,
    /// An address to listen on.
    Listen,
    /// Several hosts to listen on, with one port.
    ListenHosts,
    /// A DCS `host:port`.
    Store,
    /// `consul.host`, whose port can be another key.
    ConsulHost,
    /// A list of DCS addresses.
    StoreList,
    /// A comma-separated string of DCS addresses.
    StoreWords,
    /// A port, or a comma-separated string of ports.
    Ports,
    Ipv4,
    Ipv6,
    /// PostgreSQL's data directory.
    DataDir,
    /// The name of a PostgreSQL binary.
    Program,
    /// `watchdog.mode`.
    WatchdogMode,
    /// `synchronous_mode`.
    SynchronousMode,
}

/// The number formats that Patroni's `--validate-config` accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// An integer.
    Integer,
    /// An integer or a string.
    Text,
    /// An integer or a string with an optional unit.
    Unit,
}

#[derive(Clone, Copy, Debug)]
pub enum Rule {
    Is(Kind),
    /// An integer within bounds.
    Number {
        min: Option<i64>,
        max: Option<i64>,
        /// The default unit.
        unit: Option<&'static str>,
        multiple_of: Option<i64>,
        spelling: Spelling,
    },
    /// Seconds, possibly fractional.
    Time,
    /// An enumeration.
    OneOf {
        words: &'static [&'static str],
        case_matters: bool,
    },
    Check(Check),
    /// The directory of the PostgreSQL binaries; `PATH` is searched if it is not set.
    Programs,
    /// A mapping with these keys.
    Section(&'static [Key]),
    /// A mapping with these keys and any others.
    Open(&'static [Key]),
    /// A non-empty list of such items.
    Each(&'static Rule),
    /// One of these.
    Either(&'static [Rule]),
}

pub(in crate::config::keys) const TEXT: Rule = Rule::Is(Kind::Text);
pub(in crate::config::keys) const FLAG: Rule = Rule::Is(Kind::Boolean);
pub(in crate::config::keys) const INTEGER: Rule = Rule::Is(Kind::Integer);
pub(in crate::config::keys) const DICTIONARY: Rule = Rule::Is(Kind::Dictionary);
pub(in crate::config::keys) const TEXTS: Rule = Rule::Each(&TEXT);
pub(in crate::config::keys) const PORT: Rule =
    Rule::Number { min: Some(1), max: Some(65_535), unit: None, multiple_of: None, spelling: Spelling::Integer };
/// An address for other members.
pub(in crate::config::keys) const CONNECT: Rule = Rule::Check(Check::ConnectAddress);
/// A DCS `host:port`.
pub(in crate::config::keys) const STORE: Rule = Rule::Check(Check::Store);
/// DCS addresses, as a list or a comma-separated string.
pub(in crate::config::keys) const STORES: Rule = Rule::Either(&[Rule::Check(Check::StoreWords), Rule::Each(&STORE)]);

pub(in crate::config::keys) const fn at_least(min: i64) -> Rule {
    Rule::Number { min: Some(min), max: None, unit: None, multiple_of: None, spelling: Spelling::Text }
}

pub(in crate::config::keys) const fn between(min: i64, max: i64) -> Rule {
    Rule::Number { min: Some(min), max: Some(max), unit: None, multiple_of: None, spelling: Spelling::Text }
}

/// At least `min` seconds. The agent also accepts other units.
pub(in crate::config::keys) const fn seconds(min: i64) -> Rule {
    Rule::Number { min: Some(min), max: None, unit: Some("s"), multiple_of: None, spelling: Spelling::Text }
}

/// At least `min` bytes. The agent also accepts other units.
pub(in crate::config::keys) const fn bytes(min: i64) -> Rule {
    Rule::Number { min: Some(min), max: None, unit: Some("B"), multiple_of: None, spelling: Spelling::Text }
}

/// `rule` with another [`Spelling`].
pub(in crate::config::keys) const fn spelled(rule: Rule, spelling: Spelling) -> Rule {
    match rule {
        Rule::Number { min, max, unit, multiple_of, .. } => Rule::Number { min, max, unit, multiple_of, spelling },
        other => other,
    }
}

/// `rule` for a value that must be written as an integer.
pub(in crate::config::keys) const fn strictly(rule: Rule) -> Rule {
    spelled(rule, Spelling::Integer)
}

pub(in crate::config::keys) const fn one_of(words: &'static [&'static str]) -> Rule {
    Rule::OneOf { words, case_matters: true }
}

pub(in crate::config::keys) const fn any_case(words: &'static [&'static str]) -> Rule {
    Rule::OneOf { words, case_matters: false }
}

impl Kind {
    /// The name used in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "a string",
            Self::Integer => "an integer",
            Self::Boolean => "a boolean",
            Self::List => "an array",
            Self::Dictionary => "a dictionary",
        }
    }
}

impl Check {
    /// The type that is required before the check runs.
    #[must_use]
    pub fn kind(self) -> Option<Kind> {
        match self {
            Self::ConnectAddress
            | Self::Listen
            | Self::ListenHosts
            | Self::ConsulHost
            | Self::StoreWords
            | Self::DataDir
            | Self::Program => Some(Kind::Text),
            Self::StoreList => Some(Kind::List),
            Self::LogFormat
            | Self::Store
            | Self::Ports
            | Self::Ipv4
            | Self::Ipv6
            | Self::WatchdogMode
            | Self::SynchronousMode => None,
        }
    }
}

impl Rule {
    /// The keys of a section; empty for other rules.
    #[must_use]
    pub fn rows(self) -> &'static [Key] {
        match self {
            Self::Section(rows) | Self::Open(rows) => rows,
            _ => &[],
        }
    }

    /// Describes the valid values. `None` if the error message already does.
    #[must_use]
    pub fn wanted(self) -> Option<String> {
        match self {
            Self::Number { min, max, unit, multiple_of, spelling } => {
                let range = match (min, max) {
                    (Some(min), Some(max)) => format!("from {min} to {max}"),
                    (Some(min), None) => format!("{min} or more"),
                    (None, Some(max)) => format!("{max} at most"),
                    (None, None) => "an integer".to_owned(),
                };
                let unit = unit.filter(|_| spelling != Spelling::Text).map(|unit| format!(" {unit}"));
                let multiple = multiple_of.map(|n| format!(", a multiple of {n}")).unwrap_or_default();
                Some(format!("{range}{}{multiple}", unit.unwrap_or_default()))
            }
            Self::OneOf { words, .. } => Some(format!("one of {}", words.join(", "))),
            Self::Check(Check::Ports) => Some("from 1 to 65535".to_owned()),
            Self::Check(Check::WatchdogMode) => Some("one of off, automatic, required".to_owned()),
            Self::Check(Check::SynchronousMode) => Some("one of on, off, quorum".to_owned()),
            _ => None,
        }
    }
}
