//! Records in the conditions of Tasks, TaskGroups and Jobs how their parents' current runs have ended
//! (`stoa_manifests::dependency`). The scheduler, the group reconciler and the Job controller wait for those.
//!
//! A parent has a finalizer while a dependant has yet to record its end, so that a deletion cannot hide
//! it from the next leader. A change costs time for the object's own parents and dependants only.

mod ancestors;
mod conditions;
mod debounce;
pub(super) mod work;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use stoa_manifests::dependency::{PARENT_FINALIZER, WorkKind};
use stoa_manifests::workload::IndexSet;

use self::ancestors::AncestorIndex;
use self::debounce::DependantDebounce;
use self::work::{Work, WorkKey, WorkProgress};
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::WriteOutcome;
use crate::model::ObjectRef;
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::txn;

/// Reconciles dependants and their parents.
#[derive(Debug, Default)]
pub(super) struct DependencyReconciler {
    /// The dependants that have a run ahead, by parent.
    dependants: BTreeMap<WorkKey, ParentEdges>,
    ancestors: AncestorIndex,
    debounce: DependantDebounce,
    work_queue: WorkQueue<WorkKey>,
}

/// The dependants of one parent.
#[derive(Debug, Default)]
struct ParentEdges {
    all: BTreeSet<WorkKey>,
    /// Those that have recorded no end of it.
    waiting: BTreeSet<WorkKey>,
    /// Those that name indexes of it, with the indexes of each entry.
    of_indexes: BTreeMap<WorkKey, Vec<IndexSet>>,
}

impl Reconciler for DependencyReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        let Some([old, new]) = Work::versions(change) else {
            return;
        };
        let Some(key) = new.or(old).map(Work::key) else {
            return;
        };
        if let Some(old) = old {
            self.unlink(old);
        }
        if let Some(new) = new {
            self.link(new);
        }
        self.ancestors.observe(&key, old, new);
        if old.and_then(Work::next_run) != new.and_then(Work::next_run) {
            self.debounce.forget(&key);
        }
        let is_parent = self.dependants.contains_key(&key);
        let has_other_cause =
            old.and_then(Work::blocking_cause) != new.and_then(Work::blocking_cause);
        if is_parent && (has_other_cause || WorkProgress::of(old) != WorkProgress::of(new)) {
            self.mark_dependants(&key);
        }
        if let Some(edges) = self.dependants.get(&key) {
            let has_changed = |indexes: &IndexSet| {
                WorkProgress::of_indexes(old, Some(indexes))
                    != WorkProgress::of_indexes(new, Some(indexes))
            };
            for (dependant, entries) in &edges.of_indexes {
                if entries.iter().any(has_changed) {
                    self.work_queue.mark(dependant.clone());
                }
            }
        }
        let is_involved = |work: Work<'_>| work.dependant().is_some() || has_finalizer(work);
        if is_parent || new.is_some_and(is_involved) {
            self.work_queue.mark(key);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        for parent in self.ancestors.update(cluster.cache) {
            self.mark_dependants(&parent);
        }
        for key in self.debounce.take_due(now) {
            self.work_queue.mark(key);
        }
        for key in self.work_queue.take_due(now) {
            let _span = enter_span("dependencies", &key.1);
            let write = Work::find(cluster.cache, &key).and_then(|work| {
                let status = self.status_write(cluster.cache, work, now);
                status.or_else(|| self.finalizer_write(work))
            });
            if let Some(write) = write {
                result.writes.push(write);
                self.work_queue.hold(key);
            }
        }
        let times = [self.work_queue.next_wake(), self.debounce.next_wake()];
        result.wake_at = times.into_iter().flatten().min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        let kinds = [WorkKind::Task, WorkKind::TaskGroup, WorkKind::Job];
        let is_it = |kind: &WorkKind| kind.resource().1 == about.resource_type.plural;
        if let Some(kind) = kinds.into_iter().find(is_it) {
            let key = (kind, about.key.clone());
            self.work_queue.write_completed(&key, outcome.is_ok(), now);
        }
    }
}

impl DependencyReconciler {
    fn mark_dependants(&mut self, parent: &WorkKey) {
        let edges = self.dependants.get(parent);
        for key in edges.into_iter().flat_map(|edges| &edges.all) {
            self.work_queue.mark(key.clone());
        }
    }

    /// Returns the write that brings a dependant's conditions up to date, if they are not.
    fn status_write(
        &mut self,
        cache: &ObjectCache,
        work: Work<'_>,
        now: UnixMillis,
    ) -> Option<ReconcileWrite> {
        let dependant = work.dependant()?;
        if let Work::Task(task) = work
            && dependant.is_blocked
            && dependant.dependencies.is_empty()
        {
            return conditions::member_write(task);
        }
        let key = work.key();
        let parents: Vec<WorkProgress> = (dependant.dependencies.iter())
            .map(|dependency| {
                let parent = work.parent_key(dependency);
                let indexes = dependency.indexes.as_ref();
                self.ancestors.progress(cache, &parent, indexes)
            })
            .collect();
        if conditions::needs_debounce(dependant, &parents) {
            self.debounce.ensure_started(&key, now);
        }
        let is_delayed = self.debounce.is_delayed(&key);
        let mut wanted = conditions::compute(dependant, &parents, is_delayed, now);
        for dependency in &dependant.dependencies {
            let parent = Work::find(cache, &work.parent_key(dependency));
            if let Some(cause) = parent.and_then(Work::blocking_cause) {
                conditions::add_cause(&mut wanted, dependency, cause);
            }
        }
        conditions::status_write(work, &wanted)
    }

    fn link(&mut self, work: Work<'_>) {
        // The array's controller records these, but they need the finalizer too.
        for parent in work.open_index_parents() {
            let edges = self.dependants.entry(parent.clone()).or_default();
            edges.all.insert(work.key());
            edges.waiting.insert(work.key());
            self.work_queue.mark(parent);
        }
        for (dependency, state) in work.awaited_parents() {
            let parent = work.parent_key(dependency);
            let edges = self.dependants.entry(parent.clone()).or_default();
            edges.all.insert(work.key());
            if let Some(indexes) = &dependency.indexes {
                let entries = edges.of_indexes.entry(work.key()).or_default();
                entries.push(indexes.clone());
            }
            if !state.is_some_and(conditions::is_decided) {
                edges.waiting.insert(work.key());
            }
            self.work_queue.mark(parent);
        }
    }

    fn unlink(&mut self, work: Work<'_>) {
        let awaited = work.awaited_parents();
        let parents = awaited.map(|(dependency, _)| work.parent_key(dependency));
        for parent in parents.chain(work.open_index_parents()) {
            if let Some(edges) = self.dependants.get_mut(&parent) {
                edges.all.remove(&work.key());
                edges.waiting.remove(&work.key());
                edges.of_indexes.remove(&work.key());
                if edges.all.is_empty() {
                    self.dependants.remove(&parent);
                }
            }
            self.work_queue.mark(parent);
        }
    }

    /// Returns the write that adds or removes the parent's finalizer, if that is due.
    fn finalizer_write(&self, work: Work<'_>) -> Option<ReconcileWrite> {
        let edges = self.dependants.get(&work.key());
        let meta = work.meta();
        let is_awaited = edges.is_some_and(|edges| !edges.waiting.is_empty());
        let is_wanted = is_awaited && work.may_be_kept();
        if is_wanted == has_finalizer(work) || is_wanted && meta.deleting {
            return None;
        }
        let others = meta.finalizers.iter().map(String::as_str);
        let others = others.filter(|finalizer| *finalizer != PARENT_FINALIZER);
        let finalizers: Vec<&str> = others
            .chain(is_wanted.then_some(PARENT_FINALIZER))
            .collect();
        let mut metadata = txn::preconditions(meta);
        metadata["finalizers"] = json!(finalizers);
        let object = work.object_ref();
        let operations = vec![txn::patch_object(&object, json!({ "metadata": metadata }))];
        Some(ReconcileWrite { object, operations })
    }
}

fn has_finalizer(work: Work<'_>) -> bool {
    let mut finalizers = work.meta().finalizers.iter();
    finalizers.any(|finalizer| finalizer == PARENT_FINALIZER)
}
