//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration.

use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_objects::status::StatusCause;
use stoa_objects::webhook::{check_client_config, default_port};

use super::{
    check_one_of, duplicate, items, items_mut, matching, not_supported, policies, set_default,
    str_field,
};

const SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];

/// Longest timeout of a webhook, as in Kubernetes.
pub(crate) const TIMEOUT_S_MAX: i64 = 30;

/// Fills in the policies, the timeout and the selectors.
pub(super) fn complete(object: &mut Value, mutating: bool) {
    for hook in items_mut(object, "/webhooks") {
        set_default(hook, "failurePolicy", json!("Fail"));
        set_default(hook, "timeoutSeconds", json!(10));
        if mutating {
            set_default(hook, "reinvocationPolicy", json!("Never"));
        }
        default_port(hook.get_mut("clientConfig"));
        matching::complete(hook, &["rules"]);
    }
}

/// Returns all validation errors of a configuration.
pub(super) fn check(object: &Value, mutating: bool) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let mut names = Vec::new();
    for (n, hook) in items(object, "webhooks").iter().enumerate() {
        let path = format!("webhooks[{n}]");
        check_webhook(hook, &path, mutating, &mut causes);
        let name = str_field(hook, "name");
        if names.contains(&name) {
            causes.push(duplicate(format!("{path}.name"), name));
        }
        names.push(name);
    }
    causes
}

fn check_webhook(hook: &Value, path: &str, mutating: bool, causes: &mut Vec<StatusCause>) {
    check_name(str_field(hook, "name"), path, causes);
    matching::check(hook, &["rules"], path, causes);
    check_one_of(hook, "failurePolicy", &["Fail", "Ignore"], path, causes);
    if mutating {
        let words = ["IfNeeded", "Never"];
        check_one_of(hook, "reinvocationPolicy", &words, path, causes);
    }
    let effects = str_field(hook, "sideEffects");
    let at = format!("{path}.sideEffects");
    if effects.is_empty() {
        let text = format!("must specify one of {}", SIDE_EFFECTS.join(", "));
        causes.push(StatusCause::required(at, &text));
    } else if !SIDE_EFFECTS.contains(&effects) {
        causes.push(not_supported(&at, effects, &SIDE_EFFECTS));
    }
    let timeout = hook.get("timeoutSeconds").and_then(Value::as_i64);
    if let Some(seconds) = timeout.filter(|s| !(1..=TIMEOUT_S_MAX).contains(s)) {
        const TEXT: &str = "the timeout value must be between 1 and 30 seconds";
        causes.push(StatusCause::invalid(
            format!("{path}.timeoutSeconds"),
            &seconds.into(),
            TEXT,
        ));
    }
    check_review_versions(hook, &format!("{path}.admissionReviewVersions"), causes);
    policies::check_conditions(hook, path, false, causes);
    check_client_config(
        &hook["clientConfig"],
        &format!("{path}.clientConfig"),
        causes,
    );
}

fn check_name(name: &str, path: &str, causes: &mut Vec<StatusCause>) {
    let path = format!("{path}.name");
    if name.is_empty() {
        return causes.push(StatusCause::required(path, ""));
    }
    if let Some(problem) = names::dns_subdomain(name) {
        causes.push(StatusCause::invalid(path, &name.into(), &problem));
    } else if name.split('.').count() < 3 {
        const TEXT: &str = "should be a domain with at least three segments separated by dots";
        causes.push(StatusCause::invalid(path, &name.into(), TEXT));
    }
}

fn check_review_versions(hook: &Value, path: &str, causes: &mut Vec<StatusCause>) {
    let all = items(hook, "admissionReviewVersions");
    if all.is_empty() {
        causes.push(StatusCause::required(
            path,
            "must specify one of v1, v1beta1",
        ));
    } else if !all
        .iter()
        .any(|version| version == "v1" || version == "v1beta1")
    {
        causes.push(StatusCause::invalid(
            path,
            &json!(all),
            "must include at least one of v1, v1beta1",
        ));
    }
}
