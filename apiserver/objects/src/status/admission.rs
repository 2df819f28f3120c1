//! Errors of admission: denials by webhooks and policies, and the internal errors that make the
//! engine recompute a write.

use serde_json::Value;
use stoa_manifests::wire::DYNAMIC_ADMISSION_CAUSE;

use super::{GroupResource, InternalReason, StatusCause, StatusError};

/// Reasons that clients know.
const REASONS: [&str; 13] = [
    "AlreadyExists",
    "BadRequest",
    "Conflict",
    "Forbidden",
    "Gone",
    "InternalError",
    "Invalid",
    "NotFound",
    "RequestEntityTooLarge",
    "ServiceUnavailable",
    "Timeout",
    "TooManyRequests",
    "Unauthorized",
];

impl StatusError {
    /// A webhook denied the request. As in Kubernetes, a code that is not an HTTP error
    /// becomes 400.
    #[must_use]
    pub fn webhook_denied(webhook: &str, status: &Value) -> Self {
        let code = status["code"]
            .as_u64()
            .and_then(|code| u16::try_from(code).ok());
        let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);
        let word = |field: &str| status[field].as_str().unwrap_or_default();
        let intro = format!("admission webhook {webhook:?} denied the request");
        let text = match (word("message"), word("reason")) {
            ("", "") => format!("{intro} without explanation"),
            ("", reason) => format!("{intro}: {reason}"),
            (message, _) => format!("{intro}: {message}"),
        };
        Self::new(code, known_reason(word("reason")), text).with_webhook_cause()
    }

    /// A webhook could not be called, or its response cannot be used.
    #[must_use]
    pub fn webhook_failed(problem: String) -> Self {
        Self::internal(problem).with_webhook_cause()
    }

    fn with_webhook_cause(self) -> Self {
        let cause = StatusCause {
            reason: DYNAMIC_ADMISSION_CAUSE,
            message: self.message().to_owned(),
            field: String::new(),
        };
        self.with_causes(vec![cause])
    }

    /// A policy denied the request. `reason` defaults to `Invalid` unless it is one that policies
    /// may set.
    #[must_use]
    pub fn policy_denied(gr: &GroupResource, name: &str, reason: &str, message: String) -> Self {
        let (code, reason) = match reason {
            "Unauthorized" => (401, "Unauthorized"),
            "Forbidden" => (403, "Forbidden"),
            "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
            _ => (422, "Invalid"),
        };
        let text = format!("{gr} \"{name}\" is forbidden: {message}");
        let cause = StatusCause {
            reason: DYNAMIC_ADMISSION_CAUSE,
            message,
            field: String::new(),
        };
        Self::new(code, reason, text)
            .with_object(gr, name)
            .with_causes(vec![cause])
    }

    /// The write needs a webhook response that has not been received yet.
    #[must_use]
    pub fn webhook_pending() -> Self {
        Self::new(500, "Undecided", "a webhook has not responded yet")
            .with_internal(InternalReason::WebhookPending)
    }

    /// The CRD changed while the write was being computed.
    #[must_use]
    pub fn crd_changed() -> Self {
        const TEXT: &str = "the CustomResourceDefinition changed during the request; try again";
        Self::conflict_text(TEXT)
            .retry_after(1)
            .with_internal(InternalReason::CrdChanged)
    }

    /// Returns true if the write must be recomputed with the new CRD.
    #[must_use]
    pub fn is_crd_changed(&self) -> bool {
        self.0.internal == Some(InternalReason::CrdChanged)
    }

    /// Returns true if the write must be recomputed once the webhooks have responded.
    #[must_use]
    pub fn is_webhook_pending(&self) -> bool {
        self.0.internal == Some(InternalReason::WebhookPending)
    }
}

fn known_reason(reason: &str) -> &'static str {
    REASONS
        .into_iter()
        .find(|known| *known == reason)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_webhook_cannot_imitate_a_changed_crd() {
        let changed = StatusError::crd_changed().with_path_prefix("operations[0]");
        assert!(changed.is_crd_changed());
        assert!(!StatusError::webhook_denied("w", &changed.to_status()).is_crd_changed());
    }

    #[test]
    fn denials() {
        for (status, code, reason, message) in [
            (
                Value::Null,
                400,
                "",
                "admission webhook \"w\" denied the request without explanation",
            ),
            (
                json!({"code": 200, "reason": "Nope"}),
                400,
                "",
                "admission webhook \"w\" denied the request: Nope",
            ),
            (
                json!({"code": 403, "reason": "Forbidden", "message": "no"}),
                403,
                "Forbidden",
                "admission webhook \"w\" denied the request: no",
            ),
        ] {
            let failure = StatusError::webhook_denied("w", &status);
            assert_eq!(
                (failure.code(), failure.reason(), failure.message()),
                (code, reason, message)
            );
            assert_eq!(failure.0.causes[0].reason, DYNAMIC_ADMISSION_CAUSE);
        }
        assert!(
            StatusError::webhook_pending()
                .with_path_prefix("operations[0]")
                .is_webhook_pending()
        );
        assert!(
            StatusError::crd_changed()
                .with_path_prefix("operations[0]")
                .is_crd_changed()
        );
    }
}
