//! Whether the cluster survives the loss of a site.

use super::{Check, ClusterReport, Findings};
use crate::config::settings::CrossSite;
use crate::ha::site_loss::commits_are_protected;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    votes(report, out);
    commits(report, out);
    if !report.cluster.sites().is_empty() || report.global.synchronous_cross_site != CrossSite::Any {
        for member in report.members.iter().filter(|member| member.member.data.site.is_none()) {
            let advice = "Set `site` in its configuration and restart its agent.";
            out.warning(Check::Site, Some(member.name()), "it has no site", advice);
        }
    }
}

fn votes(report: &ClusterReport<'_>, out: &mut Findings) {
    let counted = || report.sites.iter().filter_map(|loss| Some((&loss.site, loss.votes?)));
    for (site, votes) in counted().filter(|(_, votes)| votes.depend_on_site()) {
        let text = format!("site {site} has {} of {} voters, so its loss stops the cluster", votes.own, votes.total);
        let advice = "Give each site less than half of the voters. Two sites need a voter in a third.";
        out.warning(Check::SiteVotes, None, text, advice);
    }
    if counted().next().is_some() && counted().all(|(_, votes)| !votes.depend_on_site()) {
        out.ok(Check::SiteVotes, None, "each site has less than half of the voters");
    }
}

fn commits(report: &ClusterReport<'_>, out: &mut Findings) {
    let check = Check::SiteCommits;
    match commits_are_protected(report.cluster, &report.global) {
        None => {}
        Some(true) => out.ok(check, None, "every acknowledged commit is in a second site"),
        Some(false) => {
            let advice = match report.global.synchronous_cross_site {
                CrossSite::Any => "Set synchronous_cross_site to prefer_remote or remote_only.",
                _ => "No standby of another site is synchronous. See `patronictl list`.",
            };
            out.warning(check, None, "acknowledged commits may exist only in the leader's site", advice);
        }
    }
}
