//! `InternedMap`: a map by name for objects that are read and changed far more often than they are
//! created. A search in a B-tree of 100,000 names compares dozens of strings, each in another cache
//! line.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::OnceLock;

use foldhash::HashMap;

/// Gives each key a numeric id, which indexes a vector of values. A lookup finds the id by hash.
/// Iteration is in key order, so no result depends on the hash seed.
#[derive(Clone, Debug)]
pub(crate) struct InternedMap<K, V> {
    ids: HashMap<K, usize>,
    /// Built by the first iteration. For a sorted list, that is much faster than insertions.
    ordered: OnceLock<BTreeMap<K, usize>>,
    values: Vec<Option<V>>,
    /// The ids of removed keys, which new keys reuse.
    free_ids: Vec<usize>,
}

impl<K, V> Default for InternedMap<K, V> {
    fn default() -> Self {
        Self {
            ids: HashMap::default(),
            ordered: OnceLock::new(),
            values: Vec::new(),
            free_ids: Vec::new(),
        }
    }
}

impl<K: Ord + Hash + Clone, V> InternedMap<K, V> {
    pub(crate) fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.values[*self.ids.get(key)?].as_ref()
    }

    pub(crate) fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.values[*self.ids.get(key)?].as_mut()
    }

    pub(crate) fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.ids.contains_key(key)
    }

    pub(crate) fn get_or_insert_with(&mut self, key: &K, new: impl FnOnce() -> V) -> &mut V {
        let id = self.intern(key);
        self.values[id].get_or_insert_with(new)
    }

    /// Returns the value that it replaces.
    pub(crate) fn insert(&mut self, key: &K, value: V) -> Option<V> {
        let id = self.intern(key);
        self.values[id].replace(value)
    }

    pub(crate) fn remove<Q: Hash + Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let id = self.ids.remove(key)?;
        if let Some(ordered) = self.ordered.get_mut() {
            ordered.remove(key);
        }
        self.free_ids.push(id);
        self.values[id].take()
    }

    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let ids = self.ordered().iter();
        ids.filter_map(|(key, id)| Some((key, self.values[*id].as_ref()?)))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Unlike the other iterators, this one is not in key order.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.iter_mut().flatten()
    }

    /// Iterates over the values whose keys are not less than `first`.
    pub(crate) fn values_from(&self, first: K) -> impl Iterator<Item = &V> {
        let ids = self.ordered().range(first..);
        ids.filter_map(|(_, id)| self.values[*id].as_ref())
    }

    fn ordered(&self) -> &BTreeMap<K, usize> {
        self.ordered.get_or_init(|| {
            let mut by_id = vec![None; self.values.len()];
            self.ids
                .iter()
                .for_each(|(key, id)| by_id[*id] = Some((key.clone(), *id)));
            by_id.into_iter().flatten().collect()
        })
    }

    fn intern(&mut self, key: &K) -> usize {
        if let Some(id) = self.ids.get(key) {
            return *id;
        }
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.values.push(None);
            self.values.len() - 1
        });
        self.ids.insert(key.clone(), id);
        if let Some(ordered) = self.ordered.get_mut() {
            ordered.insert(key.clone(), id);
        }
        id
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map(steps in prop::collection::vec((0..12_u8, any::<Option<u8>>()), 0..80)) {
            let mut map = InternedMap::default();
            let mut model = BTreeMap::new();
            for (key, value) in steps {
                match value {
                    Some(value) => prop_assert_eq!(map.insert(&key, value), model.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.values_from(key).eq(model.range(key..).map(|(_, value)| value)));
            }
            prop_assert!(map.values.len() <= 12, "ids are reused");
        }
    }
}
