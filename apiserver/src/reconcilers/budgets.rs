//! Records in each PodDisruptionBudget how many Pods their owners of custom kinds want. The workload
//! controllers do that for the built-in kinds, but cache no custom objects.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::selector::matches_labels;
use stoa_manifests::wire::DESIRED_CUSTOM_REPLICAS;
use stoa_objects::object::ObjectText;
use stoa_objects::registry::{ResourceOrigin, ResourceRegistry};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::scale;
use stoa_registry::write::WriteContext;
use stoa_store::{KvItem, StoreView};

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request, names_of};
use crate::leader_api::LeaderApi;

const BUDGETS: (&str, &str) = ("policy", "poddisruptionbudgets");

/// Delay between two rounds, each of which may read all Pods of a namespace.
const INTERVAL: Duration = Duration::from_millis(250);

/// Its keys are namespaces.
#[derive(Debug)]
pub(super) struct CustomScaleReconciler;

impl StoreReconciler for CustomScaleReconciler {
    fn name(&self) -> &'static str {
        "scales of budgets"
    }

    /// A change of a budget's Pods changes its status.
    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = change.parts;
        let may_be_custom =
            parts.group.contains('.') && parts.group != GROUP && parts.plural != "leases";
        let counts = may_be_custom || (parts.group, parts.plural) == BUDGETS;
        if !counts {
            return None;
        }
        parts.namespace.map(Cow::from)
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        names_of(view, "", "namespaces")
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a> {
        annotate(engine, item).boxed()
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }
}

async fn annotate(engine: &dyn LeaderApi, namespace: &str) -> Result<(), StatusError> {
    let changes = changes(&engine.local_view(), &engine.registry(), namespace);
    for (name, wanted) in changes {
        let key = keys::object(BUDGETS.0, BUDGETS.1, Some(namespace), &name);
        let patch = json!({"metadata": {"annotations": {DESIRED_CUSTOM_REPLICAS: wanted}}});
        let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
            if let Some(stored) = staged.read(&key) {
                let mut budget = Value::clone(&stored);
                json_patch::merge(&mut budget, &patch);
                staged.put(&key, budget);
            }
            Ok(Vec::new())
        };
        engine.write(&internal_request(engine), &plan).await?;
    }
    Ok(())
}

/// Returns the budgets whose annotation is out of date, each with the right one.
fn changes(
    view: &StoreView,
    registry: &ResourceRegistry,
    namespace: &str,
) -> Vec<(String, Option<String>)> {
    let prefix = keys::object(BUDGETS.0, BUDGETS.1, Some(namespace), "");
    if view.keys(&prefix).next().is_none() {
        return Vec::new();
    }
    let scales = scales(view, registry, namespace);
    // Most namespaces have no custom owners. Then only a budget that has the annotation can be out of
    // date, and a search of its text is much cheaper than decoding it.
    let is_annotated = |budget: &KvItem| {
        let text = std::str::from_utf8(object::stored_json(budget));
        text.is_ok_and(|text| text.contains(DESIRED_CUSTOM_REPLICAS))
    };
    let budgets: Vec<PodDisruptionBudget> = view
        .prefix(&prefix)
        .filter(|it| !scales.is_empty() || is_annotated(it))
        .filter_map(|it| object::decode_as(&it.value))
        .collect();
    let prefix = keys::object("", "pods", Some(namespace), "");
    let pods = view.prefix(&prefix).take_while(|_| !scales.is_empty());
    let pods: Vec<ObjectMeta> = pods
        .filter_map(|it| ObjectText::split(&it)?.metadata().ok())
        .collect();
    let changed = budgets.iter().filter_map(|budget| {
        let owners = selected_controllers(budget, &pods).into_iter();
        let sum = owners
            .filter_map(|uid| scales.get(uid).copied())
            .fold(0, i32::saturating_add);
        let wanted = (sum > 0).then(|| sum.to_string());
        (budget.annotations().get(DESIRED_CUSTOM_REPLICAS) != wanted.as_ref())
            .then(|| (budget.name_any(), wanted))
    });
    changed.collect()
}

/// Returns the uids of the controllers of the Pods that a budget selects.
fn selected_controllers<'a>(
    budget: &PodDisruptionBudget,
    pods: &'a [ObjectMeta],
) -> BTreeSet<&'a str> {
    let selector = budget.spec.as_ref().and_then(|it| it.selector.as_ref());
    let none = BTreeMap::new();
    let selected = pods.iter().filter(|pod| {
        selector.is_some_and(|it| matches_labels(it, pod.labels.as_ref().unwrap_or(&none)))
    });
    let owners = selected.flat_map(|pod| pod.owner_references.iter().flatten());
    owners
        .filter(|it| it.controller == Some(true))
        .map(|it| &*it.uid)
        .collect()
}

/// Returns the replicas of the namespace's custom objects, by uid. It calls no conversion webhook.
fn scales(view: &StoreView, registry: &ResourceRegistry, namespace: &str) -> BTreeMap<String, i32> {
    let mut found = BTreeMap::new();
    let custom = registry
        .iter()
        .filter(|it| it.origin == ResourceOrigin::Definition);
    for resource in custom.filter(|it| it.subresources.scale.is_some()) {
        for item in view.prefix(&keys::list_prefix(resource, Some(namespace))) {
            let owner = resource.decode_normalized(&item);
            if owner["apiVersion"] == *resource.api_version()
                && let Ok(scale) = scale::read(resource, &owner)
                && let Some(replicas) = scale["spec"]["replicas"].as_u64()
            {
                found.insert(
                    metadata::text(&owner, "uid").to_owned(),
                    replicas.try_into().unwrap_or(i32::MAX),
                );
            }
        }
    }
    found
}
