//! `BudgetScaleController`: records in each PodDisruptionBudget how many Pods their owners want.
//!
//! The allocator counts a budget's tasks. A Pod that was just evicted is missing from that count
//! until its owner has replaced it, and `maxUnavailable` would allow one eviction too many.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;
use stoa_client::index::{IndexTerm, RelationIndex, SelectorIndex};
use stoa_client::kind_cache::ObjectDelta;
use stoa_manifests::selector::matches_labels;
use stoa_manifests::wire::DESIRED_REPLICAS;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// Reconciles the annotation of the budget with the key's name.
#[derive(Debug, Default)]
pub(crate) struct BudgetScaleController {
    budgets: SelectorIndex<ObjectKey>,
    /// The workloads by the labels of their templates. The key is `KIND/NAME`.
    workloads: RelationIndex<String, Arc<WantedPods>>,
}

/// The number and the labels of the Pods that a workload wants.
#[derive(Debug, PartialEq)]
struct WantedPods {
    replicas: i32,
    labels: BTreeMap<String, String>,
}

impl WorkloadController for BudgetScaleController {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::Deployment(owner) = change {
            self.observe_workload(owner, queue, |deployment| {
                let spec = deployment.spec.as_ref()?;
                WantedPods::new(spec.replicas?, &spec.template)
            });
        } else if let ObjectChange::ReplicaSet(owner) = change {
            self.observe_workload(owner, queue, |set| {
                if let Some(controller) = set.controller()
                    && controller.kind == "Deployment"
                {
                    return None;
                }
                let spec = set.spec.as_ref()?;
                WantedPods::new(spec.replicas?, spec.template.as_ref()?)
            });
        } else if let ObjectChange::StatefulSet(owner) = change {
            self.observe_workload(owner, queue, |set| {
                let spec = set.spec.as_ref()?;
                WantedPods::new(spec.replicas?, &spec.template)
            });
        } else if let ObjectChange::ReplicationController(owner) = change {
            self.observe_workload(owner, queue, |controller| {
                let spec = controller.spec.as_ref()?;
                WantedPods::new(spec.replicas?, spec.template.as_ref()?)
            });
        } else if let ObjectChange::PodDisruptionBudget(budget) = change {
            let key = budget.latest().key();
            let selector = budget.new.as_deref().and_then(selector_of_budget);
            self.budgets.set(&key, &key.namespace, selector.cloned());
            queue.push(key);
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        if let Some(budget) = context.cache.budgets.object(key) {
            let wanted = self.desired_replicas(budget);
            let wanted = (wanted > 0).then(|| wanted.to_string());
            if budget.annotation(DESIRED_REPLICAS) != wanted.as_deref() {
                plan.patch(
                    budget,
                    json!({ "metadata": { "annotations": { DESIRED_REPLICAS: wanted } } }),
                );
            }
        }
        plan
    }
}

impl BudgetScaleController {
    /// Indexes a workload, and queues the budgets that select its old or its new template.
    fn observe_workload<K: ApiObject>(
        &mut self,
        change: &ObjectDelta<K>,
        queue: &mut Vec<ObjectKey>,
        wanted: impl Fn(&K) -> Option<WantedPods>,
    ) {
        let old = change.old.as_deref().and_then(&wanted);
        let new = change.new.as_deref().and_then(&wanted);
        if old == new {
            return;
        }
        let namespace = change.latest().namespace();
        let key = format!("{}/{}", K::kind(&()), change.latest().name());
        if let Some(old) = old {
            queue.extend(self.budgets.selecting(namespace, &old.labels));
            let terms = IndexTerm::of_labels(namespace, &old.labels);
            self.workloads.remove(&terms, &key);
        }
        if let Some(new) = new {
            queue.extend(self.budgets.selecting(namespace, &new.labels));
            let terms = IndexTerm::of_labels(namespace, &new.labels);
            self.workloads.insert(terms, &key, &Arc::new(new));
        }
    }

    /// Sums the replicas of the workloads whose template the budget selects.
    fn desired_replicas(&self, budget: &PodDisruptionBudget) -> i32 {
        let Some(selector) = selector_of_budget(budget) else {
            return 0;
        };
        let candidates = self.workloads.candidates(budget.namespace(), selector);
        candidates
            .into_values()
            .filter(|wanted| matches_labels(selector, &wanted.labels))
            .map(|wanted| wanted.replicas)
            .fold(0, i32::saturating_add)
    }
}

impl WantedPods {
    fn new(replicas: i32, template: &PodTemplateSpec) -> Option<Self> {
        let labels = template.metadata.as_ref()?.labels.clone()?;
        Some(Self { replicas, labels })
    }
}

fn selector_of_budget(budget: &PodDisruptionBudget) -> Option<&LabelSelector> {
    budget.spec.as_ref()?.selector.as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::ControllerFixture;

    #[test]
    fn a_deployment_counts_once_and_other_templates_do_not() {
        let mut fixture = ControllerFixture::new(BudgetScaleController::default());
        let selector = json!({ "matchLabels": { "app": "web" } });
        let budget = json!({ "metadata": { "name": "b" }, "spec": { "selector": selector } });
        fixture.put("poddisruptionbudgets", budget);
        assert!(fixture.reconcile("b").is_empty());
        let workload = |app: &str, owners: serde_json::Value| {
            let template = json!({ "metadata": { "labels": { "app": app } } });
            let metadata = json!({ "name": app, "ownerReferences": owners });
            json!({ "metadata": metadata, "spec": { "replicas": 3, "template": template } })
        };
        fixture.put("deployments", workload("web", json!([])));
        fixture.put(
            "replicasets",
            workload("web", json!([{ "kind": "Deployment", "controller": true }])),
        );
        fixture.put("statefulsets", workload("db", json!([])));
        let plan = fixture.reconcile("b");
        assert_eq!(
            plan.operations[0].body["metadata"]["annotations"][DESIRED_REPLICAS],
            "3"
        );
    }

    #[test]
    fn a_workload_queues_the_budgets_of_its_old_and_new_template() {
        let mut fixture = ControllerFixture::new(BudgetScaleController::default());
        for app in ["a", "b", "c"] {
            let spec = json!({ "selector": { "matchLabels": { "app": app } } });
            let budget = json!({ "metadata": { "name": app }, "spec": spec });
            fixture.put("poddisruptionbudgets", budget);
        }
        for (app, expected) in [("a", "a"), ("a", ""), ("b", "ab")] {
            fixture.queued.clear();
            let template = json!({ "metadata": { "labels": { "app": app } } });
            let spec = json!({ "replicas": 3, "template": template });
            let deployment = json!({ "metadata": { "name": "d" }, "spec": spec });
            fixture.put("deployments", deployment);
            let queued: String = fixture.queued.iter().map(String::as_str).collect();
            assert_eq!(queued, expected);
        }
        assert!(fixture.reconcile("a").is_empty());
        assert!(!fixture.reconcile("b").is_empty());
        fixture.remove("deployments", "d");
        assert!(fixture.reconcile("b").is_empty());
    }
}
