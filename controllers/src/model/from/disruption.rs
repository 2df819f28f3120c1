//! Reads the annotations with which users of Karpenter, the cluster autoscaler and the descheduler
//! allow or forbid that work is moved, and the one that says which work yields first.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::kinds::PREEMPTION_COST_ANNOTATION;

const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

/// Any value but `false` forbids a move, so that a misspelt one loses no work.
const FORBIDDING: [&str; 5] = [
    "karpenter.sh/do-not-disrupt",
    "karpenter.sh/do-not-evict",
    "karpenter.sh/do-not-consolidate",
    "cluster-autoscaler.kubernetes.io/scale-down-disabled",
    "descheduler.alpha.kubernetes.io/prefer-no-eviction",
];

/// Returns whether a task or an agent allows consolidation, if its annotations say so.
pub(super) fn allows_consolidation(metadata: &ObjectMeta) -> Option<bool> {
    let annotations = metadata.annotations.as_ref()?;
    let mut values = FORBIDDING.iter().filter_map(|key| annotations.get(*key));
    if values.any(|value| value != "false") {
        return Some(false);
    }
    annotations.get(SAFE_TO_EVICT).map(|value| value == "true")
}

/// Returns a task's preemption cost. An invalid one has had a warning, and counts as 0.
pub(super) fn preemption_cost(metadata: &ObjectMeta) -> i32 {
    let annotations = metadata.annotations.as_ref();
    let text = annotations.and_then(|all| all.get(PREEMPTION_COST_ANNOTATION));
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}
