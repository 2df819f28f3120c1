//! Validates a CRD's version conversion settings (`validateCustomResourceConversion`).

use serde_json::json;
use stoa_manifests::names;

use super::fields::{CrdConversion, CrdWebhook};
use crate::status::StatusCause;
use crate::webhook::check_client_config;

const CONVERSION_PATH: &str = "spec.conversion";

/// Validates `spec.conversion`. Without a webhook, versions may differ only in their apiVersion.
pub(super) fn check(conversion: &CrdConversion, causes: &mut Vec<StatusCause>) {
    let webhook = conversion.webhook.as_ref();
    let field_path = format!("{CONVERSION_PATH}.strategy");
    match conversion.strategy.as_str() {
        "" => causes.push(StatusCause::required(field_path, "")),
        "None" => {}
        "Webhook" => return check_webhook(webhook, causes),
        other => causes.push(super::unsupported_value(
            field_path,
            other,
            &["None", "Webhook"],
        )),
    }
    const TEXT: &str = "should not be set when strategy is not set to Webhook";
    if webhook.is_some() {
        causes.push(StatusCause::forbidden(
            format!("{CONVERSION_PATH}.webhookClientConfig"),
            TEXT,
        ));
    }
    if webhook.is_some_and(|own| own.conversion_review_versions.is_some()) {
        causes.push(StatusCause::forbidden(
            format!("{CONVERSION_PATH}.conversionReviewVersions"),
            TEXT,
        ));
    }
}

fn check_webhook(webhook: Option<&CrdWebhook>, causes: &mut Vec<StatusCause>) {
    let field_path = format!("{CONVERSION_PATH}.webhookClientConfig");
    match webhook
        .and_then(|own| own.client_config.as_ref())
        .filter(|own| own.is_object())
    {
        None => causes.push(StatusCause::required(
            field_path,
            "required when strategy is set to Webhook",
        )),
        Some(client) => check_client_config(client, &field_path, causes),
    }
    let field_path = format!("{CONVERSION_PATH}.conversionReviewVersions");
    let versions = webhook.and_then(|own| own.conversion_review_versions.as_deref());
    let versions = versions.unwrap_or_default();
    if versions.is_empty() {
        return causes.push(StatusCause::required(field_path, ""));
    }
    for (n, version) in versions.iter().enumerate() {
        let field_path = format!("{field_path}[{n}]");
        if versions[..n].contains(version) {
            causes.push(StatusCause::invalid(
                &field_path,
                &version.as_str().into(),
                "duplicate version",
            ));
        }
        if let Some(problem) = names::dns1035_label(version) {
            causes.push(StatusCause::invalid(
                &field_path,
                &version.as_str().into(),
                &problem,
            ));
        }
    }
    if !versions
        .iter()
        .any(|version| version == "v1" || version == "v1beta1")
    {
        causes.push(StatusCause::invalid(
            field_path,
            &json!(versions),
            "must include at least one of v1, v1beta1",
        ));
    }
}
