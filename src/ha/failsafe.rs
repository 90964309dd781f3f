//! The cluster state in failsafe mode, where the primary that sent POST /failsafe counts as the leader.

use super::View;
use super::memory::{FailsafeCaller, FailsafeMemory};
use crate::cluster::{Cluster, Leader, Member, MemberData, PeerStatus, PgState, Revision, Role};
use crate::config::DynamicConfig;
use std::sync::Arc;

/// The primary whose failsafe request this member has accepted, until that consent expires. It stays valid even if
/// `failsafe_mode` is turned off, because the primary relies on it.
#[must_use]
pub fn caller(view: &View) -> Option<&FailsafeCaller> {
    view.caller.as_ref().filter(|c| c.until > view.now && c.call.name != view.me.name)
}

/// If the DCS shows no leader, makes the failsafe caller the leader.
#[must_use]
pub fn with_caller(view: &View, cluster: Arc<Cluster>) -> Arc<Cluster> {
    match caller(view) {
        Some(caller) if cluster.is_unlocked() => Arc::new(led_by(caller, &cluster)),
        _ => cluster,
    }
}

/// The last state that had a leader, updated from failsafe requests and responses. Slots are maintained from it while
/// the DCS is unreachable.
#[must_use]
pub fn without_store(view: &View, failsafe: &FailsafeMemory, last: &Cluster) -> Cluster {
    if let Some(caller) = caller(view) {
        return led_by(caller, last);
    }
    let mut cluster = last.clone();
    for member in cluster.members.iter_mut().filter(|m| m.data.tags.replicatefrom().is_some()) {
        if let Some(position) = failsafe.positions.get(member.name.as_str()) {
            member.data.xlog_location = Some(*position);
        }
    }
    cluster
}

/// A member whose key shows a standby or a stopped server cannot have become a primary since, as that needs the lock.
#[must_use]
pub fn may_be_primary(cluster: &Cluster, name: &str) -> bool {
    cluster.member(name).is_none_or(|m| {
        let stopped = m.data.state == Some(PgState::Stopped);
        let standby = matches!(m.data.role, Some(Role::Replica | Role::StandbyLeader | Role::Demoted));
        !stopped && !standby
    })
}

/// A primary renews its lease with the consent of the members in the `failsafe` key, and never learns of a promotion of
/// any other. Returns a member that may be such a primary, if that forbids the promotion of `candidate`. Patroni leaves
/// this to the operator, so it applies only with `strict_failover`.
#[must_use]
pub fn unaware_primary<'c>(
    cluster: &'c Cluster,
    global: &DynamicConfig,
    candidate: &str,
    responses: &[PeerStatus],
) -> Option<&'c str> {
    let map = cluster.failsafe.as_ref()?;
    if !global.has_strict_failover() || map.contains_key(candidate) {
        return None;
    }
    let is_no_primary = |peer: &PeerStatus| peer.answered && !matches!(peer.role, Some(Role::Primary | Role::Promoted));
    let has_denied = |name: &str| responses.iter().any(|peer| peer.name == name && is_no_primary(peer));
    map.keys().map(String::as_str).find(|name| may_be_primary(cluster, name) && !has_denied(name))
}

/// The reason and the remedy for [`unaware_primary`].
#[must_use]
pub fn unaware_primary_advice(primary: &str, candidate: &str) -> String {
    format!(
        "{primary} may still run as a primary in failsafe mode, which needs no consent from {candidate}. Power off that \
         host or stop its PostgreSQL, then run `patronictl failover --candidate {candidate} --primary-is-off`"
    )
}

/// The reason and the remedy for [`Cluster::unfenced_primary`].
#[must_use]
pub fn unfenced_primary_advice(primary: &str) -> String {
    format!("{}. {}", unfenced_primary_reason(primary), unfenced_primary_remedy(primary))
}

#[must_use]
pub fn unfenced_primary_reason(primary: &str) -> String {
    format!("{primary} was a primary in maintenance mode, which fences no server, so it may still accept writes")
}

#[must_use]
pub fn unfenced_primary_remedy(primary: &str) -> String {
    format!(
        "Start the agent of {primary}, or repair its network. Otherwise power off that host, or stop its agent and then \
         its PostgreSQL, and run `patronictl resume --primary-is-off` or `patronictl failover --primary-is-off`"
    )
}

fn led_by(caller: &FailsafeCaller, cluster: &Cluster) -> Cluster {
    let mut cluster = cluster.clone();
    let call = &caller.call;
    let name = call.name.as_str();
    cluster.leader = Some(Leader { name: name.into(), own_session: false, revision: Revision(0) });
    if call.slots.is_some() {
        cluster.status.slots.clone_from(&call.slots);
    }
    if cluster.member(name).is_none() {
        let data = MemberData { state: Some(PgState::Running), role: Some(Role::Primary), ..MemberData::default() };
        cluster.members.push(Member { name: name.into(), revision: Revision(0), own_session: false, data });
        cluster.members.sort_by(|a, b| a.name.cmp(&b.name));
    }
    for member in cluster.members.iter_mut().filter(|m| m.name == name) {
        member.data.conn_url = Some(call.conn_url.clone());
        member.data.api_url = Some(call.api_url.clone());
    }
    cluster
}
