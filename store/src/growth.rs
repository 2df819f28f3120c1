//! Which transactions are still allowed on an almost full disk: those that free space or need
//! none, and those with which an operator stops the client that fills it.

use crate::snapshot::StoreView;
use crate::txn::{Txn, TxnOp};

/// Enough for a small record, but not for an object.
const SLACK_BYTES: usize = 256;

/// An object is marked as deleted, and gets a last status, before it is removed. One transaction does
/// that for many objects, so each existing key may grow by this much.
const REWRITE_SLACK_BYTES: usize = 1 << 10;

/// The largest value that is allowed because of its key.
const ESSENTIAL_BYTES_MAX: usize = 8 << 10;

/// True when the transaction would leave noticeably more data than there was, apart from small
/// values under the `essential` prefixes.
pub(crate) fn grows(view: &StoreView, txn: &Txn<&[u8]>, essential: &[&[u8]]) -> bool {
    let is_essential = |key: &[u8]| essential.iter().any(|prefix| key.starts_with(prefix));
    let held = |key: &[u8]| view.size(key).unwrap_or(0);
    let mut taken = 0_usize;
    let mut freed = 0_usize;
    for op in &txn.ops {
        match op {
            TxnOp::Put { key, value }
                if is_essential(key) && value.len() <= ESSENTIAL_BYTES_MAX => {}
            TxnOp::Put { key, value } => {
                taken = taken.saturating_add(key.len() + value.len());
                let replaced = view.size(key).map(|size| size + REWRITE_SLACK_BYTES);
                freed = freed.saturating_add(replaced.unwrap_or(0));
            }
            TxnOp::Delete { key } => freed = freed.saturating_add(held(key)),
        }
    }
    taken > freed.saturating_add(SLACK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::KvState;

    #[test]
    fn only_transactions_that_need_space_count_as_growth() {
        let mut state = KvState::default();
        let large = vec![1; 1000];
        let put = |key: &'static str, value| TxnOp::Put {
            key: key.as_bytes(),
            value,
        };
        let delete = |key: &'static str| TxnOp::Delete {
            key: key.as_bytes(),
        };
        let txn = |ops| Txn {
            request_id: 0,
            stamp_ms: 1,
            guards: vec![],
            ops,
        };
        state
            .apply(1, &txn(vec![put("a", &large)]), &mut Vec::new())
            .unwrap();
        let larger = vec![2; 2000];
        let huge = vec![3; 9000];
        for (ops, expected) in [
            (vec![], false),
            (vec![put("e/x", &large)], false),
            (vec![put("e/x", &huge)], true),
            (vec![put("e/x", &large), put("b", &large)], true),
            (vec![delete("a")], false),
            (vec![delete("b")], false),
            (vec![put("b", b"small")], false),
            (vec![put("b", &large)], true),
            (vec![put("a", &larger)], false),
            (vec![put("a", &huge)], true),
            (vec![delete("a"), put("b", &large)], false),
            (vec![put("b", &large), put("c", &large), delete("a")], true),
        ] {
            assert_eq!(
                grows(state.view(), &txn(ops.clone()), &[b"e/"]),
                expected,
                "{ops:?}"
            );
        }
    }
}
