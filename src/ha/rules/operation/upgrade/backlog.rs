//! Keeps the primary running while a standby that the upgrade needs would not replay its WAL in time.

use super::downtime::{estimate, relink_timeout};
use super::{Record, is_synchronous};
use crate::cluster::PeerStatus;
use crate::cluster::operation::Upgrade;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::ReplayTrial;
use crate::ha::rules::elect::poll;
use crate::ha::rules::operation::POLL;

const WAITING: &str = "the primary keeps running while this standby replays";

/// Whether the standbys have reached a position of the primary within the time that they get after its stop. They get
/// another trial for as long as their backlog shrinks. Otherwise the upgrade ends here.
pub(super) fn is_replayed(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    let Some(primary) = cycle.view.status.as_ref().filter(|status| !status.in_recovery) else { return Ok(true) };
    let Some(standby) = slowest_needed(cycle, record)? else { return Ok(true) };
    let now = cycle.view.now;
    let backlog = primary.write_lsn.ahead_of(standby.replayed);
    let next = ReplayTrial { target: primary.write_lsn, backlog, since: now };
    let trial = cycle.memory.operation.continue_trial(next, record.elapsed);
    if standby.replayed >= trial.target {
        return Ok(true);
    }
    cycle.wake_within(POLL);
    if now.since(trial.since) < relink_timeout(record) + estimate(record) {
        return Ok(false);
    }
    let name = &standby.name;
    let megabytes = backlog.div_ceil(1 << 20);
    if backlog >= trial.backlog {
        let error = format!(
            "{name} has {megabytes} MB of WAL to replay and is not catching up, so the primary was not stopped; reduce the \
             writes, or end what delays its replay, and try again"
        );
        return record.revert(cycle, error).map(|()| false);
    }
    cycle.memory.operation.repeat_trial(next);
    let change = |upgrade: &mut Upgrade| {
        let Some(member) = upgrade.members.get_mut(name) else { return };
        member.warnings.retain(|text| !text.starts_with(WAITING));
        member.warnings.push(format!("{WAITING} {megabytes} MB of WAL"));
    };
    record.write(cycle, change).map(|_| false)
}

/// The upgrade needs the kept standby and, for synchronous commits, any other one. The later steps deal with a member
/// that does not respond.
fn slowest_needed(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<Option<PeerStatus>, EarlyExit> {
    let may_be_needed = |name: &&String| record.is_kept(name) || is_synchronous(cycle);
    let names = record.upgrade.members.keys().filter(|name| *name != cycle.me()).filter(may_be_needed);
    let members: Vec<_> = names.filter_map(|name| cycle.cluster.member(name).cloned()).collect();
    let (kept, others): (Vec<_>, Vec<_>) =
        poll::ask(cycle, &members)?.into_iter().partition(|peer| record.is_kept(&peer.name));
    let furthest = others.into_iter().max_by_key(|peer| (!peer.reachable, peer.replayed));
    Ok(kept.into_iter().chain(furthest).filter(|peer| peer.reachable).min_by_key(|peer| peer.replayed))
}
