//! Clocks, the store, disks, WAL, slots, certificates, watchdogs.

use super::{ClusterReport, Findings, Grade, MemberReport};
use crate::cluster::{CertificateFile, Checkup, Disk, SlotUse};
use crate::dcs::StoreServer;
use crate::diagnosis::units::{bytes, span};
use std::time::Duration;

/// Seconds by which clocks may differ.
const CLOCK_WARNING: f64 = 2.0;
const CLOCK_CRITICAL: f64 = 30.0;
/// Days before the end of a certificate.
const CERTIFICATE_WARNING: i64 = 30;
const CERTIFICATE_CRITICAL: i64 = 7;
/// Per cent of a disk that must be free.
const DISK_WARNING: u64 = 10;
const DISK_CRITICAL: u64 = 5;
/// Bytes of WAL that a slot nobody reads may hold.
const SLOT_WARNING: u64 = 1 << 30;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    clocks(report, out);
    store(report, None, Some(report.store.as_secs_f64()), out);
    if let Some(StoreServer { name, fault }) = &report.store_server {
        // Members of this version are not harmed by it, so it is no reason to wake anybody.
        out.ok("store version", None, fault.map_or_else(|| name.clone(), |fault| format!("{name}: {fault}")));
    }
    for file in &report.own_certificates {
        certificate(report, None, file, out);
    }
    for member_report in &report.members {
        let name = Some(member_report.name());
        if let Some(shown) = member_report.shown.as_ref().filter(|_| member_report.status.is_ok()) {
            certificate(report, name, shown, out);
        }
        match &member_report.checkup {
            Some(checkup) => machine(report, member_report, checkup, out),
            None if member_report.status.is_ok() => {
                let text =
                    "its agent does not tell of disks, slots and certificates (an older one, or Patroni in Python)";
                out.ok("machine", name, format!("not looked at: {text}"));
            }
            None => {}
        }
    }
}

fn machine(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, checkup: &Checkup, out: &mut Findings) {
    let name = Some(member_report.name());
    store(report, name, checkup.store_seconds, out);
    for missing in &checkup.server.missing {
        let advice = "See the log of its agent, and ask again.";
        out.add(Grade::Unknown, "machine", name, format!("not looked at: {missing}"), advice);
    }
    for each in &checkup.server.disks {
        disk(name, each, checkup, out);
    }
    let free = checkup.server.disks.last().map(|disk| disk.free);
    for each in &checkup.server.slots {
        slot(name, each, free, out);
    }
    if let Some(segment) = &checkup.server.archiver_fails_at {
        let advice = "Test archive_command by hand; WAL piles up until it works.";
        out.add(Grade::Warning, "archiving", name, format!("{segment} cannot be archived"), advice);
    }
    for file in &checkup.server.certificates {
        certificate(report, name, file, out);
    }
    if checkup.watchdog_failed {
        let text = "a watchdog is required and cannot be used: this member does not lead";
        let advice = "Load the kernel's watchdog module and let the server's user open the device.";
        out.add(Grade::Critical, "watchdog", name, text, advice);
    } else if checkup.watchdog_unstoppable {
        let text = "it cannot be disabled (nowayout): once this member has led, the machine is reset when its agent ends and is \
                    not started again soon";
        out.ok("watchdog", name, text);
    } else if checkup.watchdog_required {
        out.ok("watchdog", name, "required, and it can be used");
    }
}

/// The clocks of members are compared with each other: ours may be the wrong one. Each is known within an interval.
fn clocks(report: &ClusterReport<'_>, out: &mut Findings) {
    let known: Vec<(&str, (f64, f64))> = report.members.iter().filter_map(|p| Some((p.name(), p.clock?))).collect();
    let apart = |a: (f64, f64), b: (f64, f64)| (a.0 - b.1).max(b.0 - a.1).max(0.0);
    let mut widest: Option<(f64, &str, &str)> = None;
    for (at, (name, clock)) in known.iter().enumerate() {
        for (other, others_clock) in known.iter().skip(at + 1) {
            let difference = apart(*clock, *others_clock);
            if widest.is_none_or(|(most, ..)| difference > most) {
                widest = Some((difference, name, other));
            }
        }
    }
    let Some((seconds, a, b)) = widest else { return };
    let text = format!("{a} and {b} differ by {seconds:.1} s");
    let advice = "Keep all machines on the same time (NTP): schedules, certificates and logs depend on it.";
    match seconds {
        s if s >= CLOCK_CRITICAL => out.add(Grade::Critical, "clocks", None, text, advice),
        s if s >= CLOCK_WARNING => out.add(Grade::Warning, "clocks", None, text, advice),
        _ => out.ok("clocks", None, format!("they agree within {CLOCK_WARNING:.0} s")),
    }
}

fn store(report: &ClusterReport<'_>, member: Option<&str>, seconds: Option<f64>, out: &mut Findings) {
    let advice = "Look at the store's disks and network: a leader that cannot renew its key in time steps down.";
    let budget = report.global.retry_timeout.as_secs_f64();
    let Some(seconds) = seconds else {
        return out.add(Grade::Critical, "store", member, "it does not answer", advice);
    };
    let text = format!("a read takes {seconds:.3} s");
    match seconds {
        s if s > budget / 2.0 => out.add(Grade::Critical, "store", member, text, advice),
        s if s > budget / 10.0 => out.add(Grade::Warning, "store", member, text, advice),
        _ => out.ok("store", member, text),
    }
}

fn disk(member: Option<&str>, disk: &Disk, checkup: &Checkup, out: &mut Findings) {
    let share = disk.free.saturating_mul(100).checked_div(disk.total).unwrap_or(0);
    let text = format!("{} ({}): {} free of {}, {share} %", disk.path, disk.holds, bytes(disk.free), bytes(disk.total));
    let advice = "Make room or enlarge it: PostgreSQL stops when the disk of its WAL is full.";
    // WAL may grow to max_wal_size between two checkpoints, without any slot.
    let wal = &checkup.server;
    let growth = wal.max_wal_size.unwrap_or(0).saturating_sub(wal.wal_bytes.unwrap_or(0));
    let tight = disk.holds.contains("WAL") && disk.free < growth;
    if share < DISK_CRITICAL {
        out.add(Grade::Critical, "disk", member, text, advice);
    } else if share < DISK_WARNING {
        out.add(Grade::Warning, "disk", member, text, advice);
    } else if tight {
        let text = format!("{text}; WAL may grow by {} (max_wal_size)", bytes(growth));
        out.add(Grade::Warning, "disk", member, text, advice);
    } else {
        out.ok("disk", member, text);
    }
}

/// `free`: bytes left where WAL lies.
fn slot(member: Option<&str>, slot: &SlotUse, free: Option<u64>, out: &mut Findings) {
    let SlotUse { name, kind, active, held, wal_status, doubt } = slot;
    let advice = "Bring its reader back, or drop the slot when nobody needs it any more.";
    let held = held.unwrap_or(0);
    let text = format!("{kind} slot {name} holds {}", bytes(held));
    let nobody = if *active { "" } else { ", and nobody reads it" };
    match wal_status.as_deref() {
        Some("lost") => {
            let text = format!("{kind} slot {name} has lost WAL that its reader needs");
            out.add(
                Grade::Critical,
                "slot",
                member,
                text,
                "Copy its reader anew (`patronictl reinit`), or drop the slot.",
            );
        }
        Some("unreserved") => {
            let text = format!("{text}, more than max_slot_wal_keep_size: it may be lost soon");
            out.add(Grade::Critical, "slot", member, text, advice);
        }
        _ if free.is_some_and(|free| held > free) => {
            let text = format!("{text}, more than what is left on the disk{nobody}");
            out.add(Grade::Critical, "slot", member, text, advice);
        }
        _ if let Some(reason) = doubt => {
            let text = format!("{kind} slot {name} may be unsafe to use after a failover to this member: {reason}");
            let advice = "Wait, or bring its reader back: until then it must not lose what it has not read.";
            out.add(Grade::Warning, "slot", member, text, advice);
        }
        _ if held > SLOT_WARNING => out.add(Grade::Warning, "slot", member, format!("{text}{nobody}"), advice),
        _ => out.ok("slot", member, text),
    }
}

fn certificate(report: &ClusterReport<'_>, member: Option<&str>, file: &CertificateFile, out: &mut Findings) {
    let CertificateFile { setting, path, expires, error } = file;
    let advice = "Renew it, and reload the configuration.";
    let Some(expires) = expires else {
        let text = format!("{setting}: {}", error.as_deref().unwrap_or("its end is not known"));
        return out.add(Grade::Critical, "certificate", member, text, "Put a certificate there that can be read.");
    };
    let left = expires.duration_since(report.now);
    let days = left.as_hours() / 24;
    if left.is_negative() {
        return out.add(Grade::Critical, "certificate", member, format!("{setting} ({path}) has run out"), advice);
    }
    let text = format!("{setting} ({path}) ends in {}", span(Duration::try_from(left).unwrap_or_default()));
    match days {
        days if days < CERTIFICATE_CRITICAL => out.add(Grade::Critical, "certificate", member, text, advice),
        days if days < CERTIFICATE_WARNING => out.add(Grade::Warning, "certificate", member, text, advice),
        _ => out.ok("certificate", member, text),
    }
}
