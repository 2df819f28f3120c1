//! The objects of one list-watch. A list replaces them only once it is complete, so a relist never
//! shows a partial state.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::ListWatchUpdate;
use kube::ResourceExt;

/// The namespace and name of an object.
pub(crate) type WatchedKey = (String, String);

/// A key whose record has changed, and the record that it had before.
pub(crate) type WatchedChange<R> = (WatchedKey, Option<Arc<R>>);

/// A record `R` for each object of a kind.
#[derive(Debug)]
pub(crate) struct WatchedSet<R> {
    pub(crate) records: BTreeMap<WatchedKey, Arc<R>>,
    /// The list in progress.
    listing: Option<BTreeMap<WatchedKey, Arc<R>>>,
    /// The resourceVersion that `records` reflects. `None` until the first list is complete.
    pub(crate) revision: Option<u64>,
}

impl<R> Default for WatchedSet<R> {
    fn default() -> Self {
        Self {
            records: BTreeMap::new(),
            listing: None,
            revision: None,
        }
    }
}

impl<R: PartialEq> WatchedSet<R> {
    /// Applies an update and returns what has changed. An object for which `convert` returns `None`
    /// counts as absent.
    pub(crate) fn apply<K: ResourceExt>(
        &mut self,
        update: ListWatchUpdate<K>,
        convert: impl Fn(&K) -> Option<R>,
    ) -> Vec<WatchedChange<R>> {
        match update {
            ListWatchUpdate::Reset => {
                self.listing = Some(BTreeMap::new());
                Vec::new()
            }
            ListWatchUpdate::Item(object) => self.set(&object, convert(&object)),
            ListWatchUpdate::Deleted(object) => self.set(&object, None),
            ListWatchUpdate::Synced(version) => {
                self.revision = Some(version.parse().unwrap_or_default());
                let listed = self.listing.take();
                listed.map_or_else(Vec::new, |listed| self.replace(listed))
            }
        }
    }

    /// Replaces all records and returns what has changed.
    pub(crate) fn replace(&mut self, new: BTreeMap<WatchedKey, Arc<R>>) -> Vec<WatchedChange<R>> {
        let mut old = std::mem::replace(&mut self.records, new);
        let mut changes = Vec::new();
        for (key, record) in &mut self.records {
            match old.remove(key) {
                // Others share the old allocation, so keeping it avoids a second copy.
                Some(before) if before == *record => *record = before,
                before => changes.push((key.clone(), before)),
            }
        }
        changes.extend(old.into_iter().map(|(key, before)| (key, Some(before))));
        changes
    }

    fn set(&mut self, object: &impl ResourceExt, record: Option<R>) -> Vec<WatchedChange<R>> {
        let key = (object.namespace().unwrap_or_default(), object.name_any());
        let record = record.map(Arc::new);
        if let Some(listing) = &mut self.listing {
            listing.extend(record.map(|record| (key, record)));
            return Vec::new();
        }
        let version = object.resource_version().and_then(|text| text.parse().ok());
        self.revision = self.revision.map(|old| old.max(version.unwrap_or(0)));
        if self.records.get(&key) == record.as_ref() {
            return Vec::new();
        }
        let before = match record {
            Some(record) => self.records.insert(key.clone(), record),
            None => self.records.remove(&key),
        };
        vec![(key, before)]
    }
}
