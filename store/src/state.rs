//! The replicated state machine: a pure function of the log. The same log gives the same bytes on
//! every replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::dedupe::{Dedupe, DedupeRecord, RememberedOutcome};
use crate::digest;
use crate::history::HistoryRecord;
use crate::item::{KvItem, NodeId, Revision};
use crate::recent_keys::RecentKeys;
use crate::slot::{ItemRevisions, ItemSlot, ResidentValue};
use crate::snapshot::StoreView;
use crate::txn::{Txn, TxnGuard, TxnOp, TxnOutcome};
use crate::values::ValueReadError;

/// Everything the log has built up. Clones share its collections, so cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct KvState {
    view: StoreView,
    items_digest: u128,
    dedupe: Dedupe,
    next_node: NodeId,
    resident: ResidentBytes,
}

/// The memory used by the latest state's in-memory values. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResidentBytes(Arc<AtomicU64>);

impl ResidentBytes {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn sub(&self, bytes: u64) {
        self.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The counters of a state, apart from its items and remembered requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Counters {
    pub(crate) revision: Revision,
    pub(crate) next_node: NodeId,
    pub(crate) newest_ms: u64,
}

impl Counters {
    /// The digest of a state with this sum of item digests and this number of remembered requests.
    pub(crate) fn digest(self, items: u128, requests: u64) -> u128 {
        digest::state(
            items,
            &[self.revision, self.next_node, self.newest_ms, requests],
        )
    }
}

impl Default for KvState {
    fn default() -> Self {
        Self {
            view: StoreView::default(),
            items_digest: 0,
            dedupe: Dedupe::default(),
            // 0 is never a member, so that it can mean "none".
            next_node: 1,
            resident: ResidentBytes::default(),
        }
    }
}

impl KvState {
    /// Applies one transaction of an entry proposed in `term`, unless its request id was applied
    /// before, and appends its changes in order. The only error is a value on disk that cannot be
    /// read. It stops the replica, so the half-changed state does not matter.
    pub(crate) fn apply(
        &mut self,
        term: u64,
        txn: &Txn<&[u8]>,
        records: &mut Vec<HistoryRecord>,
    ) -> Result<TxnOutcome, ValueReadError> {
        if txn.request_id == 0 {
            return self.apply_txn(term, txn, records);
        }
        if let Some(remembered) = self.dedupe.get(txn.request_id) {
            return self.replay_outcome(remembered, txn);
        }
        let outcome = self.apply_txn(term, txn, records)?;
        // A transaction without operations only queries its id. The real transaction may still
        // arrive under that id.
        if !txn.ops.is_empty() {
            self.dedupe.insert(DedupeRecord {
                id: txn.request_id,
                stamp_ms: txn.stamp_ms,
                outcome: RememberedOutcome::from(&outcome),
            });
        }
        Ok(outcome)
    }

    /// A node id that was never used.
    pub(crate) fn allocate_node(&mut self) -> NodeId {
        self.next_node += 1;
        self.next_node - 1
    }

    /// Notes that this id is in use, so that it is never allocated.
    pub(crate) fn reserve_node_id(&mut self, id: NodeId) {
        self.next_node = self.next_node.max(id + 1);
    }

    pub(crate) fn view(&self) -> &StoreView {
        &self.view
    }

    pub(crate) fn dedupe(&self) -> &Dedupe {
        &self.dedupe
    }

    /// Digest of the whole state. Replicas that applied the same log have the same one.
    pub(crate) fn digest(&self) -> u128 {
        self.counters()
            .digest(self.items_digest, self.dedupe.len() as u64)
    }

    pub(crate) fn counters(&self) -> Counters {
        Counters {
            revision: self.view.revision,
            next_node: self.next_node,
            newest_ms: self.dedupe.newest_ms(),
        }
    }

    /// Puts an item back as a snapshot or checkpoint recorded it.
    pub(crate) fn restore_item(&mut self, item: &KvItem) {
        let numbers = ItemRevisions::from_item(item);
        let digest = digest::item(&item.key, &item.value, numbers);
        self.restore(ItemSlot::new(&item.key, &item.value, numbers), digest);
    }

    /// Adds a new key to a clone, without counting it against the original's memory budget.
    pub(crate) fn add_to_copy(&mut self, item: &KvItem) {
        self.resident = ResidentBytes::default();
        self.restore_item(item);
    }

    /// Puts an item with its digest back. Its key must not be there yet.
    pub(crate) fn restore(&mut self, slot: ItemSlot, digest: u128) {
        self.items_digest = self.items_digest.wrapping_add(digest);
        self.resident.add(slot.resident_bytes());
        let replaced = self.view.insert(slot);
        debug_assert!(replaced.is_none(), "{replaced:?} was there already");
    }

    /// Returns the memory used by in-memory values.
    pub(crate) fn resident(&self) -> &ResidentBytes {
        &self.resident
    }

    pub(crate) fn restore_request(&mut self, request: DedupeRecord) {
        self.dedupe.insert(request);
    }

    pub(crate) fn restore_counters(&mut self, counters: Counters) {
        self.view.revision = counters.revision;
        self.view.recent_keys = RecentKeys::default();
        self.next_node = counters.next_node;
        self.dedupe.restore_newest_ms(counters.newest_ms);
    }

    fn apply_txn(
        &mut self,
        term: u64,
        txn: &Txn<&[u8]>,
        records: &mut Vec<HistoryRecord>,
    ) -> Result<TxnOutcome, ValueReadError> {
        if let Some(guard) = txn
            .guards
            .iter()
            .position(|guard| !self.guard_holds(term, guard))
        {
            return Ok(TxnOutcome::Refused {
                guard,
                current: self.guarded_item(txn, guard)?,
                revision: self.view.revision,
            });
        }
        let stamp_ms = txn.stamp_ms;
        let ops = txn.ops.iter().map(|op| match op {
            TxnOp::Put { key, value } => self.put(key, value, stamp_ms, records),
            TxnOp::Delete { key } => self.delete(key, stamp_ms, records),
        });
        let mut revisions = Vec::with_capacity(txn.ops.len());
        for revision in ops {
            revisions.push(revision?);
        }
        Ok(TxnOutcome::Applied {
            revisions,
            revision: self.view.revision,
        })
    }

    fn replay_outcome(
        &self,
        remembered: RememberedOutcome,
        txn: &Txn<&[u8]>,
    ) -> Result<TxnOutcome, ValueReadError> {
        Ok(match remembered {
            RememberedOutcome::Applied {
                revision,
                revisions,
            } => TxnOutcome::Applied {
                revision,
                revisions,
            },
            RememberedOutcome::Refused { guard, revision } => TxnOutcome::Refused {
                guard,
                current: self.guarded_item(txn, guard)?,
                revision,
            },
        })
    }

    fn guarded_item(
        &self,
        txn: &Txn<&[u8]>,
        guard: usize,
    ) -> Result<Option<KvItem>, ValueReadError> {
        let key = txn.guards.get(guard).and_then(TxnGuard::key);
        let slot = key.and_then(|key| self.slot(key));
        slot.map(ItemSlot::item).transpose()
    }

    fn guard_holds(&self, term: u64, guard: &TxnGuard<&[u8]>) -> bool {
        match guard {
            TxnGuard::Exists(key) => self.slot(key).is_some(),
            TxnGuard::Absent(key) => self.slot(key).is_none(),
            TxnGuard::Revision { key, revision } => self
                .slot(key)
                .is_some_and(|slot| slot.revisions().mod_revision == *revision),
            TxnGuard::Epoch(epoch) => *epoch == term,
        }
    }

    fn slot(&self, key: &[u8]) -> Option<&ItemSlot> {
        self.view.slots.get(key)
    }

    fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        stamp_ms: u64,
        records: &mut Vec<HistoryRecord>,
    ) -> Result<Revision, ValueReadError> {
        let old = self.slot(key);
        if let Some(old) = old
            && old.has_value(value)?
        {
            return Ok(old.revisions().mod_revision);
        }
        let old = old.map(ItemSlot::revisions);
        let revision = self.view.revision + 1;
        let numbers = ItemRevisions {
            create_revision: old.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.map_or(1, |old| old.version + 1),
        };
        let new = ItemSlot::new(key, value, numbers);
        self.items_digest = self
            .items_digest
            .wrapping_add(digest::item(key, value, numbers));
        self.resident.add(ResidentValue::memory_of(value.len()));
        let old = self.view.insert(new.clone());
        let old_len = match &old {
            Some(old) => self.retire_slot(old)?,
            None => 0,
        };
        self.view.revision = revision;
        self.view.recent_keys.push(key);
        records.push(HistoryRecord {
            revision,
            stamp_ms,
            new: Some(new),
            old,
            new_len: len_u32(value.len()),
            old_len,
        });
        Ok(revision)
    }

    fn delete(
        &mut self,
        key: &[u8],
        stamp_ms: u64,
        records: &mut Vec<HistoryRecord>,
    ) -> Result<Revision, ValueReadError> {
        let Some(old) = self.view.remove(key) else {
            return Ok(0);
        };
        let old_len = self.retire_slot(&old)?;
        self.view.revision += 1;
        self.view.recent_keys.push(key);
        let revision = self.view.revision;
        records.push(HistoryRecord {
            revision,
            stamp_ms,
            new: None,
            old: Some(old),
            new_len: 0,
            old_len,
        });
        Ok(revision)
    }

    /// Removes an item's digest from the sum, after its slot left the map. The history still shows
    /// the slot for a while. Returns the length of its value.
    fn retire_slot(&mut self, old: &ItemSlot) -> Result<u32, ValueReadError> {
        let (value, freed) = old.retire()?;
        self.resident.sub(freed);
        // Computed again instead of kept: for a million small objects, the digests would be a tenth
        // of the state.
        let digest = digest::item(old.key(), value.bytes(), old.revisions());
        self.items_digest = self.items_digest.wrapping_sub(digest);
        Ok(len_u32(value.bytes().len()))
    }
}

#[cfg(test)]
impl KvState {
    /// Applies a transaction as it comes out of the log.
    pub(crate) fn apply_logged(&mut self, txn: &Txn) -> Vec<HistoryRecord> {
        let encoded = crate::command::encode(txn).unwrap();
        let decoded = crate::command::Txns::decode_single(&encoded).unwrap();
        let mut records = Vec::new();
        self.apply(1, &decoded, &mut records).unwrap();
        records
    }
}

/// The length of a value. It came in one log entry, so it fits.
fn len_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
