//! The cache of the cluster's objects, updated by watches and by the responses to our own requests.

use super::objects::{List, Object, ObjectKind, value};
use crate::dcs::wake::Change;
use crate::types::Mono;
use crate::types::lease::scaled;
use std::collections::HashMap;
use std::time::Duration;

/// A watch counts as stalled if it has not delivered a change this long after a response showed it.
const STALLED_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Pods,
    /// Endpoints or ConfigMaps.
    Objects,
}

/// The objects of one resource.
#[derive(Debug, Default)]
pub(super) struct Cache {
    objects: HashMap<String, Object>,
    /// Everything up to this version is known: an older object that is not cached was deleted.
    known: u64,
    /// The last version that the watch delivered.
    delivered: u64,
    /// A version that the watch has yet to deliver, and since when.
    awaited: Option<(u64, Mono)>,
    /// Whether a watch is keeping the cache current.
    pub is_kept: bool,
}

/// An unread change.
#[derive(Debug)]
pub(super) struct UnreadChange {
    version: u64,
    pub key: String,
    pub change: Change,
}

impl Cache {
    pub(super) fn get(&self, name: &str) -> Option<&Object> {
        self.objects.get(name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Object> {
        self.objects.values()
    }

    /// The version at which the next watch starts.
    pub(super) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Caches an object unless the same or a later version is known. If it does, it returns the previous entry.
    fn insert(&mut self, object: Object) -> Option<Option<Object>> {
        let version = object.version();
        match self.objects.get(&object.metadata.name) {
            Some(known) if known.version() >= version => None,
            // The object was deleted after this version.
            None if version <= self.known => None,
            _ => Some(self.objects.insert(object.metadata.name.clone(), object)),
        }
    }

    /// Caches an object from a response to our own request.
    fn answered(&mut self, object: Object, now: Mono) {
        if object.version() > self.delivered && self.awaited.is_none() {
            self.awaited = Some((object.version(), now));
        }
        self.insert(object);
    }

    /// Whether the watch has stalled. See [`STALLED_AFTER`].
    pub(super) fn is_stalled(&self, now: Mono, ttl: Duration) -> bool {
        self.is_kept && self.awaited.is_some_and(|(_, since)| now.since(since) > scaled(STALLED_AFTER, ttl))
    }

    fn advance(&mut self, version: u64) {
        self.delivered = self.delivered.max(version);
        self.known = self.known.max(version);
        if self.awaited.is_some_and(|(awaited, _)| awaited <= self.delivered) {
            self.awaited = None;
        }
    }

    /// Applies a full list. Returns the changes as (before, after) pairs.
    fn replace(&mut self, list: List) -> Vec<(Option<Object>, Option<Object>)> {
        let version = list.metadata.version();
        let names: Vec<String> = list.items.iter().map(|object| object.metadata.name.clone()).collect();
        let is_gone = |object: &Object| object.version() <= version && !names.contains(&object.metadata.name);
        let gone: Vec<String> = self.objects.values().filter(|o| is_gone(o)).map(|o| o.metadata.name.clone()).collect();
        let mut changes: Vec<_> =
            gone.iter().filter_map(|name| Some((Some(self.objects.remove(name)?), None))).collect();
        for object in list.items {
            let after = object.clone();
            if let Some(before) = self.insert(object) {
                changes.push((before, Some(after)));
            }
        }
        self.known = self.known.max(version);
        changes
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub pods: Cache,
    pub objects: Cache,
    pub unread: Vec<UnreadChange>,
    /// Why the last watch failed.
    pub trouble: Option<String>,
    /// The API is reachable again after an outage.
    pub is_back: bool,
    /// The object names, indexed by [`ObjectKind`].
    pub names: [String; ObjectKind::ALL.len()],
}

impl State {
    pub(super) fn new(names: [String; ObjectKind::ALL.len()]) -> Self {
        Self { names, ..Self::default() }
    }

    pub(super) fn cache(&mut self, resource: Resource) -> &mut Cache {
        match resource {
            Resource::Pods => &mut self.pods,
            Resource::Objects => &mut self.objects,
        }
    }

    pub(super) fn name(&self, place: ObjectKind) -> &str {
        &self.names[place as usize]
    }

    pub(super) fn object(&self, place: ObjectKind) -> Option<&Object> {
        self.objects.get(self.name(place))
    }

    /// Applies the response to our own request, which does not count as an unread change.
    pub(super) fn answered(&mut self, resource: Resource, object: Object, now: Mono) {
        let version = object.version();
        self.unread.retain(|change| change.version != version);
        self.cache(resource).answered(object, now);
    }

    /// Applies a watch event that adds or modifies an object.
    pub(super) fn on_event(&mut self, resource: Resource, object: Object) {
        let (version, after) = (object.version(), object.clone());
        let before = self.cache(resource).insert(object);
        self.cache(resource).advance(version);
        if let Some(before) = before {
            self.note(resource, before.as_ref(), Some(&after));
        }
    }

    /// Applies a watch event that deletes an object.
    pub(super) fn on_deleted(&mut self, resource: Resource, object: &Object) {
        let cache = self.cache(resource);
        let known = cache.objects.get(&object.metadata.name).map(Object::version);
        let gone = if known.is_some_and(|known| known <= object.version()) {
            cache.objects.remove(&object.metadata.name)
        } else {
            None
        };
        cache.advance(object.version());
        if let Some(gone) = gone {
            self.note(resource, Some(&gone), None);
        }
    }

    /// Applies a watch bookmark.
    pub(super) fn on_bookmark(&mut self, resource: Resource, version: u64) {
        self.cache(resource).advance(version);
    }

    /// Applies the list that precedes a watch.
    pub(super) fn begin(&mut self, resource: Resource, list: List) {
        let version = list.metadata.version();
        // Versions restart when the Kubernetes cluster is recreated or restored.
        if version < self.cache(resource).known {
            *self.cache(resource) = Cache::default();
        }
        for (before, after) in self.cache(resource).replace(list) {
            self.note(resource, before.as_ref(), after.as_ref());
        }
        let cache = self.cache(resource);
        (cache.delivered, cache.awaited) = (version, None);
    }

    /// Applies a list that the caller reads immediately, so it adds no unread changes.
    pub(super) fn read(&mut self, resource: Resource, list: List, now: Mono) {
        let cache = self.cache(resource);
        cache.replace(list);
        let newest = cache.objects.values().map(Object::version).max().unwrap_or(0);
        if newest > cache.delivered && cache.awaited.is_none() {
            cache.awaited = Some((newest, now));
        }
    }

    /// Records the keys that differ.
    fn note(&mut self, resource: Resource, before: Option<&Object>, after: Option<&Object>) {
        let Some(object) = after.or(before) else { return };
        let (version, name) = (object.version(), object.metadata.name.as_str());
        let mut differs = |key: String, before: Option<String>, after: Option<String>| {
            let change = match (&before, &after) {
                (None, Some(_)) => Change::Created,
                (Some(_), None) => Change::Deleted,
                (Some(before), Some(after)) if before != after => Change::Modified,
                _ => return,
            };
            self.unread.push(UnreadChange { version, key, change });
        };
        if resource == Resource::Pods {
            let status = |object: &Object| object.annotation("status").map(str::to_owned);
            return differs(format!("members/{name}"), before.and_then(status), after.and_then(status));
        }
        let Some(place) = ObjectKind::ALL.into_iter().find(|place| self.names[*place as usize] == name) else { return };
        for key in place.keys() {
            let read = |object: Option<&Object>| object.and_then(|object| value(key, object));
            differs((*key).to_owned(), read(before), read(after));
        }
    }
}
