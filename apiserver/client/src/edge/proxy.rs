//! Connecting through a proxy: `CONNECT` for HTTPS, absolute-form URIs for plain HTTP, SOCKS5 for
//! both.

mod connection;
mod socks;
#[cfg(test)]
mod tests;
mod tunnel;

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderName, Uri};
use hyper_util::client::legacy::Client as HyperClient;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt};
use kube::config::AuthInfo;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service, ServiceBuilder};

use crate::proxy::{Proxy, ProxyEnv, ProxyProtocol};
use connection::{ProxiedConnection, ProxyStream};

/// Default timeout for connecting through the proxy.
const LIMIT: Duration = Duration::from_secs(30);

/// Why connecting through a proxy failed.
#[derive(Debug, thiserror::Error)]
pub enum ProxyConnectError {
    /// The proxy is unreachable, or the connection to it broke.
    #[error("the proxy {0} is unreachable")]
    Unreached(Proxy, #[source] io::Error),
    /// The proxy refused to open a tunnel.
    #[error("the proxy {0} refused: {1}")]
    Refused(Proxy, String),
    /// The proxy timed out.
    #[error("the proxy {0} did not connect to the server within {1:?}")]
    Timeout(Proxy, Duration),
}

/// Returns the proxy that the environment variables select for a server.
#[must_use]
pub fn of_environment(server: &Uri) -> Option<Proxy> {
    ProxyEnv::read(|name| std::env::var(name).ok()).proxy_for(server)
}

/// Returns a client for `config` that connects through `proxy`.
///
/// # Errors
/// The credentials or certificates in `config` are unusable.
pub fn client(mut config: kube::Config, proxy: Proxy) -> Result<kube::Client, kube::Error> {
    let is_plain = config.cluster_url.scheme_str() == Some("http");
    if let Some(header) = tunnel::authorization(&proxy)
        && is_plain
        && proxy.protocol != ProxyProtocol::Socks
    {
        // Plain HTTP has no CONNECT request, so every request carries the header.
        let name = HeaderName::from_static("proxy-authorization");
        config.headers.push((name, header));
    }
    let dialer = ProxyConnector(Arc::new(Route {
        tls: tls(&config, &proxy)?,
        limit: config.connect_timeout.unwrap_or(LIMIT),
        proxy,
    }));
    let connector = config.rustls_https_connector_with_connector(dialer)?;
    let client: HyperClient<_, Body> = HyperClient::builder(TokioExecutor::new()).build(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client);
    Ok(kube::Client::new(service, config.default_namespace))
}

/// Returns the TLS connector for an HTTPS proxy. Like kubectl, it trusts the cluster's CAs, or the
/// system roots if the cluster has none. No client certificate is sent.
fn tls(config: &kube::Config, proxy: &Proxy) -> Result<Option<TlsConnector>, kube::Error> {
    if proxy.protocol != ProxyProtocol::Https {
        return Ok(None);
    }
    let mut bare = config.clone();
    bare.auth_info = AuthInfo::default();
    let tls = bare.rustls_client_config()?;
    Ok(Some(TlsConnector::from(Arc::new(tls))))
}

struct Route {
    proxy: Proxy,
    tls: Option<TlsConnector>,
    limit: Duration,
}

/// Opens connections to servers.
#[derive(Clone)]
struct ProxyConnector(Arc<Route>);

impl Service<Uri> for ProxyConnector {
    type Response = ProxiedConnection;
    type Error = ProxyConnectError;
    type Future = BoxFuture<'static, Result<ProxiedConnection, ProxyConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ProxyConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let route = Arc::clone(&self.0);
        Box::pin(async move {
            let limit = route.limit;
            let opened = tokio::time::timeout(limit, route.open(&server)).await;
            opened.unwrap_or_else(|_elapsed| {
                Err(ProxyConnectError::Timeout(route.proxy.clone(), limit))
            })
        })
    }
}

impl Route {
    async fn open(&self, server: &Uri) -> Result<ProxiedConnection, ProxyConnectError> {
        let mut wire = self.dial().await.map_err(|error| self.unreached(error))?;
        let is_plain = server.scheme_str() == Some("http");
        let host = server.host().unwrap_or_default();
        let port = server.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let opened = match self.proxy.protocol {
            ProxyProtocol::Socks => socks::open(&mut wire, &self.proxy, host, port).await,
            ProxyProtocol::Http | ProxyProtocol::Https if is_plain => {
                return Ok(ProxiedConnection::forwarding(wire));
            }
            ProxyProtocol::Http | ProxyProtocol::Https => {
                tunnel::open(&mut wire, &self.proxy, host, port).await
            }
        };
        match opened.map_err(|error| self.unreached(error))? {
            None => Ok(ProxiedConnection::through(wire)),
            Some(refusal) => Err(ProxyConnectError::Refused(self.proxy.clone(), refusal)),
        }
    }

    /// Connects to the proxy itself.
    async fn dial(&self) -> io::Result<ProxyStream> {
        let Proxy { host, port, .. } = &self.proxy;
        let stream = TcpStream::connect((host.as_str(), *port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(tls.connect(name, stream).await?))
    }

    fn unreached(&self, error: io::Error) -> ProxyConnectError {
        ProxyConnectError::Unreached(self.proxy.clone(), error)
    }
}
