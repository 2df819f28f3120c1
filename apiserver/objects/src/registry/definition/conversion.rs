//! Validates a CRD's version conversion settings (`validateCustomResourceConversion`).

use manifests::names;
use serde_json::{Value, json};

use super::{string_at, strings_at};
use crate::status::StatusCause;
use crate::webhook::check_client_config;

const CONVERSION_PATH: &str = "spec.conversion";

/// Validates `spec.conversion`. Without a webhook, versions may differ only in their apiVersion.
pub(super) fn check(spec: &Value, causes: &mut Vec<StatusCause>) {
    let Some(conversion) = spec.get("conversion").filter(|own| own.is_object()) else {
        return;
    };
    let strategy = string_at(conversion, "/strategy");
    let field_path = format!("{CONVERSION_PATH}.strategy");
    match strategy.as_str() {
        "" => causes.push(StatusCause::required(field_path, "")),
        "None" => {}
        "Webhook" => return check_webhook(conversion, causes),
        other => causes.push(super::unsupported_value(
            field_path,
            other,
            &["None", "Webhook"],
        )),
    }
    const TEXT: &str = "should not be set when strategy is not set to Webhook";
    let set = |path: &str| conversion.pointer(path).is_some_and(|own| !own.is_null());
    if set("/webhook") {
        causes.push(StatusCause::forbidden(
            format!("{CONVERSION_PATH}.webhookClientConfig"),
            TEXT,
        ));
    }
    if set("/webhook/conversionReviewVersions") {
        causes.push(StatusCause::forbidden(
            format!("{CONVERSION_PATH}.conversionReviewVersions"),
            TEXT,
        ));
    }
}

fn check_webhook(conversion: &Value, causes: &mut Vec<StatusCause>) {
    let field_path = format!("{CONVERSION_PATH}.webhookClientConfig");
    match conversion
        .pointer("/webhook/clientConfig")
        .filter(|own| own.is_object())
    {
        None => causes.push(StatusCause::required(
            field_path,
            "required when strategy is set to Webhook",
        )),
        Some(client) => check_client_config(client, &field_path, causes),
    }
    let field_path = format!("{CONVERSION_PATH}.conversionReviewVersions");
    let versions = strings_at(conversion, "/webhook/conversionReviewVersions");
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
    if !versions.iter().any(|version| version == "v1") {
        // This server supports only ConversionReview v1, which every current webhook accepts.
        causes.push(StatusCause::invalid(
            field_path,
            &json!(versions),
            "must include at least one of v1",
        ));
    }
}
