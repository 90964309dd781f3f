//! The lock record: annotations of the leader object. Kubernetes does not expire the lock. Each member measures on its
//! own clock how long the record has been unchanged.

use super::objects::Object;
use crate::cluster::Revision;
use crate::types::{Mono, Wall};
use std::time::Duration;

/// Each renewal changes at least one of these annotations.
const FIELDS: [&str; 5] = ["leader", "ttl", "renewTime", "acquireTime", "transitions"];

/// The record as it was last seen.
#[derive(Debug, Default)]
pub(super) struct Observed {
    fields: [Option<String>; 5],
    /// When this record was first seen. It was written no later than that.
    since: Mono,
    /// The record's expiry has been reported as a change.
    pub end_is_reported: bool,
    /// The latest holder, also after its release.
    pub last_holder: Option<String>,
}

impl Observed {
    /// Records the leader object or its absence.
    pub(super) fn note(&mut self, object: Option<&Object>, now: Mono) {
        let fields = FIELDS.map(|name| object.and_then(|object| object.annotation(name)).map(str::to_owned));
        if fields != self.fields {
            let last_holder = fields[0].clone().filter(|name| !name.is_empty()).or_else(|| self.last_holder.take());
            *self = Self { fields, since: now, end_is_reported: false, last_holder };
        }
    }

    pub(super) fn holder(&self) -> Option<&str> {
        self.fields[0].as_deref().filter(|name| !name.is_empty())
    }

    /// When the lock expires unless it is renewed, or `None` if it has no holder. `ttl` applies if the record has no
    /// valid TTL.
    pub(super) fn end(&self, ttl: Duration) -> Option<Mono> {
        self.holder()?;
        let ttl_seconds =
            self.fields[1].as_deref().and_then(|text| text.trim().parse().ok()).filter(|seconds| *seconds > 0);
        Some(self.since + ttl_seconds.map_or(ttl, Duration::from_secs))
    }
}

/// The acquisition time serves as the lock's version, because renewals do not change it.
pub(super) fn tenure(object: &Object) -> Revision {
    let text = object.annotation("acquireTime").unwrap_or_default();
    Revision(text.parse::<Wall>().map_or(0, |at| u64::try_from(at.as_microsecond()).unwrap_or(0)))
}

/// The number of leader changes after `member` acquires or renews the lock.
pub(super) fn transitions(object: Option<&Object>, member: &str) -> u64 {
    let Some(object) = object else { return 0 };
    let Some(before) = object.annotation("transitions").and_then(|text| text.parse::<u64>().ok()) else { return 0 };
    before.saturating_add(u64::from(object.annotation("leader") != Some(member)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcs::kubernetes::objects::Metadata;

    fn object(fields: &[(&str, &str)]) -> Object {
        let annotations = fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Object { metadata: Metadata { annotations, ..Metadata::default() }, ..Object::default() }
    }

    fn at(seconds: u64) -> Mono {
        Mono(Duration::from_secs(seconds))
    }

    #[test]
    fn the_lock_expires_one_ttl_after_the_last_observed_change() {
        let (mut observed, ttl) = (Observed::default(), Duration::from_secs(30));
        let record = |renewed| object(&[("leader", "a"), ("ttl", "20"), ("renewTime", renewed)]);
        observed.note(Some(&record("1")), at(100));
        assert_eq!((observed.holder(), observed.end(ttl)), (Some("a"), Some(at(120))));
        // A changed WAL position is not a renewal.
        let mut same = record("1");
        same.metadata.annotations.insert("optime".into(), "5".into());
        observed.note(Some(&same), at(110));
        assert_eq!(observed.end(ttl), Some(at(120)));
        observed.note(Some(&record("2")), at(111));
        assert_eq!(observed.end(ttl), Some(at(131)));
        for (fields, end) in [
            (vec![("leader", "a"), ("ttl", "x")], Some(at(130))),
            (vec![("leader", "a")], Some(at(130))),
            (vec![("leader", ""), ("ttl", "20")], None),
            (vec![("ttl", "20")], None),
        ] {
            let mut observed = Observed::default();
            observed.note(Some(&object(&fields)), at(100));
            assert_eq!(observed.end(ttl), end, "{fields:?}");
        }
    }

    #[test]
    fn a_tenure_has_a_version_and_a_number() {
        let record =
            object(&[("leader", "a"), ("acquireTime", "2026-12-20T10:00:00.000001+00:00"), ("transitions", "4")]);
        assert_eq!(tenure(&record), Revision(1_797_760_800_000_001));
        assert_eq!(
            (transitions(Some(&record), "a"), transitions(Some(&record), "b"), transitions(None, "a")),
            (4, 5, 0)
        );
        assert_eq!(tenure(&object(&[("acquireTime", "soon")])), Revision(0));
    }
}
