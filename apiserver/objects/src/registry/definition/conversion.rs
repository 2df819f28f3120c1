//! Validates a CRD's version conversion settings (`validateCustomResourceConversion`).

use manifests::names;
use serde_json::{Value, json};

use super::{string, strings};
use crate::status::StatusCause;
use crate::webhook::check_client;

const PLACE: &str = "spec.conversion";

/// Validates `spec.conversion`. Without a webhook, versions may differ only in their apiVersion.
pub(super) fn check(spec: &Value, causes: &mut Vec<StatusCause>) {
    let Some(conversion) = spec.get("conversion").filter(|own| own.is_object()) else {
        return;
    };
    let strategy = string(conversion, "/strategy");
    let place = format!("{PLACE}.strategy");
    match strategy.as_str() {
        "" => causes.push(StatusCause::required(place, "")),
        "None" => {}
        "Webhook" => return webhook(conversion, causes),
        other => causes.push(super::unsupported(place, other, &["None", "Webhook"])),
    }
    const TEXT: &str = "should not be set when strategy is not set to Webhook";
    let set = |path: &str| conversion.pointer(path).is_some_and(|own| !own.is_null());
    if set("/webhook") {
        causes.push(StatusCause::forbidden(
            format!("{PLACE}.webhookClientConfig"),
            TEXT,
        ));
    }
    if set("/webhook/conversionReviewVersions") {
        causes.push(StatusCause::forbidden(
            format!("{PLACE}.conversionReviewVersions"),
            TEXT,
        ));
    }
}

fn webhook(conversion: &Value, causes: &mut Vec<StatusCause>) {
    let place = format!("{PLACE}.webhookClientConfig");
    match conversion
        .pointer("/webhook/clientConfig")
        .filter(|own| own.is_object())
    {
        None => causes.push(StatusCause::required(
            place,
            "required when strategy is set to Webhook",
        )),
        Some(client) => check_client(client, &place, causes),
    }
    let place = format!("{PLACE}.conversionReviewVersions");
    let versions = strings(conversion, "/webhook/conversionReviewVersions");
    if versions.is_empty() {
        return causes.push(StatusCause::required(place, ""));
    }
    for (n, version) in versions.iter().enumerate() {
        let place = format!("{place}[{n}]");
        if versions[..n].contains(version) {
            causes.push(StatusCause::invalid(
                &place,
                &version.as_str().into(),
                "duplicate version",
            ));
        }
        if let Some(problem) = names::dns1035_label(version) {
            causes.push(StatusCause::invalid(
                &place,
                &version.as_str().into(),
                &problem,
            ));
        }
    }
    if !versions.iter().any(|version| version == "v1") {
        // This server supports only ConversionReview v1, which every current webhook accepts.
        causes.push(StatusCause::invalid(
            place,
            &json!(versions),
            "must include at least one of v1",
        ));
    }
}
