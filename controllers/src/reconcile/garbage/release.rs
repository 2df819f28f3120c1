//! Completes foreground and orphaning deletions, by deleting or orphaning the dependents and then
//! removing the finalizer. A blocked deletion is reported as an Event.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::storage::CLAIM_FINALIZER;

use super::{GarbageCollector, is_foreground_deleting, reconcile_write, writes};
use crate::effect::WriteOutcome;
use crate::model::{
    AGENT_FINALIZER, CachedMeta, FOREGROUND_FINALIZER, ORPHAN_FINALIZER, ObjectKey, ObjectRef,
    ResourceType,
};
use crate::object_cache::ObjectCache;
use crate::reconcile::{ReconcileWrite, WorkQueue};
use crate::time::UnixMillis;

/// How long a deletion waits for a kind to be listed before that kind is reported as blocking it. A
/// new leader normally lists every kind much sooner.
const LIST_TIMEOUT: Span = Span::from_secs(30);

/// Tracks the Events about blocked deletions.
#[derive(Debug)]
pub(super) struct BlockedDeletionReports {
    /// For each object, the message that has yet to be recorded as an Event.
    pending: BTreeMap<ObjectRef, String>,
    /// The last message for each object, by uid.
    last: BTreeMap<String, String>,
    /// Deletions that wait for all kinds to be listed.
    unlisted: WorkQueue<ObjectRef>,
    waiting: BTreeSet<ObjectRef>,
}

impl Default for BlockedDeletionReports {
    fn default() -> Self {
        Self {
            pending: BTreeMap::new(),
            last: BTreeMap::new(),
            unlisted: WorkQueue::with_retry_delay(LIST_TIMEOUT.as_duration()),
            waiting: BTreeSet::new(),
        }
    }
}

impl BlockedDeletionReports {
    /// Handles a write result. A permanent rejection is reported as blocking the deletion.
    pub(super) fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome) {
        if let Err(rejection) = outcome
            && matches!(rejection.code, 400 | 403 | 413 | 422)
            && about.resource_type.kind != "Event"
        {
            let text = format!(
                "the deletion is blocked by a rejected write: {}",
                rejection.message
            );
            self.pending.insert(about.clone(), text);
        }
    }

    /// Drops the state of a deleted object.
    pub(super) fn forget(&mut self, uid: &str) {
        self.last.remove(uid);
    }

    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.unlisted.next_wake()
    }
}

impl GarbageCollector {
    /// Returns the writes that advance the object's deletion.
    pub(super) fn advance_deletion(
        &mut self,
        cache: &ObjectCache,
        object: &ObjectRef,
        meta: &CachedMeta,
        now: UnixMillis,
    ) -> Vec<ReconcileWrite> {
        let orphans = meta.finalizers.iter().any(|f| f == ORPHAN_FINALIZER);
        if !is_foreground_deleting(meta) && !orphans {
            return Vec::new();
        }
        if !self.is_synced() {
            self.deferred.insert(object.clone());
            if self.reports.waiting.insert(object.clone()) {
                self.reports.unlisted.postpone(object.clone(), now);
            }
            return Vec::new();
        }
        if is_foreground_deleting(meta) {
            self.delete_foreground(cache, object, meta)
        } else {
            self.orphan(cache, object, meta)
        }
    }

    /// Foreground deletion: deletes the blocking dependents first, then removes the finalizer.
    fn delete_foreground(
        &mut self,
        cache: &ObjectCache,
        object: &ObjectRef,
        meta: &CachedMeta,
    ) -> Vec<ReconcileWrite> {
        let blocking = self.blocking_dependents(cache, object, meta);
        let mut writes = self.delete_non_blocking(cache, meta);
        if blocking.is_empty() {
            let free = writes::remove_finalizer(object, meta, FOREGROUND_FINALIZER);
            writes.push(reconcile_write(object, free));
        }
        for (one, dependent) in blocking {
            if !dependent.deleting {
                let operation = self.check_owners(cache, &one, &dependent);
                writes.extend(operation.map(|operation| reconcile_write(object, operation)));
            } else if let Some(finalizer) = foreign_finalizer(&dependent) {
                let kind = &one.resource_type.kind;
                let name = &one.key.name;
                // Events about a cluster-scoped owner go to the `default` namespace, so they must
                // not name dependents in other namespaces.
                let same_namespace = object.resource_type.namespaced
                    || ["", "default"].contains(&&*one.key.namespace);
                let text = if same_namespace {
                    format!(
                        "waits for {kind} {name}, which has the finalizer {finalizer}: the \
                         controller that added it must remove it"
                    )
                } else {
                    format!(
                        "waits for a {kind} of another namespace (uid {}), which has a finalizer",
                        dependent.uid
                    )
                };
                self.reports.pending.insert(object.clone(), text);
            }
        }
        writes
    }

    /// The owner does not wait for these dependents, but another finalizer may keep it until they are gone.
    fn delete_non_blocking(
        &mut self,
        cache: &ObjectCache,
        owner: &CachedMeta,
    ) -> Vec<ReconcileWrite> {
        let dependents = self.dependents.get(&owner.uid).cloned().unwrap_or_default();
        let deletions = dependents.iter().filter_map(|dependent| {
            let meta = self
                .meta(cache, dependent)
                .filter(|meta| !meta.deleting)?
                .clone();
            let mut references = meta.owners.iter();
            references.find(|reference| {
                reference.uid == owner.uid && reference.block_owner_deletion != Some(true)
            })?;
            Some(reconcile_write(
                dependent,
                self.check_owners(cache, dependent, &meta)?,
            ))
        });
        deletions.collect()
    }

    fn orphan(
        &self,
        cache: &ObjectCache,
        object: &ObjectRef,
        meta: &CachedMeta,
    ) -> Vec<ReconcileWrite> {
        // An object in another namespace that cites this uid is not a dependent.
        let same_namespace = |dependent: &&ObjectRef| {
            !object.resource_type.namespaced || dependent.key.namespace == object.key.namespace
        };
        let dependents = self.dependents.get(&meta.uid).into_iter().flatten();
        let mut dependents = dependents.filter(same_namespace).peekable();
        if dependents.peek().is_none() {
            let free = writes::remove_finalizer(object, meta, ORPHAN_FINALIZER);
            return vec![reconcile_write(object, free)];
        }
        let each = dependents.filter_map(|dependent_ref| {
            let dependent = self.meta(cache, dependent_ref)?;
            Some(writes::remove_owners(
                dependent_ref,
                dependent,
                &[&meta.uid],
            ))
        });
        each.map(|operation| reconcile_write(object, operation))
            .collect()
    }

    /// Returns the dependents that block the deletion of `object`. A dependent that is itself
    /// waiting for `object` is excluded, because an ownership cycle would otherwise deadlock.
    fn blocking_dependents(
        &self,
        cache: &ObjectCache,
        object: &ObjectRef,
        meta: &CachedMeta,
    ) -> Vec<(ObjectRef, CachedMeta)> {
        let dependents = self.dependents.get(&meta.uid).into_iter().flatten();
        let known = dependents
            .filter_map(|dependent_ref| Some((dependent_ref, self.meta(cache, dependent_ref)?)));
        let blocks = |(dependent_ref, dependent): &(&ObjectRef, &CachedMeta)| {
            let mut owners = dependent.owners.iter();
            let blocks_owner = owners.any(|owner| {
                owner.uid == meta.uid
                    && owner.block_owner_deletion == Some(true)
                    && self.resolve(owner, dependent_ref).as_ref() == Some(object)
            });
            blocks_owner && !self.waits_for(cache, dependent_ref, &meta.uid)
        };
        let blocking = known.filter(blocks);
        blocking
            .map(|(dependent_ref, dependent)| (dependent_ref.clone(), dependent.clone()))
            .collect()
    }

    /// Whether `object` is the object with `uid`, or waits directly or transitively for that
    /// object's deletion.
    fn waits_for(&self, cache: &ObjectCache, object: &ObjectRef, uid: &str) -> bool {
        let mut open = vec![object];
        let mut known = BTreeSet::new();
        while let Some(object) = open.pop() {
            let Some(meta) = self.meta(cache, object) else {
                continue;
            };
            if meta.uid == uid {
                return true;
            }
            if is_foreground_deleting(meta) && known.insert(&*meta.uid) {
                open.extend(self.dependents.get(&meta.uid).into_iter().flatten());
            }
        }
        false
    }

    /// Reports the deletions that have waited too long for a kind to be listed.
    pub(super) fn report_unlisted(&mut self, now: UnixMillis) {
        for object in self.reports.unlisted.take_due(now) {
            self.reports.waiting.remove(&object);
            if self.deferred.contains(&object)
                && let Some(resource_type) = self.unlisted_type()
            {
                let text = format!(
                    "waits until all {} can be listed, because they may be its dependents",
                    qualified_resource(resource_type)
                );
                self.reports.pending.insert(object, text);
            }
        }
    }

    /// Returns the last message for an object.
    #[cfg(test)]
    pub(super) fn last_report(&self, uid: &str) -> Option<&String> {
        self.reports.last.get(uid)
    }

    /// Returns the Event writes for the pending messages.
    pub(super) fn flush_reports(
        &mut self,
        cache: &ObjectCache,
        now: UnixMillis,
    ) -> Vec<ReconcileWrite> {
        let mut writes = Vec::new();
        for (object, text) in std::mem::take(&mut self.reports.pending) {
            let Some(meta) = self.meta(cache, &object) else {
                continue;
            };
            let uid = meta.uid.clone();
            if self.reports.last.get(&uid) == Some(&text) {
                continue;
            }
            let operation = writes::event(&object, &uid, &text, now);
            let about = ObjectRef {
                resource_type: ResourceType {
                    api_version: "v1".to_owned(),
                    kind: "Event".to_owned(),
                    plural: "events".to_owned(),
                    namespaced: true,
                }
                .into(),
                key: ObjectKey::new("", &operation.target.name),
            };
            writes.push(reconcile_write(&about, operation));
            self.reports.last.insert(uid, text);
        }
        writes
    }
}

/// Returns a finalizer that these controllers do not remove.
fn foreign_finalizer(meta: &CachedMeta) -> Option<&String> {
    let ours = [
        FOREGROUND_FINALIZER,
        ORPHAN_FINALIZER,
        AGENT_FINALIZER,
        CLAIM_FINALIZER,
    ];
    let mut finalizers = meta.finalizers.iter();
    finalizers.find(|finalizer| !ours.contains(&finalizer.as_str()))
}

/// Formats the qualified resource name, such as `tasks.stoa.dev`.
fn qualified_resource(resource_type: &ResourceType) -> String {
    match resource_type.group() {
        "" => resource_type.plural.clone(),
        group => format!("{}.{group}", resource_type.plural),
    }
}
