//! Builds an explanation from the journal.

use super::Journal;
use crate::ha::explanation::Explanation;

/// Number of earlier decisions that are shown.
const MAX_EARLIER: usize = 10;

impl Journal {
    /// Explains the latest cycle. `None` if no cycle has run yet.
    #[must_use]
    pub fn explain(&self) -> Option<Explanation> {
        let record = self.latest.as_ref()?;
        let earlier = || self.decisions.iter().filter(|(cycle, _)| *cycle != record.view.cycle);
        let complete = earlier().next().map_or(record.view.cycle, |(cycle, _)| *cycle) == 1;
        let history = earlier().map(|(_, past)| past.clone()).collect();
        let mut explanation = Explanation::new(&record.view, &record.finish, history, complete);
        explanation.before.drain(..explanation.before.len().saturating_sub(MAX_EARLIER));
        Some(explanation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::journal::replay::tests::record;
    use crate::cluster::{Cluster, History};
    use crate::ha::{Decision, Outcome};
    use crate::types::Wall;
    use std::sync::Arc;

    #[test]
    fn the_last_cycle_is_explained_by_those_before_it() {
        let mut journal = Journal::in_memory();
        assert!(journal.explain().is_none());
        // The size of the cluster's state must not displace earlier decisions.
        let line = r#"[1,50331744,"no recovery target specified","2026-11-20T10:00:00.123456+00:00","b"]"#;
        let history = History::parse(format!("[{}]", [line; 2000].join(",")).as_bytes()).map(Arc::new);
        let cluster = Arc::new(Cluster { history, ..Cluster::default() });
        let at = |minute: u64| format!("2026-05-01T12:{minute:02}:00Z").parse::<Wall>().unwrap();
        let mut decided = |minute, rule: Decision| {
            let mut record = record(minute, Outcome::Ok);
            record.view.wall = at(minute);
            record.view.cluster = Ok(Arc::clone(&cluster));
            record.finish.sentence = format!("{rule:?}");
            record.finish.rule = rule;
            journal.record(record);
            journal.explain().unwrap()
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
