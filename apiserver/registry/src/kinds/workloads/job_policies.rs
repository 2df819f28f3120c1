//! Validates the policies of a Job: for failed Pods, for their replacement, and for success.

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule, SuccessPolicyRule,
};
use stoa_manifests::names;
use stoa_manifests::workload::ARRAY_MANAGER;

use crate::kinds::causes::{FieldCauses, indexed};
use crate::kinds::pod::containers;

/// The most rules of a policy, and the most patterns of a rule.
const RULES_MAX: usize = 20;

const EXIT_CODES_MAX: usize = 255;

/// Returns the valid values of `podReplacementPolicy`, the default first.
pub(super) fn replacement_policies(spec: &JobSpec) -> &'static [&'static str] {
    // An index of an array never runs twice at once.
    if spec.managed_by.as_deref() == Some(ARRAY_MANAGER) {
        return &["Failed"];
    }
    // A failure policy needs the exit codes, which a terminating Pod does not have yet.
    match spec.pod_failure_policy {
        Some(_) => &["Failed"],
        None => &["TerminatingOrFailed", "Failed"],
    }
}

pub(super) fn validate(causes: &mut FieldCauses, spec: &JobSpec) {
    const FAILURE: &str = "spec.podFailurePolicy.rules";
    const SUCCESS: &str = "spec.successPolicy.rules";
    let replacement = spec.pod_replacement_policy.as_deref();
    causes.one_of(
        "spec.podReplacementPolicy",
        replacement,
        replacement_policies(spec),
    );
    if let Some(policy) = &spec.pod_failure_policy {
        causes.at_most(FAILURE, policy.rules.len(), RULES_MAX);
        for (path, rule) in indexed(FAILURE, Some(&policy.rules)) {
            failure_rule(causes, &path, rule, spec);
        }
    }
    if let Some(policy) = &spec.success_policy
        && let Some(completions) = spec.completions
    {
        if policy.rules.is_empty() {
            causes.required(SUCCESS, "must have at least one rule");
        }
        causes.at_most(SUCCESS, policy.rules.len(), RULES_MAX);
        for (path, rule) in indexed(SUCCESS, Some(&policy.rules)) {
            success_rule(causes, &path, rule, completions.into());
        }
    }
}

fn failure_rule(causes: &mut FieldCauses, path: &str, rule: &PodFailurePolicyRule, spec: &JobSpec) {
    let at = |field: &str| format!("{path}.{field}");
    causes.one_of(
        at("action"),
        Some(&rule.action),
        &["Count", "FailIndex", "FailJob", "Ignore"],
    );
    if rule.action == "FailIndex" && spec.backoff_limit_per_index.is_none() {
        causes.invalid(
            at("action"),
            &rule.action,
            "requires the backoffLimitPerIndex to be set",
        );
    }
    if rule.on_exit_codes.is_some() == rule.on_pod_conditions.is_some() {
        causes.invalid(
            path,
            rule,
            "must have exactly one of onExitCodes and onPodConditions",
        );
    }
    if let Some(codes) = &rule.on_exit_codes {
        causes.below(&at("onExitCodes"), |causes| exit_codes(causes, codes, spec));
    }
    let patterns = rule.on_pod_conditions.as_ref();
    causes.at_most(
        at("onPodConditions"),
        patterns.map_or(0, Vec::len),
        RULES_MAX,
    );
    for (path, pattern) in indexed(&at("onPodConditions"), patterns) {
        causes.required_name(format!("{path}.type"), &pattern.type_, names::label_key);
        let status = pattern.status.as_deref();
        causes.one_of(
            format!("{path}.status"),
            status,
            &["False", "True", "Unknown"],
        );
    }
}

fn exit_codes(
    causes: &mut FieldCauses,
    codes: &PodFailurePolicyOnExitCodesRequirement,
    spec: &JobSpec,
) {
    causes.one_of("operator", Some(&codes.operator), &["In", "NotIn"]);
    let mut all = spec.template.spec.iter().flat_map(containers);
    if let Some(name) = &codes.container_name
        && !all.any(|one| one.name == *name)
    {
        let text = "must be one of the container or initContainer names in the pod template";
        causes.invalid("containerName", name, text);
    }
    let values = &codes.values;
    causes.at_most("values", values.len(), EXIT_CODES_MAX);
    if values.is_empty() {
        causes.invalid("values", values, "at least one value is required");
    } else if !values.is_sorted_by(|a, b| a < b) {
        causes.invalid("values", values, "must be ordered, without duplicates");
    } else if codes.operator == "In" && values.contains(&0) {
        causes.invalid("values", values, "must not be 0 for the In operator");
    }
}

fn success_rule(causes: &mut FieldCauses, path: &str, rule: &SuccessPolicyRule, completions: i64) {
    let mut candidates = completions;
    if let Some(text) = &rule.succeeded_indexes {
        match count_indexes(text, completions) {
            Some(count) => candidates = count,
            None => causes.invalid(
                format!("{path}.succeededIndexes"),
                text,
                &format!("must list indexes below {completions} in increasing order, e.g. 1,3-5"),
            ),
        }
    } else if rule.succeeded_count.is_none() {
        causes.required(
            path,
            "at least one of succeededCount or succeededIndexes must be specified",
        );
    }
    causes.within(
        format!("{path}.succeededCount"),
        rule.succeeded_count,
        0..=candidates,
    );
}

/// Returns how many indexes a text such as `1,3-5` lists, or `None` if it is invalid.
pub(super) fn count_indexes(text: &str, completions: i64) -> Option<i64> {
    let mut count = 0;
    let mut previous = -1;
    for interval in text.split(',') {
        let (first, last) = interval.split_once('-').unwrap_or((interval, interval));
        let first: i64 = first.parse().ok()?;
        let last: i64 = last.parse().ok()?;
        if first <= previous || last < first || last >= completions {
            return None;
        }
        count += last - first + 1;
        previous = last;
    }
    Some(count)
}
