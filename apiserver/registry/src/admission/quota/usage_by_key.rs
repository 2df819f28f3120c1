//! `UsageByKey`: what each object under one prefix counts towards a quota.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use stoa_store::{KvItem, Revision, StoreView};

#[derive(Debug)]
pub(super) struct UsageByKey<T> {
    /// The revision of the view that was read last.
    revision: Option<Revision>,
    revisions: BTreeMap<Bytes, Revision>,
    /// Only of the objects that use something, so that a sum does not visit ended tasks.
    usages: BTreeMap<Bytes, T>,
}

impl<T> Default for UsageByKey<T> {
    fn default() -> Self {
        Self {
            revision: None,
            revisions: BTreeMap::new(),
            usages: BTreeMap::new(),
        }
    }
}

impl<T> UsageByKey<T> {
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.usages.values()
    }

    pub(super) fn object_count(&self) -> usize {
        self.revisions.len()
    }

    /// Reads the objects that have changed. It scans the prefix only if the view does not know their keys.
    pub(super) fn refresh(
        &mut self,
        view: &StoreView,
        prefix: &[u8],
        read: impl Fn(&KvItem) -> Option<T>,
    ) {
        let last = self.revision.replace(view.revision());
        let known = self
            .revisions
            .iter()
            .map(|(key, revision)| (key, *revision));
        for key in changed_keys(view, last, &[prefix], known) {
            self.usages.remove(&key);
            let Some(item) = view.get(&key) else {
                self.revisions.remove(&key);
                continue;
            };
            self.usages
                .extend(read(&item).map(|usage| (key.clone(), usage)));
            self.revisions.insert(key, item.mod_revision);
        }
    }
}

/// Returns the keys under the prefixes that differ from the view at revision `last`, which had the `known` ones.
pub(super) fn changed_keys<'a>(
    view: &StoreView,
    last: Option<Revision>,
    prefixes: &[impl AsRef<[u8]>],
    known: impl Iterator<Item = (&'a Bytes, Revision)>,
) -> BTreeSet<Bytes> {
    if let Some(changed) = last.and_then(|last| view.changed_since(last)) {
        return changed
            .filter(|key| {
                prefixes
                    .iter()
                    .any(|prefix| key.starts_with(prefix.as_ref()))
            })
            .map(Bytes::copy_from_slice)
            .collect();
    }
    let mut unseen = BTreeMap::from_iter(known);
    let mut changed = BTreeSet::new();
    for (key, revision) in prefixes
        .iter()
        .flat_map(|prefix| view.keys(prefix.as_ref()))
    {
        if unseen.remove(&key) != Some(revision) {
            changed.insert(Bytes::copy_from_slice(&key));
        }
    }
    changed.extend(unseen.into_keys().cloned());
    changed
}
