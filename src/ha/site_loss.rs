//! Predicts what the loss of an entire site would do, for `explain`, `doctor`, `/ui` and the metrics.

pub use super::forecast::Voters;
use super::forecast::{Succession, succession};
use super::sync::SitePolicy;
use crate::cluster::{Cluster, Member, PeerStatus};
use crate::config::DynamicConfig;
use crate::config::settings::{CrossSite, SynchronousMode};
use crate::types::Lsn;
use serde::Serialize;
use std::collections::BTreeSet;

/// The voters of the embedded store, as seen from one site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Votes {
    pub total: usize,
    /// Those in this site.
    pub own: usize,
    /// Those that are up and not known to be in this site.
    pub left: usize,
    /// Those whose site is unknown.
    pub without_site: usize,
}

impl Votes {
    fn of(cluster: &Cluster, voters: &Voters, site: &str) -> Option<Self> {
        let sites = || voters.iter().map(|(address, is_up)| (cluster.site_of_voter(address), *is_up));
        (!voters.is_empty()).then(|| Self {
            total: voters.len(),
            own: sites().filter(|(of, _)| *of == Some(site)).count(),
            left: sites().filter(|(of, is_up)| *of != Some(site) && *is_up).count(),
            without_site: sites().filter(|(of, _)| of.is_none()).count(),
        })
    }

    #[must_use]
    pub fn keep_majority(self) -> bool {
        self.left * 2 > self.total
    }

    /// Whether the other sites have no majority even if all their voters are up.
    #[must_use]
    pub fn depend_on_site(self) -> bool {
        self.own * 2 >= self.total
    }
}

/// The consequences of losing one site.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SiteLoss {
    pub site: String,
    /// `None` with an external DCS, whose servers' sites are unknown.
    pub votes: Option<Votes>,
    /// The election that would follow; `None` if the leader is in another site.
    pub failover: Option<Succession>,
    /// In strict mode, no standby would be left that may confirm commits.
    pub blocks_commits: bool,
}

/// The sites of members and voters. Empty unless there are at least two.
fn sites<'c>(cluster: &'c Cluster, voters: &Voters) -> BTreeSet<&'c str> {
    let mut sites = cluster.sites();
    sites.extend(voters.iter().filter_map(|(address, _)| cluster.site_of_voter(address)));
    if sites.len() < 2 { BTreeSet::new() } else { sites }
}

/// One entry for each site. `position` is where the leader writes now.
#[must_use]
pub fn site_losses(
    cluster: &Cluster,
    global: &DynamicConfig,
    position: Option<Lsn>,
    peers: &[PeerStatus],
    voters: &Voters,
) -> Vec<SiteLoss> {
    let leader = cluster.leader_name().map(|name| name.as_str());
    let loss = |site: &str| {
        let survives = |name: &str| cluster.site_of(name) != Some(site);
        let left: Vec<PeerStatus> = peers.iter().filter(|peer| survives(&peer.name)).cloned().collect();
        let failover = (!leader.is_some_and(survives)).then(|| succession(cluster, global, position, &left));
        let next = failover.as_ref().map_or(leader, |failover| failover.next.as_deref());
        let can_confirm = |member: &Member| {
            let policy = SitePolicy::new(global.synchronous_cross_site, next.and_then(|next| cluster.site_of(next)));
            let name = member.name.as_str();
            let data = &member.data;
            survives(name) && Some(name) != next && !data.tags.nosync() && policy.allows(data.site.as_deref())
        };
        let is_strict = is_synchronous(global) && global.synchronous_mode_strict;
        let blocks_commits = is_strict && next.is_some() && !cluster.members.iter().any(can_confirm);
        SiteLoss { site: site.to_owned(), votes: Votes::of(cluster, voters, site), failover, blocks_commits }
    };
    sites(cluster, voters).into_iter().map(loss).collect()
}

fn is_synchronous(global: &DynamicConfig) -> bool {
    global.synchronous_mode != SynchronousMode::Off && global.standby_cluster.is_none()
}

/// Whether the loss of a single site costs the embedded store its majority. `None`: not applicable.
#[must_use]
pub fn dcs_depends_on_one_site(cluster: &Cluster, voters: &Voters) -> Option<bool> {
    let votes = sites(cluster, voters).into_iter().filter_map(|site| Votes::of(cluster, voters, site));
    votes.map(Votes::depend_on_site).reduce(|one, other| one || other)
}

/// Whether every acknowledged commit is in a second site. `None`: the settings and the layout do not call for that.
#[must_use]
pub fn commits_are_protected(cluster: &Cluster, global: &DynamicConfig) -> Option<bool> {
    let is_expected = match global.synchronous_cross_site {
        CrossSite::Any => cluster.sites().len() > 1,
        CrossSite::LocalOnly | CrossSite::PreferLocal => false,
        CrossSite::RemoteOnly | CrossSite::PreferRemote | CrossSite::Balanced => true,
    };
    (is_expected && is_synchronous(global) && !cluster.is_unlocked()).then(|| cluster.commits_cross_sites())
}
