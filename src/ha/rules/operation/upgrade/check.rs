//! The checks before an upgrade. The cluster works normally meanwhile.

use super::{MAX_MESSAGES, Record, backlog, note};
use crate::cluster::operation::{
    Direction, MemberProgress, Participant, TaskReport, UpgradeStep, UpgradeWork, abridged,
};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::sync::appearance::Changed;
use std::time::Duration;

/// The trial takes about three times as long as `pg_upgrade`, which needs 2 ms for each table.
const TIMEOUT: Duration = Duration::from_hours(6);
const OBSTACLES: &str = "the checks found obstacles, and nothing was changed";

pub(super) fn rule(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let upgrade = record.upgrade;
    if cycle.facts.leader.as_ref() != Some(&upgrade.leader) {
        return record.revert(cycle, format!("{} lost the leader lock during the checks; try again", upgrade.leader));
    }
    let pending =
        || upgrade.members.iter().filter(|(_, it)| it.progress == MemberProgress::Pending).map(|(name, _)| name);
    if let Some(name) = pending().find(|name| cycle.cluster.member(name).is_none() || record.elapsed >= TIMEOUT) {
        return record.revert(cycle, format!("{name} has not completed its checks; see the log of its agent"));
    }
    if record.own == MemberProgress::Pending {
        return check(cycle, record);
    }
    if !record.is_leader(cycle) || pending().next().is_some() {
        return Ok(());
    }
    if compare_checksums(cycle, record)? {
        return Ok(());
    }
    if upgrade.members.values().any(|it| !it.obstacles.is_empty()) {
        return record.revert(cycle, OBSTACLES.to_owned());
    }
    if !backlog::is_replayed(cycle, record)? || !are_slots_read(cycle, record)? {
        return Ok(());
    }
    let (step, direction) = match upgrade.check_only {
        true => (UpgradeStep::Revert, Direction::Reverted),
        false => (UpgradeStep::Stop, Direction::Forward),
    };
    let written = record.write(cycle, |next| {
        (next.step, next.direction) = (step, direction);
        note(next, &upgrade.leader, record.own, &[]);
    });
    written.map(drop)
}

/// Adds an obstacle for each standby that would get a control file that does not fit its data files. Returns whether
/// there is one. The kept standby is copied later.
fn compare_checksums(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    let (leader, members) = (&record.upgrade.leader, &record.upgrade.members);
    let Some(on_leader) = members.get(leader).and_then(|it| it.has_checksums) else { return Ok(false) };
    let differs = |name: &str, it: &Participant| it.has_checksums == Some(!on_leader) && !record.is_kept(name);
    if !members.iter().any(|(name, it)| differs(name, it)) {
        return Ok(false);
    }
    let [own, theirs] = if on_leader { ["off", "on"] } else { ["on", "off"] };
    let written = record.write_with(cycle, Some(OBSTACLES.to_owned()), |next| {
        (next.step, next.direction) = (UpgradeStep::Revert, Direction::Reverted);
        for (name, member) in next.members.iter_mut().filter(|(name, it)| differs(name, it)) {
            member.obstacles.push(format!(
                "its data checksums are {own}, and those of {leader} are {theirs}; run pg_checksums while it is stopped, \
                 or patronictl reinit for {name}"
            ));
        }
    });
    written.map(|_| true)
}

/// The checks can have taken hours. From PostgreSQL 17 on, `pg_upgrade` refuses a slot that is not read to the end.
fn are_slots_read(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    if record.upgrade.from < 17 || record.upgrade.check_only {
        return Ok(true);
    }
    let Some(result) = record.run_showing(cycle, UpgradeWork::TestSlots)? else { return Ok(false) };
    match result.map_or_else(Some, |report| report.obstacles.into_iter().next()) {
        Some(obstacle) => record.revert(cycle, format!("{}. Nothing was changed", abridged(&obstacle))).map(|()| false),
        None => Ok(true),
    }
}

fn check(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let work = UpgradeWork::Check { is_leader: record.is_leader(cycle), prepares: !record.upgrade.check_only };
    let Some(result) = record.run_showing(cycle, work)? else { return Ok(()) };
    let mut report = result.unwrap_or_else(|error| TaskReport { obstacles: vec![error], ..TaskReport::default() });
    report.warnings.extend(foreign_clients(cycle));
    if record.is_leader(cycle) {
        report.warnings.extend(second_attempt(record));
    }
    if let Some(more) = report.obstacles.len().checked_sub(MAX_MESSAGES).filter(|more| *more > 0) {
        report.obstacles.truncate(MAX_MESSAGES);
        report.obstacles.push(format!("{more} more obstacles are shown when these are removed"));
    }
    let me = cycle.me();
    let written = record.write(cycle, |next| {
        note(next, me, MemberProgress::Checked, &report.warnings);
        next.estimate = report.estimate.or(next.estimate);
        next.parcel_estimate = report.parcel_estimate.or(next.parcel_estimate);
        if let Some(own) = next.members.get_mut(me) {
            own.obstacles = report.obstacles.iter().map(|text| abridged(text)).collect();
            (own.token_digest, own.has_checksums) = (report.token_digest, report.has_checksums);
        }
    });
    written.map(drop)
}

/// The new version begins at timeline 1 again, so its WAL files get the names of those of the first attempt.
fn second_attempt(record: Record<'_>) -> Option<String> {
    let to = record.upgrade.to;
    record.operation.earlier_upgrades.iter().any(|it| it.was_rolled_back && it.to == to).then(|| {
        format!(
            "an upgrade to {to} was rolled back. If the WAL archive has a path for each version, empty that of {to} \
             first: otherwise archiving fails, and standbys restore the first attempt's WAL"
        )
    })
}

/// Replication clients that are not members.
fn foreign_clients(cycle: &Cycle<'_>) -> Option<String> {
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let names =
        cycle.view.status.iter().flat_map(|status| &status.replication).map(|row| row.application_name.as_str());
    let foreign: Vec<&str> = names.filter(|name| cycle.cluster.member(renamed.member(name)).is_none()).collect();
    (!foreign.is_empty()).then(|| {
        format!(
            "these replication clients are not members: {}. Standby clusters and other physical standbys must be \
             created again afterwards",
            foreign.join(", ")
        )
    })
}
