//! Elections and their forecasts in words.

use super::units::bytes;
use crate::ha::election::{Obstacle, Verdict};
use crate::ha::failsafe::unfenced_primary_advice;
use crate::ha::forecast::{Candidate, Standstill, Succession};

/// Which member would take over, or why none would.
#[must_use]
pub fn successor(succession: &Succession) -> String {
    let tied = Some(succession.tied.join(" or ")).filter(|names| !names.is_empty());
    match (&succession.standstill, tied.as_ref().or(succession.next.as_ref())) {
        (None, Some(next)) if tied.is_some() => {
            format!("{next} would take over, whichever gets the leader lock first.")
        }
        (None, Some(next)) => format!("{next} would take over."),
        (Some(Standstill::Paused), Some(next)) => {
            format!("No member would take over: the cluster is paused. A manual failover to {next} is possible.")
        }
        (Some(Standstill::Alone), _) => "No member would take over: the cluster has no other member.".to_owned(),
        (Some(Standstill::NoQuorum { votes, quorum }), _) => format!(
            "No member would take over: the best candidate has {votes} of the {} required quorum votes.",
            u64::from(*quorum) + 1
        ),
        (Some(Standstill::PrimaryAlive { member }), _) => format!(
            "No member would take over while PostgreSQL on {member} accepts writes. \
             Start its agent, or stop that server."
        ),
        (Some(Standstill::UnfencedPrimary { member }), _) => {
            format!("No member would take over: {}.", unfenced_primary_advice(member))
        }
        (Some(Standstill::MemberStarting { member }), _) => format!(
            "No member would take over for up to primary_start_timeout: {member} has a newer timeline and is starting."
        ),
        (Some(Standstill::DcsLosesMajority { left, total }), Some(next)) => format!(
            "No member would take over if its host is lost: the embedded store would have no majority, with {left} of \
             {total} voters up. If only its PostgreSQL fails, {next} would take over."
        ),
        _ => "No member would take over: none is eligible.".to_owned(),
    }
}

/// The data that a failover would lose.
#[must_use]
pub fn loss(succession: &Succession) -> Vec<String> {
    let mut lines = Vec::new();
    if succession.commits_are_safe {
        lines.push("No acknowledged commit would be lost: commits wait for a synchronous standby.".to_owned());
        if let Some(missing) = succession.missing.filter(|_| !succession.missing_is_minimum) {
            lines.push(format!("Unacknowledged WAL that would be lost: {}.", bytes(missing)));
        }
        return lines;
    }
    lines.extend(succession.missing.map(|missing| {
        match (missing, succession.missing_is_minimum) {
            (0, true) => {
                "The leader's last commits may be lost: replication is asynchronous, and its position is unknown."
                    .to_owned()
            }
            (0, false) => {
                "No data would be lost. Replication is asynchronous, so this can change at any time.".to_owned()
            }
            (_, true) => format!("At least {} of WAL would be lost (replication is asynchronous).", bytes(missing)),
            (_, false) => format!("About {} of WAL would be lost (replication is asynchronous).", bytes(missing)),
        }
    }));
    lines
}

/// The place of a standby that only has less WAL than the successor, and the reason. In quorum mode such a standby
/// lacks the successor's vote. That is no fault: under load, one of the standbys is always a little behind.
#[must_use]
pub fn place_in_line(succession: &Succession, candidate: &Candidate) -> Option<(&'static str, String)> {
    let lacks_only_votes = |it: &Candidate| matches!(it.obstacle, Some(Obstacle::NoQuorum { .. }));
    let next = succession.candidates.iter().find(|it| Some(&it.name) == succession.next.as_ref())?;
    let behind = next.position?.ahead_of(candidate.position?);
    if behind == 0 || !lacks_only_votes(candidate) {
        return None;
    }
    let in_line = succession.candidates.iter().filter(|it| it.obstacle.is_none() || lacks_only_votes(it));
    let is_second = in_line.filter(|it| it.position > candidate.position).count() == 1;
    let place = if is_second { "second in line" } else { "further back in line" };
    Some((place, format!("it is {} behind {}", bytes(behind), next.name)))
}

/// Why a member cannot take over.
#[must_use]
pub fn reason(obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::NotReachable => "its REST API is unreachable from here".to_owned(),
        Obstacle::NoServer => "its PostgreSQL is not running or does not respond".to_owned(),
        Obstacle::NoFailover => "its tags exclude it from failover (nofailover, or failover_priority 0)".to_owned(),
        Obstacle::NoWatchdog => "its required watchdog is not usable".to_owned(),
        Obstacle::DiskFull => "its disk is full".to_owned(),
        Obstacle::Lagging { behind, allowed } => {
            format!("it is {} behind, and maximum_lag_on_failover allows {}", bytes(behind), bytes(allowed))
        }
        Obstacle::NotCaughtUp => "it has not received all of the leader's WAL".to_owned(),
        Obstacle::OldTimeline { own, cluster } if own.0 == 0 => {
            format!("its timeline is unknown, and check_timeline requires timeline {cluster}")
        }
        Obstacle::OldTimeline { own, cluster } => {
            format!("it is on timeline {own}, but the cluster is on timeline {cluster}")
        }
        Obstacle::NotSynchronous => {
            "it is not in the sync key and may lack acknowledged commits (synchronous_mode)".to_owned()
        }
        Obstacle::NotStandby => "it runs as a primary without the leader lock".to_owned(),
        Obstacle::NotInFailsafeMap => "it is not in the failsafe key (failsafe_mode)".to_owned(),
        Obstacle::StillReplaying => {
            "it is still replaying WAL of an earlier timeline, and may have diverged".to_owned()
        }
        Obstacle::Diverged => "it has diverged from the cluster's timeline history".to_owned(),
        Obstacle::LacksConfirmedCommits { behind } => {
            format!("it lacks {} of WAL that synchronous standbys have confirmed", bytes(behind))
        }
        Obstacle::NoQuorum { votes, quorum } => {
            format!("it has {votes} of the {} votes that prove it has every acknowledged commit", u64::from(quorum) + 1)
        }
    }
}

/// Why a member does not win an election.
#[must_use]
pub fn verdict(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Eligible => "it is eligible".to_owned(),
        Verdict::Behind { member, bytes: behind } => format!("it is {} behind {member}", bytes(*behind)),
        Verdict::OnOlderTimeline { member } => format!("{member} is on a newer timeline"),
        Verdict::Outranked { member } => {
            format!("{member} has the same WAL, and a better site or priority, or has replayed more")
        }
        Verdict::Undecided { awaited: member, .. } => format!("it waits for the timeline of {member}"),
        Verdict::Superseded { member, newer, .. } => format!("{member} has seen the newer timeline {newer}"),
        Verdict::Ineligible(obstacle) => reason(*obstacle),
    }
}
