//! The result of an election as log lines. Where Patroni has a sentence for a verdict, it is used unchanged.

use crate::cluster::PeerStatus;
use crate::ha::cycle::Cycle;
use crate::ha::election::{Candidate, Choice, Election, ElectionResult, Obstacle, Request, Verdict, WaitReason};

/// For a member in the leader race.
pub fn race(cycle: &mut Cycle<'_>, election: &Election<'_>, result: &ElectionResult) {
    let me = cycle.me();
    let Some((own, response)) = result.candidate(me).zip(election.responses.iter().find(|p| p.name == me)) else {
        return;
    };
    for (other, peer) in result.candidates.iter().zip(election.responses).filter(|(other, _)| other.name != me) {
        rival(cycle, election, (other, peer), (own, response));
    }
    for voter in own.votes.iter().filter(|voter| *voter != me) {
        cycle.info(format!("Got quorum vote from {voter}"));
    }
    own_verdict(cycle, election, &own.verdict, response);
    let is_primary = |name: &str| election.responses.iter().any(|p| p.name == name && p.in_recovery == Some(false));
    match (&result.choice, election.request) {
        (Choice::One(name), Some(request)) if name != me && request.candidate == Some(name) => {
            cycle.info(format!("{}: to {name}, i am {me}", request.action()));
        }
        (Choice::One(_) | Choice::Tie(_), Some(request @ Request { site: Some(site), .. }))
            if !request.selects(response) && !result.winners().iter().any(|name| name == me) =>
        {
            cycle.info(format!("{}: to site {site}, i am {me}", request.action()));
        }
        (Choice::Wait { member, .. }, _) if member == me => {}
        (Choice::Wait { member, reason: WaitReason::StillPrimary }, _) => {
            cycle.warn(format!("Primary ({member}) is still alive"));
        }
        (Choice::One(name), _) if name != me && is_primary(name) => {
            cycle.warn(format!("Primary ({name}) is still alive"))
        }
        (Choice::Wait { member, reason: WaitReason::Unfenced }, _) => unfenced(cycle, member),
        (Choice::Wait { member, reason: WaitReason::LeftInPause }, _) => {
            cycle.warn(format!("No member may take over: {}", crate::ha::failsafe::unfenced_primary_advice(member)));
        }
        (Choice::Wait { member, reason: WaitReason::Starting { left } }, _) => {
            let left = left.as_secs();
            cycle.info(format!(
                "{member} may have more WAL and is starting, waiting up to {left} s for it to take over. \
                 `patronictl failover --candidate {me}` ends the wait, which may lose data"
            ));
        }
        (Choice::Wait { member, reason: WaitReason::Busy { left } }, _) => {
            cycle.info(format!("Waiting up to {:.1} s for the WAL position of {member}", left.as_secs_f32()));
        }
        (Choice::Nobody, _) if !election.global.pause => cycle.warn(
            "No member may take over. `patronictl explain` shows why; \
             `patronictl failover --candidate NAME` promotes a member anyway, which may lose data",
        ),
        _ => {}
    }
}

/// Warns that this member's server blocks a promotion.
pub fn unfenced(cycle: &mut Cycle<'_>, member: &str) {
    cycle
        .warn(format!("PostgreSQL of {member} accepts writes without its agent. Start that agent or stop that server"));
}

fn rival(
    cycle: &mut Cycle<'_>,
    election: &Election<'_>,
    other: (&Candidate, &PeerStatus),
    own: (&Candidate, &PeerStatus),
) {
    let name = &other.0.name;
    let obstacle = other.0.obstacle();
    let request = election.request.filter(|request| request.candidate == Some(name));
    if let Some((request, obstacle)) = request.zip(obstacle) {
        cycle.warn(format!("{}: member {name} is {}", request.action(), limitation(obstacle)));
    } else if let Some(obstacle @ (Obstacle::Diverged | Obstacle::OldTimeline { .. } | Obstacle::NotInFailsafeMap)) =
        obstacle
    {
        cycle.info(format!("Ignoring {name}: it is {}", limitation(obstacle)));
    } else if election.is_former_leader(name) && obstacle.is_none() && own.0.verdict == Verdict::Eligible {
        let theirs = other.1.tags.failover_priority();
        let mine = own.1.tags.failover_priority();
        if other.1.position > own.1.position {
            cycle.info(format!("Wal position of {name} is ahead of my wal position"));
            cycle.info("Ignoring the former leader being ahead of us");
        } else if other.1.position == own.1.position && theirs > mine {
            cycle.info(format!(
                "Ignoring former leader {name} having priority {theirs} higher than this nodes {mine} priority"
            ));
        }
    }
}

fn own_verdict(cycle: &mut Cycle<'_>, election: &Election<'_>, verdict: &Verdict, response: &PeerStatus) {
    let own = response.wal_end().timeline().unwrap_or_default();
    let cluster = election.cluster.timeline();
    match verdict {
        Verdict::Eligible => {}
        Verdict::Behind { member, .. } | Verdict::OnOlderTimeline { member } => {
            cycle.info(format!("Wal position of {member} is ahead of my wal position"));
        }
        Verdict::Outranked { member } => {
            let mine = response.tags.failover_priority();
            let rival = election.responses.iter().find(|p| p.name == *member).unwrap_or(response);
            let theirs = rival.tags.failover_priority();
            cycle.info(match theirs > mine {
_ if response.disk_stalled && !rival.disk_stalled => format!("{member} has the same WAL position, and the local disk of pg_wal does not respond"),
                _ if election.is_in_preferred_site(rival) && !election.is_in_preferred_site(response) => {
                    format!("{member} has the same WAL position and is in the preferred site")
                }
                true => format!(
                    "{member} has equally tolerable WAL position and priority {theirs}, while this node has priority {mine}"
                ),
                false => format!("{member} has the same WAL position and has replayed more of it"),
            });
        }
        Verdict::Undecided { awaited, .. } => {
            cycle.info(format!("Waiting for {awaited} to report whether another member was promoted"));
        }
        Verdict::Superseded { member, own, newer } => {
            cycle.warn(format!("My timeline {own} is behind timeline {newer} of {member}"));
        }
        Verdict::Ineligible(Obstacle::OldTimeline { .. } | Obstacle::Diverged) if own.0 > 0 && own < cluster => {
            cycle.info(format!("My timeline {own} is behind last known cluster timeline {cluster}"));
        }
        Verdict::Ineligible(Obstacle::Lagging { .. }) => cycle.info("My wal position exceeds maximum replication lag"),
        Verdict::Ineligible(Obstacle::NoWatchdog) => cycle.warn("Watchdog device is not usable"),
        Verdict::Ineligible(Obstacle::DiskFull) => cycle.warn("The disk is full"),
        Verdict::Ineligible(obstacle) => cycle.info(format!("I cannot take over: I am {}", limitation(*obstacle))),
    }
}

/// For a leader that looks for a successor.
pub fn handover(cycle: &mut Cycle<'_>, election: &Election<'_>, result: &ElectionResult) {
    let action = election.request.map_or("failover", |request| request.action());
    let is_excluded = |c: &Candidate| matches!(c.obstacle(), Some(Obstacle::NotSynchronous));
    if result.candidates.iter().all(is_excluded) {
        let is_synchronous = election.global.synchronous_mode != crate::config::settings::SynchronousMode::Off;
        let standbys = Some(election.cluster.sync.sync_standby.join(",")).filter(|names| !names.is_empty());
        cycle.warn(match election.request.and_then(|request| request.candidate) {
            Some(name) if is_synchronous => {
                let standbys = standbys.as_deref().unwrap_or("None");
                format!("{} candidate={name} does not match with sync_standbys={standbys}", title(action))
            }
            _ => format!("{action}: candidates list is empty"),
        });
    }
    for (name, obstacle) in result.candidates.iter().filter_map(|c| Some((&c.name, c.obstacle()?))) {
        match obstacle {
            Obstacle::NotSynchronous => {}
            Obstacle::NoQuorum { .. } if !result.winners().is_empty() => {}
            Obstacle::NoQuorum { quorum, .. } => cycle.info(format!("Quorum requirement {quorum} can not be reached")),
            Obstacle::Lagging { .. } | Obstacle::NotCaughtUp => {
                cycle.info(format!("Member {name} exceeds maximum replication lag"));
            }
            Obstacle::OldTimeline { own, cluster } => {
                cycle.info(format!("Timeline {own} of member {name} is behind the cluster timeline {cluster}"));
            }
            _ => cycle.info(format!("Member {name} is {}", limitation(obstacle))),
        }
    }
}

/// The action at the start of a sentence.
pub fn title(action: &str) -> &'static str {
    if action == "switchover" { "Switchover" } else { "Manual Failover" }
}

pub fn limitation(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NotReachable | Obstacle::NoServer => "not reachable",
        Obstacle::NoFailover => "not allowed to promote",
        Obstacle::NoWatchdog => "not watchdog capable",
        Obstacle::DiskFull => "out of disk space",
        Obstacle::NotStandby => "running as a primary",
        Obstacle::NotInFailsafeMap => "not in the failsafe map",
        Obstacle::Diverged => "diverged from the cluster's history",
        Obstacle::Lagging { .. } | Obstacle::NotCaughtUp => "lagging",
        Obstacle::OldTimeline { .. } => "on an old timeline",
        Obstacle::StillReplaying => "still replaying WAL of an earlier timeline",
        Obstacle::NotSynchronous => "not synchronous",
        Obstacle::LacksConfirmedCommits { .. } => "missing confirmed commits",
        Obstacle::NoQuorum { .. } => "short of quorum votes",
    }
}
