//! `ClaimReconciler`: binds the claims that do not wait for a task, enlarges volumes, and releases a
//! deleted claim once no task uses it. The server derives the phases and applies the reclaim policy
//! (`apiserver/registry/src/verbs/paired/claim.rs`).

mod conditions;
mod expansion;
mod restored;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::storage::{self, CLAIM_FINALIZER};

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue, enter_span};
use crate::effect::{EventRecord, WriteOutcome};
use crate::model::{ObjectKey, ObjectRef, RawObject};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::time::UnixMillis;
use crate::txn;

type CachedClaim = RawObject<PersistentVolumeClaim>;

/// Reconciles PersistentVolumeClaims.
#[derive(Debug, Default)]
pub(super) struct ClaimReconciler {
    queue: WorkQueue<ObjectKey>,
    /// The unbound claims, with the message of their last Event.
    unbound: BTreeMap<ObjectKey, String>,
    /// The PersistentVolumes that a write binds, until the cache shows them changed, with their claims.
    assumed: BTreeMap<ObjectKey, ObjectKey>,
}

impl Reconciler for ClaimReconciler {
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, _now: UnixMillis) {
        let mut claims = cache.affected_claims(change);
        if change.concerns_unbound_claims() {
            claims.extend(self.unbound.keys().cloned());
        }
        if let CacheChange::PersistentVolume(delta) = change {
            self.assumed.remove(&delta.latest().key);
        } else if let CacheChange::Task(delta) = change {
            let depends_on_users = |key: &_| {
                let claim = cache.claims.get(key);
                claim.is_some_and(|claim| claim.meta.deleting || conditions::is_filling_up(claim))
            };
            let used = delta.versions().flat_map(|task| task.claim_keys());
            claims.extend(used.filter(depends_on_users));
        }
        claims.into_iter().for_each(|key| self.queue.mark(key));
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let cache = cluster.cache;
        let mut result = ReconcileResult::default();
        for key in self.queue.take_due(now) {
            let _span = enter_span("claims", &key);
            let last_message = self.unbound.remove(&key);
            let Some(claim) = cache.claims.get(&key) else {
                continue;
            };
            let operations = if claim.meta.deleting {
                self.release(&cluster, claim, now)
            } else if storage::is_bound(&claim.object) {
                let name = storage::volume_name(&claim.object).unwrap_or_default();
                let text = format!("the claim is bound to the PersistentVolume {name}");
                let bound = last_message.map(|_| event(claim, "Bound", text));
                result.records.extend(bound);
                expansion::operations(cache, claim, now)
            } else if let Some(operations) = self.bind(cache, claim) {
                operations
            } else {
                let event = unbound_event(cache, claim);
                self.unbound.insert(key, event.message.clone());
                let is_new = last_message.as_ref() != Some(&event.message);
                result.records.extend(is_new.then_some(event));
                result.records.extend(
                    is_new
                        .then(|| restored::empty_volume_event(cache, claim))
                        .flatten(),
                );
                continue;
            };
            if !operations.is_empty() {
                let object = object_ref(&**claim);
                result.writes.push(ReconcileWrite { object, operations });
                self.queue.hold(key);
            }
        }
        result.wake_at = self.queue.next_wake();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        let is_ok = outcome.is_ok();
        self.queue.write_completed(&about.key, is_ok, now);
        if !is_ok && self.assumed.values().any(|claim| *claim == about.key) {
            self.assumed.retain(|_, claim| *claim != about.key);
            let waiting = self.unbound.keys().cloned();
            waiting.for_each(|key| self.queue.mark(key));
        }
    }
}

impl ClaimReconciler {
    /// Removes the finalizer of a deleted claim that no task uses. A pending task does not keep it.
    fn release(
        &mut self,
        cluster: &ReconcileContext<'_>,
        claim: &CachedClaim,
        now: UnixMillis,
    ) -> Vec<TransactionOperation> {
        let users = || cluster.cache.users_of(&claim.key);
        if users().any(|task| cluster.pending_bindings.get(&task.key).is_some()) {
            self.queue.postpone(claim.key.clone(), now);
            return Vec::new();
        }
        let finalizers = claim.meta.finalizers.iter();
        let others: Vec<_> = finalizers
            .filter(|finalizer| *finalizer != CLAIM_FINALIZER)
            .collect();
        if others.len() == claim.meta.finalizers.len() || users().any(|task| task.is_active()) {
            return Vec::new();
        }
        let mut metadata = txn::preconditions(&claim.meta);
        metadata["finalizers"] = json!(others);
        let body = json!({ "metadata": metadata });
        vec![txn::patch_object(&object_ref(claim), body)]
    }

    /// Binds a claim to an existing PersistentVolume. One that waits for its first task takes only a
    /// volume that it names, or that is reserved for it.
    fn bind(
        &mut self,
        cache: &ObjectCache,
        claim: &CachedClaim,
    ) -> Option<Vec<TransactionOperation>> {
        let class = ObjectKey::new("", storage::class_name(&claim.object));
        let class = cache.storage_classes.get(&class);
        let takes_any = storage::volume_name(&claim.object).is_some()
            || class.is_none_or(|class| !storage::waits_for_consumer(&class.object));
        let volume = cache
            .matching_volumes(&claim.object)
            .into_iter()
            .filter(|volume| !storage::are_bound(&claim.object, volume))
            .filter(|volume| takes_any || storage::claim_ref(volume).is_some())
            .filter_map(|volume| Some(ObjectKey::new("", volume.metadata.name.as_ref()?)))
            .find(|key| {
                self.assumed
                    .get(key)
                    .is_none_or(|claimant| *claimant == claim.key)
            })?;
        let volume = cache.persistent_volumes.get(&volume)?;
        self.assumed.insert(volume.key.clone(), claim.key.clone());
        let mut bound_claim = claim.object.clone();
        let mut bound_volume = volume.object.clone();
        storage::bind(&mut bound_claim, &mut bound_volume);
        let patch = |meta, spec| json!({"metadata": txn::preconditions(meta), "spec": spec});
        let to_claim = json!({"claimRef": storage::claim_ref(&bound_volume)});
        let to_volume = json!({"volumeName": storage::volume_name(&bound_claim)});
        Some(vec![
            txn::patch_object(&object_ref(&**volume), patch(&volume.meta, to_claim)),
            txn::patch_object(&object_ref(claim), patch(&claim.meta, to_volume)),
        ])
    }
}

fn unbound_event(cache: &ObjectCache, claim: &CachedClaim) -> EventRecord {
    match cache.locate_claim(&claim.object) {
        Ok(_) => {
            let text = "the claim is bound when its first task is placed".to_owned();
            event(claim, "WaitForFirstConsumer", text)
        }
        Err(problem) => EventRecord {
            warning: true,
            ..event(claim, "FailedBinding", format!("the claim {problem}"))
        },
    }
}

fn event(claim: &CachedClaim, reason: &'static str, message: String) -> EventRecord {
    EventRecord {
        kind: "PersistentVolumeClaim",
        namespace: claim.key.namespace.to_string(),
        name: claim.key.name.to_string(),
        uid: claim.meta.uid.clone(),
        framework: None,
        warning: false,
        reason,
        message,
    }
}

#[cfg(test)]
mod tests;
