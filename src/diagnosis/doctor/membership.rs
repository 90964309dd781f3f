//! The `membership` key of a cluster that `patroni init` created.

use super::{Check, ClusterReport, Findings};
use crate::cluster::membership::{Membership, Rotated};

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let Some(membership) = report.cluster.enrolled() else { return };
    super::defaults::examine(report, membership, out);
    voters(report, membership, out);
    if let Some(advice) = membership.witness_advice(report.dcs.quorum.as_ref().map(|quorum| quorum.voters)) {
        out.warning(Check::Membership, None, "the embedded store has two voters", advice);
    }
    if let Some(rotation) = membership.rotation.as_ref().filter(|_| report.cluster.running_operation().is_none()) {
        let advice = format!("Run `patronictl rotate {}`.", rotation.what.arguments());
        out.warning(Check::Membership, None, "a rotation is unfinished, so old secrets may still work", &advice);
    }
    exposed_secrets(membership, out);
    for (name, _) in membership.servers().filter(|(name, _)| report.cluster.member(name).is_none()) {
        let advice = format!("Start its agent. If the host is lost, run `patronictl member remove {name}`.");
        let text = match report.cluster.is_reporting(name) {
            true => "the agent of this reporting member is not running",
            false => "it has joined, but its agent is not running",
        };
        out.warning(Check::Membership, Some(name), text, &advice);
    }
}

fn exposed_secrets(membership: &Membership, out: &mut Findings) {
    for (hosts, secret, what) in [
        (&membership.exposed_passwords, "passwords", Rotated::Passwords),
        (&membership.exposed_authority, "certificate authority's key", Rotated::Authority),
    ] {
        if !hosts.is_empty() {
            let hosts = Vec::from_iter(hosts.iter().map(String::as_str)).join(", ");
            let text = format!("the {secret} may still be on the disk of a removed host: {hosts}");
            out.warning(Check::Passwords, None, text, &format!("Run `patronictl rotate {}`.", what.arguments()));
        }
    }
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
    if let Some(finding) = out.0.iter_mut().find(|finding| finding.check == Check::StoreVoters) {
        finding.advice = remedies.join(" ");
    }
}
