//! CertificateSigningRequest. The server records who created it, its spec is immutable, and
//! approving and signing each need their own permission. Rules and texts are those of
//! pkg/apis/certificates and of the admission plugins for approval, signing and subjects.

mod conditions;

use std::collections::BTreeSet;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestSpec, CertificateSigningRequestStatus,
};
use serde_json::{Value, json};
use stoa_manifests::schema::FieldErrorReason;
use stoa_manifests::{codec, names};
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::{MASTERS, RequestAttributes};

use self::conditions::{Condition, FINAL, has_condition};
use super::causes::indexed;
use crate::csr_pem::{self, CsrSubject};
use crate::draft::{self, DraftObject};
use crate::kinds::{AgeFormatter, FieldCauses, ObjectChange, ResourceStrategy, typed};

pub use stoa_objects::registry::builtin::certificates::{GROUP, PLURAL};

pub(super) const SIGNING_REQUEST: ResourceStrategy = ResourceStrategy {
    name_rule: names::path_segment,
    prepare,
    prepare_subresource: prepare_status,
    validate: |_, object, _| typed::validate(object, validate),
    cells,
    ..ResourceStrategy::new((GROUP, PLURAL))
};

/// The signer that uses the cluster's CA.
pub(crate) const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Shortest lifetime that may be requested.
const LIFETIME_S_MIN: i32 = 600;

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

/// Records the user who creates the request, and rejects subjects with unlimited permissions. The
/// spec never changes afterwards.
fn prepare(change: &ObjectChange<'_>, object: &mut DraftObject) -> Result<(), StatusError> {
    if let Some(old) = change.old {
        let old: CertificateSigningRequest = draft::decode(old)?;
        return object.edit(|new: &mut CertificateSigningRequest| new.spec = old.spec);
    }
    let reserved = object.edit(|new: &mut CertificateSigningRequest| {
        let spec = &mut new.spec;
        let user = change.user.clone();
        spec.username = Some(user.name);
        spec.uid = Some(user.uid).filter(|uid| !uid.is_empty());
        spec.groups = Some(user.groups).filter(|all| !all.is_empty());
        spec.extra = Some(user.extra).filter(|all| !all.is_empty());
        new.status = Some(CertificateSigningRequestStatus::default());
        if spec.signer_name != CLIENT_SIGNER {
            return None;
        }
        reserved_subject(&parse_request(spec).ok()?.1)
    })?;
    let Some(what) = reserved else { return Ok(()) };
    let text = format!("use of {CLIENT_SIGNER} signer with {what} is not allowed");
    Err(change.resource.forbidden(object, &text))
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

/// `/approval` changes only conditions, and is the only way to approve or deny a request. `/status`
/// changes the certificate and the other conditions.
fn prepare_status(change: &ObjectChange<'_>, object: &mut DraftObject) -> Result<(), StatusError> {
    let old = change.old.map(draft::decode).transpose()?;
    let CertificateSigningRequest { spec, status, .. } = old.unwrap_or_default();
    let old = status.unwrap_or_default();
    let decides = change.subresource == "approval";
    let new = object.edit(|request: &mut CertificateSigningRequest| {
        let new = request.status.get_or_insert_default();
        new.conditions.take_if(|all| all.is_empty());
        if decides {
            new.certificate.clone_from(&old.certificate)
        } else {
            conditions::keep_decisions(&old, new)
        }
        conditions::stamp(&old, new, change.now);
        new.clone()
    })?;
    let is_same =
        certificate(&old) == certificate(&new) && conditions::iter(&old).eq(conditions::iter(&new));
    if is_same && !decides {
        return Ok(());
    }
    let verb = if decides { "approve" } else { "sign" };
    check_permission(change, &spec.signer_name, verb)
        .map_err(|text| change.resource.forbidden(object, &text))?;
    let mut causes = conditions::check_changes(&old, &new, decides);
    causes.extend(check_certificate(certificate(&old), certificate(&new)));
    change.resource.reject_invalid(object, causes)
}

/// The certificate in PEM; empty if there is none.
fn certificate(status: &CertificateSigningRequestStatus) -> &[u8] {
    status.certificate.as_ref().map_or(&[], |pem| &pem.0)
}

/// Checks that the certificate is valid PEM and does not replace an existing one.
fn check_certificate(before: &[u8], after: &[u8]) -> Option<StatusCause> {
    const FIELD: &str = "status.certificate";
    if before == after {
        return None;
    }
    if !before.is_empty() {
        const TEXT: &str = "updates may not modify existing certificate content";
        return Some(StatusCause::forbidden(FIELD, TEXT));
    }
    let wrong = csr_pem::check_certificates(after).err()?;
    Some(StatusCause::invalid(
        FIELD,
        &"<certificate data>".into(),
        &wrong,
    ))
}

fn check_permission(change: &ObjectChange<'_>, signer: &str, verb: &str) -> Result<(), String> {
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
        change.authorizer.authorize(change.user, &attrs).is_ok()
    };
    if may(signer.to_owned()) || may(format!("{domain}/*")) {
        return Ok(());
    }
    Err(format!(
        "user not permitted to {verb} requests with signerName {signer:?}"
    ))
}

/// Returns the request in PEM, and its subject.
fn parse_request(spec: &CertificateSigningRequestSpec) -> Result<(&str, CsrSubject), String> {
    let pem = std::str::from_utf8(&spec.request.0).unwrap_or_default();
    Ok((pem, CsrSubject::parse(pem)?))
}

fn validate(request: &CertificateSigningRequest, causes: &mut FieldCauses) {
    let spec = &request.spec;
    if let Some(status) = &request.status {
        conditions::validate(causes, status);
    }
    if let Err(text) = parse_request(spec) {
        causes.other(
            "spec.request",
            FieldErrorReason::Invalid,
            format!("Invalid value: {text}"),
        );
    }
    let mut usages = BTreeSet::new();
    for (path, usage) in indexed("spec.usages", spec.usages.as_ref()) {
        let is_repeated = !usages.insert(usage);
        if !USAGES.contains(&&**usage) {
            causes.other(
                path,
                FieldErrorReason::NotSupported,
                format!("Unsupported value: {usage:?}"),
            );
        } else if is_repeated {
            causes.duplicate(path, usage);
        }
    }
    if usages.is_empty() {
        causes.required("spec.usages", "");
    }
    causes.required_name("spec.signerName", &spec.signer_name, |name| {
        const TEXT: &str =
            "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        (!is_signer(name)).then(|| TEXT.to_owned())
    });
    if spec
        .expiration_seconds
        .is_some_and(|own| own < LIFETIME_S_MIN)
    {
        const TEXT: &str = "may not specify a duration less than 600 seconds (10 minutes)";
        causes.invalid("spec.expirationSeconds", spec.expiration_seconds, TEXT);
    }
}

fn is_signer(name: &str) -> bool {
    name.split_once('/').is_some_and(|(domain, path)| {
        let word = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.');
        names::dns_subdomain(domain).is_none()
            && !path.is_empty()
            && name.len() <= 571
            && path.bytes().all(word)
    })
}

/// Returns the request in PEM and the certificate's lifetime in seconds, or why it cannot be
/// signed. Returns `None` if it is not approved, already finished, or for another signer.
#[must_use]
pub fn to_sign(request: &CertificateSigningRequest) -> Option<Result<(String, u64), String>> {
    let spec = &request.spec;
    let status = request.status.as_ref()?;
    let ours = spec.signer_name == CLIENT_SIGNER && request.metadata.deletion_timestamp.is_none();
    let has = |kind| has_condition(status, kind);
    let is_done = !certificate(status).is_empty() || has("Denied") || has("Failed");
    if is_done || !ours || !has("Approved") {
        return None;
    }
    let usages: Vec<&str> = spec.usages.as_ref()?.iter().map(String::as_str).collect();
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
    let requested_s = spec.expiration_seconds.and_then(|own| own.try_into().ok());
    let lifetime_s = requested_s.unwrap_or(LIFETIME_S_MAX).min(LIFETIME_S_MAX);
    Some(
        parse_request(spec).and_then(|(pem, named)| match reserved_subject(&named) {
            None => Ok((pem.to_owned(), lifetime_s)),
            Some(what) => Err(format!("certificates are not issued for the {what}")),
        }),
    )
}

/// The request with its certificate or failure.
#[must_use]
pub fn with_signing_result(
    mut request: CertificateSigningRequest,
    outcome: Result<String, String>,
) -> Value {
    let status = request.status.get_or_insert_default();
    match outcome {
        Ok(certificate) => status.certificate = Some(ByteString(certificate.into())),
        Err(message) => status.conditions.get_or_insert_default().push(Condition {
            type_: "Failed".to_owned(),
            status: "True".to_owned(),
            reason: Some("SignerValidationFailure".to_owned()),
            message: Some(message),
            ..Condition::default()
        }),
    }
    json!(request)
}

/// The state for kubectl's column.
fn cells(object: &Value, _age: AgeFormatter<'_>) -> Vec<Value> {
    let request: CertificateSigningRequest = codec::from_value(object).unwrap_or_default();
    let status = &request.status.unwrap_or_default();
    let mut words: Vec<&str> = FINAL
        .into_iter()
        .filter(|kind| has_condition(status, kind))
        .collect();
    if words.is_empty() {
        words.push("Pending");
    }
    if !certificate(status).is_empty() {
        words.push("Issued");
    }
    vec![words.join(",").into()]
}
