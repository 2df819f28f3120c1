//! Garbage collection by owner reference. Dependents of a deleted owner are deleted too. A
//! foreground deletion waits until the dependents are deleted, and an orphaning deletion removes
//! their owner references. Whatever blocks such a deletion is reported as an Event. A dependent that
//! has another owner only loses its reference to the deleted one.
//!
//! For kinds in the object cache, the collector sees every object. For all other kinds it watches
//! only metadata, and keeps only objects with owners or pending finalizers.
//!
//! An owner that is missing from the cache is not assumed to be deleted. It counts as deleted only
//! if its deletion was observed, or a lookup on the server did not find its uid.

mod release;
#[cfg(test)]
mod tests;
mod uncached_kinds;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::duration::Span;

use release::BlockedDeletionReports;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::{Effect, WriteOutcome, WriteRejection};
use crate::event::Event;
use crate::model::{
    CachedMeta, FOREGROUND_FINALIZER, ObjectKey, ObjectRef, OwnerRef, PartialObject, ResourceType,
    group,
};
use crate::object_cache::{CacheChange, KindCache, ObjectCache, RESOURCE_TYPES};
use crate::time::UnixMillis;

/// Maximum owners per lookup batch.
const LOOKUPS_MAX: usize = 256;

/// Added to the delay before a deletion is retried that admission has rejected, which may last for ever.
pub(super) const FORBIDDEN_DELAY: Span = Span::from_secs(4);

/// The ownership graph and the garbage collector's state.
#[derive(Debug, Default)]
pub(super) struct GarbageCollector {
    work_queue: WorkQueue<ObjectRef>,
    /// Dependents by owner uid.
    dependents: BTreeMap<String, BTreeSet<ObjectRef>>,
    /// The resource types from API discovery. Empty until the first discovery result arrives.
    resource_types: Vec<Arc<ResourceType>>,
    partial_objects: BTreeMap<Arc<ResourceType>, KindCache<PartialObject>>,
    /// Uids of owners that are known to be deleted. Uids are never reused.
    deleted_owners: BTreeSet<String>,
    /// For each owner uid, the kinds and names under which a lookup did not find that owner. The
    /// owner may still exist under another reference, because any object may cite a uid from
    /// another namespace.
    not_found: BTreeMap<String, BTreeSet<ObjectRef>>,
    /// Uids of uncached owners that a lookup confirmed to exist.
    live_owners: BTreeMap<String, Arc<ResourceType>>,
    /// Uids with a lookup in flight.
    lookups_in_flight: BTreeSet<String>,
    lookups: Vec<OwnerRef>,
    /// Deletions that are deferred until all kinds have been listed.
    deferred: BTreeSet<ObjectRef>,
    reports: BlockedDeletionReports,
}

/// What is known about an owner.
enum OwnerState {
    Gone,
    /// The owner exists. An owner of an unknown kind is assumed to exist.
    Alive,
    /// The owner is in foreground deletion, and waits for its dependents to be deleted.
    DeletingDependents,
    Unknown(OwnerRef),
}

impl Reconciler for GarbageCollector {
    /// Updates the ownership graph, and marks the affected object, owners and dependents for a
    /// reconcile.
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        let (old, new) = change.metas();
        self.update_graph(|| change.object_ref(), old, new);
    }

    fn handle_event(&mut self, event: &Event, _cache: &ObjectCache, now: UnixMillis) {
        if let Event::Metadata(resource_type, seen) = event {
            self.apply_metadata_event(resource_type, seen);
        } else if let Event::ResourceTypes(resource_types) = event {
            self.set_resource_types(resource_types.clone());
        } else if let Event::OwnersVerified(results) = event {
            self.apply_lookups(results, now);
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        self.report_unlisted(now);
        // Reconciling an object may mark its owners, so loop.
        let mut objects = self.work_queue.take_due(now);
        while !objects.is_empty() {
            for object in objects {
                let _span = enter_span("garbage-collector", &object.key);
                let writes = self.reconcile_object(cluster.cache, &object, now);
                self.send(writes, &mut result);
            }
            objects = self.work_queue.take_due(now);
        }
        let events = self.flush_reports(cluster.cache, now);
        self.send(events, &mut result);
        while !self.lookups.is_empty() {
            let count = self.lookups.len().min(LOOKUPS_MAX);
            let some = self.lookups.drain(..count).collect();
            result.effects.push(Effect::VerifyOwners(some));
        }
        let times = [self.work_queue.next_wake(), self.reports.next_wake()];
        result.wake_at = times.into_iter().flatten().min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        self.reports.on_write_result(about, outcome);
        // An object that is already deleted needs no retry.
        let gone = |rejection: &WriteRejection| rejection.code == 404;
        let succeeded = outcome.as_ref().err().is_none_or(gone);
        let is_forbidden = outcome.as_ref().is_err_and(|error| error.code == 403);
        let delay = if is_forbidden {
            FORBIDDEN_DELAY
        } else {
            Span::ZERO
        };
        self.work_queue
            .write_completed(about, succeeded, now + delay);
    }
}

impl GarbageCollector {
    fn send(&mut self, writes: Vec<ReconcileWrite>, result: &mut ReconcileResult) {
        for write in &writes {
            self.work_queue.hold(write.object.clone());
        }
        result.writes.extend(writes);
    }

    fn update_graph(
        &mut self,
        this: impl Fn() -> ObjectRef,
        old: Option<&CachedMeta>,
        new: Option<&CachedMeta>,
    ) {
        let same = old
            .zip(new)
            .is_some_and(|(old, new)| old.uid == new.uid && old.owners == new.owners);
        if !same && let Some(old) = old {
            for owner in &old.owners {
                self.unlink_dependent(owner, &this());
            }
            if new.is_none_or(|new| new.uid != old.uid) {
                self.on_deleted(&old.uid);
            }
        }
        let Some(new) = new else { return };
        if !same {
            for owner in &new.owners {
                let dependents = self.dependents.entry(owner.uid.clone()).or_default();
                dependents.insert(this());
            }
        }
        let held = new.deleting && !new.finalizers.is_empty();
        if held || (!same && !new.owners.is_empty()) {
            self.work_queue.mark(this());
        }
        // The deletion of this object and the deletion of its owners may each wait for the other,
        // so recheck the owners.
        if held {
            let owners = new.owners.iter();
            let owners: Vec<_> = owners.filter_map(|o| self.resolve(o, &this())).collect();
            owners
                .into_iter()
                .for_each(|owner| self.work_queue.mark(owner));
        }
    }

    fn on_deleted(&mut self, uid: &str) {
        if let Some(dependents) = self.dependents.get(uid) {
            for dependent in dependents {
                self.work_queue.mark(dependent.clone());
            }
            self.deleted_owners.insert(uid.to_owned());
        }
        self.live_owners.remove(uid);
        self.reports.forget(uid);
    }

    fn unlink_dependent(&mut self, owner: &OwnerReference, dependent: &ObjectRef) {
        if let Some(set) = self.dependents.get_mut(&owner.uid) {
            set.remove(dependent);
            if set.is_empty() {
                self.dependents.remove(&owner.uid);
                self.deleted_owners.remove(&owner.uid);
                self.not_found.remove(&owner.uid);
                self.live_owners.remove(&owner.uid);
            }
        }
        // A foreground deletion may have been waiting for this dependent.
        if let Some(owner) = self.resolve(owner, dependent) {
            self.work_queue.mark(owner);
        }
    }

    /// Resolves an owner reference of this dependent. Returns `None` for an unknown kind.
    fn resolve(&self, owner: &OwnerReference, dependent: &ObjectRef) -> Option<ObjectRef> {
        let of = |resource_type: &&Arc<ResourceType>| {
            resource_type.kind == owner.kind && resource_type.group() == group(&owner.api_version)
        };
        let resource_type = RESOURCE_TYPES.iter().chain(&self.resource_types).find(of)?;
        let key = if resource_type.namespaced {
            dependent.key.sibling(&owner.name)
        } else {
            ObjectKey::new("", &owner.name)
        };
        // A cluster-scoped object cannot have a namespaced owner.
        let possible = !resource_type.namespaced || dependent.resource_type.namespaced;
        let resource_type = Arc::clone(resource_type);
        possible.then_some(ObjectRef { resource_type, key })
    }

    /// Applies the results of owner lookups.
    fn apply_lookups(&mut self, results: &[(OwnerRef, Option<bool>)], now: UnixMillis) {
        for (OwnerRef { uid, object }, exists) in results {
            self.lookups_in_flight.remove(uid);
            let Some(dependents) = self.dependents.get(uid) else {
                continue;
            };
            let usable = match exists {
                Some(false) => {
                    self.not_found
                        .entry(uid.clone())
                        .or_default()
                        .insert(object.clone());
                    true
                }
                Some(true) if !RESOURCE_TYPES.contains(&object.resource_type) => {
                    self.live_owners
                        .insert(uid.clone(), Arc::clone(&object.resource_type));
                    true
                }
                // An existing object of a cached kind will appear in the cache shortly, unless it
                // is deleted first.
                Some(true) | None => false,
            };
            for dependent in dependents {
                if usable {
                    self.work_queue.mark(dependent.clone());
                } else {
                    self.work_queue.postpone(dependent.clone(), now);
                }
            }
        }
    }

    /// Returns the deletions and orphanings that this object's state requires.
    fn reconcile_object(
        &mut self,
        cache: &ObjectCache,
        object: &ObjectRef,
        now: UnixMillis,
    ) -> Vec<ReconcileWrite> {
        let Some(meta) = self.meta(cache, object).cloned() else {
            return Vec::new();
        };
        if meta.deleting {
            return self.advance_deletion(cache, object, &meta, now);
        }
        let waiting = |owner: &&OwnerReference| {
            matches!(
                self.owner_state(cache, object, owner),
                OwnerState::DeletingDependents
            )
        };
        let waiting = meta.owners.iter().filter(waiting);
        let waiting: Vec<_> = waiting.filter_map(|o| self.resolve(o, object)).collect();
        if waiting.is_empty() {
            let operation = self.check_owners(cache, object, &meta);
            return operation
                .map(|o| reconcile_write(object, o))
                .into_iter()
                .collect();
        }
        // Mark the owners instead: reconciling an owner in foreground deletion deletes all its
        // dependents in one batch.
        waiting
            .into_iter()
            .for_each(|owner| self.work_queue.mark(owner));
        Vec::new()
    }

    /// Returns the operation that deletes the object, if it has no live owner left. An owner in
    /// foreground deletion counts as deleted. If another owner is alive, the operation only removes
    /// the references to the deleted owners.
    fn check_owners(
        &mut self,
        cache: &ObjectCache,
        object: &ObjectRef,
        meta: &CachedMeta,
    ) -> Option<TransactionOperation> {
        let mut owned = false;
        let mut is_awaited = false;
        let mut is_any_unknown = false;
        let mut dangling = Vec::new();
        for owner in &meta.owners {
            match self.owner_state(cache, object, owner) {
                OwnerState::Alive => owned = true,
                OwnerState::DeletingDependents => {
                    is_awaited = true;
                    dangling.push(&*owner.uid);
                }
                OwnerState::Gone => dangling.push(&*owner.uid),
                // Also beside a live owner: this one may have been deleted under an earlier leader.
                OwnerState::Unknown(owner) => {
                    is_any_unknown = true;
                    if self.lookups_in_flight.insert(owner.uid.clone()) {
                        self.lookups.push(owner);
                    }
                }
            }
        }

        if dangling.is_empty() {
            return None;
        }
        if owned {
            return Some(writes::remove_owners(object, meta, &dangling));
        }
        let foreground = is_awaited && self.dependents.contains_key(&meta.uid);
        (!is_any_unknown).then(|| writes::delete(object, meta, foreground))
    }

    fn owner_state(
        &self,
        cache: &ObjectCache,
        dependent: &ObjectRef,
        owner: &OwnerReference,
    ) -> OwnerState {
        if self.deleted_owners.contains(&owner.uid) {
            return OwnerState::Gone;
        }
        let Some(object) = self.resolve(owner, dependent) else {
            return OwnerState::Alive;
        };
        if self
            .not_found
            .get(&owner.uid)
            .is_some_and(|places| places.contains(&object))
        {
            return OwnerState::Gone;
        }
        let seen = self.meta(cache, &object);
        match seen.filter(|meta| meta.uid == owner.uid) {
            Some(meta) if is_foreground_deleting(meta) => OwnerState::DeletingDependents,
            Some(_) => OwnerState::Alive,
            None if self.live_owners.contains_key(&owner.uid) => OwnerState::Alive,
            None => OwnerState::Unknown(OwnerRef {
                uid: owner.uid.clone(),
                object,
            }),
        }
    }

    fn meta<'a>(&'a self, cache: &'a ObjectCache, object: &ObjectRef) -> Option<&'a CachedMeta> {
        if RESOURCE_TYPES.contains(&object.resource_type) {
            return cache.meta(object);
        }
        let partial = self
            .partial_objects
            .get(&object.resource_type)?
            .get(&object.key)?;
        Some(&partial.meta)
    }
}

/// Whether the object is in foreground deletion.
fn is_foreground_deleting(meta: &CachedMeta) -> bool {
    meta.deleting && meta.finalizers.iter().any(|f| f == FOREGROUND_FINALIZER)
}

/// Wraps one operation in a write. `about` is the object to reconcile again if the write is
/// rejected. It may be the owner of the object that is written.
fn reconcile_write(about: &ObjectRef, operation: TransactionOperation) -> ReconcileWrite {
    ReconcileWrite {
        object: about.clone(),
        operations: vec![operation],
    }
}
