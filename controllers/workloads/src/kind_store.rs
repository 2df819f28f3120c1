//! `KindStore`: the cached objects of one kind, indexed by controller and by label.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::index::{IndexTerm, RelationIndex};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use manifests::selector::matches_labels;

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

type ByName<K> = BTreeMap<Arc<str>, Arc<K>>;

/// The objects of one kind. Every query returns them in the order of their names.
#[derive(Debug)]
pub(crate) struct KindStore<K> {
    namespaces: BTreeMap<String, ByName<K>>,
    index: RelationIndex<Arc<str>, Arc<K>>,
    /// During a list, the cached objects that it has not contained yet.
    unlisted: BTreeSet<NamespacedName>,
}

impl<K> Default for KindStore<K> {
    fn default() -> Self {
        Self {
            namespaces: BTreeMap::new(),
            index: RelationIndex::default(),
            unlisted: BTreeSet::new(),
        }
    }
}

impl<K: ApiObject> KindStore<K> {
    pub(crate) fn get(&self, key: &NamespacedName) -> Option<&K> {
        Some(
            self.namespaces
                .get(&key.namespace)?
                .get(key.name.as_str())?,
        )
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
        values(self.index.get(&IndexTerm::owner(namespace, uid)))
    }

    pub(crate) fn with_label<'a>(
        &'a self,
        namespace: &str,
        key: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a K> + use<'a, K> {
        values(self.index.get(&IndexTerm::label(namespace, key, value)))
    }

    /// Returns the objects that the selector matches.
    pub(crate) fn selected(&self, namespace: &str, selector: &LabelSelector) -> Vec<&K> {
        let mut found = self.candidates(namespace, IndexTerm::required_by(namespace, selector));
        found.retain(|object| matches_labels(selector, object.labels()));
        found
    }

    /// Returns the objects that the selector matches and that have no controller.
    pub(crate) fn selected_orphans(&self, namespace: &str, selector: &LabelSelector) -> Vec<&K> {
        let mut required = IndexTerm::required_by(namespace, selector);
        required.push(vec![IndexTerm::owner(namespace, "")]);
        let mut found = self.candidates(namespace, required);
        found.retain(|it| it.controller().is_none() && matches_labels(selector, it.labels()));
        found
    }

    /// Returns the objects of the requirement that has the fewest.
    fn candidates(&self, namespace: &str, required: Vec<Vec<IndexTerm>>) -> Vec<&K> {
        let Some(terms) = self.index.rarest(required) else {
            return self.in_namespace(namespace).collect();
        };
        let objects = self.index.with_any(&terms).into_values();
        objects.map(Arc::as_ref).collect()
    }

    /// Stores an object. One that replaces another uid is a removal and an addition.
    pub(crate) fn put(&mut self, object: Arc<K>) -> Vec<ObjectVersions<K>> {
        let key = object.key();
        let mut changes: Vec<_> = self.remove(&key).into_iter().collect();
        let old = changes.pop_if(|removal| removal.latest().uid() == object.uid());
        let name = Arc::from(key.name);
        self.index.insert(terms(&*object), &name, &object);
        let namespace = self.namespaces.entry(key.namespace).or_default();
        namespace.insert(name, Arc::clone(&object));
        changes.push(ObjectVersions {
            old: old.and_then(|removal| removal.old),
            new: Some(object),
        });
        changes
    }

    pub(crate) fn remove(&mut self, key: &NamespacedName) -> Option<ObjectVersions<K>> {
        self.unlisted.remove(key);
        let namespace = self.namespaces.get_mut(&key.namespace)?;
        let (name, old) = namespace.remove_entry(key.name.as_str())?;
        if namespace.is_empty() {
            self.namespaces.remove(&key.namespace);
        }
        self.index.remove(&terms(&*old), &name);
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

/// An orphan is indexed under an empty uid.
fn terms<K: ApiObject>(object: &K) -> Vec<IndexTerm> {
    let controller = object.controller().map_or("", |owner| &owner.uid);
    let labels = object.labels().iter();
    labels
        .map(|(key, value)| IndexTerm::label(object.namespace(), key, value))
        .chain([IndexTerm::owner(object.namespace(), controller)])
        .collect()
}
