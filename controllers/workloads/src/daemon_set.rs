//! The controller of DaemonSets: it keeps one Pod on each node that the template fits.

mod placement;
#[cfg(test)]
mod tests;
mod update;

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{SyncContext, WorkloadController};
use crate::history::{self, HistoryOwnerSpec, REVISION_LABEL, RevisionHistory};
use crate::object::{ApiObject, ObjectKey};
use crate::ownership::OwnerSelectors;
use crate::plan::WritePlan;
use crate::pods;
use crate::replicas::{self, PodAvailability, PodBatch, ReplacementBackoff, nonzero};
use placement::DaemonFit;
use update::{DaemonNode, DaemonPod, DaemonStrategy};

/// The server counts the changes of the template in this annotation.
const GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";

const GENERATION_LABEL: &str = "pod-template-generation";

const REPLACEMENT_DELAY_MAX: SignedDuration = SignedDuration::from_mins(15);

/// The controller of DaemonSets.
#[derive(Debug, Default)]
pub(crate) struct DaemonSetController {
    selectors: OwnerSelectors<DaemonSet>,
    backoffs: BTreeMap<ObjectKey, ReplacementBackoff>,
}

/// One reconciliation.
struct DaemonSetSync<'a> {
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    context: &'a SyncContext<'a>,
    history: RevisionHistory<'a>,
    /// The template with a daemon's tolerations and labels.
    template: PodTemplateSpec,
    pods: Vec<&'a CachedPod>,
    availability: PodAvailability,
}

impl WorkloadController for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::DaemonSet(set) = change {
            self.selectors.update(set, selector);
            queue.push(set.latest().key());
        } else if let ObjectChange::ControllerRevision(revision) = change {
            self.selectors.queue_owners(revision, queue);
        } else if let ObjectChange::Node(node) = change
            && node.differs(|node| (node.labels(), placement::taints(node)))
        {
            queue.extend(cache.daemon_sets.all().map(ApiObject::key));
        } else if let ObjectChange::Pod(pod) = change
            && replicas::affects_owner(pod)
        {
            self.selectors.queue_owners(pod, queue);
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let Some(
            set @ DaemonSet {
                spec: Some(spec), ..
            },
        ) = context.cache.daemon_sets.object(key)
        else {
            self.backoffs.remove(key);
            return WritePlan::default();
        };
        let backoff = self.backoffs.entry(key.clone()).or_default();
        backoff.expire(REPLACEMENT_DELAY_MAX, context.now);
        match DaemonSetSync::new(set, spec, context) {
            Ok((sync, plan)) => replicas::guarded(sync.plan(plan, backoff), set),
            Err(plan) => plan,
        }
    }
}

fn selector(set: &DaemonSet) -> LabelSelector {
    let selector = set.spec.as_ref().map(|spec| spec.selector.clone());
    selector.unwrap_or_default()
}

impl<'a> DaemonSetSync<'a> {
    fn new(
        set: &'a DaemonSet,
        spec: &'a DaemonSetSpec,
        context: &'a SyncContext<'a>,
    ) -> Result<(Self, WritePlan), WritePlan> {
        let selector = &selector(set);
        let pods = replicas::claim(set, selector, &context.cache.pods, context)?;
        let source = HistoryOwnerSpec {
            selector,
            template: &spec.template,
            collision_count: set
                .status
                .as_ref()
                .and_then(|status| status.collision_count),
            hash_label: REVISION_LABEL,
        };
        let (history, plan) = RevisionHistory::sync(set, &source, context)?;
        let mut template = spec.template.clone();
        stoa_manifests::workload::add_daemon_tolerations(template.spec.get_or_insert_default());
        let labels = template
            .metadata
            .get_or_insert_default()
            .labels
            .get_or_insert_default();
        labels.insert(REVISION_LABEL.to_owned(), history.hash.clone());
        labels.extend(
            set.annotation(GENERATION_ANNOTATION)
                .map(|it| (GENERATION_LABEL.to_owned(), it.to_owned())),
        );
        let availability = PodAvailability::new(spec.min_ready_seconds, context.now);
        Ok((
            Self {
                set,
                spec,
                context,
                history,
                template,
                pods,
                availability,
            },
            plan,
        ))
    }

    fn plan(&self, plan: WritePlan, backoff: &mut ReplacementBackoff) -> WritePlan {
        let mut batch = PodBatch::new(plan, self.set, self.context);
        let (nodes, without_node) = self.nodes();
        let changes = DaemonStrategy::of(self.spec, &nodes).changes(&nodes);
        let name = batch.name_generator();
        let created = changes.creations.into_iter().take_while(|node| {
            batch.create(|| {
                placement::pinned(pods::from_template(self.set, &self.template, name()), node)
            })
        });
        let created: BTreeSet<_> = created.collect();
        let mut deletions = changes.deletions.into_iter().chain(without_node);
        deletions.all(|pod| batch.delete(pod));
        for node in nodes.iter().filter(|node| node.fit != DaemonFit::Leaves) {
            self.delete_ended(&mut batch, node, backoff);
        }
        let mut plan = batch.plan;
        let old = self.set.status.clone().unwrap_or_default();
        let mut status = self.status(&nodes, &created);
        replicas::report_pod_health(
            &mut plan,
            &mut status.conditions,
            &self.pods,
            self.context.now,
        );
        // Only a plan without other writes does this, so that a rejection of it stops nothing else.
        if plan.is_empty() && old == status && self.context.failure.is_none() {
            self.prune(&mut plan);
        }
        self.availability.requeue(&mut plan, &self.pods);
        replicas::write_status(&mut plan, self.set, &old, &status);
        plan
    }

    /// Returns the nodes with their Pods, and the Pods that wait for a node that is gone. The Pod
    /// garbage collector deletes those that were bound to it.
    fn nodes(&self) -> (Vec<DaemonNode<'a>>, Vec<&'a CachedPod>) {
        let mut by_node = BTreeMap::<_, Vec<&CachedPod>>::new();
        for pod in self
            .pods
            .iter()
            .filter(|pod| !(pods::is_finished(pod) && pod.is_terminating()))
        {
            by_node
                .entry(placement::target_node(pod))
                .or_default()
                .push(pod);
        }
        let nodes = self.context.cache.nodes.all().map(|node| {
            let mut own = by_node.remove(&Some(node.name())).unwrap_or_default();
            own.sort_by_key(|pod| {
                (
                    !pods::is_active(pod),
                    pods::node_name(pod).is_none(),
                    pod.created(),
                )
            });
            DaemonNode {
                name: node.name(),
                fit: placement::fit(&self.template, node),
                pods: own.into_iter().map(|pod| self.describe(pod)).collect(),
            }
        });
        let nodes = nodes.collect();
        let rest = by_node.into_values().flatten();
        (
            nodes,
            rest.filter(|pod| pods::node_name(pod).is_none() && !pod.is_terminating())
                .collect(),
        )
    }

    fn describe(&self, pod: &'a CachedPod) -> DaemonPod<'a> {
        // The generation identifies the template even if somebody has replaced its revision.
        let generation = self.set.annotation(GENERATION_ANNOTATION);
        DaemonPod {
            pod,
            is_updated: pod.label(REVISION_LABEL) == Some(&self.history.hash)
                || generation.is_some() && pod.label(GENERATION_LABEL) == generation,
            is_available: self.availability.is_available(pod),
        }
    }

    fn delete_ended(
        &self,
        batch: &mut PodBatch<'_, DaemonSet>,
        node: &DaemonNode<'_>,
        backoff: &mut ReplacementBackoff,
    ) {
        let Some(pod) = node
            .pods
            .iter()
            .map(|it| it.pod)
            .find(|pod| pods::is_finished(pod))
        else {
            return;
        };
        let now = self.context.now;
        let at = backoff.delete_at(node.name, pod, REPLACEMENT_DELAY_MAX, now);
        if at > now {
            batch.plan.requeue(at);
        } else if batch.delete(pod) {
            let message = format!(
                "Pod {} on node {} has ended and is replaced",
                pod.name(),
                node.name
            );
            match pods::phase(pod) {
                "Failed" => batch.plan.warn(self.set, "FailedDaemonPod", message),
                _ => batch.plan.event(self.set, "SucceededDaemonPod", message),
            }
        }
    }

    fn prune(&self, plan: &mut WritePlan) {
        let in_use: BTreeSet<_> = self
            .pods
            .iter()
            .map(|pod| pod.label(REVISION_LABEL))
            .collect();
        let old = &self.history.old;
        let unused = old
            .iter()
            .copied()
            .filter(|one| !in_use.contains(&one.label(REVISION_LABEL)));
        history::prune(
            plan,
            unused,
            history::surplus(old.len(), self.spec.revision_history_limit),
        );
    }

    /// `created` has the nodes that get a Pod in this plan. The status commits together with those Pods,
    /// and would report them as missing if it did not count them.
    fn status(&self, nodes: &[DaemonNode<'_>], created: &BTreeSet<&str>) -> DaemonSetStatus {
        let (desired, others): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| node.fit == DaemonFit::Runs);
        let scheduled = desired.iter().filter_map(|node| node.pods.first());
        let count = |test: fn(&&DaemonPod<'_>) -> bool| scheduled.clone().filter(test).count();
        let number = |count: usize| nonzero(count).unwrap_or(0);
        let available = count(|it| it.is_available);
        let empty = desired.iter().filter(|node| node.pods.is_empty());
        let new = empty.filter(|node| created.contains(node.name)).count();
        DaemonSetStatus {
            observed_generation: self.set.metadata.generation,
            desired_number_scheduled: number(desired.len()),
            current_number_scheduled: number(count(|_| true) + new),
            updated_number_scheduled: nonzero(count(|it| it.is_updated) + new),
            number_ready: number(count(|it| replicas::is_ready(it.pod))),
            number_available: nonzero(available),
            number_unavailable: nonzero(desired.len() - available),
            number_misscheduled: number(others.iter().filter(|node| !node.pods.is_empty()).count()),
            collision_count: nonzero(self.history.collision_count),
            conditions: self
                .set
                .status
                .as_ref()
                .and_then(|status| status.conditions.clone()),
        }
    }
}
