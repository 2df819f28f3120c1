//! Joining a cluster: a join token authenticates a certificate request and pins the CA.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use stoa_manifests::codec;
use stoa_manifests::token::{JoinRole, JoinToken, TokenError};
use stoa_manifests::wire::{JoinRequest, JoinResponse};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::dialler;
use crate::error::{FailureStatus, error_chain};
use crate::pin;

/// Path of the join endpoint.
const PATH: &str = "/apis/stoa.dev/v1/join";

/// Maximum size of a join response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why a join failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token is malformed.
    #[error("the join token cannot be read")]
    Token(#[from] TokenError),
    /// The token is for the other role.
    #[error("{}", wrong_role_message(*.0))]
    Role(JoinRole),
    /// TLS cannot be set up.
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
    /// The server rejected the request, permanently or temporarily.
    #[error("{}", rejection_message(.server, .failure))]
    Rejected {
        /// The server's address.
        server: String,
        /// The server's error response.
        failure: Box<FailureStatus>,
    },
    /// The server did not respond properly. Another server or a retry may succeed.
    #[error("{server}: {message}")]
    Unreachable {
        /// The server's address.
        server: String,
        /// What went wrong.
        message: String,
    },
}

impl JoinError {
    /// Returns true if another server or a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Rejected { failure, .. } => is_busy(failure),
            Self::Token(_) | Self::Role(_) | Self::Tls(_) => false,
        }
    }
}

const fn is_busy(failure: &FailureStatus) -> bool {
    failure.code >= 500 || failure.code == 429
}

fn rejection_message(server: &str, failure: &FailureStatus) -> String {
    if is_busy(failure) {
        format!("{server}: {failure}")
    } else {
        format!("the server rejected the request: {failure}")
    }
}

fn wrong_role_message(token_role: JoinRole) -> &'static str {
    match token_role {
        JoinRole::Server => "this is a server join token; an agent needs an agent join token",
        JoinRole::Agent => "this is an agent join token; a server needs a server join token",
    }
}

/// Requests a certificate from one server (`https://host:port`). The token is only sent if the
/// server's chain ends in the CA that the token pins.
///
/// # Errors
/// The token is invalid, or the server is untrusted, rejects the request or does not respond within
/// `time_limit`.
pub async fn join(
    server: &str,
    token: &str,
    request: &JoinRequest,
    time_limit: Duration,
) -> Result<JoinResponse, JoinError> {
    let parsed = JoinToken::parse(token)?;
    if Some(parsed.role) != JoinRole::parse(&request.role) {
        return Err(JoinError::Role(parsed.role));
    }
    let tls = TlsConnector::from(Arc::new(pin::config_from_ca_hash(&parsed.ca_hash)?));
    let unreachable = |message: String| JoinError::Unreachable {
        server: server.to_owned(),
        message,
    };
    let exchange = timeout(time_limit, post(server, token, request, tls)).await;
    let exchange = exchange.map_err(|_elapsed| unreachable("no response".to_owned()))?;
    let (code, body) = exchange.map_err(|error| unreachable(error_chain(&error)))?;
    if code == 200 {
        return codec::from_slice(&body).map_err(|error| unreachable(error.to_string()));
    }
    Err(JoinError::Rejected {
        server: server.to_owned(),
        failure: Box::new(FailureStatus::from_response(code, &body)),
    })
}

async fn post(
    server: &str,
    token: &str,
    body: &JoinRequest,
    tls: TlsConnector,
) -> io::Result<(u16, Bytes)> {
    let address = server_host_port(server);
    let stream = TcpStream::connect(&address).await?;
    let stream = tls.connect(pin::server_name(), stream).await?;
    let request = Request::post(PATH)
        .header(header::HOST, &address)
        .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()))
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(serde_json::to_vec(body)?)))
        .map_err(io::Error::other)?;
    let response = dialler::send(Box::new(stream), request).await;
    let response = response.map_err(io::Error::other)?;
    let code = response.status().as_u16();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await;
    Ok((code, body.map_err(io::Error::other)?.to_bytes()))
}

/// Returns the `host:port` of `https://host:port/`. The port defaults to 443.
#[must_use]
pub fn server_host_port(server: &str) -> String {
    let bare = server.split_once("://").map_or(server, |(_, rest)| rest);
    let bare = bare.trim_end_matches('/');
    let port = bare.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    if matches!(port, Some(Ok(_))) {
        bare.to_owned()
    } else {
        format!("{bare}:443")
    }
}

#[cfg(test)]
mod tests;
