//! Whether a standby that holds the lock may be promoted.
//!
//! The leader race compared positions that could still move, and a restored DCS hands out old keys. So the holder
//! repeats the election: with the votes of standbys that have detached from the former primary, and after it has caught
//! up. `tests/simulation/protocol.rs` checks this order of steps.

use super::{archive, demote, election_log, poll, replica, timelines};
use crate::cluster::{Member, NodeStatus, PeerStatus, Role, Upstream};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, Maybe, Step, Stop};
use crate::ha::election::{Candidate, Election, ElectionResult, Obstacle, Occasion, Request, elect};
use crate::ha::memory::DemoteMode;
use crate::ha::takeover::{CatchUp, Origin, Stage, Takeover};
use crate::ha::{Cause, Rule, upstream};
use crate::types::{Lsn, UnchangedLsn};
use std::sync::Arc;
use std::time::Duration;

/// The interval between two elections under the lock.
const CHECK: Duration = Duration::from_millis(100);
/// How long the position may stand still while the holder catches up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

enum Decision {
    Promote,
    AwaitVotes,
    CatchUp(Upstream),
    /// A position is not known yet.
    Wait,
    Release(String),
}

/// An election under the lock.
struct Count<'a> {
    election: Election<'a>,
    result: &'a ElectionResult,
    own: &'a Candidate,
    status: &'a NodeStatus,
}

/// In each cycle: an election holds only while the lock is held and the server stays up.
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    let has_lost_lock = cycle.view.cluster.is_ok() && !cycle.facts.has_lock;
    let is_promoted = cycle.view.status.as_ref().is_some_and(|status| !status.in_recovery);
    // Before PostgreSQL 13, catching up needs a restart.
    let is_down = !cycle.facts.running && cycle.job.is_none();
    if has_lost_lock || is_promoted || is_down || cycle.in_standby_cluster() {
        cycle.memory.takeover = None;
    }
}

/// The request in the `failover` key, if it is due.
fn due_request(cycle: &Cycle<'_>) -> Option<crate::cluster::Failover> {
    Request::due(&cycle.cluster, &cycle.view.global, cycle.view.wall)?;
    cycle.cluster.failover.clone()
}

/// Records the election that this standby has won.
pub(super) fn begin(cycle: &mut Cycle<'_>, origin: Origin, members: Vec<Member>, answers: Vec<PeerStatus>) {
    // A member that did not answer would delay every further election by its timeout.
    let has_answered = |member: &Member| answers.iter().any(|peer| peer.answered && member.name == peer.name.as_str());
    let members = members.into_iter().filter(has_answered).collect();
    cycle.memory.takeover = Some(Box::new(Takeover::new(cycle.view.now, origin, due_request(cycle), members)));
    cycle.election_answers = Some(answers);
}

/// The state of a standby whose agent has not won the lock.
fn found(cycle: &Cycle<'_>) -> Takeover {
    // The response to its attempt to take the lock can have been lost.
    let request = due_request(cycle).filter(|request| request.candidate.as_deref() == Some(cycle.me()));
    let mut takeover = Takeover::new(cycle.view.now, Origin::Found, request, poll::members_with_earlier(cycle));
    if cycle.role == Role::StandbyLeader {
        takeover.stage = Stage::Final;
    }
    takeover
}

/// `None`: the promotion may go ahead, with the `sync` key as it was read in this cycle.
pub(super) fn check(cycle: &mut Cycle<'_>, status: &NodeStatus) -> Maybe {
    let mut takeover = cycle.memory.takeover.take().unwrap_or_else(|| Box::new(found(cycle)));
    let is_decided = match takeover.stage {
        Stage::Checking => cycle.facts.paused || takeover.is_manual_failover(),
        Stage::Passed(revision) => revision == cycle.cluster.sync.revision,
        Stage::Final => true,
    };
    let decision = if is_decided { Decision::Promote } else { decide(cycle, &mut takeover, status)? };
    let origin = takeover.origin;
    cycle.memory.takeover = Some(takeover);
    let rule = match decision {
        Decision::Promote => return Ok(None),
        Decision::Release(reason) => return release(cycle, origin, &reason).map(Some),
        Decision::AwaitVotes => Rule::AwaitingVotes,
        Decision::Wait => Rule::JobInProgress("promote".to_owned()),
        Decision::CatchUp(source) => {
            let name = source.name.clone();
            replica::stream_from(cycle, source)?;
            Rule::CatchingUp(name)
        }
    };
    cycle.wake_within(CHECK);
    Ok(Some(rule))
}

fn decide(cycle: &mut Cycle<'_>, takeover: &mut Takeover, status: &NodeStatus) -> Result<Decision, Stop> {
    let answers = match cycle.election_answers.take() {
        Some(answers) => answers,
        None => poll::all_answers(cycle, &takeover.members, status)?,
    };
    if let Some(primary) = answers.iter().find(|peer| peer.is_primary()) {
        return Ok(Decision::Release(format!("{} runs as a primary", primary.name)));
    }
    let (cluster, key) = (Arc::clone(&cycle.cluster), takeover.request.clone());
    let (request, ballot) = (key.as_ref().map(Request::of), ballot(cycle, takeover, &answers));
    let occasion = Occasion::Takeover { holder: cycle.me(), ballot };
    let election = Election { cluster: &cluster, global: &cycle.view.global, answers: &answers, request, occasion };
    let result = elect(&election);
    let own = result.candidate(cycle.me()).ok_or_else(|| Stop::Bug("the election omits this member".to_owned()))?;
    let count = Count { election, result: &result, own, status };

    if takeover.origin == Origin::Found
        && let Some(decision) = without_election(cycle, takeover, &count)
    {
        return Ok(decision);
    }
    let obstacle = own.obstacle().filter(|it| takeover.origin != Origin::Found || is_decisive(cycle, &count, *it));
    let awaits_votes = obstacle.is_some() && answers.iter().any(|peer| election.is_still_to_detach(peer));
    if awaits_votes {
        takeover.ballot = ballot;
    }
    if let Some(source) = catch_up(cycle, takeover, &count) {
        return Ok(Decision::CatchUp(source));
    }
    if awaits_votes {
        return Ok(Decision::AwaitVotes);
    }
    if let Some(obstacle) = obstacle {
        return Ok(refuse(cycle, status, format!("this member is {}", election_log::limitation(obstacle))));
    }
    if takeover.origin == Origin::ElectedToCatchUp && !has_caught_up(takeover, &count) {
        return Ok(Decision::Release("this member could not catch up".to_owned()));
    }
    if takeover.ballot.is_some() && ballot.is_none() {
        cycle.warn("A voter has not detached from the former primary within ttl. Its present position counts");
    }
    takeover.stage = Stage::Passed(cluster.sync.revision);
    cycle.memory.sync.ahead = result.ahead_of(cycle.me());
    Ok(Decision::Promote)
}

/// The number with which voters must answer. `None`: their present positions count.
fn ballot(cycle: &Cycle<'_>, takeover: &Takeover, answers: &[PeerStatus]) -> Option<u64> {
    let former_leader = takeover.request.as_ref().and_then(|request| request.leader.as_ref());
    let has_stopped = |peer: &PeerStatus| matches!(peer.role, Some(Role::Demoted | Role::Replica));
    if answers.iter().any(|peer| Some(&peer.name) == former_leader && has_stopped(peer)) {
        return None;
    }
    if cycle.view.now.since(takeover.since) >= cycle.view.global.usual_ttl() {
        return None;
    }
    Some(takeover.ballot.unwrap_or(cycle.view.wall.as_millisecond().unsigned_abs().max(1)))
}

/// A holder that has not won the lock gives it up to a member with more WAL. On a tie it keeps the lock.
fn without_election(cycle: &mut Cycle<'_>, takeover: &Takeover, count: &Count<'_>) -> Option<Decision> {
    let answers = count.election.answers;
    let position = count.status.wal_end().received;
    let has_more = |peer: &&PeerStatus| {
        let is_uncertain = peer.position > position && peer.proven_position() <= position;
        count.own.ahead.contains(&peer.name) && !is_uncertain
    };
    // It waits first, because no other member can win while it holds the lock.
    let has_time = cycle.view.now.since(takeover.since) < cycle.view.global.usual_ttl();
    if let Some(awaited) = answers.iter().find(|peer| has_time && may_have_led(cycle, peer)) {
        cycle.info(format!("Waiting for the position of {}, which may have been the primary", awaited.name));
        return Some(Decision::Wait);
    }
    let other = answers.iter().find(has_more)?;
    Some(refuse(cycle, count.status, format!("{} has WAL that this member lacks", other.name)))
}

/// Whether this member cannot report its position yet, and may have been promoted without the DCS showing it.
fn may_have_led(cycle: &Cycle<'_>, peer: &PeerStatus) -> bool {
    let has_position = peer.reachable && !peer.replays_own_wal;
    if has_position || peer.name == cycle.me() || cycle.cluster.kept_version(&peer.name).is_some() {
        return false;
    }
    match peer.evidence() {
        Some(timeline) => timeline > cycle.cluster.lineage().highest(),
        // Patroni reports no timeline while its server is down.
        None => peer.role == Some(Role::Demoted),
    }
}

/// Whether this obstacle keeps a holder that has not won the lock from being promoted. Like Patroni, it is promoted if
/// that loses no synchronous commit and no other member could take over.
fn is_decisive(cycle: &Cycle<'_>, count: &Count<'_>, obstacle: Obstacle) -> bool {
    let was_elected = cycle.cluster.lineage().reservation().is_some_and(|(_, member)| member == cycle.me());
    let is_another_eligible = count.result.candidates.iter().any(|candidate| candidate.obstacle().is_none());
    match obstacle {
        Obstacle::LacksConfirmedCommits { .. } | Obstacle::NotSynchronous | Obstacle::NoQuorum { .. } => true,
        // That election has accepted its position.
        _ if was_elected => false,
        Obstacle::Lagging { .. } if count.election.mode() != SynchronousMode::Off => true,
        _ => is_another_eligible,
    }
}

/// The position of a standby that is replaying its own WAL is too low, so it is not judged by it yet.
fn refuse(cycle: &Cycle<'_>, status: &NodeStatus, reason: String) -> Decision {
    let view = cycle.view;
    let has_time = view.now.since(view.server.state_since) < view.global.primary_start_timeout;
    if status.replays_own_wal && has_time { Decision::Wait } else { Decision::Release(reason) }
}

fn source_position(count: &Count<'_>) -> Option<Lsn> {
    let source = count.own.source.as_ref()?;
    count.election.answers.iter().find(|peer| peer.name == *source).map(|peer| peer.position)
}

fn has_caught_up(takeover: &Takeover, count: &Count<'_>) -> bool {
    let position = count.status.wal_end().received;
    count.own.source.is_none() || takeover.catch_up.is_some_and(|catch_up| position >= catch_up.goal)
}

/// The standby to stream from, as long as that is needed and makes progress.
fn catch_up(cycle: &Cycle<'_>, takeover: &mut Takeover, count: &Count<'_>) -> Option<Upstream> {
    let (view, position) = (cycle.view, count.status.wal_end().received);
    let is_lossless = count.election.mode() != SynchronousMode::Off || count.election.request.is_some();
    if !is_lossless && takeover.origin != Origin::ElectedToCatchUp || view.me.tags.nostream() {
        return None;
    }
    let goal = source_position(count)?;
    if count.own.obstacle().is_none() && has_caught_up(takeover, count) {
        return None;
    }
    let position = UnchangedLsn::observe(takeover.catch_up.map(|before| before.position), position, view.now);
    takeover.catch_up.get_or_insert(CatchUp { goal, position }).position = position;
    // PostgreSQL tries `restore_command` before it streams.
    let timeout = CATCH_UP_TIMEOUT + if view.me.has_restore_command { archive::TIMEOUT } else { Duration::ZERO };
    let is_stalled = view.now.since(position.since.max(view.server.state_since)) >= timeout;
    let is_overdue = view.now.since(takeover.since) >= view.global.primary_start_timeout.max(view.global.usual_ttl());
    if is_stalled || is_overdue {
        return None;
    }
    let member = takeover.members.iter().find(|member| count.own.source.as_deref() == Some(member.name.as_str()))?;
    Some(Upstream { slot: None, ..upstream::to_member(member, view)? })
}

fn release(cycle: &mut Cycle<'_>, origin: Origin, reason: &str) -> Step {
    cycle.warn(format!("Releasing the leader key: {reason}"));
    cycle.memory.takeover = None;
    if origin != Origin::Found {
        cycle.memory.race.no_catch_up_until = Some(cycle.view.now + cycle.view.global.usual_ttl());
        timelines::cancel_reservation(cycle)?;
    }
    if cycle.memory.promotion.was_down {
        // An earlier agent can have begun a promotion, which only a stop prevents from completing.
        demote::begin(cycle, DemoteMode::Immediate, Cause::LockLost)?;
        return Ok(Rule::NotHealthiestDemoted);
    }
    cycle.release(None)?;
    Ok(Rule::NotHealthiestFollowing)
}
