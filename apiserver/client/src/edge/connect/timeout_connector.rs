//! An HTTPS connector with one timeout for the TCP and TLS handshakes.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::time::timeout;
use tower::{BoxError, Service};

/// Timeout for the TCP and TLS handshakes together. The kernel of a frozen server still accepts
/// connections, so a TCP timeout is not enough. It is generous because thousands of agents may
/// connect at once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens connections with a handshake timeout.
#[derive(Clone)]
pub(super) struct TimeoutConnector(pub(super) HttpsConnector<HttpConnector>);

/// The server accepted the connection but did not complete the TLS handshake.
#[derive(Debug, thiserror::Error)]
#[error("no TLS connection within {HANDSHAKE_TIMEOUT:?}")]
struct TlsHandshakeTimeout;

impl Service<Uri> for TimeoutConnector {
    type Response = <HttpsConnector<HttpConnector> as Service<Uri>>::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let opening = self.0.call(server);
        Box::pin(async move {
            let opened = timeout(HANDSHAKE_TIMEOUT, opening).await;
            opened.unwrap_or_else(|_elapsed| Err(TlsHandshakeTimeout.into()))
        })
    }
}
