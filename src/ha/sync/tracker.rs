//! Tracks which standbys are eligible to be synchronous, and which of them are.

use super::appearance::Changed;
use super::senders::Senders;
use super::{NameSet, SitePolicy, names};
use crate::cluster::{Cluster, Member, NodeStatus, PgState, ReplicationConnection};
use crate::types::{Lsn, PgVersion};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The requirements for synchronous standbys.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The primary's name.
    pub me: &'a str,
    /// Quorum mode; otherwise by priority.
    pub quorum: bool,
    /// `synchronous_node_count`, or 1 if the server supports only one.
    pub count: usize,
    /// `maximum_lag_on_syncnode`.
    pub max_lag: Option<u64>,
    /// The server supports `ANY`.
    pub knows_any: bool,
    pub version: Option<PgVersion>,
    /// `synchronous_cross_site`.
    pub sites: SitePolicy<'a>,
}

/// A snapshot of the primary's synchronous replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// How many standbys a commit waits for.
    pub num: usize,
    /// The listed names; empty if the list contains `*`.
    pub listed: NameSet,
    /// The list contains `*`.
    pub star: bool,
    /// Standbys that have all WAL up to the time they were listed.
    pub confirmed: NameSet,
    /// Standbys that should be in the list.
    pub active: NameSet,
    /// Names under which commits can be confirmed that the member does not have or cannot replay.
    pub untrusted: NameSet,
}

/// Tracks changes of the list. A newly listed standby is synchronous only after it has received all WAL written before
/// the server began to wait for it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tracker {
    /// The last seen `synchronous_standby_names`.
    names: String,
    /// Whether it was evaluated in quorum mode.
    #[serde(default)]
    quorum: bool,
    /// Position of the primary when the list, or the mode, was seen to change.
    since: Lsn,
    /// Standbys of the list that have reached it.
    ready: NameSet,
    /// The last reported members whose names PostgreSQL cannot distinguish.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    twins: Vec<String>,
    #[serde(default)]
    pub senders: Senders,
}

/// A standby that could be synchronous.
struct Standby<'a> {
    row: &'a ReplicationConnection,
    name: &'a str,
    lsn: Lsn,
    nofailover: bool,
    priority: i64,
    site: Option<&'a str>,
}

impl Tracker {
    /// Evaluates a status of the primary. Also returns whether the list has changed, and any new problem with the
    /// names.
    pub fn observe(
        &mut self,
        status: &NodeStatus,
        cluster: &Cluster,
        wanted: Wanted<'_>,
    ) -> (Observed, bool, Option<String>) {
        // A list that is not in effect yet counts as empty.
        let names = if status.waits_for_nobody_yet { "" } else { status.synchronous_standby_names.as_str() };
        let (mut listed, error) = match names::parse(names) {
            Ok(listed) => (listed, None),
            Err(error) => (names::Listed::default(), Some(error)),
        };
        let renamed = Changed::of(cluster, wanted.version);
        listed.names = listed.names.iter().map(|name| renamed.member(name)).collect();
        let changed = self.names != names;
        if changed || self.quorum != wanted.quorum {
            names.clone_into(&mut self.names);
            // In quorum mode, current or previous, each standby has confirmed only some of the commits.
            let by_priority = !wanted.quorum && !self.quorum;
            self.ready = if by_priority { self.ready.intersection(&listed.names) } else { NameSet::default() };
            self.quorum = wanted.quorum;
            self.since = status.write_lsn;
        }
        let untrusted = self.senders.untrusted();
        if !untrusted.intersection(&listed.names).is_empty() {
            // What was confirmed under such a name until now may be on no member.
            self.ready = self.ready.difference(&untrusted);
            self.since = status.write_lsn;
        }
        let standbys = standbys(status, cluster, &renamed, &self.senders, wanted.me);
        let waits_for_all = listed.num >= listed.names.len();
        for standby in &standbys {
            let is_listed = listed.names.contains(standby.name);
            if is_listed && self.is_ready(standby, cluster, wanted, waits_for_all) {
                self.ready.insert(standby.name);
            }
        }
        let (active, confirmed) = self.choose(&standbys, status, wanted);
        let observed = Observed {
            num: listed.num,
            listed: if listed.star { NameSet::default() } else { listed.names },
            star: listed.star,
            confirmed,
            active,
            untrusted,
        };
        let new_error = if changed { error } else { None };
        (observed, changed, new_error.or_else(|| self.new_twins(&renamed)))
    }

    fn new_twins(&mut self, renamed: &Changed<'_>) -> Option<String> {
        if renamed.twins == self.twins {
            return None;
        }
        self.twins = renamed.twins.iter().map(|name| (*name).to_owned()).collect();
        (!self.twins.is_empty()).then(|| {
            format!(
                "PostgreSQL shows the same application_name for the members {}: none of them can be a synchronous \
                 standby. Give them names that differ within their first 63 bytes, in ASCII characters",
                self.twins.join(", ")
            )
        })
    }

    /// In priority mode a standby in the key was confirmed earlier. A key with a quorum names all standbys as soon as
    /// one is confirmed, so it proves nothing about a single one.
    ///
    /// A priority list that waits for all of its names is equivalent to `ANY`, and is kept on a switch to quorum mode.
    fn is_ready(&self, standby: &Standby<'_>, cluster: &Cluster, wanted: Wanted<'_>, waits_for_all: bool) -> bool {
        let state = standby.row.sync_state.as_str();
        let reached = standby.lsn >= self.since;
        if wanted.quorum {
            let by_priority = !wanted.knows_any && matches!(state, "sync" | "potential");
            let is_like_any = state == "sync" && waits_for_all;
            let counts = state == "quorum" || by_priority || is_like_any;
            reached && counts
        } else {
            let key = &cluster.sync;
            let named = key.leader_matches(wanted.me) && key.matches(standby.name, false);
            let named = named && key.quorum == 0;
            let has_confirmed = state == "sync" && reached;
            named || has_confirmed
        }
    }

    fn choose(&self, standbys: &[Standby<'_>], status: &NodeStatus, wanted: Wanted<'_>) -> (NameSet, NameSet) {
        let furthest = match standbys {
            [_, _, ..] => standbys.iter().map(|s| s.lsn).max().unwrap_or_default(),
            _ => status.write_lsn,
        };
        let mut active = NameSet::default();
        let mut confirmed = NameSet::default();
        let near = |s: &&Standby<'_>| wanted.max_lag.is_none_or(|limit| furthest.ahead_of(s.lsn) <= limit);
        let is_stalled = |s: &Standby<'_>| status.stalled_senders.contains(&s.row.pid);
        let is_overtaken =
            |s: &Standby<'_>| is_stalled(s) && standbys.iter().any(|other| !is_stalled(other) && other.lsn > s.lsn);
        let mut ordered: Vec<_> = standbys.iter().filter(near).collect();
        ordered.sort_by_key(|standby| (is_overtaken(standby), standby.nofailover));
        let mut ordered = wanted.sites.arrange(ordered, |standby| standby.site);
        // A preferred site must not leave the cluster without a successor.
        ordered.sort_by_key(|standby| (is_overtaken(standby), standby.nofailover));
        let mut others = 0;
        for standby in ordered {
            let is_other = !wanted.sites.prefers(standby.site);
            // `ANY` knows no sites, so standbys of another kind are left out. A `nofailover` member adds nothing to a
            // quorum that already has enough members.
            let has_capacity = !is_other || others < wanted.sites.others_in_quorum(wanted.count);
            let joins_quorum = wanted.quorum && !standby.nofailover && has_capacity;
            if active.len() >= wanted.count && !joins_quorum {
                continue;
            }
            others += usize::from(is_other);
            let name = standby.name;
            active.insert(name);
            let counts = wanted.quorum || standby.row.sync_state == "sync";
            if self.ready.contains(name) && counts {
                confirmed.insert(name);
            }
        }
        (active, confirmed)
    }
}

/// Streaming members that may be synchronous, best first: by `sync_priority`, then sync state, then position.
fn standbys<'a>(
    status: &'a NodeStatus,
    cluster: &'a Cluster,
    renamed: &Changed<'a>,
    senders: &Senders,
    me: &str,
) -> Vec<Standby<'a>> {
    let fit = |m: &&Member| {
        let name = m.name.as_str();
        let runs = m.data.state == Some(PgState::Running) && m.data.replication_fault.is_none();
        let verified = !senders.foreign.contains(name) && !senders.pending.contains(name);
        runs && verified && !m.data.tags.nosync() && name.to_lowercase() != me.to_lowercase()
    };
    let members: BTreeMap<String, &Member> =
        cluster.members.iter().filter(fit).map(|m| (m.name.as_str().to_lowercase(), m)).collect();
    let rows: BTreeMap<String, (&ReplicationConnection, Lsn)> = status
        .replication
        .iter()
        .filter(|row| !senders.ignored.contains(&row.pid))
        .filter_map(|row| {
            Some((renamed.member(&row.application_name).to_lowercase(), (row, status.confirmed_by(row)?)))
        })
        .filter(|(name, _)| members.contains_key(name))
        .collect();
    let mut found: Vec<Standby<'_>> = rows
        .iter()
        .filter_map(|(name, (row, lsn))| {
            let member = members.get(name)?;
            let nofailover = member.data.tags.nofailover();
            let priority = member.data.tags.sync_priority();
            let name = renamed.member(&row.application_name);
            let standby = Standby { row, name, lsn: *lsn, nofailover, priority, site: member.data.site.as_deref() };
            (!cascades(&members, &rows, member)).then_some(standby)
        })
        .collect();
    let key = |s: &Standby<'_>| (s.priority, s.row.sync_state.clone(), s.lsn);
    found.sort_by_key(|standby| std::cmp::Reverse(key(standby)));
    found
}

/// Whether the member should stream from another running standby, and is connected to the primary only temporarily.
fn cascades(
    members: &BTreeMap<String, &Member>,
    rows: &BTreeMap<String, (&ReplicationConnection, Lsn)>,
    member: &Member,
) -> bool {
    let mut at = member;
    // The bound guards against a cycle of `replicatefrom` tags.
    for _ in 0..=members.len() {
        let source = at.data.tags.replicatefrom().and_then(|name| members.get(&name.to_lowercase()));
        let Some(source) = source else { return false };
        if source.data.tags.replicatefrom().is_none() {
            return rows.contains_key(&source.name.as_str().to_lowercase());
        }
        at = source;
    }
    false
}

#[cfg(test)]
#[path = "tracker_tests.rs"]
mod tests;
