//! What a request displaces, and the caches with which a server finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use stoa_manifests::kinds::Task;
use stoa_store::StoreView;

use super::work_index::WorkIndex;
use super::{QuotaUsageCache, has_quota};

/// What a server knows about the namespaces that have reached a limit. Clones share it. It only saves
/// work: a plan is the same with an empty one.
#[derive(Clone, Debug, Default)]
pub struct FullNamespaces(Arc<Mutex<BTreeMap<String, Arc<Mutex<FullNamespace>>>>>);

#[derive(Debug, Default)]
pub(super) struct FullNamespace {
    pub(super) work: WorkIndex,
    pub(super) usage: QuotaUsageCache,
}

/// The victims of one request. Admission chooses them, and `verbs/paired/displaced.rs` removes them.
#[derive(Debug, Default)]
pub struct DisplacementPlan {
    pub(super) cache: FullNamespaces,
    namespaces: Mutex<BTreeMap<String, NamespaceDisplacement>>,
}

/// The part of a [`DisplacementPlan`] in one namespace.
#[derive(Debug, Default)]
pub(crate) struct NamespaceDisplacement {
    /// The members of a Job or Framework come before it.
    pub(crate) victims: Vec<DisplacedWork>,
    /// Ended Tasks that the request itself deletes, and whose runs are to become rows too.
    pub(crate) collected: Vec<Task>,
    /// The parents of the objects that the request writes.
    pub(crate) needed: BTreeSet<Bytes>,
    /// The stored work without the victims, from the first shortage on.
    pub(super) index: Option<WorkIndex>,
    /// The Tasks that the request has added to each user's share so far.
    pub(super) tasks_by_user: BTreeMap<String, usize>,
    /// The size of the victims, less that of their rows.
    pub(super) freed_bytes: usize,
}

/// An object that gives way.
#[derive(Debug)]
pub(crate) struct DisplacedWork {
    pub(crate) key: Bytes,
    /// The key of a Task's Pod.
    pub(crate) pod: Option<Bytes>,
    /// The key of the quota that was full.
    pub(crate) quota: Bytes,
}

impl FullNamespaces {
    pub(super) fn with<T>(
        &self,
        view: &StoreView,
        namespace: &str,
        action: impl FnOnce(&mut FullNamespace) -> T,
    ) -> T {
        let mut all = lock(&self.0);
        if !all.contains_key(namespace) {
            all.retain(|name, _| has_quota(view, name));
        }
        let cached = Arc::clone(all.entry(namespace.to_owned()).or_default());
        // The first use parses the whole namespace, which must not delay the others.
        drop(all);
        action(&mut lock(&cached))
    }
}

impl DisplacementPlan {
    /// Starts without victims.
    #[must_use]
    pub fn new(cache: FullNamespaces) -> Self {
        Self {
            cache,
            namespaces: Mutex::default(),
        }
    }

    pub(super) fn with<T>(
        &self,
        namespace: &str,
        action: impl FnOnce(&mut NamespaceDisplacement) -> T,
    ) -> T {
        action(
            lock(&self.namespaces)
                .entry(namespace.to_owned())
                .or_default(),
        )
    }

    /// Has the runs of a Task that the request deletes kept as rows.
    pub(crate) fn collect(&self, namespace: &str, task: Task) {
        self.with(namespace, |planned| planned.collected.push(task));
    }

    pub(crate) fn take(&self) -> BTreeMap<String, NamespaceDisplacement> {
        std::mem::take(&mut lock(&self.namespaces))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
