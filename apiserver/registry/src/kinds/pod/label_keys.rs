//! Turns the label keys of a new Pod's placement rules into requirements.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

/// Validation rejects a longer label value, but only after each rule would have copied it.
const VALUE_BYTES_MAX: usize = 63;

/// Adds the Pod's own values of `matchLabelKeys` and `mismatchLabelKeys` to the selectors of its
/// spread constraints and affinity terms, as Kubernetes does in a new Pod.
pub(super) fn merge_label_keys(pod: &mut Pod) {
    let Some(labels) = &pod.metadata.labels else {
        return;
    };
    let Some(spec) = &mut pod.spec else {
        return;
    };
    let merge =
        |selector: &mut Option<LabelSelector>, keys: &Option<Vec<String>>, operator: &str| {
            let Some(selector) = selector else { return };
            let present = selector
                .match_expressions
                .iter()
                .flatten()
                .filter(|it| it.operator == operator);
            let mut known: BTreeSet<_> = present
                .map(|it| (it.key.clone(), it.values.clone()))
                .collect();
            for (key, value) in keys
                .iter()
                .flatten()
                .filter_map(|key| labels.get_key_value(key))
                .filter(|(_, value)| value.len() <= VALUE_BYTES_MAX)
            {
                let own = LabelSelectorRequirement {
                    key: key.clone(),
                    operator: operator.to_owned(),
                    values: Some(vec![value.clone()]),
                };
                let all = selector.match_expressions.get_or_insert_default();
                if known.insert((own.key.clone(), own.values.clone())) {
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
