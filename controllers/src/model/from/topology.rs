//! Expresses a gang's topology annotations as an affinity to itself, so that placement has one rule.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodAffinityTerm, WeightedPodAffinityTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::kinds::{PodGang, TaskSpec};
use stoa_manifests::selector::selector_of;

use crate::model::task::JOB_UID_LABEL;

/// No stored object can have a label with this key.
const GANG_LABEL: &str = "gang name";

/// The highest weight of a preference.
const WEIGHT: i32 = 100;

/// Whether the task has a topology annotation.
pub(super) fn has_topology(metadata: &ObjectMeta) -> bool {
    metadata.annotations.as_ref().is_some_and(|all| {
        all.contains_key(PodGang::REQUIRED_TOPOLOGY_ANNOTATION)
            || all.contains_key(PodGang::PREFERRED_TOPOLOGY_ANNOTATION)
    })
}

/// Adds the affinity to the spec, and the label that it selects to the metadata. A deleted Pod gets no
/// label, or one on a lost host would keep the next gang in its domain.
pub(super) fn add_affinity(metadata: &mut ObjectMeta, spec: &mut TaskSpec, gang: Option<&str>) {
    let label = || {
        // Pods that are no gang join the first Pod of their workload.
        let name = gang.or_else(|| spec.pod.as_ref()?.replaced_by.as_deref());
        let name = name.or_else(|| Some(metadata.labels.as_ref()?.get(JOB_UID_LABEL)?));
        let name = name.or(metadata.uid.as_deref()).unwrap_or_default();
        BTreeMap::from([(GANG_LABEL.to_owned(), name.to_owned())])
    };
    let term = |annotation: &str| {
        Some(PodAffinityTerm {
            topology_key: metadata.annotations.as_ref()?.get(annotation)?.clone(),
            label_selector: Some(selector_of(Some(&label()))),
            ..PodAffinityTerm::default()
        })
    };
    let required = term(PodGang::REQUIRED_TOPOLOGY_ANNOTATION);
    let preferred = term(PodGang::PREFERRED_TOPOLOGY_ANNOTATION);
    if spec.killed || required.is_none() && preferred.is_none() {
        return;
    }
    let label = label();
    metadata.labels.get_or_insert_default().extend(label);
    let affinity = spec.affinity.get_or_insert_default();
    let affinity = affinity.pod_affinity.get_or_insert_default();
    let terms = &mut affinity.required_during_scheduling_ignored_during_execution;
    terms.get_or_insert_default().extend(required);
    let terms = &mut affinity.preferred_during_scheduling_ignored_during_execution;
    terms
        .get_or_insert_default()
        .extend(preferred.map(|pod_affinity_term| WeightedPodAffinityTerm {
            pod_affinity_term,
            weight: WEIGHT,
        }));
}
