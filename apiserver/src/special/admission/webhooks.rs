//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration.

use manifests::names;
use objects::status::StatusCause;
use objects::webhook::check_client;
use serde_json::{Value, json};

use super::{
    default, duplicate, items, items_mut, matching, not_supported, one_of, policies, word,
};

const SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];

/// Longest timeout of a webhook, as in Kubernetes.
pub(crate) const TIMEOUT_S_MAX: i64 = 30;

/// Fills in the policies, the timeout and the selectors.
pub(super) fn complete(object: &mut Value, mutating: bool) {
    for hook in items_mut(object, "/webhooks") {
        default(hook, "failurePolicy", json!("Fail"));
        default(hook, "timeoutSeconds", json!(10));
        if mutating {
            default(hook, "reinvocationPolicy", json!("Never"));
        }
        matching::complete(hook, &["rules"]);
    }
}

/// Returns all validation errors of a configuration.
pub(super) fn check(object: &Value, mutating: bool) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let mut names = Vec::new();
    for (n, hook) in items(object, "webhooks").iter().enumerate() {
        let place = format!("webhooks[{n}]");
        one(hook, &place, mutating, &mut causes);
        let name = word(hook, "name");
        if names.contains(&name) {
            causes.push(duplicate(format!("{place}.name"), name));
        }
        names.push(name);
    }
    causes
}

fn one(hook: &Value, place: &str, mutating: bool, causes: &mut Vec<StatusCause>) {
    qualified(word(hook, "name"), place, causes);
    matching::check(hook, &["rules"], place, causes);
    one_of(hook, "failurePolicy", &["Fail", "Ignore"], place, causes);
    if mutating {
        let words = ["IfNeeded", "Never"];
        one_of(hook, "reinvocationPolicy", &words, place, causes);
    }
    let effects = word(hook, "sideEffects");
    let at = format!("{place}.sideEffects");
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
            format!("{place}.timeoutSeconds"),
            &seconds.into(),
            TEXT,
        ));
    }
    versions(hook, &format!("{place}.admissionReviewVersions"), causes);
    policies::conditions(hook, place, false, causes);
    check_client(
        &hook["clientConfig"],
        &format!("{place}.clientConfig"),
        causes,
    );
}

fn qualified(name: &str, place: &str, causes: &mut Vec<StatusCause>) {
    let place = format!("{place}.name");
    if name.is_empty() {
        return causes.push(StatusCause::required(place, ""));
    }
    if let Some(problem) = names::dns_subdomain(name) {
        causes.push(StatusCause::invalid(place, &name.into(), &problem));
    } else if name.split('.').count() < 3 {
        const TEXT: &str = "should be a domain with at least three segments separated by dots";
        causes.push(StatusCause::invalid(place, &name.into(), TEXT));
    }
}

fn versions(hook: &Value, place: &str, causes: &mut Vec<StatusCause>) {
    let all = items(hook, "admissionReviewVersions");
    if all.is_empty() {
        causes.push(StatusCause::required(
            place,
            "must specify one of v1, v1beta1",
        ));
    } else if !all.iter().any(|version| version == "v1") {
        // This server speaks v1 only, and so does every current webhook.
        causes.push(StatusCause::invalid(
            place,
            &json!(all),
            "must include at least one of v1",
        ));
    }
}
