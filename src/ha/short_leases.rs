//! `short_leases` takes effect when every member announces support in its key.
//!
//! Safety does not depend on this agreement, because each leader uses the lease that it requested.

use super::WatchdogReport;
use crate::cluster::{Cluster, GuardState};
use crate::config::DynamicConfig;
use std::time::Duration;

/// DCS types that can expire a lease after a few seconds, and in which a late renewal cannot shorten a longer lease
/// that was granted after it.
const STORES: [&str; 3] = ["etcd3", "kubernetes", "raft"];

/// Why this member does not support short leases, if so.
#[must_use]
pub fn own_obstacle(store: &str, watchdog: &WatchdogReport) -> Option<String> {
    if !STORES.contains(&store) {
        return Some(format!("they require the DCS to be {}, not {store}", STORES.join(" or ")));
    }
    // A device counts in whole seconds, and would reset the machine for each late renewal.
    let replaces_guard = watchdog.wanted && watchdog.guard == GuardState::Off;
    let uses_device = watchdog.resets || replaces_guard;
    uses_device.then(|| "this member does not use the guard (watchdog.driver: guard)".to_owned())
}

/// Why the cluster cannot have short leases now, if so.
#[must_use]
pub fn obstacle(cluster: &Cluster, me: &str, store: &str, watchdog: &WatchdogReport) -> Option<String> {
    own_obstacle(store, watchdog).or_else(|| {
        let other = cluster.members.iter().find(|member| member.name != me && member.data.short_leases.is_none())?;
        Some(format!("member {} does not support them", other.name.as_str()))
    })
}

/// The effective `ttl` of a cluster, for a DCS client that is not a member.
#[must_use]
pub fn ttl_in_force(cluster: &Cluster, global: &DynamicConfig) -> Duration {
    let supported = cluster.members.iter().all(|member| member.data.short_leases.is_some());
    match global.short_leases {
        Some(timing) if supported => timing.ttl,
        _ => global.ttl,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ha::testing::*;

    #[test]
    fn one_member_without_support_is_enough_against_them() {
        let off = WatchdogReport::default();
        let device = WatchdogReport { wanted: true, ..off };
        let guard = WatchdogReport { guard: GuardState::Idle, ..device };
        for (store, watchdog, other_supports, expected) in [
            ("etcd3", guard, true, ""),
            ("raft", off, true, ""),
            ("kubernetes", guard, true, ""),
            ("consul", guard, true, "they require the DCS to be etcd3 or kubernetes or raft, not consul"),
            ("etcd3", device, true, "this member does not use the guard (watchdog.driver: guard)"),
            ("etcd3", guard, false, "member b does not support them"),
        ] {
            let view = view().member("a", 1).member("b", 1).cluster_with(|cluster| {
                cluster.members.last_mut().unwrap().data.short_leases = other_supports.then_some(true);
            });
            assert_eq!(obstacle(&view.cluster.unwrap(), "a", store, &watchdog).unwrap_or_default(), expected);
        }
    }
}
