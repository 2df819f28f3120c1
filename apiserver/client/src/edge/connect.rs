//! Builds a `kube::Client` that fails over between the cluster's servers.

mod response_body;

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::request::Parts;
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{self, Client as HyperClient};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::Body;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, ServiceExt};

use super::ambient::now_s;
use super::servers::SharedServerList;
use crate::clock::{Validity, explain_validity_error};
use crate::error::error_chain;
use crate::pin;
use response_body::FailoverBody;

/// TCP connect timeout. Within one data centre even a tenth of this would be slow.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the TCP and TLS handshakes together. The kernel of a frozen server still accepts
/// connections, so a TCP timeout is not enough. It is generous because thousands of agents may
/// connect at once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the response headers. Longer than a leader election takes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// HTTP/2 keep-alive interval and timeout. For a client with an open watch, this is the only way to
/// detect a frozen or unreachable server.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// A request extension that overrides how one request is routed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestRouting {
    /// Fails over to the next server if the response has not started within this time. Only for
    /// idempotent requests.
    FastFailover(Duration),
    /// Sends the request to this server only, with this timeout for the response headers. The
    /// outcome does not affect other requests.
    Pinned(String, Duration),
}

/// Sends each request to the current server, and fails over if that server is unavailable.
#[derive(Clone)]
struct FailoverTransport {
    tls: watch::Receiver<Arc<rustls::ClientConfig>>,
    pool: Arc<Mutex<Arc<TlsConnectionPool>>>,
    servers: SharedServerList,
}

type Connector = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, BoxError>;

/// A pool of connections that share one TLS configuration.
struct TlsConnectionPool {
    client: HyperClient<Connector, Body>,
    tls: Arc<rustls::ClientConfig>,
    /// Validity period of the client certificate.
    cert_validity: Option<Validity>,
}

/// A connection failed because a certificate has expired or is not yet valid.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct CertValidityError {
    message: String,
    source: legacy::Error,
}

/// Why the client abandoned a request that the server may have received.
#[derive(Debug, thiserror::Error)]
enum RequestAbandoned {
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("other requests found this server to be unavailable")]
    FailedOver,
}

/// Returns a client for the servers. `tls` holds the trusted CAs and the client certificate.
#[must_use]
pub fn connect(tls: rustls::ClientConfig, servers: SharedServerList) -> kube::Client {
    // The receiver keeps the last value after the sender is dropped.
    connect_with(watch::channel(Arc::new(tls)).1, servers)
}

/// Like [`connect`], but the TLS configuration can be replaced. Later requests use new connections;
/// responses in progress are not affected.
#[must_use]
pub fn connect_with(
    tls: watch::Receiver<Arc<rustls::ClientConfig>>,
    servers: SharedServerList,
) -> kube::Client {
    let pool = TlsConnectionPool::new(Arc::clone(&tls.borrow()));
    let transport = FailoverTransport {
        tls,
        pool: Arc::new(Mutex::new(Arc::new(pool))),
        servers,
    };
    kube::Client::new(transport, "default")
}

impl TlsConnectionPool {
    fn new(tls: Arc<rustls::ClientConfig>) -> Self {
        let mut http = HttpConnector::new();
        http.enforce_http(false);
        http.set_nodelay(true);
        http.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config((*tls).clone())
            .https_only()
            .with_server_name_resolver(FixedServerNameResolver::new(pin::server_name()))
            .enable_http1()
            .enable_http2()
            .wrap_connector(http)
            .map_future(|opening| async move {
                let late =
                    |_| Err(format!("no TLS connection within {HANDSHAKE_TIMEOUT:?}").into());
                timeout(HANDSHAKE_TIMEOUT, opening)
                    .await
                    .unwrap_or_else(late)
            });
        let client = HyperClient::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .http2_keep_alive_interval(PING_INTERVAL)
            .http2_keep_alive_timeout(PING_TIMEOUT)
            .http2_keep_alive_while_idle(true)
            .build(Connector::new(connector));
        Self {
            client,
            cert_validity: Validity::from_client_cert(&*tls.client_auth_cert_resolver),
            tls,
        }
    }

    fn explain_error(&self, source: legacy::Error) -> BoxError {
        match explain_validity_error(&source, self.cert_validity, Some(now_s())) {
            Some(message) => CertValidityError { message, source }.into(),
            None => source.into(),
        }
    }
}

impl Service<Request<Body>> for FailoverTransport {
    type Response = Response<FailoverBody>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { this.send(request).await })
    }
}

/// Why a request to one server failed.
struct SendFailure {
    error: BoxError,
    /// True if the server may have received the request.
    is_sent: bool,
}

impl FailoverTransport {
    async fn send(&self, request: Request<Body>) -> Result<Response<FailoverBody>, BoxError> {
        let (parts, body) = request.into_parts();
        let pool = self.pool();
        let routing = parts.extensions.get::<RequestRouting>().cloned();
        match routing {
            Some(RequestRouting::Pinned(server, time_limit)) => {
                let request = request_to(&server, parts, body)?;
                let response = timeout(time_limit, pool.client.request(request)).await;
                let response =
                    response.map_err(|_elapsed| RequestAbandoned::Timeout(time_limit))?;
                let response = response.map_err(|error| pool.explain_error(error))?;
                Ok(response.map(FailoverBody::detached))
            }
            Some(RequestRouting::FastFailover(time_limit)) => {
                self.try_all(&pool, parts, body, time_limit, true).await
            }
            None => {
                self.try_all(&pool, parts, body, RESPONSE_TIMEOUT, false)
                    .await
            }
        }
    }

    /// Tries every server once. A request that may have been received is only resent if
    /// `idempotent` is set, because only the caller knows whether that is safe.
    async fn try_all(
        &self,
        pool: &TlsConnectionPool,
        parts: Parts,
        body: Body,
        time_limit: Duration,
        idempotent: bool,
    ) -> Result<Response<FailoverBody>, BoxError> {
        let mut last = None;
        for _ in 0..self.servers.count() {
            let server = self.servers.current();
            let body = body
                .try_clone()
                .ok_or("a streamed body cannot be sent twice")?;
            let request = request_to(&server.url, parts.clone(), body)?;
            match self.send_to(pool, &server.url, request, time_limit).await {
                Ok(response) if response.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    self.servers.record_success(&server);
                    let servers = self.servers.clone();
                    return Ok(response.map(|body| FailoverBody::bound_to(body, server, servers)));
                }
                Ok(response) => {
                    self.servers
                        .fail_over(&server, "temporarily unavailable (503)");
                    last = Some(Ok(response.map(FailoverBody::detached)));
                }
                Err(SendFailure { error, is_sent }) => {
                    self.servers.fail_over(&server, &error_chain(&*error));
                    if is_sent && !idempotent {
                        return Err(error);
                    }
                    // Prefer a server's response over another server's connection error.
                    if !matches!(last, Some(Ok(_))) {
                        last = Some(Err(error));
                    }
                }
            }
        }
        last.unwrap_or_else(|| Err("no server is known".into()))
    }

    /// Sends the request to one server. Gives up early if another request fails over from that
    /// server in the meantime.
    async fn send_to(
        &self,
        pool: &TlsConnectionPool,
        server: &str,
        request: Request<Body>,
        limit: Duration,
    ) -> Result<Response<Incoming>, SendFailure> {
        let abandoned = |reason: RequestAbandoned| SendFailure {
            error: reason.into(),
            is_sent: true,
        };
        let failed_over = Box::pin(self.servers.clone().failed_over_from(server.to_owned()));
        tokio::select! {
            biased;
            response = timeout(limit, pool.client.request(request)) => match response {
                Ok(response) => response.map_err(|error| SendFailure {
                    is_sent: !error.is_connect(),
                    error: pool.explain_error(error),
                }),
                Err(_elapsed) => Err(abandoned(RequestAbandoned::Timeout(limit))),
            },
            () = failed_over => Err(abandoned(RequestAbandoned::FailedOver)),
        }
    }

    /// Returns the connection pool for the current TLS configuration.
    fn pool(&self) -> Arc<TlsConnectionPool> {
        let tls = Arc::clone(&self.tls.borrow());
        let mut pool = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        if !Arc::ptr_eq(&pool.tls, &tls) {
            *pool = Arc::new(TlsConnectionPool::new(tls));
        }
        Arc::clone(&pool)
    }
}

fn request_to(server: &str, parts: Parts, body: Body) -> Result<Request<Body>, http::Error> {
    let mut request = Request::from_parts(parts, body);
    *request.uri_mut() = absolute_uri(server, request.uri().path_and_query())?;
    Ok(request)
}

fn absolute_uri(server: &str, path: Option<&PathAndQuery>) -> Result<Uri, http::Error> {
    let mut parts = server.parse::<Uri>()?.into_parts();
    parts.scheme.get_or_insert(Scheme::HTTPS);
    let root = || PathAndQuery::from_static("/");
    parts.path_and_query = Some(path.cloned().unwrap_or_else(root));
    Ok(Uri::from_parts(parts)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_go_to_the_current_server() {
        let path = PathAndQuery::from_static("/apis?x=y");
        for server in ["https://a:1", "a:1"] {
            assert_eq!(
                absolute_uri(server, Some(&path)).unwrap(),
                "https://a:1/apis?x=y"
            );
        }
    }
}
