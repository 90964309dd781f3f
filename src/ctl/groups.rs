//! Citus groups: which ones a command applies to, and their state in the DCS.

use crate::cluster::{Cluster, Groups, Member};
use crate::config::Citus;
use serde_json::Value;

/// The error for a single-group command without `--group`. The typo is Patroni's; scripts may match it.
pub const NO_GROUP: &str = "For Citus clusters the --group must me specified";

/// The groups that a command applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Not a Citus cluster.
    NoGroups,
    One(u32),
    All,
}

impl Extent {
    /// The group whose keys are read and written; `None`: the keys belong to no group.
    #[must_use]
    pub fn main_group(self) -> Option<u32> {
        match self {
            Self::NoGroups => None,
            Self::One(group) => Some(group),
            Self::All => Some(Citus::COORDINATOR),
        }
    }
}

/// The DCS state of the selected groups of a cluster.
#[derive(Clone, Debug)]
pub struct Clusters {
    pub extent: Extent,
    /// The selected group. If all are selected, the coordinator's, which is empty if it has no keys.
    pub main: Cluster,
    /// The other groups.
    pub workers: Groups,
}

impl Clusters {
    #[must_use]
    pub fn only(extent: Extent, main: Cluster) -> Self {
        Self { extent, main, workers: Groups::new() }
    }

    #[must_use]
    pub fn all(mut groups: Groups) -> Self {
        let main = groups.remove(&Citus::COORDINATOR).unwrap_or_default();
        Self { extent: Extent::All, main, workers: groups }
    }

    /// The groups in order, with their numbers. The number is meaningless without Citus.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &Cluster)> {
        let main = self.extent.main_group().unwrap_or_default();
        std::iter::once((main, &self.main)).chain(self.workers.iter().map(|(group, cluster)| (*group, cluster)))
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.iter().flat_map(|(_, cluster)| &cluster.members)
    }

    /// JSON output: an object keyed by group number if all groups are selected, otherwise the single value.
    #[must_use]
    pub fn by_group(&self, reported: Vec<(u32, Value)>) -> Value {
        if self.extent == Extent::All {
            return reported.into_iter().map(|(group, value)| (group.to_string(), value)).collect();
        }
        reported.into_iter().map(|(_, value)| value).next().unwrap_or_default()
    }

    /// The heading of one group's output, if all groups are selected.
    #[must_use]
    pub fn heading(&self, group: u32) -> String {
        if self.extent == Extent::All { format!("Citus group: {group}\n") } else { String::new() }
    }
}
