//! What was observed in a row, and the verdict.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Seconds by which the downtime may exceed that of Python Patroni.
pub const MAX_EXTRA_DOWNTIME: f64 = 15.0;
/// Seconds by which two downtimes can differ by chance.
pub const DOWNTIME_NOISE: f64 = 10.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Harm {
    LostRows,
    Overlap,
    MissingFiles,
    DamagedFiles,
    StrandedMembers,
    DeletedData,
    NoPrimary,
}

impl Harm {
    fn describe(self, count: usize) -> String {
        let plural = if count == 1 { "" } else { "s" };
        match self {
            Self::LostRows => format!("{count} row{plural} lost"),
            Self::Overlap => "two primaries".to_owned(),
            Self::MissingFiles => format!("{count} archive file{plural} missing"),
            Self::DamagedFiles => format!("{count} archive file{plural} damaged"),
            Self::StrandedMembers => format!("{count} member{plural} stranded"),
            Self::DeletedData => "data directory deleted".to_owned(),
            Self::NoPrimary => "no primary".to_owned(),
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Outcome {
    /// No count is zero.
    pub harms: BTreeMap<Harm, usize>,
    /// The longest time without a commit, in seconds.
    pub downtime: f64,
    /// How often another member became the primary.
    pub moves: usize,
}

impl Outcome {
    pub fn add(&mut self, harm: Harm, count: usize) {
        if count > 0 {
            *self.harms.entry(harm).or_default() += count;
        }
    }

    /// The harms that either reference has avoided, except those that a trade accepts.
    pub fn worse_than(&self, references: [&Self; 2], accepted: &[Harm]) -> Vec<Harm> {
        let is_avoidable = |harm: &Harm| references.iter().any(|other| !other.harms.contains_key(harm));
        self.harms.keys().copied().filter(|harm| is_avoidable(harm) && !accepted.contains(harm)).collect()
    }

    /// A shorter downtime does not count if it came with harm.
    pub fn is_much_slower_than(&self, python: &Self) -> bool {
        python.harms.is_empty() && self.downtime > python.downtime + MAX_EXTRA_DOWNTIME
    }

    /// The amount of a harm depends on the moment of the fault, so only its kind counts.
    pub fn is_like(&self, other: &Self) -> bool {
        self.harms.keys().eq(other.harms.keys())
            && self.moves == other.moves
            && (self.downtime.ceil() - other.downtime.ceil()).abs() <= DOWNTIME_NOISE
    }
}

/// A cell of the table.
impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.0} s", self.downtime.ceil())?;
        match self.moves {
            0 => {}
            1 => write!(out, ", moved")?,
            moves => write!(out, ", moved {moves} times")?,
        }
        self.harms.iter().try_for_each(|(harm, count)| write!(out, ", **{}**", harm.describe(*count)))
    }
}

#[apply(system_test)]
fn a_harm_fails_a_row_if_either_reference_avoids_it() {
    let with = |harm| Outcome { harms: [(harm, 1)].into(), ..Outcome::default() };
    let (clean, lossy, split) = (Outcome::default(), with(Harm::LostRows), with(Harm::Overlap));
    assert_eq!(lossy.worse_than([&clean, &lossy], &[]), [Harm::LostRows]);
    assert_eq!(lossy.worse_than([&lossy, &split], &[]), [Harm::LostRows]);
    assert_eq!(lossy.worse_than([&lossy, &lossy], &[]), []);
    assert_eq!(lossy.worse_than([&clean, &clean], &[Harm::LostRows]), []);
    assert_eq!(split.worse_than([&clean, &clean], &[Harm::LostRows]), [Harm::Overlap]);
    let slow = Outcome { downtime: 60.0, moves: 2, ..Outcome::default() };
    assert_eq!(slow.worse_than([&clean, &clean], &[]), []);
}

#[apply(system_test)]
fn downtime_fails_a_row_if_python_is_much_faster_without_harm() {
    let down = |downtime| Outcome { downtime, ..Outcome::default() };
    assert!(down(46.0).is_much_slower_than(&down(30.0)));
    assert!(!down(45.0).is_much_slower_than(&down(30.0)));
    assert!(!down(100.0).is_much_slower_than(&Outcome { harms: [(Harm::LostRows, 1)].into(), ..down(30.0) }));
}

#[apply(system_test)]
fn outcomes_differ_by_a_kind_of_harm_a_move_or_much_downtime() {
    let down = |downtime| Outcome { downtime, ..Outcome::default() };
    let lost = |rows| Outcome { harms: [(Harm::LostRows, rows)].into(), ..down(30.0) };
    assert!(down(30.0).is_like(&down(40.0)));
    assert!(!down(30.0).is_like(&down(41.0)));
    assert!(!down(41.0).is_like(&down(30.0)));
    assert!(!down(30.0).is_like(&Outcome { moves: 1, ..down(30.0) }));
    assert!(!down(30.0).is_like(&lost(50)));
    assert!(lost(50).is_like(&lost(53)));
}
