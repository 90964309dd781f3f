//! The lock holder's use of the election: whether another member can take over.

use super::{election_log, poll};
use crate::cluster::{Failover, Member, PeerStatus};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::election::{Election, Occasion, Request, elect};
use crate::types::Lsn;
use std::sync::Arc;

/// The request in the `failover` key, if it is due.
pub(super) fn request<'c>(cycle: &'c Cycle<'_>) -> Option<Request<'c>> {
    Request::due(&cycle.cluster, &cycle.view.global, cycle.view.wall)
}

/// Whether another member could take over. With `reached` it must have received this position.
pub(super) fn exists(cycle: &mut Cycle<'_>, reached: Option<Lsn>) -> Result<bool, EarlyExit> {
    Ok(!survey(cycle, reached)?.successors.is_empty())
}

/// The responses of the members, or of the requested candidate.
pub(super) struct Survey {
    pub responses: Vec<PeerStatus>,
    /// Those that would win the election.
    pub successors: Vec<PeerStatus>,
    /// Those that could take over, even if another comes first.
    pub eligible: Vec<PeerStatus>,
}

pub(super) fn survey(cycle: &mut Cycle<'_>, reached: Option<Lsn>) -> Result<Survey, EarlyExit> {
    survey_among(cycle, poll::members(cycle), reached)
}

pub(super) fn survey_among(
    cycle: &mut Cycle<'_>,
    mut members: Vec<Member>,
    reached: Option<Lsn>,
) -> Result<Survey, EarlyExit> {
    let cluster = Arc::clone(&cycle.cluster);
    let request = Request::due(&cluster, &cycle.view.global, cycle.view.wall);
    members.retain(|member| request.and_then(|request| request.candidate).is_none_or(|name| member.name == name));
    let responses = poll::ask(cycle, &members)?;
    let occasion = Occasion::Handover { reached };
    let election = Election { cluster: &cluster, global: &cycle.view.global, responses: &responses, request, occasion };
    let result = elect(&election);
    election_log::handover(cycle, &election, &result);
    let successors = responses.iter().filter(|peer| result.winners().contains(&peer.name)).cloned().collect();
    let is_eligible = |peer: &&PeerStatus| result.candidate(&peer.name).is_some_and(|it| it.verdict.can_take_over());
    let eligible = responses.iter().filter(is_eligible).cloned().collect();
    Ok(Survey { responses, successors, eligible })
}

/// Whether this member could take over if the request named it.
pub(super) fn may_be_named(cycle: &Cycle<'_>, key: &Failover, peer: &PeerStatus, reached: Option<Lsn>) -> bool {
    let request = Some(Request { candidate: Some(&peer.name), ..Request::of(key) });
    let responses = std::slice::from_ref(peer);
    let occasion = Occasion::Handover { reached };
    let election = Election { cluster: &cycle.cluster, global: &cycle.view.global, responses, request, occasion };
    let is_in_site = key.site.is_none() || key.site == peer.site;
    is_in_site && !elect(&election).winners().is_empty()
}
