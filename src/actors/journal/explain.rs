//! Builds an explanation from the journal.

use super::Record;
use crate::ha::Decision;
use crate::ha::explanation::{Explanation, Past};
use crate::types::Wall;
use serde::Deserialize;

/// Number of earlier cycles that are examined. Older ones are no longer relevant.
const LOOK_BACK: usize = 100;
/// Number of earlier decisions that are shown.
const MAX_EARLIER: usize = 10;

/// The fields that are read from an earlier cycle.
#[derive(Deserialize)]
struct Brief {
    view: BriefView,
    finish: BriefFinish,
}

#[derive(Deserialize)]
struct BriefView {
    cycle: u64,
    wall: Wall,
}

#[derive(Deserialize)]
struct BriefFinish {
    rule: Decision,
    sentence: String,
}

/// Explains the last cycle of a journal (JSON lines, oldest first). `None` if no cycle has run yet.
#[must_use]
pub fn explain<L: AsRef<str>>(lines: &[L]) -> Option<Explanation> {
    let (last, earlier) = lines.split_last()?;
    let record: Record = serde_json::from_str(last.as_ref())
        .map_err(|error| tracing::warn!("the last cycle cannot be explained: {error}"))
        .ok()?;
    let brief = |line: &L| serde_json::from_str::<Brief>(line.as_ref()).ok();
    let seen = earlier.get(earlier.len().saturating_sub(LOOK_BACK)..).unwrap_or_default();
    let seen: Vec<Brief> = seen.iter().filter_map(brief).collect();
    let complete = seen.first().map_or(record.view.cycle, |brief| brief.view.cycle) == 1;
    let history = seen.into_iter().map(|b| Past::new(b.view.wall, &b.finish.rule, b.finish.sentence));
    let mut explanation = Explanation::new(&record.view, &record.finish, history.collect(), complete);
    explanation.before.drain(..explanation.before.len().saturating_sub(MAX_EARLIER));
    Some(explanation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::journal::Journal;
    use crate::actors::journal::replay::tests::record;
    use crate::ha::Outcome;

    #[test]
    fn the_last_cycle_is_explained_by_those_before_it() {
        assert!(explain::<&str>(&[]).is_none());
        assert!(explain(&["no cycle"]).is_none());
        let mut journal = Journal::in_memory();
        let at = |minute: u64| format!("2026-05-01T12:{minute:02}:00Z").parse::<Wall>().unwrap();
        let mut decided = |minute, rule: Decision| {
            let mut record = record(minute, Outcome::Ok);
            record.view.wall = at(minute);
            record.finish.sentence = format!("{rule:?}");
            record.finish.rule = rule;
            journal.record(record);
            explain(&journal.lines()).unwrap()
        };
        for minute in 1..=20 {
            decided(minute, Decision::StillStarting(60 - minute));
        }
        decided(21, Decision::Promoted);
        for minute in 22..30 {
            decided(minute, Decision::Leader);
        }
        let explanation = decided(31, Decision::Leader);
        assert_eq!((explanation.rule.as_str(), explanation.cycle, explanation.at), ("Leader", 31, at(31)));
        assert_eq!((explanation.since, explanation.since_is_known), (at(22), true), "quiet cycles between count");
        let before: Vec<_> = explanation.before.iter().map(|p| (p.rule.as_str(), p.at)).collect();
        assert_eq!(before, [("StillStarting", at(1)), ("Promoted", at(21))]);
        for minute in 32..=59 {
            decided(minute, if minute % 2 == 0 { Decision::Promoted } else { Decision::Leader });
        }
        assert_eq!(decided(59, Decision::Leader).before.len(), MAX_EARLIER);
    }
}
