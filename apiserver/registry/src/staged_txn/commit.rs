//! Turns a staged transaction into the store's, and finds its objects after the commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use stoa_objects::status::StatusError;
use stoa_objects::{metadata, object};
use stoa_store::{KvItem, StoreLimits, Txn, TxnGuard, TxnOp};

use super::{OBJECT_BYTES_MAX, StagedTxn, StagedValue, TouchedKey};
use crate::vault::Vault;
use crate::vault::seal::DataKey;

/// What the store adds to a guard or an operation, at most: a tag, lengths and a revision.
const FRAMING_BYTES: usize = 24;

impl StagedTxn {
    /// Builds the store transaction for the plan.
    ///
    /// # Errors
    /// 413 if an object is too large to be stored.
    pub fn commit(
        mut self,
        request_id: u128,
        stamp_ms: u64,
    ) -> Result<PreparedCommit, StatusError> {
        let sealer = self.data_key()?;
        let epochs = self.epochs.iter().chain(&self.allocator_epoch);
        let epochs = epochs.map(|epoch| TxnGuard::Epoch(*epoch));
        let reads = self
            .touched
            .iter()
            .map(|(key, touched)| guard(key, touched.before.as_ref()));
        let guards: Vec<TxnGuard> = epochs.chain(reads).collect();

        let (mut ops, mut op_indices) = self.operations(sealer.as_deref())?;
        // managedFields are a third of a small object.
        if self.may_omit_managed_fields && !self.fits_log_entry(&ops) {
            self.remove_managed_fields_of_new_objects();
            (ops, op_indices) = self.operations(sealer.as_deref())?;
        }

        let untouched = self
            .touched
            .into_iter()
            .filter_map(|(key, t)| Some((key, t.before?)));
        Ok(PreparedCommit {
            epochs: self.epochs.len(),
            view_revision: self.view.revision(),
            before: untouched.collect(),
            vault: self.vault,
            op_indices,
            txn: Txn {
                request_id,
                stamp_ms,
                guards,
                ops,
            },
        })
    }

    /// Returns the store's operations, and the index of each key's last one.
    fn operations(
        &self,
        sealer: Option<&DataKey>,
    ) -> Result<(Vec<TxnOp>, BTreeMap<Bytes, usize>), StatusError> {
        let mut ops = Vec::with_capacity(self.written.len());
        let mut op_indices = BTreeMap::new();
        for key in &self.written {
            let Some(touched) = self.touched.get(key) else {
                continue;
            };
            let sealer = if self.vault.covers(key) { sealer } else { None };
            if let Some(interim) = &touched.interim {
                // A state that is too large to store must not prevent the removal.
                ops.extend(operation(key, interim, touched, sealer).unwrap_or_default());
            }
            if let Some(op) = operation(key, &touched.after, touched, sealer)? {
                op_indices.insert(key.clone(), ops.len());
                ops.push(op);
            }
        }
        Ok((ops, op_indices))
    }

    fn fits_log_entry(&self, ops: &[TxnOp]) -> bool {
        let guard_sizes = self.touched.keys().map(Bytes::len);
        let op_sizes = ops.iter().map(|op| match op {
            TxnOp::Put { key, value } => key.len() + value.len(),
            TxnOp::Delete { key } => key.len(),
        });
        let bytes: usize = guard_sizes
            .chain(op_sizes)
            .map(|size| size + FRAMING_BYTES)
            .sum();
        bytes <= StoreLimits::default().txn_bytes_max
    }

    fn remove_managed_fields_of_new_objects(&mut self) {
        for touched in self.touched.values_mut() {
            if touched.before.is_none()
                && let StagedValue::Put(object) = &mut touched.after
            {
                metadata::map_mut(Arc::make_mut(object)).remove("managedFields");
            }
        }
    }
}

fn guard(key: &Bytes, before: Option<&KvItem>) -> TxnGuard {
    let key = key.clone();
    match before {
        Some(item) => TxnGuard::Revision {
            key,
            revision: item.mod_revision,
        },
        None => TxnGuard::Absent(key),
    }
}

fn operation(
    key: &Bytes,
    staged: &StagedValue,
    touched: &TouchedKey,
    sealer: Option<&DataKey>,
) -> Result<Option<TxnOp>, StatusError> {
    let value = match staged {
        StagedValue::Put(object) => object::encode(object),
        StagedValue::Encoded(item) => item.value.clone(),
        StagedValue::Removed if touched.before.is_some() => {
            return Ok(Some(TxnOp::Delete { key: key.clone() }));
        }
        StagedValue::Removed | StagedValue::Unread | StagedValue::Parsed(_) => return Ok(None),
    };
    if value.len() > OBJECT_BYTES_MAX {
        let text = "Request entity too large: a stored object may have at most";
        return Err(StatusError::too_large(format!(
            "{text} {OBJECT_BYTES_MAX} bytes"
        )));
    }
    Ok(Some(TxnOp::Put {
        key: key.clone(),
        value: match sealer {
            Some(sealer) => sealer.seal(key, &value),
            None => value,
        },
    }))
}

/// A store transaction, and the data needed to build its response.
#[derive(Debug)]
pub struct PreparedCommit {
    /// The transaction for the store.
    pub txn: Txn,
    /// Revision of the view on which the plan was made.
    pub view_revision: u64,
    epochs: usize,
    before: BTreeMap<Bytes, KvItem>,
    vault: Arc<Vault>,
    op_indices: BTreeMap<Bytes, usize>,
}

impl PreparedCommit {
    /// True if the guard that failed was one that the client has put on the leader's epoch.
    #[must_use]
    pub fn is_epoch_guard(&self, guard: usize) -> bool {
        guard < self.epochs
    }

    /// True if it writes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.txn.ops.is_empty()
    }

    /// The object with this key after the commit, given the revisions of the operations.
    #[must_use]
    pub fn committed(&self, ops: &[TxnOp], key: &Bytes, revisions: &[u64]) -> Option<KvItem> {
        let before = self.before.get(key);
        let Some(&index) = self.op_indices.get(key) else {
            return before.cloned();
        };
        let mod_revision = revisions.get(index).copied()?;
        match ops.get(index)? {
            TxnOp::Put { value, .. } => Some(self.vault.open(KvItem {
                key: key.clone(),
                value: value.clone(),
                create_revision: before.map_or(mod_revision, |item| item.create_revision),
                mod_revision,
                version: before.map_or(1, |item| item.version + 1),
            })),
            TxnOp::Delete { .. } => None,
        }
    }

    /// The revision of the operation on a key.
    #[must_use]
    pub fn revision(&self, key: &Bytes, revisions: &[u64]) -> Option<u64> {
        revisions.get(*self.op_indices.get(key)?).copied()
    }
}
