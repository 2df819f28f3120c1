//! An in-memory store that is correct except for one optional injected bug.

use std::collections::{BTreeMap, HashMap};

use crate::check::history::{
    HistoryGuard, HistoryItem, HistoryKey, HistoryOp, HistoryOutcome, HistoryRevision,
    HistorySnapshot, HistoryTxn, HistoryValue, KeySelection, Nanos, RecordedEvent, RequestId,
};

/// A bug that triggers once, at the first opportunity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedStoreBug {
    None,
    /// Acknowledges a write and forgets it.
    Lose,
    /// Applies only the first of several changes.
    Half,
    /// Applies a change again after its key has changed.
    Twice,
    /// Ignores the guards.
    IgnoreGuards,
    /// Refuses although all guards hold.
    RefuseInVain,
    /// Forgets which requests it has decided.
    ForgetRequests,
    /// Serves a linearizable read from a state older than an acknowledged write.
    StaleRead,
    /// Exposes a state in the middle of a transaction.
    TornRead,
    /// Changes a key without a request.
    Invent,
}

#[derive(Debug)]
pub(super) struct SimulatedStore {
    pub(super) revision: HistoryRevision,
    pub(super) log: Vec<RecordedEvent>,
    /// Revisions between transactions.
    pub(super) boundaries: Vec<HistoryRevision>,
    pub(super) bug: InjectedStoreBug,
    /// True once the bug has triggered.
    pub(super) is_wrong: bool,
    /// Whether the current client gets a response. Losing an unacknowledged write is not a
    /// violation.
    is_reported: bool,
    versions: BTreeMap<HistoryKey, Vec<(HistoryRevision, Option<HistoryItem>)>>,
    decided: HashMap<RequestId, HistoryOutcome>,
    again: Option<HistoryOp>,
}

impl SimulatedStore {
    pub(super) fn new() -> Self {
        Self {
            revision: 0,
            log: Vec::new(),
            boundaries: vec![0],
            bug: InjectedStoreBug::None,
            is_wrong: false,
            is_reported: false,
            versions: BTreeMap::new(),
            decided: HashMap::new(),
            again: None,
        }
    }

    pub(super) fn apply(
        &mut self,
        id: RequestId,
        txn: &HistoryTxn,
        now: Nanos,
        is_acknowledged: bool,
    ) -> HistoryOutcome {
        self.is_reported = is_acknowledged;
        let forgets = self.bug == InjectedStoreBug::ForgetRequests;
        let before = self.decided.get(&id).cloned();
        let is_applied =
            |outcome: &HistoryOutcome| matches!(outcome, HistoryOutcome::Applied { .. });
        if let Some(before) = before
            .clone()
            .filter(|before| !(forgets && is_applied(before)))
        {
            return before;
        }
        let revision = self.revision;
        let outcome = self.decide(txn, now);
        let mut made = self
            .log
            .iter()
            .rev()
            .take_while(|event| event.revision > revision);
        let puts = made.any(|event| event.new.is_some());
        self.is_wrong |= before.is_some() && puts;
        if !txn.ops.is_empty() {
            self.decided.insert(id, outcome.clone());
        }
        self.reapply(now);
        outcome
    }

    pub(super) fn at(&self, key: &HistoryKey, revision: HistoryRevision) -> Option<&HistoryItem> {
        let versions = self.versions.get(key)?;
        let count = versions.partition_point(|(at, _)| *at <= revision);
        versions[..count].last()?.1.as_ref()
    }

    pub(super) fn get(&self, key: &HistoryKey) -> Option<&HistoryItem> {
        self.at(key, self.revision)
    }

    pub(super) fn read(&self, select: &KeySelection, revision: HistoryRevision) -> HistorySnapshot {
        let keys: Vec<HistoryKey> = match select {
            KeySelection::Keys(keys) => keys.clone(),
            KeySelection::Prefix(prefix) => {
                let keys = self.versions.keys();
                keys.filter(|key| key.starts_with(prefix))
                    .cloned()
                    .collect()
            }
        };
        let items = keys
            .into_iter()
            .filter_map(|key| self.at(&key, revision).cloned().map(|item| (key, item)))
            .collect();
        HistorySnapshot { revision, items }
    }

    pub(super) fn is_armed(&self, bug: InjectedStoreBug) -> bool {
        self.bug == bug && !self.is_wrong
    }

    fn decide(&mut self, txn: &HistoryTxn, now: Nanos) -> HistoryOutcome {
        let failed = txn.guards.iter().position(|guard| !self.holds(guard));
        let (is_reported, revision) = (self.is_reported, self.revision);
        let refused = |guard| HistoryOutcome::Refused { guard, revision };
        match failed {
            Some(guard) if is_reported && self.is_armed(InjectedStoreBug::IgnoreGuards) => {
                let before = self.revision;
                let outcome = self.apply_ops(txn, now);
                self.is_wrong = self.revision > before;
                if self.is_wrong {
                    outcome
                } else {
                    refused(guard)
                }
            }
            Some(guard) => refused(guard),
            None if is_reported
                && self.is_armed(InjectedStoreBug::RefuseInVain)
                && !txn.guards.is_empty() =>
            {
                self.is_wrong = true;
                HistoryOutcome::Refused {
                    guard: 0,
                    revision: self.revision,
                }
            }
            None => self.apply_ops(txn, now),
        }
    }

    fn apply_ops(&mut self, txn: &HistoryTxn, now: Nanos) -> HistoryOutcome {
        let before = self.revision;
        let mut revisions = Vec::new();
        for op in &txn.ops {
            revisions.push(self.change(op, now));
        }
        let outcome = HistoryOutcome::Applied {
            revision: self.revision,
            revisions,
        };
        let made = self.revision - before;
        let is_put = self
            .log
            .get(self.log.len() - usize::try_from(made).unwrap()..)
            .and_then(|log| log.first())
            .is_some_and(|event| event.new.is_some());
        if made == 1 && is_put && self.is_reported && self.is_armed(InjectedStoreBug::Lose) {
            self.forget_after(before);
        } else if made > 1 && is_put && self.is_armed(InjectedStoreBug::Half) {
            self.forget_after(before + 1);
        } else if made == 1
            && is_put
            && txn.ops.len() == 1
            && self.is_armed(InjectedStoreBug::Twice)
            && self.again.is_none()
        {
            self.again = txn
                .ops
                .iter()
                .find(|op| matches!(op, HistoryOp::Put { .. }))
                .cloned();
        }
        if self.revision > before {
            self.boundaries.push(self.revision);
        }
        outcome
    }

    fn forget_after(&mut self, revision: HistoryRevision) {
        self.is_wrong = true;
        self.revision = revision;
        self.log.retain(|event| event.revision <= revision);
        for versions in self.versions.values_mut() {
            versions.retain(|(at, _)| *at <= revision);
        }
    }

    fn reapply(&mut self, now: Nanos) {
        let op = if self.is_armed(InjectedStoreBug::Invent) && self.revision > 20 {
            let (key, value) = (HistoryKey::from(*b"k0"), HistoryValue::from(*b"invented"));
            Some(HistoryOp::Put { key, value })
        } else {
            self.again.clone().filter(|op| self.is_overwritten(op))
        };
        if let Some(op) = op {
            self.change(&op, now);
            self.boundaries.push(self.revision);
            self.again = None;
            self.is_wrong = true;
        }
    }

    fn is_overwritten(&self, op: &HistoryOp) -> bool {
        match op {
            HistoryOp::Put { key, value } => self.get(key).is_none_or(|item| item.value != *value),
            HistoryOp::Delete { .. } => false,
        }
    }

    fn holds(&self, guard: &HistoryGuard) -> bool {
        match guard {
            HistoryGuard::Exists(key) => self.get(key).is_some(),
            HistoryGuard::Absent(key) => self.get(key).is_none(),
            HistoryGuard::RevisionIs { key, revision } => {
                self.get(key).map(|item| item.mod_revision) == Some(*revision)
            }
        }
    }

    fn change(&mut self, op: &HistoryOp, at: Nanos) -> HistoryRevision {
        let (key, new) = match op {
            HistoryOp::Put { key, value } => (key, Some(value)),
            HistoryOp::Delete { key } => (key, None),
        };
        let old = self.get(key).cloned();
        match (&old, new) {
            (None, None) => return 0,
            (Some(item), Some(value)) if item.value == *value => return item.mod_revision,
            (None | Some(_), None | Some(_)) => {}
        }
        self.revision += 1;
        let revision = self.revision;
        let item = new.map(|value| HistoryItem {
            value: HistoryValue::clone(value),
            create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.as_ref().map_or(0, |old| old.version) + 1,
        });
        self.versions
            .entry(HistoryKey::clone(key))
            .or_default()
            .push((revision, item));
        let (key, new, old) = (
            HistoryKey::clone(key),
            new.cloned(),
            old.map(|old| old.value),
        );
        self.log.push(RecordedEvent {
            at,
            revision,
            key,
            new,
            old,
        });
        revision
    }
}
