//! Warnings about the member that would take over, and the wait for its replay. Nothing here refuses a switchover.

use crate::cluster::{Cluster, Member, PeerStatus};
use crate::ctl::ask;
use crate::ctl::context::Context;
use crate::dcs::FailoverRequest;
use crate::diagnosis::doctor::takeover_warnings;
use crate::diagnosis::handover;
use crate::diagnosis::response::Response;
use crate::diagnosis::units::bytes;
use crate::ha::election::Request;
use crate::reports::Checkup;
use std::time::Duration;

/// The checks delay a switchover by at most this time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// A smaller backlog is normal under load.
const LARGE_BACKLOG: u64 = 16 << 20;
const SMALL_BACKLOG: u64 = 1 << 20;
const POLL: Duration = Duration::from_secs(1);
/// The wait ends when the backlog has not shrunk for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Scripts have timeouts of their own.
pub(super) const FORCED_WAIT: Duration = Duration::from_secs(30);

pub(super) fn request(requested: &FailoverRequest) -> Request<'_> {
    Request {
        leader: requested.leader.as_deref(),
        candidate: requested.candidate.as_deref(),
        site: requested.site.as_deref(),
    }
}

/// The WAL that a standby must replay before it can be promoted.
fn backlog(peer: &PeerStatus) -> u64 {
    peer.position.ahead_of(peer.replayed)
}

pub(super) fn backlog_warning(peer: &PeerStatus) -> Option<String> {
    let (name, left) = (&peer.name, backlog(peer));
    (left >= LARGE_BACKLOG).then(|| {
        format!(
            "WARNING: {name} has {} of WAL left to replay. It accepts no writes before it has finished.",
            bytes(left)
        )
    })
}

/// Takes the responses to GET /doctor.
pub(super) fn host_warnings(name: &str, own: &Response, leader: Option<&Response>) -> Vec<String> {
    if !own.is_there() {
        return vec![format!("The host of {name} was not checked in time; patronictl doctor checks it.")];
    }
    let host = |response: &Response| response.read::<Checkup>()?.server.host;
    host(own).map(|own| takeover_warnings(name, &own, leader.and_then(host).as_ref())).unwrap_or_default()
}

/// Prints the warnings of a dry run, and returns the possible successors that have a backlog.
pub(super) async fn warn<'a>(
    context: &mut Context<'_>,
    cluster: &'a Cluster,
    requested: &FailoverRequest,
) -> Vec<&'a Member> {
    // A cluster of Python members gets the same requests as from its own patronictl.
    if cluster.members.iter().all(|member| member.data.reserves_timelines != Some(true)) {
        return Vec::new();
    }
    let Ok(asked) = handover::members_to_ask(cluster, request(requested)) else { return Vec::new() };
    let members: Vec<_> = asked.iter().filter_map(|(name, _)| cluster.member(name)).collect();
    let hosts: Vec<_> = members.iter().copied().chain(cluster.leader_member()).collect();
    let (peers, checkups) =
        tokio::join!(statuses(context, &members), ask::all(context, &hosts, "doctor", CHECK_TIMEOUT));
    let winners = handover::successors(cluster, &peers, request(requested)).unwrap_or_default();
    let mut behind = Vec::new();
    for ((member, peer), checkup) in members.iter().zip(&peers).zip(&checkups) {
        if !winners.contains(&peer.name) {
            continue;
        }
        let backlog = backlog_warning(peer);
        behind.extend(backlog.as_ref().map(|_| *member));
        for line in host_warnings(&peer.name, checkup, checkups.get(members.len())).into_iter().chain(backlog) {
            context.console.complain(&line);
        }
    }
    behind
}

async fn statuses(context: &Context<'_>, members: &[&Member]) -> Vec<PeerStatus> {
    let responses = ask::all(context, members, "patroni", CHECK_TIMEOUT).await;
    members.iter().zip(responses).map(|(member, response)| response.peer(member.name.as_str())).collect()
}

/// Waits while the backlog of these members shrinks. The primary serves its clients meanwhile.
pub(super) async fn await_replay(context: &mut Context<'_>, behind: &[&Member], limit: Option<Duration>) {
    let (started, mut least) = (context.clock.mono(), Least::default());
    let wait = async {
        while let Some(peer) = statuses(context, behind).await.into_iter().max_by_key(backlog) {
            // A busy member can miss a request.
            let left = peer.reachable.then(|| backlog(&peer));
            if !least.is_worth_waiting(left, context.clock.mono().since(started)) {
                return;
            }
            if let Some(left) = left.map(bytes) {
                context
                    .console
                    .complain(&format!("Waiting for {} to replay {left}. Ctrl-C cancels the switchover", peer.name));
            }
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(limit.unwrap_or(Duration::MAX), wait).await.unwrap_or_default();
}

/// The smallest backlog so far, and when it was seen.
#[derive(Default)]
struct Least {
    bytes: Option<u64>,
    at: Duration,
}

impl Least {
    fn is_worth_waiting(&mut self, left: Option<u64>, elapsed: Duration) -> bool {
        match left {
            Some(..SMALL_BACKLOG) => return false,
            Some(left) if self.bytes.is_none_or(|least| left < least) => {
                *self = Self { bytes: Some(left), at: elapsed }
            }
            _ => {}
        }
        elapsed < self.at + STALL_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Lsn;

    #[test]
    fn the_wait_lasts_as_long_as_the_backlog_shrinks() {
        let ends_at = |megabytes: fn(u64) -> Option<u64>| {
            let mut least = Least::default();
            (0..1000).find(|at| !least.is_worth_waiting(megabytes(*at).map(|it| it << 20), Duration::from_secs(*at)))
        };
        assert_eq!(ends_at(|at| at.is_multiple_of(2).then_some(600 - at)), Some(600));
        assert_eq!([ends_at(|_| Some(50)), ends_at(|at| Some(50 + at)), ends_at(|_| None)], [Some(3); 3]);
    }

    #[test]
    fn only_a_large_backlog_is_a_warning() {
        let warning = |bytes| backlog_warning(&PeerStatus { position: Lsn(bytes), ..PeerStatus::unreachable("b") });
        assert_eq!(warning(2 << 20), None);
        assert!(warning(86 << 20).unwrap().contains("b has 86 MB of WAL left to replay"));
    }
}
