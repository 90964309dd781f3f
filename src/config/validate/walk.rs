//! Applies the key table to a configuration. The messages are Patroni's, and so is the choice among several failures of
//! one rule: a wrong value hides a wrong type.

use super::checks::{self, Complaint};
use super::probe::Surroundings;
use crate::config::keys::dynamic::{SHORT_LEASES, with_short_leases};
use crate::config::keys::{Key, Kind, Presence, ROOT, Rule, Spelling};
use crate::config::{loose, python};
use serde_json::{Map, Value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The key, as the message names it.
    pub path: Vec<String>,
    /// The key whose location is shown. It is below `path` if two keys conflict.
    pub at: Vec<String>,
    /// The value; may be empty.
    pub shown: String,
    /// Patroni's message.
    pub reason: String,
    /// Describes the valid values.
    pub wanted: Option<String>,
    /// The key is absent.
    pub missing: bool,
    /// Among alternatives, only the failures with the lowest level are reported.
    level: u8,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub failures: Vec<Failure>,
    /// Warnings: path and message.
    pub notes: Vec<(Vec<String>, String)>,
}

impl Outcome {
    fn fail(shown: String, reason: String, level: u8, rule: Rule) -> Self {
        let wanted = rule.wanted();
        let failure = Failure { path: vec![], at: vec![], shown, reason, wanted, missing: false, level };
        Self { failures: vec![failure], notes: vec![] }
    }

    /// Prefixes all paths with `key`.
    fn below(mut self, key: &str) -> Self {
        for failure in &mut self.failures {
            failure.path.insert(0, key.to_owned());
            failure.at.insert(0, key.to_owned());
        }
        for (path, _) in &mut self.notes {
            path.insert(0, key.to_owned());
        }
        self
    }

    fn add(&mut self, other: Self) {
        self.failures.extend(other.failures);
        self.notes.extend(other.notes);
    }
}

/// Whether a value has this Python type. In Python, a boolean is an integer.
pub(super) fn is(value: &Value, kind: Kind) -> bool {
    match kind {
        Kind::Text => value.is_string(),
        Kind::Integer => value.is_boolean() || value.as_number().is_some_and(|number| !number.is_f64()),
        Kind::Boolean => value.is_boolean(),
        Kind::List => value.is_array(),
        Kind::Dictionary => value.is_object(),
    }
}

pub(super) fn check(rule: Rule, value: &Value, around: &Surroundings<'_>) -> Outcome {
    let wrong_type = |kind: Kind| {
        let mut outcome = Outcome::fail(python::text(value), format!("is not {}", kind.name()), 1, rule);
        if kind == Kind::Text && (value.is_number() || value.is_boolean()) {
            outcome.failures.iter_mut().for_each(|failure| failure.wanted = Some("put it in quotes".to_owned()));
        }
        outcome
    };
    let wrong_value = |reason: &str| {
        let reason = format!("didn't pass validation: {reason}");
        Outcome::fail(python::text(value), reason, 0, rule)
    };
    match rule {
        Rule::Is(kind) if is(value, kind) => Outcome::default(),
        Rule::Is(kind) => wrong_type(kind),
        Rule::Number { spelling: Spelling::Integer, .. } if !is(value, Kind::Integer) => wrong_type(Kind::Integer),
        Rule::Number { min, max, unit, multiple_of, spelling } => {
            let fits = |n: i64| {
                min.is_none_or(|min| n >= min)
                    && max.is_none_or(|max| n <= max)
                    && multiple_of.is_none_or(|step| n.checked_rem(step) == Some(0))
            };
            match loose::parse_int(value, unit.filter(|_| spelling == Spelling::Unit)) {
                Some(number) if fits(number) => Outcome::default(),
                _ => wrong_value("Wrong value"),
            }
        }
        Rule::Time if loose::parse_real(value, Some("s")).is_some_and(|time| time >= 0.0) => Outcome::default(),
        Rule::Time => wrong_value("Wrong value"),
        Rule::OneOf { words, case_matters } => {
            let same = |word: &&str, text: &str| **word == *text || !case_matters && word.eq_ignore_ascii_case(text);
            match value.as_str() {
                Some(text) if words.iter().any(|word| same(word, text)) => Outcome::default(),
                _ => wrong_value("Wrong value"),
            }
        }
        Rule::Check(what) => match what.kind().filter(|kind| !is(value, *kind)) {
            Some(kind) => wrong_type(kind),
            None => match checks::apply(what, value, around) {
                Ok(notes) => {
                    Outcome { failures: vec![], notes: notes.into_iter().map(|note| (vec![], note)).collect() }
                }
                Err(reason) => wrong_value(&reason),
            },
        },
        Rule::Programs => programs(value, around, rule),
        Rule::Section(rows) | Rule::Open(rows) => match value {
            Value::Object(map) => section(rows, map, around),
            _ => Outcome::fail(python::text(value), "is not a dictionary".to_owned(), 1, rule),
        },
        Rule::Each(item) => match value {
            Value::Array(items) => each(*item, items, around, rule),
            _ => Outcome::fail(python::text(value), "is not a list".to_owned(), 1, rule),
        },
        Rule::Either(rules) => either(rules, value, around),
    }
}

fn programs(value: &Value, around: &Surroundings<'_>, rule: Rule) -> Outcome {
    let mut outcome = Outcome::default();
    // Patroni checks only strings.
    for Complaint(reason) in value.as_str().map(|dir| checks::programs(dir, around)).unwrap_or_default() {
        outcome.add(Outcome::fail(String::new(), reason, 0, rule));
    }
    outcome
}

fn each(item: Rule, items: &[Value], around: &Surroundings<'_>, rule: Rule) -> Outcome {
    if items.is_empty() {
        return Outcome::fail("[]".to_owned(), "is an empty list".to_owned(), 0, rule);
    }
    let mut outcome = Outcome::default();
    for (index, value) in items.iter().enumerate() {
        let mut inner = check(item, value, around);
        // The message shows the entire item, whichever part of it is invalid.
        for failure in &mut inner.failures {
            failure.shown = python::text(value);
        }
        outcome.add(inner.below(&index.to_string()));
    }
    outcome
}

fn either(rules: &[Rule], value: &Value, around: &Surroundings<'_>) -> Outcome {
    let mut failures = Vec::new();
    for rule in rules {
        let outcome = check(*rule, value, around);
        if outcome.failures.is_empty() {
            return outcome;
        }
        failures.extend(outcome.failures);
    }
    let lowest = failures.iter().map(|failure| failure.level).min();
    failures.retain(|failure| Some(failure.level) == lowest);
    Outcome { failures, notes: vec![] }
}

fn section(rows: &[Key], map: &Map<String, Value>, around: &Surroundings<'_>) -> Outcome {
    let mut outcome = Outcome::default();
    let belong = |one: &Key, next: &Key| {
        one.presence == next.presence
            && matches!(one.presence, Presence::AnyOf | Presence::AtMostOne | Presence::ExactlyOne)
    };
    let is_exclusive = |row: &Key| matches!(row.presence, Presence::AtMostOne | Presence::ExactlyOne);
    for group in rows.chunk_by(belong) {
        let given: Vec<&Key> = group.iter().filter(|row| map.contains_key(row.name)).collect();
        let checked = match group.first().map(|row| (row.presence, row.rule)) {
            Some((Presence::Required, _) | (Presence::Optional, Rule::Programs)) => group.iter().collect(),
            Some((Presence::AnyOf | Presence::ExactlyOne, _)) if given.is_empty() => group.iter().collect(),
            Some((Presence::Unchecked, _)) => Vec::new(),
            _ => given,
        };
        match checked.as_slice() {
            [first, second, ..] if is_exclusive(first) && map.contains_key(second.name) => {
                outcome.failures.push(several(group, second.name));
            }
            checked => checked.iter().for_each(|row| outcome.add(one(row, map, around))),
        }
    }
    outcome
}

fn one(row: &Key, map: &Map<String, Value>, around: &Surroundings<'_>) -> Outcome {
    let short_leases = map.get(SHORT_LEASES).and_then(loose::parse_bool) == Some(true);
    let outcome = match map.get(row.name) {
        Some(value) if short_leases => check(with_short_leases(row), value, around),
        Some(value) => check(row.rule, value, around),
        None if matches!(row.rule, Rule::Programs) => check(row.rule, &Value::String(String::new()), around),
        None => {
            let mut outcome = Outcome::fail(String::new(), "is not defined.".to_owned(), 0, row.rule);
            for failure in &mut outcome.failures {
                failure.missing = true;
                failure.wanted = None;
            }
            outcome
        }
    };
    outcome.below(row.name)
}

fn several(choices: &[Key], second: &str) -> Failure {
    let names: Vec<String> = choices.iter().map(|row| format!("'{}'", row.name)).collect();
    Failure {
        path: vec![],
        at: vec![second.to_owned()],
        shown: String::new(),
        reason: format!("Multiple of ({}) provided", names.join(", ")),
        wanted: None,
        missing: false,
        level: 0,
    }
}

pub(super) fn root(tree: &Map<String, Value>, around: &Surroundings<'_>) -> Outcome {
    section(ROOT, tree, around)
}
