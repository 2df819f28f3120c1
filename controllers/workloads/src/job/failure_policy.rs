//! `podFailurePolicy`: what the failure of one Pod means for its Job.

use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::Pod;

use crate::object::ApiObject;
use crate::pods;

/// The action of the first rule that matches a failed Pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    Count,
    Ignore,
    FailIndex,
    /// Holds the message of the Job's condition.
    FailJob(String),
}

pub(super) fn failure_action(spec: &JobSpec, pod: &Pod) -> FailureAction {
    let rules = spec.pod_failure_policy.iter().flat_map(|it| &it.rules);
    let matched = rules.enumerate().find_map(|(index, rule)| {
        let cause = match_exit_code(rule, pod).or_else(|| match_condition(rule, pod))?;
        Some(match &*rule.action {
            "Ignore" => FailureAction::Ignore,
            "FailIndex" => FailureAction::FailIndex,
            "FailJob" => {
                FailureAction::FailJob(format!("{cause} matching FailJob rule at index {index}"))
            }
            _ => FailureAction::Count,
        })
    });
    matched.unwrap_or(FailureAction::Count)
}

fn match_exit_code(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let (wanted, status) = (rule.on_exit_codes.as_ref()?, pod.status.as_ref()?);
    let containers = [&status.container_statuses, &status.init_container_statuses];
    containers.into_iter().flatten().flatten().find_map(|one| {
        let code = one.state.as_ref()?.terminated.as_ref()?.exit_code;
        let name = wanted.container_name.as_ref();
        let matches = code != 0
            && name.is_none_or(|name| *name == one.name)
            && wanted.values.contains(&code) == (wanted.operator == "In");
        let (container, namespace, name) = (&one.name, pod.namespace(), pod.name());
        matches.then(|| {
            format!("Container {container} for pod {namespace}/{name} failed with exit code {code}")
        })
    })
}

fn match_condition(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let pattern = rule.on_pod_conditions.iter().flatten().find(|pattern| {
        let status = pattern.status.as_deref().unwrap_or("True");
        pods::condition(pod, &pattern.type_).is_some_and(|found| found.status == status)
    })?;
    let (namespace, name, type_) = (pod.namespace(), pod.name(), &pattern.type_);
    Some(format!("Pod {namespace}/{name} has condition {type_}"))
}
