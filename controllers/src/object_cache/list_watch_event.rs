//! `ListWatchEvent`: an update of a watch, and how it changes the cache of its kind.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_client::kind_cache::{KindCache, ObjectDelta};
use stoa_manifests::codec;

use crate::model::{Cacheable, ShapeInterner};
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

impl<K> ListWatchEvent<K> {
    /// Applies the event to a cache, and returns the resulting deltas.
    pub(crate) fn apply_to<T: Cacheable<Kind = K>>(
        self,
        cache: &mut KindCache<T>,
        shapes: &mut ShapeInterner,
        now: UnixMillis,
    ) -> Vec<ObjectDelta<T>> {
        let delta = match self {
            Self::Reset => {
                cache.start_list();
                None
            }
            Self::Item(object) => upsert_parsed(cache, T::parse(*object, now), shapes),
            Self::Deleted(object) => cache.remove(T::parse(*object, now).key()),
            Self::Synced(version) => return cache.finish_list(version),
        };
        delta.into_iter().collect()
    }
}

/// Interns and stores an object that has just been parsed.
pub(super) fn upsert_parsed<T: Cacheable>(
    cache: &mut KindCache<T>,
    mut object: T,
    shapes: &mut ShapeInterner,
) -> Option<ObjectDelta<T>> {
    let known = cache.object(object.key());
    object.intern(known, shapes);
    cache.upsert(object)
}
