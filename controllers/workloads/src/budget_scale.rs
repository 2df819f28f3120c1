//! `BudgetScaleController`: records in each PodDisruptionBudget how many Pods their owners want.
//!
//! The allocator counts a budget's tasks. A Pod that was just evicted is missing from that count
//! until its owner has replaced it, and `maxUnavailable` would allow one eviction too many.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use manifests::selector::matches_labels;
use manifests::wire::DESIRED_REPLICAS;
use serde_json::json;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::kind_store::ObjectVersions;
use crate::object::{ApiObject, NamespacedName};
use crate::plan::WritePlan;

/// Reconciles the annotation of the budget with the key's name.
#[derive(Debug, Default)]
pub(crate) struct BudgetScaleController;

impl WorkloadController for BudgetScaleController {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<NamespacedName>,
    ) {
        fn rescaled<K: ApiObject>(owner: &ObjectVersions<K>) -> Option<&str> {
            let is_changed = owner.differs(|it| (it.meta().generation, it.controller()));
            is_changed.then(|| owner.latest().namespace())
        }
        let namespace = if let ObjectChange::Deployment(owner) = change {
            rescaled(owner)
        } else if let ObjectChange::ReplicaSet(owner) = change {
            rescaled(owner)
        } else if let ObjectChange::StatefulSet(owner) = change {
            rescaled(owner)
        } else if let ObjectChange::ReplicationController(owner) = change {
            rescaled(owner)
        } else if let ObjectChange::PodDisruptionBudget(budget) = change {
            return queue.push(budget.latest().key());
        } else {
            None
        };
        let budgets = namespace
            .into_iter()
            .flat_map(|it| cache.budgets.in_namespace(it));
        queue.extend(budgets.map(ApiObject::key));
    }

    fn reconcile(&mut self, key: &NamespacedName, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        if let Some(budget) = context.cache.budgets.get(key) {
            let wanted = desired_replicas(budget, context.cache);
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

/// Sums the replicas of the workloads whose template the budget selects.
fn desired_replicas(budget: &PodDisruptionBudget, cache: &WorkloadCache) -> i32 {
    let Some(selector) = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()) else {
        return 0;
    };
    let namespace = budget.namespace();
    let count = |replicas: Option<i32>, template: &PodTemplateSpec| {
        replicas.filter(|_| {
            let labels = template.metadata.as_ref().and_then(|it| it.labels.as_ref());
            labels.is_some_and(|labels| matches_labels(selector, labels))
        })
    };
    let deployments = cache.deployments.in_namespace(namespace);
    let deployments = deployments
        .flat_map(|it| &it.spec)
        .map(|it| count(it.replicas, &it.template));
    let stateful = cache.stateful_sets.in_namespace(namespace);
    let stateful = stateful
        .flat_map(|it| &it.spec)
        .map(|it| count(it.replicas, &it.template));
    let sets = cache.replica_sets.in_namespace(namespace);
    let sets = sets.filter(|set| {
        set.controller()
            .is_none_or(|owner| owner.kind != "Deployment")
    });
    let sets = sets
        .flat_map(|it| &it.spec)
        .map(|it| count(it.replicas, it.template.as_ref()?));
    let legacy = cache.replication_controllers.in_namespace(namespace);
    let legacy = legacy
        .flat_map(|it| &it.spec)
        .map(|it| count(it.replicas, it.template.as_ref()?));
    let all = deployments.chain(stateful).chain(sets).chain(legacy);
    all.flatten().fold(0, i32::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::ControllerFixture;

    #[test]
    fn a_deployment_counts_once_and_other_templates_do_not() {
        let mut fixture = ControllerFixture::new(BudgetScaleController);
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
}
