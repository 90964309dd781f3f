//! The lock holder's use of the election: whether another member can take over, and whether this one may be promoted.

use super::{election_log, poll};
use crate::cluster::PeerStatus;
use crate::config::settings::SynchronousMode;
use crate::ha::Rule;
use crate::ha::cycle::{Cycle, Maybe, Stop};
use crate::ha::election::{Election, Obstacle, Occasion, Request, elect};
use crate::types::Lsn;
use std::sync::Arc;
use std::time::Duration;

/// How often to check a standby that is replaying its own WAL.
const REPLAY_CHECK: Duration = Duration::from_millis(250);

/// The request in the `failover` key, if it is due.
pub(super) fn request<'c>(cycle: &'c Cycle<'_>) -> Option<Request<'c>> {
    Request::due(&cycle.cluster, &cycle.view.global, cycle.view.wall)
}

/// Whether another member could take over. With `reached` it must have received this position.
pub(super) fn exists(cycle: &mut Cycle<'_>, reached: Option<Lsn>) -> Result<bool, Stop> {
    let (cluster, global) = (Arc::clone(&cycle.cluster), &cycle.view.global);
    let request = Request::due(&cluster, global, cycle.view.wall);
    let mut members = poll::members(cycle);
    members.retain(|member| request.and_then(|request| request.candidate).is_none_or(|name| member.name == name));
    let answers = poll::ask(cycle, &members)?;
    let occasion = Occasion::Handover { reached };
    let election = Election { cluster: &cluster, global, answers: &answers, request, occasion };
    let result = elect(&election);
    election_log::handover(cycle, &election, &result);
    Ok(!result.winners().is_empty())
}

/// A standby can hold the lock without having won a race: its agent came back before the lease ended. If its data
/// directory was restored from an older state meanwhile, it gives the lock up.
pub(super) fn check_own_data(cycle: &mut Cycle<'_>) -> Maybe {
    let view = cycle.view;
    let was_elected = cycle.cluster.timeline_key().is_some_and(|key| key.reserved_by.as_deref() == Some(cycle.me()));
    let status = view.status.as_ref().filter(|status| status.in_recovery && !was_elected && !cycle.facts.paused);
    let Some(status) = status else { return Ok(None) };
    let answers = [PeerStatus { watchdog_failed: false, ..poll::own_answer(cycle, status, &[])? }];
    let (cluster, occasion) = (Arc::clone(&cycle.cluster), Occasion::Handover { reached: None });
    let election = Election { cluster: &cluster, global: &view.global, answers: &answers, request: None, occasion };
    let obstacle = elect(&election).candidate(cycle.me()).and_then(|me| me.obstacle());
    let is_fatal = match obstacle {
        Some(Obstacle::LacksConfirmedCommits { .. }) => true,
        Some(Obstacle::Lagging { .. }) if election.mode() != SynchronousMode::Off => true,
        Some(Obstacle::Lagging { .. } | Obstacle::Diverged | Obstacle::StillReplaying) => false,
        _ => return Ok(None),
    };
    if status.replays_own_wal && view.now.since(view.server.state_since) < view.global.primary_start_timeout {
        cycle.wake_within(REPLAY_CHECK);
        return Ok(Some(Rule::JobInProgress("promote".to_owned())));
    }
    if !is_fatal && !exists(cycle, None)? {
        return Ok(None);
    }
    cycle.warn("Releasing the leader key: the data directory lacks WAL that the last primary had");
    cycle.release(None)?;
    Ok(Some(Rule::NotHealthiestFollowing))
}
