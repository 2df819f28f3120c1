//! Recent changes, each with the old and the new item. Their number is bounded by bytes and by age.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::item::{KvItem, Revision};
use crate::recent_keys::RecentKeys;
use crate::slot::ItemSlot;
use crate::snapshot::StoreView;

/// One object changed, once. A deletion has no `new`, a creation no `old`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The revision this change took.
    pub revision: Revision,
    /// The key that changed.
    pub key: Bytes,
    /// The item after the change.
    pub new: Option<KvItem>,
    /// The item before the change.
    pub old: Option<KvItem>,
    /// The proposer's stamp of the transaction, in milliseconds since 1970.
    pub stamp_ms: u64,
}

/// The requested revision has been compacted. List again, and continue from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "history before revision {oldest} is no longer kept: list again and continue from the list's revision"
)]
pub struct Compacted {
    /// The oldest revision that can still be read. All later changes are known.
    pub oldest: Revision,
}

/// A change as the history keeps it. It shares its slots with the map, so what the map still holds
/// costs one word here.
#[derive(Clone, Debug)]
pub struct HistoryRecord {
    pub(crate) revision: Revision,
    /// The proposer's stamp of the transaction, in milliseconds since 1970.
    pub stamp_ms: u64,
    /// None for a deletion.
    pub(crate) new: Option<ItemSlot>,
    /// None for a creation.
    pub(crate) old: Option<ItemSlot>,
    /// Length of the value after the change.
    pub(crate) new_len: u32,
    /// Length of the value before.
    pub(crate) old_len: u32,
}

impl HistoryRecord {
    /// Returns the key that changed.
    pub fn key(&self) -> &[u8] {
        let slot = self.new.as_ref().or(self.old.as_ref());
        slot.map_or(&[], ItemSlot::key)
    }

    /// Returns true if the key did not exist before.
    pub fn is_creation(&self) -> bool {
        self.old.is_none()
    }

    /// Returns true if the key was deleted.
    pub fn is_deletion(&self) -> bool {
        self.new.is_none()
    }

    /// Returns by how many bytes the value has grown or shrunk.
    pub fn resized_bytes(&self) -> usize {
        self.new_len.abs_diff(self.old_len) as usize
    }

    /// Returns the item after the change. Blocks if its value is on disk.
    pub fn new_item(&self) -> Option<KvItem> {
        self.new.as_ref().map(load)
    }

    /// Returns the change with both its values. Blocks if one is on disk.
    pub fn change(&self) -> KeyChange {
        let new = self.new_item();
        let old = self.old.as_ref().map(load);
        let key = new.as_ref().or(old.as_ref()).map(|item| item.key.clone());
        KeyChange {
            revision: self.revision,
            key: key.unwrap_or_default(),
            new,
            old,
            stamp_ms: self.stamp_ms,
        }
    }
}

fn load(slot: &ItemSlot) -> KvItem {
    slot.item().unwrap_or_else(|unread| unread.unwind())
}

/// Changes `(base, last]`, without a gap: the n-th kept change has revision `base + 1 + n`.
#[derive(Debug)]
pub(crate) struct ChangeHistory {
    base: Revision,
    records: VecDeque<HistoryRecord>,
    bytes: usize,
    bytes_max: usize,
    age_max_ms: u64,
    /// How long no change has arrived, at least.
    quiet_ms: u64,
}

impl ChangeHistory {
    pub(crate) fn new(base: Revision, bytes_max: usize, age_max_ms: u64) -> Self {
        Self {
            base,
            records: VecDeque::new(),
            bytes: 0,
            bytes_max,
            age_max_ms,
            quiet_ms: 0,
        }
    }

    /// Forgets everything. The state jumped to a snapshot, and this replica does not know the
    /// changes that led to it.
    pub(crate) fn reset(&mut self, base: Revision) {
        *self = Self::new(base, self.bytes_max, self.age_max_ms);
    }

    pub(crate) fn push(&mut self, record: HistoryRecord) {
        debug_assert_eq!(record.revision, self.last() + 1, "history has no gaps");
        self.bytes += memory_bytes(&record);
        self.records.push_back(record);
        self.quiet_ms = 0;
        self.compact();
    }

    /// Lets time pass without a change. Otherwise a cluster that falls quiet after a burst would keep
    /// the burst's objects.
    pub(crate) fn pass_time(&mut self, elapsed_ms: u64) {
        self.quiet_ms = self.quiet_ms.saturating_add(elapsed_ms);
        self.compact();
        self.records.shrink_to(self.records.len() * 2);
    }

    /// The oldest revision that can be read back.
    pub(crate) fn oldest(&self) -> Revision {
        self.base
    }

    /// Number of changes kept.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Memory of the kept changes, at most.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn last(&self) -> Revision {
        self.base + self.records.len() as u64
    }

    /// Up to `limit` changes after the revision, in order.
    pub(crate) fn after(
        &self,
        revision: Revision,
        limit: usize,
    ) -> Result<Vec<HistoryRecord>, Compacted> {
        let skip = self.offset(revision)?;
        Ok(self
            .records
            .iter()
            .skip(skip)
            .take(limit)
            .cloned()
            .collect())
    }

    /// The view as it was at `revision`, rebuilt from a later view by undoing the changes between.
    pub(crate) fn rewind(
        later: &StoreView,
        revision: Revision,
        records: &[HistoryRecord],
    ) -> StoreView {
        let mut view = StoreView {
            revision: revision.min(later.revision),
            recent_keys: RecentKeys::default(),
            ..later.clone()
        };
        let undone =
            |record: &&HistoryRecord| (revision + 1..=later.revision).contains(&record.revision);
        for record in records.iter().rev().filter(undone) {
            match &record.old {
                Some(old) => view.insert(old.clone()),
                None => view.remove(record.key()),
            };
        }
        view
    }

    fn offset(&self, revision: Revision) -> Result<usize, Compacted> {
        let offset = revision
            .checked_sub(self.base)
            .ok_or(Compacted { oldest: self.base })?;
        Ok(usize::try_from(offset).unwrap_or(usize::MAX))
    }

    fn compact(&mut self) {
        let newest_ms = self.records.back().map_or(0, |change| change.stamp_ms);
        let now_ms = newest_ms.saturating_add(self.quiet_ms);
        // Keep at least the newest change, so that one huge value does not expire every watch.
        while self.records.len() > 1 {
            let Some(oldest) = self.records.front() else {
                return;
            };
            let expired = oldest.stamp_ms.saturating_add(self.age_max_ms) < now_ms;
            if self.bytes <= self.bytes_max && !expired {
                return;
            }
            self.bytes -= memory_bytes(oldest);
            self.base = oldest.revision;
            self.records.pop_front();
        }
    }
}

/// Returns an upper bound on a change's memory. The new item is usually shared with the map, and
/// the old one with an earlier record. Both count, because either may outlive the other owner.
fn memory_bytes(record: &HistoryRecord) -> usize {
    // Memory of an item beside key and value.
    const SLOT_BYTES: usize = 96;
    let slot = |slot: &Option<ItemSlot>, len: u32| {
        slot.as_ref()
            .map_or(0, |it| SLOT_BYTES + it.key().len() + len as usize)
    };
    size_of::<HistoryRecord>()
        + slot(&record.new, record.new_len)
        + slot(&record.old, record.old_len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(revision: Revision, stamp_ms: u64) -> HistoryRecord {
        HistoryRecord {
            revision,
            stamp_ms,
            new: None,
            old: None,
            new_len: 0,
            old_len: 0,
        }
    }

    fn filled(bytes_max: usize, age_max_ms: u64, stamps: &[u64]) -> ChangeHistory {
        let mut history = ChangeHistory::new(10, bytes_max, age_max_ms);
        for (n, stamp) in stamps.iter().enumerate() {
            history.push(record(11 + n as u64, *stamp));
        }
        history
    }

    #[test]
    fn history_expires_while_nothing_is_written() {
        let mut history = filled(1 << 20, 100, &[0, 30, 60]);
        for oldest in [10, 11, 12, 12] {
            history.pass_time(30);
            assert_eq!(history.oldest(), oldest);
        }
        history.push(record(14, 150));
        assert_eq!(history.oldest(), 12, "a new change tells the time");
    }

    #[test]
    fn history_is_bounded_by_bytes_and_age() {
        for (bytes_max, age_max_ms, stamps, oldest) in [
            (1 << 20, 1000, &[0, 1, 2][..], 10),
            (0, 1000, &[0, 1, 2], 12),
            (1 << 20, 5, &[0, 1, 20], 12),
            (1 << 20, 5, &[0, 18, 20], 11),
        ] {
            let history = filled(bytes_max, age_max_ms, stamps);
            assert_eq!(
                history.oldest(),
                oldest,
                "{bytes_max} {age_max_ms} {stamps:?}"
            );
            assert_eq!(history.last(), 13);
            assert_eq!(history.after(oldest, 9).unwrap().len() as u64, 13 - oldest);
            assert_eq!(
                history.after(oldest - 1, 9).map(|records| records.len()),
                Err(Compacted { oldest })
            );
            assert!(history.after(99, 9).unwrap().is_empty());
        }
    }
}
