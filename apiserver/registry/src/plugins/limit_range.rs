//! Applies LimitRanges to Tasks and containers. `pod.rs` and `storage.rs` apply them to Pods, claims
//! and Volumes.
//!
//! In a namespace without an item of the type `Task`, the items for Pods apply to Tasks. A task's
//! command then counts as a container.

use std::collections::BTreeMap;

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{Task, TaskSpec};
use stoa_manifests::resources::{Milli, canonical, kubernetes_name};
use stoa_objects::status::StatusError;

use crate::admission::limits::{self, Amounts, LimitItem};
use crate::field::field;
use crate::kinds::pod::resources;
use crate::kinds::task::{process, size};
use crate::plugins::AdmissionAttributes;
use crate::task_fields::decode_spec;
use crate::write::WriteAction;

const CONTAINER_LISTS: [&str; 2] = [
    field!(TaskSpec, init_containers).path(),
    field!(TaskSpec, containers).path(),
];

/// Fills in the resources that a new or rewritten task leaves out.
pub(crate) fn set_defaults(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if request.old.is_some() && request.write.action != WriteAction::RewriteMember {
        return Ok(());
    }
    let [own, inherited] = [limits::TASK, limits::CONTAINER].map(|type_| items(request, type_));
    if !own.is_empty() {
        limits::apply_defaults(&own, request.object.json_mut());
    } else if !inherited.is_empty() {
        default_like_pod(&inherited, request.object.json_mut());
    }
    Ok(())
}

/// Rejects new or changed resources that are outside a range.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let task = &*request.object;
    let is_kept = |old| resource_fields(old).eq(resource_fields(task));
    if !request.is_enforced() || request.old.is_some_and(is_kept) {
        return Ok(());
    }
    let problems = match &*items(request, limits::TASK) {
        [] => violations_like_pod(request),
        own => limits::violations(own, task),
    };
    match &*problems {
        [] => Ok(()),
        problems => Err(request.forbidden(&limits::aggregate(problems))),
    }
}

/// Fills in the requests and limits that a container leaves out.
pub(super) fn default_container(items: &[LimitItem], own: &mut ResourceRequirements) {
    for item in items {
        if item.raises_default {
            let raised = requests_above(own, &item.default);
            add_defaults(&mut own.limits, &raised);
        }
        add_defaults(&mut own.limits, &item.default);
        add_defaults(&mut own.requests, &item.default_request);
    }
}

/// Returns the requests of a container that exceed these limits.
fn requests_above(own: &ResourceRequirements, defaults: &Amounts) -> Amounts {
    let defaults = limits::amounts(defaults);
    let above = own.requests.iter().flatten().filter_map(|(name, request)| {
        let amount: Milli = request.0.parse().ok()?;
        (amount > *defaults.get(canonical(name))?).then(|| (name.clone(), json!(request)))
    });
    above.collect()
}

/// Returns one message for each limit that a container of this spec violates.
pub(super) fn container_violations(items: &[LimitItem], spec: &TaskSpec) -> Vec<String> {
    if items.is_empty() {
        return Vec::new();
    }

    let amounts = |list: Value| list.as_object().map(limits::amounts).unwrap_or_default();
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let problems = containers.flat_map(|container| {
        let own = container.resources.clone().unwrap_or_default();
        let requests = amounts(json!(own.requests));
        let limits = amounts(json!(own.limits));
        limits::violations_of(items, &requests, &limits)
    });
    problems.collect()
}

fn items(request: &AdmissionAttributes<'_>, type_: &str) -> Vec<LimitItem> {
    limits::items_of(request.staged, request.namespace(), type_)
}

/// Returns the requests and limits of a task and of its containers.
fn resource_fields(task: &Value) -> impl Iterator<Item = &Value> {
    let spec = field!(Task, spec).json(task);
    let lists = CONTAINER_LISTS.into_iter();
    let containers = lists.filter_map(|list| spec[list].as_array()).flatten();
    let own =
        [field!(TaskSpec, resources), field!(TaskSpec, limits)].map(|amounts| amounts.json(spec));
    own.into_iter()
        .chain(containers.map(|container| &container["resources"]))
}

fn default_like_pod(items: &[LimitItem], task: &mut Value) {
    // Later validation rejects a spec that cannot be decoded.
    let Some(spec) = decode_spec(task) else {
        return;
    };
    let before = task.clone();
    let containers = [&spec.init_containers, &spec.containers];
    for (list, containers) in CONTAINER_LISTS.into_iter().zip(containers) {
        for (n, container) in containers.iter().enumerate() {
            let mut own = container.resources.clone().unwrap_or_default();
            // As in a Pod, the container's own limit is the first default of its request.
            if let Value::Object(limits) = json!(own.limits) {
                add_defaults(&mut own.requests, &limits);
            }
            default_container(items, &mut own);
            if let Some(Value::Object(fields)) = task.pointer_mut(&format!("/spec/{list}/{n}")) {
                fields.insert("resources".to_owned(), json!(own));
            }
        }
    }
    size::complete(task, &before);
    if process::has_command(&spec) {
        limits::apply_command_defaults(items, &spec, task);
    }
}

fn violations_like_pod(request: &AdmissionAttributes<'_>) -> Vec<String> {
    let task = &*request.object;
    let mut problems = limits::violations(&items(request, Pod::KIND), task);
    let items = items(request, limits::CONTAINER);
    if !items.is_empty()
        && let Ok(spec) = request.object.spec::<TaskSpec>()
    {
        problems.extend(container_violations(&items, spec));
        if process::has_command(spec) {
            problems.extend(limits::violations(&items, task));
        }
    }
    problems
}

/// Adds the defaults for the resources that a list has under none of their names.
fn add_defaults(own: &mut Option<BTreeMap<String, Quantity>>, defaults: &Amounts) {
    let is_set = |name: &str| {
        let mut keys = own.iter().flat_map(BTreeMap::keys);
        keys.any(|key| canonical(key) == canonical(name))
    };
    let missing = defaults.iter().filter(|(name, _)| !is_set(name));
    let missing = missing.filter_map(|(name, amount)| {
        let amount = codec::from_value(amount).ok()?;
        Some((kubernetes_name(name).to_owned(), amount))
    });
    let missing = missing.collect();
    resources::add_missing(own, Some(&missing));
}
