//! PodDisruptionBudget. Its schema has the rules for the two amounts.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_manifests::validate::placement;

use super::{FieldCauses, ResourceStrategy, id_of, typed};

pub(super) const BUDGET: ResourceStrategy = ResourceStrategy {
    name_rule: stoa_manifests::names::path_segment,
    prepare: |_, object| object.typed::<PodDisruptionBudget>().map(drop),
    validate: |_, object, _| typed::validate(object, validate),
    ..ResourceStrategy::new(id_of::<PodDisruptionBudget>())
};

fn validate(budget: &PodDisruptionBudget, causes: &mut FieldCauses) {
    let Some(spec) = &budget.spec else { return };
    placement::selector(causes, "spec.selector", spec.selector.as_ref());
    causes.one_of(
        "spec.unhealthyPodEvictionPolicy",
        spec.unhealthy_pod_eviction_policy.as_deref(),
        &["AlwaysAllow", "IfHealthyBudget"],
    );
    for (path, amount) in [
        ("spec.minAvailable", &spec.min_available),
        ("spec.maxUnavailable", &spec.max_unavailable),
    ] {
        if let Some(IntOrString::String(text)) = amount
            && text
                .trim_end_matches('%')
                .parse()
                .is_ok_and(|percent: u64| percent > 100)
        {
            causes.invalid(path, text, "must not be greater than 100%");
        }
    }
}
