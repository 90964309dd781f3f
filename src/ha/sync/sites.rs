//! `synchronous_cross_site`: which sites the synchronous standbys come from.

use super::NameSet;
use crate::cluster::Cluster;
use crate::config::settings::CrossSite;

/// The setting as it applies to one primary.
#[derive(Clone, Copy, Debug)]
pub struct SitePolicy<'a> {
    mode: CrossSite,
    own: &'a str,
}

impl<'a> SitePolicy<'a> {
    /// Sites are ignored.
    pub const ANY: Self = Self { mode: CrossSite::Any, own: "" };

    /// A primary without a site ignores the setting.
    #[must_use]
    pub fn new(mode: CrossSite, own: Option<&'a str>) -> Self {
        own.map_or(Self::ANY, |own| Self { mode, own })
    }

    /// Whether a standby of this site is of the kind that the setting asks for.
    pub(super) fn prefers(self, site: Option<&str>) -> bool {
        match self.mode {
            CrossSite::Any => true,
            CrossSite::LocalOnly | CrossSite::PreferLocal => site == Some(self.own),
            CrossSite::RemoteOnly | CrossSite::PreferRemote | CrossSite::Balanced => {
                site.is_some_and(|site| site != self.own)
            }
        }
    }

    /// Whether a standby of this site may be synchronous at all.
    #[must_use]
    pub fn allows(self, site: Option<&str>) -> bool {
        !self.mode.is_exclusive() || self.prefers(site)
    }

    /// The members that may not be synchronous.
    #[must_use]
    pub fn excluded(self, cluster: &Cluster) -> NameSet {
        let excluded = cluster.members.iter().filter(|member| !self.allows(member.data.site.as_deref()));
        excluded.map(|member| member.name.as_str()).collect()
    }

    /// How many standbys of another kind a quorum list may have besides enough preferred ones. With fewer than `count`,
    /// every commit needs a preferred one.
    pub(super) fn others_in_quorum(self, count: usize) -> usize {
        if self.mode == CrossSite::Balanced { count.saturating_sub(1) } else { 0 }
    }

    /// Drops the standbys that are not allowed and sorts the others. The order within a site is kept.
    pub(super) fn arrange<'s, T>(self, standbys: Vec<T>, site_of: impl Fn(&T) -> Option<&'s str>) -> Vec<T> {
        let mut seen: Vec<Option<&str>> = Vec::new();
        let mut keyed: Vec<_> = standbys
            .into_iter()
            .filter(|standby| self.allows(site_of(standby)))
            .map(|standby| {
                let site = site_of(&standby);
                let earlier = seen.iter().filter(|other| **other == site).count();
                seen.push(site);
                let turn = if self.mode == CrossSite::Balanced { earlier } else { 0 };
                ((self.mode != CrossSite::Any && site.is_none(), turn, !self.prefers(site)), standby)
            })
            .collect();
        keyed.sort_by_key(|(key, _)| *key);
        keyed.into_iter().map(|(_, standby)| standby).collect()
    }
}
