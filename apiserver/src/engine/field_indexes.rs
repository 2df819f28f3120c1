//! Secondary indexes of objects by field value, for lists and for watches that start with a list.
//! Thousands of agents list their own tasks; without an index each would read all tasks. An eviction
//! finds the tasks of a disruption budget in such an index of their namespace's labels.
//!
//! The engine builds an index on the first request for a field, and updates it from the store's
//! history on each later request. A lookup may return too many keys but never too few, so the
//! reader checks each object in its view.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::FutureExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::selector::LabelOperator;
use stoa_objects::keys;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;
use stoa_objects::selector::field_index::{EACH_LABEL, FieldIndex};
use stoa_registry::read::{self, LabelLookup};
use stoa_registry::vault::Vault;
use stoa_store::{KeyChange, ReplicatedStore, Revision, StoreView};

use super::ApiEngine;

/// Maximum number of indexes. The least recently used one is evicted first.
const INDEXES_MAX: usize = 16;

/// Below this number of objects, a list scans them all.
const OBJECTS_MIN: usize = 128;

/// Maximum number of changes applied to an index incrementally. Beyond that, a rebuild may be
/// cheaper.
const CHANGES_MAX: u64 = 4096;

/// The LRU cache of indexes, with the most recently used one last.
#[derive(Debug, Default)]
pub(crate) struct FieldIndexCache(Mutex<Vec<Arc<FieldIndexSlot>>>);

#[derive(Debug)]
struct FieldIndexSlot {
    /// The common prefix of the resource's keys.
    prefix: Bytes,
    path: String,
    state: Mutex<FieldIndexState>,
}

#[derive(Debug, Default)]
struct FieldIndexState {
    /// The revision that the index reflects.
    revision: Revision,
    index: Option<FieldIndex>,
}

/// The store that an index follows, and the vault that decrypts its objects.
#[derive(Clone, Copy)]
struct FieldIndexSource<'a> {
    store: &'a ReplicatedStore,
    vault: &'a Vault,
    prefix: &'a Bytes,
}

impl ApiEngine {
    /// Returns, in order, the keys of all objects that the selector may match. `None` means that
    /// the caller must scan the whole list.
    #[must_use]
    pub(crate) fn candidates(
        &self,
        view: &StoreView,
        slot: (&ResourceDescriptor, Option<&str>),
        selector: &Selector,
    ) -> Option<Vec<Bytes>> {
        if let Some(key) = read::single_key(slot.0, slot.1, selector) {
            return Some(vec![key]);
        }
        let source = (&self.store, &*self.vault);
        self.field_indexes.candidates(source, view, slot, selector)
    }
}

impl LabelLookup for ApiEngine {
    fn selectable_keys(
        &self,
        view: &StoreView,
        prefix: &Bytes,
        selector: &LabelSelector,
    ) -> Option<Vec<Bytes>> {
        let required = Some(required_labels(selector)).filter(|all| !all.is_empty())?;
        view.keys(prefix).nth(OBJECTS_MIN)?;
        let source = FieldIndexSource {
            store: &self.store,
            vault: &self.vault,
            prefix,
        };
        let slot = self.label_indexes.slot(prefix, EACH_LABEL);
        let mut state = slot.lock();
        let mut found = state.sync(source, view, EACH_LABEL)?;
        let index = state.index.as_ref()?;
        let rarest = required
            .iter()
            .map(|labels| Vec::from_iter(labels.iter().filter_map(|label| index.keys(label))))
            .min_by_key(|sets| sets.iter().map(|keys| keys.len()).sum::<usize>())?;
        found.extend(rarest.into_iter().flatten().cloned());
        found.sort();
        found.dedup();
        Some(found)
    }
}

/// Returns sets of `key=value`. An object that the selector matches has a label of every set.
fn required_labels(selector: &LabelSelector) -> Vec<BTreeSet<String>> {
    let labels = selector.match_labels.iter().flatten();
    let mut required =
        Vec::from_iter(labels.map(|(key, value)| BTreeSet::from([format!("{key}={value}")])));
    for expression in selector.match_expressions.iter().flatten() {
        if LabelOperator::parse(&expression.operator) == Some(LabelOperator::In) {
            let values = expression.values.iter().flatten();
            required.push(
                values
                    .map(|value| format!("{}={value}", expression.key))
                    .collect(),
            );
        }
    }
    required
}

impl FieldIndexCache {
    fn candidates(
        &self,
        (store, vault): (&ReplicatedStore, &Vault),
        view: &StoreView,
        (resource, namespace): (&ResourceDescriptor, Option<&str>),
        selector: &Selector,
    ) -> Option<Vec<Bytes>> {
        let (path, value) = selector.index_field()?;
        let prefix = keys::list_prefix(resource, None);
        view.keys(&prefix).nth(OBJECTS_MIN)?;
        let slot = self.slot(&prefix, path);
        let source = FieldIndexSource {
            store,
            vault,
            prefix: &prefix,
        };
        let mut state = slot.lock();
        let later = state.sync(source, view, path)?;
        let own = keys::list_prefix(resource, namespace);
        let mut found = keys_with_prefix(state.index.as_ref()?.keys(value), &own);
        drop(state);
        if !later.is_empty() {
            found.extend(later.into_iter().filter(|key| key.starts_with(&own)));
            found.sort();
            found.dedup();
        }
        Some(found)
    }

    fn slot(&self, prefix: &Bytes, path: &str) -> Arc<FieldIndexSlot> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all
            .iter()
            .position(|slot| slot.prefix == *prefix && slot.path == path);
        let slot = match known {
            Some(at) => all.remove(at),
            None => Arc::new(FieldIndexSlot {
                prefix: prefix.clone(),
                path: path.to_owned(),
                state: Mutex::default(),
            }),
        };
        all.push(Arc::clone(&slot));
        if all.len() > INDEXES_MAX {
            all.remove(0);
        }
        slot
    }
}

impl FieldIndexSlot {
    /// After a panic the index may be half updated, so it is dropped.
    fn lock(&self) -> MutexGuard<'_, FieldIndexState> {
        self.state.lock().unwrap_or_else(|poisoned| {
            self.state.clear_poison();
            let mut state = poisoned.into_inner();
            state.index = None;
            state
        })
    }
}

impl FieldIndexState {
    /// Updates the index to the view's revision. If the view is older than the index, returns the
    /// keys that changed in between, because the index may list them under other values. Returns
    /// `None` if those changes have been compacted.
    fn sync(
        &mut self,
        source: FieldIndexSource<'_>,
        view: &StoreView,
        path: &str,
    ) -> Option<Vec<Bytes>> {
        let wanted = view.revision();
        if self.index.is_some() && wanted < self.revision {
            return self.changed_since(source, wanted);
        }
        if !self.follow(source, wanted) {
            self.build(source, view, path);
        }
        Some(Vec::new())
    }

    /// Applies the changes up to `wanted`. Returns false if a rebuild is necessary or cheaper.
    fn follow(&mut self, source: FieldIndexSource<'_>, wanted: Revision) -> bool {
        let Some(index) = &mut self.index else {
            return false;
        };
        let max = CHANGES_MAX.max(u64::try_from(index.len()).unwrap_or(u64::MAX));
        if wanted - self.revision > max {
            return false;
        }
        let followed = for_each_change(source, self.revision, wanted, |change| {
            let change = source.vault.open_change(change);
            index.update(change.old.as_ref(), change.new.as_ref());
        });
        self.revision = wanted;
        followed.is_some()
    }

    fn build(&mut self, source: FieldIndexSource<'_>, view: &StoreView, path: &str) {
        let mut index = FieldIndex::new(path);
        for item in view.prefix(source.prefix) {
            index.update(None, Some(&source.vault.open(item)));
        }
        self.index = Some(index);
        self.revision = view.revision();
    }

    fn changed_since(&self, source: FieldIndexSource<'_>, past: Revision) -> Option<Vec<Bytes>> {
        if self.revision - past > CHANGES_MAX {
            return None;
        }
        let mut found = Vec::new();
        for_each_change(source, past, self.revision, |change| {
            found.push(change.key.clone());
        })?;
        Some(found)
    }
}

/// Calls `visit` for the resource's changes in `(after, until]`. Returns `None` if the history is
/// too short.
fn for_each_change(
    source: FieldIndexSource<'_>,
    after: Revision,
    until: Revision,
    mut visit: impl FnMut(Arc<KeyChange>),
) -> Option<()> {
    if after == until {
        return Some(());
    }
    let mut cursor = source.store.changes(after).ok()?;
    loop {
        // These changes are all committed, so this never waits.
        for change in cursor.next().now_or_never()?.ok()? {
            if change.revision > until {
                return Some(());
            }
            let is_last = change.revision == until;
            if change.key.starts_with(source.prefix) {
                visit(change);
            }
            if is_last {
                return Some(());
            }
        }
    }
}

fn keys_with_prefix(keys: Option<&BTreeSet<Bytes>>, prefix: &Bytes) -> Vec<Bytes> {
    let Some(keys) = keys else {
        return Vec::new();
    };
    let from = (Bound::Included(prefix.clone()), Bound::Unbounded);
    let after = keys.range(from);
    after
        .take_while(|key| key.starts_with(prefix))
        .cloned()
        .collect()
}
