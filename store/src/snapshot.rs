//! A consistent view of the whole store at one revision. It shares the map's structure, so it costs
//! nothing.

use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdSet;

use crate::item::{KvItem, Revision};
use crate::recent_keys::RecentKeys;
use crate::scope_sizes::ScopeSizes;
use crate::slot::{ItemSlot, ReadAheadWindow};

/// Everything the store held at one revision. Cloning copies a pointer.
///
/// Reading a value that is not in memory blocks, mostly for the microsecond that the page cache
/// takes. If a value cannot be read, or its checksum is wrong, the replica stops and the reader's
/// task ends: it unwinds with the reason, without the panic hook. Keys, revisions and numbers are
/// always in memory.
#[derive(Clone, Debug, Default)]
pub struct StoreView {
    pub(crate) slots: OrdSet<ItemSlot>,
    pub(crate) revision: Revision,
    pub(crate) recent_keys: RecentKeys,
    pub(crate) scope_sizes: ScopeSizes,
}

impl StoreView {
    /// The revision this view shows.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The key of each change after an earlier revision, the newest first. Returns `None` if the view does not
    /// know them all: it keeps only the latest, and none from before a restart.
    pub fn changed_since(&self, revision: Revision) -> Option<impl Iterator<Item = &[u8]>> {
        let count = self.revision.checked_sub(revision)?;
        self.recent_keys.last(count.try_into().ok()?)
    }

    /// The item under the key.
    pub fn get(&self, key: &[u8]) -> Option<KvItem> {
        self.slot(key).map(read)
    }

    /// The revision at which the key's value was last changed.
    pub fn revision_of(&self, key: &[u8]) -> Option<Revision> {
        self.slot(key).map(|slot| slot.revisions().mod_revision)
    }

    /// Bytes of key and value under the key.
    pub fn size(&self, key: &[u8]) -> Option<usize> {
        self.slot(key).map(ItemSlot::len)
    }

    /// Bytes of key and value of each item with the prefix, in key order. Reads no value.
    pub fn sizes(&self, prefix: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
        self.slots_under(prefix)
            .map(|slot| (slot.key(), slot.len()))
    }

    /// Bytes of all keys `/*/*/SCOPE/*` and their values. Visits no item.
    pub fn scope_bytes(&self, scope: &str) -> usize {
        self.scope_sizes.get(scope.as_bytes())
    }

    /// Adds an item, and returns the one that it replaces.
    pub(crate) fn insert(&mut self, slot: ItemSlot) -> Option<ItemSlot> {
        let new = slot.clone();
        let old = self.slots.insert(slot);
        let before = old.as_ref().map_or(0, ItemSlot::len);
        self.scope_sizes.resize(new.key(), before, new.len());
        old
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<ItemSlot> {
        let old = self.slots.remove::<[u8]>(key)?;
        self.scope_sizes.resize(key, old.len(), 0);
        Some(old)
    }

    /// Bytes of all keys and values. Visits every item.
    pub(crate) fn bytes(&self) -> u64 {
        self.iter().map(|slot| slot.len() as u64).sum()
    }

    /// Items between the bounds, in key order.
    pub fn range(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> impl Iterator<Item = KvItem> {
        let mut window = ReadAheadWindow::default();
        let slots = self.slots_between(start, end);
        slots.map(move |slot| read_with_window(slot, &mut window))
    }

    /// Items whose key starts with the prefix, in key order.
    pub fn prefix(&self, prefix: &[u8]) -> impl Iterator<Item = KvItem> {
        let mut window = ReadAheadWindow::default();
        let slots = self.slots_under(prefix);
        slots.map(move |slot| read_with_window(slot, &mut window))
    }

    /// Keys that start with the prefix, in order, each with the revision at which its value was last changed.
    pub fn keys(&self, prefix: &[u8]) -> impl Iterator<Item = (Bytes, Revision)> {
        let slots = self.slots_under(prefix);
        slots.map(|slot| (slot.shared_key(), slot.revisions().mod_revision))
    }

    /// Number of keys that start with the prefix and are not less than `first`, which has the prefix
    /// too. Reads no value.
    pub fn count_from(&self, prefix: &[u8], first: &[u8]) -> usize {
        let end = prefix_end(prefix);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.slots_between(Bound::Included(first), end).count()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ItemSlot> {
        self.slots.iter()
    }

    pub(crate) fn slot(&self, key: &[u8]) -> Option<&ItemSlot> {
        self.slots.get(key)
    }

    pub(crate) fn slots_between(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl Iterator<Item = &ItemSlot> {
        let bounds = if is_empty(start, end) {
            EMPTY_RANGE
        } else {
            (start, end)
        };
        self.slots.range::<_, [u8]>(bounds)
    }

    fn slots_under(&self, prefix: &[u8]) -> impl Iterator<Item = &ItemSlot> {
        let end = prefix_end(prefix);
        let bounds = (
            Bound::Included(prefix),
            end.as_deref().map_or(Bound::Unbounded, Bound::Excluded),
        );
        self.slots.range::<_, [u8]>(bounds)
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// True when the store holds nothing.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

fn read(slot: &ItemSlot) -> KvItem {
    slot.item().unwrap_or_else(|unread| unread.unwind())
}

fn read_with_window(slot: &ItemSlot, window: &mut ReadAheadWindow) -> KvItem {
    let item = window.item(slot);
    item.unwrap_or_else(|unread| unread.unwind())
}

/// An empty range. The tree panics on inverted bounds, so this replaces them.
const EMPTY_RANGE: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Excluded(&[]));

fn is_empty(start: Bound<&[u8]>, end: Bound<&[u8]>) -> bool {
    match (start, end) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(low), Bound::Included(high)) => low > high,
        (Bound::Included(low) | Bound::Excluded(low), Bound::Excluded(high))
        | (Bound::Excluded(low), Bound::Included(high)) => low >= high,
    }
}

/// The least key greater than every key with this prefix; none when the prefix is all 0xff.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_follows_every_key_with_the_prefix() {
        for (prefix, end) in [
            (&b"a"[..], Some(b"b".to_vec())),
            (b"a\xff", Some(b"b".to_vec())),
            (b"/t/", Some(b"/t0".to_vec())),
            (b"\xff\xff", None),
            (b"", None),
        ] {
            assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        }
    }

    #[test]
    fn inverted_bounds_are_empty_not_a_panic() {
        let view = StoreView::default();
        let bounds = [b"a", b"b"].map(|key| &key[..]);
        assert_eq!(
            view.range(Bound::Included(bounds[1]), Bound::Excluded(bounds[0]))
                .count(),
            0
        );
        assert_eq!(
            view.range(Bound::Excluded(bounds[0]), Bound::Excluded(bounds[0]))
                .count(),
            0
        );
    }
}
