//! Transactions on the store's keys that hold no object.

use bytes::Bytes;
use stoa_store::{KvItem, Txn, TxnGuard, TxnOp};

use crate::ambient;

/// A transaction without guards.
pub(crate) fn txn(ops: Vec<TxnOp>) -> Txn {
    Txn {
        request_id: ambient::seed(),
        stamp_ms: ambient::now_s() * 1000,
        guards: Vec::new(),
        ops,
    }
}

pub(crate) fn unchanged_guard(key: Bytes, present: Option<&KvItem>) -> TxnGuard {
    match present.map(|item| item.mod_revision) {
        Some(revision) => TxnGuard::Revision { key, revision },
        None => TxnGuard::Absent(key),
    }
}
