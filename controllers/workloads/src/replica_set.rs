//! The controllers of ReplicaSets and ReplicationControllers: they keep a number of Pods active.
//!
//! A status is written with the creations and deletions that it counts. Once it has observed a spec,
//! the owner has at most as many active Pods as the larger of the two shows. Deployments rely on that.

mod deletion_order;
mod ending_hosts;
#[cfg(test)]
mod tests;

use jiff::SignedDuration;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{PodTemplateSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, Time};
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::restore::RECOUNT_ANNOTATION;
use stoa_manifests::selector::selector_of;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::ownership::OwnerSelectors;
use crate::plan::WritePlan;
use crate::pods;
use crate::replicas::{self, PodAvailability, PodBatch, REPLICA_FAILURE, nonzero, pending_limit};

/// Creation pauses while more Pods of this age have already ended than the owner has replicas, plus
/// a few. Pods that their node rejects would otherwise fill the store at the speed of the server.
const EARLY_END: SignedDuration = SignedDuration::from_secs(10);
const EARLY_ENDS_EXTRA: usize = 10;

/// Twice as many may end at this age, which is the longest backoff of a container. Older ones beyond
/// that number are deleted.
const REPEATED_END: SignedDuration = SignedDuration::from_mins(5);

/// The controller of ReplicaSets.
#[derive(Debug, Default)]
pub(crate) struct ReplicaSetController {
    selectors: OwnerSelectors<ReplicaSet>,
}

/// The controller of ReplicationControllers.
#[derive(Debug, Default)]
pub(crate) struct ReplicationManager {
    selectors: OwnerSelectors<ReplicationController>,
}

/// What both kinds have.
struct ReplicatedPods<'a> {
    replicas: Option<i32>,
    min_ready_s: Option<i32>,
    selector: LabelSelector,
    template: &'a PodTemplateSpec,
    status: ReplicaSetStatus,
    /// The status of a ReplicationController lacks this field.
    counts_terminating: bool,
}

impl WorkloadController for ReplicaSetController {
    fn name(&self) -> &'static str {
        "replicaset-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::ReplicaSet(set) = change {
            self.selectors.update(set, set_selector);
            queue.push(set.latest().key());
        } else if let ObjectChange::Pod(pod) = change
            && replicas::affects_owner(pod)
        {
            self.selectors.queue_owners(pod, queue);
        }
        ending_hosts::observe(change, cache, "ReplicaSet", queue);
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let plan = context.cache.replica_sets.object(key).and_then(|set| {
            if set.annotation(RECOUNT_ANNOTATION).is_some() {
                return Some(recount(set, context));
            }
            let spec = set.spec.as_ref()?;
            let wanted = ReplicatedPods {
                replicas: spec.replicas,
                min_ready_s: spec.min_ready_seconds,
                selector: set_selector(set),
                template: spec.template.as_ref()?,
                status: set.status.clone().unwrap_or_default(),
                counts_terminating: true,
            };
            Some(wanted.reconcile(set, context))
        });
        plan.unwrap_or_default()
    }
}

impl WorkloadController for ReplicationManager {
    fn name(&self) -> &'static str {
        "replication-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::ReplicationController(owner) = change {
            self.selectors.update(owner, map_selector);
            queue.push(owner.latest().key());
        } else if let ObjectChange::Pod(pod) = change
            && replicas::affects_owner(pod)
        {
            self.selectors.queue_owners(pod, queue);
        }
        ending_hosts::observe(change, cache, "ReplicationController", queue);
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let plan = context
            .cache
            .replication_controllers
            .object(key)
            .and_then(|owner| {
                let spec = owner.spec.as_ref()?;
                let wanted = ReplicatedPods {
                    replicas: spec.replicas,
                    min_ready_s: spec.min_ready_seconds,
                    selector: map_selector(owner),
                    template: spec.template.as_ref()?,
                    // The two statuses have the same JSON.
                    status: codec::from_value(&json!(owner.status)).unwrap_or_default(),
                    counts_terminating: false,
                };
                Some(wanted.reconcile(owner, context))
            });
        plan.unwrap_or_default()
    }
}

/// After a restore, makes the number of a ReplicaSet's Pods its size. Its Deployment then goes on from
/// what really runs, within the limits of its strategy. The snapshot's Pods that are long gone are deleted.
fn recount(set: &ReplicaSet, context: &SyncContext<'_>) -> WritePlan {
    let owned = context.cache.pods.controlled_by(set.namespace(), set.uid());
    let owned = owned.filter(|pod| !pod.is_terminating());
    let (ended, active): (Vec<_>, Vec<_>) = owned.partition(|pod| pods::is_finished(pod));
    let spec = json!({ "replicas": active.len() });
    let metadata = json!({ "annotations": { RECOUNT_ANNOTATION: null } });
    let mut plan = WritePlan::default();
    plan.patch(set, json!({ "metadata": metadata, "spec": spec }));
    ended
        .into_iter()
        .take(BATCH_MAX)
        .for_each(|pod| plan.delete(pod));
    plan
}

/// Deletes the least useful Pods until `wanted` are left, and returns the deleted ones.
fn shrink<'a>(
    pods: &mut Vec<&'a CachedPod>,
    wanted: usize,
    batch: &mut PodBatch<'_, impl ApiObject>,
    availability: PodAvailability,
) -> Vec<&'a CachedPod> {
    deletion_order::sort(pods, availability);
    let surplus = wanted..pods.len();
    surplus
        .map_while(|_| pods.pop_if(|pod| batch.delete(pod)))
        .collect()
}

fn set_selector(set: &ReplicaSet) -> LabelSelector {
    let selector = set.spec.as_ref().map(|spec| spec.selector.clone());
    selector.unwrap_or_default()
}

fn map_selector(owner: &ReplicationController) -> LabelSelector {
    selector_of(owner.spec.as_ref().and_then(|spec| spec.selector.as_ref()))
}

impl ReplicatedPods<'_> {
    fn reconcile(&self, owner: &impl ApiObject, context: &SyncContext<'_>) -> WritePlan {
        let owned = match replicas::claim(owner, &self.selector, &context.cache.pods, context) {
            Ok(owned) => owned,
            Err(plan) => return plan,
        };
        let (mut active, inactive): (Vec<_>, Vec<_>) =
            owned.into_iter().partition(|pod| pods::is_active(pod));
        let (mut ended, mut terminating): (Vec<_>, Vec<_>) =
            inactive.into_iter().partition(|pod| pods::is_finished(pod));
        let wanted = usize::try_from(self.replicas.unwrap_or(1)).unwrap_or(0);
        let availability = PodAvailability::new(self.min_ready_s, context.now);
        let mut batch = PodBatch::new(WritePlan::default(), owner, context);

        let mut created = 0;
        let mut limited = None;
        let mut leaving = ending_hosts::take_leaving(&mut active, owner, context.cache);
        let ends_max = wanted + EARLY_ENDS_EXTRA;
        // A Pod from a time when the clock was ahead must not count as new for years.
        let age = |pod: &CachedPod| context.now.duration_since(pod.created()).abs();
        ended.sort_by_key(|pod| age(pod));
        let exceeds = |count: usize, window| ended.get(count).is_some_and(|pod| age(pod) < window);
        if active.len() > wanted {
            terminating.extend(shrink(&mut active, wanted, &mut batch, availability));
        } else if active.len() < wanted
            && (exceeds(ends_max, EARLY_END) || exceeds(2 * ends_max, REPEATED_END))
        {
            let text = "Back-off replacing Pods that keep ending".to_owned();
            batch.plan.warn(owner, "BackOff", text);
            batch.plan.requeue(context.now + EARLY_END / 2);
        } else {
            let name = batch.name_generator();
            let pod = || pods::from_template(owner, self.template, name());
            let left = pending_limit::creates_left(&active, context);
            let allowed = (active.len()..wanted).take(left);
            created = allowed.take_while(|_| batch.create(pod)).count();
            let is_limited = created == left && active.len() + created < wanted;
            limited = is_limited.then(|| pending_limit::wait(&mut batch.plan, context));
        }

        if !leaving.is_empty() {
            let available = active.iter().filter(|pod| availability.is_available(pod));
            let needed = wanted.saturating_sub(available.count());
            terminating.extend(shrink(&mut leaving, needed, &mut batch, availability));
            active.append(&mut leaving);
        }
        let surplus = ended.iter().skip(2 * ends_max + 1);
        let expired = surplus.filter(|pod| age(pod) >= REPEATED_END && !pod.is_terminating());
        for pod in expired {
            batch.delete(pod);
        }

        let limited = limited.as_deref().map(|text| (pending_limit::REASON, text));
        let count =
            |test: &dyn Fn(&CachedPod) -> bool| active.iter().filter(|pod| test(pod)).count();
        let mut status = ReplicaSetStatus {
            observed_generation: owner.meta().generation,
            replicas: nonzero(active.len() + created).unwrap_or(0),
            fully_labeled_replicas: nonzero(count(&|pod| self.is_fully_labeled(pod)) + created),
            ready_replicas: nonzero(count(&replicas::is_ready)),
            available_replicas: nonzero(count(&|pod| availability.is_available(pod))),
            terminating_replicas: self
                .counts_terminating
                .then(|| nonzero(terminating.len()).unwrap_or(0)),
            conditions: self.conditions(batch.rejection.or(limited), context),
        };
        let mut plan = batch.plan;
        availability.requeue(&mut plan, &active);
        replicas::report_pod_health(&mut plan, &mut status.conditions, &active, context.now);
        replicas::write_status(&mut plan, owner, &self.status, &status);
        plan
    }

    fn is_fully_labeled(&self, pod: &CachedPod) -> bool {
        let mut labels = self
            .template
            .metadata
            .iter()
            .flat_map(|it| &it.labels)
            .flatten();
        labels.all(|(key, value)| pod.label(key) == Some(value))
    }

    fn conditions(
        &self,
        rejection: Option<(&str, &str)>,
        context: &SyncContext<'_>,
    ) -> Option<Vec<ReplicaSetCondition>> {
        let mut all = self.status.conditions.clone().unwrap_or_default();
        // The first message stays, because each retry names another Pod.
        let reason = rejection.map(|(reason, _)| reason);
        all.retain(|condition| {
            condition.type_ != REPLICA_FAILURE
                || reason.is_some() && condition.reason.as_deref() == reason
        });
        let is_reported = all
            .iter()
            .any(|condition| condition.type_ == REPLICA_FAILURE);
        if !is_reported && let Some((reason, message)) = rejection {
            all.push(ReplicaSetCondition {
                type_: REPLICA_FAILURE.to_owned(),
                status: "True".to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message.to_owned()),
                last_transition_time: Some(Time(context.now)),
            });
        }
        (!all.is_empty()).then_some(all)
    }
}
