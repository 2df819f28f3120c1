//! `KindStore`: the cached objects of one kind, indexed by controller and by label.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_client::index::{IndexTerm, RelationIndex};
use stoa_manifests::selector::matches_labels;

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
        let both = self.old.as_deref().zip(self.new.as_deref());
        both.is_none_or(|(old, new)| part(old) != part(new))
    }
}

type ByName<K> = BTreeMap<Arc<str>, Arc<K>>;

type ByTerm<K> = RelationIndex<Arc<str>, Arc<K>>;

/// The objects of one kind. Every query returns them in the order of their names.
#[derive(Debug)]
pub(crate) struct KindStore<K> {
    namespaces: BTreeMap<String, ByName<K>>,
    by_controller: ByTerm<K>,
    /// Built by the first query, so that a new leader need not wait for it.
    by_label: OnceLock<ByTerm<K>>,
    /// During a list, the cached objects that it has not contained yet.
    unlisted: BTreeSet<NamespacedName>,
}

impl<K> Default for KindStore<K> {
    fn default() -> Self {
        Self {
            namespaces: BTreeMap::new(),
            by_controller: RelationIndex::default(),
            by_label: OnceLock::new(),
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
        values(self.by_controller.get(&IndexTerm::owner(namespace, uid)))
    }

    pub(crate) fn with_label<'a>(
        &'a self,
        namespace: &str,
        key: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a K> + use<'a, K> {
        values(
            self.by_label()
                .get(&IndexTerm::label(namespace, key, value)),
        )
    }

    /// Returns the objects that the selector matches.
    pub(crate) fn selected(&self, namespace: &str, selector: &LabelSelector) -> Vec<&K> {
        let mut found = self.candidates(namespace, IndexTerm::required_by(namespace, selector));
        found.retain(|object| matches_labels(selector, object.labels()));
        found
    }

    /// Returns the objects that the selector matches and that have no controller.
    pub(crate) fn selected_orphans(&self, namespace: &str, selector: &LabelSelector) -> Vec<&K> {
        if self.controlled_by(namespace, "").next().is_none() {
            return Vec::new();
        }
        let mut required = IndexTerm::required_by(namespace, selector);
        required.push(vec![IndexTerm::owner(namespace, "")]);
        let mut found = self.candidates(namespace, required);
        found.retain(|it| it.controller().is_none() && matches_labels(selector, it.labels()));
        found
    }

    /// Returns the objects of the requirement that has the fewest.
    fn candidates(&self, namespace: &str, required: Vec<Vec<IndexTerm>>) -> Vec<&K> {
        let Some(terms) = self.by_label().rarest(required) else {
            return self.in_namespace(namespace).collect();
        };
        let objects = self.by_label().with_any(&terms).into_values();
        objects.map(Arc::as_ref).collect()
    }

    fn by_label(&self) -> &ByTerm<K> {
        self.by_label.get_or_init(|| {
            let mut index = RelationIndex::default();
            for (name, object) in self.namespaces.values().flatten() {
                index.insert(label_terms(&**object), name, object);
            }
            index
        })
    }

    /// Stores an object. One that replaces another uid is a removal and an addition.
    pub(crate) fn put(&mut self, object: Arc<K>) -> Vec<ObjectVersions<K>> {
        let key = object.key();
        self.unlisted.remove(&key);
        let namespace = self.namespaces.entry(key.namespace).or_default();
        let (name, replaced) = match namespace.entry(Arc::from(key.name)) {
            Entry::Occupied(mut entry) => (
                Arc::clone(entry.key()),
                Some(entry.insert(Arc::clone(&object))),
            ),
            Entry::Vacant(entry) => {
                let name = Arc::clone(entry.key());
                entry.insert(Arc::clone(&object));
                (name, None)
            }
        };
        let mut changes = Vec::from_iter(replaced.map(|old| self.unindex(&name, old)));
        let old = changes.pop_if(|removal| removal.latest().uid() == object.uid());
        self.by_controller
            .insert(vec![controller_term(&*object)], &name, &object);
        if let Some(index) = self.by_label.get_mut() {
            index.insert(label_terms(&*object), &name, &object);
        }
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
        Some(self.unindex(&name, old))
    }

    /// Removes an object from the indexes, and returns its removal.
    fn unindex(&mut self, name: &Arc<str>, old: Arc<K>) -> ObjectVersions<K> {
        self.by_controller.remove(&[controller_term(&*old)], name);
        if let Some(index) = self.by_label.get_mut() {
            index.remove(&label_terms(&*old), name);
        }
        ObjectVersions {
            old: Some(old),
            new: None,
        }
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
fn controller_term<K: ApiObject>(object: &K) -> IndexTerm {
    let controller = object.controller().map_or("", |owner| &owner.uid);
    IndexTerm::owner(object.namespace(), controller)
}

/// An orphan also has its controller's term, which may be the rarest requirement of an adoption.
fn label_terms<K: ApiObject>(object: &K) -> Vec<IndexTerm> {
    let labels = object.labels().iter();
    labels
        .map(|(key, value)| IndexTerm::label(object.namespace(), key, value))
        .chain(
            object
                .controller()
                .is_none()
                .then(|| controller_term(object)),
        )
        .collect()
}
