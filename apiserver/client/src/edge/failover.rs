//! Client-side failover: if one server is unreachable or unavailable, the next one is tried.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use kube::client::Body;
use tower::{BoxError, Service};

use super::exec_plugin::ExecPlugin;
use super::proxy;
use super::token_file::BearerTokenFile;
use crate::clock::{causes, explain_validity_error};
use crate::error::ApiRequestError;
use crate::proxy::Proxy;

/// Timeout for the response headers while there is another server to try. A leader election takes 2
/// s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// How to connect to one server.
#[derive(Clone, Debug)]
pub struct ServerEndpoint {
    /// The server's address, and the user's credentials.
    pub config: kube::Config,
    /// The proxy to use, if any.
    pub proxy: Option<Proxy>,
}

/// No server responded, or one may have executed the request without responding.
#[derive(Debug, thiserror::Error)]
#[error("{}", .tried.join("; "))]
pub struct NoServerResponded {
    /// Each server that was tried, with its error.
    tried: Vec<String>,
    /// The error from the last server, or else the one about a certificate's dates.
    source: ApiRequestError,
}

/// Finds a [`NoServerResponded`] in the source chain of an error.
#[must_use]
pub fn find_no_response<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a NoServerResponded> {
    causes(error).find_map(|cause| cause.downcast_ref::<NoServerResponded>())
}

impl ServerEndpoint {
    fn client(&self) -> Result<kube::Client, kube::Error> {
        match self.proxy.clone() {
            None => kube::Client::try_from(self.config.clone()),
            Some(proxy) => proxy::client(self.config.clone(), proxy),
        }
    }
}

/// Returns a client that uses the first server and fails over when necessary. A request that may
/// have been executed is only retried if it is idempotent. A 503 means that it was not executed.
///
/// # Errors
/// The credentials are unusable.
pub fn client(mut endpoints: Vec<ServerEndpoint>) -> Result<kube::Client, kube::Error> {
    let user = endpoints.first().map(|it| &it.config.auth_info);
    if let Some(file) = user.and_then(BearerTokenFile::open) {
        let file = file.map_err(kube::Error::Service)?;
        for endpoint in &mut endpoints {
            endpoint.config.auth_info.token_file = None;
            endpoint.config.auth_info.exec = None;
        }
        return Ok(file.wrap(connect(endpoints)?));
    }
    let Some(plugin) = user
        .map_or(Ok(None), ExecPlugin::start)
        .map_err(kube::Error::Service)?
    else {
        return connect(endpoints);
    };
    for endpoint in &mut endpoints {
        plugin.replace_in(&mut endpoint.config.auth_info);
    }
    Ok(plugin.wrap(connect(endpoints)?))
}

fn connect(endpoints: Vec<ServerEndpoint>) -> Result<kube::Client, kube::Error> {
    let Some((first, others)) = endpoints.split_first() else {
        return Err(kube::Error::Service("no server is configured".into()));
    };
    let client = first.client()?;
    if others.is_empty() {
        return Ok(client);
    }
    let namespace = first.config.default_namespace.clone();
    let servers: Vec<LazyServerClient> = endpoints.into_iter().map(LazyServerClient::new).collect();
    if let Some(server) = servers.first() {
        server.client.set(client).ok();
    }
    let failover = Failover {
        servers: servers.into(),
        current: Arc::default(),
    };
    Ok(kube::Client::new(failover, namespace))
}

struct LazyServerClient {
    endpoint: ServerEndpoint,
    /// Built on first use, because that takes a few milliseconds.
    client: OnceLock<kube::Client>,
}

impl LazyServerClient {
    fn new(endpoint: ServerEndpoint) -> Self {
        Self {
            endpoint,
            client: OnceLock::new(),
        }
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let client = match self.client.get() {
            Some(client) => client.clone(),
            None => {
                let created = self.endpoint.client()?;
                self.client.get_or_init(|| created).clone()
            }
        };
        client.send(request).await
    }
}

#[derive(Clone)]
struct Failover {
    servers: Arc<[LazyServerClient]>,
    /// Index of the server that responded last.
    current: Arc<AtomicUsize>,
}

impl Service<Request<Body>> for Failover {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { this.send(request).await })
    }
}

impl Failover {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (parts, body) = request.into_parts();
        let idempotent = is_idempotent(&parts);
        let count = self.servers.len();
        let first = self.current.load(Ordering::Relaxed);
        let order = self.servers.iter().enumerate().cycle().skip(first);
        let mut unavailable = None;
        let mut tried = Vec::new();
        let mut last = None;
        for (attempt, (index, server)) in order.take(count).enumerate() {
            let body = body
                .try_clone()
                .ok_or("a streamed body cannot be sent twice")?;
            let sending = server.send(Request::from_parts(parts.clone(), body));
            let limit = (idempotent && attempt + 1 < count).then_some(RESPONSE_TIMEOUT);
            let refused = match with_timeout(limit, sending).await {
                Ok(response) if response.status() != StatusCode::SERVICE_UNAVAILABLE => {
                    self.current.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(response) => {
                    unavailable = Some(response);
                    continue;
                }
                Err(error) => ApiRequestError::from(error),
            };
            let outcome_unknown = refused.was_sent() && !idempotent;
            let url = server.endpoint.config.cluster_url.to_string();
            tried.push(format!(
                "{}: {}",
                url.trim_end_matches('/'),
                root_cause(&refused)
            ));
            // That one server rejects a certificate's dates says more than that another is down.
            let has_dates =
                |error: &ApiRequestError| explain_validity_error(error, None, None).is_some();
            last = last.filter(has_dates).or(Some(refused));
            if outcome_unknown {
                // The caller can look up the outcome on another server.
                self.current.store((index + 1) % count, Ordering::Relaxed);
                unavailable = None;
                break;
            }
        }
        match (unavailable, last) {
            // Prefer a server's response over connection errors from the others.
            (Some(response), _) => Ok(response),
            (None, Some(source)) => Err(NoServerResponded { tried, source }.into()),
            (None, None) => Err("no server is known".into()),
        }
    }
}

async fn with_timeout(
    limit: Option<Duration>,
    sending: impl Future<Output = Result<Response<Body>, kube::Error>>,
) -> Result<Response<Body>, kube::Error> {
    let Some(limit) = limit else {
        return sending.await;
    };
    let sent = tokio::time::timeout(limit, sending).await;
    let late = |_elapsed| kube::Error::Service(format!("no response within {limit:?}").into());
    sent.map_err(late)?
}

/// Returns true for reads and server-side apply, which are safe to repeat. Exec is also a GET, but
/// has an `Upgrade` header.
fn is_idempotent(parts: &Parts) -> bool {
    let media = parts.headers.get(header::CONTENT_TYPE);
    let applies = media.is_some_and(|it| it.as_bytes().starts_with(b"application/apply-patch"));
    match parts.method {
        Method::GET | Method::HEAD => !parts.headers.contains_key(header::UPGRADE),
        Method::PATCH => applies,
        _ => false,
    }
}

/// Returns the root cause, which is the one that a user can act on.
fn root_cause(error: &ApiRequestError) -> String {
    let innermost = causes(error).last();
    innermost.map_or_else(String::new, ToString::to_string)
}

#[cfg(test)]
mod tests;
