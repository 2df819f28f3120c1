//! What may change in a Pod after its creation, through the object and through each subresource.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{
    Affinity, NodeSelectorRequirement, Pod, PodSpec, PodStatus, ResourceRequirements, Toleration,
};
use stoa_manifests::names;
use stoa_manifests::validate::causes::{NameRule, indexed};

use super::task::PodAnnotations;
use super::{containers, containers_mut, default_tolerations, resources};
use crate::kinds::causes::FieldCauses;

const IMMUTABLE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to \
    existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was \
    previously negative)";

pub(super) fn prepare(pod: &mut Pod, old: &Pod, subresource: &str, causes: &mut FieldCauses) {
    let Some(spec) = &mut pod.spec else {
        return;
    };
    let Some(before) = &old.spec else {
        return;
    };
    match subresource {
        "status" => {
            let qos_class = old
                .status
                .as_ref()
                .and_then(|status| status.qos_class.clone());
            let status = pod.status.get_or_insert_default();
            let written = std::mem::replace(&mut status.qos_class, qos_class);
            if written.as_ref().is_some_and(|class| !class.is_empty())
                && written != status.qos_class
            {
                causes.invalid("status.qosClass", written, "field is immutable");
            }
            let known = old.status.as_ref().map(status_problems).unwrap_or_default();
            for (path, value, problem) in status_problems(status) {
                if !known.iter().any(|(_, kept, _)| *kept == value) {
                    causes.invalid(path, value, &problem);
                }
            }
        }
        "resize" => resize(spec, before, causes),
        "ephemeralcontainers" => add_ephemeral_containers(spec, before, causes),
        _ => {
            default_tolerations(spec);
            spec.priority = spec.priority.or(before.priority);
            if spec.preemption_policy.is_none() {
                spec.preemption_policy.clone_from(&before.preemption_policy);
            }
            check_deadline(spec, before, causes);
            check_spec(spec, before, causes);
        }
    }
    if subresource != "status" {
        pod.status.clone_from(&old.status);
    }
    let annotation = |pod: &Pod, key| pod.metadata.annotations.as_ref()?.get(key).cloned();
    for key in PodAnnotations::IMMUTABLE {
        if annotation(pod, key) != annotation(old, key) {
            causes.forbidden(
                PodAnnotations::path(key),
                "may not be changed; create another Pod",
            );
        }
    }
}

/// Returns the path, value and problem of each invalid address and name in a status.
fn status_problems(status: &PodStatus) -> Vec<(String, &str, String)> {
    let address: NameRule = |text| {
        let problem = text.parse::<IpAddr>().err();
        problem.map(|_| "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".to_owned())
    };
    let single = [
        ("podIP", &status.pod_ip, address),
        ("hostIP", &status.host_ip, address),
        (
            "nominatedNodeName",
            &status.nominated_node_name,
            names::dns_subdomain,
        ),
    ];
    let single = single.into_iter().filter_map(|(field, value, rule)| {
        Some((format!("status.{field}"), value.as_deref()?, rule))
    });
    let pod_ips = indexed("status.podIPs", status.pod_ips.as_ref())
        .map(|(path, one)| (path, &*one.ip, address));
    let host_ips = indexed("status.hostIPs", status.host_ips.as_ref())
        .map(|(path, one)| (path, &*one.ip, address));
    let types = indexed("status.conditions", status.conditions.as_ref());
    let types = types.map(|(path, one)| {
        (
            format!("{path}.type"),
            &*one.type_,
            names::label_key as NameRule,
        )
    });
    let all = single.chain(pod_ips).chain(host_ips).chain(types);
    all.filter_map(|(path, value, rule)| Some((path, value, rule(value)?)))
        .collect()
}

fn check_deadline(spec: &PodSpec, before: &PodSpec, causes: &mut FieldCauses) {
    let Some(earlier) = before.active_deadline_seconds else {
        return;
    };
    let deadline = spec.active_deadline_seconds;
    if deadline.is_none_or(|deadline| deadline > earlier) {
        causes.invalid(
            "spec.activeDeadlineSeconds",
            deadline,
            "must be less than or equal to previous value",
        );
    }
}

fn check_spec(spec: &PodSpec, before: &PodSpec, causes: &mut FieldCauses) {
    if spec.containers.len() != before.containers.len() {
        return causes.forbidden(
            "spec.containers",
            "pod updates may not add or remove containers",
        );
    }
    let tolerations: BTreeSet<_> = spec
        .tolerations
        .iter()
        .flatten()
        .map(without_time)
        .collect();
    if !before
        .tolerations
        .iter()
        .flatten()
        .all(|one| tolerations.contains(&without_time(one)))
    {
        causes.forbidden(
            "spec.tolerations",
            "existing toleration can not be modified except its tolerationSeconds",
        );
    }
    let gates: BTreeSet<_> = before
        .scheduling_gates
        .iter()
        .flatten()
        .map(|it| &it.name)
        .collect();
    if !spec
        .scheduling_gates
        .iter()
        .flatten()
        .all(|gate| gates.contains(&gate.name))
    {
        causes.forbidden("spec.schedulingGates", "only deletion is allowed");
    }
    let mut allowed = PodSpec {
        active_deadline_seconds: spec.active_deadline_seconds,
        tolerations: spec.tolerations.clone(),
        scheduling_gates: spec.scheduling_gates.clone(),
        ..before.clone()
    };
    for (container, new) in containers_mut(&mut allowed).zip(containers(spec)) {
        container.image.clone_from(&new.image);
    }
    // A controller that gates a Pod may narrow its choice of nodes before it removes the gate.
    let keeps =
        |(key, value)| spec.node_selector.as_ref().and_then(|all| all.get(key)) == Some(value);
    if !gates.is_empty() && before.node_selector.iter().flatten().all(keeps) {
        allowed.node_selector.clone_from(&spec.node_selector);
    }
    if !gates.is_empty() && narrows(spec.affinity.as_ref(), before.affinity.as_ref()) {
        allowed.affinity.clone_from(&spec.affinity);
    }
    if allowed != *spec {
        causes.forbidden("spec", IMMUTABLE);
    }
}

/// Whether only the node affinity differs, and it admits no node that `before` excluded.
fn narrows(affinity: Option<&Affinity>, before: Option<&Affinity>) -> bool {
    let [(terms, rest), (old_terms, old_rest)] = [affinity, before].map(|all| {
        let mut rest = all.cloned().unwrap_or_default();
        let nodes = rest.node_affinity.take().unwrap_or_default();
        let required = nodes.required_during_scheduling_ignored_during_execution;
        (required.unwrap_or_default().node_selector_terms, rest)
    });
    let extends = |new: &Option<Vec<NodeSelectorRequirement>>, old: &Option<Vec<_>>| {
        let new = new.as_deref().unwrap_or_default();
        new.starts_with(old.as_deref().unwrap_or_default())
    };
    let keeps_terms = terms.len() == old_terms.len()
        && terms.iter().zip(&old_terms).all(|(new, old)| {
            extends(&new.match_expressions, &old.match_expressions)
                && extends(&new.match_fields, &old.match_fields)
        });
    rest == old_rest && (old_terms.is_empty() || keeps_terms)
}

/// Takes only the resources and resize policies from the request.
fn resize(spec: &mut PodSpec, before: &PodSpec, causes: &mut FieldCauses) {
    let wanted = std::mem::replace(spec, before.clone());
    if !containers(&wanted)
        .map(|one| &one.name)
        .eq(containers(before).map(|one| &one.name))
    {
        return causes.forbidden(
            "spec.containers",
            "containers may not be added, removed, renamed or reordered on resize",
        );
    }
    if let Some(problem) = resize_problem([&before.resources, &wanted.resources]) {
        causes.forbidden("spec.resources", problem);
    }
    spec.resources.clone_from(&wanted.resources);
    for (container, new) in containers_mut(spec).zip(containers(&wanted)) {
        if let Some(problem) = resize_problem([&container.resources, &new.resources]) {
            causes.forbidden("spec", &format!("container {}: {problem}", container.name));
        }
        container.resources.clone_from(&new.resources);
        container.resize_policy.clone_from(&new.resize_policy);
    }
    let class = resources::qos_class(spec);
    if class != resources::qos_class(before) {
        causes.invalid(
            "spec",
            class,
            "Pod QOS Class may not change as a result of resizing",
        );
    }
}

fn resize_problem([old, new]: [&Option<ResourceRequirements>; 2]) -> Option<&'static str> {
    let lists = |resources: &Option<ResourceRequirements>| {
        let ResourceRequirements {
            requests, limits, ..
        } = resources.clone().unwrap_or_default();
        [requests.unwrap_or_default(), limits.unwrap_or_default()]
    };
    lists(old)
        .into_iter()
        .zip(lists(new))
        .find_map(|(old, new)| {
            let mut changed = new
                .iter()
                .filter(|(name, amount)| old.get(*name) != Some(amount));
            if !old.keys().all(|name| new.contains_key(name)) {
                Some("resource requests and limits cannot be removed")
            } else {
                changed
                    .any(|(name, _)| name != "cpu" && name != "memory")
                    .then_some("only cpu and memory resources are mutable")
            }
        })
}

/// Takes only the ephemeral containers from the request.
fn add_ephemeral_containers(spec: &mut PodSpec, before: &PodSpec, causes: &mut FieldCauses) {
    let wanted = std::mem::replace(spec, before.clone()).ephemeral_containers;
    for existing in before.ephemeral_containers.iter().flatten() {
        if !wanted.iter().flatten().any(|one| one == existing) {
            let text = format!(
                "existing ephemeral containers {:?} may not be changed or removed",
                existing.name
            );
            causes.forbidden("spec.ephemeralContainers", &text);
        }
    }
    spec.ephemeral_containers = wanted;
}

/// Returns the fields of a toleration other than `tolerationSeconds`.
pub(super) fn without_time(one: &Toleration) -> [Option<&str>; 4] {
    [&one.key, &one.operator, &one.value, &one.effect].map(Option::as_deref)
}
