//! The parameters of each PostgreSQL version and their valid values. `scripts/parameter-catalogue` generates
//! `catalogue.txt` from PostgreSQL's own catalogues.

use super::values::readable;
use crate::types::PgVersion;
use crate::types::quantity::{parse_bool, parse_int, parse_real, parse_server_bool};
use std::sync::LazyLock;

const TEXT: &str = include_str!("catalogue.txt");
/// A parameter of this major version is assumed to exist in later ones, with any value.
pub const NEWEST: PgVersion = PgVersion(190_000);

/// The result of validating a parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Keep,
    /// The replacement value and a warning.
    Change(String, String),
    /// The parameter is invalid; holds the warning.
    Remove(String),
    /// The parameter is not in the catalogue for this version.
    Unknown,
}

/// Validates a value for this version. Recovery parameters must have the name that this version uses.
#[must_use]
pub fn judge(name: &str, value: &str, version: PgVersion) -> Verdict {
    let Some(rule) = rule(name, version) else { return Verdict::Unknown };
    if !covers(version) {
        return Verdict::Keep;
    }
    let (kind, rest) = rule.split_once(' ').unwrap_or((rule, ""));
    let taken = match kind {
        "bool" => parse_server_bool(value).is_some(),
        "enum" => {
            let taken = |word: &str| match word {
                "bool" => parse_bool(value).is_some(),
                _ => word.eq_ignore_ascii_case(value),
            };
            rest.split('|').any(taken)
        }
        "integer" | "real" => match Bounds::parse(kind, rest) {
            Some(bounds) => match bounds.judge(name, value) {
                Verdict::Unknown => false,
                verdict => return verdict,
            },
            None => true,
        },
        _ => true,
    };
    if taken {
        Verdict::Keep
    } else {
        Verdict::Remove(format!("Removing {kind} parameter={name} from the config due to the invalid value={value}"))
    }
}

/// Whether the catalogue includes this major version.
#[must_use]
pub fn covers(version: PgVersion) -> bool {
    version.major() <= NEWEST
}

/// Whether this version has the parameter.
#[must_use]
pub fn has(name: &str, version: PgVersion) -> bool {
    rule(name, version).is_some()
}

/// The parameters of this version.
pub fn names(version: PgVersion) -> impl Iterator<Item = &'static str> {
    TEXT.lines().filter_map(|line| Some(line.split_once(' ')?.0)).filter(move |name| has(name, version))
}

/// The values of a boolean or an enumeration; empty for any other parameter.
#[must_use]
pub fn choices(name: &str, version: PgVersion) -> Vec<&'static str> {
    let words = rule(name, version).and_then(|rule| rule.strip_prefix("enum ").or((rule == "bool").then_some(rule)));
    let spelled = |word| if word == "bool" { vec!["on", "off", "true", "false"] } else { vec![word] };
    words.into_iter().flat_map(|words| words.split('|')).flat_map(spelled).collect()
}

/// The type that a parameter has in the newest version that has it: bool, enum, integer, real or string.
#[must_use]
pub fn kind(name: &str) -> Option<&'static str> {
    lines_of(name).last().and_then(|line| line.rule.split(' ').next())
}

/// Whether the parameter was added in a minor release, so that its presence depends on the full version.
#[must_use]
pub fn came_with_a_minor(name: &str) -> bool {
    lines_of(name).any(|line| line.first != line.first.major())
}

/// The bounds of a numeric parameter.
struct Bounds {
    kind: &'static str,
    least: &'static str,
    most: &'static str,
    unit: Option<&'static str>,
}

impl Bounds {
    fn parse(kind: &'static str, rest: &'static str) -> Option<Self> {
        let mut words = rest.split(' ');
        let (least, most, unit) = (words.next()?, words.next()?, words.next()?);
        Some(Self { kind, least, most, unit: Some(unit).filter(|unit| *unit != "-") })
    }

    fn number(&self, text: &str) -> Option<f64> {
        match self.kind {
            "integer" => parse_int(text, self.unit).map(|number| number as f64),
            _ => parse_real(text, self.unit),
        }
    }

    /// Returns [`Verdict::Unknown`] for an invalid number.
    fn judge(&self, name: &str, value: &str) -> Verdict {
        let (Some(number), Some(least), Some(most)) =
            (self.number(value), self.number(self.least), self.number(self.most))
        else {
            return Verdict::Unknown;
        };
        let (is, becoming, bound) = match number {
            _ if number < least => ("low", "increasing", self.least),
            _ if number > most => ("big", "decreasing", self.most),
            _ => return Verdict::Keep,
        };
        let shown = match self.unit {
            Some(unit) if unit.starts_with(|c: char| c.is_ascii_digit()) => readable(bound, self.kind, Some(unit)),
            unit => format!("{bound}{}", unit.unwrap_or_default()),
        };
        let sentence = format!("Value={value} of parameter={name} is too {is}, {becoming} to {shown}");
        Verdict::Change(bound.to_owned(), sentence)
    }
}

struct Line {
    first: PgVersion,
    last: PgVersion,
    rule: &'static str,
}

fn lines_of(name: &str) -> impl Iterator<Item = Line> {
    let parse = |rest: &'static str| {
        let mut words = rest.splitn(3, ' ');
        Some(Line {
            first: PgVersion::from_full(words.next()?)?,
            last: PgVersion::from_major(words.next()?)?,
            rule: words.next()?,
        })
    };
    // Indexed, because a standby looks up its recovery parameters in each cycle.
    static BY_NAME: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
        let mut lines: Vec<_> = TEXT.lines().filter_map(|line| line.split_once(' ')).collect();
        lines.sort_by(|a, b| compare_names(a.0, b.0));
        lines
    });
    let first = BY_NAME.partition_point(|(known, _)| compare_names(known, name).is_lt());
    let named = BY_NAME[first..].iter().take_while(move |(known, _)| known.eq_ignore_ascii_case(name));
    named.filter_map(move |(_, rest)| parse(rest))
}

fn compare_names(a: &str, b: &str) -> std::cmp::Ordering {
    a.bytes().map(|byte| byte.to_ascii_lowercase()).cmp(b.bytes().map(|byte| byte.to_ascii_lowercase()))
}

fn rule(name: &str, version: PgVersion) -> Option<&'static str> {
    let lasts = |line: &Line| line.last == NEWEST || version.major() <= line.last;
    lines_of(name).find(|line| version >= line.first && lasts(line)).map(|line| line.rule)
}

#[cfg(test)]
#[path = "catalogue_tests.rs"]
mod tests;
