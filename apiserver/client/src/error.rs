//! Request errors: a `Status` from the server, or no response.

use std::error::Error;

use kube::core::response::StatusCause;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::wire::DYNAMIC_ADMISSION_CAUSE;

use crate::clock::{causes, explain_validity_error};

/// Why an API request failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiRequestError {
    /// The server returned an error status.
    #[error("{0}")]
    Status(Box<FailureStatus>),
    /// No server was reached, or the connection broke. The outcome of a write is unknown.
    #[error("the API server did not respond")]
    NoResponse(#[source] Box<kube::Error>),
}

/// A Kubernetes `Status` of a failed request.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct FailureStatus {
    /// HTTP status code.
    pub code: u16,
    /// CamelCase reason.
    pub reason: String,
    /// The server's error message.
    pub message: String,
    /// The `field` of each of its causes, such as `operations[3].spec.command`.
    pub fields: Vec<String>,
    /// Its causes.
    pub causes: Box<[StatusCause]>,
    /// True if an admission webhook or policy may have rejected the request.
    pub is_dynamic_admission: bool,
    /// True if it was a webhook, which denied the request or could not be called.
    pub is_from_webhook: bool,
    /// If a continue token has expired: one that continues the list in the latest state.
    pub continue_token: Option<String>,
}

impl FailureStatus {
    /// Parses an error response with this status code. A proxy may respond in plain text.
    #[must_use]
    pub fn from_response(code: u16, body: &[u8]) -> Self {
        let status: Value = codec::from_slice(body).unwrap_or_default();
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let plain = || String::from_utf8_lossy(body).trim().to_owned();
        let causes = status["details"]["causes"].as_array().into_iter().flatten();
        Self {
            code,
            reason: text(&status["reason"]).unwrap_or_else(|| format!("HTTP {code}")),
            message: text(&status["message"]).unwrap_or_else(plain),
            fields: causes
                .clone()
                .filter_map(|cause| text(&cause["field"]))
                .collect(),
            causes: causes
                .filter_map(|cause| codec::from_value(cause).ok())
                .collect(),
            is_dynamic_admission: codec::from_value(&status)
                .is_ok_and(|it| is_dynamic_admission(&it)),
            is_from_webhook: codec::from_value(&status).is_ok_and(|it| is_from_webhook(&it)),
            continue_token: text(&status["metadata"]["continue"]),
        }
    }
}

impl From<kube::core::Status> for FailureStatus {
    fn from(status: kube::core::Status) -> Self {
        let is_dynamic_admission = is_dynamic_admission(&status);
        let is_from_webhook = is_from_webhook(&status);
        let causes = status.details.map(|it| it.causes).unwrap_or_default();
        Self {
            code: status.code,
            reason: status.reason,
            message: status.message,
            fields: causes
                .iter()
                .map(|cause| cause.field.clone())
                .filter(|field| !field.is_empty())
                .collect(),
            causes: causes.into(),
            is_dynamic_admission,
            is_from_webhook,
            continue_token: status.metadata.and_then(|list| list.continue_),
        }
    }
}

fn is_dynamic_admission(status: &kube::core::Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == DYNAMIC_ADMISSION_CAUSE)
}

/// As in Kubernetes, the details of a policy's denial name the kind, and those of a webhook's do not.
fn is_from_webhook(status: &kube::core::Status) -> bool {
    is_dynamic_admission(status) && status.details.as_ref().is_some_and(|it| it.kind.is_empty())
}

impl From<FailureStatus> for ApiRequestError {
    fn from(failure: FailureStatus) -> Self {
        Self::Status(Box::new(failure))
    }
}

impl From<kube::Error> for ApiRequestError {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Api(status) = error {
            FailureStatus::from(*status).into()
        } else {
            Self::NoResponse(Box::new(error))
        }
    }
}

impl ApiRequestError {
    /// Returns the HTTP status code, if the server responded.
    #[must_use]
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Status(failure) => Some(failure.code),
            Self::NoResponse(_) => None,
        }
    }

    /// Returns true if the object does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// Returns true if the object already exists.
    #[must_use]
    pub fn is_already_exists(&self) -> bool {
        matches!(self, Self::Status(failure) if failure.reason == "AlreadyExists")
    }

    /// Returns true if the write conflicted with another one.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409) && !self.is_already_exists()
    }

    /// Returns true if the requested resourceVersion has expired (410), so the client must relist.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.code() == Some(410)
    }

    /// Returns true if the server or its Raft group is temporarily unavailable.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.code()
            .is_none_or(|code| matches!(code, 429 | 500 | 502..=504))
    }

    /// Returns false if the request certainly reached no server.
    #[must_use]
    pub fn was_sent(&self) -> bool {
        let Self::NoResponse(error) = self else {
            return true;
        };
        let not_built = matches!(
            **error,
            kube::Error::HttpError(_) | kube::Error::BuildRequest(_) | kube::Error::Auth(_)
        );
        let unconnected = causes(&**error).any(|cause| {
            let sending = cause.downcast_ref::<hyper_util::client::legacy::Error>();
            sending.is_some_and(hyper_util::client::legacy::Error::is_connect)
        });
        !not_built && !unconnected
    }
}

/// Formats an error and its sources on one line, skipping repeated text. Adds a clock skew hint if
/// a certificate has expired or is not yet valid.
#[must_use]
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = String::new();
    for cause in causes(error).map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    // Skip the hint if an inner error already gave a more detailed one.
    if !text.contains("clock")
        && let Some(hint) = explain_validity_error(error, None, None)
    {
        text = format!("{text}: {hint}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhooks_and_policies_are_recognised_whatever_the_message() {
        for (reason, details, expected) in [
            (
                "BadRequest",
                r#"{"causes":[{"reason":"DynamicAdmission"}]}"#,
                true,
            ),
            ("Invalid", r#"{"causes":[{"message":"no"}]}"#, false),
            ("BadRequest", "null", false),
            ("Forbidden", r#"{"kind":"pods"}"#, false),
            (
                "Invalid",
                r#"{"causes":[{"reason":"FieldValueInvalid"}]}"#,
                false,
            ),
        ] {
            let body = format!(
                r#"{{"message":"AdmissionPolicy 'a'","reason":"{reason}","details":{details}}}"#
            );
            let failure = FailureStatus::from_response(400, body.as_bytes());
            assert_eq!(failure.is_dynamic_admission, expected, "{body}");
        }
    }

    #[test]
    fn a_failure_is_read_from_a_status_or_from_plain_text() {
        let status = br#"{"kind":"Status","code":409,"reason":"Conflict","message":"no",
            "details":{"causes":[{"field":"guards[1]"},{"reason":"x"},{"field":"operations[0].spec"}]}}"#;
        let failure = FailureStatus::from_response(409, status);
        let expected = FailureStatus {
            code: 409,
            reason: "Conflict".into(),
            message: "no".into(),
            fields: vec!["guards[1]".into(), "operations[0].spec".into()],
            causes: failure.causes.clone(),
            ..FailureStatus::default()
        };
        assert_eq!(failure.causes[1].reason, "x");
        assert_eq!(failure, expected);
        let plain = FailureStatus::from_response(404, b"404 page not found\n");
        assert_eq!(plain.to_string(), "404 page not found");
        assert_eq!(plain.reason, "HTTP 404");
    }

    #[test]
    fn errors_are_classified() {
        let refused = |code: u16, reason: &str| {
            ApiRequestError::from(FailureStatus {
                code,
                reason: reason.into(),
                ..FailureStatus::default()
            })
        };
        assert!(refused(404, "NotFound").is_not_found());
        assert!(refused(409, "AlreadyExists").is_already_exists());
        assert!(!refused(409, "AlreadyExists").is_conflict());
        assert!(refused(409, "Conflict").is_conflict());
        assert!(refused(410, "Expired").is_expired());
        for (code, passing) in [(429, true), (500, true), (503, true), (403, false)] {
            assert_eq!(refused(code, "").is_transient(), passing, "{code}");
        }
        let broken = kube::Error::ReadEvents(std::io::Error::other("broken"));
        let unreachable = ApiRequestError::from(broken);
        assert!(unreachable.is_transient() && unreachable.was_sent());
    }

    #[test]
    fn an_error_is_printed_with_its_causes() {
        let inner = std::io::Error::other("disk on fire");
        let outer = ApiRequestError::from(kube::Error::ReadEvents(inner));
        let text = "the API server did not respond: Error reading events stream: disk on fire";
        assert_eq!(error_chain(&outer), text);
    }
}
