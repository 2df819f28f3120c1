//! `KindCache`: the cached objects of one kind, maintained by list and watch.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_client::index::IndexTerm;
use stoa_manifests::codec;

use super::lazy_index::{LazyIndex, label_terms, owner_terms};
use crate::model::{Cacheable, HasLabels, HasMeta, InternedMap, ShapeInterner};
use crate::time::UnixMillis;

/// One event of a list-and-watch stream. The stream restarts with a new list if the watch is lost.
#[derive(Clone, Debug)]
pub enum ListWatchEvent<K> {
    /// A new list starts. Cached objects that the list does not include are removed when it
    /// completes.
    Reset,
    /// The object was listed, added or modified.
    Item(Box<K>),
    /// The object was deleted.
    Deleted(Box<K>),
    /// The list is complete as of this resourceVersion.
    Synced(u64),
}

impl<K: DeserializeOwned> ListWatchEvent<K> {
    /// Decodes an update of a watch.
    ///
    /// # Errors
    /// Fails if the object is not of this type.
    pub fn decode(update: &ListWatchUpdate<Bytes>) -> Result<Self, serde_json::Error> {
        let decoded = update.clone().try_map(|json| codec::from_slice(&json));
        decoded.map(Self::from)
    }
}

impl<K> From<ListWatchUpdate<K>> for ListWatchEvent<K> {
    fn from(update: ListWatchUpdate<K>) -> Self {
        match update {
            ListWatchUpdate::Reset => Self::Reset,
            ListWatchUpdate::Item(object) => Self::Item(Box::new(object)),
            ListWatchUpdate::Deleted(object) => Self::Deleted(Box::new(object)),
            ListWatchUpdate::Synced(version) => Self::Synced(version.parse().unwrap_or(0)),
        }
    }
}

impl ListWatchEvent<&Value> {
    /// Deserialises the event's object from JSON.
    ///
    /// # Errors
    /// Fails if the object is not of this type.
    pub fn read<K: DeserializeOwned>(self) -> Result<ListWatchEvent<K>, serde_json::Error> {
        let read = |object: &Value| codec::from_value::<K>(object).map(Box::new);
        Ok(match self {
            Self::Reset => ListWatchEvent::Reset,
            Self::Item(object) => ListWatchEvent::Item(read(*object)?),
            Self::Deleted(object) => ListWatchEvent::Deleted(read(*object)?),
            Self::Synced(version) => ListWatchEvent::Synced(version),
        })
    }
}

/// The old and new version of an object. At least one is present.
#[derive(Clone, Debug, PartialEq)]
pub struct ObjectDelta<T> {
    /// The previous version, or `None` if the object is new.
    pub old: Option<Arc<T>>,
    /// The current version, or `None` if it was deleted.
    pub new: Option<Arc<T>>,
}

impl<T> ObjectDelta<T> {
    /// Returns the current version, or the last one if the object was deleted.
    ///
    /// # Panics
    /// If both are `None`, which the cache never produces.
    #[must_use]
    pub fn latest(&self) -> &Arc<T> {
        let latest = self.new.as_ref().or(self.old.as_ref());
        latest.expect("a delta has an old or a new version")
    }

    /// Iterates over the versions that are present, old first.
    pub fn versions(&self) -> impl Iterator<Item = &Arc<T>> {
        [&self.old, &self.new].into_iter().flatten()
    }
}

/// The cached objects of one kind.
#[derive(Debug)]
pub struct KindCache<T: HasMeta> {
    entries: InternedMap<T::Key, (u64, Arc<T>)>,
    /// Incremented for each list. Entries from an older generation are removed when the list
    /// completes.
    generation: u64,
    /// The resourceVersion of the last complete list.
    list_version: Option<u64>,
    by_owner: LazyIndex<T>,
    by_label: LazyIndex<T>,
}

impl<T: HasMeta> Default for KindCache<T> {
    fn default() -> Self {
        Self {
            entries: InternedMap::default(),
            generation: 0,
            list_version: None,
            by_owner: LazyIndex::new(),
            by_label: LazyIndex::new(),
        }
    }
}

impl<T: HasMeta> KindCache<T> {
    /// Replaces an object with one that is derived from it. A list that lacks it still deletes it.
    pub(super) fn replace_derived(&mut self, value: T) -> Option<ObjectDelta<T>> {
        let (_, cached) = self.entries.get_mut(value.key())?;
        let new = Arc::new(value);
        let old = Some(std::mem::replace(cached, Arc::clone(&new)));
        Some(self.update_indexes(ObjectDelta {
            old,
            new: Some(new),
        }))
    }

    /// Whether a list has completed.
    #[must_use]
    pub(crate) fn synced(&self) -> bool {
        self.list_version.is_some()
    }

    /// Returns the resourceVersion of the last complete list. The cache reflects all changes up to
    /// it.
    #[must_use]
    pub fn list_version(&self) -> u64 {
        self.list_version.unwrap_or(0)
    }

    /// Returns the object with this key.
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&Arc<T>>
    where
        T::Key: Borrow<Q>,
    {
        self.entries.get(key).map(|(_, value)| value)
    }

    /// Iterates over all objects in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.entries.values().map(|(_, value)| value)
    }

    /// Iterates in key order, starting at `first`.
    pub fn iter_from(&self, first: &T::Key) -> impl Iterator<Item = &Arc<T>> {
        self.entries
            .values_from(first.clone())
            .map(|(_, value)| value)
    }

    /// Iterates in key order over the objects that the object with this uid owns. The first call
    /// builds an index.
    pub fn owned_by(&self, uid: &str) -> impl Iterator<Item = &Arc<T>> + use<'_, T> {
        let term = IndexTerm::owner("", uid);
        let keys = self.by_owner.lookup(&term, owner_terms, self.iter());
        keys.into_iter()
            .flatten()
            .filter_map(|(key, ())| self.get(key))
    }

    /// Iterates in key order over the objects of a namespace that have this label. The namespace
    /// is empty for a cluster-scoped kind. The first call builds an index.
    pub fn with_label(
        &self,
        namespace: &str,
        key: &str,
        value: &str,
    ) -> impl Iterator<Item = &Arc<T>> + use<'_, T>
    where
        T: HasLabels,
    {
        let term = IndexTerm::label(namespace, key, value);
        let keys = self.by_label.lookup(&term, label_terms, self.iter());
        keys.into_iter()
            .flatten()
            .filter_map(|(key, ())| self.get(key))
    }

    /// Returns the number of objects.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no objects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Starts a new list.
    pub fn reset(&mut self) {
        self.generation += 1;
    }

    /// Inserts or updates an object. Returns `None` if a newer version is already cached.
    pub fn upsert(&mut self, value: T) -> Option<ObjectDelta<T>> {
        let generation = self.generation;
        let new = Arc::new(value);
        let old = match self.entries.get_mut(new.key()) {
            Some((seen, old)) => {
                *seen = generation;
                if old.meta().version > new.meta().version {
                    return None;
                }
                Some(std::mem::replace(old, Arc::clone(&new)))
            }
            None => {
                self.entries
                    .insert(new.key(), (generation, Arc::clone(&new)));
                None
            }
        };
        Some(self.update_indexes(ObjectDelta {
            old,
            new: Some(new),
        }))
    }

    fn update_indexes(&mut self, delta: ObjectDelta<T>) -> ObjectDelta<T> {
        self.by_owner.observe(&delta);
        self.by_label.observe(&delta);
        delta
    }

    /// Removes an object. Returns `None` if it was not cached.
    pub fn remove(&mut self, key: &T::Key) -> Option<ObjectDelta<T>> {
        let (_, old) = self.entries.remove(key)?;
        Some(self.update_indexes(ObjectDelta {
            old: Some(old),
            new: None,
        }))
    }

    /// Completes a list, and removes the objects that it did not include.
    pub fn finish_list(&mut self, version: u64) -> Vec<ObjectDelta<T>> {
        self.list_version = Some(version);
        // This iterator needs no key order, which a new leader has yet to build.
        let all = self.entries.values_mut();
        let stale = all.filter(|(seen, _)| *seen < self.generation);
        let mut gone = Vec::from_iter(stale.map(|(_, object)| object.key().clone()));
        gone.sort();
        gone.iter().filter_map(|key| self.remove(key)).collect()
    }
}

impl<T: Cacheable> KindCache<T> {
    /// Applies a watch event and returns the resulting deltas.
    pub fn take(
        &mut self,
        seen: ListWatchEvent<T::Kind>,
        shapes: &mut ShapeInterner,
        now: UnixMillis,
    ) -> Vec<ObjectDelta<T>> {
        let delta = match seen {
            ListWatchEvent::Reset => {
                self.reset();
                None
            }
            ListWatchEvent::Item(kind) => self.upsert_parsed(T::parse(*kind, now), shapes),
            ListWatchEvent::Deleted(kind) => self.remove(T::parse(*kind, now).key()),
            ListWatchEvent::Synced(version) => return self.finish_list(version),
        };
        delta.into_iter().collect()
    }

    /// Interns and stores an object that has just been parsed.
    pub(super) fn upsert_parsed(
        &mut self,
        mut object: T,
        shapes: &mut ShapeInterner,
    ) -> Option<ObjectDelta<T>> {
        let known = self.get(object.key()).map(|known| &**known);
        object.intern(known, shapes);
        self.upsert(object)
    }
}
