//! What has become of a step whose settings were written.

use super::Survey;
use super::obstacles::{blockers, unlisted};
use crate::cluster::defaults::Protection;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is in force, and the cluster is healthy.
    Seen,
    /// With what is missing.
    Pending(String),
    /// Commits wait for standbys that confirm nothing.
    CommitsHang,
}

#[must_use]
pub fn effect(step: Protection, survey: &Survey<'_>) -> Effect {
    if survey.receipts.as_ref().is_ok_and(|it| it.commits_hang) {
        return Effect::CommitsHang;
    }
    let missing = blockers(survey).into_iter().next();
    let missing = missing.or_else(|| Some(format!("{} does not use the setting", survey.lacking(step).next()?.name())));
    let missing = missing.or_else(|| match step {
        _ if makes_commits_wait(step) => (!survey.standbys_confirm()).then(|| "no standby confirms commits".to_owned()),
        Protection::Failsafe => Some(format!("the failsafe key lacks {}", unlisted(survey)?)),
        _ => None,
    });
    missing.map_or(Effect::Seen, Effect::Pending)
}

fn makes_commits_wait(step: Protection) -> bool {
    matches!(step, Protection::Quorum | Protection::Strict)
}

/// Whether a step that has failed under `leader` may be taken back. During a fault, a protection stays: a failover may
/// be relying on it. The exception is one that blocks the commits of a primary that still leads.
#[must_use]
pub fn may_undo(step: Protection, effect: &Effect, leader: &str, survey: &Survey<'_>) -> bool {
    let still_leads = survey.cluster.leader_name().is_some_and(|name| *name == leader);
    still_leads && if *effect == Effect::CommitsHang { makes_commits_wait(step) } else { blockers(survey).is_empty() }
}
