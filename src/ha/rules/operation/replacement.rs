//! What an upgrade and a restore share: both replace the cluster's data by data with other WAL.

use super::{set_slot, write, write_config};
use crate::cluster::{Confirmed, Operation, Status, Upstream};
use crate::config::settings::SynchronousMode;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::permanent_slots;
use crate::types::{Lsn, Timeline};
use indexmap::IndexMap;

/// Forgets what describes the files of the stopped server.
pub(super) fn forget_files(cycle: &mut Cycle<'_>) {
    let memory = &mut cycle.memory;
    memory.position = None;
    memory.last_timeline.forget();
    memory.race.observe_timelines(None);
    memory.fault.forget_files();
    memory.repair.forget_files();
    memory.rewind.reset();
    memory.start.abandon();
}

/// A `status` without the positions of the replaced WAL.
pub(super) fn cleared_status(cycle: &Cycle<'_>, optime: Option<Lsn>) -> Status {
    Status {
        optime,
        slots: Some(IndexMap::new()),
        retain_slots: Some(Vec::new()),
        confirmed: Some(Confirmed { timeline: Timeline(0), lsn: Lsn(0) }),
        logical: cycle.cluster.status.logical.as_ref().map(|_| Box::default()),
        ..Status::default()
    }
}

/// The position of a subscriber is ahead of the WAL, so it would skip commits without an error. Without its slot it fails
/// instead. Returns whether the configuration still had such slots.
pub(super) fn remove_logical_slots(cycle: &mut Cycle<'_>, event: &str) -> Result<bool, EarlyExit> {
    let slots = cycle.cluster.config.as_ref().map(|config| permanent_slots::logical(&config.data)).unwrap_or_default();
    for (name, definition) in &slots {
        cycle.warn(format!("Removing the permanent slot {name} ({definition}): its client is ahead of the {event}"));
    }
    if !slots.is_empty() {
        write_config(cycle, |config| {
            slots.iter().for_each(|(name, _)| set_slot(config, name, serde_json::Value::Null))
        })?;
    }
    Ok(!slots.is_empty())
}

/// The keys of a lost leader stay for `ttl`, so only a login shows that the data can be replaced. Returns its timeline.
pub(super) fn ask_source(cycle: &mut Cycle<'_>, source: Option<&Upstream>) -> Result<Option<Timeline>, EarlyExit> {
    let Some(source) = source else { return Ok(None) };
    match cycle.ask(call::query_sender(source.clone()))? {
        Ok(sender) => return Ok(Some(sender.timeline)),
        Err(failure) => {
            cycle.warn(format!("Keeping the data directory until {} can be copied: {failure}", source.name))
        }
    }
    Ok(None)
}

/// Renews the lock, or takes it if it is free. Returns whether this member holds it.
pub(super) fn take_lock(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    // A restarted agent may have promised a primary in failsafe mode not to take over.
    let may_have_promised =
        cycle.view.global.failsafe_mode && cycle.memory.failsafe.promised_until > Some(cycle.view.now);
    let lease = if cycle.facts.has_lock {
        cycle.renew()?
    } else if cycle.facts.unlocked && !may_have_promised {
        cycle.acquire()?
    } else {
        None
    };
    Ok(lease.is_some())
}

/// Strict mode applies again as soon as commits wait for a standby.
pub(super) fn end_commits_alone(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let (Some(operation), Some(status)) = (cycle.cluster.operation.clone(), &cycle.view.status) else { return Ok(()) };
    if !operation.commits_alone() || !cycle.facts.has_lock || status.in_recovery {
        return Ok(());
    }
    let has_standby = status.replication.iter().any(|row| row.state == "streaming" && row.sync_state != "async");
    if has_standby || cycle.view.global.synchronous_mode == SynchronousMode::Off {
        write(cycle, Operation { commit_alone: false, ..Operation::clone(&operation) })?;
    }
    Ok(())
}
