//! The objects that the deletion of a collection responds with. They differ little from those in the
//! view before the deletion, so only the differences are kept until the response is sent.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use json_patch::{Patch, PatchOperation};
use stoa_objects::object;
use stoa_store::{KvItem, StoreView};

use super::cursor::BATCH_BYTES;
use crate::vault::Vault;

/// A queue of deleted objects. It yields them in batches.
#[derive(Clone, Debug)]
pub struct DeletedObjects {
    /// The state before the deletion.
    view: StoreView,
    vault: Arc<Vault>,
    objects: VecDeque<DeletedObject>,
    pushed_bytes: usize,
}

#[derive(Clone, Debug)]
struct DeletedObject {
    /// Its value is empty if there is a patch.
    item: KvItem,
    /// Turns the object in the view into this one. `None` if the view lacks it.
    patch: Option<Patch>,
}

impl DeletedObjects {
    /// Starts an empty queue. `view` is the state before the deletion.
    #[must_use]
    pub fn new(view: StoreView, vault: Arc<Vault>) -> Self {
        Self {
            view,
            vault,
            objects: VecDeque::new(),
            pushed_bytes: 0,
        }
    }

    /// Appends an object as the deletion has left it.
    pub fn push(&mut self, mut item: KvItem) {
        let patch = self.before(&item).map(|before| difference(&before, &item));
        if let Some(patch) = &patch {
            item.value = Bytes::new();
            self.pushed_bytes +=
                patch.len() * size_of::<PatchOperation>() + patch.to_string().len();
        }
        // A key may share the buffer of its value.
        item.key = Bytes::copy_from_slice(&item.key);
        self.pushed_bytes += size_of::<DeletedObject>() + item.key.len() + item.value.len();
        self.objects.push_back(DeletedObject { item, patch });
    }

    /// About the memory that all pushed objects take.
    #[must_use]
    pub const fn pushed_bytes(&self) -> usize {
        self.pushed_bytes
    }

    /// Returns the item with the value that it has in the view.
    fn before(&self, item: &KvItem) -> Option<KvItem> {
        let stored = self.vault.open(self.view.get(&item.key)?);
        Some(KvItem {
            value: stored.value,
            ..item.clone()
        })
    }

    fn restore(&self, DeletedObject { item, patch }: DeletedObject) -> KvItem {
        let Some(patch) = patch else {
            return item;
        };
        let mut restored = self.before(&item).expect("a view never changes");
        if !patch.is_empty() {
            let mut value = object::decode(&restored);
            // This fails only if the object can no longer be decrypted, which the vault has logged.
            if json_patch::patch(&mut value, &patch).is_ok() {
                restored.value = object::encode(&value);
            }
        }
        restored
    }
}

impl Iterator for DeletedObjects {
    type Item = Vec<KvItem>;

    fn next(&mut self) -> Option<Vec<KvItem>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes <= BATCH_BYTES
            && let Some(deleted) = self.objects.pop_front()
        {
            let item = self.restore(deleted);
            bytes += item.value.len();
            batch.push(item);
        }
        (!batch.is_empty()).then_some(batch)
    }
}

fn difference(before: &KvItem, after: &KvItem) -> Patch {
    if before.value == after.value {
        return Patch::default();
    }
    json_patch::diff(&object::decode(before), &object::decode(after))
}
