//! `ScopeSizes`: running totals of stored bytes, so that a quota needs no scan.
//!
//! The scope of a key `/a/b/SCOPE/…` is its third segment. Shorter keys have none. The totals are
//! derived from the items, and are neither stored nor part of the digest.

use std::sync::Arc;

use imbl::OrdMap;

/// Bytes of keys and values, by scope. Clones share the map.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScopeSizes(OrdMap<Arc<[u8]>, usize>);

impl ScopeSizes {
    pub(crate) fn get(&self, scope: &[u8]) -> usize {
        self.0.get(scope).copied().unwrap_or(0)
    }

    /// Records that an item has changed its size. An absent item has the size 0.
    pub(crate) fn resize(&mut self, key: &[u8], before: usize, after: usize) {
        if before == after {
            return;
        }
        let Some(scope) = scope_of(key) else {
            return;
        };

        let Some(total) = self.0.get_mut(scope) else {
            self.0.insert(scope.into(), after);
            return;
        };
        *total = (*total + after).saturating_sub(before);
        if *total == 0 {
            self.0.remove(scope);
        }
    }
}

fn scope_of(key: &[u8]) -> Option<&[u8]> {
    let mut segments = key.splitn(5, |byte| *byte == b'/');
    let scope = segments.nth(3)?;
    // The segment is a scope only if another one follows it.
    let _rest = segments.next()?;
    Some(scope)
}

#[cfg(test)]
mod tests {
    use crate::history::ChangeHistory;
    use crate::state::KvState;
    use crate::txn::{Txn, TxnOp};

    #[test]
    fn totals_follow_writes_and_hold_in_restored_and_earlier_views() {
        let put = |key: &'static str, len| TxnOp::Put {
            key: key.into(),
            value: vec![0_u8; len].into(),
        };
        let delete = |key: &'static str| TxnOp::Delete { key: key.into() };
        let steps = [
            (put("/g/k/a/x", 92), 100),
            (put("/h/l/a/x", 2), 110),
            (put("/g/k/b/x", 50), 110),
            (put("/g/k/a", 50), 110),
            (put("/g/k/a/x", 12), 30),
            (delete("/h/l/a/x"), 20),
            (delete("/g/k/a/x"), 0),
        ];
        let mut state = KvState::default();
        let mut records = Vec::new();
        for (op, expected) in &steps {
            let txn = Txn {
                request_id: 0,
                stamp_ms: 1,
                guards: vec![],
                ops: vec![op.clone()],
            };
            records.extend(state.apply_logged(&txn));
            assert_eq!(state.view().scope_bytes("a"), *expected);
            let mut restored = KvState::default();
            state
                .view()
                .prefix(b"/")
                .for_each(|item| restored.restore_item(&item));
            assert_eq!(restored.view().scope_bytes("a"), *expected);
        }
        for (revision, (_, expected)) in (1..).zip(steps) {
            let earlier = ChangeHistory::rewind(state.view(), revision, &records);
            assert_eq!(earlier.scope_bytes("a"), expected);
        }
    }
}
