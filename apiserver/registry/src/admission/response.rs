//! Reads a webhook's answer to an `AdmissionReview`.

use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::value_budget::{VALUES_MAX, check_json};
use stoa_objects::{byte_fields, partial, partial_structs};

partial_structs! {
    struct ReviewFields<'a> {
        api_version: &'a str,
        kind: &'a str,
        response: Option<ResponseFields<'a>>,
    }

    struct ResponseFields<'a> {
        uid: &'a str,
        allowed: Value,
        status: Value,
        patch: Value,
        patch_type: &'a str,
        warnings: Vec<Value>,
    }
}

/// The response of a webhook.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AdmissionResponse {
    /// True if it accepts the request.
    pub allowed: bool,
    /// `code`, `reason` and `message` of a denial.
    pub status: Value,
    /// A JSON patch.
    pub patch: Option<Value>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

/// Maximum number of warnings passed from one response to the client.
const WARNINGS_MAX: usize = 16;

/// Parses a webhook's response.
///
/// # Errors
/// The response is invalid. The text matches Kubernetes.
pub fn parse_response(
    bytes: &[u8],
    uid: &str,
    mutating: bool,
) -> Result<AdmissionResponse, String> {
    let review: Value = codec::from_slice(bytes)
        .map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?;
    let review: ReviewFields<'_> = partial::read(&review);
    let found = (review.api_version, review.kind);
    if found.0 != "admission.k8s.io/v1" || found.1 != "AdmissionReview" {
        return Err(format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {}, Kind={}",
            found.0, found.1
        ));
    }
    let response = review.response.ok_or("webhook response was absent")?;
    let echoed = response.uid;
    if echoed != uid {
        return Err(format!("expected response.uid={uid:?}, got {echoed:?}"));
    }
    // A missing `allowed` means false, as in Go.
    let allowed = if response.allowed.is_null() {
        Some(false)
    } else {
        response.allowed.as_bool()
    };

    Ok(AdmissionResponse {
        allowed: allowed.ok_or("webhook response.allowed is not a boolean")?,
        patch: patch(&response, mutating)?,
        status: response.status,
        warnings: response
            .warnings
            .iter()
            .filter_map(Value::as_str)
            .take(WARNINGS_MAX)
            .map(str::to_owned)
            .collect(),
    })
}

fn patch(response: &ResponseFields<'_>, mutating: bool) -> Result<Option<Value>, String> {
    let undecodable =
        |error: String| format!("received undecodable patch in webhook response: {error}");
    let patch = byte_fields::decode(&response.patch).map_err(undecodable)?;
    let type_ = response.patch_type;
    if !mutating {
        return match (patch.is_empty(), type_.is_empty()) {
            (false, _) => Err("validating webhook may not return response.patch".to_owned()),
            (true, false) => Err("validating webhook may not return response.patchType".to_owned()),
            (true, true) => Ok(None),
        };
    }
    match (&*patch, type_) {
        ([], "") => Ok(None),
        (_, "") => Err("webhook returned response.patch but not response.patchType".to_owned()),
        ([], _) => Err("webhook returned response.patchType but not response.patch".to_owned()),
        (patch, "JSONPatch") => {
            check_json(patch, VALUES_MAX).map_err(|error| format!("response.patch {error}"))?;
            let patch: Value =
                codec::from_slice(patch).map_err(|error| undecodable(error.to_string()))?;
            // Go encodes an empty list of operations as null.
            Ok(Some(patch).filter(|patch| !patch.is_null() && *patch != json!([])))
        }
        (_, other) => Err(format!(
            "webhook returned invalid response.patchType of {other:?}"
        )),
    }
}
