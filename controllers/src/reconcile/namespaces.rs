//! Purges terminating namespaces, and reports in their conditions what remains and why.

mod conditions;

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;

use super::garbage::FORBIDDEN_DELAY;
use super::{ReconcileContext, ReconcileResult, Reconciler, WorkQueue, enter_span};
use crate::effect::{Effect, WriteOutcome};
use crate::event::Event;
use crate::model::{NamespaceContents, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;

/// Delay before a namespace that still has objects is purged again.
const RETRY_DELAY: Span = Span::from_ms(500);

/// Reconciles terminating namespaces.
#[derive(Debug)]
pub(super) struct NamespaceReconciler {
    work_queue: WorkQueue<ObjectKey>,
    /// Purge results that have yet to be written to the conditions.
    purge_results: BTreeMap<ObjectKey, NamespaceContents>,
}

impl Default for NamespaceReconciler {
    fn default() -> Self {
        Self {
            work_queue: WorkQueue::with_retry_delay(RETRY_DELAY.as_duration()),
            purge_results: BTreeMap::new(),
        }
    }
}

impl Reconciler for NamespaceReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Namespace(delta) = change
            && let Some(namespace) = &delta.new
            && namespace.meta.deleting
            && delta.old.as_ref().is_none_or(|old| !old.meta.deleting)
        {
            self.work_queue.mark(namespace.key.clone());
        }
    }

    fn handle_event(&mut self, event: &Event, _cache: &ObjectCache, now: UnixMillis) {
        if let Event::NamespacePurged(namespace, contents) = event {
            let key = ObjectKey::new("", namespace);
            let delay = if contents.failures.is_empty() {
                Span::ZERO
            } else {
                FORBIDDEN_DELAY
            };
            self.work_queue
                .write_completed(&key, contents.is_empty(), now + delay);
            self.purge_results.insert(key, contents.clone());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let namespaces = &cluster.cache.namespaces;
        for (key, contents) in std::mem::take(&mut self.purge_results) {
            let namespace = namespaces.get(&key).filter(|n| n.meta.deleting);
            let write = namespace.and_then(|n| conditions::write(cluster.cache, n, &contents, now));
            result.writes.extend(write);
        }
        for key in self.work_queue.take_due(now) {
            let _span = enter_span("namespaces", &key.name);
            if namespaces.get(&key).is_some_and(|n| n.meta.deleting) {
                result
                    .effects
                    .push(Effect::PurgeNamespace(key.name.to_string()));
                self.work_queue.hold(key);
            }
        }
        result.wake_at = self.work_queue.next_wake();
        result
    }

    /// A rejected condition write is retried after the next purge.
    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        if outcome.is_err() {
            self.work_queue.postpone(about.key.clone(), now);
        }
    }
}
