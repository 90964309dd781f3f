//! Finds missing members: their keys have expired, but other keys in the DCS still refer to them.

use super::{Check, ClusterReport, Findings};
use crate::cluster::{Cluster, slot_name};
use crate::diagnosis::units::span;
use std::collections::BTreeMap;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    // The `membership` check reports these, with their own remedy.
    let enrolled = report.cluster.enrolled().into_iter().flat_map(|membership| membership.members.keys());
    let enrolled: Vec<String> = enrolled.map(|name| slot_name(name)).collect();
    for (name, trace) in absent(report.cluster).into_iter().filter(|(name, _)| !enrolled.contains(&slot_name(name))) {
        let text = format!("its key has expired, but {trace}: its agent has exited or cannot reach the DCS");
        let ttl = span(report.global.member_slots_ttl);
        let advice = format!(
            "Start its agent, or check its log. If the member was removed on purpose, this warning clears within \
             member_slots_ttl ({ttl})."
        );
        out.warning(Check::Member, Some(&name), text, &advice);
    }
    let there = report.members.len();
    match report.expected {
        Some(expected) if there < expected => {
            let text = format!("found {there}, expected {expected}");
            let advice =
                "Start the missing agents, or check their logs. If they were removed, lower the expected number.";
            out.warning(Check::Members, None, text, advice);
        }
        Some(_) => out.ok(Check::Members, None, format!("{there}")),
        None => {}
    }
}

/// The missing members, each with the evidence for it. A missing leader is reported by the `leader` check.
pub fn absent(cluster: &Cluster) -> BTreeMap<String, &'static str> {
    let leader = cluster.leader_name().map(|name| name.as_str());
    let is_there = |name: &str| cluster.member(name).is_some() || leader == Some(name);
    let synchronous: Vec<&str> = cluster
        .sync
        .leader
        .iter()
        .chain(&cluster.sync.sync_standby)
        .map(String::as_str)
        .filter(|name| !name.is_empty())
        .collect();
    let failsafe: Vec<&str> = cluster.failsafe.iter().flatten().map(|(name, _)| name.as_str()).collect();
    let led = cluster.history.iter().flat_map(|history| &history.lines).filter_map(|line| line.new_leader.as_deref());
    // Slot names are derived from member names, so map them back.
    let known: BTreeMap<String, &str> =
        synchronous.iter().chain(&failsafe).copied().chain(led).map(|name| (slot_name(name), name)).collect();
    let there: Vec<String> = cluster.members.iter().map(|m| m.name.as_str()).chain(leader).map(slot_name).collect();
    let mut absent = BTreeMap::new();
    for slot in cluster.status.retain_slots.iter().flatten().filter(|slot| !there.contains(slot)) {
        let name = known.get(slot).copied().unwrap_or(slot);
        absent.insert(name.to_owned(), "its replication slot is retained");
    }
    for name in failsafe.into_iter().filter(|name| !is_there(name)) {
        absent.insert(name.to_owned(), "the failsafe key names it");
    }
    for name in synchronous.into_iter().filter(|name| !is_there(name)) {
        absent.insert(name.to_owned(), "the sync key names it");
    }
    absent
}
