//! Joins a running cluster as a server: the client's side of `POST .../join`.
//!
//! The new server knows no certificate yet. The token contains the SHA-256 of the cluster's CA
//! certificate, and is only sent over a connection whose certificate chain ends in that one.

use std::time::Duration;

use http::Uri;
use stoa_client::JoinError;
use stoa_manifests::wire::{JoinRequest, JoinResponse};
use tokio::time::{Instant, sleep};

/// How long to wait for the leader to add the member. An election may delay it.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a failure is retried. A load balancer needs a few seconds to notice a dead server.
const RETRY_DURATION: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Why a server cannot join.
#[derive(Debug, thiserror::Error)]
pub enum ServerJoinError {
    /// The token is malformed.
    #[error("--token: {0}")]
    Token(#[from] stoa_manifests::token::TokenError),
    /// Nothing was sent, because the token is for agents or TLS cannot be set up.
    #[error(transparent)]
    Unsent(JoinError),
    /// The URL is malformed.
    #[error("--join {0:?} is not a server URL such as https://host:7443")]
    Url(String),
    /// The server is unreachable, or belongs to a different cluster than the token.
    #[error("{url} is unreachable or does not belong to the token's cluster: {detail}")]
    Unreachable {
        /// Its URL.
        url: String,
        /// What happened.
        detail: String,
    },
    /// The server rejected the request.
    #[error("{url} rejected the join request ({code}): {message}")]
    Refused {
        /// Its URL.
        url: String,
        /// HTTP status.
        code: u16,
        /// Its message.
        message: String,
    },
}

/// Sends a join request for this server to the server at `url`.
///
/// # Errors
/// The token or URL is malformed, or the server is untrusted, is unreachable, or rejects the
/// request.
pub(crate) async fn join_cluster(
    url: &str,
    token: &str,
    request: &JoinRequest,
) -> Result<JoinResponse, ServerJoinError> {
    let parsed = url.parse::<Uri>();
    if !parsed.is_ok_and(|uri| uri.scheme_str() == Some("https") && uri.host().is_some()) {
        return Err(ServerJoinError::Url(url.to_owned()));
    }
    let started = Instant::now();
    let joined = loop {
        match stoa_client::join(url, token, request, JOIN_TIMEOUT).await {
            Err(error) if error.is_transient() && started.elapsed() < RETRY_DURATION => {
                sleep(RETRY_DELAY).await;
            }
            outcome => break outcome,
        }
    };
    joined.map_err(|error| match error {
        JoinError::Token(error) => ServerJoinError::Token(error),
        JoinError::Role(_) | JoinError::Tls(_) => ServerJoinError::Unsent(error),
        JoinError::Rejected { server, failure } => ServerJoinError::Refused {
            url: server,
            code: failure.code,
            message: failure.message,
        },
        JoinError::Unreachable { server, message } => ServerJoinError::Unreachable {
            url: server,
            detail: message,
        },
    })
}
