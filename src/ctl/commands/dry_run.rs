//! `--dry-run` of `switchover` and `failover`: the election on the members' present state.

use crate::cluster::{Cluster, PeerStatus};
use crate::config::Global;
use crate::config::settings::SynchronousMode;
use crate::ctl::CtlError;
use crate::ctl::ask::{self, TIMEOUT};
use crate::ctl::context::Context;
use crate::dcs::FailoverRequest;
use crate::diagnosis::succession::verdict;
use crate::diagnosis::units::bytes;
use crate::ha::election::{Election, Occasion, Request, elect};
use crate::types::Lsn;
use serde_json::Map;
use std::time::Duration;

/// Exits with 1 if the request would not be carried out.
pub(super) async fn run(context: &mut Context<'_>, cluster: &Cluster, wish: &FailoverRequest) -> Result<(), CtlError> {
    let members: Vec<_> = cluster.members.iter().collect();
    let statuses = ask::all(context, &members, "patroni", TIMEOUT).await;
    let (leader, others): (Vec<_>, Vec<_>) =
        members.iter().zip(&statuses).partition(|(member, _)| Some(&member.name) == cluster.leader_name());
    let answers: Vec<PeerStatus> = others.iter().map(|(member, answer)| answer.peer(member.name.as_str())).collect();
    let request =
        Request { leader: wish.leader.as_deref(), candidate: wish.candidate.as_deref(), site: wish.site.as_deref() };
    let (lines, has_winner) = forecast(cluster, &answers, request, leader.first().and_then(|(_, it)| it.location()));
    context.console.line(&lines.join("\n"));
    if has_winner { Ok(()) } else { Err(CtlError::Verdict(1)) }
}

/// `written` is the position of the leader, if it responds.
fn forecast(
    cluster: &Cluster,
    answers: &[PeerStatus],
    request: Request<'_>,
    written: Option<Lsn>,
) -> (Vec<String>, bool) {
    let (global, _) = &Global::of_dynamic(cluster.config.as_ref().map_or(&Map::new(), |config| &config.data));
    let occasion = match cluster.is_unlocked() {
        true => Occasion::Vacancy { former_leader: None, elapsed: Duration::ZERO },
        false => Occasion::Handover { reached: None },
    };
    let election = Election { cluster, global, answers, request: Some(request), occasion };
    let result = elect(&election);
    let is_selective = request.candidate.or(request.site).is_some();
    let wins = |peer: &&PeerStatus| result.winners().contains(&peer.name) && (!is_selective || request.selects(peer));
    let winners: Vec<&PeerStatus> = answers.iter().filter(wins).collect();
    let mut lines = vec!["Dry run: nothing is changed.".to_owned()];
    lines.extend(result.candidates.iter().map(|it| format!("  {}: {}", it.name, verdict(&it.verdict))));
    let Some(position) = winners.iter().map(|peer| peer.position).min() else {
        lines.push(format!("The {} would be refused.", request.action()));
        return (lines, false);
    };
    let names = winners.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>().join(" or ");
    lines.push(format!("{names} would take over."));
    let known = answers.iter().map(|peer| peer.position).chain([cluster.last_lsn()]).max();
    let missing = written.or(known).unwrap_or_default().ahead_of(position);
    let is_synchronous = election.mode() != SynchronousMode::Off && request.leader.is_some();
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
