//! Checks before a switchover that a candidate receives WAL. Once the primary stops, it waits for a stalled standby
//! until `wal_sender_timeout`, and serves no clients meanwhile.

use crate::cluster::{NodeStatus, PeerStatus, ReplicationConnection};
use crate::ha::Command;
use crate::ha::cycle::Cycle;
use crate::ha::memory::LinkCheck;
use crate::ha::sync::appearance::Changed;
use crate::types::Lsn;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Links {
    /// A candidate has received WAL, or there is no evidence of a stall.
    Usable,
    Pending,
    Stalled,
}

pub fn check(cycle: &mut Cycle<'_>, candidates: &[&PeerStatus]) -> Links {
    let Some(status) = cycle.view.status.as_ref().filter(|status| !status.in_recovery) else { return Links::Usable };
    let Some(received) = received(cycle, status, candidates) else { return Links::Usable };
    let now = cycle.view.now;
    let check =
        cycle.memory.link_check.get_or_insert(LinkCheck { since: now, received: BTreeMap::new(), request: None });
    let mut is_new = false;
    let mut has_advanced = false;
    for (name, position) in &received {
        match check.received.get(name) {
            Some(before) => has_advanced |= position > before,
            None => {
                check.received.insert(name.clone(), *position);
                is_new = true;
            }
        }
    }
    if has_advanced {
        return Links::Usable;
    }
    if is_new {
        check.since = now;
        cycle.defer(Command::ProduceWal);
        return Links::Pending;
    }
    if now.since(check.since) < TIMEOUT {
        return Links::Pending;
    }
    // Only flushed WAL is sent, and a long `wal_writer_delay` can hold the record back.
    let was_sent = received.values().all(|position| *position < status.write_lsn);
    if !was_sent {
        return Links::Usable;
    }
    let names = received.into_keys().collect::<Vec<_>>().join(", ");
    cycle.warn(format!(
        "Cancelling the switchover: no WAL has reached {names} for {} s. Check the replication connection",
        TIMEOUT.as_secs()
    ));
    Links::Stalled
}

/// How much WAL each candidate has. `None` if one has no WAL sender here, so that its WAL takes another way.
fn received(cycle: &Cycle<'_>, status: &NodeStatus, candidates: &[&PeerStatus]) -> Option<BTreeMap<String, Lsn>> {
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let position = |peer: &&PeerStatus| {
        let is_its = |row: &&ReplicationConnection| renamed.member(&row.application_name) == peer.name;
        let confirmed = status.replication.iter().filter(is_its).map(|row| row.write_lsn.unwrap_or_default()).max()?;
        // The sender learns nothing if `wal_receiver_status_interval` is 0, and the member omits an incomplete record.
        Some((peer.name.clone(), confirmed.max(peer.position)))
    };
    let received = candidates.iter().map(position).collect::<Option<BTreeMap<_, _>>>()?;
    (!received.is_empty()).then_some(received)
}
