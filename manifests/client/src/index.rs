//! `RelationIndex`: finds the cached objects of one kind by owner or by label.

use std::collections::BTreeMap;

/// What the objects of one index entry have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexTerm(String);

/// A value `V` for each object key `K`, under each of the object's terms.
#[derive(Debug)]
pub struct RelationIndex<K, V>(BTreeMap<IndexTerm, BTreeMap<K, V>>);

// Neither namespaces nor label keys contain blanks, so terms are unambiguous.
impl IndexTerm {
    /// The objects of a namespace that have an owner with this uid.
    #[must_use]
    pub fn owner(namespace: &str, uid: &str) -> Self {
        Self(["owner", namespace, uid].join(" "))
    }

    /// The objects of a namespace that have this label.
    #[must_use]
    pub fn label(namespace: &str, key: &str, value: &str) -> Self {
        Self(["label", namespace, key, value].join(" "))
    }
}

impl<K, V> Default for RelationIndex<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone, V: Clone> RelationIndex<K, V> {
    /// Returns the objects with this term, or `None` if there are none.
    #[must_use]
    pub fn get(&self, term: &IndexTerm) -> Option<&BTreeMap<K, V>> {
        self.0.get(term)
    }

    /// Adds an object under these terms.
    pub fn insert(&mut self, terms: Vec<IndexTerm>, key: &K, value: &V) {
        for term in terms {
            let objects = self.0.entry(term).or_default();
            objects.insert(key.clone(), value.clone());
        }
    }

    /// Removes an object from these terms.
    pub fn remove(&mut self, terms: &[IndexTerm], key: &K) {
        for term in terms {
            if let Some(objects) = self.0.get_mut(term) {
                objects.remove(key);
                if objects.is_empty() {
                    self.0.remove(term);
                }
            }
        }
    }
}
