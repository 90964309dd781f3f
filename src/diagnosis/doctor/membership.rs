//! The `membership` key of a cluster that `patroni init` created.

use super::{ClusterReport, Findings, Grade};
use crate::cluster::membership::{Membership, WAL_LIMIT, wal_limit};

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let Some(membership) = report.cluster.enrolled() else { return };
    retained_wal(report, out);
    voters(report, membership, out);
    if let Some(advice) = membership.witness_advice() {
        out.add(Grade::Warning, "membership", None, "the embedded store has two voters", advice);
    }
    if let Some(rotation) = membership.rotation.as_ref().filter(|_| report.cluster.running_operation().is_none()) {
        let advice = format!("Run `patronictl rotate {}`.", rotation.what.arguments());
        out.add(Grade::Warning, "membership", None, "a rotation is unfinished, so old secrets may still work", &advice);
    }
    for (name, _) in membership.servers().filter(|(name, _)| report.cluster.member(name).is_none()) {
        let advice = format!("Start its agent. If the host is lost, run `patronictl member remove {name}`.");
        out.add(Grade::Warning, "membership", Some(name), "it has joined, but its agent is not running", &advice);
    }
}

/// Any value in the dynamic configuration is the operator's choice, also -1.
fn retained_wal(report: &ClusterReport<'_>, out: &mut Findings) {
    let config = report.cluster.config.as_ref();
    if config.and_then(|it| it.data.get("postgresql")?.get("parameters")?.get(WAL_LIMIT)).is_some() {
        return;
    }
    let unlimited = report.members.iter().filter(|member| member.setting(WAL_LIMIT) == Some("-1"));
    let disks = unlimited.filter_map(|member| member.checkup.as_ref()).flat_map(|checkup| &checkup.server.disks);
    let limits = disks.filter(|disk| disk.holds.contains("WAL")).map(|disk| wal_limit(disk.total, disk.free));
    let Some(limit) = limits.min() else { return };
    let advice = format!(
        "Run `patronictl edit-config -p {WAL_LIMIT}={limit}MB -s postgresql.remove_data_directory_on_missing_wal=true`. \
         The limit applies to your own slots too; -1 accepts the risk."
    );
    out.add(Grade::Warning, "membership", None, "the WAL for an absent standby can fill the disks", &advice);
}

/// Replaces the advice for voters that are down: `raft remove` would leave a member's certificate valid.
fn voters(report: &ClusterReport<'_>, membership: &Membership, out: &mut Findings) {
    let remedy = |(address, _): &(String, String)| match membership
        .members
        .iter()
        .find(|(_, member)| member.raft_address().as_ref() == Some(address))
    {
        Some((name, _)) => format!("Start {name}. If the host is lost, run `patronictl member remove {name}`."),
        None => format!("No member has the address {address}: run `patronictl raft remove {address}`."),
    };
    let remedies: Vec<String> = report.dcs.quorum.iter().flat_map(|quorum| &quorum.down).map(remedy).collect();
    if let Some(finding) = out.0.iter_mut().find(|finding| finding.check == "store voters") {
        finding.advice = remedies.join(" ");
    }
}
