//! Converts between the store's types and the checker's, which shares no code with the store.

use std::sync::Arc;

use bytes::Bytes;

use crate::check::history as told;
use crate::node::CallError;
use crate::node::wire::{NodeChange, NodeReadMode, NodeReadResult};

pub(super) fn key(bytes: &[u8]) -> told::HistoryKey {
    Arc::from(bytes)
}

fn bytes(key: &told::HistoryKey) -> Bytes {
    Bytes::copy_from_slice(key)
}

pub(super) fn txn(txn: &told::HistoryTxn, request_id: u128, stamp_ms: u64) -> store::Txn {
    store::Txn {
        request_id,
        stamp_ms,
        guards: txn.guards.iter().map(guard).collect(),
        ops: txn.ops.iter().map(op).collect(),
    }
}

fn guard(guard: &told::HistoryGuard) -> store::TxnGuard {
    match guard {
        told::HistoryGuard::Exists(key) => store::TxnGuard::Exists(bytes(key)),
        told::HistoryGuard::Absent(key) => store::TxnGuard::Absent(bytes(key)),
        told::HistoryGuard::RevisionIs { key, revision } => store::TxnGuard::Revision {
            key: bytes(key),
            revision: *revision,
        },
    }
}

fn op(op: &told::HistoryOp) -> store::TxnOp {
    match op {
        told::HistoryOp::Put { key, value } => store::TxnOp::Put {
            key: bytes(key),
            value: bytes(value),
        },
        told::HistoryOp::Delete { key } => store::TxnOp::Delete { key: bytes(key) },
    }
}

pub(super) fn outcome(outcome: store::TxnOutcome) -> told::HistoryOutcome {
    match outcome {
        store::TxnOutcome::Applied {
            revision,
            revisions,
        } => told::HistoryOutcome::Applied {
            revision,
            revisions,
        },
        store::TxnOutcome::Refused {
            guard, revision, ..
        } => told::HistoryOutcome::Refused { guard, revision },
    }
}

pub(super) fn mode(mode: told::ReadConsistency) -> NodeReadMode {
    match mode {
        told::ReadConsistency::Linearizable => NodeReadMode::Linearizable,
        told::ReadConsistency::Exact(revision) => NodeReadMode::AtRevision(revision),
        told::ReadConsistency::Stale => NodeReadMode::Stale,
    }
}

pub(super) fn keys(keys: &[told::HistoryKey]) -> Vec<Bytes> {
    keys.iter().map(bytes).collect()
}

pub(super) fn snapshot(read: &NodeReadResult) -> told::HistorySnapshot {
    let items = read.items.iter().map(|item| {
        let reported = told::HistoryItem {
            value: key(&item.value),
            create_revision: item.create_revision,
            mod_revision: item.mod_revision,
            version: item.version,
        };
        (key(&item.key), reported)
    });
    told::HistorySnapshot {
        revision: read.revision,
        items: items.collect(),
    }
}

pub(super) fn event(change: &NodeChange, at: told::Nanos) -> told::RecordedEvent {
    let value = |item: &Option<store::KvItem>| item.as_ref().map(|item| key(&item.value));
    told::RecordedEvent {
        at,
        revision: change.revision,
        key: key(&change.key),
        new: value(&change.new),
        old: value(&change.old),
    }
}

/// Classifies a call without a response as failed or unknown.
pub(super) fn failure<T>(error: &CallError) -> told::CallResult<T> {
    if error.is_unknown() {
        told::CallResult::Unknown
    } else {
        told::CallResult::Failed
    }
}
