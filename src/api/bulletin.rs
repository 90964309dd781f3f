//! This member's state as a [`Bulletin`]. Pure.

use super::facts::long_checkpoint;
use super::{Facts, Snapshot};
use crate::client_config::Certificates;
use crate::cluster::{Cluster, MemberTags, Operation, PgState, Role};
use crate::reports::bulletin::{Bulletin, Listed};
use crate::types::Mono;
use std::sync::Arc;
use std::time::Duration;

/// How long a bulletin is valid unless a lease ends earlier.
const VALID: Duration = Duration::from_secs(15);

/// `has_left_recovery`: the server has completed a promotion of which the snapshot may not know yet.
pub fn bulletin(snapshot: &Arc<Snapshot>, has_left_recovery: bool, now: Mono) -> Bulletin {
    let Snapshot { settings, server, .. } = &**snapshot;
    let global = &settings.global;
    let status = snapshot.status.as_ref().filter(|(_, at)| now.since(*at) < global.loop_wait + global.retry_timeout);
    let facts = Facts::new(Arc::clone(snapshot), status.map(|(status, _)| Arc::clone(status)), now);
    let last_read = snapshot.cluster.as_ref().map(|(cluster, _)| &**cluster);
    let current = snapshot.cluster.as_ref().filter(|(_, at)| now.since(*at) < global.ttl).map(|(cluster, _)| cluster);
    let operation = current.and_then(|cluster| cluster.running_operation());

    let is_checkpointing = long_checkpoint(snapshot).is_some_and(|period| period.contains(&now));
    let role = match server.role {
        _ if has_left_recovery || is_checkpointing => Role::Primary,
        Role::StandbyLeader if global.standby_cluster.is_none() => Role::Promoted,
        role => role,
    };
    let is_running = is_checkpointing || server.state == PgState::Running;
    let leads_without_dcs =
        global.pause && facts.cluster.is_none() && matches!(role, Role::Primary | Role::StandbyLeader);
    let lease = snapshot.lease_until.filter(|_| facts.leader).map(|until| until.since(now));
    // A server that is being bootstrapped may look like a replica.
    let bootstraps = last_read.is_some_and(|cluster| cluster.initialize.as_deref() == Some(""));
    let is_replica = role == Role::Replica && is_running && facts.standby().is_some() && !bootstraps;
    let knows_lag = is_replica && (current.is_some() || facts.replication_state() == Some("streaming"));
    Bulletin {
        scope: settings.scope.clone(),
        group: settings.citus.as_ref().map(|citus| citus.group),
        name: settings.name.clone(),
        valid_ms: u64::try_from(lease.unwrap_or(VALID).min(VALID).as_millis()).unwrap_or_default(),
        leads: facts.leader || is_checkpointing || leads_without_dcs,
        role: Some(role),
        is_running,
        serves_reads: is_replica && !facts.noloadbalance() && facts.replication_fault().is_none(),
        lag: knows_lag.then(|| facts.leader_position().ahead_of(facts.replayed())),
        position: facts.status.as_ref().map(|it| it.replay_lsn.filter(|_| it.in_recovery).unwrap_or(it.position())),
        is_unfed: is_replica
            && facts.replication_state() != Some("streaming")
            && !MemberTags(settings.tags.clone()).nostream(),
        refuses_logins: false,
        ttl_ms: u64::try_from(global.ttl.as_millis()).ok(),
        is_paused: global.pause,
        // In failsafe mode, the primary keeps running although its lock has expired.
        is_locked: current.filter(|_| !facts.failsafe_active()).map(|cluster| !cluster.is_unlocked()),
        is_in_failsafe: facts.failsafe_active(),
        leader: current.and_then(|cluster| cluster.leader_name()).map(ToString::to_string),
        former_leader: current.filter(|it| global.pause && it.is_unlocked()).and_then(|it| former_leader(it)),
        holds_clients: operation.is_some_and(Operation::holds_clients),
        members: last_read.map(Listed::all).unwrap_or_default(),
        lists_all: current.is_some_and(|cluster| cluster.enrolled().is_some()),
        remote: operation.and_then(Operation::next_servers).unwrap_or_else(|| snapshot.remote_servers()),
        system_id: last_read.and_then(|cluster| cluster.initialize.clone()),
        certificates: last_read.map(Certificates::of).unwrap_or_default(),
    }
}

fn former_leader(cluster: &Cluster) -> Option<String> {
    cluster.sync.leader.clone().or_else(|| cluster.history.as_ref()?.lines.last()?.new_leader.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::fixture::{self, NOW};

    #[test]
    fn a_claim_ends_with_the_lease() {
        let snapshot = Arc::new(Snapshot { lease_until: Some(NOW + Duration::from_secs(4)), ..fixture::snapshot() });
        let at = |seconds| bulletin(&snapshot, false, NOW + Duration::from_secs(seconds));
        assert_eq!((at(1).leads, at(1).valid_ms, at(1).is_running), (true, 3000, true));
        assert_eq!((at(4).leads, at(4).leader.as_deref()), (false, Some("a")));
        assert_eq!((at(600).is_locked, at(600).leader), (None, None), "an old read says nothing about the lock");
        assert_eq!(at(600).members, at(1).members);
    }

    #[test]
    fn a_standby_serves_reads_while_its_server_responds() {
        let mut snapshot = fixture::standby_snapshot();
        snapshot.status = Some((Arc::new(fixture::standby_status()), NOW));
        let snapshot = Arc::new(snapshot);
        let fresh = bulletin(&snapshot, false, NOW);
        assert!(fresh.serves_reads && fresh.lag.is_some() && !fresh.leads);
        assert!(!bulletin(&snapshot, false, NOW + Duration::from_secs(600)).serves_reads);
        assert_eq!(bulletin(&snapshot, true, NOW).role, Some(Role::Primary));
    }
}
