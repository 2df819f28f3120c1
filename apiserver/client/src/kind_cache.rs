//! `KindCache`: a [`Reflector`] for controllers, which finds objects by controller and by label.
//!
//! It shows each object of a list at once, so that a new leader indexes while the list arrives.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::Resource;
use kube::core::ObjectMeta;
use serde::de::DeserializeOwned;
use stoa_manifests::selector::matches_labels;

use crate::index::{IndexTerm, RelationIndex};
use crate::key::{CacheKey, ObjectKey};
use crate::reflector::Reflector;

static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();

/// What a [`KindCache`] needs to know of an object.
pub trait CacheObject {
    /// [`ObjectKey`], or only a name for a cluster-scoped kind.
    type Key: CacheKey;

    /// Returns the object's key.
    fn cache_key(&self) -> Self::Key;

    /// Returns the uid of the owner that has `controller: true`.
    fn controller_uid(&self) -> Option<&str>;

    /// Returns the labels, if the cached form keeps them.
    fn cached_labels(&self) -> Option<&BTreeMap<String, String>> {
        None
    }

    /// Whether the cache must ignore this version, because it has a newer one.
    fn is_older_than(&self, _cached: &Self) -> bool {
        false
    }
}

/// A kind that serde decodes has its whole metadata.
impl<K: Resource + DeserializeOwned> CacheObject for K {
    type Key = ObjectKey;

    fn cache_key(&self) -> ObjectKey {
        ObjectKey::from_metadata(self.meta())
    }

    fn controller_uid(&self) -> Option<&str> {
        controller_uid(self.meta())
    }

    fn cached_labels(&self) -> Option<&BTreeMap<String, String>> {
        self.meta().labels.as_ref()
    }
}

/// Returns the uid of the owner that has `controller: true`.
#[must_use]
pub fn controller_uid(metadata: &ObjectMeta) -> Option<&str> {
    let mut owners = metadata.owner_references.iter().flatten();
    Some(&owners.find(|owner| owner.controller == Some(true))?.uid)
}

/// Returns the labels of an object, which may be none.
pub fn labels_of<T: CacheObject>(object: &T) -> &BTreeMap<String, String> {
    object.cached_labels().unwrap_or(&NO_LABELS)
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
        self.old.iter().chain(&self.new)
    }

    /// Like [`Self::versions`], for a caller that keeps none of them.
    pub fn both(&self) -> impl Iterator<Item = &T> {
        self.versions().map(Arc::as_ref)
    }

    /// Whether the object is new or removed, or `part` of it has changed.
    pub fn differs<'a, P: PartialEq>(&'a self, part: impl Fn(&'a T) -> P) -> bool {
        let both = self.old.as_deref().zip(self.new.as_deref());
        both.is_none_or(|(old, new)| part(old) != part(new))
    }
}

/// The id of each object's record, under each of its terms.
type IdIndex<K> = RelationIndex<K, usize>;

/// Returns the terms of an object in this namespace.
type TermsOf<T> = fn(&str, &T) -> Vec<IndexTerm>;

/// The cached objects of one kind. Every query returns them in the order of their keys.
///
/// An index is built by its first query, so a kind that nobody looks up this way costs nothing.
#[derive(Debug)]
pub struct KindCache<T: CacheObject> {
    objects: Reflector<Arc<T>, T::Key>,
    by_controller: OnceLock<IdIndex<T::Key>>,
    by_label: OnceLock<IdIndex<T::Key>>,
}

impl<T: CacheObject> Default for KindCache<T> {
    fn default() -> Self {
        Self {
            objects: Reflector::default(),
            by_controller: OnceLock::new(),
            by_label: OnceLock::new(),
        }
    }
}

impl<T: CacheObject> KindCache<T> {
    /// Starts a new list.
    pub fn start_list(&mut self) {
        self.objects.start_list();
    }

    /// Inserts or updates an object. Returns `None` if a newer version is already cached.
    pub fn upsert(&mut self, object: impl Into<Arc<T>>) -> Option<ObjectDelta<T>> {
        let new: Arc<T> = object.into();
        let key = T::cache_key(&new);
        self.objects.mark_listed(&key);
        if self.get(&key).is_some_and(|old| new.is_older_than(old)) {
            return None;
        }
        Some(self.store(&key, new))
    }

    /// Replaces an object with one that is derived from it. A list that lacks it still deletes it.
    pub fn replace_derived(&mut self, object: T) -> Option<ObjectDelta<T>> {
        let key = object.cache_key();
        self.get(&key)?;
        Some(self.store(&key, Arc::new(object)))
    }

    /// Removes an object. Returns `None` if it was not cached.
    pub fn remove(&mut self, key: &T::Key) -> Option<ObjectDelta<T>> {
        let old = Some(self.objects.records.remove(key)?);
        Some(self.reindex(key, ObjectDelta { old, new: None }))
    }

    /// Completes a list, and removes the objects that it did not include.
    pub fn finish_list(&mut self, version: u64) -> Vec<ObjectDelta<T>> {
        let unlisted = self.objects.finish_list(version);
        unlisted.iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Whether a list has completed.
    #[must_use]
    pub const fn is_synced(&self) -> bool {
        self.objects.is_synced()
    }

    /// Returns the resourceVersion of the last complete list. The cache shows all changes up to it.
    #[must_use]
    pub fn list_version(&self) -> u64 {
        self.objects.revision()
    }

    /// Returns the number of objects.
    #[must_use]
    pub fn len(&self) -> usize {
        self.objects.records.len()
    }

    /// Whether there are no objects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.objects.records.is_empty()
    }

    /// Returns the object with this key.
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&Arc<T>>
    where
        T::Key: Borrow<Q>,
    {
        self.objects.records.get(key)
    }

    /// Like [`Self::get`], for a caller that does not keep the object.
    pub fn object(&self, key: &T::Key) -> Option<&T> {
        self.objects.records.get(key).map(Arc::as_ref)
    }

    /// Iterates over all objects.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.objects.records.values()
    }

    /// Like [`Self::iter`], for a caller that keeps none of them.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.iter().map(Arc::as_ref)
    }

    /// Iterates over the objects whose keys are not less than `first`.
    pub fn iter_from<'a>(
        &'a self,
        first: &T::Key,
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        self.objects.records.values_from(first.clone())
    }

    /// Iterates over the objects of a namespace, which is empty for a cluster-scoped kind.
    pub fn in_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let first = ObjectKey::new(namespace, "");
        let rest = self.objects.records.iter_from(T::Key::of(&first).clone());
        rest.take_while(move |(key, _)| key.namespace() == first.namespace.as_str())
            .map(|(_, object)| &**object)
    }

    /// Iterates over the objects whose controller has this uid. For an empty uid, these are the orphans.
    pub fn controlled_by<'a>(
        &'a self,
        namespace: &str,
        uid: &str,
    ) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let index = self.index(&self.by_controller, controller_terms);
        let ids = index.get(&IndexTerm::owner(namespace, uid));
        self.by_ids(ids).map(Arc::as_ref)
    }

    /// Iterates over the objects of a namespace that have this label.
    pub fn with_label<'a>(
        &'a self,
        namespace: &str,
        key: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        let index = self.index(&self.by_label, label_terms);
        self.by_ids(index.get(&IndexTerm::label(namespace, key, value)))
    }

    /// Returns the objects that the selector matches.
    #[must_use]
    pub fn selected(&self, namespace: &str, selector: &LabelSelector) -> Vec<&T> {
        let matches = |object: &&T| matches_labels(selector, labels_of(*object));
        let index = self.index(&self.by_label, label_terms);
        let Some(terms) = index.rarest(IndexTerm::required_by(namespace, selector)) else {
            return self.in_namespace(namespace).filter(matches).collect();
        };

        let ids = index.with_any(&terms).into_values();
        let candidates = ids.filter_map(|id| self.objects.records.by_id(*id));
        candidates.map(Arc::as_ref).filter(matches).collect()
    }

    /// Returns the objects that the selector matches and that have no controller.
    #[must_use]
    pub fn selected_orphans(&self, namespace: &str, selector: &LabelSelector) -> Vec<&T> {
        let by_controller = self.index(&self.by_controller, controller_terms);
        let orphan_count = by_controller.count(&[IndexTerm::owner(namespace, "")]);
        if orphan_count == 0 {
            return Vec::new();
        }

        // Either may be many: a namespace's bare Pods, or the Pods that the selector's owner has.
        let by_label = self.index(&self.by_label, label_terms);
        let required = IndexTerm::required_by(namespace, selector);
        if required
            .iter()
            .any(|terms| by_label.count(terms) < orphan_count)
        {
            let mut selected = self.selected(namespace, selector);
            selected.retain(|object| T::controller_uid(object).is_none());
            return selected;
        }
        let orphans = self.controlled_by(namespace, "");
        orphans
            .filter(|orphan| matches_labels(selector, labels_of(*orphan)))
            .collect()
    }

    fn store(&mut self, key: &T::Key, new: Arc<T>) -> ObjectDelta<T> {
        let old = self.objects.records.insert(key, Arc::clone(&new));
        let new = Some(new);
        self.reindex(key, ObjectDelta { old, new })
    }

    /// Updates the indexes that have been built. Most changes affect neither.
    fn reindex(&mut self, key: &T::Key, delta: ObjectDelta<T>) -> ObjectDelta<T> {
        let records = &self.objects.records;
        let update = |index: &mut IdIndex<T::Key>, terms_of: TermsOf<T>| {
            if let Some(old) = &delta.old {
                index.remove(&terms_of(key.namespace(), old), key);
            }
            if let Some(new) = &delta.new
                && let Some(id) = records.id_of(key)
            {
                index.insert(terms_of(key.namespace(), new), key, &id);
            }
        };
        if let Some(index) = self.by_controller.get_mut()
            && delta.differs(T::controller_uid)
        {
            update(index, controller_terms);
        }
        if let Some(index) = self.by_label.get_mut()
            && delta.differs(T::cached_labels)
        {
            update(index, label_terms);
        }
        delta
    }

    fn index<'a>(
        &self,
        index: &'a OnceLock<IdIndex<T::Key>>,
        terms_of: TermsOf<T>,
    ) -> &'a IdIndex<T::Key> {
        index.get_or_init(|| {
            let mut index = RelationIndex::default();
            for (key, id, object) in self.objects.records.entries() {
                index.insert(terms_of(key.namespace(), object), key, &id);
            }
            index
        })
    }

    fn by_ids<'a>(
        &'a self,
        ids: Option<&'a BTreeMap<T::Key, usize>>,
    ) -> impl Iterator<Item = &'a Arc<T>> {
        let ids = ids.into_iter().flat_map(BTreeMap::values);
        ids.filter_map(|id| self.objects.records.by_id(*id))
    }
}

fn controller_terms<T: CacheObject>(namespace: &str, object: &T) -> Vec<IndexTerm> {
    let uid = object.controller_uid().unwrap_or_default();
    vec![IndexTerm::owner(namespace, uid)]
}

fn label_terms<T: CacheObject>(namespace: &str, object: &T) -> Vec<IndexTerm> {
    let labels = labels_of(object).iter();
    labels
        .map(|(key, value)| IndexTerm::label(namespace, key, value))
        .collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;
    use stoa_manifests::selector::selector_of;

    use super::*;

    /// An empty `owner` makes an orphan.
    fn put(cache: &mut KindCache<ConfigMap>, key: &str, app: &str, owner: &str) {
        let (namespace, name) = key.split_once('/').unwrap();
        let owner = json!({
            "apiVersion": "v1", "kind": "X", "name": "x", "uid": owner, "controller": !owner.is_empty(),
        });
        let metadata = json!({
            "namespace": namespace, "name": name, "labels": {"app": app}, "ownerReferences": [owner],
        });
        let object: ConfigMap = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
        cache.upsert(object);
    }

    /// Returns the names in the namespace `n`: with the label, with the controller `x`, and adoptable.
    fn found(cache: &KindCache<ConfigMap>, app: &str) -> [String; 3] {
        let selector = selector_of(Some(&[("app".to_owned(), app.to_owned())].into()));
        let lists = [
            cache.selected("n", &selector),
            cache.controlled_by("n", "x").collect(),
            cache.selected_orphans("n", &selector),
        ];
        lists.map(|objects| {
            let names = objects.iter().map(|map| map.metadata.name.as_deref());
            names.flatten().collect()
        })
    }

    #[test]
    fn queries_see_changes_before_and_after_the_first() {
        let mut cache = KindCache::default();
        put(&mut cache, "n/a", "web", "x");
        put(&mut cache, "other/b", "web", "x");
        assert_eq!(found(&cache, "web"), ["a", "a", ""]);

        put(&mut cache, "n/c", "web", "x");
        put(&mut cache, "n/a", "db", "");
        put(&mut cache, "n/d", "web", "");
        assert_eq!(found(&cache, "web"), ["cd", "c", "d"]);
        assert_eq!(found(&cache, "db"), ["a", "c", "a"]);
        assert_eq!(cache.in_namespace("n").count(), 3);

        // A new list lacks the others, and `c` then comes back with another label.
        cache.start_list();
        put(&mut cache, "n/a", "db", "");
        assert_eq!(cache.finish_list(1).len(), 3);
        put(&mut cache, "n/c", "db", "");
        assert_eq!(found(&cache, "web"), ["", "", ""]);
        assert_eq!(found(&cache, "db"), ["ac", "", "ac"]);
    }
}
