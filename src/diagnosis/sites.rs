//! The loss of a site in words, for `patronictl explain` and `/ui`.

use super::doctor::Severity;
use super::succession::{loss, successor};
use crate::ha::site_loss::{SiteLoss, Votes};

/// How the cluster would fare.
#[must_use]
pub fn severity(site: &SiteLoss) -> Severity {
    let has_leader = site.failover.as_ref().is_none_or(|failover| failover.standstill.is_none());
    let goes_on = has_leader && site.votes.is_none_or(Votes::keep_majority) && !site.blocks_commits;
    if goes_on { Severity::Ok } else { Severity::Warning }
}

/// The effect on the DCS, on the leader and on the data.
#[must_use]
pub fn lines(site: &SiteLoss, leader: Option<&str>) -> Vec<String> {
    let mut lines = vec![site.votes.map_or(EXTERNAL_DCS.to_owned(), votes)];
    let has_majority = site.votes.is_none_or(Votes::keep_majority);
    match &site.failover {
        _ if !has_majority => lines.push("No member could lead until the DCS has a majority again.".to_owned()),
        None => lines.extend(leader.map(|leader| format!("{leader} would remain the leader."))),
        Some(failover) => lines.push(successor(failover)),
    }
    match &site.failover {
        None => lines.push("No data would be lost.".to_owned()),
        Some(failover) if failover.next.is_some() => lines.extend(loss(failover).into_iter().take(1)),
        Some(_) => lines.push("The other sites may lack acknowledged commits.".to_owned()),
    }
    if site.blocks_commits && has_majority {
        lines.push("Commits would block: no standby could confirm them (synchronous_mode_strict).".to_owned());
    }
    lines
}

const EXTERNAL_DCS: &str = "The sites of the DCS servers are unknown. This assumes that a majority of them is left.";

fn votes(votes: Votes) -> String {
    let Votes { total, left, without_site, .. } = votes;
    let verb = if votes.keep_majority() { "keep" } else { "lose" };
    let assumed = match without_site {
        0 => String::new(),
        count => format!(" ({count} without a site, assumed to be elsewhere)"),
    };
    format!("The DCS would {verb} its majority: {left} of {total} voters would be left{assumed}.")
}
