//! Citus groups. Each group has its own objects, and a label assigns objects and pods to a group.

use super::objects::{Object, ObjectKind, value};
use super::{Entry, KubernetesStore, Resource};
use crate::dcs::DcsError;
use crate::dcs::failover::Retries;
use std::time::Duration;

pub(super) const GROUP_LABEL: &str = "citus-group";

/// The name prefix of a cluster's objects.
pub(super) fn object_prefix(scope: &str, group: Option<u32>) -> String {
    group.map_or_else(|| scope.to_owned(), |group| format!("{scope}-{group}"))
}

fn group(object: &Object) -> Option<u32> {
    object.metadata.labels.get(GROUP_LABEL)?.parse().ok()
}

impl KubernetesStore {
    /// The name of the cluster that an object belongs to, and the directory of its keys below this client's prefix.
    fn place_of<'a>(&self, object: &'a Object) -> Option<(&'a str, String)> {
        let scope = object.metadata.labels.get(&self.scope_label)?;
        let outer = if self.scope.is_empty() { format!("{scope}/") } else { String::new() };
        Some((scope, outer + &group(object).map(|group| format!("{group}/")).unwrap_or_default()))
    }

    /// Lists the keys of all groups, named like `0/leader`. A client without a scope lists those of all clusters, named
    /// like `prod/leader`. Nothing is cached.
    pub(super) async fn list_groups(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let list = async |resource| self.caller.list(&self.path(resource), Retries::UntilTimeout, time_limit).await;
        let (pods, objects) = tokio::try_join!(list(Resource::Pods), list(Resource::Objects))?;
        let mut entries = Vec::new();
        for object in &objects.items {
            let Some((scope, directory)) = self.place_of(object) else { continue };
            let prefix = object_prefix(scope, group(object));
            let is_named = |place: &ObjectKind| place.object(&prefix, self.use_endpoints) == object.metadata.name;
            for name in ObjectKind::ALL.iter().filter(|place| is_named(place)).flat_map(|place| place.keys()) {
                entries
                    .extend(value(name, object).map(|value| self.entry(&format!("{directory}{name}"), value, object)));
            }
        }
        for pod in &pods.items {
            if let Some(((_, directory), status)) = self.place_of(pod).zip(pod.annotation("status")) {
                let name = format!("{directory}members/{}", pod.metadata.name);
                entries.push(self.entry(&name, status.to_owned(), pod));
            }
        }
        Ok(entries)
    }
}
