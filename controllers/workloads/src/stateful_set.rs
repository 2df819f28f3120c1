//! The controller of StatefulSets: it keeps one Pod for each ordinal, and replaces them in order.
//!
//! An ordinal is the name of its Pod, so its next Pod cannot be created before the last one is gone.

mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use jiff::SignedDuration;
use k8s_openapi::api::apps::v1::{
    RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetSpec, StatefulSetStatus,
};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;
use stoa_manifests::workload::{POD_INDEX_LABEL, POD_NAME_LABEL, set_ordinal};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::history::{self, HistoryOwnerSpec, REVISION_LABEL, RevisionHistory};
use crate::object::{ApiObject, ObjectKey};
use crate::ownership::OwnerSelectors;
use crate::plan::WritePlan;
use crate::replicas::{
    self, PercentRounding, PodAvailability, PodBatch, REPLICA_FAILURE, ReplacementBackoff, nonzero,
    pending_limit,
};
use crate::{claims, pods};

/// Short, because the higher ordinals may be waiting for this one.
const REPLACEMENT_DELAY_MAX: SignedDuration = SignedDuration::from_secs(10);

/// The controller of StatefulSets.
#[derive(Debug, Default)]
pub(crate) struct StatefulSetController {
    selectors: OwnerSelectors<StatefulSet>,
    backoffs: BTreeMap<ObjectKey, ReplacementBackoff>,
}

/// One reconciliation.
struct StatefulSetSync<'a> {
    set: &'a StatefulSet,
    spec: &'a StatefulSetSpec,
    context: &'a SyncContext<'a>,
    pods: BTreeMap<i64, &'a CachedPod>,
    ordinals: Range<i64>,
    availability: PodAvailability,
    history: RevisionHistory<'a>,
    /// The name and template of the revision before the update, if one is under way.
    previous: Option<(&'a str, PodTemplateSpec)>,
}

impl WorkloadController for StatefulSetController {
    fn name(&self) -> &'static str {
        "statefulset-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::StatefulSet(set) = change {
            self.selectors.update(set, selector);
            queue.push(set.latest().key());
        } else if let ObjectChange::ControllerRevision(revision) = change {
            self.selectors.queue_owners(revision, queue);
        } else if let ObjectChange::Pod(pod) = change
            && replicas::affects_owner(pod)
        {
            // By name, because the Pod of another owner can also block an ordinal.
            let pod = pod.latest();
            let key = split_name(pod.name()).map(|(set, _)| pod.key().sibling(set));
            queue.extend(key.filter(|key| cache.stateful_sets.object(key).is_some()));
        } else if let ObjectChange::PersistentVolumeClaim(claim) = change
            && let Some(claim) = claims::changed(claim)
            && let Some((prefix, _)) = split_name(claim.name())
        {
            let keys = claims::splits(prefix).map(|(_, set)| claim.key().sibling(set));
            queue.extend(keys.filter(|key| cache.stateful_sets.object(key).is_some()));
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let Some(
            set @ StatefulSet {
                spec: Some(spec), ..
            },
        ) = context.cache.stateful_sets.object(key)
        else {
            self.backoffs.remove(key);
            return WritePlan::default();
        };
        let backoff = self.backoffs.entry(key.clone()).or_default();
        backoff.expire(REPLACEMENT_DELAY_MAX, context.now);
        match StatefulSetSync::new(set, spec, context) {
            Ok((sync, plan)) => sync.plan(plan, backoff),
            Err(plan) => plan,
        }
    }
}

fn selector(set: &StatefulSet) -> LabelSelector {
    let selector = set.spec.as_ref().map(|spec| spec.selector.clone());
    selector.unwrap_or_default()
}

/// Splits `web-3` into the name of a StatefulSet and an ordinal. `web-03` is no such name.
fn split_name(name: &str) -> Option<(&str, i64)> {
    let (set, digits) = name.rsplit_once('-')?;
    let ordinal: u32 = digits.parse().ok()?;
    (digits == "0" || !digits.starts_with('0')).then_some((set, ordinal.into()))
}

impl<'a> StatefulSetSync<'a> {
    fn new(
        set: &'a StatefulSet,
        spec: &'a StatefulSetSpec,
        context: &'a SyncContext<'a>,
    ) -> Result<(Self, WritePlan), WritePlan> {
        let selector = &selector(set);
        let is_member =
            |pod: &CachedPod| split_name(pod.name()).is_some_and(|(name, _)| name == set.name());
        let owned = replicas::claim_if(set, selector, &context.cache.pods, context, is_member)?;
        let status = set.status.as_ref();
        let source = HistoryOwnerSpec {
            selector,
            template: &spec.template,
            collision_count: status.and_then(|status| status.collision_count),
            hash_label: "controller.kubernetes.io/hash",
        };
        let (history, plan) = RevisionHistory::sync(set, &source, context)?;
        let previous = status.and_then(|status| status.current_revision.as_deref());
        let previous = history
            .old
            .iter()
            .copied()
            .find(|one| Some(one.name()) == previous);
        let start = i64::from(spec.ordinals.as_ref().and_then(|it| it.start).unwrap_or(0));
        let sync = Self {
            set,
            spec,
            context,
            pods: owned
                .into_iter()
                .filter_map(|pod| Some((split_name(pod.name())?.1, pod)))
                .collect(),
            ordinals: start..start + i64::from(spec.replicas.unwrap_or(1).max(0)),
            availability: PodAvailability::new(spec.min_ready_seconds, context.now),
            previous: previous.and_then(|one| Some((one.name(), history::template_of(one)?))),
            history,
        };
        Ok((sync, plan))
    }

    fn plan(&self, mut plan: WritePlan, backoff: &mut ReplacementBackoff) -> WritePlan {
        plan.require(self.set);
        // No Pod is deleted, and no generation counts as observed, before the claims have their owners.
        if self.update_claim_owners(&mut plan) {
            return plan;
        }
        let mut batch = PodBatch::new(plan, self.set, self.context);
        if self.context.recovery.is_restored() {
            for (_, pod) in self.pods.range(self.ordinals.clone()) {
                if !(pods::is_pending(pod) || pods::is_finished(pod) || pod.is_terminating()) {
                    self.restore_claims(&mut batch, pod);
                }
            }
        }
        let is_ordered = self.spec.pod_management_policy.as_deref() != Some("Parallel");
        let mut is_limited = false;
        if is_ordered {
            let blocker = self
                .ordinals
                .clone()
                .find(|ordinal| !self.is_available(*ordinal));
            if let Some(ordinal) = blocker {
                self.ensure_pod(&mut batch, ordinal, backoff);
            } else if self.condemned().next().is_some() {
                self.delete_highest(&mut batch);
            } else {
                self.update_next(&mut batch);
            }
        } else {
            is_limited = self.ensure_pods(&mut batch, backoff);
            let mut condemned = self.condemned().rev().filter(|pod| !pod.is_terminating());
            condemned.all(|pod| batch.delete(pod));
            self.update_next(&mut batch);
        }
        let mut plan = batch.plan;
        let old = self.set.status.clone().unwrap_or_default();
        let mut status = self.status(&batch.created_ordinals);
        let all: Vec<_> = self.pods.values().copied().collect();
        let limited =
            is_limited.then(|| pending_limit::wait_with_condition(&mut plan, self.context));
        replicas::set_condition(&mut status.conditions, REPLICA_FAILURE, limited);
        replicas::report_pod_health(&mut plan, &mut status.conditions, &all, self.context.now);
        // Only a plan without other writes does this, so that a rejection of it stops nothing else.
        if plan.is_empty() && old == status && self.context.failure.is_none() {
            self.restore_labels(&mut plan);
            self.prune(&mut plan);
        }
        self.availability.requeue(&mut plan, &all);
        replicas::write_status(&mut plan, self.set, &old, &status);
        plan
    }

    fn is_available(&self, ordinal: i64) -> bool {
        self.pods
            .get(&ordinal)
            .is_some_and(|pod| self.availability.is_available(pod))
    }

    /// Returns the Pods outside the range of ordinals, lowest first.
    fn condemned(&self) -> impl DoubleEndedIterator<Item = &'a CachedPod> {
        let outside = self
            .pods
            .iter()
            .filter(|(ordinal, _)| !self.ordinals.contains(ordinal));
        outside.map(|(_, pod)| *pod)
    }

    /// Ensures the Pods of all ordinals. Returns true if it has stopped at the bound on pending Pods.
    fn ensure_pods(
        &self,
        batch: &mut PodBatch<'_, StatefulSet>,
        backoff: &mut ReplacementBackoff,
    ) -> bool {
        // Only lower ordinals count, so that pending Pods never keep a lost member from returning.
        let mut pending = 0;
        for ordinal in self.ordinals.clone() {
            let pod = self.pods.get(&ordinal);
            if pod.is_none() && pending >= self.context.pending_max {
                return true;
            }
            pending += usize::from(pod.is_none_or(|pod| pods::is_pending(pod)));
            // Stops at the first creation that does not fit, so that a million ordinals cost little.
            if !self.ensure_pod(batch, ordinal, backoff) {
                break;
            }
        }
        false
    }

    /// Creates a missing Pod, or deletes one that has ended. Returns false if no more Pods can be
    /// created in this plan.
    fn ensure_pod(
        &self,
        batch: &mut PodBatch<'_, StatefulSet>,
        ordinal: i64,
        backoff: &mut ReplacementBackoff,
    ) -> bool {
        let now = self.context.now;
        if let Some(pod) = self.pods.get(&ordinal) {
            if pods::is_finished(pod) && !pod.is_terminating() {
                match backoff.delete_at(pod.name(), pod, REPLACEMENT_DELAY_MAX, now) {
                    at if at > now => batch.plan.requeue(at),
                    _ => _ = batch.delete(pod),
                }
            } else if pods::is_pending(pod) {
                self.restore_claims(batch, pod);
            }
            return true;
        }
        let name = format!("{}-{ordinal}", self.set.name());
        if self
            .context
            .cache
            .pods
            .object(&self.set.key().sibling(&name))
            .is_some()
        {
            let message = format!(
                "Error creating: pod {name} exists and is not part of this StatefulSet; delete it"
            );
            batch.plan.warn(self.set, "FailedCreate", message);
            return true;
        }
        self.create_with_claims(batch, &name, ordinal)
    }

    /// Deletes the highest condemned Pod, if it is available or the only unavailable one.
    fn delete_highest(&self, batch: &mut PodBatch<'_, StatefulSet>) {
        let mut condemned = self.condemned();
        let is_available = |pod| self.availability.is_available(pod);
        if let Some(highest) = condemned.next_back().filter(|pod| !pod.is_terminating())
            && (is_available(highest) || condemned.all(is_available))
        {
            batch.delete(highest);
        }
    }

    /// Deletes the highest outdated Pod, once all above it are available. With a larger
    /// `maxUnavailable`, deletes as many as that leaves of it.
    fn update_next(&self, batch: &mut PodBatch<'_, StatefulSet>) {
        if !self.is_rolling() {
            return;
        }

        let start = self.partition().min(self.ordinals.end);
        let end = self.ordinals.end;
        let updated = self.pods.range(start..end).rev();
        let mut outdated = updated.filter(|(_, pod)| {
            pods::is_active(pod) && pod.label(REVISION_LABEL) != Some(&self.history.name)
        });
        let replicas = end - self.ordinals.start;
        let limit = self
            .rolling_update()
            .and_then(|it| it.max_unavailable.as_ref());
        let limit = replicas::resolve(limit, replicas, PercentRounding::Down);
        if limit > 1 {
            let available = self
                .pods
                .range(self.ordinals.clone())
                .filter(|(ordinal, _)| self.is_available(**ordinal));
            let allowed = usize::try_from(limit - replicas + available.count() as i64).unwrap_or(0);
            outdated.take(allowed).all(|(_, pod)| batch.delete(pod));
        } else if let Some((ordinal, pod)) = outdated.next()
            && (ordinal + 1..end).all(|above| self.is_available(above))
        {
            // With `Parallel`, a lower Pod can be unavailable, for example after a rollback. It is
            // replaced first or waited for, so that the update never takes two Pods at once.
            let mut lower = start..*ordinal;
            if !self.is_available(*ordinal) || lower.all(|below| self.is_available(below)) {
                batch.delete(pod);
            } else if let Some((_, pod)) = outdated.find(|(below, _)| !self.is_available(**below)) {
                batch.delete(pod);
            }
        }
    }

    fn rolling_update(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    fn is_rolling(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref();
        strategy.and_then(|it| it.type_.as_deref()) != Some("OnDelete")
    }

    /// Returns the lowest ordinal that gets the current template.
    fn partition(&self) -> i64 {
        let partition = self.rolling_update().and_then(|it| it.partition);
        self.ordinals.start + i64::from(partition.unwrap_or(0))
    }

    /// Returns the name and the template of the revision that a new Pod gets.
    fn revision_for(&self, ordinal: i64) -> (&str, &PodTemplateSpec) {
        match &self.previous {
            Some((revision, template)) if ordinal < self.partition() => (*revision, template),
            _ => (self.history.name.as_str(), &self.spec.template),
        }
    }

    fn new_pod(&self, name: &str, ordinal: i64) -> Pod {
        let (revision, template) = self.revision_for(ordinal);
        let mut pod = pods::from_template(self.set, template, name.to_owned());
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(REVISION_LABEL.to_owned(), revision.to_owned());
        set_ordinal(&mut pod, self.spec, ordinal);
        pod
    }

    /// Gives adopted Pods the labels by which Services select single members.
    fn restore_labels(&self, plan: &mut WritePlan) {
        let lacks_name =
            |(_, pod): &(&i64, &&CachedPod)| pod.label(POD_NAME_LABEL) != Some(pod.name());
        for (ordinal, pod) in self.pods.iter().filter(lacks_name).take(BATCH_MAX) {
            let labels =
                json!({ POD_NAME_LABEL: pod.name(), POD_INDEX_LABEL: ordinal.to_string() });
            plan.patch(*pod, json!({ "metadata": { "labels": labels } }));
        }
    }

    fn prune(&self, plan: &mut WritePlan) {
        let mut in_use: BTreeSet<_> = self
            .pods
            .values()
            .filter_map(|pod| pod.label(REVISION_LABEL))
            .collect();
        in_use.extend(self.previous.as_ref().map(|(name, _)| *name));
        let unused = self
            .history
            .old
            .iter()
            .copied()
            .filter(|one| !in_use.contains(one.name()));
        let surplus = history::surplus(unused.clone().count(), self.spec.revision_history_limit);
        history::prune(plan, unused, surplus);
    }

    /// The status commits together with the Pods of the `created` ordinals, so it counts them.
    fn status(&self, created: &[i64]) -> StatefulSetStatus {
        let count = |test: &dyn Fn(&CachedPod) -> bool| {
            nonzero(self.pods.values().filter(|pod| test(pod)).count())
        };
        let count_of = |revision: &str| {
            let staying = self.pods.values().filter(|pod| !pod.is_terminating());
            let existing = staying.filter_map(|pod| pod.label(REVISION_LABEL));
            let new = created.iter().map(|ordinal| self.revision_for(*ordinal).0);
            nonzero(existing.chain(new).filter(|it| *it == revision).count())
        };
        let update = self.history.name.as_str();
        let all = nonzero(self.pods.len() + created.len());
        let ready = count(&replicas::is_ready);
        let updated = count_of(update);
        let is_done = self.is_rolling()
            && [all, ready, updated] == [nonzero(self.ordinals.end - self.ordinals.start); 3];
        let current: &str = if !is_done && let Some((name, _)) = &self.previous {
            name
        } else {
            update
        };
        StatefulSetStatus {
            observed_generation: self.set.metadata.generation,
            replicas: all.unwrap_or(0),
            ready_replicas: ready,
            available_replicas: count(&|pod| self.availability.is_available(pod)).or(Some(0)),
            current_replicas: count_of(current),
            updated_replicas: updated,
            current_revision: Some(current.to_owned()),
            update_revision: Some(update.to_owned()),
            collision_count: Some(self.history.collision_count),
            conditions: self
                .set
                .status
                .as_ref()
                .and_then(|status| status.conditions.clone()),
        }
    }
}
