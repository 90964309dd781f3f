//! The conditions that the webhook gets only once they have lasted. No I/O.

use crate::cluster::Cluster;
use crate::diagnosis::doctor::{Check, Finding, Severity};
use crate::types::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longer than a failover.
const ISOLATED_FOR: Duration = Duration::from_mins(1);
/// Longer than a reboot.
const ABSENT_FOR: Duration = Duration::from_mins(15);

fn critical(check: Check, member: &str, text: &str, advice: &str) -> Finding {
    let (member, text, advice) = (Some(member.to_owned()), text.to_owned(), advice.to_owned());
    Finding { check, member, severity: Severity::Critical, text, advice, subject: None }
}

/// Since when this member has reached neither the DCS nor a primary.
#[derive(Debug, Default)]
pub struct Isolation(Option<Mono>);

impl Isolation {
    /// Whether it has lasted long enough to be posted.
    pub fn observe(&mut self, is_isolated: bool, now: Mono) -> bool {
        self.0 = is_isolated.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now.since(since) >= ISOLATED_FOR)
    }

    #[must_use]
    pub fn finding(member: &str) -> Finding {
        let text = "it has reached neither the DCS nor a primary for a minute, so the cluster may accept no writes";
        let advice = "Check the other hosts, the DCS and the network. If most hosts of a cluster from `patroni init` \
                      are lost for good, see `patroni recover`.";
        critical(Check::Store, member, text, advice)
    }
}

/// Since when each standby has been absent.
#[derive(Debug, Default)]
pub struct Absences(BTreeMap<String, Mono>);

impl Absences {
    /// A finding that was posted holds until its member is back, also under a new leader and in maintenance mode.
    pub fn findings(
        &mut self,
        cluster: &Cluster,
        is_paused: bool,
        now: Mono,
        is_posted: impl Fn(&Finding) -> bool,
    ) -> Vec<Finding> {
        // Only the `membership` key tells an absent member from one that was removed.
        let servers = cluster.enrolled().into_iter().flat_map(|membership| membership.servers());
        let absent: Vec<String> =
            servers.map(|(name, _)| name.clone()).filter(|name| cluster.member(name).is_none()).collect();
        self.0.retain(|name, _| absent.contains(name) && !is_paused);
        let text = "it has been absent for 15 minutes: its agent is not running or cannot reach the DCS";
        let advice = "Start its agent. If the host is lost, run `patronictl member remove`, and add another.";
        let mut found = Vec::new();
        for name in absent {
            let finding = critical(Check::Member, &name, text, advice);
            if now.since(*self.0.entry(name).or_insert(now)) >= ABSENT_FOR || is_posted(&finding) {
                found.push(finding);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Membership;

    fn at(seconds: u64) -> Mono {
        Mono(Duration::from_secs(seconds))
    }

    #[test]
    fn only_an_uninterrupted_minute_of_isolation_counts() {
        let mut isolation = Isolation::default();
        let steps = [(0, true), (59, true), (60, false), (61, true), (120, true), (121, true), (122, false)];
        let due = steps.into_iter().filter(|(seconds, is_isolated)| isolation.observe(*is_isolated, at(*seconds)));
        assert_eq!(Vec::from_iter(due), [(121, true)]);
    }

    #[test]
    fn an_absence_counts_outside_maintenance_mode_and_stays_posted() {
        let mut membership = Membership { id: "x".to_owned(), ..Membership::default() };
        membership.members.entry("b".to_owned()).or_default().ports.postgres = Some(5432);
        let without = Cluster { membership: Some(std::sync::Arc::new(membership)), ..Cluster::default() };
        let mut removed = Cluster::default();
        removed.status.retain_slots = Some(vec!["b".to_owned()]);
        let mut absences = Absences::default();
        for (seconds, cluster, is_paused, is_posted, count) in [
            (0, &without, false, false, 0),
            (899, &without, false, false, 0),
            (900, &without, false, false, 1),
            (901, &without, true, true, 1),
            (902, &removed, false, true, 0),
            (2000, &without, false, false, 0),
            (3000, &without, true, false, 0),
            (3001, &without, false, false, 0),
        ] {
            assert_eq!(absences.findings(cluster, is_paused, at(seconds), |_| is_posted).len(), count, "{seconds}");
        }
    }
}
