//! `Reflector`: a local copy of the objects of one list-watch. Every component keeps its objects in
//! one, and the controllers add indexes with `KindCache`.

use std::collections::BTreeSet;
use std::hash::Hash;

use kube::Resource;
use kube::core::ObjectMeta;

use crate::interned_map::InternedMap;
use crate::list_watch::ListWatchUpdate;

/// The namespace and name of an object. The namespace of a cluster-scoped object is empty.
pub type WatchedKey = (String, String);

/// A key whose record has changed, and the record that it had before.
pub type WatchedChange<R, K = WatchedKey> = (K, Option<R>);

/// A record `R` for each object of a kind.
#[derive(Debug)]
pub struct Reflector<R, K = WatchedKey> {
    pub(crate) records: InternedMap<K, R>,
    /// During a list, the keys that it has not contained yet.
    unlisted: BTreeSet<K>,
    /// The list that [`Reflector::apply`] holds back until it is complete.
    listing: Option<Vec<(K, R)>>,
    /// `None` until the first list is complete.
    revision: Option<u64>,
}

impl<R, K> Default for Reflector<R, K> {
    fn default() -> Self {
        Self {
            records: InternedMap::default(),
            unlisted: BTreeSet::new(),
            listing: None,
            revision: None,
        }
    }
}

impl<R: PartialEq> Reflector<R> {
    /// Applies an update and returns what has changed. An object for which `convert` returns `None`
    /// counts as absent. A list is applied only once it is complete, so it never shows in part.
    pub fn apply<T: Resource>(
        &mut self,
        update: &ListWatchUpdate<T>,
        convert: impl FnOnce(&T) -> Option<R>,
    ) -> Vec<WatchedChange<R>> {
        self.apply_by(update, watched_key, convert)
    }
}

impl<R, K: Ord + Hash + Clone> Reflector<R, K> {
    /// Returns the records.
    #[must_use]
    pub const fn records(&self) -> &InternedMap<K, R> {
        &self.records
    }

    /// Returns the records, or `None` until the first list is complete.
    #[must_use]
    pub fn synced_records(&self) -> Option<&InternedMap<K, R>> {
        self.is_synced().then_some(&self.records)
    }

    /// Returns true once the first list is complete.
    #[must_use]
    pub const fn is_synced(&self) -> bool {
        self.revision.is_some()
    }

    /// Returns the resourceVersion of the newest list or change, or 0 before the first list.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision.unwrap_or_default()
    }

    pub(crate) fn start_list(&mut self) {
        // Iterating would make the map keep its keys in order during the first list, which is slower.
        if !self.records.is_empty() {
            self.unlisted = self.records.keys().cloned().collect();
        }
    }

    pub(crate) fn mark_listed(&mut self, key: &K) {
        self.unlisted.remove(key);
    }

    /// Returns the keys that the list did not contain, which the caller must remove.
    pub(crate) fn finish_list(&mut self, revision: u64) -> BTreeSet<K> {
        self.revision = Some(revision);
        std::mem::take(&mut self.unlisted)
    }
}

impl<R: PartialEq, K: Ord + Hash + Clone> Reflector<R, K> {
    /// Like [`Reflector::apply`], with another key than namespace and name.
    pub fn apply_by<T: Resource>(
        &mut self,
        update: &ListWatchUpdate<T>,
        key: fn(&ObjectMeta) -> K,
        convert: impl FnOnce(&T) -> Option<R>,
    ) -> Vec<WatchedChange<R, K>> {
        let (metadata, record) = match update {
            ListWatchUpdate::Item(object) => (object.meta(), convert(object)),
            ListWatchUpdate::Deleted(object) => (object.meta(), None),
            ListWatchUpdate::Reset => {
                self.listing = Some(Vec::new());
                return Vec::new();
            }
            ListWatchUpdate::Synced(version) => {
                self.revision = Some(version.parse().unwrap_or_default());
                let listed = self.listing.take();
                return listed.map_or_else(Vec::new, |listed| self.replace(listed));
            }
        };

        let key = key(metadata);
        if let Some(listing) = &mut self.listing {
            listing.extend(record.map(|record| (key, record)));
            return Vec::new();
        }
        let version = metadata.resource_version.as_deref().unwrap_or_default();
        self.revision = self
            .revision
            .map(|old| old.max(version.parse().unwrap_or(0)));
        Vec::from_iter(self.set(key, record))
    }

    /// Replaces all records and returns what has changed. This does not count as a list.
    pub fn replace(&mut self, mut records: Vec<(K, R)>) -> Vec<WatchedChange<R, K>> {
        records.sort_by(|left, right| left.0.cmp(&right.0));
        self.start_list();
        let mut changes = Vec::new();
        for (key, record) in records {
            self.mark_listed(&key);
            changes.extend(self.set(key, Some(record)));
        }
        for key in std::mem::take(&mut self.unlisted) {
            changes.extend(self.set(key, None));
        }
        changes
    }

    fn set(&mut self, key: K, record: Option<R>) -> Option<WatchedChange<R, K>> {
        // Others may share the old allocation, so keeping it avoids a second copy.
        if self.records.get(&key) == record.as_ref() {
            return None;
        }
        let before = match record {
            Some(record) => self.records.insert(&key, record),
            None => self.records.remove(&key),
        };
        Some((key, before))
    }
}

/// Returns the namespace and name of an object.
#[must_use]
pub fn watched_key(metadata: &ObjectMeta) -> WatchedKey {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    (text(&metadata.namespace), text(&metadata.name))
}

#[cfg(test)]
mod tests {
    use ListWatchUpdate::{Deleted, Item, Reset, Synced};
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    fn object(name: &str) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.name = Some(name.to_owned());
        object
    }

    fn names<'a>(keys: impl Iterator<Item = &'a WatchedKey>) -> String {
        keys.map(|(_, name)| name.as_str()).collect()
    }

    #[test]
    fn the_content_is_replaced_only_by_a_complete_list() {
        let mut reflector = Reflector::default();
        for (update, changed, content) in [
            (Reset, "", None),
            (Item(object("a")), "", None),
            (Synced(String::new()), "a", Some("a")),
            (Item(object("a")), "", Some("a")),
            (Item(object("b")), "b", Some("ab")),
            (Item(object("c")), "c", Some("abc")),
            (Deleted(object("a")), "a", Some("bc")),
            (Reset, "", Some("bc")),
            (Item(object("x")), "", Some("bc")),
            (Reset, "", Some("bc")),
            (Item(object("c")), "", Some("bc")),
            (Item(object("d")), "", Some("bc")),
            (Synced(String::new()), "db", Some("cd")),
        ] {
            let changes = reflector.apply(&update, |_| Some(()));
            assert_eq!(names(changes.iter().map(|(key, _)| key)), changed);
            let records = reflector.synced_records();
            assert_eq!(records.map(|all| names(all.keys())).as_deref(), content);
        }
    }
}
