//! `podFailurePolicy`: what the failure of one Pod means for its Job.

use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyRule};

use crate::cache::WorkloadCache;
use crate::cached_pod::CachedPod;
use crate::object::{ApiObject, ObjectKey};
use crate::pods;

/// The action of the first rule that matches a failed Pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FailureAction {
    Count,
    Ignore,
    FailIndex,
    /// Holds the message of the Job's condition.
    FailJob(String),
}

/// Whether the Pod never started, and its host may be the cause.
fn was_dropped(pod: &CachedPod) -> bool {
    let disruption = pods::condition(pod, "DisruptionTarget");
    let reason = disruption.and_then(|condition| condition.reason.as_deref());
    reason == Some(stoa_manifests::lifecycle::POD_DROPPED)
}

/// Whether the Pod was dropped, or was disrupted and its pool or an ancestor has `ignoreDisruptions`.
pub(super) fn is_ignored_disruption(cache: &WorkloadCache, pod: &CachedPod) -> bool {
    if was_dropped(pod) {
        return true;
    }
    let disruption = pods::condition(pod, "DisruptionTarget");
    if disruption.is_none_or(|condition| condition.status != "True") {
        return false;
    }
    cache.tasks.object(&pod.key()).is_some_and(|task| {
        let framework = ObjectKey::new(pod.namespace(), &task.spec.framework);
        let mut pools = cache.pools_of(&framework);
        pools.any(|pool| pool.spec.ignore_disruptions)
    })
}

/// Returns the action of the first rule that matches. No rule counts a Pod that its host has dropped.
pub(super) fn matching_action(spec: &JobSpec, pod: &CachedPod) -> Option<FailureAction> {
    if was_dropped(pod) {
        return Some(FailureAction::Ignore);
    }
    first_action(spec, |rule| {
        match_exit_code(rule, pod).or_else(|| match_condition(rule, pod))
    })
}

/// Returns the action of the first rule for which `match_rule` describes a match.
pub(crate) fn first_action(
    spec: &JobSpec,
    match_rule: impl Fn(&PodFailurePolicyRule) -> Option<String>,
) -> Option<FailureAction> {
    let rules = spec.pod_failure_policy.iter().flat_map(|it| &it.rules);
    rules.enumerate().find_map(|(index, rule)| {
        let cause = match_rule(rule)?;
        Some(match &*rule.action {
            "Ignore" => FailureAction::Ignore,
            "FailIndex" => FailureAction::FailIndex,
            "FailJob" => {
                FailureAction::FailJob(format!("{cause} matching FailJob rule at index {index}"))
            }
            _ => FailureAction::Count,
        })
    })
}

/// Whether the rule names this exit code of this container.
pub(crate) fn names_exit_code(rule: &PodFailurePolicyRule, container: &str, code: i32) -> bool {
    rule.on_exit_codes.as_ref().is_some_and(|wanted| {
        let name = wanted.container_name.as_deref();
        code != 0
            && name.is_none_or(|name| name == container)
            && wanted.values.contains(&code) == (wanted.operator == "In")
    })
}

fn match_exit_code(rule: &PodFailurePolicyRule, pod: &CachedPod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let containers = [&status.container_statuses, &status.init_container_statuses];
    containers.into_iter().flatten().flatten().find_map(|one| {
        let code = one.state.as_ref()?.terminated.as_ref()?.exit_code;
        let matches = names_exit_code(rule, &one.name, code);
        let container = &one.name;
        let namespace = pod.namespace();
        let name = pod.name();
        matches.then(|| {
            format!("Container {container} for pod {namespace}/{name} failed with exit code {code}")
        })
    })
}

fn match_condition(rule: &PodFailurePolicyRule, pod: &CachedPod) -> Option<String> {
    let pattern = rule.on_pod_conditions.iter().flatten().find(|pattern| {
        let status = pattern.status.as_deref().unwrap_or("True");
        pods::condition(pod, &pattern.type_).is_some_and(|found| found.status == status)
    })?;
    let namespace = pod.namespace();
    let name = pod.name();
    let type_ = &pattern.type_;
    Some(format!("Pod {namespace}/{name} has condition {type_}"))
}
