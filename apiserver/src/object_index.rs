//! Keeps something that is derived from many objects in step with the store, in small batches.
//!
//! An index does not follow the store by itself. Each reader passes it the changes that the reader
//! has seen, so an index that nobody reads costs no CPU time.

use std::collections::BTreeSet;

use bytes::Bytes;
use stoa_store::{KvItem, Revision, StoreView};

/// The most objects and bytes in one batch: about 10 ms of decoding.
const BATCH_OBJECTS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 2 << 20;

/// Something that is derived from the objects below a key prefix.
pub(crate) trait ObjectIndex: Send + 'static {
    /// Records an object's present state, or its absence.
    fn set(&mut self, key: &[u8], item: Option<&KvItem>);

    /// The keys of the objects that it holds.
    fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]>;

    /// False if it looks only at keys.
    fn reads_values(&self) -> bool {
        true
    }
}

/// What a reader has seen change since its last read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangedKeys {
    /// Anything: this is its first read, or it has missed changes.
    Unknown,
    /// These keys at these revisions, in order and without a gap. Some may be of other lists.
    Listed(Vec<(Bytes, Revision)>),
}

/// An index, and the work that it lacks.
#[derive(Debug)]
pub(crate) struct SyncedIndex<I> {
    pub(crate) index: I,
    prefix: Bytes,
    /// Every change up to this revision is applied, or its key is in `stale`.
    revision: Revision,
    stale: BTreeSet<Bytes>,
}

/// Stale keys and their present objects.
#[derive(Debug, Default)]
pub(crate) struct IndexBatch {
    pub(crate) items: Vec<KvItem>,
    deleted: Vec<Bytes>,
}

impl<I: ObjectIndex> SyncedIndex<I> {
    /// Wraps an empty index.
    pub(crate) fn new(index: I, prefix: Bytes) -> Self {
        Self {
            index,
            prefix,
            revision: 0,
            stale: BTreeSet::new(),
        }
    }

    /// Marks the changed keys as stale. Unknown changes are found by the keys' revisions, without
    /// reading any object.
    pub(crate) fn invalidate(&mut self, changed: ChangedKeys, view: &StoreView) {
        let known = self.revision;
        let is_new = |(_, revision): &(Bytes, Revision)| *revision > known;
        match changed {
            ChangedKeys::Listed(keys) => {
                for (key, revision) in keys.into_iter().filter(is_new) {
                    self.stale
                        .extend(key.starts_with(&self.prefix).then_some(key));
                    self.revision = revision;
                }
            }
            ChangedKeys::Unknown if view.revision() > known => {
                let written = view.keys(&self.prefix).filter(is_new).map(|(key, _)| key);
                let held = self.index.keys();
                let deleted = held.filter(|key| view.revision_of(key).is_none());
                let found = written.chain(deleted.map(Bytes::copy_from_slice));
                self.stale.append(&mut found.collect());
                self.revision = view.revision();
            }
            ChangedKeys::Unknown => {}
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The number of keys in memory.
    pub(crate) fn entries(&self) -> usize {
        self.index.keys().len() + self.stale.len()
    }

    pub(crate) fn is_current(&self) -> bool {
        self.stale.is_empty()
    }

    /// Reads the objects of the first stale keys. They stay stale until the batch is applied.
    pub(crate) fn next_batch(&self, view: &StoreView) -> IndexBatch {
        let mut batch = IndexBatch::default();
        let mut bytes = 0;
        for key in self.stale.iter().take(BATCH_OBJECTS_MAX) {
            match view.get(key) {
                Some(item) => {
                    bytes += item.value.len();
                    batch.items.push(item);
                }
                None => batch.deleted.push(key.clone()),
            }
            if bytes > BATCH_BYTES_MAX {
                break;
            }
        }
        batch
    }

    /// Applies the batch that `next_batch` has just returned.
    pub(crate) fn apply(&mut self, batch: &IndexBatch) {
        for item in &batch.items {
            self.index.set(&item.key, Some(item));
            self.stale.pop_first();
        }
        for key in &batch.deleted {
            self.index.set(key, None);
            self.stale.pop_first();
        }
    }
}
