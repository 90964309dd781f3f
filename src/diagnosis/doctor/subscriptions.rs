//! Checks the subscriptions of the primary.

use super::{Check, ClusterReport, Findings};
use crate::config::settings::SynchronousMode;
use crate::reports::SubscriptionUse;
use postgres_protocol::escape::escape_identifier;

/// A change waits this long only if the connection's buffers are full. The rest of the backlog is on the publisher,
/// where a subscriber cannot see it.
const DELAY_WARNING_SECONDS: u64 = 5;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let leader = report.members.iter().find(|it| report.cluster.leader_name() == Some(&it.member.name));
    let Some(leader) = leader.filter(|_| report.global.standby_cluster.is_none()) else { return };
    let (at, is_synchronous) = (Some(leader.name()), report.global.synchronous_mode != SynchronousMode::Off);
    for subscription in leader.checkup.iter().flat_map(|checkup| &checkup.server.subscriptions) {
        let SubscriptionUse { name, database, is_asynchronous, delay_seconds } = subscription;
        let subject = format!("subscription {name} in database {database}");
        let alter =
            |value| format!("`ALTER SUBSCRIPTION {} SET (synchronous_commit = {value})`", escape_identifier(name));
        if is_synchronous && *is_asynchronous {
            let text =
                format!("{subject} confirms rows that no standby has, so a failover can lose them without an error");
            let advice = format!(
                "Run {} in that database, or set durable_subscriptions for all. That slows the apply down, so check \
                 that it keeps up. To accept the risk, use local instead of on.",
                alter("on")
            );
            out.warning(Check::Subscription, at, text, &advice);
        }
        if let Some(seconds) = delay_seconds.filter(|seconds| *seconds >= DELAY_WARNING_SECONDS) {
            let text =
                format!("{subject} does not keep up: it applies a change that the publisher sent {seconds} s ago");
            let mut advice = "Check whether the WAL that its slot retains on the publisher grows.".to_owned();
            if is_synchronous && !is_asynchronous {
                advice += &format!(" {} is faster than on, but can lose rows in a failover.", alter("local"));
            }
            out.warning(Check::Subscription, at, text, &advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use super::*;

    #[test]
    fn a_subscription_that_can_lose_rows_or_falls_behind_is_named() {
        for (mode, is_asynchronous, delay_seconds, expected) in [
            (SynchronousMode::Quorum, true, None, Some("confirms rows that no standby has")),
            (SynchronousMode::Off, true, None, None),
            (SynchronousMode::Quorum, false, Some(4), None),
            (SynchronousMode::Quorum, false, Some(5), Some("does not keep up")),
        ] {
            let mut found = sick(|report| {
                report.global.synchronous_mode = mode;
                let it = SubscriptionUse { name: "s".into(), database: "d".into(), is_asynchronous, delay_seconds };
                (0..2).for_each(|member| server(report, member).subscriptions = vec![it.clone()]);
            });
            found.retain(|finding| finding.starts_with("WARNING subscription"));
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(expected.is_none_or(|text| found[0].contains(text)), "{found:?}");
        }
    }
}
