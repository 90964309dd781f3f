//! The cluster state in failsafe mode, where the primary that sent POST /failsafe counts as the leader.

use super::View;
use super::memory::{FailsafeCaller, FailsafeMemory};
use crate::cluster::{Cluster, Leader, Member, MemberData, PgState, Revision, Role};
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
