//! The forecast of a failover in words.

use super::units::bytes;
use crate::ha::forecast::{Standstill, Succession};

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
        (Some(Standstill::MemberStarting { member }), _) => format!(
            "No member would take over for up to primary_start_timeout: {member} has a newer timeline and is starting."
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
        if let Some(missing) = succession.missing {
            lines.push(format!("Unacknowledged WAL that would be lost: {}.", bytes(missing)));
        }
    } else if succession.missing == Some(0) {
        lines.push("No data would be lost. Replication is asynchronous, so this can change at any time.".to_owned());
    } else if let Some(missing) = succession.missing {
        lines.push(format!("About {} of WAL would be lost (replication is asynchronous).", bytes(missing)));
    }
    lines
}
