//! The first record of a rolling restart, and the order of its turns. Its steps are in `rules::operation::restart`.

use super::Situation;
use crate::cluster::operation::{RollingRestart, Turn};
use crate::cluster::{Cluster, Member, PendingRestart};
use std::time::Duration;

/// A standby cannot start with a lower value of these than its primary runs with.
const LIMITS: [&str; 5] = [
    "max_connections",
    "max_prepared_transactions",
    "max_locks_per_transaction",
    "max_worker_processes",
    "max_wal_senders",
];

pub(super) fn plan(
    situation: &Situation<'_>,
    leader: &Member,
    pending_only: bool,
    timeout: Option<Duration>,
) -> RollingRestart {
    let Situation { cluster, global, .. } = *situation;
    let timeout = timeout.unwrap_or(global.primary_start_timeout.max(global.regular_ttl())).as_secs();
    let names: Vec<&str> =
        cluster.members.iter().filter(|it| !leaves_out(cluster, it)).map(|it| it.name.as_str()).collect();
    let turns = turns(cluster, &names, leader, &leader.data.pending_restart_reason.clone().unwrap_or_default());
    RollingRestart {
        pending_only,
        timeout,
        turns,
        awaits_plan: true,
        done: 0,
        skipped: None,
        postmaster: None,
        position: None,
    }
}

/// A broken reporting member must not hold up the others. It gets the new settings at its next start.
pub(super) fn leaves_out(cluster: &Cluster, member: &Member) -> bool {
    cluster.is_reporting(member.name.as_str()) && !super::is_in_service(cluster, member)
}

/// The standbys come first, the synchronous ones last among them. A limit that is lowered takes effect on a standby only
/// after the primary has restarted with it, which a switchover cannot achieve.
#[must_use]
pub fn turns(cluster: &Cluster, members: &[&str], leader: &Member, pending: &PendingRestart) -> Vec<Turn> {
    let turn = |member: &Member, in_place| Turn { member: member.name.to_string(), in_place };
    let names = members.iter().filter(|name| leader.name != **name);
    let mut others: Vec<Turn> = names.map(|name| Turn { member: (*name).to_owned(), in_place: false }).collect();
    others.sort_by_key(|turn| cluster.sync.matches(&turn.member, false));
    let pending = pending.iter().filter(|(name, _)| LIMITS.contains(&name.as_str()));
    let number = |text: &str| text.parse::<u64>().ok();
    let lowered: Vec<bool> = pending.map(|(_, value)| number(&value.new_value) < number(&value.old_value)).collect();
    let is_primary_first = lowered.contains(&true) && leader.is_primary();
    if !is_primary_first {
        return [others, vec![turn(leader, false)]].concat();
    }
    let before_primary = if lowered.contains(&false) { others.clone() } else { Vec::new() };
    [before_primary, vec![turn(leader, true)], others].concat()
}
