//! `UsageByKey`: what each object under one prefix counts towards a quota.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use store::{KvItem, Revision, StoreView};

#[derive(Debug)]
pub(super) struct UsageByKey<T> {
    /// The revision of the view that was read last.
    revision: Option<Revision>,
    /// The usage of each object, with the object's revision.
    entries: BTreeMap<Bytes, (Revision, T)>,
}

impl<T> Default for UsageByKey<T> {
    fn default() -> Self {
        Self {
            revision: None,
            entries: BTreeMap::new(),
        }
    }
}

impl<T> UsageByKey<T> {
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.values().map(|(_, usage)| usage)
    }

    /// Reads the objects that have changed. It scans the prefix only if the view does not know their keys.
    pub(super) fn refresh(&mut self, view: &StoreView, prefix: &[u8], read: impl Fn(&KvItem) -> T) {
        let last = self.revision.replace(view.revision());
        let Some(changed) = last.and_then(|last| view.changed_since(last)) else {
            return self.scan(view, prefix, read);
        };
        for key in BTreeSet::from_iter(changed.filter(|key| key.starts_with(prefix))) {
            match view.get(key) {
                Some(item) => {
                    let entry = (item.mod_revision, read(&item));
                    self.entries.insert(Bytes::copy_from_slice(key), entry)
                }
                None => self.entries.remove(key),
            };
        }
    }

    fn scan(&mut self, view: &StoreView, prefix: &[u8], read: impl Fn(&KvItem) -> T) {
        let mut before = std::mem::take(&mut self.entries);
        for item in view.prefix(prefix) {
            let known = before
                .remove(&item.key)
                .filter(|known| known.0 == item.mod_revision);
            let known = known.unwrap_or_else(|| (item.mod_revision, read(&item)));
            self.entries.insert(item.key, known);
        }
    }
}
