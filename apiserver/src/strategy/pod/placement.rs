//! Validates the fields of a Pod spec that choose its node.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    NodeAffinity, NodeSelector, NodeSelectorTerm, Pod, PodAffinityTerm, PodSpec, Toleration,
    WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use manifests::names;

use crate::strategy::causes::{FieldCauses, indexed};

/// The effects of a taint.
pub(crate) const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn validate(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    causes.labels(&format!("{path}.nodeSelector"), spec.node_selector.as_ref());
    tolerations(causes, path, spec.tolerations.as_ref());
    spread(causes, path, spec);
    let Some(affinity) = &spec.affinity else {
        return;
    };
    if let Some(nodes) = &affinity.node_affinity {
        node_affinity(causes, &format!("{path}.affinity.nodeAffinity"), nodes);
    }
    if let Some(pods) = &affinity.pod_affinity {
        let required = pods
            .required_during_scheduling_ignored_during_execution
            .as_ref();
        let preferred = pods
            .preferred_during_scheduling_ignored_during_execution
            .as_ref();
        pod_affinity(
            causes,
            &format!("{path}.affinity.podAffinity"),
            required,
            preferred,
        );
    }
    if let Some(pods) = &affinity.pod_anti_affinity {
        let required = pods
            .required_during_scheduling_ignored_during_execution
            .as_ref();
        let preferred = pods
            .preferred_during_scheduling_ignored_during_execution
            .as_ref();
        pod_affinity(
            causes,
            &format!("{path}.affinity.podAntiAffinity"),
            required,
            preferred,
        );
    }
}

/// Validates the field `tolerations` of the object at `path`.
pub(in crate::strategy) fn tolerations(
    causes: &mut FieldCauses,
    path: &str,
    all: Option<&Vec<Toleration>>,
) {
    for (path, toleration) in indexed(&format!("{path}.tolerations"), all) {
        let (operator, effect) = (format!("{path}.operator"), format!("{path}.effect"));
        let exists = toleration.operator.as_deref() == Some("Exists");
        causes.name(
            format!("{path}.key"),
            toleration.key.as_deref(),
            names::label_key,
        );
        causes.one_of(
            &operator,
            toleration.operator.as_deref(),
            &["Equal", "Exists"],
        );
        causes.one_of(&effect, toleration.effect.as_deref(), &EFFECTS);
        if toleration.key.is_none() && !exists {
            causes.invalid(
                &operator,
                &toleration.operator,
                "operator must be Exists when `key` is empty",
            );
        }
        if toleration.toleration_seconds.is_some()
            && toleration.effect.as_deref() != Some("NoExecute")
        {
            causes.invalid(
                effect,
                &toleration.effect,
                "effect must be 'NoExecute' when `tolerationSeconds` is set",
            );
        }
        match &toleration.value {
            Some(value) if exists => causes.invalid(
                operator,
                value,
                "value must be empty when `operator` is 'Exists'",
            ),
            value => causes.name(operator, value.as_deref(), names::label_value),
        }
    }
}

fn spread(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    let mut seen = BTreeSet::new();
    for (path, rule) in indexed(
        &format!("{path}.topologySpreadConstraints"),
        spec.topology_spread_constraints.as_ref(),
    ) {
        let at = |field: &str| format!("{path}.{field}");
        causes.within(at("maxSkew"), Some(rule.max_skew), 1..=i64::MAX);
        causes.required_name(at("topologyKey"), &rule.topology_key, |_| None);
        causes.one_of(
            at("whenUnsatisfiable"),
            Some(&rule.when_unsatisfiable),
            &["DoNotSchedule", "ScheduleAnyway"],
        );
        if !seen.insert((&rule.topology_key, &rule.when_unsatisfiable)) {
            causes.duplicate(at("{topologyKey, whenUnsatisfiable}"), &rule.topology_key);
        }
        causes.within(at("minDomains"), rule.min_domains, 1..=i64::MAX);
        if rule.min_domains.is_some() && rule.when_unsatisfiable != "DoNotSchedule" {
            causes.invalid(
                at("minDomains"),
                rule.min_domains,
                "can only use minDomains if whenUnsatisfiable=DoNotSchedule",
            );
        }
        causes.one_of(
            at("nodeAffinityPolicy"),
            rule.node_affinity_policy.as_deref(),
            &["Honor", "Ignore"],
        );
        causes.one_of(
            at("nodeTaintsPolicy"),
            rule.node_taints_policy.as_deref(),
            &["Honor", "Ignore"],
        );
        selector(causes, &at("labelSelector"), rule.label_selector.as_ref());
    }
}

fn node_affinity(causes: &mut FieldCauses, path: &str, affinity: &NodeAffinity) {
    if let Some(required) = &affinity.required_during_scheduling_ignored_during_execution {
        node_selector(causes, &format!("{path}.{REQUIRED}"), required);
    }
    for (path, term) in indexed(
        &format!("{path}.{PREFERRED}"),
        affinity
            .preferred_during_scheduling_ignored_during_execution
            .as_ref(),
    ) {
        causes.within(format!("{path}.weight"), Some(term.weight), 1..=100);
        node_term(causes, &format!("{path}.preference"), &term.preference);
    }
}

pub(in crate::strategy) fn node_selector(
    causes: &mut FieldCauses,
    path: &str,
    selector: &NodeSelector,
) {
    let list = format!("{path}.nodeSelectorTerms");
    if selector.node_selector_terms.is_empty() {
        causes.required(&list, "must have at least one node selector term");
    }
    for (path, term) in indexed(&list, Some(&selector.node_selector_terms)) {
        node_term(causes, &path, term);
    }
}

fn node_term(causes: &mut FieldCauses, path: &str, term: &NodeSelectorTerm) {
    for (path, one) in indexed(
        &format!("{path}.matchExpressions"),
        term.match_expressions.as_ref(),
    ) {
        let count = one.values.as_ref().map_or(0, Vec::len);
        match &*one.operator {
            "Gt" | "Lt" if count != 1 => causes.required(
                format!("{path}.values"),
                "must be specified single value when `operator` is 'Lt' or 'Gt'",
            ),
            "Gt" | "Lt" => causes.name(format!("{path}.key"), Some(&one.key), names::label_key),
            operator => requirement(causes, &path, &one.key, operator, count),
        }
    }
    for (path, one) in indexed(&format!("{path}.matchFields"), term.match_fields.as_ref()) {
        causes.one_of(format!("{path}.key"), Some(&one.key), &["metadata.name"]);
        causes.one_of(
            format!("{path}.operator"),
            Some(&one.operator),
            &["In", "NotIn"],
        );
        if one.values.as_ref().map_or(0, Vec::len) != 1 {
            causes.required(
                format!("{path}.values"),
                "must be only one value for a node field selector",
            );
        }
    }
}

fn pod_affinity(
    causes: &mut FieldCauses,
    path: &str,
    required: Option<&Vec<PodAffinityTerm>>,
    preferred: Option<&Vec<WeightedPodAffinityTerm>>,
) {
    let mut terms: Vec<_> = indexed(&format!("{path}.{REQUIRED}"), required).collect();
    for (path, term) in indexed(&format!("{path}.{PREFERRED}"), preferred) {
        causes.within(format!("{path}.weight"), Some(term.weight), 1..=100);
        terms.push((format!("{path}.podAffinityTerm"), &term.pod_affinity_term));
    }
    for (path, term) in terms {
        causes.required_name(
            format!("{path}.topologyKey"),
            &term.topology_key,
            names::label_key,
        );
        selector(
            causes,
            &format!("{path}.labelSelector"),
            term.label_selector.as_ref(),
        );
        let selects_some = term
            .namespace_selector
            .as_ref()
            .is_some_and(|all| *all != LabelSelector::default());
        causes.unsupported(
            format!("{path}.namespaceSelector"),
            selects_some,
            "list the namespaces, or write {} for all",
        );
        for name in term.namespaces.iter().flatten() {
            causes.name(format!("{path}.namespace"), Some(name), names::dns_label);
        }
    }
}

pub(in crate::strategy) fn selector(
    causes: &mut FieldCauses,
    path: &str,
    selector: Option<&LabelSelector>,
) {
    let Some(selector) = selector else { return };
    causes.labels(
        &format!("{path}.matchLabels"),
        selector.match_labels.as_ref(),
    );
    for (path, one) in indexed(
        &format!("{path}.matchExpressions"),
        selector.match_expressions.as_ref(),
    ) {
        requirement(
            causes,
            &path,
            &one.key,
            &one.operator,
            one.values.as_ref().map_or(0, Vec::len),
        );
    }
}

fn requirement(
    causes: &mut FieldCauses,
    path: &str,
    key: &str,
    operator: &str,
    value_count: usize,
) {
    causes.name(format!("{path}.key"), Some(key), names::label_key);
    match (operator, value_count) {
        ("In" | "NotIn", 0) => causes.required(
            format!("{path}.values"),
            "must be specified when `operator` is 'In' or 'NotIn'",
        ),
        ("Exists" | "DoesNotExist", 1..) => causes.forbidden(
            format!("{path}.values"),
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        ),
        ("In" | "NotIn" | "Exists" | "DoesNotExist", _) => {}
        _ => causes.invalid(
            format!("{path}.operator"),
            operator,
            "not a valid selector operator",
        ),
    }
}

/// Adds the Pod's own values of `matchLabelKeys` and `mismatchLabelKeys` to the selectors of its
/// spread constraints and affinity terms, as Kubernetes does in a new Pod.
pub(super) fn merge_label_keys(pod: &mut Pod) {
    let (Some(labels), Some(spec)) = (&pod.metadata.labels, &mut pod.spec) else {
        return;
    };
    let merge =
        |selector: &mut Option<LabelSelector>, keys: &Option<Vec<String>>, operator: &str| {
            let Some(selector) = selector else { return };
            for (key, value) in keys
                .iter()
                .flatten()
                .filter_map(|key| labels.get_key_value(key))
            {
                let own = LabelSelectorRequirement {
                    key: key.clone(),
                    operator: operator.to_owned(),
                    values: Some(vec![value.clone()]),
                };
                let all = selector.match_expressions.get_or_insert_default();
                if !all.contains(&own) {
                    all.push(own);
                }
            }
        };
    for rule in spec.topology_spread_constraints.iter_mut().flatten() {
        merge(&mut rule.label_selector, &rule.match_label_keys, "In");
    }
    let Some(affinity) = &mut spec.affinity else {
        return;
    };
    let near = affinity.pod_affinity.iter_mut().map(|own| {
        (
            &mut own.required_during_scheduling_ignored_during_execution,
            &mut own.preferred_during_scheduling_ignored_during_execution,
        )
    });
    let apart = affinity.pod_anti_affinity.iter_mut().map(|own| {
        (
            &mut own.required_during_scheduling_ignored_during_execution,
            &mut own.preferred_during_scheduling_ignored_during_execution,
        )
    });
    for (required, preferred) in near.chain(apart) {
        let preferred = preferred
            .iter_mut()
            .flatten()
            .map(|one| &mut one.pod_affinity_term);
        for term in required.iter_mut().flatten().chain(preferred) {
            merge(&mut term.label_selector, &term.match_label_keys, "In");
            merge(&mut term.label_selector, &term.mismatch_label_keys, "NotIn");
        }
    }
}
