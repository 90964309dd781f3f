//! `--dry-run` of `switchover` and `failover`: the election on the members' present state.

use super::candidate;
use crate::cluster::{Cluster, Member, Modes, NewerCommits, PeerStatus};
use crate::ctl::CtlError;
use crate::ctl::ask::{self, LOOK_TIMEOUT, TIMEOUT};
use crate::ctl::context::Context;
use crate::dcs::FailoverRequest;
use crate::diagnosis::handover;
use crate::diagnosis::succession::verdict;
use crate::diagnosis::units::bytes;
use crate::types::Lsn;
use serde_json::json;

/// Exits with 1 if the request would not be carried out.
pub(super) async fn run(
    context: &mut Context<'_>,
    cluster: &Cluster,
    requested: &FailoverRequest,
) -> Result<(), CtlError> {
    let members: Vec<_> = cluster.members.iter().collect();
    let statuses = ask::all(context, &members, "patroni", TIMEOUT).await;
    let (leader, others): (Vec<_>, Vec<_>) =
        members.iter().zip(&statuses).partition(|(member, _)| Some(&member.name) == cluster.leader_name());
    let responses: Vec<PeerStatus> =
        others.iter().map(|(member, response)| response.peer(member.name.as_str())).collect();
    let request = candidate::request(requested);
    let (lines, has_winner) =
        forecast(cluster, &responses, requested, leader.first().and_then(|(_, it)| it.location()));
    context.console.line(&lines.join("\n"));
    let leader = leader.iter().find(|(_, response)| response.result.is_ok()).map(|(member, _)| **member);
    let winners = handover::successors(cluster, &responses, request).ok();
    let (candidates, message) = (winners.clone().unwrap_or_default(), lines.join("\n"));
    context.console.result(&json!({"result": "dry_run", "candidates": candidates, "message": message}));
    if let Some(winners) = winners {
        for line in responses.iter().filter(|peer| winners.contains(&peer.name)).filter_map(candidate::backlog_warning)
        {
            context.console.line(&line);
        }
        let winners: Vec<_> = winners.iter().filter_map(|name| cluster.member(name)).collect();
        warn_of_hosts(context, &winners, leader).await;
    }
    if has_winner && let Some(leader) = leader {
        let reachable = members.iter().zip(&statuses).filter(|(_, response)| response.result.is_ok());
        let reachable: Vec<_> = reachable.map(|(member, _)| *member).collect();
        for line in super::sessions::forecast(context, &reachable, leader.name.as_str()).await {
            context.console.line(&line);
        }
    }
    if has_winner { Ok(()) } else { Err(CtlError::Verdict(1)) }
}

async fn warn_of_hosts(context: &mut Context<'_>, winners: &[&Member], leader: Option<&Member>) {
    let responses = ask::all(context, &[winners, leader.as_slice()].concat(), "doctor", LOOK_TIMEOUT).await;
    for (winner, response) in winners.iter().zip(&responses) {
        for line in candidate::host_warnings(winner.name.as_str(), response, responses.get(winners.len())) {
            context.console.line(&line);
        }
    }
}

/// `written` is the position of the leader, if it responds.
fn forecast(
    cluster: &Cluster,
    responses: &[PeerStatus],
    requested: &FailoverRequest,
    written: Option<Lsn>,
) -> (Vec<String>, bool) {
    let request = candidate::request(requested);
    let result = handover::election(cluster, responses, request);
    let mut lines = vec!["Dry run: nothing is changed.".to_owned()];
    lines.extend(result.candidates.iter().map(|it| format!("  {}: {}", it.name, verdict(&it.verdict))));
    let winners = match handover::successors(cluster, responses, request) {
        Ok(winners) => winners,
        Err(text) => {
            let first_line = text.lines().next().unwrap_or_default();
            lines.push(format!("The {} would be refused. The response: {first_line}", request.action()));
            return (lines, false);
        }
    };
    lines.push(format!("{} would take over.", winners.join(" or ")));
    let shared = winners.iter().map(|name| result.candidate(name)?.shared).min().flatten();
    let Some(position) = shared else {
        lines.push("It is not on the cluster's history. All commits since it diverged would be lost.".to_owned());
        return (lines, true);
    };
    let catches_up = request.leader.is_none()
        && requested.newer_commits == NewerCommits::Keep
        && cluster.global().0.has_strict_failover();
    let source = request.candidate.and_then(|name| result.candidate(result.candidate(name)?.source.as_ref()?));
    let source = source.filter(|_| catches_up);
    lines.extend(source.map(|source| format!("It would first catch up from {}.", source.name)));
    let position = position.max(source.and_then(|source| source.shared).unwrap_or_default());
    let known = result.candidates.iter().filter_map(|candidate| candidate.shared).chain([cluster.last_lsn()]).max();
    let missing = written.or(known).unwrap_or_default().ahead_of(position);
    let is_synchronous = Modes::of(cluster).synchronous && request.leader.is_some();
    lines.push(match (written, missing) {
        (Some(_), 0) => "It has all WAL of the leader, which stops cleanly. No data would be lost.".to_owned(),
        (Some(_), _) if is_synchronous => "No acknowledged commit would be lost.".to_owned(),
        (Some(_), _) => {
            format!("It lacks {} of WAL. That is lost unless it streams while the leader stops.", bytes(missing))
        }
        (None, 0) => "It has all WAL that is known. Later commits of the last leader would be lost.".to_owned(),
        (None, _) => format!("At least {} of WAL would be lost.", bytes(missing)),
    });
    (lines, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{History, Leader, Member, MemberData, Revision};
    use crate::types::Timeline;

    #[test]
    fn wal_of_another_history_does_not_count_for_a_candidate() {
        let cluster = Cluster {
            leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
            history: History::parse(br#"[[1,100,"x"]]"#).map(Into::into),
            members: vec![Member {
                name: "b".into(),
                revision: Revision(1),
                own_session: false,
                data: MemberData::default(),
            }],
            ..Cluster::default()
        };
        for (timeline, replayed, expected) in [
            (2, 900, "No data would be lost"),
            (1, 900, "All commits since it diverged would be lost"),
            (3, 900, "All commits since it diverged would be lost"),
            (1, 50, "It lacks 800 bytes of WAL"),
        ] {
            let candidate = PeerStatus {
                reachable: true,
                in_recovery: Some(true),
                position: Lsn(900),
                replayed: Lsn(replayed),
                timeline: Some(Timeline(timeline)),
                ..PeerStatus::unreachable("b")
            };
            let request = FailoverRequest { candidate: Some("b".to_owned()), ..FailoverRequest::default() };
            let (lines, has_winner) = forecast(&cluster, &[candidate], &request, Some(Lsn(900)));
            assert!(has_winner && lines.concat().contains(expected), "{timeline}, {replayed}: {lines:?}");
        }
    }
}
