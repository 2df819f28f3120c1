//! TokenRequest of authentication.k8s.io/v1: its fields and their checks. Limits and texts are
//! those of pkg/apis/authentication/validation and of the storage of `serviceaccounts/token`.

use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::schema::FieldErrorReason;
use stoa_objects::body::deserialize;
use stoa_objects::status::{GroupResource, StatusCause, StatusError};

/// The default lifetime of a token.
const LIFETIME_S_DEFAULT: i64 = 60 * 60;

const LIFETIME_S_MIN: i64 = 10 * 60;

const LIFETIME_S_MAX: i64 = 1 << 32;

/// Longer lifetimes are shortened to this, because such tokens would never be rotated.
const LIFETIME_S_GRANTED_MAX: i64 = 365 * 24 * 60 * 60;

/// Maximum number of audiences of one token.
const AUDIENCES_MAX: usize = 64;

/// The fields of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TokenRequestSpec {
    /// The token's audiences.
    pub audiences: Vec<String>,
    /// Its lifetime.
    pub expiration_seconds: Option<i64>,
    /// The object that the token is bound to.
    pub bound_object_ref: Option<BoundObjectReference>,
}

/// The object that a token is bound to. Deleting the object invalidates the token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct BoundObjectReference {
    /// `Secret` or `Pod`.
    pub kind: String,
    /// `v1`.
    pub api_version: String,
    /// Its name.
    pub name: String,
    /// Its uid; may be empty.
    pub uid: String,
}

impl TokenRequestSpec {
    /// Parses and validates a TokenRequest for the named service account. Also returns warnings.
    ///
    /// # Errors
    /// 400 if the request names another account or cannot be decoded, 422 if the lifetime is out of
    /// range.
    pub(crate) fn parse(
        body: &Value,
        namespace: &str,
        name: &str,
    ) -> Result<(Self, Vec<String>), StatusError> {
        check_identity(body, namespace, name)?;
        let spec = body.get("spec").filter(|spec| !spec.is_null()).cloned();
        let mut spec: Self = spec.map_or(Ok(Self::default()), |mut spec| {
            // Go writes an unset list as null.
            if let Some(fields) = spec.as_object_mut() {
                fields.retain(|_, value| !value.is_null());
            }
            deserialize(&spec, "spec of a TokenRequest")
        })?;
        let lifetime_s = spec.expiration_seconds.unwrap_or(LIFETIME_S_DEFAULT);
        let causes = validate(&spec, lifetime_s);
        if !causes.is_empty() {
            return Err(StatusError::invalid(
                "authentication.k8s.io",
                "TokenRequest",
                "",
                causes,
            ));
        }
        let given_s = lifetime_s.min(LIFETIME_S_GRANTED_MAX);
        spec.expiration_seconds = Some(given_s);
        let mut warnings = Vec::new();
        if given_s < lifetime_s {
            warnings.push(format!(
                "requested expiration of {lifetime_s} seconds shortened to {given_s} seconds"
            ));
        }
        Ok((spec, warnings))
    }

    /// The lifetime of the token.
    #[must_use]
    pub(crate) fn lifetime_s(&self) -> u64 {
        u64::try_from(self.expiration_seconds.unwrap_or(LIFETIME_S_DEFAULT)).unwrap_or(0)
    }

    /// Returns the Secret or Pod that the token is bound to, if any.
    ///
    /// # Errors
    /// 400 if the bound object is of another kind.
    pub(crate) fn bound_object(&self) -> Result<Option<&BoundObjectReference>, StatusError> {
        let Some(bound) = &self.bound_object_ref else {
            return Ok(None);
        };
        if bound.api_version == "v1" && matches!(&*bound.kind, "Secret" | "Pod") {
            return Ok(Some(bound));
        }
        let (group, version) = bound
            .api_version
            .split_once('/')
            .unwrap_or(("", &bound.api_version));
        let kind = &bound.kind;
        Err(StatusError::bad_request(format!(
            "cannot bind token to object of type {group}/{version}, Kind={kind}"
        )))
    }
}

impl BoundObjectReference {
    /// Checks the uid of the object that was found.
    ///
    /// # Errors
    /// 409.
    pub(crate) fn check_uid(&self, uid: &str) -> Result<(), StatusError> {
        if self.uid.is_empty() || self.uid == uid {
            return Ok(());
        }
        let wanted = &self.uid;
        let text = format!(
            "the UID in the bound object reference ({wanted}) does not match the UID in record ({uid}). \
             The object might have been deleted and then recreated"
        );
        Err(StatusError::conflict(
            &GroupResource::new("", &self.kind),
            &self.name,
            &text,
        ))
    }
}

fn check_identity(body: &Value, namespace: &str, name: &str) -> Result<(), StatusError> {
    for (field, expected, text) in [
        ("name", name, "must match the service account name"),
        (
            "namespace",
            namespace,
            "must match the service account namespace",
        ),
    ] {
        let found = body["metadata"][field].as_str().unwrap_or_default();
        if !found.is_empty() && found != expected {
            return Err(StatusError::bad_request(format!(
                "metadata.{field}: {found:?} {text}"
            )));
        }
    }
    for (field, expected) in [
        ("kind", "TokenRequest"),
        ("apiVersion", "authentication.k8s.io/v1"),
    ] {
        let found = body[field].as_str().unwrap_or_default();
        if !found.is_empty() && found != expected {
            return Err(StatusError::bad_request(format!(
                "the {field} in the data ({found}) does not match the expected {field} ({expected})"
            )));
        }
    }
    Ok(())
}

fn validate(spec: &TokenRequestSpec, lifetime_s: i64) -> Vec<StatusCause> {
    let field = "spec.expirationSeconds";
    let mut causes = Vec::new();
    if lifetime_s < LIFETIME_S_MIN {
        const TEXT: &str = "may not specify a duration less than 10 minutes";
        causes.push(StatusCause::invalid(field, &lifetime_s.into(), TEXT));
    }
    if lifetime_s > LIFETIME_S_MAX {
        const TEXT: &str = "may not specify a duration larger than 2^32 seconds";
        causes.push(StatusCause::invalid(field, &lifetime_s.into(), TEXT));
    }
    if spec.audiences.len() > AUDIENCES_MAX {
        let text = format!(
            "Too many: {}: must have at most {AUDIENCES_MAX} items",
            spec.audiences.len()
        );
        causes.push(StatusCause::new(
            "spec.audiences",
            FieldErrorReason::TooMany,
            text,
        ));
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn requests() {
        let of = |spec: Value| TokenRequestSpec::parse(&json!({ "spec": spec }), "ns", "robot");
        for (spec, outcome) in [
            (json!(null), Ok(3600)),
            (json!({"audiences": null}), Ok(3600)),
            (json!({"expirationSeconds": 600}), Ok(600)),
            (json!({"expirationSeconds": 599}), Err(422)),
            (json!({"expirationSeconds": -1}), Err(422)),
            (
                json!({"expirationSeconds": 1_i64 << 32}),
                Ok(365 * 24 * 3600),
            ),
            (json!({"expirationSeconds": (1_i64 << 32) + 1}), Err(422)),
            (json!({"expirationSeconds": "x"}), Err(400)),
            (json!({"audiences": vec!["a"; 65]}), Err(422)),
            (json!(["a"]), Err(400)),
        ] {
            let found = of(spec.clone())
                .map(|(spec, _)| spec.lifetime_s())
                .map_err(|f| f.code());
            assert_eq!(found, outcome, "{spec}");
        }
        let (_, warnings) = of(json!({"expirationSeconds": 1_i64 << 32})).unwrap();
        assert_eq!(warnings.len(), 1);
        let short = of(json!({"expirationSeconds": 1})).unwrap_err();
        assert_eq!(
            short.message(),
            "TokenRequest.authentication.k8s.io \"\" is invalid: spec.expirationSeconds: Invalid value: 1: \
             may not specify a duration less than 10 minutes"
        );
        for metadata in [json!({"name": "x"}), json!({"namespace": "x"})] {
            let body = json!({ "metadata": metadata });
            assert_eq!(
                TokenRequestSpec::parse(&body, "ns", "robot")
                    .unwrap_err()
                    .code(),
                400
            );
        }
    }

    #[test]
    fn bound_objects() {
        for (kind, version, code) in [
            ("Secret", "v1", 200),
            ("Pod", "v1", 200),
            ("Node", "v1", 400),
            ("Secret", "g/v1", 400),
        ] {
            let body = json!({"spec": {"boundObjectRef": {"kind": kind, "apiVersion": version, "name": "s"}}});
            let (spec, _) = TokenRequestSpec::parse(&body, "ns", "robot").unwrap();
            let response = spec.bound_object().map_or_else(|f| f.code(), |_| 200);
            assert_eq!(response, code, "{kind}");
        }
        let bound = BoundObjectReference {
            kind: "Secret".into(),
            name: "s".into(),
            uid: "u1".into(),
            ..BoundObjectReference::default()
        };
        assert!(bound.check_uid("u1").is_ok());
        assert_eq!(bound.check_uid("u2").unwrap_err().code(), 409);
    }
}
