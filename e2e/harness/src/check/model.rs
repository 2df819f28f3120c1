//! The checker's reference model of the store: a sorted map and the transaction semantics.

use std::collections::BTreeMap;

use crate::check::history::{
    HistoryGuard, HistoryItem, HistoryKey, HistoryOp, HistoryRevision, HistorySnapshot, HistoryTxn,
    HistoryValue, KeySelection,
};

/// One change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ModelChange {
    pub(super) revision: HistoryRevision,
    pub(super) key: HistoryKey,
    pub(super) new: Option<HistoryItem>,
    pub(super) old: Option<HistoryItem>,
}

impl ModelChange {
    pub(super) fn value(&self) -> Option<&HistoryValue> {
        self.new.as_ref().map(|item| &item.value)
    }
}

/// The effect that a transaction would have.
#[derive(Debug)]
pub(super) enum ModelDecision {
    Refused {
        guard: usize,
    },
    Applied {
        revisions: Vec<HistoryRevision>,
        changes: Vec<ModelChange>,
    },
}

/// The store at one revision.
#[derive(Debug)]
pub(super) struct StoreModel {
    pub(super) revision: HistoryRevision,
    items: BTreeMap<HistoryKey, HistoryItem>,
}

impl StoreModel {
    pub(super) fn new(base: &HistorySnapshot) -> Self {
        Self {
            revision: base.revision,
            items: base.items.iter().cloned().collect(),
        }
    }

    /// Returns the index of the first guard that fails.
    pub(super) fn failed_guard(&self, txn: &HistoryTxn) -> Option<usize> {
        txn.guards.iter().position(|guard| !self.holds(guard))
    }

    /// Evaluates the transaction without changing the state.
    pub(super) fn decide(&self, txn: &HistoryTxn) -> ModelDecision {
        if let Some(guard) = self.failed_guard(txn) {
            return ModelDecision::Refused { guard };
        }
        let mut draft = TxnInProgress {
            model: self,
            touched: BTreeMap::new(),
            changes: Vec::new(),
        };
        let revisions = txn.ops.iter().map(|op| draft.apply(op)).collect();
        ModelDecision::Applied {
            revisions,
            changes: draft.changes,
        }
    }

    /// Builds the change that sets `key` to `value` at the next revision.
    pub(super) fn change(&self, key: &HistoryKey, value: Option<&HistoryValue>) -> ModelChange {
        change(self.revision + 1, key, value, self.items.get(key))
    }

    pub(super) fn apply(&mut self, change: &ModelChange) {
        self.revision = change.revision;
        match &change.new {
            Some(item) => self
                .items
                .insert(HistoryKey::clone(&change.key), item.clone()),
            None => self.items.remove(&change.key),
        };
    }

    pub(super) fn select(&self, select: &KeySelection) -> Vec<(&HistoryKey, &HistoryItem)> {
        match select {
            KeySelection::Keys(keys) => keys
                .iter()
                .filter_map(|key| self.items.get_key_value(key))
                .collect(),
            KeySelection::Prefix(prefix) => self
                .items
                .range(HistoryKey::clone(prefix)..)
                .take_while(|(key, _)| key.starts_with(prefix))
                .collect(),
        }
    }

    fn holds(&self, guard: &HistoryGuard) -> bool {
        match guard {
            HistoryGuard::Exists(key) => self.items.contains_key(key),
            HistoryGuard::Absent(key) => !self.items.contains_key(key),
            HistoryGuard::RevisionIs { key, revision } => self
                .items
                .get(key)
                .is_some_and(|item| item.mod_revision == *revision),
        }
    }
}

/// A transaction in progress, in which later operations see earlier ones.
struct TxnInProgress<'m> {
    model: &'m StoreModel,
    touched: BTreeMap<&'m HistoryKey, Option<HistoryItem>>,
    changes: Vec<ModelChange>,
}

impl<'m> TxnInProgress<'m> {
    fn apply<'t: 'm>(&mut self, op: &'t HistoryOp) -> HistoryRevision {
        let (key, value) = match op {
            HistoryOp::Put { key, value } => (key, Some(value)),
            HistoryOp::Delete { key } => (key, None),
        };
        let old = match self.touched.get(key) {
            Some(item) => item.as_ref(),
            None => self.model.items.get(key),
        };
        if old.map(|item| &item.value) == value {
            return old.map_or(0, |item| item.mod_revision);
        }
        let revision = self.model.revision + self.changes.len() as u64 + 1;
        let change = change(revision, key, value, old);
        self.touched.insert(key, change.new.clone());
        self.changes.push(change);
        revision
    }
}

fn change(
    revision: HistoryRevision,
    key: &HistoryKey,
    value: Option<&HistoryValue>,
    old: Option<&HistoryItem>,
) -> ModelChange {
    let item = |value: &HistoryValue| HistoryItem {
        value: HistoryValue::clone(value),
        create_revision: old.map_or(revision, |item| item.create_revision),
        mod_revision: revision,
        version: old.map_or(1, |item| item.version + 1),
    };
    ModelChange {
        revision,
        key: HistoryKey::clone(key),
        new: value.map(item),
        old: old.cloned(),
    }
}
