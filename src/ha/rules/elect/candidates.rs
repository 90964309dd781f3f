//! The lock holder's use of the election: whether another member can take over.

use super::{election_log, poll};
use crate::cluster::{Failover, Member, PeerStatus};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::election::{Candidate, Election, Obstacle, Occasion, Request, Verdict, elect};
use crate::types::Lsn;
use std::sync::Arc;

/// The request in the `failover` key, if it is due.
pub fn request<'c>(cycle: &'c Cycle<'_>) -> Option<Request<'c>> {
    Request::due(&cycle.cluster, &cycle.view.global, cycle.view.wall)
}

/// Whether another member could take over. With `reached` it must have received this position.
pub fn exists(cycle: &mut Cycle<'_>, reached: Option<Lsn>) -> Result<bool, EarlyExit> {
    Ok(!survey(cycle, reached)?.successors.is_empty())
}

/// Whether a primary that still runs may be given up for a member for which `has_working_disk` holds. Without a
/// synchronous mode that member must not be behind a standby that could lead but for its disk, whose commits would be
/// lost. Other standbys do not count: one that may not lead can stay ahead for as long as clients write.
pub fn can_replace(
    cycle: &mut Cycle<'_>,
    members: Vec<Member>,
    has_working_disk: impl Fn(&PeerStatus) -> bool,
) -> Result<bool, EarlyExit> {
    let survey = survey_among(cycle, members, Occasion::handover(None))?;
    let is_full = |name: &String| {
        survey.candidates.iter().any(|other| other.name == *name && other.obstacle() == Some(Obstacle::DiskFull))
    };
    let can_replace = |(peer, candidate): (&PeerStatus, &Candidate)| {
        let is_furthest = matches!(candidate.verdict, Verdict::Eligible | Verdict::Outranked { .. })
            && !candidate.ahead.iter().any(is_full);
        let keeps_commits = if survey.is_synchronous { candidate.verdict.can_take_over() } else { is_furthest };
        keeps_commits && has_working_disk(peer)
    };
    Ok(survey.responses.iter().zip(&survey.candidates).any(can_replace))
}

/// [`can_replace`] without a new test of the members' disks.
pub fn has_replacement(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    can_replace(cycle, poll::members(cycle), |peer| !peer.disk_stalled)
}

/// The responses of the members, or of the requested candidate.
pub struct Survey {
    pub responses: Vec<PeerStatus>,
    /// Those that would win the election.
    pub successors: Vec<PeerStatus>,
    /// One for each response.
    pub candidates: Vec<Candidate>,
    is_synchronous: bool,
}

pub fn survey(cycle: &mut Cycle<'_>, reached: Option<Lsn>) -> Result<Survey, EarlyExit> {
    survey_among(cycle, poll::members(cycle), Occasion::handover(reached))
}

pub fn survey_among(
    cycle: &mut Cycle<'_>,
    mut members: Vec<Member>,
    occasion: Occasion<'_>,
) -> Result<Survey, EarlyExit> {
    let cluster = Arc::clone(&cycle.cluster);
    let request = Request::due(&cluster, &cycle.view.global, cycle.view.wall);
    members.retain(|member| request.and_then(|request| request.candidate).is_none_or(|name| member.name == name));
    let responses = poll::ask(cycle, &members)?;
    let election = Election { cluster: &cluster, global: &cycle.view.global, responses: &responses, request, occasion };
    let result = elect(&election);
    election_log::handover(cycle, &election, &result);
    let successors = responses.iter().filter(|peer| result.winners().contains(&peer.name)).cloned().collect();
    let is_synchronous = election.mode() != SynchronousMode::Off;
    Ok(Survey { responses, successors, candidates: result.candidates, is_synchronous })
}

/// Whether this member could take over if the request named it.
pub fn may_be_named(cycle: &Cycle<'_>, key: &Failover, peer: &PeerStatus, occasion: Occasion<'_>) -> bool {
    let request = Some(Request { candidate: Some(&peer.name), ..Request::of(key) });
    let responses = std::slice::from_ref(peer);
    let election = Election { cluster: &cycle.cluster, global: &cycle.view.global, responses, request, occasion };
    let is_in_site = key.site.is_none() || key.site == peer.site;
    is_in_site && !elect(&election).winners().is_empty()
}
