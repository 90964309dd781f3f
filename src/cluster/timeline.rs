//! The `timeline` key: the cluster's timeline, the numbers that promotions have reserved, and what an election must know
//! of servers whose member keys have expired. Python Patroni ignores this key.

use super::{Cluster, Revision, TimelineStart};
use crate::config::DynamicConfig;
use crate::types::{Lsn, Timeline, Wall};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The value of the key. It is written by compare-and-swap only.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TimelineState {
    /// Version of the key; `None` if it does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The system identifier that the numbers belong to. After `pg_upgrade` timelines start again at 1.
    pub system_id: String,
    /// The highest number that a promotion has used or may have used.
    pub reserved: Timeline,
    /// The member that reserved it, until a primary publishes its timeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved_by: Option<String>,
    /// That member's replay position then. The reserved timeline cannot begin before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved_at: Option<Lsn>,
    /// The timeline of the last primary that published one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<PublishedTimeline>,
    /// The cluster's timeline and the LSN at which a primary left it. Set if the primary could not read its history
    /// file and so could not publish its own timeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left: Option<(Timeline, Lsn)>,
    /// Up to here the history is that of a member which took the lock in an empty DCS. Nothing showed that it had all
    /// commits, so members that diverged earlier keep their data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unverified_until: Option<(Timeline, Lsn)>,
    /// The newest number that a leader has skipped although no member had reserved it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreserved: Option<Timeline>,
    /// The members that ran as a primary after a promotion outside an election, with that timeline.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub promoted_by_hand: BTreeMap<String, Timeline>,
    /// The standbys from which the candidate of a manual failover could not catch up, with the timeline that it began.
    /// They keep their data as long as they are on an earlier one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ahead_of_candidate: BTreeMap<String, Timeline>,
    /// The members whose servers may accept writes without a fence. This does not depend on `system_id`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unfenced: BTreeMap<String, UnfencedServer>,
    /// The `conn_url` of each member, in a cluster without a `membership` key. This does not depend on `system_id`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<String, String>,
}

/// A primary in maintenance mode. Nothing stops it when its lease expires.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnfencedServer {
    pub conn_url: String,
    /// When it was recorded. This also makes each write a change, which gives the key a new version on Kubernetes.
    pub since: Wall,
}

impl Cluster {
    /// A member other than the holder of the lock that may accept writes without a fence. No server may become a
    /// primary beside it.
    #[must_use]
    pub fn unfenced_primary(&self, global: &DynamicConfig) -> Option<&str> {
        let holder = self.leader_name().map(|name| name.as_str());
        self.timeline_state.unfenced_beside(holder, global)
    }

    /// The `timeline` key after the operator has stated that no such member runs. `None`: it records none.
    #[must_use]
    pub fn timeline_key_without_unfenced(&self) -> Option<TimelineState> {
        let state = &self.timeline_state;
        (!state.unfenced.is_empty()).then(|| TimelineState { unfenced: BTreeMap::new(), ..state.clone() })
    }
}

/// A primary's timeline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PublishedTimeline {
    pub timeline: Timeline,
    /// The primary.
    pub leader: String,
    /// The parent timeline and the switch point, as in the last line of `history`. `None` on timeline 1.
    pub parent: Option<(Timeline, Lsn)>,
    /// The last line of `history` before the primary wrote that key; zeros if there was none. The two writes are not atomic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<(Timeline, Lsn)>,
    /// The value of `reserved` at publication. Timelines up to it that are not in `history` were abandoned.
    pub highest: Timeline,
    /// The identities of this timeline and of its most recent ancestors, oldest first.
    #[serde(default)]
    pub starts: Vec<TimelineStart>,
}

impl TimelineState {
    /// Parses the key. An invalid value is empty but keeps its version.
    #[must_use]
    pub fn parse(revision: Revision, value: &[u8]) -> Self {
        Self { revision: Some(revision), ..serde_json::from_slice(value).unwrap_or_default() }
    }

    /// The first member in `unfenced` other than this one, if the settings make that count.
    #[must_use]
    pub fn unfenced_beside(&self, member: Option<&str>, global: &DynamicConfig) -> Option<&str> {
        let mut names = self.unfenced.keys().map(String::as_str);
        names.find(|name| global.has_strict_failover() && Some(*name) != member)
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(&Self { revision: None, ..self.clone() }).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_read_as_it_was_written() {
        let text = concat!(
            r#"{"system_id":"7000000000000000001","reserved":4,"reserved_by":"c","current":{"timeline":3,"leader":"b","#,
            r#""parent":[1,50331744],"highest":3,"starts":[{"timeline":3,"crc":77}]}}"#
        );
        let state = TimelineState::parse(Revision(5), text.as_bytes());
        assert_eq!((state.revision, state.reserved), (Some(Revision(5)), Timeline(4)));
        assert_eq!(state.to_json(), text);
    }

    #[test]
    fn an_unreadable_value_keeps_its_version() {
        for garbage in ["", "{", "5", r#"{"reserved":-1}"#, r#"{"current":{"timeline":2}}"#, r#"{"revision":9}"#] {
            let empty = TimelineState { revision: Some(Revision(5)), ..TimelineState::default() };
            assert_eq!(TimelineState::parse(Revision(5), garbage.as_bytes()), empty, "{garbage}");
        }
    }
}
