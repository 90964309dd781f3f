//! Whether a standby that holds the lock may be promoted.
//!
//! The leader race compared positions that could still move, and a restored DCS hands out old keys. So the holder
//! repeats the election: with the votes of standbys that have detached from the former primary, and after it has caught
//! up. `tests/simulation/protocol.rs` checks this order of steps.

mod catch_up;
mod found_lock;
mod manual;
mod own_wal;

use super::timelines;
use crate::cluster::{Failover, Member, NodeStatus, PeerStatus, Role, Upstream};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::election::{Candidate, Election, ElectionResult, Occasion, Request, elect};
use crate::ha::failsafe::unfenced_primary_advice;
use crate::ha::memory::{Evidence, Origin, Stage, Takeover};
use crate::ha::rules::elect::{election_log, poll};
use crate::ha::rules::every_cycle::member_key;
use crate::ha::rules::follow::{archive, replica};
use crate::ha::rules::replicate::sync_quorum;
use crate::ha::rules::start::primary;
use crate::ha::rules::step_down::demote::{Resigned, resign};
use crate::ha::{Cause, Command, Decision};
use catch_up::Progress;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two elections under the lock grows with the wait, up to this.
const CHECK: Duration = Duration::from_millis(100);

enum NextStep {
    Promote,
    AwaitVotes,
    CatchUp(Upstream),
    /// A position is not known yet.
    Wait,
    Release(String),
    /// Releases the lock too. Only a restart makes PostgreSQL forget a received position that its files do not back.
    RestartAsStandby(String),
}

/// An election under the lock.
struct Count<'a> {
    election: Election<'a>,
    result: &'a ElectionResult,
    own: &'a Candidate,
    status: &'a NodeStatus,
}

/// In each cycle: an election holds only while the lock is held and the server stays up.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let has_lost_lock = cycle.view.cluster.is_ok() && !cycle.facts.has_lock;
    let is_promoted = cycle.view.status.as_ref().is_some_and(|status| !status.in_recovery);
    // Before PostgreSQL 13, catching up needs a restart.
    let is_down = !cycle.facts.running && cycle.job.is_none();
    if has_lost_lock || is_promoted || is_down || cycle.in_standby_cluster() {
        cycle.memory.takeover.end();
    }
}

/// The request that this member carries out. A manual failover to another member gives it no right.
fn own_request(cycle: &Cycle<'_>) -> Option<Failover> {
    let request = Request::due(&cycle.cluster, &cycle.view.global, cycle.view.wall)?;
    let me = PeerStatus { site: cycle.view.me.site.clone(), ..PeerStatus::unreachable(cycle.me()) };
    if request.leader.is_some() || request.selects(&me) { cycle.cluster.failover.clone() } else { None }
}

/// Records the election that this standby has won.
pub fn begin(cycle: &mut Cycle<'_>, origin: Origin, members: Vec<Member>, responses: Vec<PeerStatus>) {
    // A member that did not respond would delay every further election by its timeout.
    let responded = |member: &Member| responses.iter().any(|peer| peer.answered && member.name == peer.name.as_str());
    let members = members.into_iter().filter(responded).collect();
    cycle.memory.takeover.begin(Takeover::new(cycle.view.now, origin, own_request(cycle), members));
    cycle.election_responses = Some(responses);
    archive::reopen(cycle);
}

/// The state of a standby whose agent has not won the lock.
fn found(cycle: &mut Cycle<'_>) -> Takeover {
    // The response to its attempt to take the lock can have been lost.
    let request = own_request(cycle).filter(|request| request.candidate.as_deref() == Some(cycle.me()));
    let mut takeover = Takeover::new(cycle.view.now, Origin::Found, request, poll::members_with_earlier(cycle));
    if cycle.role == Role::StandbyLeader {
        takeover.skip_election();
    }
    archive::reopen(cycle);
    takeover
}

/// `None`: the promotion may go ahead, with the `sync` key as it was read in this cycle.
pub fn check(cycle: &mut Cycle<'_>, status: &NodeStatus) -> StageResult {
    let mut takeover = cycle.memory.takeover.take().unwrap_or_else(|| found(cycle));
    let has_asked_for_votes = takeover.ballot().is_some();
    let is_decided = match takeover.stage() {
        Stage::Checking if takeover.is_manual_failover() => manual::discards_newer_commits(cycle, &takeover),
        // A promotion that an earlier agent has begun.
        Stage::Checking => {
            cycle.facts.paused && takeover.request().is_none() && !cycle.view.global.has_strict_failover()
        }
        // A former leader that has changed the key may have stopped waiting for this member.
        Stage::Passed(revision) => revision == cycle.cluster.sync.revision,
        Stage::Final => true,
    };
    let decision = match primary::unfenced_rival(cycle) {
        Some(other) => NextStep::Release(unfenced_primary_advice(other)),
        None if is_decided => NextStep::Promote,
        None => hold_election(cycle, &mut takeover, status)?,
    };
    let decision = match decision {
        NextStep::Promote => own_wal::prove(cycle, &mut takeover, status)?,
        other => other,
    };
    cycle.memory.sync.leave_ahead(takeover.left_ahead());
    let origin = takeover.origin();
    let waited = cycle.view.now.since(takeover.since());
    cycle.memory.takeover.begin(takeover);
    let rule = match decision {
        NextStep::Promote => return Ok(None),
        NextStep::Release(reason) => return release(cycle, origin, &reason).map(Some),
        NextStep::RestartAsStandby(reason) => {
            cycle.memory.promotion.lose_track();
            return release(cycle, origin, &reason).map(Some);
        }
        NextStep::AwaitVotes => {
            // The voters get the ballot before this member waits for its list.
            if !has_asked_for_votes && sync_quorum::prepare_list(cycle, status)? {
                member_key::publish_early(cycle)?;
            }
            Decision::AwaitingVotes
        }
        NextStep::Wait => Decision::JobInProgress("promote".to_owned()),
        NextStep::CatchUp(source) => {
            let name = source.name.clone();
            replica::stream_from(cycle, source)?;
            Decision::CatchingUp(name)
        }
    };
    cycle.wake_within((waited / 4).clamp(CHECK / 5, CHECK));
    Ok(Some(rule))
}

fn hold_election(cycle: &mut Cycle<'_>, takeover: &mut Takeover, status: &NodeStatus) -> Result<NextStep, EarlyExit> {
    let responses = match cycle.election_responses.take() {
        Some(responses) => responses,
        None => poll::all_responses(cycle, takeover.members(), status)?,
    };
    if let Some(primary) = responses.iter().find(|peer| peer.is_primary()) {
        return Ok(NextStep::Release(format!("{} runs as a primary", primary.name)));
    }
    let cluster = Arc::clone(&cycle.cluster);
    let key = takeover.request().cloned();
    let request = key.as_ref().map(Request::of);
    let ballot = ballot(cycle, takeover);
    let occasion = Occasion::Takeover { holder: cycle.me(), ballot };
    let election = Election { cluster: &cluster, global: &cycle.view.global, responses: &responses, request, occasion };
    let result = elect(&election);
    let own =
        result.candidate(cycle.me()).ok_or_else(|| EarlyExit::Bug("the election omits this member".to_owned()))?;
    let count = Count { election, result: &result, own, status };
    let decision = match takeover.is_manual_failover() {
        true => manual::decide(cycle, takeover, &count),
        false => decide(cycle, takeover, &count, ballot),
    };
    if matches!(decision, NextStep::Promote) {
        if takeover.ballot().is_some() && ballot.is_none() {
            cycle.warn("A voter has not detached from the former primary within ttl. Its present position counts");
        }
        let evidence = Evidence {
            has_all_commits: own.has_all_commits,
            has_shutdown_checkpoint: own.has_shutdown_checkpoint,
            required_wal: own_wal::required(cycle, takeover, &count),
        };
        takeover.pass(cluster.sync.revision, evidence);
        cycle.memory.sync.win(result.ahead_of(cycle.me()));
    }
    Ok(decision)
}

/// The number with which voters must respond. `None`: their present positions count. After one `ttl` the lease of the
/// former primary has long expired, so its fence or guard has stopped it. Without `strict_failover`, no standby detaches in
/// maintenance mode.
fn ballot(cycle: &Cycle<'_>, takeover: &Takeover) -> Option<u64> {
    let has_time = cycle.view.now.since(takeover.since()) < cycle.view.global.regular_ttl();
    let can_detach = !cycle.facts.paused || cycle.view.global.has_strict_failover();
    (has_time && can_detach)
        .then(|| takeover.ballot().unwrap_or(cycle.view.wall.as_millisecond().unsigned_abs().max(1)))
}

fn decide(cycle: &mut Cycle<'_>, takeover: &mut Takeover, count: &Count<'_>, ballot: Option<u64>) -> NextStep {
    let mut obstacle = count.own.obstacle();
    if takeover.origin() == Origin::Found {
        if let Some(decision) = found_lock::defer_to_others(cycle, takeover, count) {
            return decision;
        }
        obstacle = obstacle.filter(|obstacle| found_lock::is_decisive(cycle, count, *obstacle));
    }
    let election = &count.election;
    let waited = cycle.view.now.since(takeover.since());
    // The votes are requested first, so that the voters detach while this member catches up.
    let awaits_votes = obstacle.is_some() && election.responses.iter().any(|peer| election.is_still_to_detach(peer));
    if awaits_votes {
        takeover.request_votes(ballot);
    }
    let has_given_up = match catch_up::progress(cycle, takeover, count) {
        Progress::Streams(source) => return NextStep::CatchUp(*source),
        Progress::CaughtUp => false,
        Progress::GaveUp => true,
    };
    if awaits_votes {
        return NextStep::AwaitVotes;
    }
    if let Some(obstacle) = obstacle {
        let awaits_position = waited < election.global.loop_wait && election.responses.iter().any(|peer| peer.is_busy);
        let reason = format!("this member is {}", election_log::limitation(obstacle));
        return if awaits_position { NextStep::Wait } else { refuse(cycle, count.status, reason) };
    }
    if catch_up::awaits_former_leader(cycle, takeover, count) {
        return NextStep::Wait;
    }
    // A `nostream` member gets the rest from the archive during its promotion.
    let loses_commits = catch_up::lacks_wal_of_switchover(cycle, count) && !cycle.view.me.tags.nostream();
    let must_catch_up = loses_commits || takeover.origin() == Origin::ElectedToCatchUp;
    if has_given_up && must_catch_up {
        return NextStep::Release("this member could not catch up".to_owned());
    }
    NextStep::Promote
}

/// The position of a standby that is replaying its own WAL is too low, so it is not judged by it yet.
fn refuse(cycle: &Cycle<'_>, status: &NodeStatus, reason: String) -> NextStep {
    let view = cycle.view;
    let has_time = view.now.since(view.server.state_since) < view.global.primary_start_timeout;
    if status.replays_own_wal && has_time { NextStep::Wait } else { NextStep::Release(reason) }
}

fn release(cycle: &mut Cycle<'_>, origin: Origin, reason: &str) -> Step {
    cycle.warn(format!("Releasing the leader key: {reason}"));
    cycle.memory.takeover.end();
    if origin != Origin::Found {
        cycle.memory.race.suspend_catch_up(cycle.view.now + cycle.view.global.regular_ttl());
        timelines::cancel_reservation(cycle)?;
    }
    withdraw_candidacy(cycle);
    Ok(match resign(cycle, None, Cause::LockLost)? {
        Resigned::Now => Decision::NotHealthiestFollowing,
        Resigned::AfterStop => Decision::NotHealthiestDemoted,
    })
}

/// In maintenance mode a switchover stays in the DCS until the promotion, so that the former leader can take over.
pub fn can_be_taken_back(cycle: &Cycle<'_>) -> bool {
    let is_candidate = |key: &Failover| key.leader.is_some() && key.candidate.as_deref() == Some(cycle.me());
    cycle.facts.paused && cycle.cluster.failover.as_ref().is_some_and(is_candidate)
}

/// Without its candidate, such a switchover lets the former leader win.
pub fn withdraw_candidacy(cycle: &mut Cycle<'_>) {
    if let Some(key) = cycle.cluster.failover.clone().filter(|_| can_be_taken_back(cycle)) {
        let expect = Some(key.revision);
        cycle.defer(Command::WriteFailover {
            leader: key.leader,
            candidate: None,
            site: None,
            scheduled_at: None,
            expect,
        });
    }
}
