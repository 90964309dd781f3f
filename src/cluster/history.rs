//! The `history` key: the cluster's timeline switches.

use super::json::{self, compact};
use crate::types::{Lsn, SystemId, Timeline, Wall};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One timeline switch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryLine {
    /// The timeline that ended.
    pub timeline: Timeline,
    /// The switch point.
    pub lsn: Lsn,
    /// PostgreSQL's reason.
    pub reason: String,
    /// ISO 8601 with a time zone. Present only in lines that an agent has completed.
    pub timestamp: Option<String>,
    /// The member that became the leader.
    pub new_leader: Option<String>,
}

/// Stored as a JSON array of arrays.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    pub lines: Vec<HistoryLine>,
}

impl History {
    /// The timeline after the last line; 1 for no lines.
    #[must_use]
    pub fn next_timeline(&self) -> Timeline {
        Timeline(self.lines.last().map_or(0, |l| l.timeline.0).saturating_add(1))
    }

    /// The timeline and switch point of the last line.
    #[must_use]
    pub fn end(&self) -> Option<(Timeline, Lsn)> {
        self.lines.last().map(|line| (line.timeline, line.lsn))
    }

    /// Whether a line has the same timeline and switch point.
    #[must_use]
    pub fn has_switch(&self, other: &HistoryLine) -> bool {
        self.lines.iter().any(|line| line.timeline == other.timeline && line.lsn == other.lsn)
    }

    /// Whether the history ended before this database cluster was created. It then belongs to another cluster, such as
    /// the source of a pg_upgrade. Returns `false` if the last line has no timestamp.
    #[must_use]
    pub fn ended_before(&self, data: SystemId) -> bool {
        let end = self.lines.last().and_then(|line| line.timestamp.as_deref()?.parse::<Wall>().ok());
        end.is_some_and(|end| end < data.created())
    }
}

impl History {
    /// Parses the key. Returns `None` (timeline unknown) if the value is not an array or its last line is invalid.
    /// Other invalid lines are skipped.
    #[must_use]
    pub fn parse(value: &[u8]) -> Option<Self> {
        let rows: Vec<Value> = serde_json::from_slice(value).ok()?;
        let lines: Vec<Option<HistoryLine>> = rows.iter().map(HistoryLine::from_row).collect();
        if lines.last().is_some_and(Option::is_none) {
            return None;
        }
        Some(Self { lines: lines.into_iter().flatten().collect() })
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        compact(&Value::Array(self.lines.iter().map(HistoryLine::to_row).collect()))
    }
}

impl HistoryLine {
    /// The reason that the bootstrap method `from_backup` records. No operator has chosen to discard what followed.
    pub const BOOTSTRAP: &str = "bootstrap from a backup";

    /// Whether a point-in-time recovery ended here, which only an operator starts.
    #[must_use]
    pub fn is_recovery_target(&self) -> bool {
        ["before ", "after ", "at restore point", "reached consistency"].iter().any(|it| self.reason.starts_with(it))
    }

    /// Whether any restore ended here.
    #[must_use]
    pub fn is_restore(&self) -> bool {
        self.is_recovery_target() || self.reason == Self::BOOTSTRAP
    }

    fn from_row(row: &Value) -> Option<Self> {
        let row = row.as_array()?;
        let optional = |index: usize| json::text(row.get(index));
        Some(Self {
            timeline: Timeline(u32::try_from(json::integer(row.first())?).ok()?),
            lsn: json::position(row.get(1)).unwrap_or_default(),
            reason: row.get(2).and_then(Value::as_str).unwrap_or_default().to_owned(),
            timestamp: optional(3),
            new_leader: optional(4),
        })
    }

    fn to_row(&self) -> Value {
        let mut row = vec![Value::from(self.timeline.0), Value::from(self.lsn.0), Value::from(self.reason.as_str())];
        if self.timestamp.is_some() || self.new_leader.is_some() {
            row.push(Value::from(self.timestamp.as_deref()));
        }
        if let Some(leader) = &self.new_leader {
            row.push(Value::from(leader.as_str()));
        }
        Value::Array(row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::arbitrary;
    use proptest::collection::vec;

    const PYTHON: &str = concat!(
        r#"[[1,50331744,"no recovery target specified","2026-11-20T10:00:00.123456+00:00","b"],"#,
        r#"[2,67109024,"no recovery target specified"]]"#
    );

    #[test]
    fn the_key_is_written_and_read_as_python_writes_it() {
        let history = History::parse(PYTHON.as_bytes()).unwrap();
        assert_eq!(history.to_json(), PYTHON);
        assert_eq!(history.next_timeline(), Timeline(3));
        assert_eq!(history.lines[0].new_leader.as_deref(), Some("b"));
        assert_eq!(History::parse(b"[]").unwrap().next_timeline(), Timeline(1));
    }

    #[test]
    fn the_history_of_older_data_is_known_by_its_time() {
        // The last timeline switch with a timestamp: 2026-11-20 10:00:00 UTC.
        let line = r#"[[1,50331744,"no recovery target specified","2026-11-20T10:00:00.123456+00:00","b"]]"#;
        let history = History::parse(line.as_bytes()).unwrap();
        let made = |second: u64| SystemId(second << 32 | 4711);
        assert!(!history.ended_before(made(1_795_168_800)));
        assert!(history.ended_before(made(1_795_168_801)));
        assert!(!History::parse(PYTHON.as_bytes()).unwrap().ended_before(made(1_795_168_801)));
        assert!(!History::default().ended_before(made(1_795_168_801)));
    }

    #[test]
    fn an_unreadable_end_makes_the_timeline_unknown() {
        for bad in ["", "{}", "null", "[[]]", r#"[[1,2,"x"],["y"]]"#, "[[1,2,\"x\"]", "[[-1,0,\"\"]]"] {
            assert_eq!(History::parse(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(History::parse(br#"[5,["2","3","r"]]"#).unwrap().next_timeline(), Timeline(3));
    }

    proptest::proptest! {
        #[test]
        fn any_key_reads_the_same_once_it_is_rewritten(rows in vec(vec(arbitrary::scalar(), 0..7), 0..4)) {
            let last = rows.last().and_then(|row| u32::try_from(row.first()?.as_u64()?).ok());
            let history = History::parse(Value::from(rows).to_string().as_bytes()).unwrap_or_default();
            proptest::prop_assert!(last.is_none() || history.end().map(|(timeline, _)| timeline.0) == last);
            proptest::prop_assert_eq!(History::parse(history.to_json().as_bytes()), Some(history));
        }

        #[test]
        fn what_is_written_reads_the_same(rows in vec((0u32..9, proptest::prelude::any::<u64>(), ".{0,9}", proptest::option::of("[a-z]{1,5}")), 0..5)) {
            let lines = rows.into_iter().map(|(timeline, lsn, reason, new_leader)| HistoryLine {
                timeline: Timeline(timeline), lsn: Lsn(lsn), reason, timestamp: None, new_leader,
            });
            let history = History { lines: lines.collect() };
            proptest::prop_assert_eq!(History::parse(history.to_json().as_bytes()), Some(history));
        }
    }
}
