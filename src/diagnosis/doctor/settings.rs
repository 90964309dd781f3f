//! Settings that contradict each other, or what the cluster is.

use super::{ClusterReport, Findings, Grade, MemberReport};
use crate::config::settings::SynchronousMode;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let before = out.0.len();
    for complaint in &report.complaints {
        out.add(Grade::Warning, "settings", None, complaint.clone(), "Correct it with `patronictl edit-config`.");
    }
    if report.global.maximum_lag_on_failover == 0 {
        let text = "maximum_lag_on_failover is 0: a standby that lacks one byte does not take over";
        out.add(Grade::Warning, "settings", None, text, "Allow some lag, or use synchronous_mode.");
    }
    synchronous(report, out);
    for member_report in &report.members {
        server(report, member_report, out);
    }
    if out.0.len() == before {
        out.ok("settings", None, "nothing in them contradicts anything else");
    }
}

fn synchronous(report: &ClusterReport<'_>, out: &mut Findings) {
    let global = &report.global;
    if global.synchronous_mode == SynchronousMode::Off {
        if global.synchronous_mode_strict {
            let text = "synchronous_mode_strict is on, but synchronous_mode is off: it does nothing";
            out.add(Grade::Warning, "settings", None, text, "Turn synchronous_mode on, or strict off.");
        }
        return;
    }
    if global.standby_cluster.is_some() {
        let text = "synchronous_mode does nothing in a standby cluster";
        return out.add(Grade::Warning, "settings", None, text, "Turn it off until the cluster is promoted.");
    }
    let leader = report.cluster.leader_name();
    let able = |p: &&MemberReport<'_>| Some(&p.member.name) != leader && !p.member.data.tags.nosync();
    let able = u32::try_from(report.members.iter().filter(able).count()).unwrap_or(u32::MAX);
    let wanted = global.synchronous_node_count;
    if able < wanted {
        let text = format!("synchronous_node_count is {wanted}, but only {able} members can be synchronous");
        out.add(Grade::Warning, "settings", None, text, "Add members, or lower synchronous_node_count.");
    } else if global.synchronous_mode_strict && able == wanted {
        let text = format!("synchronous_mode_strict with {able} standby(s) for {wanted}: writes stop when one is lost");
        out.add(Grade::Warning, "settings", None, text, "Add a member, or turn strict off.");
    }
    let leader = report.members.iter().find(|p| Some(&p.member.name) == leader);
    if let Some("off" | "local") = leader.and_then(|p| p.setting("synchronous_commit")) {
        let text = "synchronous_mode is on, but synchronous_commit lets commits return without a standby";
        out.add(Grade::Critical, "settings", None, text, "Set synchronous_commit to on.");
    }
}

/// One server's parameters against the cluster.
fn server(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let name = Some(member_report.name());
    let is = |setting: &str, value: &str| member_report.setting(setting) == Some(value);
    if report.global.use_pg_rewind && is("wal_log_hints", "off") && is("data_checksums", "off") {
        let text = "use_pg_rewind is on, but neither data checksums nor wal_log_hints are: it cannot be rewound";
        let advice = "Set wal_log_hints to on in the configuration and restart, or enable checksums with pg_checksums.";
        out.add(Grade::Warning, "settings", name, text, advice);
    }
    for parameter in ["fsync", "full_page_writes"] {
        if is(parameter, "off") {
            let text = format!("{parameter} is off: a crash of the machine can damage its data");
            out.add(Grade::Critical, "settings", name, text, "Turn it on.");
        }
    }
    let others = report.members.len().saturating_sub(1);
    for (parameter, used) in [("max_wal_senders", true), ("max_replication_slots", report.global.use_slots)] {
        let limit = member_report.setting(parameter).and_then(|text| text.parse::<usize>().ok());
        if let Some(limit) = limit.filter(|limit| used && *limit < others) {
            let text = format!("{parameter} is {limit}, too few for {others} standbys when it leads");
            out.add(Grade::Warning, "settings", name, text, "Raise it in the configuration and restart.");
        }
    }
}
