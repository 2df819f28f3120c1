//! `InternedMap`: a map by name for objects that are read and changed far more often than they are
//! created. A search in a B-tree of 100,000 names compares dozens of strings, each in another cache
//! line.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::OnceLock;

use foldhash::HashMap;

/// A table for this many entries is not worth shrinking.
const KEPT_ENTRIES: usize = 64;

/// Gives each key a numeric id, which indexes a vector of values. A lookup finds the id by hash.
/// Iteration is in key order, so no result depends on the hash seed.
#[derive(Clone, Debug)]
pub struct InternedMap<K, V> {
    ids: HashMap<K, usize>,
    /// Built by the first iteration. For a sorted list, that is much faster than insertions.
    ordered: OnceLock<BTreeMap<K, usize>>,
    values: Vec<Option<V>>,
    /// The ids of removed keys, which new keys reuse.
    free_ids: Vec<usize>,
}

/// Frees most of a table that a burst has left nearly empty. Call it after each removal: a table
/// shrinks only by half or more, so the cost for each removal is constant on average.
pub fn shrink_if_sparse<K: Hash + Eq, V>(map: &mut HashMap<K, V>) {
    map.shrink_to(4 * map.len().max(KEPT_ENTRIES));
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
    /// Returns the value of a key.
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.values[*self.ids.get(key)?].as_ref()
    }

    /// Returns the value of a key, to change it.
    pub fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.values[*self.ids.get(key)?].as_mut()
    }

    /// Whether the key has a value.
    pub fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.ids.contains_key(key)
    }

    /// Returns the value of a key, which `new` makes if there is none.
    pub fn get_or_insert_with(&mut self, key: &K, new: impl FnOnce() -> V) -> &mut V {
        let id = self.intern(key);
        self.values[id].get_or_insert_with(new)
    }

    /// Returns the value that it replaces.
    pub fn insert(&mut self, key: &K, value: V) -> Option<V> {
        let id = self.intern(key);
        self.values[id].replace(value)
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Hash + Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let id = self.ids.remove(key)?;
        shrink_if_sparse(&mut self.ids);
        if let Some(ordered) = self.ordered.get_mut() {
            ordered.remove(key);
        }
        self.free_ids.push(id);
        self.values[id].take()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries().map(|(key, _, value)| (key, value))
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.ordered().keys()
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Unlike the other iterators, this one is not in key order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.values.iter_mut().flatten()
    }

    /// Iterates over the entries whose keys are not less than `first`.
    pub fn iter_from(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        let ids = self.ordered().range(first..);
        ids.filter_map(|(key, id)| Some((key, self.by_id(*id)?)))
    }

    /// Iterates over the values whose keys are not less than `first`.
    pub fn values_from(&self, first: K) -> impl Iterator<Item = &V> {
        self.iter_from(first).map(|(_, value)| value)
    }

    /// Returns a copy of the entries, in key order.
    #[must_use]
    pub fn to_vec(&self) -> Vec<(K, V)>
    where
        V: Clone,
    {
        let entries = self.iter();
        entries
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Iterates over the keys with their ids and values. A key keeps its id until it is removed.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&K, usize, &V)> {
        let ids = self.ordered().iter();
        ids.filter_map(|(key, id)| Some((key, *id, self.by_id(*id)?)))
    }

    pub(crate) fn id_of(&self, key: &K) -> Option<usize> {
        self.ids.get(key).copied()
    }

    pub(crate) fn by_id(&self, id: usize) -> Option<&V> {
        self.values[id].as_ref()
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

impl<K: Ord + Hash + Clone, V> FromIterator<(K, V)> for InternedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(&key, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_table_shrinks_after_a_burst() {
        let mut map = InternedMap::default();
        (0..10_000).for_each(|key| _ = map.insert(&key, ()));
        (1..10_000).for_each(|key| _ = map.remove(&key));
        assert!(map.ids.capacity() < 1_000 && map.contains_key(&0));
    }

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
