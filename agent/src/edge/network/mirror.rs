//! In-memory copies of watched objects, for the cluster network and for policies.

use std::collections::BTreeMap;
use std::fmt::Debug;

use client::{Backoff, ListWatchUpdate, ListWatcher, ObjectSource};
use kube::api::Api;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

/// Maximum backoff between attempts to list or watch. A new leader is elected within two seconds.
const BACKOFF_MAX_MS: u64 = 2_000;

/// A copy of a collection. It keeps its content while a new list is incomplete.
#[derive(Debug)]
pub(super) struct ObjectMirror<K, V> {
    /// `None` until the first list is complete.
    pub(super) objects: Option<BTreeMap<K, V>>,
    listed: Option<BTreeMap<K, V>>,
}

/// The mirror of a kind, by namespace and name.
pub(super) type KindMirror<T> = watch::Sender<ObjectMirror<(String, String), T>>;

impl<K, V> Default for ObjectMirror<K, V> {
    fn default() -> Self {
        Self {
            objects: None,
            listed: None,
        }
    }
}

impl<K: Ord, V: PartialEq> ObjectMirror<K, V> {
    pub(super) const fn is_synced(&self) -> bool {
        self.objects.is_some()
    }

    /// Applies an update. `key` and `value` convert an object, and one without a value is left out.
    /// Returns true if the content has changed.
    pub(super) fn apply<T>(
        &mut self,
        update: &ListWatchUpdate<T>,
        key: impl Fn(&T) -> K,
        value: impl Fn(&T) -> Option<V>,
    ) -> bool {
        let (key, value) = match update {
            ListWatchUpdate::Reset => {
                self.listed = Some(BTreeMap::new());
                return false;
            }
            ListWatchUpdate::Synced(_) => {
                self.objects = self.listed.take().or_else(|| self.objects.take());
                return true;
            }
            ListWatchUpdate::Item(object) => (key(object), value(object)),
            ListWatchUpdate::Deleted(object) => (key(object), None),
        };
        let is_listing = self.listed.is_some();
        let Some(objects) = self.listed.as_mut().or(self.objects.as_mut()) else {
            return false;
        };
        let is_changed = objects.get(&key) != value.as_ref();
        match value {
            Some(value) => objects.insert(key, value),
            None => objects.remove(&key),
        };
        is_changed && !is_listing
    }
}

/// Keeps the mirror of a kind up to date, forever.
pub(super) async fn follow<T>(client: &kube::Client, mirror: &KindMirror<T>)
where
    T: Resource<DynamicType = ()> + Clone + Debug + PartialEq + DeserializeOwned + Send + 'static,
{
    let source = ObjectSource::<T>::all(Api::all(client.clone()));
    let mut watcher = ListWatcher::new(source, Backoff::exponential(100, BACKOFF_MAX_MS));
    let key = |object: &T| (object.namespace().unwrap_or_default(), object.name_any());
    loop {
        let next = watcher.next().await;
        mirror.send_if_modified(|mirror| match next {
            Ok(update) => mirror.apply(&update, key, |object| Some(object.clone())),
            Err(error) if is_unknown_kind(error.code()) && !mirror.is_synced() => {
                mirror.objects = Some(BTreeMap::new());
                true
            }
            // The heartbeat loop logs unreachable servers.
            Err(_) => false,
        });
    }
}

/// Returns true for the status with which servers of an earlier release refuse a newer kind.
pub(super) const fn is_unknown_kind(code: Option<u16>) -> bool {
    matches!(code, Some(403 | 404))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_is_replaced_only_by_a_complete_list() {
        use ListWatchUpdate::{Deleted, Item, Reset, Synced};
        let mut mirror = ObjectMirror::<u8, ()>::default();
        let steps = [
            (Reset, false, None),
            (Item(1), false, None),
            (Synced(String::new()), true, Some(vec![1])),
            (Item(1), false, Some(vec![1])),
            (Item(2), true, Some(vec![1, 2])),
            (Deleted(1), true, Some(vec![2])),
            (Reset, false, Some(vec![2])),
            (Item(3), false, Some(vec![2])),
            (Synced(String::new()), true, Some(vec![3])),
        ];
        for (update, is_changed, wanted) in steps {
            assert_eq!(mirror.apply(&update, |key| *key, |_| Some(())), is_changed);
            let keys = mirror.objects.clone().map(|all| all.into_keys().collect());
            assert_eq!(keys, wanted, "{update:?}");
        }
    }
}
