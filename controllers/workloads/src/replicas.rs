//! What the controllers that keep Pods running share: claiming, creating and deleting Pods, their
//! availability, and writing a status.

mod backoff;
pub(crate) mod pending_limit;
mod pod_health;
#[cfg(test)]
pub(crate) mod testing;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Serialize;
use serde_json::{Map, Value, json};
use stoa_client::kind_cache::{KindCache, ObjectDelta};
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::selector::matches_labels;

use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext};
use crate::object::ApiObject;
use crate::plan::WritePlan;
use crate::{ownership, pods};

pub(crate) use backoff::ReplacementBackoff;
pub(crate) use pod_health::{report_pod_health, set_condition};

/// The type of the condition that reports rejected creations and deletions.
pub(crate) const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Decides whether Pods are available: ready for at least `minReadySeconds`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PodAvailability {
    min_ready: SignedDuration,
    now: Timestamp,
}

/// A plan that creates and deletes the Pods of one owner, as many as one transaction may.
pub(crate) struct PodBatch<'a, O> {
    pub plan: WritePlan,
    /// The reason and message, if the server rejects writes that the owner still needs.
    pub rejection: Option<(&'static str, &'a str)>,
    /// The ordinals whose Pods a StatefulSet creates in this plan.
    pub created_ordinals: Vec<i64>,
    owner: &'a O,
    context: &'a SyncContext<'a>,
    creates_left: usize,
    deletes_left: usize,
}

/// How a percentage becomes a number of Pods.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PercentRounding {
    Up,
    Down,
}

impl PodAvailability {
    pub(crate) fn new(min_ready_s: Option<i32>, now: Timestamp) -> Self {
        let min_ready = SignedDuration::from_secs(min_ready_s.unwrap_or(0).into());
        Self { min_ready, now }
    }

    pub(crate) fn is_available(self, pod: &CachedPod) -> bool {
        is_ready(pod) && self.pending_until(pod).is_none()
    }

    /// Requeues the plan's key for when the next Pod becomes available, which no write announces.
    pub(crate) fn requeue(self, plan: &mut WritePlan, pods: &[&CachedPod]) {
        if let Some(at) = pods.iter().filter_map(|pod| self.pending_until(pod)).min() {
            plan.requeue(at);
        }
    }

    fn pending_until(self, pod: &CachedPod) -> Option<Timestamp> {
        if self.min_ready.is_zero() {
            return None;
        }
        let since = pods::ready_since(pod)?;
        if stoa_health::is_from_the_future(since, self.now) {
            return None;
        }
        let at = since.checked_add(self.min_ready);
        at.ok().filter(|at| *at > self.now)
    }
}

impl<'a, O: ApiObject> PodBatch<'a, O> {
    /// Continues `plan`. An owner that is being deleted gets no writes.
    pub(crate) fn new(plan: WritePlan, owner: &'a O, context: &'a SyncContext<'a>) -> Self {
        let is_ending =
            owner.is_terminating() || context.cache.is_namespace_terminating(owner.namespace());
        Self {
            plan,
            rejection: None,
            created_ordinals: Vec::new(),
            owner,
            context,
            creates_left: if is_ending { 0 } else { context.creates_max },
            deletes_left: if is_ending { 0 } else { BATCH_MAX },
        }
    }

    /// Creates a Pod. Returns false if it must wait for a later plan.
    pub(crate) fn create(&mut self, pod: impl FnOnce() -> Pod) -> bool {
        let is_allowed = self.take_creates(1);
        if is_allowed {
            self.add("pod", &pod());
        }
        is_allowed
    }

    /// Takes `count` creations that belong together from the plan's limit, which the last group may
    /// exceed. Returns false if they must wait for a later plan.
    pub(crate) fn take_creates(&mut self, count: usize) -> bool {
        if self.creates_left == 0 || self.is_rejected(TransactionVerb::Create, "FailedCreate") {
            self.creates_left = 0;
            return false;
        }
        self.creates_left = self.creates_left.saturating_sub(count);
        true
    }

    /// Makes one of the creations that [`Self::take_creates`] has allowed.
    pub(crate) fn add(&mut self, noun: &str, object: &(impl ApiObject + Serialize)) {
        self.plan.create(object);
        let message = format!("Created {noun}: {}", object.name());
        self.plan.event(self.owner, "SuccessfulCreate", message);
    }

    /// Deletes a Pod. Returns false if it must wait for a later plan.
    pub(crate) fn delete(&mut self, pod: &CachedPod) -> bool {
        if self.deletes_left == 0 || self.is_rejected(TransactionVerb::Delete, "FailedDelete") {
            self.deletes_left = 0;
            return false;
        }
        // A rollout replaces unavailable Pods first, but this one is probably serving.
        let reason = pods::condition(pod, "Ready").and_then(|it| it.reason.as_deref());
        if reason == Some("NodeNotReady") && self.context.recovery.is_held() {
            return false;
        }
        self.deletes_left -= 1;
        self.plan.delete(pod);
        let message = format!("Deleted pod: {}", pod.name());
        self.plan.event(self.owner, "SuccessfulDelete", message);
        true
    }

    /// Returns a new name for a Pod.
    pub(crate) fn name_generator(&self) -> impl Fn() -> String + use<'a, O> {
        let context = self.context;
        let prefix = format!("{}-", self.owner.name());
        move || context.generate_name(&prefix)
    }

    /// A rejected adoption stops both verbs, because the owner's Pods are then not known.
    fn is_rejected(&mut self, verb: TransactionVerb, reason: &'static str) -> bool {
        let failure = self.context.failure;
        let Some(failure) = failure.filter(|it| [verb, TransactionVerb::Patch].contains(&it.verb))
        else {
            return false;
        };
        self.rejection = Some((reason, &failure.message));
        let action = if verb == TransactionVerb::Create {
            "creating"
        } else {
            "deleting"
        };
        let message = format!("Error {action}: {}", failure.message);
        self.plan.warn(self.owner, reason, message);
        true
    }
}

/// Whether the Pod is active and ready.
pub(crate) fn is_ready(pod: &CachedPod) -> bool {
    pods::is_active(pod) && pods::ready_since(pod).is_some()
}

/// Whether an owner must look at this change. Most changes of a starting Pod do not matter to it.
pub(crate) fn affects_owner(change: &ObjectDelta<CachedPod>) -> bool {
    change.differs(|pod| {
        let state = (
            pod.is_terminating(),
            pods::is_finished(pod),
            pods::ready_since(pod),
            pod_health::written_problem(pod),
        );
        (state, pod.labels(), pod.controller())
    })
}

/// Returns the children of `owner`, or the plan that adopts and releases some first. While the
/// server rejects that plan, the owner goes on with the children that it has.
pub(crate) fn claim<'a, K: ApiObject>(
    owner: &impl ApiObject,
    selector: &LabelSelector,
    store: &'a KindCache<K>,
    context: &SyncContext<'_>,
) -> Result<Vec<&'a K>, WritePlan> {
    claim_if(owner, selector, store, context, |_| true)
}

/// Like [`claim`], for an owner that chooses its children by more than their labels.
pub(crate) fn claim_if<'a, K: ApiObject>(
    owner: &impl ApiObject,
    selector: &LabelSelector,
    store: &'a KindCache<K>,
    context: &SyncContext<'_>,
    is_child: impl Fn(&K) -> bool,
) -> Result<Vec<&'a K>, WritePlan> {
    if context
        .failure
        .is_some_and(|failure| failure.verb == TransactionVerb::Patch)
    {
        let children = store.controlled_by(owner.namespace(), owner.uid());
        let children = children.filter(|child| matches_labels(selector, child.labels()));
        return Ok(children.filter(|child| is_child(child)).collect());
    }
    ownership::claim_if(owner, selector, store, is_child)
}

/// Writes the fields in which a status differs from the cached one.
pub(crate) fn write_status<S: Serialize + PartialEq>(
    plan: &mut WritePlan,
    owner: &impl ApiObject,
    old: &S,
    new: &S,
) {
    if old == new {
        return;
    }
    let fields = |status: &S| json!(status).as_object().cloned().unwrap_or_default();
    let old = fields(old);
    let new = fields(new);
    let changed = old
        .keys()
        .chain(new.keys())
        .filter(|name| old.get(*name) != new.get(*name));
    let value = |name: &String| (name.clone(), new.get(name).cloned().unwrap_or_default());
    let patch: Map<String, Value> = changed.map(value).collect();
    // Clients may add conditions of their own, and a patch replaces the whole list.
    if patch.contains_key("conditions") {
        plan.require(owner);
    }
    if !patch.is_empty() {
        plan.patch_latest(owner, Some("status"), json!({ "status": patch }));
    }
}

/// Makes a plan that writes depend on the cached version of its owner.
pub(crate) fn guarded(mut plan: WritePlan, owner: &impl ApiObject) -> WritePlan {
    if !plan.is_empty() && plan.guards.is_empty() {
        plan.require(owner);
    }
    plan
}

/// Returns a count for a status field, which is absent if it is zero.
pub(crate) fn nonzero(count: impl TryInto<i32>) -> Option<i32> {
    Some(count.try_into().unwrap_or(i32::MAX)).filter(|count| *count != 0)
}

/// Resolves a number of Pods, or a percentage of `total`.
pub(crate) fn resolve(value: Option<&IntOrString>, total: i64, rounding: PercentRounding) -> i64 {
    let percent: i32 = match value {
        None => return 0,
        Some(IntOrString::Int(count)) => return (*count).into(),
        Some(IntOrString::String(text)) => text.trim_end_matches('%').parse().unwrap_or(0),
    };
    let hundredths = i64::from(percent) * total;
    match rounding {
        PercentRounding::Up => (hundredths + 99) / 100,
        PercentRounding::Down => hundredths / 100,
    }
}
