//! Manual failover and switchover.

use super::link_check::{self, Links};
use super::{candidates, election_log, poll};
use crate::cluster::{Failover, MemberData, PeerStatus};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::election::{Occasion, Request};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::every_cycle::pause;
use crate::ha::rules::replicate::logical::handover::{self, Copies};
use crate::ha::rules::step_down::{demote, restart};
use crate::ha::sync::appearance::Changed;
use crate::ha::{Cause, Command, Decision, upstream};
use crate::types::Lsn;
use std::time::Duration;

/// Standbys connect to a restarted primary within `wal_retrieve_retry_interval`, which is 5 s by default.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(6);
const RECONNECT_LOOK: Duration = Duration::from_millis(250);

enum Verdict {
    StepDown,
    /// A candidate has not received WAL or accepted a connection yet.
    Wait,
    /// The request must name this member, or one that hangs could win the election.
    Name(String),
    Refuse,
}

impl From<Copies> for Verdict {
    fn from(copies: Copies) -> Self {
        match copies {
            Copies::Ready => Self::StepDown,
            Copies::Wait => Self::Wait,
            Copies::Name(member) => Self::Name(member),
            Copies::TimedOut => Self::Refuse,
        }
    }
}

/// The leader's part, after its lock was renewed: begins a demotion, or clears a request that cannot be met.
pub fn from_leader(cycle: &mut Cycle<'_>) -> StageResult {
    let Some(key) = cycle.cluster.failover.clone().filter(|key| !key.is_empty()) else {
        cycle.memory.link_check = None;
        return Ok(None);
    };
    cycle.memory.link_check.take_if(|check| check.request.is_some_and(|revision| revision != key.revision));
    if pause::leaves_server_alone(cycle) && !cycle.facts.is_primary {
        return Ok(None);
    }
    let action = Request::of(&key).action();
    let bare = action.strip_prefix("manual ").unwrap_or(action);
    if let Some(at) = key.scheduled_at {
        let text = key.scheduled_text.clone();
        match restart::due(cycle, bare, at, text.as_deref()) {
            restart::Due::Now => {}
            restart::Due::Later => return Ok(None),
            restart::Due::Stale => {
                clear(cycle, &key);
                return Ok(None);
            }
        }
    }
    if awaits_reconnection(cycle, &key) {
        cycle.wake_within(RECONNECT_LOOK);
        return Ok(None);
    }
    let (rule, candidate) = match verdict(cycle, &key, action, bare)? {
        Verdict::StepDown => {
            let cause = if key.leader.is_some() { Cause::Switchover } else { Cause::ManualFailover };
            cycle.memory.link_check = None;
            // A clean stop would wait for the replay that holds up the promotion.
            let ends_promotion = cause == Cause::ManualFailover && cycle.is_promoting();
            demote::begin(cycle, if ends_promotion { DemoteMode::Immediate } else { DemoteMode::Graceful }, cause)?;
            (Some(Decision::DemotingFor(action.to_owned())), key.candidate.clone())
        }
        Verdict::Wait => (None, key.candidate.clone()),
        Verdict::Name(member) => (None, Some(member)),
        Verdict::Refuse => {
            cycle.info("Cleaning up failover key");
            clear(cycle, &key);
            return Ok(None);
        }
    };
    if rule.is_none() {
        cycle.wake_within(RECONNECT_LOOK);
    }
    // A member whose clock is behind the leader's must also see the request as due.
    let is_rewritten = key.scheduled_at.is_some() || candidate != key.candidate;
    if let Some(check) = cycle.memory.link_check.as_mut() {
        check.request = (!is_rewritten).then_some(key.revision);
    }
    if is_rewritten {
        let site = if candidate == key.candidate { key.site } else { None };
        let expect = Some(key.revision);
        cycle.defer(Command::WriteFailover { leader: key.leader, candidate, site, scheduled_at: None, expect });
    }
    Ok(rule)
}

/// Whether the primary has just been started and the successor does not stream from it yet. A standby that is not
/// connected during the shutdown misses the last WAL: the switchover would be cancelled.
fn awaits_reconnection(cycle: &Cycle<'_>, key: &Failover) -> bool {
    let view = cycle.view;
    let Some(status) = view.status.as_ref().filter(|status| !status.in_recovery) else { return false };
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let is_in_site = |data: &MemberData| key.site.is_none() || key.site == data.site;
    let fits = |data: &MemberData| !data.tags.nofailover() && is_in_site(data);
    let is_successor = |name: &str| match key.candidate.as_deref() {
        Some(candidate) => name == candidate,
        None => cycle.cluster.member(name).is_some_and(|member| fits(&member.data)),
    };
    let mut streaming = status.replication.iter().filter(|row| row.state == "streaming");
    view.now.since(view.server.state_since) < RECONNECT_TIMEOUT
        && !streaming.any(|row| is_successor(renamed.member(&row.application_name)))
}

fn verdict(cycle: &mut Cycle<'_>, key: &Failover, action: &str, bare: &str) -> Result<Verdict, EarlyExit> {
    let me = cycle.me();
    let title = election_log::title(action);
    let candidate = key.candidate.as_deref();
    match handover::proceed(cycle) {
        Copies::Ready => {}
        other => return Ok(other.into()),
    }
    if key.leader.is_some() {
        cycle.memory.switchover.consider();
    }
    // A holder that is not promoted yet, as after a cancelled switchover, writes no shutdown checkpoint to wait for.
    let has_final_position = key.leader.is_some() && !cycle.facts.is_primary && !cycle.in_standby_cluster();
    let reached =
        if has_final_position { cycle.view.status.as_ref().map(|status| status.wal_end().received) } else { None };
    if candidate == Some(me) && key.leader.is_some() && cycle.facts.paused {
        // The request has been kept for this member's promotion.
    } else if let Some(leader) = key.leader.as_deref().filter(|leader| *leader != me) {
        cycle.warn(format!("{action}: leader name does not match: {leader} != {me}"));
    } else if candidate == Some(me) {
        cycle.warn(format!("{action}: I am already the leader, no need to {bare}"));
    } else if candidate.is_none() && cycle.facts.paused {
        cycle.warn(format!("{title} is possible only to a specific candidate in a paused state"));
    } else if let Some(verdict) = check_candidates(cycle, key, reached)? {
        return Ok(verdict);
    } else {
        cycle.warn(format!("{action}: no healthy members found, {bare} is not possible"));
    }
    Ok(Verdict::Refuse)
}

/// A standby with a hung postmaster streams and reports its status, but cannot be promoted. `None`: there is no candidate.
fn check_candidates(cycle: &mut Cycle<'_>, key: &Failover, reached: Option<Lsn>) -> Result<Option<Verdict>, EarlyExit> {
    let within_lag: Vec<String> = cycle.memory.link_check.iter().flat_map(|it| it.received.keys().cloned()).collect();
    let occasion = Occasion::Handover { reached, within_lag: &within_lag };
    let survey = candidates::survey_among(cycle, poll::members(cycle), occasion)?;
    if survey.successors.is_empty() {
        return Ok(None);
    }
    let may_be_named = |peer: &&PeerStatus| candidates::may_be_named(cycle, key, peer, occasion);
    let eligible: Vec<_> = survey.responses.iter().filter(may_be_named).collect();
    // A manual failover accepts the loss of what its candidate lacks.
    let links = if key.leader.is_some() { link_check::check(cycle, &eligible) } else { Links::Usable };
    match links {
        Links::Usable => {}
        Links::Pending => return Ok(Some(Verdict::Wait)),
        Links::Stalled => {
            cycle.memory.switchover.cancel();
            return Ok(Some(Verdict::Refuse));
        }
    }
    let probe = |peer: &PeerStatus| {
        let server = upstream::to_member(cycle.cluster.member(&peer.name)?, cycle.view)?;
        Some(call::await_connection(server))
    };
    let (peers, probes): (Vec<_>, Vec<_>) = eligible.into_iter().filter_map(|peer| Some((peer, probe(peer)?))).unzip();
    let outcomes = cycle.ask(probes)?;
    if outcomes.iter().all(Result::is_ok) {
        return Ok(Some(handover::begin(cycle, key, &peers).into()));
    }
    let mut remaining = Vec::new();
    for (peer, outcome) in peers.into_iter().zip(outcomes) {
        match outcome {
            Err(Failure::Failed(reason)) => cycle.warn(format!("Member {reason}. Check its postmaster process")),
            outcome => remaining.push((peer, outcome.is_ok())),
        }
    }
    let is_local = |peer: &PeerStatus| peer.site == cycle.view.me.site;
    remaining.sort_by_key(|(peer, responds)| (is_local(peer), peer.tags.failover_priority(), *responds, peer.replayed));
    Ok(remaining.pop().map(|(best, responds)| if responds { Verdict::Name(best.name.clone()) } else { Verdict::Wait }))
}

fn clear(cycle: &mut Cycle<'_>, key: &Failover) {
    cycle.memory.link_check = None;
    let expect = Some(key.revision);
    cycle.defer(Command::WriteFailover { leader: None, candidate: None, site: None, scheduled_at: None, expect });
}
