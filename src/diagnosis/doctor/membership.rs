//! The `membership` key of a cluster that `patroni init` created.

use super::{ClusterReport, Findings, Grade};

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let Some(membership) = report.cluster.enrolled() else { return };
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
