//! Connecting through a proxy: `CONNECT` for HTTPS, absolute-form URIs for plain HTTP, SOCKS5 for
//! both.

mod connection;
#[cfg(test)]
mod tests;

use std::future::{Ready, ready};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use http::{HeaderName, HeaderValue, Uri};
use hyper_util::client::legacy::Client as HyperClient;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt};
use kube::config::AuthInfo;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::io::InspectReader;
use tower::{BoxError, Service, ServiceBuilder, ServiceExt, service_fn};

use crate::proxy::{Proxy, ProxyProtocol};
pub(super) use connection::ProxiedConnection;
use connection::ProxyStream;

/// Default timeout for connecting through the proxy.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why connecting through a proxy failed.
#[derive(Debug, thiserror::Error)]
pub enum ProxyConnectError {
    /// The proxy is unreachable, or the connection to it broke.
    #[error("the proxy {0} is unreachable")]
    Unreachable(Proxy, #[source] io::Error),
    /// The proxy refused to open a tunnel.
    #[error("the proxy {0} refused: {1}")]
    Refused(Proxy, String),
    /// The proxy timed out.
    #[error("the proxy {0} did not connect to the server within {1:?}")]
    Timeout(Proxy, Duration),
}

/// Returns the proxy that the environment variables select for a server.
#[must_use]
pub fn from_env(server: &Uri) -> Option<Proxy> {
    Proxy::for_server(server, |name| std::env::var(name).ok())
}

/// Returns a client for `config` that connects through `proxy`.
///
/// # Errors
/// The credentials or certificates in `config` are unusable.
pub fn client(mut config: kube::Config, proxy: Proxy) -> Result<kube::Client, kube::Error> {
    let is_plain = config.cluster_url.scheme_str() == Some("http");
    if let Some(header) = authorization(&proxy)
        && is_plain
    {
        // Plain HTTP has no CONNECT request, so every request carries the header.
        let name = HeaderName::from_static("proxy-authorization");
        config.headers.push((name, header));
    }
    let route = Arc::new(ProxyRoute {
        tls: tls_connector(&config, &proxy)?,
        timeout: config.connect_timeout.unwrap_or(CONNECT_TIMEOUT),
        proxy,
    });
    let dialer = service_fn(move |server| Arc::clone(&route).connect(server).boxed());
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

/// Opens one connection. `tls` verifies an HTTPS proxy.
pub(super) async fn connect(
    proxy: Proxy,
    tls: Arc<rustls::ClientConfig>,
    server: Uri,
) -> Result<ProxiedConnection, ProxyConnectError> {
    let route = ProxyRoute {
        tls: (proxy.protocol == ProxyProtocol::Https).then(|| tls.into()),
        timeout: CONNECT_TIMEOUT,
        proxy,
    };
    Arc::new(route).connect(server).await
}

/// Returns the TLS connector for an HTTPS proxy. Like kubectl, it trusts the cluster's CAs, or the
/// system roots if the cluster has none. No client certificate is sent.
fn tls_connector(
    config: &kube::Config,
    proxy: &Proxy,
) -> Result<Option<TlsConnector>, kube::Error> {
    if proxy.protocol != ProxyProtocol::Https {
        return Ok(None);
    }
    let mut bare = config.clone();
    bare.auth_info = AuthInfo::default();
    let tls = bare.rustls_client_config()?;
    Ok(Some(TlsConnector::from(Arc::new(tls))))
}

/// Returns the value of `Proxy-Authorization`, if an HTTP proxy has credentials.
pub(super) fn authorization(proxy: &Proxy) -> Option<HeaderValue> {
    proxy.intercept.basic_auth().cloned()
}

/// The first bytes that a proxy sent. The library's errors leave out what they say.
type FirstReply = Arc<OnceLock<Vec<u8>>>;

/// How much of the first reply is kept: enough for an HTTP status line.
const REPLY_BYTES_MAX: usize = 200;

// The fields of a SOCKS server's method selection message (RFC 1928).
const SOCKS_VERSION: u8 = 5;
const SOCKS_NO_ACCEPTABLE_METHODS: u8 = 0xff;

/// Returns the HTTP status of a refusal, or explains SOCKS's "no acceptable authentication method".
fn refusal_reason(reply: &[u8]) -> Option<String> {
    if reply == [SOCKS_VERSION, SOCKS_NO_ACCEPTABLE_METHODS] {
        return Some("it requires other credentials".to_owned());
    }
    let text = String::from_utf8_lossy(reply);
    let (_minor, status) = text.strip_prefix("HTTP/1.")?.split_once(' ')?;
    status.split(char::is_control).next().map(str::to_owned)
}

struct ProxyRoute {
    proxy: Proxy,
    tls: Option<TlsConnector>,
    timeout: Duration,
}

impl ProxyRoute {
    async fn connect(self: Arc<Self>, server: Uri) -> Result<ProxiedConnection, ProxyConnectError> {
        let late = |_elapsed| Err(ProxyConnectError::Timeout(self.proxy.clone(), self.timeout));
        let opened = tokio::time::timeout(self.timeout, self.open(&server)).await;
        opened.unwrap_or_else(late)
    }

    async fn open(&self, server: &Uri) -> Result<ProxiedConnection, ProxyConnectError> {
        let is_plain = server.scheme_str() == Some("http");
        match self.proxy.protocol {
            ProxyProtocol::Socks => {
                let credentials = self.proxy.intercept.raw_auth();
                match self.socks(server, credentials).await {
                    // The library offers one authentication method, and a proxy may accept none but
                    // "no authentication".
                    Err(refused @ ProxyConnectError::Refused(..)) if credentials.is_some() => {
                        self.socks(server, None).await.or(Err(refused))
                    }
                    result => result,
                }
            }
            ProxyProtocol::Http | ProxyProtocol::Https if is_plain => {
                let stream = self.dial().await.map_err(|error| self.unreachable(error))?;
                Ok(ProxiedConnection::forwarding(stream))
            }
            ProxyProtocol::Http | ProxyProtocol::Https => {
                let reply = FirstReply::default();
                let mut tunnel = Tunnel::new(Uri::default(), self.connector(&reply).await?);
                if let Some(value) = authorization(&self.proxy) {
                    tunnel = tunnel.with_auth(value);
                }
                let opened = tunnel.oneshot(server.clone()).await;
                opened.map_err(|error| self.refused(&error, &reply))
            }
        }
    }

    async fn socks(
        &self,
        server: &Uri,
        credentials: Option<(&str, &str)>,
    ) -> Result<ProxiedConnection, ProxyConnectError> {
        let reply = FirstReply::default();
        let mut socks = SocksV5::new(Uri::default(), self.connector(&reply).await?);
        if let Some((user, password)) = credentials {
            socks = socks.with_auth(user.to_owned(), password.to_owned());
        }
        let opened = socks.oneshot(server.clone()).await;
        opened.map_err(|error| self.refused(&error, &reply))
    }

    /// Connects to the proxy, and returns a connector that yields this connection once, whatever
    /// address it is given. Connecting first keeps "unreachable" apart from "refused".
    async fn connector(
        &self,
        reply: &FirstReply,
    ) -> Result<
        impl Service<
            Uri,
            Response = ProxiedConnection,
            Error = io::Error,
            Future = Ready<io::Result<ProxiedConnection>>,
        > + use<>,
        ProxyConnectError,
    > {
        let stream = self.dial().await.map_err(|error| self.unreachable(error))?;
        let reply = Arc::clone(reply);
        let stream = InspectReader::new(stream, move |bytes| {
            reply.get_or_init(|| bytes[..bytes.len().min(REPLY_BYTES_MAX)].to_vec());
        });
        let mut connection = Some(ProxiedConnection::tunnel(Box::new(stream)));
        Ok(service_fn(move |_proxy| {
            ready(
                connection
                    .take()
                    .ok_or_else(|| io::ErrorKind::NotConnected.into()),
            )
        }))
    }

    fn refused(
        &self,
        error: &(dyn std::error::Error + 'static),
        reply: &FirstReply,
    ) -> ProxyConnectError {
        let reason = reply.get().and_then(|reply| refusal_reason(reply));
        let reason = reason.unwrap_or_else(|| crate::error_chain(error));
        ProxyConnectError::Refused(self.proxy.clone(), reason)
    }

    /// Connects to the proxy itself.
    async fn dial(&self) -> io::Result<ProxyStream> {
        let host = self.proxy.host().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, self.proxy.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(tls.connect(name, stream).await?))
    }

    fn unreachable(&self, error: io::Error) -> ProxyConnectError {
        ProxyConnectError::Unreachable(self.proxy.clone(), error)
    }
}
