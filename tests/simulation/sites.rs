//! Members in several sites, and the loss of a whole site.

use super::faults::Fault;
use super::model_config::{Preset, SyncSettings};
use super::run::{Cluster, HEAL_BOUND, TIME_LIMIT};
use super::service::TAKEOVER_BOUND;
use super::world::Inner;
use patroni::config::settings::SynchronousMode;
use std::time::Duration;

/// The site of each member.
pub type Layout = [Option<&'static str>; 3];

const EAST: Option<&str> = Some("east");
const WEST: Option<&str> = Some("west");
/// Every site has a remote member in each of these, so commits can go on under `remote_only`.
pub const LAYOUTS: [Layout; 4] =
    [[EAST, EAST, WEST], [EAST, WEST, WEST], [EAST, WEST, Some("north")], [EAST, WEST, None]];
pub const POLICIES: [&str; 5] = ["any", "remote_only", "prefer_remote", "prefer_local", "balanced"];

impl Inner {
    /// The members that are lost together with this one.
    pub fn site_of(&self, node: usize) -> Vec<usize> {
        let is_near =
            |other: &usize| *other == node || self.sites[node].is_some() && self.sites[*other] == self.sites[node];
        (0..self.members()).filter(is_near).collect()
    }

    /// Whether the policy of this leader asks for a standby like this one.
    fn is_preferred(&self, policy: &str, node: usize, leader: usize) -> bool {
        match (self.sites[leader], policy) {
            (None, _) | (_, "any") => true,
            (own, "prefer_local") => self.sites[node] == own,
            (own, _) => self.sites[node].is_some() && self.sites[node] != own,
        }
    }

    pub fn may_be_synchronous(&self, policy: &str, node: usize, leader: usize) -> bool {
        policy != "remote_only" || self.is_preferred(policy, node, leader)
    }

    /// While all standbys stream: how many a commit waits for, how many the key names, and which are preferred.
    pub fn expected_standbys(&self, requested: SyncSettings, leader: usize) -> (usize, usize, Vec<String>) {
        let others = || (0..self.members()).filter(|node| *node != leader);
        let allowed = others().filter(|node| self.may_be_synchronous(requested.sites, *node, leader)).count();
        let preferred = others().filter(|node| self.is_preferred(requested.sites, *node, leader));
        let preferred: Vec<String> = preferred.map(|node| self.name(node)).collect();
        let count = (requested.count as usize).min(allowed);
        let (waits, voters) = match requested.mode {
            SynchronousMode::Off => (0, 0),
            SynchronousMode::On => (count, count),
            SynchronousMode::Quorum => (count, count.max(preferred.len())),
        };
        (waits, voters, preferred)
    }
}

impl Cluster {
    pub fn draw_sync(&self) -> SyncSettings {
        if self.options.preset == Preset::Init {
            return SyncSettings::of(&self.config());
        }
        let rng = &mut self.world.lock().rng;
        let requested = SyncSettings::draw(rng);
        if self.options.sites {
            SyncSettings { sites: POLICIES[rng.usize(..POLICIES.len())], ..requested }
        } else {
            requested
        }
    }

    /// A site, mostly the primary's, is switched off or cut off under load. If commits were said to be in a second
    /// site, that one must take over.
    pub async fn lose_site(&self) {
        let Some(primary) = self.primary() else { return };
        let is_protected = self.operator.load(TIME_LIMIT).await.is_ok_and(|cluster| cluster.commits_cross_sites());
        let (lost, is_cut) = {
            let mut world = self.world.lock();
            world.faults = true;
            let node = if world.rng.u32(0..4) == 0 { world.rng.usize(0..self.nodes()) } else { primary };
            (world.site_of(node), world.rng.bool())
        };
        self.world.log(format!("the site of {lost:?} is lost; commits are in a second site: {is_protected}"));
        let rest = || (0..self.nodes()).filter(|node| !lost.contains(node));
        let of_node = |node: &usize| match is_cut {
            true => rest().map(|other| Fault::LinkCut(*node, other)).chain([Fault::StoreCut(*node)]).collect(),
            false => vec![Fault::NodeLost(*node)],
        };
        let faults: Vec<Fault> = lost.iter().flat_map(of_node).collect();
        faults.iter().for_each(|fault| fault.begin(self));
        let elsewhere = || self.primary().filter(|node| !lost.contains(node));
        if self.wait_for(TAKEOVER_BOUND + Duration::from_secs(30), elsewhere).await.is_none() && is_protected {
            self.violate("no other site has taken over although commits were in a second site".to_owned());
        }
        self.wait(0, 30_000).await;
        faults.iter().for_each(|fault| fault.end(self));
        self.heal("the loss of a site", HEAL_BOUND).await;
        self.world.lock().faults = false;
    }
}
