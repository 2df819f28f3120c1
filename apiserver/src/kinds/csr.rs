//! CertificateSigningRequest. The server records who created it, its spec is immutable, and
//! approving and signing each need their own permission. Rules and texts are those of
//! pkg/apis/certificates and of the admission plugins for approval, signing and subjects.

mod conditions;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use objects::metadata;
use objects::registry::ResourceDescriptor;
pub(crate) use objects::registry::builtin::certificates::{GROUP, PLURAL};
use objects::status::{StatusCause, StatusError};
use objects::user::{MASTERS, RequestAttributes, User};
use serde_json::{Value, json};

use self::conditions::{FINAL, has_condition};
use crate::authn::user_info;
use crate::pki::{self, CsrSubject};
use crate::write::{ObjectWrite, WriteContext};

/// The signer that uses the cluster's CA.
pub(crate) const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Shortest lifetime that may be requested.
const LIFETIME_S_MIN: i64 = 600;

/// Default and longest lifetime of a certificate.
const LIFETIME_S_MAX: u64 = 365 * 24 * 60 * 60;

/// Usages of certificates.k8s.io/v1.
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// The usages that the CA grants to clients.
const CLIENT_USAGES: [&str; 3] = ["client auth", "digital signature", "key encipherment"];

/// Records the user who creates the request. Rejects subjects with unlimited permissions.
///
/// # Errors
/// 403.
pub(crate) fn on_create(
    resource: &ResourceDescriptor,
    object: &mut Value,
    user: &User,
) -> Result<(), StatusError> {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
        return Ok(());
    };
    for field in ["username", "uid", "groups", "extra"] {
        spec.remove(field);
    }
    spec.extend(user_info(user));
    object["status"] = json!({});
    if object["spec"]["signerName"] != CLIENT_SIGNER {
        return Ok(());
    }
    match request_pem(object).and_then(|pem| CsrSubject::parse(&pem)) {
        Ok(named) => check_subject(resource, object, &named),
        // `check` reports what is wrong with it.
        Err(_wrong) => Ok(()),
    }
}

/// Returns the reserved group or user that a request names, if any. Administrators and the
/// cluster's own components get their certificates in other ways.
fn reserved_subject(named: &CsrSubject) -> Option<String> {
    let ours = |name: &str| name.starts_with("stoa:");
    let group = named
        .groups
        .iter()
        .find(|group| *group == MASTERS || ours(group));
    match group {
        Some(group) => Some(format!("{group} group")),
        None if ours(&named.name) => Some(format!("{} user", named.name)),
        None => None,
    }
}

fn check_subject(
    resource: &ResourceDescriptor,
    object: &Value,
    named: &CsrSubject,
) -> Result<(), StatusError> {
    let Some(what) = reserved_subject(named) else {
        return Ok(());
    };
    let text = format!("use of {CLIENT_SIGNER} signer with {what} is not allowed");
    Err(StatusError::forbidden(
        &resource.group_resource(),
        metadata::text(object, "name"),
        &text,
    ))
}

/// Restores the spec, which never changes.
pub(crate) fn on_update(object: &mut Value, old: &Value) {
    object["spec"] = old["spec"].clone();
}

/// Handles `/approval`, which changes only conditions and is the only way to approve or deny a
/// request.
///
/// # Errors
/// 403, 422.
pub(crate) fn on_approval(
    write: &ObjectWrite,
    old: &Value,
    new: &Value,
    context: &WriteContext<'_>,
) -> Result<Value, StatusError> {
    check_permission(write, old, "approve", context)?;
    let mut object = old.clone();
    if !object["status"].is_object() {
        object["status"] = json!({});
    }
    let all: Vec<Value> = conditions::iter(new).cloned().collect();
    if all.is_empty() {
        object["status"]
            .as_object_mut()
            .and_then(|status| status.remove("conditions"));
    } else {
        object["status"]["conditions"] = all.into();
    }
    conditions::stamp(old, &mut object, context.now);
    reject_if_invalid(write, conditions::check_changes(old, &object, true))?;
    Ok(object)
}

/// Handles `/status`, which changes the certificate and all conditions except Approved and Denied.
///
/// # Errors
/// 403, 422.
pub(crate) fn on_status(
    write: &ObjectWrite,
    old: &Value,
    new: &mut Value,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    conditions::keep_decisions(old, new);
    conditions::stamp(old, new, context.now);
    if certificate(old) == certificate(new) && conditions::iter(old).eq(conditions::iter(new)) {
        return Ok(());
    }
    check_permission(write, old, "sign", context)?;
    let mut causes = conditions::check_changes(old, new, false);
    causes.extend(check_certificate(old, new));
    reject_if_invalid(write, causes)
}

fn reject_if_invalid(write: &ObjectWrite, causes: Vec<StatusCause>) -> Result<(), StatusError> {
    if causes.is_empty() {
        return Ok(());
    }
    let resource = &write.resource;
    Err(StatusError::invalid(
        &resource.group,
        &resource.kind,
        &write.name,
        causes,
    ))
}

/// The certificate in Base64; empty if there is none.
fn certificate(object: &Value) -> &str {
    object["status"]["certificate"].as_str().unwrap_or_default()
}

/// Checks that the certificate is valid PEM and does not replace an existing one.
fn check_certificate(old: &Value, new: &Value) -> Option<StatusCause> {
    const FIELD: &str = "status.certificate";
    let (before, after) = (certificate(old), certificate(new));
    if before == after {
        return None;
    }
    if !before.is_empty() {
        const TEXT: &str = "updates may not modify existing certificate content";
        return Some(StatusCause::forbidden(FIELD, TEXT));
    }
    let pem = STANDARD
        .decode(after)
        .map_err(|_text| "must be base64 encoded".to_owned());
    let wrong = pem.and_then(|pem| pki::check_certificates(&pem)).err()?;
    Some(StatusCause::invalid(
        FIELD,
        &"<certificate data>".into(),
        &wrong,
    ))
}

fn check_permission(
    write: &ObjectWrite,
    old: &Value,
    verb: &str,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    let domain = signer.split('/').next().unwrap_or_default();
    let may = |name: String| {
        let attrs = RequestAttributes {
            verb: verb.to_owned(),
            group: GROUP.to_owned(),
            version: "*".to_owned(),
            resource: "signers".to_owned(),
            name,
            ..RequestAttributes::default()
        };
        context.authorizer.authorize(context.user, &attrs).is_ok()
    };
    if may(signer.to_owned()) || may(format!("{domain}/*")) {
        return Ok(());
    }
    let text = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(StatusError::forbidden(
        &write.resource.group_resource(),
        &write.name,
        &text,
    ))
}

fn request_pem(object: &Value) -> Result<String, String> {
    let text = object["spec"]["request"].as_str().unwrap_or_default();
    let bytes = STANDARD
        .decode(text)
        .map_err(|_text| "must be base64 encoded".to_owned())?;
    String::from_utf8(bytes)
        .map_err(|_bytes| "PEM block type must be CERTIFICATE REQUEST".to_owned())
}

/// Returns all validation errors of a request.
#[must_use]
pub(crate) fn check(object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let mut causes = conditions::check(object);
    // The other fields never change.
    if let Some(old) = old {
        let known = conditions::check(old);
        causes.retain(|cause| !known.contains(cause));
        return causes;
    }
    let spec = &object["spec"];
    if let Err(text) = request_pem(object).and_then(|pem| CsrSubject::parse(&pem)) {
        causes.push(StatusCause::new(
            "spec.request",
            format!("Invalid value: {text}"),
        ));
    }
    causes.extend(check_usages(&spec["usages"]));
    let signer = spec["signerName"].as_str().unwrap_or_default();
    if signer.is_empty() {
        causes.push(StatusCause::required("spec.signerName", ""));
    } else if !is_signer(signer) {
        const TEXT: &str =
            "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        causes.push(StatusCause::invalid(
            "spec.signerName",
            &signer.into(),
            TEXT,
        ));
    }
    if let Some(lifetime_s) = spec["expirationSeconds"]
        .as_i64()
        .filter(|s| *s < LIFETIME_S_MIN)
    {
        const TEXT: &str = "may not specify a duration less than 600 seconds (10 minutes)";
        causes.push(StatusCause::invalid(
            "spec.expirationSeconds",
            &lifetime_s.into(),
            TEXT,
        ));
    }
    causes
}

fn is_signer(name: &str) -> bool {
    name.split_once('/').is_some_and(|(domain, path)| {
        let word = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.');
        manifests::names::dns_subdomain(domain).is_none()
            && !path.is_empty()
            && name.len() <= 571
            && path.bytes().all(word)
    })
}

fn check_usages(usages: &Value) -> Vec<StatusCause> {
    let all = usages.as_array().map_or(&[][..], Vec::as_slice);
    if all.is_empty() {
        return vec![StatusCause::required("spec.usages", "")];
    }
    let mut causes = Vec::new();
    for (n, usage) in all.iter().enumerate() {
        let field = format!("spec.usages[{n}]");
        if !USAGES.iter().any(|known| usage == known) {
            causes.push(StatusCause::new(
                field,
                format!("Unsupported value: {usage}"),
            ));
        } else if all[..n].contains(usage) {
            causes.push(StatusCause::new(field, format!("Duplicate value: {usage}")));
        }
    }
    causes
}

/// Returns the request in PEM and the certificate's lifetime in seconds, or why it cannot be
/// signed. Returns `None` if it is not approved, already finished, or for another signer.
#[must_use]
pub(crate) fn to_sign(object: &Value) -> Option<Result<(String, u64), String>> {
    let spec = &object["spec"];
    let done = !certificate(object).is_empty();
    let ours = spec["signerName"] == CLIENT_SIGNER && !metadata::is_deleting(object);
    if done
        || !ours
        || !has_condition(object, "Approved")
        || has_condition(object, "Denied")
        || has_condition(object, "Failed")
    {
        return None;
    }
    let usages: Vec<&str> = spec["usages"]
        .as_array()?
        .iter()
        .filter_map(Value::as_str)
        .collect();
    if let Some(other) = usages.iter().find(|usage| !CLIENT_USAGES.contains(usage)) {
        return Some(Err(format!(
            "invalid usage for client certificate: {other}"
        )));
    }
    if !usages.contains(&"client auth") {
        return Some(Err(
            "missing required usage for client certificate: client auth".to_owned(),
        ));
    }
    let requested_s = spec["expirationSeconds"].as_u64().unwrap_or(LIFETIME_S_MAX);
    let lifetime_s = requested_s.min(LIFETIME_S_MAX);
    let named = |pem: String| match CsrSubject::parse(&pem).map(|named| reserved_subject(&named)) {
        Ok(None) => Ok((pem, lifetime_s)),
        Ok(Some(what)) => Err(format!("certificates are not issued for the {what}")),
        Err(wrong) => Err(wrong),
    };
    Some(request_pem(object).and_then(named))
}

/// The request with its certificate or failure.
#[must_use]
pub(crate) fn with_signing_result(object: &Value, outcome: Result<String, String>) -> Value {
    let mut object = object.clone();
    match outcome {
        Ok(certificate) => object["status"]["certificate"] = STANDARD.encode(certificate).into(),
        Err(message) => {
            let failed = json!({
                "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": message,
            });
            if let Some(all) = object["status"]["conditions"].as_array_mut() {
                all.push(failed);
            }
        }
    }
    object
}

/// The state for kubectl's column.
#[must_use]
pub(crate) fn condition_column(object: &Value) -> String {
    let mut words: Vec<&str> = FINAL
        .into_iter()
        .filter(|kind| has_condition(object, kind))
        .collect();
    if words.is_empty() {
        words.push("Pending");
    }
    if !certificate(object).is_empty() {
        words.push("Issued");
    }
    words.join(",")
}
