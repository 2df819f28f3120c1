//! `OperatorError`: an error response with the status code that Mesos would use.

use http::StatusCode;
use stoa_client::FailureStatus;
use stoa_client::transaction::UnresolvedTransaction;
use stoa_mesos_listener::{MesosResponse, text};

/// An error response of the operator API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperatorError {
    /// The HTTP status code.
    pub(crate) code: StatusCode,
    /// What was wrong, and what to do.
    pub(crate) message: String,
}

impl OperatorError {
    /// Creates an error with this status code.
    pub(crate) fn new(code: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    /// 400 Bad Request.
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// 409 Conflict.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// 501 Not Implemented, for features that Stoa lacks.
    pub(crate) fn not_implemented(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    /// 503 Service Unavailable: a retry may succeed.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// 403 Forbidden.
    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }
}

/// Converts the API's rejection of a write.
impl From<FailureStatus> for OperatorError {
    fn from(failure: FailureStatus) -> Self {
        let code = match failure.code {
            403 => StatusCode::FORBIDDEN,
            404 => StatusCode::NOT_FOUND,
            409 => StatusCode::CONFLICT,
            // Mesos clients retry only on 503.
            429 | 503 | 504 => StatusCode::SERVICE_UNAVAILABLE,
            500..=502 | 505.. => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(code, failure.message)
    }
}

impl From<UnresolvedTransaction> for OperatorError {
    fn from(unresolved: UnresolvedTransaction) -> Self {
        let outcome = if unresolved.may_be_written {
            "but it may have been applied"
        } else {
            "and nothing was changed"
        };
        let error = stoa_client::error_chain(&unresolved.last_error);
        Self::unavailable(format!("The change was not confirmed, {outcome}: {error}"))
    }
}

impl From<OperatorError> for MesosResponse {
    fn from(error: OperatorError) -> Self {
        text(error.code, error.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_failures_map_to_503() {
        for (code, expected) in [
            (403, 403),
            (404, 404),
            (409, 409),
            (422, 400),
            (429, 503),
            (500, 500),
            (503, 503),
            (504, 503),
        ] {
            let failure = FailureStatus {
                code,
                ..FailureStatus::default()
            };
            assert_eq!(
                OperatorError::from(failure).code.as_u16(),
                expected,
                "{code}"
            );
        }
    }
}
