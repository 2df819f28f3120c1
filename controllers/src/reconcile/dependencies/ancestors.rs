//! Keeps the order of a chain whose middle does not run again. A step that has succeeded counts as
//! open while one of its ancestors runs again, and as blocked if that run has failed.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::workload::IndexSet;

use super::work::{Work, WorkKey, WorkProgress};
use crate::object_cache::ObjectCache;

/// The steps that have succeeded, but whose ancestors have not with their current runs.
#[derive(Debug, Default)]
pub(super) struct AncestorIndex {
    /// The dependants that have succeeded, by parent.
    succeeded: BTreeMap<WorkKey, BTreeSet<WorkKey>>,
    /// Those of these parents that exist and have not succeeded. There are none in a first run.
    roots: BTreeSet<WorkKey>,
    /// What the descendants of the roots count as.
    inherited: BTreeMap<WorkKey, WorkProgress>,
    /// The parents whose progress or dependants have changed since the last update.
    changed: BTreeSet<WorkKey>,
}

impl AncestorIndex {
    pub(super) fn observe(&mut self, key: &WorkKey, old: Option<Work<'_>>, new: Option<Work<'_>>) {
        for parent in old.into_iter().flat_map(Work::used_parents) {
            if let Some(dependants) = self.succeeded.get_mut(&parent) {
                dependants.remove(key);
                if dependants.is_empty() {
                    self.succeeded.remove(&parent);
                }
            }
            self.changed.insert(parent);
        }
        for parent in new.into_iter().flat_map(Work::used_parents) {
            let dependants = self.succeeded.entry(parent.clone()).or_default();
            dependants.insert(key.clone());
            self.changed.insert(parent);
        }
        if self.succeeded.contains_key(key) && WorkProgress::of(old) != WorkProgress::of(new) {
            self.changed.insert(key.clone());
        }
    }

    /// Returns what a parent, or these indexes of it, count as for its dependants.
    pub(super) fn progress(
        &self,
        cache: &ObjectCache,
        key: &WorkKey,
        indexes: Option<&IndexSet>,
    ) -> WorkProgress {
        let inherited = self.inherited.get(key).copied();
        inherited.unwrap_or_else(|| WorkProgress::of_indexes(Work::find(cache, key), indexes))
    }

    /// Applies the observed changes. Returns the steps that now count as something else.
    pub(super) fn update(&mut self, cache: &ObjectCache) -> Vec<WorkKey> {
        let mut is_affected = false;
        for key in std::mem::take(&mut self.changed) {
            is_affected |= self.roots.remove(&key) || self.inherited.contains_key(&key);
            if self.succeeded.contains_key(&key) && passed_on(cache, &key).is_some() {
                is_affected = true;
                self.roots.insert(key);
            }
        }
        if !is_affected {
            return Vec::new();
        }
        let before = std::mem::take(&mut self.inherited);
        // One failed ancestor decides, however the others end.
        for progress in [WorkProgress::Blocked, WorkProgress::Open] {
            let roots = self.roots.iter();
            let mut stack =
                Vec::from_iter(roots.filter(|root| passed_on(cache, root) == Some(progress)));
            while let Some(parent) = stack.pop() {
                for dependant in self.succeeded.get(parent).into_iter().flatten() {
                    if !self.inherited.contains_key(dependant) {
                        self.inherited.insert(dependant.clone(), progress);
                        stack.push(dependant);
                    }
                }
            }
        }
        let all = before.keys().chain(self.inherited.keys());
        let changed = all.filter(|key| before.get(*key) != self.inherited.get(*key));
        changed.cloned().collect()
    }
}

/// Returns what the parent makes of the dependants that have succeeded after an earlier run of it.
fn passed_on(cache: &ObjectCache, parent: &WorkKey) -> Option<WorkProgress> {
    match WorkProgress::of(Work::find(cache, parent)) {
        WorkProgress::Missing | WorkProgress::Succeeded => None,
        WorkProgress::Open | WorkProgress::Incomplete => Some(WorkProgress::Open),
        WorkProgress::Blocked | WorkProgress::Failed => Some(WorkProgress::Blocked),
    }
}
