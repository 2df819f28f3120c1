//! `KindStore`: the cached objects of one kind, indexed by controller and by label.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::object::{ApiObject, NamespacedName};

/// One change of an object. At least one version exists, and both have the same uid.
#[derive(Debug)]
pub(crate) struct ObjectVersions<K> {
    /// `None` if the object is new.
    pub old: Option<Arc<K>>,
    /// `None` if the object was removed.
    pub new: Option<Arc<K>>,
}

impl<K> ObjectVersions<K> {
    /// Returns the versions that exist, the old one first.
    pub(crate) fn both(&self) -> impl Iterator<Item = &K> {
        self.old.iter().chain(&self.new).map(Arc::as_ref)
    }

    /// Returns the last version that existed.
    pub(crate) fn latest(&self) -> &K {
        let latest = self.new.as_ref().or(self.old.as_ref());
        latest.expect("a change has a version")
    }

    /// Whether the object is new or removed, or `part` of it has changed.
    pub(crate) fn differs<'a, T: PartialEq>(&'a self, part: impl Fn(&'a K) -> T) -> bool {
        self.old.as_deref().map(&part) != self.new.as_deref().map(&part)
    }
}

/// What the objects of one index entry have in common, beside their namespace.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum IndexTerm {
    /// The uid of their controller. It is empty for orphans.
    Controller(String),
    Label(String, String),
}

type ByName<K> = BTreeMap<String, Arc<K>>;

/// The objects of one kind. Every query returns them in the order of their names.
#[derive(Debug)]
pub(crate) struct KindStore<K> {
    namespaces: BTreeMap<String, ByName<K>>,
    index: BTreeMap<(String, IndexTerm), ByName<K>>,
    /// During a list, the cached objects that it has not contained yet.
    unlisted: BTreeSet<NamespacedName>,
}

impl<K> Default for KindStore<K> {
    fn default() -> Self {
        Self {
            namespaces: BTreeMap::new(),
            index: BTreeMap::new(),
            unlisted: BTreeSet::new(),
        }
    }
}

impl<K: ApiObject> KindStore<K> {
    pub(crate) fn get(&self, key: &NamespacedName) -> Option<&K> {
        Some(self.namespaces.get(&key.namespace)?.get(&key.name)?)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &K> {
        let namespaces = self.namespaces.values();
        namespaces.flat_map(|objects| values(Some(objects)))
    }

    pub(crate) fn in_namespace<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = &'a K> + use<'a, K> {
        values(self.namespaces.get(namespace))
    }

    /// Returns the objects whose controller has this uid.
    pub(crate) fn controlled_by<'a>(
        &'a self,
        namespace: &str,
        uid: &str,
    ) -> impl Iterator<Item = &'a K> + use<'a, K> {
        values(self.entry(namespace, IndexTerm::Controller(uid.to_owned())))
    }

    /// Returns the objects that have no controller.
    pub(crate) fn orphans<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = &'a K> + use<'a, K> {
        self.controlled_by(namespace, "")
    }

    pub(crate) fn with_label<'a>(
        &'a self,
        namespace: &str,
        key: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a K> + use<'a, K> {
        values(self.entry(namespace, IndexTerm::Label(key.into(), value.into())))
    }

    /// Returns the objects that have all these labels. No labels select nothing.
    pub(crate) fn with_labels(
        &self,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&K> {
        let entries = labels.iter().map(|(key, value)| {
            self.entry(namespace, IndexTerm::Label(key.clone(), value.clone()))
        });
        let smallest = entries.min_by_key(|entry| entry.map_or(0, BTreeMap::len));
        let matches = |object: &&K| {
            let mut wanted = labels.iter();
            wanted.all(|(key, value)| object.label(key) == Some(value))
        };
        values(smallest.flatten()).filter(matches).collect()
    }

    fn entry(&self, namespace: &str, term: IndexTerm) -> Option<&ByName<K>> {
        self.index.get(&(namespace.to_owned(), term))
    }

    /// Stores an object. One that replaces another uid is a removal and an addition.
    pub(crate) fn put(&mut self, object: Arc<K>) -> Vec<ObjectVersions<K>> {
        let key = object.key();
        let mut changes: Vec<_> = self.remove(&key).into_iter().collect();
        let old = changes.pop_if(|removal| removal.latest().uid() == object.uid());
        for term in terms(&*object) {
            let entry = self.index.entry((key.namespace.clone(), term)).or_default();
            entry.insert(key.name.clone(), Arc::clone(&object));
        }
        let namespace = self.namespaces.entry(key.namespace).or_default();
        namespace.insert(key.name, Arc::clone(&object));
        changes.push(ObjectVersions {
            old: old.and_then(|removal| removal.old),
            new: Some(object),
        });
        changes
    }

    pub(crate) fn remove(&mut self, key: &NamespacedName) -> Option<ObjectVersions<K>> {
        self.unlisted.remove(key);
        let old = take(&mut self.namespaces, &key.namespace, &key.name)?;
        for term in terms(&*old) {
            take(&mut self.index, &(key.namespace.clone(), term), &key.name);
        }
        Some(ObjectVersions {
            old: Some(old),
            new: None,
        })
    }

    pub(crate) fn start_list(&mut self) {
        self.unlisted = self.all().map(ApiObject::key).collect();
    }

    /// Removes the objects that the list did not contain.
    pub(crate) fn finish_list(&mut self) -> Vec<ObjectVersions<K>> {
        let gone = std::mem::take(&mut self.unlisted);
        gone.iter().filter_map(|key| self.remove(key)).collect()
    }
}

fn values<K>(objects: Option<&ByName<K>>) -> impl Iterator<Item = &K> {
    let objects = objects.into_iter().flat_map(BTreeMap::values);
    objects.map(Arc::as_ref)
}

fn terms<K: ApiObject>(object: &K) -> impl Iterator<Item = IndexTerm> {
    let controller = object.controller().map(|owner| owner.uid.clone());
    let labels = object.labels().iter();
    labels
        .map(|(key, value)| IndexTerm::Label(key.clone(), value.clone()))
        .chain([IndexTerm::Controller(controller.unwrap_or_default())])
}

/// Removes an object from an entry, and the entry if it is then empty.
fn take<T: Ord, K>(map: &mut BTreeMap<T, ByName<K>>, entry: &T, name: &str) -> Option<Arc<K>> {
    let objects = map.get_mut(entry)?;
    let taken = objects.remove(name);
    if objects.is_empty() {
        map.remove(entry);
    }
    taken
}
