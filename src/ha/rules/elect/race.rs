//! The leader race: this member runs the election and acts on its result. docs/internals/rules.md gives the reasons.

use super::{candidates, election_log, poll, probe};
use crate::cluster::{Branch, NodeStatus, PeerStatus};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, EarlyExit, Lease, StageResult, Step};
use crate::ha::election::{Election, ElectionResult, Obstacle, Occasion, Request, Verdict, elect};
use crate::ha::memory::Origin;
use crate::ha::rules::every_cycle::unfenced;
use crate::ha::rules::fail::failsafe;
use crate::ha::rules::follow::{attachment, replica};
use crate::ha::rules::lead::leader;
use crate::ha::rules::promote::takeover;
use crate::ha::rules::step_down::demote::{self, Resigned};
use crate::ha::{Cause, Command, Decision, Event, Victory, call, upstream};
use crate::types::lease::scaled;
use std::sync::Arc;
use std::time::Duration;

/// Members are polled again before a promotion if their responses are older than this.
const RESPONSES_HOLD: Duration = Duration::from_secs(3);
/// How soon an election without a new leader is repeated. Positions change while standbys replay.
const RETRY: Duration = Duration::from_secs(1);

/// What this member does after an election. No standby changes its upstream, so a primary that still runs keeps them.
#[derive(PartialEq, Eq)]
enum Action {
    /// With the election, if a standby has won it.
    TakeLock(Option<Box<Victory>>),
    StandBack,
}

/// Applies when no member holds the lock.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    cycle.memory.candidacy.forget_unfenced();
    if !cycle.facts.unlocked {
        cycle.memory.race.end_vacancy();
        return Ok(None);
    }
    if let Some(left) = backoff(cycle) {
        cycle.wake_within(left);
        return Ok(Some(Decision::RaceBackoff(left.as_secs_f64().round() as u64)));
    }
    unfenced::probe(cycle)?;
    let mut action = take_part(cycle)?;
    if action == Action::StandBack {
        return stand_back(cycle).map(Some);
    }
    let Some(lease) = cycle.acquire()? else {
        cycle.memory.takeover.end();
        cycle.reload()?;
        // The watch does not report a change that has been read, so the vote for the winner cannot wait for a wake-up.
        attachment::bookkeeping(cycle);
        return replica::follow(cycle, Decision::LostRaceDemoted, Decision::LostRaceFollowing).map(Some);
    };
    // No earlier agent has begun a promotion under this lock.
    cycle.memory.promotion.regain_track();
    // Another member can have led while a slow DCS was granting the lock.
    let max_age = scaled(RESPONSES_HOLD, cycle.view.global.ttl);
    if lease.took > max_age && !cycle.facts.is_primary {
        // The age includes the probe, whose own timeout is no reason to repeat it.
        cycle.has_probe_timed_out &= lease.took <= max_age + Command::PROBE_TIMEOUT;
        action = take_part(cycle)?;
    }
    let Action::TakeLock(victory) = action else {
        cycle.warn("The DCS was slow, and I am not the healthiest node any more: releasing the leader key");
        return match demote::resign(cycle, None, Cause::LockLost)? {
            Resigned::Now => stand_back(cycle).map(Some),
            Resigned::AfterStop => Ok(Some(Decision::NotHealthiestDemoted)),
        };
    };
    if let Some(victory) = victory {
        cycle.emit(Event::Elected(victory));
    }
    won(cycle, lease).map(Some)
}

/// Never ends the cycle. An agent that starts in an existing cluster and sees no other member gives the others one
/// `loop_wait` to publish their keys, which may all have expired during an outage of the DCS. With a short lease it
/// waits one `ttl`.
pub fn await_members(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.memory.candidacy.members_awaited().is_none() && cycle.view.cluster.is_ok() {
        let cluster = &cycle.cluster;
        let global = &cycle.view.global;
        let exists = cluster.initialize.as_ref().is_some_and(|text| !text.is_empty())
            || cluster.history.as_ref().is_some_and(|history| !history.lines.is_empty());
        let alone = cluster.members.iter().all(|m| m.name == cycle.me());
        let wait = if global.has_short_lease() { global.ttl } else { global.loop_wait };
        cycle.memory.candidacy.await_members(cycle.view.now + if exists && alone { wait } else { Duration::ZERO });
    }
    Ok(None)
}

/// Whether this member skips the election for a reason that only it knows.
fn abstains(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let facts = &cycle.facts;
    let is_chosen = candidates::request(cycle).is_some_and(|request| request.candidate == Some(cycle.me()));
    if cycle.memory.candidacy.abstains(cycle.view.now) {
        cycle.info("backoff: skip leader race after pre_promote script failure and releasing the lock voluntarily");
        return Ok(true);
    }
    let awaits_operator = facts.paused && !is_chosen && !may_take_lock_back(cycle);
    let may_not_lead = facts.nofailover || awaits_operator;
    let stays_standby = !facts.is_primary && may_not_lead;
    if facts.starting || stays_standby {
        return Ok(true);
    }
    if facts.paused {
        let mine = facts.system_id.map(|id| id.to_string());
        let initialize = cycle.cluster.initialize.as_deref().filter(|text| !text.is_empty());
        return Ok(initialize.is_some() && initialize != mine.as_deref());
    }
    if crate::ha::rules::operation::restore::precedes_restore(cycle) {
        cycle.info("This member has not reached the timeline of the last restore, so it cannot become the leader");
        return Ok(true);
    }
    let Some(until) = cycle.memory.candidacy.members_awaited().filter(|until| cycle.view.now < *until && !is_chosen)
    else {
        return Ok(false);
    };
    cycle.info("No other member was registered when this agent started, waiting for their keys before the leader race");
    cycle.wake_at(until);
    let is_current = cycle.view.status.as_ref().is_none_or(|status| status.timeline >= cycle.facts.cluster_timeline);
    if cycle.facts.is_primary && is_current {
        Err(EarlyExit::End(Box::new(Decision::AwaitingMembers)))
    } else {
        Ok(true)
    }
}

/// Whether this member has stepped down in a switchover. The election shows whether the candidate has failed, except for
/// a Python member that has had the lock: it leaves no trace before its promotion.
fn may_take_lock_back(cycle: &Cycle<'_>) -> bool {
    let has_stepped_down = candidates::request(cycle).is_some_and(|request| request.leader == Some(cycle.me()));
    let last = poll::former_leader(cycle).filter(|last| last.name != cycle.me());
    has_stepped_down && last.is_none_or(|last| last.data.reserves_timelines == Some(true))
}

/// Whether this server still follows the remote server of a paused standby cluster whose lock has expired. The lock then
/// only records that: no member is promoted or changes its upstream.
fn is_paused_standby_leader(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let (facts, cluster) = (&cycle.facts, &cycle.cluster);
    let is_standby = cycle.view.status.as_ref().is_some_and(|status| status.in_recovery) && !facts.starting;
    let has_other_plan = candidates::request(cycle).is_some() || cluster.running_operation().is_some();
    let initialize = cluster.initialize.as_deref().filter(|text| !text.is_empty());
    let belongs = initialize.is_none() || initialize == facts.system_id.map(|id| id.to_string()).as_deref();
    let may_lead = facts.paused && is_standby && belongs && !facts.nofailover && !cycle.view.me.tags.nostream();
    let Some(remote) = upstream::to_remote(cycle.view).filter(|_| may_lead && !has_other_plan) else {
        return Ok(false);
    };
    // The settings of an adopted server always count as changed, so its WAL receiver is asked first.
    let receiver = cycle.view.status.as_ref().and_then(|status| status.receiver.as_ref()?.conninfo.as_deref());
    let has =
        |key: &str, value: &str| receiver.is_some_and(|it| it.split(' ').any(|word| word == format!("{key}={value}")));
    let port = remote.conn.get("port").map_or("5432", String::as_str);
    if remote.conn.get("host").is_some_and(|host| has("host", host)) && has("port", port) {
        return Ok(true);
    }
    Ok(cycle.ask(call::check_recovery(Some(Box::new(remote))))?.is_ok_and(|check| !check.change))
}

fn take_part(cycle: &mut Cycle<'_>) -> Result<Action, EarlyExit> {
    cycle.memory.takeover.end();
    if is_paused_standby_leader(cycle)? {
        return Ok(Action::TakeLock(None));
    }
    if abstains(cycle)? {
        return Ok(Action::StandBack);
    }
    let view = cycle.view;
    let Some(status) = &view.status else { return Err(EarlyExit::End(Box::new(Decision::ServerSilent))) };
    let members = poll::members(cycle);
    let responses = poll::all_responses(cycle, &members, status)?;

    let cluster = Arc::clone(&cycle.cluster);
    let last_led = cycle.memory.last_led.clone();
    let former_leader = last_led.as_ref().and_then(|led| led.leader_name()).map(|name| name.as_str());
    let elapsed = view.now.since(cycle.memory.race.hold_election(view.now));
    let request = Request::due(&cluster, &view.global, view.wall);
    let occasion = Occasion::Vacancy { former_leader, elapsed };
    let election = Election { cluster: &cluster, global: &view.global, responses: &responses, request, occasion };
    let result = elect(&election);
    election_log::race(cycle, &election, &result);
    let Some(own) = result.candidate(cycle.me()) else { return Ok(Action::StandBack) };
    if let Verdict::Undecided { left, .. } = own.verdict {
        cycle.wake_within(RETRY.min(left));
        return Err(EarlyExit::End(Box::new(Decision::AwaitingMembers)));
    }
    if own.obstacle() == Some(Obstacle::NotInFailsafeMap) && request.is_some_and(|it| it.candidate == Some(cycle.me()))
    {
        failsafe::advise_forced(cycle, &responses);
    }
    let has_failed_to_catch_up = own.must_catch_up && !cycle.memory.race.may_catch_up(view.now);
    let has_won = result.winners().contains(&own.name) && !has_failed_to_catch_up;
    if cycle.facts.is_primary {
        return Ok(if has_won { Action::TakeLock(None) } else { Action::StandBack });
    }
    if !has_won || !failsafe::may_race(cycle, &responses) || probe::finds_unfenced_primary(cycle, &responses)? {
        // A vacancy that lasts is checked at the normal interval.
        if elapsed < view.global.regular_ttl() {
            cycle.wake_within(scaled(RETRY, view.global.ttl));
        }
        return Ok(Action::StandBack);
    }
    let origin = if own.must_catch_up { Origin::ElectedToCatchUp } else { Origin::Elected };
    let replaces_python = own.replaces_python;
    cycle.memory.sync.win(result.ahead_of(cycle.me()));
    let victory = Box::new(victory(&election, result, cycle.me()));
    takeover::begin(cycle, origin, members, responses);
    if replaces_python {
        cycle.warn("The preferred member runs Python Patroni, which ranks by other rules, and has not taken the lock");
        cycle.memory.takeover.replace_python();
    }
    Ok(Action::TakeLock(Some(victory)))
}

fn victory(election: &Election<'_>, result: ElectionResult, me: &str) -> Victory {
    let locate = |peer: &PeerStatus| election.cluster.lineage().locate_member(peer);
    let own = election.responses.iter().find(|peer| peer.name == me).and_then(locate);
    // Nothing shows that an unproven timeline has the commits after the published position.
    let is_unproven = own.is_some_and(|own| matches!(own.branch, Branch::Unproven(..)));
    let is_manual_failover = election.request.is_some_and(|request| request.leader.is_none());
    let is_chosen =
        |request: Request<'_>| election.responses.iter().any(|peer| peer.name == me && request.selects(peer));
    let is_forced = is_manual_failover && election.request.is_some_and(is_chosen);
    Victory {
        cause: election.request.map(|_| if is_manual_failover { Cause::ManualFailover } else { Cause::Switchover }),
        is_synchronous: election.mode() != SynchronousMode::Off && !is_forced && !is_unproven,
        furthest: election.responses.iter().filter(|peer| locate(peer).is_some()).map(|peer| peer.position).max(),
        result,
    }
}

/// How much longer a standby delays the leader race, because only the primary's agent may be hung. It waits while WAL
/// arrives, up to `primary_race_backoff`. It always waits for the first `loop_wait` of that, because the key may have
/// expired right after the previous cycle.
fn backoff(cycle: &mut Cycle<'_>) -> Option<Duration> {
    let global = &cycle.view.global;
    let wanted = global.primary_race_backoff;
    let chosen = candidates::request(cycle).is_some_and(|request| request.candidate.or(request.site).is_some());
    let before = cycle.view.memory.position?;
    if wanted.is_zero() || chosen || cycle.facts.paused || cycle.facts.is_primary || global.standby_cluster.is_some() {
        return None;
    }
    let since = cycle.memory.candidacy.back_off(cycle.view.now);
    let left = wanted.saturating_sub(cycle.view.now.since(since));
    let moves = cycle.view.status.as_ref().is_some_and(NodeStatus::is_streaming) && cycle.facts.position > Some(before);
    let is_first_cycle = left > wanted.saturating_sub(global.loop_wait);
    let waits = moves || is_first_cycle;
    (waits && !left.is_zero()).then_some(left)
}

fn stand_back(cycle: &mut Cycle<'_>) -> Step {
    let is_requested = candidates::request(cycle).is_some_and(|request| request.candidate.is_some());
    // A requested candidate need not have the most WAL, and a `nofailover` member can be ahead of the winner.
    let is_excluded = cycle.facts.nofailover && !cycle.facts.paused;
    if is_requested || is_excluded {
        cycle.memory.rewind.arm(cycle.facts.wants_repair);
    }
    match cycle.facts.nofailover {
        true => replica::follow(cycle, Decision::NotAllowedDemoted, Decision::NotAllowedFollowing),
        false => replica::follow(cycle, Decision::NotHealthiestDemoted, Decision::NotHealthiestFollowing),
    }
}

fn won(cycle: &mut Cycle<'_>, lease: Lease) -> Step {
    failsafe::end(cycle);
    settle_request(cycle);
    if cycle.in_standby_cluster() {
        // The standby leader follows the remote server from now on.
        cycle.reload()?;
        return replica::follow(cycle, Decision::DemotingCluster, Decision::AcquiredStandbyLock);
    }
    leader::enforce(cycle, lease, Decision::AcquiredLock)
}

/// Clears the `failover` key, unless a primary has taken its lock back and still has to hand over. In maintenance mode the
/// candidate of a switchover keeps it until its promotion, so that the former leader can take over if it fails.
fn settle_request(cycle: &mut Cycle<'_>) {
    let Some(key) = cycle.cluster.failover.clone().filter(|key| !key.is_empty()) else { return };
    let me = cycle.me();
    let expect = Some(key.revision);
    let is_primary = cycle.facts.is_primary;
    let is_running = key.candidate.as_deref().is_some_and(|name| cycle.cluster.member(name).is_some());
    let is_open = match key.leader.as_deref() {
        Some(leader) => leader == me,
        None => is_running && key.candidate.as_deref() != Some(me),
    };
    if is_primary && is_open {
        return;
    }
    let request = candidates::request(cycle).filter(|request| request.candidate.is_some() && !is_running);
    if let Some(action) = request.map(Request::action)
        && is_primary
        && cycle.facts.paused
    {
        cycle.warn(format!("{action}: removing failover key because failover candidate is not running"));
    } else if cycle.facts.paused
        && !cycle.in_standby_cluster()
        && key.leader.is_some()
        && !is_primary
        && key.candidate.as_deref() == Some(me)
    {
        return;
    }
    cycle.info("Cleaning up failover key after acquiring leader lock...");
    cycle.defer(Command::WriteFailover { leader: None, candidate: None, site: None, scheduled_at: None, expect });
}
