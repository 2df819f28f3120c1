//! The controller of Deployments: it keeps one ReplicaSet for each template, and moves the replicas
//! to the current one.
//!
//! It reads no Pods, so its work does not grow with their number. It acts only when every ReplicaSet
//! has observed its spec. Their statuses then bound the Pods that exist, however old they are.

mod annotations;
mod sizes;
mod status;
#[cfg(test)]
mod tests;

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::workload::{HASH_LABEL, replica_set};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::history::{self, TemplateName};
use crate::object::{ApiObject, ObjectKey};
use crate::ownership::OwnerSelectors;
use crate::plan::WritePlan;
use crate::replicas::{self, nonzero};
use sizes::{RolloutLimits, RolloutSizes};
use status::StatusWriter;

/// Of the 253 characters of a name, the hash takes 11.
const NAME_PREFIX_MAX: usize = 242;

/// The controller of Deployments.
#[derive(Debug, Default)]
pub(crate) struct DeploymentController {
    selectors: OwnerSelectors<Deployment>,
}

/// One reconciliation.
struct DeploymentSync<'a> {
    deployment: &'a Deployment,
    spec: &'a DeploymentSpec,
    context: &'a SyncContext<'a>,
    /// Oldest first.
    sets: Vec<&'a ReplicaSet>,
    /// The index of the ReplicaSet that has the Deployment's template.
    current: Option<usize>,
    limits: RolloutLimits,
}

impl WorkloadController for DeploymentController {
    fn name(&self) -> &'static str {
        "deployment-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::Deployment(deployment) = change {
            self.selectors.update(deployment, selector);
            queue.push(deployment.latest().key());
        } else if let ObjectChange::ReplicaSet(set) = change {
            self.selectors.queue_owners(set, queue);
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let Some(
            deployment @ Deployment {
                spec: Some(spec), ..
            },
        ) = context.cache.deployments.object(key)
        else {
            return WritePlan::default();
        };
        let selector = selector(deployment);
        let mut sets =
            match replicas::claim(deployment, &selector, &context.cache.replica_sets, context) {
                Ok(sets) if sets.iter().all(|set| is_observed(set)) => sets,
                Ok(_) => return WritePlan::default(),
                Err(plan) => return plan,
            };
        if context.recovery.is_restored() && sets.iter().any(|set| counts_lost_pods(set, context)) {
            let mut plan = WritePlan::default();
            // The cache of Pods may be the one that is behind, and its changes wake no Deployment.
            plan.requeue(context.now + jiff::SignedDuration::from_secs(1));
            return plan;
        }
        sets.sort_by_key(|set| set.created());
        let sync = DeploymentSync {
            deployment,
            spec,
            context,
            current: sets
                .iter()
                .position(|set| has_template(set, &spec.template)),
            sets,
            limits: RolloutLimits::of(spec),
        };
        replicas::guarded(sync.plan(), deployment)
    }
}

fn selector(deployment: &Deployment) -> LabelSelector {
    let selector = deployment.spec.as_ref().map(|spec| spec.selector.clone());
    selector.unwrap_or_default()
}

fn is_observed(set: &ReplicaSet) -> bool {
    set.status
        .as_ref()
        .and_then(|status| status.observed_generation)
        >= set.metadata.generation
}

/// Whether a status is a snapshot's, and counts Pods as available that have ended since.
fn counts_lost_pods(set: &ReplicaSet, context: &SyncContext<'_>) -> bool {
    let owned = context.cache.pods.controlled_by(set.namespace(), set.uid());
    let ready = owned.filter(|pod| replicas::is_ready(pod)).count();
    let available = set.status.as_ref().and_then(|it| it.available_replicas);
    usize::try_from(available.unwrap_or(0)).is_ok_and(|available| available > ready)
}

/// Compares templates and not hashes, as kubectl and Helm do.
fn has_template(set: &ReplicaSet, template: &PodTemplateSpec) -> bool {
    let metadata = |template: &PodTemplateSpec| {
        let mut metadata = template.metadata.clone().unwrap_or_default();
        metadata.labels.get_or_insert_default().remove(HASH_LABEL);
        metadata
    };
    let own = set.spec.as_ref().and_then(|spec| spec.template.as_ref());
    own.is_some_and(|own| own.spec == template.spec && metadata(own) == metadata(template))
}

impl DeploymentSync<'_> {
    fn plan(&self) -> WritePlan {
        let mut plan = WritePlan::default();
        let mut status = StatusWriter::new(self);
        let mut sizes = RolloutSizes::new(
            self.limits,
            &self.sets,
            self.current,
            self.spec.min_ready_seconds,
        );
        let is_paused = self.spec.paused == Some(true);
        let is_rolling = !is_paused && !sizes.is_resized() && !self.deployment.is_terminating();
        if is_rolling {
            sizes.roll();
        } else {
            sizes.resize();
        }
        if let Some(failure) = self.context.failure {
            if failure.verb == TransactionVerb::Create && sizes.new_set().is_some() {
                let message = format!("Failed to create new replica set: {}", failure.message);
                status.set_progressing("False", "ReplicaSetCreateError", message.clone());
                plan.warn(self.deployment, "ReplicaSetCreateError", message);
            }
        } else if !self.deployment.is_terminating() {
            self.update_sets(&mut plan, &sizes);
            if let Some(size) = sizes.new_set() {
                status.on_created(&self.create_set(&mut plan, size));
            }
            if is_paused || status.is_complete() {
                self.prune(&mut plan, &sizes);
            }
        }
        if is_rolling {
            status.track_progress(&mut plan);
        }
        status.write(&mut plan);
        plan
    }

    fn update_sets(&self, plan: &mut WritePlan, sizes: &RolloutSizes) {
        for (index, set) in self.sets.iter().enumerate() {
            let mut notes = annotations::SetAnnotations::new();
            let mut spec = json!({});
            if Some(index) == self.current {
                notes = annotations::for_current(self.deployment, set, self.next_revision());
                let revision = notes.get(annotations::REVISION).map(String::as_str);
                self.write_revision(plan, revision.or(set.annotation(annotations::REVISION)));
                if set.spec.as_ref().and_then(|it| it.min_ready_seconds)
                    != self.spec.min_ready_seconds
                {
                    spec["minReadySeconds"] = json!(self.spec.min_ready_seconds);
                }
            }
            if let Some((from, to)) = sizes.change(index) {
                notes.extend(annotations::for_size(self.limits));
                spec["replicas"] = nonzero(to).unwrap_or(0).into();
                self.record_scaling(plan, set.name(), from, to);
            }
            if !notes.is_empty() || spec != json!({}) {
                plan.patch_latest(
                    *set,
                    None,
                    json!({ "metadata": { "annotations": notes }, "spec": spec }),
                );
            }
        }
    }

    fn create_set(&self, plan: &mut WritePlan, size: i64) -> TemplateName {
        let deployment = self.deployment;
        let store = &self.context.cache.replica_sets;
        let collisions = deployment
            .status
            .as_ref()
            .and_then(|status| status.collision_count);
        let source = (&self.spec.template, collisions.unwrap_or(0));
        let name = TemplateName::unused(deployment, NAME_PREFIX_MAX, source, store);
        let mut notes =
            annotations::for_current(deployment, &ReplicaSet::default(), self.next_revision());
        notes.extend(annotations::for_size(self.limits));
        self.write_revision(plan, notes.get(annotations::REVISION).map(String::as_str));
        let mut set = replica_set(deployment, name.name.clone(), &name.hash);
        set.metadata.annotations = Some(notes);
        set.spec.get_or_insert_default().replicas = nonzero(size).or(Some(0));
        plan.create(&set);
        self.record_scaling(plan, &name.name, 0, size);
        name
    }

    /// Deletes the oldest revisions beyond the history limit, if they have no Pods.
    fn prune(&self, plan: &mut WritePlan, sizes: &RolloutSizes) {
        let mut old: Vec<_> = self
            .old_sets()
            .filter(|(_, set)| !set.is_terminating())
            .collect();
        old.sort_by_key(|(_, set)| annotations::revision(set));
        let surplus = history::surplus(old.len(), self.spec.revision_history_limit);
        let empty = old[..surplus]
            .iter()
            .filter(|(index, _)| sizes.is_empty(*index));
        empty.take(BATCH_MAX).for_each(|(_, set)| plan.delete(*set));
    }

    fn old_sets(&self) -> impl Iterator<Item = (usize, &ReplicaSet)> {
        let all = self.sets.iter().copied().enumerate();
        all.filter(|(index, _)| Some(*index) != self.current)
    }

    fn next_revision(&self) -> i64 {
        let last = self
            .old_sets()
            .map(|(_, set)| annotations::revision(set))
            .max();
        last.unwrap_or(0).saturating_add(1)
    }

    fn write_revision(&self, plan: &mut WritePlan, revision: Option<&str>) {
        if self.deployment.annotation(annotations::REVISION) != revision {
            let metadata = json!({ "annotations": { annotations::REVISION: revision } });
            plan.patch_latest(self.deployment, None, json!({ "metadata": metadata }));
        }
    }

    fn record_scaling(&self, plan: &mut WritePlan, name: &str, from: i64, to: i64) {
        if from != to {
            let direction = if to > from { "up" } else { "down" };
            let message = format!("Scaled {direction} replica set {name} from {from} to {to}");
            plan.event(self.deployment, "ScalingReplicaSet", message);
        }
    }
}
