//! The `failover` key: a request for a manual failover or switchover.

use super::Revision;
use super::json::{compact, text};
use crate::config::python::truth;
use crate::types::Wall;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// `last_switchover` in GET /patroni. A primary that has handed all of its WAL to a successor reports nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchoverState {
    /// The primary still serves clients, while the candidate copies logical slots.
    CopyingSlots,
    /// The candidate did not get its copies in time, so this member remains the leader.
    LacksSlots,
    /// The primary stops, and keeps the lock until a successor has all WAL.
    Stopping,
    /// No candidate received WAL before the stop, or had all WAL after it, so this member remains the leader.
    Cancelled,
    /// The primary did not stop cleanly or lost the lock, so the guarantees of a failover apply.
    Interrupted,
}

/// What a manual failover under `strict_failover` does with the commits that only other standbys have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewerCommits {
    /// The candidate catches up. A standby from which it cannot keeps its data.
    #[default]
    Keep,
    /// The candidate is promoted as it is, and the other standbys are rewound.
    Discard,
}

impl NewerCommits {
    /// The flag in the `failover` key and in the body of POST /failover.
    pub const FLAG: &str = "discard_newer_commits";

    /// Reads the flag from such an object.
    #[must_use]
    pub fn of(fields: &serde_json::Map<String, Value>) -> Self {
        if fields.get(Self::FLAG) == Some(&Value::Bool(true)) { Self::Discard } else { Self::Keep }
    }

    fn are_kept(&self) -> bool {
        *self == Self::Keep
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Failover {
    pub revision: Revision,
    /// The leader that should step down; absent for a manual failover.
    pub leader: Option<String>,
    /// The member to promote (`member` in the JSON).
    pub candidate: Option<String>,
    /// The site of the next leader, in a switchover without a candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    pub scheduled_at: Option<Wall>,
    /// `scheduled_at` as written, including the time zone.
    pub scheduled_text: Option<String>,
    #[serde(default, skip_serializing_if = "NewerCommits::are_kept")]
    pub newer_commits: NewerCommits,
}

impl Failover {
    /// Whether there is no request (`{}`, or a time without names). The key is emptied after use, never deleted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leader.is_none() && self.candidate.is_none()
    }
}

impl Failover {
    /// Parses the JSON object or the legacy form `leader:candidate`.
    ///
    /// A request with an invalid time is treated as empty, so that it is not executed immediately.
    #[must_use]
    pub fn parse(revision: Revision, value: &[u8]) -> Self {
        let fields = match serde_json::from_slice(value) {
            Ok(Value::Object(fields)) => fields,
            Ok(_) => return Self { revision, ..Self::default() },
            Err(_) => return Self::parse_legacy(revision, &String::from_utf8_lossy(value)),
        };
        let scheduled_text = fields.get("scheduled_at").filter(|v| truth(v)).map(|value| match value {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        });
        let scheduled_at = scheduled_text.as_deref().map(|text| text.trim().parse::<Wall>());
        if let Some(Err(_)) = scheduled_at {
            return Self { revision, scheduled_text, ..Self::default() };
        }
        let candidate = text(fields.get("member"));
        Self {
            revision,
            leader: text(fields.get("leader")),
            site: text(fields.get("site")).filter(|_| candidate.is_none()),
            candidate,
            scheduled_at: scheduled_at.and_then(Result::ok),
            scheduled_text,
            newer_commits: NewerCommits::of(&fields),
        }
    }

    fn parse_legacy(revision: Revision, value: &str) -> Self {
        let mut names = value.split(':').map(|name| Some(name.trim().to_owned()).filter(|n| !n.is_empty()));
        let (leader, candidate) = (names.next().flatten(), names.next().flatten());
        Self { revision, leader, candidate, ..Self::default() }
    }

    /// The value of the key; `{}` for no request. `scheduled_at` is ISO 8601 with a time zone.
    #[must_use]
    pub fn to_json(
        leader: Option<&str>,
        candidate: Option<&str>,
        site: Option<&str>,
        scheduled_at: Option<&str>,
        newer_commits: NewerCommits,
    ) -> String {
        let parts = [("leader", leader), ("member", candidate), ("site", site), ("scheduled_at", scheduled_at)];
        let given = parts.into_iter().filter_map(|(name, value)| {
            value.filter(|v| !v.is_empty()).map(|v| (name.to_owned(), Value::String(v.to_owned())))
        });
        let flag = (!newer_commits.are_kept()).then(|| (NewerCommits::FLAG.to_owned(), Value::Bool(true)));
        compact(&Value::Object(given.chain(flag).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::NewerCommits::{Discard, Keep};
    use super::*;

    fn parse(value: &str) -> (Option<String>, Option<String>, Option<String>) {
        let f = Failover::parse(Revision(7), value.as_bytes());
        assert_eq!(f.revision, Revision(7));
        (f.leader, f.candidate, f.scheduled_at.map(|at| at.to_string()))
    }

    fn some(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    #[test]
    fn requests_are_read_in_both_forms() {
        assert_eq!(parse(r#"{"leader":"a","member":"b"}"#), (some("a"), some("b"), None));
        assert_eq!(parse(r#"{"member":"b"}"#), (None, some("b"), None));
        assert_eq!(parse("a:b"), (some("a"), some("b"), None));
        assert_eq!(parse(" a : "), (some("a"), None, None));
        assert_eq!(parse("a"), (some("a"), None, None));
        assert_eq!(parse(":b"), (None, some("b"), None));
        for nothing in
            ["", "{}", "null", "5", "[]", r#"{"leader":"","member":5}"#, r#"{"scheduled_at":"2026-01-14T10:09:57Z"}"#]
        {
            assert!(Failover::parse(Revision(0), nothing.as_bytes()).is_empty(), "{nothing}");
        }
    }

    #[test]
    fn times_need_a_zone_and_unreadable_ones_void_the_request() {
        let (leader, _, at) = parse(r#"{"leader":"a","scheduled_at":"2026-01-14T10:09:57.1394+02:00"}"#);
        assert_eq!((leader, at), (some("a"), some("2026-01-14T08:09:57.1394Z")));
        for bad in ["tomorrow", "2026-01-14T10:09:57"] {
            let value = format!(r#"{{"leader":"a","member":"b","scheduled_at":"{bad}"}}"#);
            let f = Failover::parse(Revision(1), value.as_bytes());
            assert!(f.is_empty(), "{bad}");
            assert_eq!(f.scheduled_text.as_deref(), Some(bad));
        }
    }

    #[test]
    fn requests_are_written_as_patroni_does() {
        assert_eq!(
            Failover::to_json(Some("a"), Some("b"), None, Some("2026-01-14T10:09:57+00:00"), Keep),
            r#"{"leader":"a","member":"b","scheduled_at":"2026-01-14T10:09:57+00:00"}"#
        );
        assert_eq!(Failover::to_json(None, Some("b"), None, None, Keep), r#"{"member":"b"}"#);
        let discarding = Failover::to_json(None, Some("b"), None, None, Discard);
        assert_eq!(discarding, r#"{"member":"b","discard_newer_commits":true}"#);
        assert_eq!(Failover::parse(Revision(1), discarding.as_bytes()).newer_commits, Discard);
        assert_eq!(Failover::to_json(None, Some(""), None, None, Keep), "{}");
        let to_site = Failover::to_json(Some("a"), None, Some("west"), None, Keep);
        assert_eq!(to_site, r#"{"leader":"a","site":"west"}"#);
        assert_eq!(Failover::parse(Revision(1), to_site.as_bytes()).site.as_deref(), Some("west"));
        assert_eq!(Failover::parse(Revision(1), br#"{"member":"b","site":"west"}"#).site, None);
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_break_the_reader(bytes: Vec<u8>) {
            let _ = Failover::parse(Revision(0), &bytes);
        }

        #[test]
        fn what_is_written_reads_the_same(leader in "\\PC{0,9}", candidate in "\\PC{0,9}") {
            let written = Failover::to_json(Some(&leader), Some(&candidate), None, None, Keep);
            let read = Failover::parse(Revision(0), written.as_bytes());
            proptest::prop_assert_eq!(read.leader.unwrap_or_default(), leader);
            proptest::prop_assert_eq!(read.candidate.unwrap_or_default(), candidate);
        }
    }
}
