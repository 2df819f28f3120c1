//! AdmissionReview (admission.k8s.io/v1): the request to a webhook and its response.
//!
//! Rules and texts: Kubernetes' `pkg/admission/plugin/webhook/request/admissionreview.go`.

use k8s_openapi::api::authentication::v1::UserInfo;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::value_budget::{VALUES_MAX, check_json};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::user::User;
use stoa_objects::{byte_fields, partial, partial_structs};

use super::matching::AdmissionRequest;
use super::versioned::VersionedObjects;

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

/// Maximum number of warnings passed from one response to the client.
const WARNINGS_MAX: usize = 16;

/// The `request` without a uid.
#[must_use]
pub(crate) fn request(attrs: &AdmissionRequest<'_>, matched: &VersionedObjects) -> Value {
    let mut request = attributes(attrs, matched);
    request["object"] = matched.object.clone();
    request["oldObject"] = matched.old.clone();
    request
}

/// The `request` without a uid and objects.
#[must_use]
pub(crate) fn attributes(attrs: &AdmissionRequest<'_>, matched: &VersionedObjects) -> Value {
    let kind =
        |d: &ResourceDescriptor| json!({"group": d.group, "version": d.version, "kind": d.kind});
    let resource = |d: &ResourceDescriptor| json!({"group": d.group, "version": d.version, "resource": d.plural});
    let requested_kind = matched.own_kind.as_ref().unwrap_or(attrs.resource);
    let name = if attrs.generated_name.is_some() {
        ""
    } else {
        attrs.name
    };
    let mut request = json!({
        "kind": kind(matched.kind()), "resource": resource(&matched.resource),
        "requestKind": kind(requested_kind), "requestResource": resource(attrs.resource),
        "name": name, "operation": attrs.operation, "userInfo": user_info(attrs.user),
        "dryRun": attrs.dry_run, "options": attrs.options,
    });
    if !attrs.subresource.is_empty() {
        request["subResource"] = attrs.subresource.into();
        request["requestSubResource"] = attrs.subresource.into();
    }
    if let Some(namespace) = attrs.namespace {
        request["namespace"] = namespace.into();
    }
    request
}

/// The user as `authentication.k8s.io/v1` UserInfo.
#[must_use]
pub(crate) fn user_info(user: &User) -> Value {
    let user = user.clone();
    json!(UserInfo {
        username: Some(user.name),
        groups: Some(user.groups),
        uid: Some(user.uid).filter(|uid| !uid.is_empty()),
        extra: Some(user.extra).filter(|all| !all.is_empty()),
    })
}

/// The AdmissionReview for a request.
#[must_use]
pub fn review(request: &Value, uid: &str) -> Value {
    let mut request = request.clone();
    request["uid"] = uid.into();
    json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "request": request})
}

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

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn response_body(response: &Value) -> Vec<u8> {
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
            .to_string()
            .into()
    }

    #[test]
    fn responses() {
        const PATCH: &str = r#"[{"op": "remove", "path": "/a"}]"#;
        let patch = STANDARD.encode(PATCH);
        for (response, mutating, expected) in [
            (json!({"uid": "u", "allowed": true}), false, Ok(None)),
            (
                json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": patch}),
                true,
                Ok(Some(json!([{"op": "remove", "path": "/a"}]))),
            ),
            (
                // An array of numbers, which is how kube-rs serializes bytes.
                json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": PATCH.as_bytes()}),
                true,
                Ok(Some(json!([{"op": "remove", "path": "/a"}]))),
            ),
            (
                json!({"uid": "u", "allowed": true, "patchType": null, "patch": []}),
                true,
                Ok(None),
            ),
            (
                json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": patch}),
                false,
                Err("validating webhook may not return response.patch"),
            ),
            (
                json!({"uid": "u", "allowed": true, "patch": patch}),
                true,
                Err("webhook returned response.patch but not response.patchType"),
            ),
            (
                json!({"uid": "u", "allowed": true, "patch": patch, "patchType": "Merge"}),
                true,
                Err("webhook returned invalid response.patchType of \"Merge\""),
            ),
            (
                json!({"uid": "v", "allowed": true}),
                true,
                Err("expected response.uid=\"u\", got \"v\""),
            ),
            (Value::Null, true, Err("webhook response was absent")),
        ] {
            let found = parse_response(&response_body(&response), "u", mutating)
                .map(|verdict| verdict.patch);
            assert_eq!(found, expected.map_err(str::to_owned), "{response}");
        }
        assert!(parse_response(b"\x00", "u", true).is_err());
        assert!(
            parse_response(b"{}", "u", true)
                .unwrap_err()
                .starts_with("expected webhook response of")
        );
    }
}
