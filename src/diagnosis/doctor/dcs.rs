//! The DCS itself: its version, whether it is one cluster and accepts writes, and the voters of the embedded store.

use super::{Check, Findings};
use crate::dcs::raft::quorum::Quorum;
use crate::dcs::{DcsError, ServerClusters, StoreServer};

/// What `patronictl` or an agent has found out about the DCS. `None`: not checked.
#[derive(Clone, Debug, Default)]
pub struct DcsReport {
    /// The DCS product and version.
    pub server: Option<StoreServer>,
    pub clusters: ServerClusters,
    /// The result of a test write.
    pub write: Option<Result<(), DcsError>>,
    /// The voters of the embedded store.
    pub quorum: Option<Quorum>,
}

pub(super) fn examine(report: &DcsReport, out: &mut Findings) {
    if let Some(StoreServer { name, fault }) = &report.server {
        // This agent is not affected by the fault, so it is not a reason for an alert.
        out.ok(Check::StoreVersion, None, fault.map_or_else(|| name.clone(), |fault| format!("{name}: {fault}")));
    }
    if report.clusters.is_split() {
        out.critical(Check::StoreServers, None, report.clusters.to_string(), ServerClusters::REMEDY);
    } else if report.clusters.0.len() > 1 {
        out.ok(Check::StoreServers, None, report.clusters.to_string());
    }
    if let Some(write) = &report.write {
        writes(write, out);
    }
    if let Some(quorum) = &report.quorum {
        voters(quorum, out);
    }
}

fn writes(write: &Result<(), DcsError>, out: &mut Findings) {
    let check = Check::StoreWrites;
    match write {
        Ok(()) => out.ok(check, None, "the DCS accepts writes"),
        // Monitoring often has read-only credentials.
        Err(DcsError::Refused(reason)) => {
            out.ok(check, None, format!("not checked, this client has no write permission: {reason}"))
        }
        Err(error) => {
            let advice = "No failover is possible without writes. Check the disk space and quota of the DCS. On etcd see \
                          `etcdctl alarm list`; for NOSPACE compact, defragment, and disarm the alarm.";
            out.critical(check, None, format!("a write failed: {error}"), advice);
        }
    }
}

fn voters(quorum: &Quorum, out: &mut Findings) {
    let (working, tolerance) = (quorum.working(), quorum.failure_tolerance());
    let mut text = format!("{working} of {} voters are up; the DCS can lose {tolerance} more", quorum.voters);
    if quorum.down.is_empty() {
        return out.ok(Check::StoreVoters, None, text);
    }
    for (address, reason) in &quorum.down {
        text += &format!("; {address}: {reason}");
    }
    let advice = "Start the voters that are down. Remove a permanently lost voter with `patronictl raft remove`.";
    out.warning(Check::StoreVoters, None, text, advice);
}
