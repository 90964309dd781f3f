//! Checks clocks, DCS latency, disks, certificates and watchdogs.

use super::{Check, ClusterReport, Findings, MemberReport, Severity};
use crate::diagnosis::units::{bytes, span};
use crate::reports::{CertificateFile, Checkup, Disk};
use std::time::Duration;

/// Seconds by which clocks may differ.
const CLOCK_WARNING: f64 = 2.0;
const CLOCK_CRITICAL: f64 = 30.0;
/// Days before a certificate expires.
const CERTIFICATE_WARNING: i64 = 30;
const CERTIFICATE_CRITICAL: i64 = 7;
/// The percentage of a disk that must be free.
const DISK_WARNING: u64 = 10;
const DISK_CRITICAL: u64 = 5;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    clocks(report, out);
    store(report, None, Some(report.store.as_secs_f64()), out);
    for file in &report.own_certificates {
        out.about(&file.setting, |out| certificate(report, None, file, out));
    }
    for member_report in &report.members {
        let name = Some(member_report.name());
        if let Some(shown) = member_report.shown.as_ref().filter(|_| member_report.status.is_ok()) {
            out.about(&shown.setting, |out| certificate(report, name, shown, out));
        }
        match &member_report.checkup {
            Some(checkup) => machine(report, member_report, checkup, out),
            None if member_report.status.is_ok() => {
                let text = match member_report.runs_python() {
                    true => {
                        "the agent (Python Patroni or an older version) does not report disks, slots and certificates"
                    }
                    false => "the agent has not reported its disks, slots and certificates in time",
                };
                out.ok(Check::Machine, name, format!("not checked: {text}"));
            }
            None => {}
        }
    }
}

fn machine(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, checkup: &Checkup, out: &mut Findings) {
    let name = Some(member_report.name());
    store(report, name, checkup.store_seconds, out);
    if let Some(key) = &checkup.server.disabled_store_check {
        let advice = "Give etcd a certificate that names its address, set cacert to its CA, and remove that key.";
        out.warning(Check::Certificate, name, format!("{key} is off, so another host can pose as etcd"), advice);
    }
    let is_kept = report.cluster.kept_version(member_report.name()).is_some();
    for missing in checkup.server.missing.iter().filter(|_| !is_kept) {
        let advice = "Check the log of its agent, and retry.";
        out.add(Severity::Unknown, Check::Machine, name, format!("not checked: {missing}"), advice);
    }
    for each in &checkup.server.disks {
        out.about(&each.path, |out| disk(name, each, checkup, out));
    }
    for file in &checkup.server.certificates {
        out.about(&file.setting, |out| certificate(report, name, file, out));
    }
    if checkup.watchdog_failed {
        let text = "a watchdog is required and cannot be used: this member cannot become the leader";
        let advice = "Load the kernel's watchdog module and give the agent's user access to the device.";
        out.critical(Check::Watchdog, name, text, advice);
    } else if checkup.watchdog_unstoppable {
        let text = "the watchdog cannot be disabled (nowayout): once this member has been the leader, the machine is \
                    reset if the agent exits and is not restarted in time";
        out.ok(Check::Watchdog, name, text);
    } else if checkup.watchdog_required {
        out.ok(Check::Watchdog, name, "required and usable");
    }
}

/// Compares the members' clocks with each other, because the local clock may be wrong. Each offset is an interval.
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
    let advice = "Synchronize all clocks with NTP. Schedules, certificates and logs depend on it.";
    match seconds {
        s if s >= CLOCK_CRITICAL => out.critical(Check::Clocks, None, text, advice),
        s if s >= CLOCK_WARNING => out.warning(Check::Clocks, None, text, advice),
        _ => out.ok(Check::Clocks, None, format!("all clocks agree within {CLOCK_WARNING:.0} s")),
    }
}

fn store(report: &ClusterReport<'_>, member: Option<&str>, seconds: Option<f64>, out: &mut Findings) {
    let advice = "Check the disks and network of the DCS. A leader that cannot renew its lock in time is demoted.";
    let time_limit = report.global.retry_timeout.as_secs_f64();
    let Some(seconds) = seconds else {
        return out.critical(Check::Store, member, "the DCS does not respond", advice);
    };
    let text = format!("a DCS read takes {seconds:.3} s");
    match seconds {
        s if s > time_limit / 2.0 => out.critical(Check::Store, member, text, advice),
        s if s > time_limit / 10.0 => out.warning(Check::Store, member, text, advice),
        _ => out.ok(Check::Store, member, text),
    }
}

fn disk(member: Option<&str>, disk: &Disk, checkup: &Checkup, out: &mut Findings) {
    let share = disk.free.saturating_mul(100).checked_div(disk.total).unwrap_or(0);
    let text = format!("{} ({}): {} free of {}, {share} %", disk.path, disk.holds, bytes(disk.free), bytes(disk.total));
    let advice = "Free up space or enlarge the volume. PostgreSQL stops when its WAL disk is full.";
    // WAL may grow to max_wal_size between two checkpoints, without any slot.
    let wal = &checkup.server;
    let growth = wal.max_wal_size.unwrap_or(0).saturating_sub(wal.wal_bytes.unwrap_or(0));
    let tight = disk.holds.contains("WAL") && disk.free < growth;
    if share < DISK_CRITICAL {
        out.critical(Check::Disk, member, text, advice);
    } else if share < DISK_WARNING {
        out.warning(Check::Disk, member, text, advice);
    } else if tight {
        let text = format!("{text}; WAL may grow by {} (max_wal_size)", bytes(growth));
        out.warning(Check::Disk, member, text, advice);
    } else {
        out.ok(Check::Disk, member, text);
    }
}

fn certificate(report: &ClusterReport<'_>, member: Option<&str>, file: &CertificateFile, out: &mut Findings) {
    let CertificateFile { setting, path, expires, error } = file;
    let advice = "Renew the certificate, and reload the configuration.";
    let Some(expires) = expires else {
        let text = format!("{setting}: {}", error.as_deref().unwrap_or("the expiry date is unknown"));
        return out.critical(Check::Certificate, member, text, "Install a valid, readable certificate at that path.");
    };
    let left = expires.duration_since(report.now);
    let days = left.as_hours() / 24;
    if left.is_negative() {
        return out.critical(Check::Certificate, member, format!("{setting} ({path}) has expired"), advice);
    }
    let text = format!("{setting} ({path}) expires in {}", span(Duration::try_from(left).unwrap_or_default()));
    match days {
        days if days < CERTIFICATE_CRITICAL => out.critical(Check::Certificate, member, text, advice),
        days if days < CERTIFICATE_WARNING => out.warning(Check::Certificate, member, text, advice),
        _ => out.ok(Check::Certificate, member, text),
    }
}
