//! Checks for settings that conflict with each other or with the cluster's topology.

use super::{Check, ClusterReport, Findings, MemberReport};
use crate::config::masked;
use crate::config::settings::SynchronousMode;
use crate::ha::sync::placeholder;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let before = out.0.len();
    for complaint in &report.complaints {
        out.warning(Check::Settings, None, complaint.clone(), "Correct it with `patronictl edit-config`.");
    }
    for key in report.cluster.config.iter().flat_map(|config| masked::places(&config.data)) {
        let text = format!("{key} holds the mask of GET /config instead of a secret, which Python Patroni would apply");
        let advice = "Set the real value with `patronictl edit-config`; patroni.dynamic.json in the data directory of a \
                      member with this agent still has it. Give the tool that writes the configuration a login for GET.";
        out.about(&key, |out| out.critical(Check::Settings, None, text, advice));
    }
    if report.global.maximum_lag_on_failover == 0 {
        let text = "maximum_lag_on_failover is 0: a standby with any lag cannot take over";
        out.warning(Check::Settings, None, text, "Allow some lag, or use synchronous_mode.");
    }
    synchronous(report, out);
    for member_report in &report.members {
        server(report, member_report, out);
    }
    if out.0.len() == before {
        out.ok(Check::Settings, None, "no conflicts found");
    }
}

fn synchronous(report: &ClusterReport<'_>, out: &mut Findings) {
    let global = &report.global;
    if global.synchronous_mode == SynchronousMode::Off {
        if global.synchronous_mode_strict {
            let text = "synchronous_mode_strict is on, but has no effect because synchronous_mode is off";
            out.warning(Check::Settings, None, text, "Turn synchronous_mode on, or synchronous_mode_strict off.");
        }
        return;
    }
    if global.standby_cluster.is_some() {
        let text = "synchronous_mode has no effect in a standby cluster";
        return out.warning(Check::Settings, None, text, "Turn it off until the cluster is promoted.");
    }
    let leader = report.cluster.leader_name();
    let able = |p: &&MemberReport<'_>| Some(&p.member.name) != leader && !p.member.data.tags.nosync();
    let able = u32::try_from(report.members.iter().filter(able).count()).unwrap_or(u32::MAX);
    let wanted = global.synchronous_node_count;
    if able < wanted {
        let text = format!("synchronous_node_count is {wanted}, but only {able} members can be synchronous");
        let advice =
            if able == 0 { "Start or add a standby." } else { "Add members, or lower synchronous_node_count." };
        out.warning(Check::Settings, None, text, advice);
    } else if global.synchronous_mode_strict && !global.strict_is_unset && able == wanted {
        let text = format!(
            "synchronous_mode_strict with {able} standby(s) for synchronous_node_count {wanted}: there is no spare \
             standby, and writes block when none is available"
        );
        out.warning(Check::Settings, None, text, "Add a member, or turn synchronous_mode_strict off.");
    }
    let leader = report.members.iter().find(|p| Some(&p.member.name) == leader);
    let is_chosen = leader.and_then(|it| it.checkup.as_ref()).is_some_and(|it| it.server.has_placeholder_setting);
    let version = leader.and_then(|it| it.status.as_ref().ok()?.server_version?);
    let receivers = leader.into_iter().flat_map(MemberReport::replication_clients);
    if let Some(doubt) = placeholder::doubt(report.cluster, global, version, receivers).filter(|_| !is_chosen) {
        out.warning(Check::Settings, None, doubt, placeholder::ADVICE);
    }
    if let Some("off" | "local") = leader.and_then(|p| p.setting("synchronous_commit")) {
        let text = "synchronous_mode is on, but synchronous_commit lets commits return without a standby";
        out.critical(Check::Settings, None, text, "Set synchronous_commit to on.");
    }
}

/// Checks the parameters of one server.
fn server(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let name = Some(member_report.name());
    for complaint in member_report.checkup.iter().flat_map(|checkup| &checkup.server.dropped_parameters) {
        let advice = "Correct it with `patronictl edit-config`, or in the member's file.";
        out.warning(Check::Parameters, name, complaint.clone(), advice);
    }
    let debian = member_report.checkup.as_ref().and_then(|checkup| checkup.server.debian_warning.as_deref());
    if let Some((text, remedy)) = debian.and_then(|warning| warning.split_once("; before")) {
        out.critical(Check::Packages, name, text, &format!("Before{remedy}."));
    }
    let is = |setting: &str, value: &str| member_report.setting(setting) == Some(value);
    if report.global.use_pg_rewind && is("wal_log_hints", "off") && is("data_checksums", "off") {
        let text =
            "use_pg_rewind is on, but neither data checksums nor wal_log_hints are enabled, so pg_rewind cannot run";
        let advice = "Restart it with wal_log_hints, which is on unless the configuration turns it off, or enable \
                      checksums with pg_checksums. Otherwise it needs a new copy after it has failed as the primary.";
        out.warning(Check::Settings, name, text, advice);
    }
    let leader = report.members.iter().find(|it| report.cluster.leader_name() == Some(&it.member.name));
    if let Some((own, theirs)) =
        member_report.setting("data_checksums").zip(leader.and_then(|it| it.setting("data_checksums")))
        && own != theirs
    {
        let text =
            format!("data checksums are {own}, but {theirs} on the leader, which prevents an upgrade or a rewind");
        let advice = "Run pg_checksums on each member without them while it is a stopped standby, or reinitialize it.";
        out.warning(Check::Settings, name, text, advice);
    }
    for parameter in ["fsync", "full_page_writes"] {
        if is(parameter, "off") {
            let text = format!("{parameter} is off: an operating system crash or power loss can corrupt the data");
            out.about(parameter, |out| out.critical(Check::Settings, name, text, "Turn it on."));
        }
    }
    let others = report.members.len().saturating_sub(1);
    for (parameter, used) in [("max_wal_senders", true), ("max_replication_slots", report.global.use_slots)] {
        let limit = member_report.setting(parameter).and_then(|text| text.parse::<usize>().ok());
        if let Some(limit) = limit.filter(|limit| used && *limit < others) {
            let text = format!("{parameter} is {limit}, too few for {others} standbys if this member is the leader");
            out.warning(Check::Settings, name, text, "Raise it in the configuration and restart.");
        }
    }
}
