//! Purges terminating namespaces, and reports in their conditions what remains and why.

mod conditions;

use std::collections::BTreeMap;

use super::{ReconcileContext, ReconcileResult, Reconciler, WorkQueue};
use crate::effect::{Effect, WriteOutcome};
use crate::event::Event;
use crate::model::{NamespaceContents, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};

/// Delay before a namespace that still has objects is purged again.
const RETRY_DELAY_MS: u64 = 500;

/// Reconciles terminating namespaces.
#[derive(Debug)]
pub(super) struct NamespaceReconciler {
    agenda: WorkQueue<ObjectKey>,
    /// Purge results that have yet to be written to the conditions.
    found: BTreeMap<ObjectKey, NamespaceContents>,
}

impl Default for NamespaceReconciler {
    fn default() -> Self {
        Self {
            agenda: WorkQueue::with_retry_delay(RETRY_DELAY_MS),
            found: BTreeMap::new(),
        }
    }
}

impl Reconciler for NamespaceReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now_ms: u64) {
        if let CacheChange::Namespace(delta) = change
            && let Some(namespace) = &delta.new
            && namespace.meta.deleting
            && delta.old.as_ref().is_none_or(|old| !old.meta.deleting)
        {
            self.agenda.mark(namespace.key.clone());
        }
    }

    fn handle_event(&mut self, event: &Event, _cache: &ObjectCache, now_ms: u64) {
        if let Event::NamespacePurged(namespace, left) = event {
            let key = ObjectKey::new("", namespace);
            self.agenda.settled(&key, left.is_empty(), now_ms);
            self.found.insert(key, left.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let namespaces = &cluster.cache.namespaces;
        for (key, left) in std::mem::take(&mut self.found) {
            let namespace = namespaces.get(&key).filter(|n| n.meta.deleting);
            let write = namespace.and_then(|n| conditions::write(cluster.cache, n, &left, now_ms));
            result.writes.extend(write);
        }
        for key in self.agenda.take(now_ms) {
            if namespaces.get(&key).is_some_and(|n| n.meta.deleting) {
                result
                    .effects
                    .push(Effect::PurgeNamespace(key.name.to_string()));
                self.agenda.sent(key);
            }
        }
        result.wake_ms = self.agenda.next_ms();
        result
    }

    /// A rejected condition write is retried after the next purge.
    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now_ms: u64) {
        if outcome.is_err() {
            self.agenda.postpone(about.key.clone(), now_ms);
        }
    }
}
