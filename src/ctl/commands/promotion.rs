//! Waits for the promotion after a switchover or a failover. The REST API responds as soon as another member has the lock,
//! as Patroni's does. That member still has to catch up and to check its WAL, and can fail in that.

use super::switchover_result::Response;
use crate::cluster::{Cluster, Member, Modes};
use crate::ctl::context::Context;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(100);
/// A longer wait is announced.
const QUIET: Duration = Duration::from_secs(2);
/// The time for an election after the holder has released the lock.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Corrects a successful response if its member is not promoted. Returns what the operator must know besides it.
pub(super) async fn complete(
    context: &mut Context<'_>,
    (name, before): (&str, &Cluster),
    title: &str,
    response: &mut Response,
) -> Option<String> {
    // Python Patroni is promoted as soon as it has the lock.
    let has_checks = |member: &Member| member.data.reserves_timelines == Some(true);
    if response.status != 200 || Modes::of(before).standby_cluster || !before.members.iter().any(has_checks) {
        return None;
    }
    let began = context.clock.mono();
    let timeout = before.global().0.primary_start_timeout.max(ELECTION_TIMEOUT);
    let (mut led_at, mut is_announced) = (began, false);
    let mut first: Option<String> = None;
    loop {
        let cluster = context.load(name).await.ok()?;
        let now = context.clock.mono();
        if let Some(leader) = cluster.leader_member() {
            let first = first.get_or_insert_with(|| leader.name.to_string());
            let has_reserved = cluster.lineage().reservation().is_some_and(|(_, member)| leader.name == member);
            if has_reserved || leader.is_primary() || !has_checks(leader) {
                return conclude(before, &cluster, (first, leader.name.as_str()), title, response);
            }
            led_at = now;
        }
        let candidate = first.as_deref().unwrap_or("the candidate");
        if now.since(led_at) >= ELECTION_TIMEOUT {
            *response = Response { status: 503, text: format!("{title} failed") };
            return Some(format!("{candidate} was not promoted, and there is no leader. Run patronictl explain."));
        }
        if now.since(began) >= timeout {
            *response = Response { status: 503, text: format!("{title} status unknown") };
            return Some(format!("{candidate} has the leader lock, and is not promoted yet. Run patronictl explain."));
        }
        if now.since(began) >= QUIET && !std::mem::replace(&mut is_announced, true) {
            let text = format!("Waiting for {candidate} to catch up and check its WAL. Ctrl-C does not cancel that");
            context.console.line(&text);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// `first` is the member that had the lock first, and `leader` is the one that is promoted.
fn conclude(
    before: &Cluster,
    after: &Cluster,
    (first, leader): (&str, &str),
    title: &str,
    response: &mut Response,
) -> Option<String> {
    if before.leader_name().is_some_and(|former| *former == leader) {
        *response = Response { status: 503, text: format!("{title} failed") };
        return Some(format!(
            "The candidate was not promoted, so {leader} remains the leader. See the candidate's log."
        ));
    }
    if first != leader {
        let verb = title.strip_suffix("over").unwrap_or(title);
        response.text = format!("{verb}ed over to \"{leader}\" instead of \"{first}\"");
    }
    kept_data(before, after, leader)
}

/// The warning for standbys from which the candidate of a manual failover could not catch up.
fn kept_data(before: &Cluster, after: &Cluster, leader: &str) -> Option<String> {
    let recorded = after.timeline_key()?.ahead_of_candidate.iter();
    let ahead =
        Vec::from_iter(recorded.filter(|(_, first)| **first > before.timeline()).map(|(name, _)| name.as_str()));
    let example = *ahead.first()?;
    let can_confirm =
        |it: &Member| it.name != leader && !ahead.contains(&it.name.as_str()) && it.data.tags.may_confirm();
    let waits = Modes::of(after).synchronous
        && after.global().0.synchronous_mode_strict
        && !after.members.iter().any(can_confirm);
    let commits = if waits { " Commits wait until a standby is connected." } else { "" };
    Some(format!(
        "Warning: {leader} could not catch up from {}. A standby with commits that {leader} lacks keeps its data, and \
         does not follow.{commits} Run `patronictl failover --candidate {example}` to continue from that data, or \
         `patronictl reinit` for it to discard those commits.",
        ahead.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{ClusterConfig, Leader, MemberData, Revision, TimelineState};
    use crate::types::Timeline;
    use serde_json::json;

    fn cluster(members: &[&str], ahead: &[&str]) -> Cluster {
        let member = |name: &&str| Member {
            name: (*name).into(),
            revision: Revision(1),
            own_session: false,
            data: MemberData::default(),
        };
        let config = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
        let ahead_of_candidate = ahead.iter().map(|name| ((*name).to_owned(), Timeline(2))).collect();
        Cluster {
            initialize: Some("1".to_owned()),
            config: Some(ClusterConfig { revision: Revision(1), data: config.as_object().unwrap().clone().into() }),
            members: members.iter().map(member).collect(),
            timeline_state: TimelineState { system_id: "1".to_owned(), ahead_of_candidate, ..TimelineState::default() },
            ..Cluster::default()
        }
    }

    #[test]
    fn the_result_names_the_member_that_is_promoted_and_those_that_keep_their_data() {
        let leader = Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) });
        let before = Cluster { leader, ..cluster(&[], &[]) };
        let result = |after: Cluster, leader| {
            let mut response = Response { status: 200, text: "ok".to_owned() };
            let note = conclude(&before, &after, ("b", leader), "Failover", &mut response);
            (response.status, response.text, note.unwrap_or_default())
        };
        assert_eq!(result(cluster(&["b", "c"], &[]), "b"), (200, "ok".to_owned(), String::new()));
        assert_eq!(result(cluster(&["b", "c"], &[]), "c").1, r#"Failed over to "c" instead of "b""#);
        assert_eq!(result(cluster(&["a", "b"], &[]), "a").0, 503);
        let alone = result(cluster(&["b", "c"], &["c"]), "b").2;
        assert!(alone.contains("b could not catch up from c") && alone.contains("Commits wait"), "{alone}");
        assert!(!result(cluster(&["a", "b", "c"], &["c"]), "b").2.contains("Commits wait"));
    }
}
