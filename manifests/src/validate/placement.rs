//! Validates the fields of a Pod or a Task that choose its node, and label selectors.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Affinity, NodeAffinity, NodeSelector, NodeSelectorTerm, PodAffinityTerm, Toleration,
    TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::SpecKind;
use crate::names;
use crate::selector::LabelOperator;
use crate::validate::causes::{FieldCauses, indexed};

/// The effects of a taint.
pub const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
pub(super) const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Validates the field `affinity` of the spec at `path`.
pub fn affinity(causes: &mut FieldCauses, path: &str, affinity: Option<&Affinity>, kind: SpecKind) {
    let Some(affinity) = affinity else { return };
    if let Some(nodes) = &affinity.node_affinity {
        node_affinity(
            causes,
            &format!("{path}.affinity.nodeAffinity"),
            nodes,
            kind,
        );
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
            kind,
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
            kind,
        );
    }
}

/// Validates the field `tolerations` of the object at `path`.
pub fn tolerations(
    causes: &mut FieldCauses,
    path: &str,
    all: Option<&Vec<Toleration>>,
    kind: SpecKind,
) {
    for (path, toleration) in indexed(&format!("{path}.tolerations"), all) {
        causes.name(
            format!("{path}.key"),
            toleration.key.as_deref(),
            kind.node_rule(names::label_key),
        );
        causes.one_of(
            format!("{path}.operator"),
            toleration.operator.as_deref(),
            &["Equal", "Exists"],
        );
        causes.one_of(
            format!("{path}.effect"),
            toleration.effect.as_deref(),
            &EFFECTS,
        );
        toleration_consistency(causes, &path, toleration, kind);
    }
}

/// Checks that every field of a toleration has an effect, given the others.
fn toleration_consistency(
    causes: &mut FieldCauses,
    path: &str,
    toleration: &Toleration,
    kind: SpecKind,
) {
    let operator = format!("{path}.operator");
    let exists = toleration.operator.as_deref() == Some("Exists");
    if toleration.key.is_none() && !exists {
        causes.invalid(
            &operator,
            &toleration.operator,
            "operator must be Exists when `key` is empty",
        );
    }
    let has_every_effect = kind == SpecKind::Task && toleration.effect.is_none();
    if toleration.toleration_seconds.is_some()
        && !has_every_effect
        && toleration.effect.as_deref() != Some("NoExecute")
    {
        causes.invalid(
            format!("{path}.effect"),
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
        value => causes.name(
            operator,
            value.as_deref(),
            kind.node_rule(names::label_value),
        ),
    }
}

/// Validates the field `topologySpreadConstraints` of the spec at `path`.
pub fn spread(
    causes: &mut FieldCauses,
    path: &str,
    all: Option<&Vec<TopologySpreadConstraint>>,
    kind: SpecKind,
) {
    let mut seen = BTreeSet::new();
    for (path, rule) in indexed(&format!("{path}.topologySpreadConstraints"), all) {
        let at = |field: &str| format!("{path}.{field}");
        causes.within(at("maxSkew"), Some(rule.max_skew), 1..=i64::MAX);
        causes.required_name(at("topologyKey"), &rule.topology_key, |_| None);
        causes.one_of(
            at("whenUnsatisfiable"),
            Some(&rule.when_unsatisfiable),
            &["DoNotSchedule", "ScheduleAnyway"],
        );
        if kind == SpecKind::Pod && !seen.insert((&rule.topology_key, &rule.when_unsatisfiable)) {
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
        let keys = rule.match_label_keys.as_ref();
        let selector = rule.label_selector.as_ref();
        label_keys(causes, &at("matchLabelKeys"), keys, selector);
    }
}

fn node_affinity(causes: &mut FieldCauses, path: &str, affinity: &NodeAffinity, kind: SpecKind) {
    if let Some(required) = &affinity.required_during_scheduling_ignored_during_execution {
        node_selector(causes, &format!("{path}.{REQUIRED}"), required, kind);
    }
    for (path, term) in indexed(
        &format!("{path}.{PREFERRED}"),
        affinity
            .preferred_during_scheduling_ignored_during_execution
            .as_ref(),
    ) {
        weight(causes, &path, term.weight);
        node_term(
            causes,
            &format!("{path}.preference"),
            &term.preference,
            kind,
        );
    }
}

fn weight(causes: &mut FieldCauses, path: &str, weight: i32) {
    causes.within(format!("{path}.weight"), Some(weight), 1..=100);
}

/// Validates a node selector.
pub fn node_selector(
    causes: &mut FieldCauses,
    path: &str,
    selector: &NodeSelector,
    kind: SpecKind,
) {
    let list = format!("{path}.nodeSelectorTerms");
    if selector.node_selector_terms.is_empty() {
        causes.required(&list, "must have at least one node selector term");
    }
    for (path, term) in indexed(&list, Some(&selector.node_selector_terms)) {
        node_term(causes, &path, term, kind);
    }
}

fn node_term(causes: &mut FieldCauses, path: &str, term: &NodeSelectorTerm, kind: SpecKind) {
    for (path, one) in indexed(
        &format!("{path}.matchExpressions"),
        term.match_expressions.as_ref(),
    ) {
        causes.name(
            format!("{path}.key"),
            Some(&one.key),
            kind.node_rule(names::label_key),
        );
        let operator = LabelOperator::parse_for_nodes(&one.operator);
        if matches!(operator, Some(LabelOperator::In | LabelOperator::NotIn)) {
            for (path, value) in indexed(&format!("{path}.values"), one.values.as_ref()) {
                causes.name(path, Some(value), kind.node_rule(names::label_value));
            }
        }
        requirement(
            causes,
            &path,
            operator.ok_or(one.operator.as_str()),
            one.values.as_ref(),
        );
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
    kind: SpecKind,
) {
    let mut terms: Vec<_> = indexed(&format!("{path}.{REQUIRED}"), required).collect();
    for (path, term) in indexed(&format!("{path}.{PREFERRED}"), preferred) {
        weight(causes, &path, term.weight);
        terms.push((format!("{path}.podAffinityTerm"), &term.pod_affinity_term));
    }
    for (path, term) in terms {
        causes.required_name(
            format!("{path}.topologyKey"),
            &term.topology_key,
            kind.node_rule(names::label_key),
        );
        selector(
            causes,
            &format!("{path}.labelSelector"),
            term.label_selector.as_ref(),
        );
        selector(
            causes,
            &format!("{path}.namespaceSelector"),
            term.namespace_selector.as_ref(),
        );
        for (field, keys) in [
            ("matchLabelKeys", &term.match_label_keys),
            ("mismatchLabelKeys", &term.mismatch_label_keys),
        ] {
            let selector = term.label_selector.as_ref();
            label_keys(causes, &format!("{path}.{field}"), keys.as_ref(), selector);
        }
        for name in term.namespaces.iter().flatten() {
            causes.name(format!("{path}.namespace"), Some(name), names::dns_label);
        }
    }
}

/// Validates the keys of labels whose values are added to a selector.
fn label_keys(
    causes: &mut FieldCauses,
    path: &str,
    keys: Option<&Vec<String>>,
    selector: Option<&LabelSelector>,
) {
    if keys.is_some() && selector.is_none() {
        causes.forbidden(path, "requires a labelSelector, which may be empty: {}");
    }
    for (path, key) in indexed(path, keys) {
        causes.name(path, Some(key), names::label_key);
    }
}

/// Validates a label selector.
pub fn selector(causes: &mut FieldCauses, path: &str, selector: Option<&LabelSelector>) {
    let Some(selector) = selector else { return };
    causes.labels(
        &format!("{path}.matchLabels"),
        selector.match_labels.as_ref(),
    );
    for (path, one) in indexed(
        &format!("{path}.matchExpressions"),
        selector.match_expressions.as_ref(),
    ) {
        causes.name(format!("{path}.key"), Some(&one.key), names::label_key);
        for (path, value) in indexed(&format!("{path}.values"), one.values.as_ref()) {
            causes.name(path, Some(value), names::label_value);
        }
        let operator = LabelOperator::parse(&one.operator);
        requirement(
            causes,
            &path,
            operator.ok_or(one.operator.as_str()),
            one.values.as_ref(),
        );
    }
}

/// Checks the number of values. `operator` is the name that was written if it is not known.
fn requirement(
    causes: &mut FieldCauses,
    path: &str,
    operator: Result<LabelOperator, &str>,
    values: Option<&Vec<String>>,
) {
    use LabelOperator::{DoesNotExist, Exists, Greater, In, Less, NotIn};
    let field = format!("{path}.values");
    let count = values.map_or(0, Vec::len);
    match (operator, count) {
        (Ok(In | NotIn), 1..) | (Ok(Exists | DoesNotExist), 0) | (Ok(Greater | Less), 1) => {}
        (Ok(In | NotIn), _) => causes.required(
            field,
            "must be specified when `operator` is 'In' or 'NotIn'",
        ),
        (Ok(Exists | DoesNotExist), _) => causes.forbidden(
            field,
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        ),
        (Ok(Greater | Less), _) => causes.required(
            field,
            "must be specified single value when `operator` is 'Lt' or 'Gt'",
        ),
        (Err(name), _) => causes.invalid(
            format!("{path}.operator"),
            name,
            "not a valid selector operator",
        ),
    }
}
