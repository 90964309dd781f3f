//! The sites of the members, and of the voters of the embedded store.

use super::Cluster;
use std::collections::BTreeSet;

impl Cluster {
    /// The sites of the members that have a key.
    #[must_use]
    pub fn sites(&self) -> BTreeSet<&str> {
        self.members.iter().filter_map(|member| member.data.site.as_deref()).collect()
    }

    /// The site of a member. The name is compared as in the `sync` key, without regard to case.
    #[must_use]
    pub fn site_of(&self, name: &str) -> Option<&str> {
        let member = self.members.iter().find(|member| member.name.as_str().to_lowercase() == name.to_lowercase());
        member?.data.site.as_deref()
    }

    /// The site of a node of the embedded store.
    #[must_use]
    pub fn site_of_voter(&self, address: &str) -> Option<&str> {
        let running = self.members.iter().find(|member| member.data.raft_address.as_deref() == Some(address));
        let mut joined = self.enrolled().into_iter().flat_map(|membership| membership.members.values());
        match running {
            Some(member) => member.data.site.as_deref(),
            None => joined.find(|member| member.raft_address().as_deref() == Some(address))?.site.as_deref(),
        }
    }

    /// The address of a member's node of the embedded store, if the DCS shows it.
    #[must_use]
    pub fn raft_address_of(&self, name: &str) -> Option<String> {
        let published = self.member(name).and_then(|member| member.data.raft_address.clone());
        published.or_else(|| self.enrolled()?.members.get(name)?.raft_address())
    }

    /// Whether the `sync` key proves that every acknowledged commit is on a standby outside the leader's site.
    #[must_use]
    pub fn commits_cross_sites(&self) -> bool {
        let key = &self.sync;
        let leader = self.leader_name().map(|name| name.as_str()).filter(|name| key.leader_matches(name));
        let Some(own) = leader.and_then(|name| self.site_of(name)) else { return false };
        let remote = key.sync_standby.iter().filter(|name| self.site_of(name).is_some_and(|site| site != own));
        // Up to `quorum` standbys may lack a commit.
        remote.count() > key.quorum as usize
    }
}
