//! Fetch errors, with messages that say how to fix the problem.

use std::io;
use std::time::Duration;

use http::StatusCode;
use stoa_client::edge::outgoing::FailedResponse;

/// Why a file could not be fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// The request is invalid, so retrying cannot help.
    #[error("{0}")]
    Invalid(String),
    /// The server responded with an unexpected status.
    #[error("the server returned {code}{hint}", code = .0, hint = hint(.0))]
    HttpStatus(FailedResponse),
    /// The server is overloaded or limits the request rate, and has sent `Retry-After`.
    #[error("the server returned {status}, and requests a retry in {} s", after.as_secs())]
    RetryLater {
        /// The response's status.
        status: StatusCode,
        /// How long to wait.
        after: Duration,
    },
    /// The connection failed or the server did not respond.
    #[error("the server is unreachable: {0}")]
    Unreachable(String),
    /// No data arrived for this many seconds.
    #[error("no data received for {0} seconds")]
    Stalled(u64),
    /// The transfer ended prematurely.
    #[error("the transfer was interrupted after {got} bytes: {why}")]
    Interrupted {
        /// Bytes received.
        got: u64,
        /// The cause.
        why: String,
    },
    /// The file's digest does not match the digest that the task expects.
    #[error("its digest is sha256:{found}, but the task expects sha256:{wanted}")]
    DigestMismatch {
        /// The digest of the downloaded file.
        found: String,
        /// The digest that the task expects.
        wanted: String,
    },
    /// The files exceed the task's disk request.
    #[error(
        "the task's files take more than the {0} bytes of disk that it requests; increase \
         spec.resources.disk"
    )]
    OverQuota(u64),
    /// The agent's disk is too full.
    #[error(
        "not enough disk space on the agent: {free} bytes are free, and the agent keeps a reserve"
    )]
    NoSpace {
        /// The free disk space, in bytes.
        free: u64,
    },
    /// A local file cannot be read or written.
    #[error("the agent cannot {what}")]
    Disk {
        /// The operation that failed.
        what: String,
        /// The I/O error.
        source: io::Error,
    },
    /// The archive cannot be extracted.
    #[error("it cannot be unpacked: {0}. To keep it packed, write extract: false")]
    UnpackFailed(String),
    /// The fetch was cancelled.
    #[error("the fetch was cancelled")]
    Cancelled,
}

/// The longest `Retry-After` that a download waits for. After a longer one it fails, so that the
/// task's status shows the reason.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

impl FetchError {
    /// Returns how long to wait before a retry, given the planned delay. Returns `None` if there
    /// must be no retry.
    pub(crate) fn retry_delay(&self, planned: Duration) -> Option<Duration> {
        if let Self::RetryLater { after, .. } = self {
            return (*after <= RETRY_AFTER_MAX).then(|| planned.max(*after));
        }
        self.is_transient().then_some(planned)
    }

    /// Returns a function that wraps an I/O error from the local operation that `what` describes.
    pub(crate) fn disk(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Disk { what, source }
    }

    /// Whether a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::HttpStatus(FailedResponse { status, .. }) | Self::RetryLater { status, .. } => {
                matches!(status.as_u16(), 408 | 425 | 429 | 500 | 502..=504)
            }
            Self::Unreachable(_) | Self::Stalled(_) | Self::Interrupted { .. } => true,
            Self::Invalid(_)
            | Self::DigestMismatch { .. }
            | Self::OverQuota(_)
            | Self::NoSpace { .. }
            | Self::Disk { .. }
            | Self::UnpackFailed(_)
            | Self::Cancelled => false,
        }
    }
}

/// Returns advice for the user about an HTTP status.
fn hint(failure: &FailedResponse) -> &'static str {
    match failure.status.as_u16() {
        401 | 403 => {
            "; it requires valid credentials, which can be given in the URL: \
             https://USER:PASSWORD@HOST/PATH"
        }
        404 | 410 => "; there is no such file",
        407 => {
            "; the proxy requires credentials, which can be given in the agent's HTTP_PROXY and \
             HTTPS_PROXY"
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_errors_are_retried() {
        let responded = |code| FetchError::HttpStatus(StatusCode::from_u16(code).unwrap().into());
        for (code, expected) in [
            (404, false),
            (403, false),
            (501, false),
            (503, true),
            (429, true),
        ] {
            assert_eq!(responded(code).is_transient(), expected, "{code}");
        }
        assert!(FetchError::Stalled(60).is_transient());
        assert!(!FetchError::OverQuota(1).is_transient());
        assert_eq!(
            responded(404).to_string(),
            "the server returned 404 Not Found; there is no such file"
        );
    }
}
