//! Connections to servers outside the cluster: registries, fetched files, webhooks, aggregated servers and
//! identity providers. All share one way to verify a certificate, choose a proxy, follow a redirect and
//! report an error.

mod trust;

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{LOCATION, PROXY_AUTHORIZATION};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use serde::Deserialize;
use tower::{BoxError, ServiceExt};

pub use self::trust::ServerTrust;
use super::dialler::DialledStream;
use super::proxy::{self, CONNECT_TIMEOUT, ProxiedConnection};

/// The most redirects that are followed, as in Go.
pub const REDIRECTS_MAX: usize = 10;

/// How much of a failure's body is read, and for how long.
const FAILURE_BYTES_MAX: usize = 64 << 10;
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of a server's text an error keeps.
const TEXT_CHARS_MAX: usize = 300;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Opens a connection in place of the one to a URL's host.
pub type OutgoingDialFn =
    Arc<dyn Fn() -> BoxFuture<'static, Result<Box<dyn DialledStream>, BoxError>> + Send + Sync>;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum OutgoingError {
    /// Nothing was sent.
    #[error("{}", crate::error_chain(&**.0))]
    Connect(BoxError),
    /// The request or its response broke off, or is too large.
    #[error("{}", crate::error_chain(&**.0))]
    Transfer(BoxError),
    /// The status is no success.
    #[error("the server returned {0}")]
    Status(FailedResponse),
    /// The location is invalid, or leads from HTTPS to plain HTTP.
    #[error("refusing to follow the redirect to {0}")]
    Redirect(String),
    /// There are more than [`REDIRECTS_MAX`].
    #[error("too many redirects")]
    TooManyRedirects,
}

/// The status of a failed response, and what the server says about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedResponse {
    /// The status.
    pub status: StatusCode,
    /// One short line, or empty.
    pub text: String,
}

/// The JSON errors of registries, of Kubernetes and of OAuth.
#[derive(Deserialize)]
struct FailureDocument {
    #[serde(default)]
    errors: Vec<Self>,
    #[serde(alias = "error_description")]
    message: Option<String>,
}

/// An HTTP client with a pool of connections. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct OutgoingClient(Arc<legacy::Client<HttpsConnector<OutgoingConnector>, Full<Bytes>>>);

#[derive(Clone)]
enum OutgoingConnector {
    /// Through the proxy of the environment, if there is one. This verifies it.
    Url(Arc<ClientConfig>),
    Dial(OutgoingDialFn),
}

impl OutgoingClient {
    /// Returns a client for HTTP/1.1, with which each download has a connection of its own.
    #[must_use]
    pub fn new(trust: ServerTrust) -> Self {
        let tls = trust.into_builder().with_no_client_auth();
        let tcp = OutgoingConnector::Url(Arc::new(tls.clone()));
        Self::with_connector((tcp, tls).into())
    }

    /// Returns a client that requires TLS, and offers HTTP/2.
    #[must_use]
    pub fn for_calls(tls: ClientConfig, dial: Option<OutgoingDialFn>) -> Self {
        let by_url = || OutgoingConnector::Url(Arc::new(tls.clone()));
        let tcp = dial.map_or_else(by_url, OutgoingConnector::Dial);
        let builder = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only();
        Self::with_connector(builder.enable_all_versions().wrap_connector(tcp))
    }

    fn with_connector(connector: HttpsConnector<OutgoingConnector>) -> Self {
        // The timer closes idle connections, each of which may hold one of an agent's streams.
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        Self(Arc::new(
            builder.pool_timer(TokioTimer::new()).build(connector),
        ))
    }

    /// Sends a request with an absolute URL.
    ///
    /// # Errors
    /// There is no response.
    pub async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, OutgoingError> {
        if request.uri().scheme_str() == Some("http")
            && let Some(value) = proxy::from_env(request.uri())
                .as_ref()
                .and_then(proxy::authorization)
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, value);
        }
        self.0.request(request).await.map_err(|error| {
            if error.is_connect() {
                OutgoingError::Connect(error.into())
            } else {
                OutgoingError::Transfer(error.into())
            }
        })
    }

    /// Reads a document, and follows redirects.
    ///
    /// # Errors
    /// The server does not return one of at most `bytes_max`.
    pub async fn get(&self, mut url: Uri, bytes_max: usize) -> Result<Bytes, OutgoingError> {
        for _ in 0..=REDIRECTS_MAX {
            let mut request = Request::default();
            url.clone_into(request.uri_mut());
            let response = self.send(request).await?;
            if !response.status().is_redirection() {
                return read_body(response, bytes_max).await;
            }

            let location = response
                .headers()
                .get(LOCATION)
                .and_then(|header| header.to_str().ok());
            let Some(location) = location else {
                return read_body(response, bytes_max).await;
            };
            url = redirect_target(&url, location)
                .ok_or_else(|| OutgoingError::Redirect(location.to_owned()))?;
        }
        Err(OutgoingError::TooManyRedirects)
    }
}

/// Reads the body of a successful response.
///
/// # Errors
/// It is a failure, breaks off, or exceeds `bytes_max`.
pub async fn read_body(
    response: Response<Incoming>,
    bytes_max: usize,
) -> Result<Bytes, OutgoingError> {
    if !response.status().is_success() {
        return Err(OutgoingError::Status(FailedResponse::read(response).await));
    }
    let body = Limited::new(response.into_body(), bytes_max)
        .collect()
        .await;
    Ok(body.map_err(OutgoingError::Transfer)?.to_bytes())
}

/// Returns `None` for a redirect from HTTPS to anything else.
fn redirect_target(from: &Uri, location: &str) -> Option<Uri> {
    let next = resolve_location(from, location).parse::<Uri>().ok();
    next.filter(|next| next.scheme_str() == Some("https") || next.scheme() == from.scheme())
}

/// Returns the URL that the `Location` of a response names.
#[must_use]
pub fn resolve_location(from: &Uri, location: &str) -> String {
    let scheme = from.scheme_str().unwrap_or_default();
    let server = format!(
        "{scheme}://{}",
        from.authority().map_or("", |it| it.as_str())
    );
    let is_scheme = |text: &str| {
        text.bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))
    };
    if location
        .split_once("://")
        .is_some_and(|(start, _)| is_scheme(start))
    {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{server}{location}")
    } else if location.starts_with('?') {
        format!("{server}{}{location}", from.path())
    } else {
        let directory = from.path().rsplit_once('/').map_or("", |(start, _)| start);
        format!("{server}{directory}/{location}")
    }
}

/// Connects to the host of a URL, without a proxy.
///
/// # Errors
/// It cannot be resolved or reached.
pub async fn dial(url: Uri) -> Result<Box<dyn DialledStream>, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    Ok(Box::new(tcp.oneshot(url).await?.into_inner()))
}

impl FailedResponse {
    /// Reads the text of a failed response.
    pub async fn read(response: Response<Incoming>) -> Self {
        let status = response.status();
        let body = Limited::new(response.into_body(), FAILURE_BYTES_MAX).collect();
        match tokio::time::timeout(FAILURE_TIMEOUT, body).await {
            Ok(Ok(body)) => Self {
                status,
                text: failure_text(&body.to_bytes()),
            },
            Ok(Err(_)) | Err(_) => status.into(),
        }
    }
}

/// Of markup, only the message of an object store is kept: the rest repeats the signed request.
fn failure_text(body: &[u8]) -> String {
    let document = stoa_manifests::codec::from_slice::<FailureDocument>(body).ok();
    let message = document.and_then(|it| {
        it.message
            .or_else(|| it.errors.into_iter().find_map(|it| it.message))
    });
    let text = message.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
    let text = if text.trim_start().starts_with('<') {
        text.split('<')
            .find_map(|it| it.strip_prefix("Message>"))
            .unwrap_or_default()
    } else {
        &text
    };
    let printable = text
        .trim()
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it });
    printable.take(TEXT_CHARS_MAX).collect()
}

impl From<StatusCode> for FailedResponse {
    fn from(status: StatusCode) -> Self {
        Self {
            status,
            text: String::new(),
        }
    }
}

impl fmt::Display for FailedResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.text.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.status, self.text)
    }
}

impl tower::Service<Uri> for OutgoingConnector {
    type Response = ProxiedConnection;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<ProxiedConnection, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let route = self.clone();
        Box::pin(async move {
            Ok(match (route, proxy::from_env(&url)) {
                (Self::Dial(dial), _) => ProxiedConnection::tunnel(dial().await?),
                (Self::Url(_), None) => ProxiedConnection::tunnel(dial(url).await?),
                (Self::Url(tls), Some(proxy)) => proxy::connect(proxy, tls, url).await?,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn redirects_never_downgrade_to_http() {
        let table = [
            ("https://a/x/y", "z", Some("https://a/x/z")),
            ("https://a/x/y", "/z?q=1", Some("https://a/z?q=1")),
            ("https://a", "z", Some("https://a/z")),
            ("https://a/x", "//b/z", Some("https://b/z")),
            ("https://a/x", "https://b/z", Some("https://b/z")),
            ("https://a/x", "http://b/z", None),
            ("http://a/x", "http://b/z", Some("http://b/z")),
            ("https://a/x", "file:///etc/passwd", None),
        ];
        for (from, location, expected) in table {
            let found = super::redirect_target(&from.parse().unwrap(), location);
            assert_eq!(
                found,
                expected.map(|uri| uri.parse().unwrap()),
                "{location}"
            );
        }
    }

    #[test]
    fn a_failure_keeps_one_line_of_the_servers_text() {
        for (body, text) in [
            (
                r#"{"errors": [{"code": "DENIED", "message": "token expired"}]}"#,
                "token expired",
            ),
            (r#"{"kind": "Status", "message": "no"}"#, "no"),
            ("out of\n\u{1b}memory\n", "out of  memory"),
            (
                "<Error><Message>Expired</Message><Signature>x</Signature></Error>",
                "Expired",
            ),
            ("<html><body>Bad Gateway</body></html>", ""),
        ] {
            assert_eq!(super::failure_text(body.as_bytes()), text);
        }
    }
}
