//! AdmissionReview (admission.k8s.io/v1): the request to a webhook and its response.
//!
//! Rules and texts: Kubernetes' `pkg/admission/plugin/webhook/request/admissionreview.go`.

use k8s_openapi::api::authentication::v1::UserInfo;
use serde_json::{Value, json};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::user::User;

use super::matching::AdmissionRequest;
pub use super::response::{AdmissionResponse, parse_response};
use super::versioned::VersionedObjects;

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
