//! `CompletedHistory`: bounds the history of terminated frameworks and tasks. The limits are
//! Mesos's defaults.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::{CachedFramework, CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// Maximum terminated frameworks kept per namespace.
const FRAMEWORKS_MAX: usize = 50;

/// Maximum terminated tasks kept per framework.
const TASKS_MAX: usize = 1_000;

/// The terminated tasks of Mesos frameworks.
#[derive(Debug, Default)]
pub(super) struct CompletedHistory {
    /// By framework, oldest first.
    by_framework: BTreeMap<ObjectKey, BTreeSet<(UnixMillis, ObjectKey)>>,
    /// By framework and resourceVersion, those with updates that may not be acknowledged yet.
    unacknowledged: BTreeMap<(ObjectKey, u64), ObjectKey>,
    /// Tasks that were displaced from the history and must be deleted.
    displaced: BTreeSet<ObjectKey>,
}

impl CompletedHistory {
    /// Adds a terminated task to the history. If that exceeds the limit, removes and returns the
    /// framework's oldest task.
    ///
    /// A task is added only once its framework has acknowledged all its status updates.
    /// `is_settled` says that the framework has recorded so, or has terminated and acknowledges nothing.
    pub(super) fn insert(&mut self, task: &CachedTask, is_settled: bool) -> Option<ObjectKey> {
        let acks = task.mesos?;
        if !task.state.is_terminal() || task.meta.deleting || self.displaced.contains(&task.key) {
            return None;
        }
        if !acks.all_acked && !is_settled {
            let version = (task.framework.clone(), task.meta.version);
            self.unacknowledged.insert(version, task.key.clone());
            return None;
        }
        let kept = self.by_framework.entry(task.framework.clone()).or_default();
        kept.insert((acks.finished_at, task.key.clone()));
        if kept.len() <= TASKS_MAX {
            return None;
        }
        let (_, oldest) = kept.pop_first()?;
        self.displaced.insert(oldest.clone());
        Some(oldest)
    }

    /// Removes a task from the history. `task` must be the version that was inserted.
    pub(super) fn remove(&mut self, task: &CachedTask) {
        let Some(acks) = task.mesos else { return };
        self.unacknowledged
            .remove(&(task.framework.clone(), task.meta.version));
        if let Some(kept) = self.by_framework.get_mut(&task.framework) {
            kept.remove(&(acks.finished_at, task.key.clone()));
            if kept.is_empty() {
                self.by_framework.remove(&task.framework);
            }
        }
    }

    /// Returns the tasks that can be inserted now that the framework has acknowledged all up to `revision`.
    pub(super) fn take_acknowledged(
        &mut self,
        framework: &ObjectKey,
        revision: u64,
    ) -> Vec<ObjectKey> {
        let range = (framework.clone(), 0)..=(framework.clone(), revision);
        let taken = self.unacknowledged.extract_if(range, |_, _| true);
        taken.map(|(_, task)| task).collect()
    }

    /// Returns the terminated tasks that the history keeps of a framework, oldest first.
    pub(super) fn kept(&self, framework: &ObjectKey) -> impl Iterator<Item = &ObjectKey> + use<'_> {
        let kept = self.by_framework.get(framework);
        kept.into_iter().flatten().map(|(_, task)| task)
    }

    /// Handles the deletion of a task.
    pub(super) fn on_deleted(&mut self, task: &ObjectKey) {
        self.displaced.remove(task);
    }

    /// Whether the task was displaced and must be deleted.
    pub(super) fn is_displaced(&self, task: &ObjectKey) -> bool {
        self.displaced.contains(task)
    }
}

/// Returns the namespace's terminated Mesos frameworks that exceed the history limit. Non-Mesos
/// frameworks stay until their creator deletes them.
pub(super) fn displaced_frameworks(cache: &ObjectCache, namespace: &str) -> Vec<ObjectKey> {
    let ended = |f: &&Arc<CachedFramework>| *f.key.namespace == *namespace && f.is_mesos;
    let frameworks = cache.frameworks.iter().filter(ended);
    let ended = frameworks.filter_map(|f| Some((Reverse(f.status.ended_at.as_ref()?.0), &f.key)));
    let mut ended: Vec<_> = ended.collect();
    ended.sort();
    let old = ended.into_iter().skip(FRAMEWORKS_MAX);
    old.map(|(_, key)| key.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stoa_manifests::kinds;

    use super::*;
    use crate::model::Cacheable;
    use crate::object_cache::{ListWatchEvent, WatchedEvent};
    use crate::txn;

    fn task(name: &str, at: UnixMillis, updates: &Value) -> CachedTask {
        let object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": { "name": name, "namespace": "n" },
            "spec": { "framework": "f", "mesos": {} },
            "status": { "state": "Finished", "finishedAt": txn::format_micro_time(at), "updates": updates },
        });
        let task: kinds::Task = serde_json::from_value(object).unwrap();
        CachedTask::parse(task, at)
    }

    #[test]
    fn history_keeps_the_newest_and_unacknowledged_tasks() {
        let mut history = CompletedHistory::default();
        let none = json!([]);
        let unheard = task("unheard", UnixMillis::from_ms(1), &json!([{}]));
        assert_eq!(history.insert(&unheard, false), None);
        for n in 0..TASKS_MAX as u64 {
            // The oldest task is observed last.
            let one = task(&format!("t{n}"), UnixMillis::from_ms(9_000 - n), &none);
            assert_eq!(history.insert(&one, false), None);
        }
        let oldest = ObjectKey::new("n", "t999");
        assert_eq!(
            history.insert(&task("new", UnixMillis::from_ms(9_999), &none), false),
            Some(oldest.clone())
        );
        assert!(history.is_displaced(&oldest));
        assert_eq!(
            history.insert(&task("t999", UnixMillis::from_ms(8_001), &none), false),
            None,
            "it is on its way out"
        );
        let acknowledged = history.take_acknowledged(&unheard.framework, unheard.meta.version);
        assert_eq!(acknowledged, std::slice::from_ref(&unheard.key));
        assert_eq!(history.insert(&unheard, true), Some(unheard.key.clone()));
    }

    #[test]
    fn history_keeps_the_newest_frameworks_per_namespace() {
        let mut cache = ObjectCache::default();
        for n in 0..FRAMEWORKS_MAX as u64 + 2 {
            for (namespace, mesos) in [("a", json!({})), ("b", Value::Null)] {
                let object = json!({
                    "apiVersion": "stoa.dev/v1", "kind": "Framework",
                    "metadata": { "name": format!("f{n}"), "namespace": namespace },
                    "spec": { "pool": "p", "mesos": mesos },
                    "status": { "endedAt": txn::format_micro_time(1_000 + n) },
                });
                let framework = serde_json::from_value(object).unwrap();
                cache.apply(
                    WatchedEvent::Framework(ListWatchEvent::Item(framework)),
                    UnixMillis::EPOCH,
                );
            }
        }
        let old = ["f1", "f0"].map(|name| ObjectKey::new("a", name));
        assert_eq!(displaced_frameworks(&cache, "a"), old);
        assert_eq!(displaced_frameworks(&cache, "b"), []);
    }
}
