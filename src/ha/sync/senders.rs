//! Verifies that replication connections belong to the members whose names they use.
//!
//! PostgreSQL lets any connection with a listed `application_name` confirm commits. Addresses do not identify a member,
//! because NAT and proxies change them. A name is in use by a foreign connection if
//! - slots are used, and a connection of that name does not use the member's slot,
//! - there are several connections of that name,
//! - the member's key has shown for a full `ttl` that its server is down, or
//! - the connection has confirmed WAL that the member's key does not show for a full `ttl`.

use super::NameSet;
use super::appearance::Changed;
use crate::cluster::{Cluster, Member, PgState, ReplicationConnection, slot_name};
use crate::config::DynamicConfig;
use crate::types::{Lsn, Mono, PgVersion};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// What connections are compared with.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// The members and the `sync` key.
    pub cluster: &'a Cluster,
    /// The dynamic configuration.
    pub global: &'a DynamicConfig,
    /// The primary's version.
    pub version: Option<PgVersion>,
    /// The primary's name.
    pub me: &'a str,
    pub now: Mono,
}

impl Context<'_> {
    /// Whether members use slots and the server shows which connection uses which.
    fn has_slots(&self) -> bool {
        self.global.use_slots && self.version.is_none_or(|version| version.at_least(90_500))
    }

    /// Whether this connection can be that of the member, by its slot.
    #[must_use]
    pub fn fits_slot(&self, row: &ReplicationConnection, member: &str) -> bool {
        !self.has_slots() || row.slot_name.as_ref() == Some(&slot_name(member))
    }
}

/// What is known about the connections of one name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Name {
    /// A position that was confirmed under this name and that the member's key has yet to show.
    confirmed: Lsn,
    /// For how long it has not.
    waited: Duration,
    /// For how long the member's key has shown that its server is down.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    down_for: Duration,
    /// There were several connections at the last check.
    shared: bool,
    /// One of several connections is left. It is the member's when the member has received WAL beyond this position.
    proof: Option<Lsn>,
}

/// The state of the connections that use member names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Senders {
    names: BTreeMap<String, Name>,
    looked_at: Option<Mono>,
    /// Names under which a foreign connection can confirm commits.
    pub foreign: NameSet,
    /// Members with a replication fault that can confirm commits.
    faulty: NameSet,
    /// Members whose keys do not show yet that they stream from this primary.
    pub pending: NameSet,
    /// WAL senders that use a member's name but cannot be its standby.
    pub(super) ignored: Vec<i32>,
}

/// The result of checking the connections.
#[derive(Debug, Default)]
pub struct Findings {
    /// One for each name that was found in use by a foreign connection for the first time.
    pub warnings: Vec<String>,
    /// New WAL is needed to identify a connection.
    pub needs_wal: bool,
}

impl Senders {
    /// Names under which commits can be confirmed that the member does not have or cannot replay.
    #[must_use]
    pub fn untrusted(&self) -> NameSet {
        self.foreign.union(&self.faulty)
    }

    /// Examines the rows of `pg_stat_replication` of a primary that has written up to `written`.
    pub fn examine(&mut self, rows: &[ReplicationConnection], written: Lsn, context: Context<'_>) -> Findings {
        let cluster = context.cluster;
        let before = std::mem::replace(self, Self { looked_at: Some(context.now), ..Self::default() });
        // Time without cycles does not count: members could not write their keys either.
        let step = before.looked_at.map_or(Duration::ZERO, |at| context.now.since(at).min(context.global.loop_wait));
        let renamed = Changed::of(cluster, context.version);
        let members = cluster.members.iter().map(|member| member.name.as_str());
        let names: NameSet = members.chain(cluster.sync.sync_standby.iter().map(String::as_str)).collect();
        let mut findings = Findings::default();
        for name in names.without(context.me).iter() {
            let lower = name.to_lowercase();
            let named = rows.iter().filter(|row| renamed.member(&row.application_name).to_lowercase() == lower);
            let (confirming, others): (Vec<_>, Vec<_>) = named.partition(|row| can_confirm(row));
            let ignored = others.iter().filter(|row| !confirming.is_empty() || !context.fits_slot(row, name));
            self.ignored.extend(ignored.map(|row| row.pid));
            if confirming.is_empty() {
                continue;
            }
            let member = cluster.members.iter().find(|member| member.name.as_str().to_lowercase() == lower);
            let mut state = before.names.get(&lower).cloned().unwrap_or_default();
            let several = confirming.len() > 1 && !context.has_slots();
            if std::mem::replace(&mut state.shared, several) && !several {
                state.proof = Some(written);
                findings.needs_wal = true;
            }
            state.compare(member.and_then(|member| member.data.xlog_location), &confirming, step);
            state.note_state(member.and_then(|member| member.data.state), &confirming, step, context.global);
            let wrong_slot = confirming.iter().any(|row| !context.fits_slot(row, name));
            if wrong_slot || state.shared || state.proof.is_some() || state.waited >= context.global.regular_ttl() {
                self.foreign.insert(name);
                findings.warnings.extend((!before.foreign.contains(name)).then(|| warning(name, &confirming)));
            } else if member.is_some_and(|member| member.data.replication_fault.is_some()) {
                self.faulty.insert(name);
            } else if member.is_some_and(|member| is_pending(member, context)) {
                self.pending.insert(name);
            }
            self.names.insert(lower, state);
        }
        findings
    }
}

impl Name {
    /// Compares what the member reports it has received with what was confirmed under its name.
    fn compare(&mut self, received: Option<Lsn>, rows: &[&ReplicationConnection], step: Duration) {
        let Some(received) = received else { return };
        self.proof.take_if(|proof| received > *proof);
        if received >= self.confirmed {
            self.confirmed = rows.iter().filter_map(|row| row.flush_lsn).max().unwrap_or_default();
            self.waited = Duration::ZERO;
        } else {
            self.waited += step;
        }
    }

    /// A server that is down reports no position and has no connection. After its start, it has to show what was
    /// confirmed in its name.
    fn note_state(
        &mut self,
        state: Option<PgState>,
        rows: &[&ReplicationConnection],
        step: Duration,
        global: &DynamicConfig,
    ) {
        let is_down =
            matches!(state, Some(PgState::Stopped | PgState::Crashed | PgState::StartFailed | PgState::RestartFailed));
        self.down_for = if is_down { self.down_for + step } else { Duration::ZERO };
        if self.down_for >= global.ttl {
            self.confirmed = rows.iter().filter_map(|row| row.flush_lsn).max().unwrap_or_default();
            self.waited = self.waited.max(global.regular_ttl());
        }
    }
}

/// A connection in the state `startup` is between two timelines, and has released its slot meanwhile.
fn can_confirm(row: &ReplicationConnection) -> bool {
    row.flush_lsn.is_some() && row.state != "startup"
}

/// A member's key is up to one cycle old, so this only delays the admission of a standby and never removes one.
fn is_pending(member: &Member, context: Context<'_>) -> bool {
    // Agents that publish `replay_lsn` also publish `replication_state`.
    let tells = member.data.replay_lsn.is_some() && context.version.is_none_or(|version| version.at_least(90_600));
    let streams = member.data.replication_state.as_deref() == Some("streaming");
    tells && !streams && !context.has_slots() && !context.cluster.sync.matches(member.name.as_str(), false)
}

fn warning(name: &str, rows: &[&ReplicationConnection]) -> String {
    let describe = |row: &&ReplicationConnection| {
        let address = row.client_addr.as_deref();
        let slot = row.slot_name.as_deref();
        format!("pid {} from {}, slot {}", row.pid, address.unwrap_or("a local socket"), slot.unwrap_or("none"))
    };
    format!(
        "A replication connection with application_name {name} does not belong to that member (connections: {}). \
         It could confirm commits in the member's place, so {name} is not used as a synchronous standby. \
         Check that the agent of {name} can reach the DCS. \
         Give any other standby another name; members of a standby cluster need names of their own",
        rows.iter().map(describe).collect::<Vec<_>>().join("; ")
    )
}
