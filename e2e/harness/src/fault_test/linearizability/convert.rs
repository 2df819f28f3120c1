//! Converts between the store's types and the checker's, which shares no code with the store.

use std::sync::Arc;

use bytes::Bytes;

use crate::check::history;
use crate::node::CallError;
use crate::node::wire::{NodeChange, NodeReadMode, NodeReadResult};

pub(super) fn key(bytes: &[u8]) -> history::HistoryKey {
    Arc::from(bytes)
}

fn bytes(key: &history::HistoryKey) -> Bytes {
    Bytes::copy_from_slice(key)
}

pub(super) fn txn(txn: &history::HistoryTxn, request_id: u128, stamp_ms: u64) -> stoa_store::Txn {
    stoa_store::Txn {
        request_id,
        stamp_ms,
        guards: txn.guards.iter().map(guard).collect(),
        ops: txn.ops.iter().map(op).collect(),
    }
}

fn guard(guard: &history::HistoryGuard) -> stoa_store::TxnGuard {
    match guard {
        history::HistoryGuard::Exists(key) => stoa_store::TxnGuard::Exists(bytes(key)),
        history::HistoryGuard::Absent(key) => stoa_store::TxnGuard::Absent(bytes(key)),
        history::HistoryGuard::RevisionIs { key, revision } => stoa_store::TxnGuard::Revision {
            key: bytes(key),
            revision: *revision,
        },
    }
}

fn op(op: &history::HistoryOp) -> stoa_store::TxnOp {
    match op {
        history::HistoryOp::Put { key, value } => stoa_store::TxnOp::Put {
            key: bytes(key),
            value: bytes(value),
        },
        history::HistoryOp::Delete { key } => stoa_store::TxnOp::Delete { key: bytes(key) },
    }
}

pub(super) fn outcome(outcome: stoa_store::TxnOutcome) -> history::HistoryOutcome {
    match outcome {
        stoa_store::TxnOutcome::Applied {
            revision,
            revisions,
        } => history::HistoryOutcome::Applied {
            revision,
            revisions,
        },
        stoa_store::TxnOutcome::Refused {
            guard, revision, ..
        } => history::HistoryOutcome::Refused { guard, revision },
    }
}

pub(super) fn mode(mode: history::ReadConsistency) -> NodeReadMode {
    match mode {
        history::ReadConsistency::Linearizable => NodeReadMode::Linearizable,
        history::ReadConsistency::Exact(revision) => NodeReadMode::AtRevision(revision),
        history::ReadConsistency::Stale => NodeReadMode::Stale,
    }
}

pub(super) fn keys(keys: &[history::HistoryKey]) -> Vec<Bytes> {
    keys.iter().map(bytes).collect()
}

pub(super) fn snapshot(read: &NodeReadResult) -> history::HistorySnapshot {
    let items = read.items.iter().map(|item| {
        let reported = history::HistoryItem {
            value: key(&item.value),
            create_revision: item.create_revision,
            mod_revision: item.mod_revision,
            version: item.version,
        };
        (key(&item.key), reported)
    });
    history::HistorySnapshot {
        revision: read.revision,
        items: items.collect(),
    }
}

pub(super) fn event(change: &NodeChange, at: history::Nanos) -> history::RecordedEvent {
    let value = |item: &Option<stoa_store::KvItem>| item.as_ref().map(|item| key(&item.value));
    history::RecordedEvent {
        at,
        revision: change.revision,
        key: key(&change.key),
        new: value(&change.new),
        old: value(&change.old),
    }
}

/// Classifies a call without a response as failed or unknown.
pub(super) fn failure<T>(error: &CallError) -> history::CallResult<T> {
    if error.is_unknown() {
        history::CallResult::Unknown
    } else {
        history::CallResult::Failed
    }
}
