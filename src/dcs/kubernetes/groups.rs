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
    /// Lists the keys of all groups, named like `0/leader`. Nothing is cached.
    pub(super) async fn list_groups(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let list = async |resource| self.caller.list(&self.path(resource), Retries::UntilTimeout, time_limit).await;
        let (pods, objects) = tokio::try_join!(list(Resource::Pods), list(Resource::Objects))?;
        let mut entries = Vec::new();
        for object in &objects.items {
            let Some(group) = group(object) else { continue };
            let prefix = object_prefix(&self.scope, Some(group));
            let is_named = |place: &ObjectKind| place.object(&prefix, self.use_endpoints) == object.metadata.name;
            for name in ObjectKind::ALL.iter().filter(|place| is_named(place)).flat_map(|place| place.keys()) {
                entries.extend(value(name, object).map(|value| self.entry(&format!("{group}/{name}"), value, object)));
            }
        }
        for pod in &pods.items {
            if let Some((group, status)) = group(pod).zip(pod.annotation("status")) {
                let name = format!("{group}/members/{}", pod.metadata.name);
                entries.push(self.entry(&name, status.to_owned(), pod));
            }
        }
        Ok(entries)
    }
}
