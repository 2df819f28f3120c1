//! A minimal HTTP/2 client over TLS. Any number of callers can share one connection.
//!
//! It is hand-written because client and servers share the host, so the client's CPU use affects
//! every result. Callers write directly to the socket, and requests that follow a batch of
//! responses are coalesced. Only the length of a response is kept. `frame_parser.rs`, `headers.rs`
//! and `session.rs` do no I/O; `connection.rs` and `reader.rs` connect them to a socket.

mod callers;
mod connection;
mod frame_parser;
mod headers;
mod reader;
mod session;
mod tls;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use stoa_apiserver::pki::{CertSubject, ClusterCa};
use stoa_harness::{TestResult, error};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use callers::ResponseInterest;
use connection::{ConnectionGuard, ResponseHandle};

pub(super) const JSON: &str = "application/json";

pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";

const H2: &[u8] = b"h2";

/// Opens connections that present one client certificate.
#[derive(Clone)]
pub(super) struct BenchDialer {
    tls: TlsConnector,
    /// Interval at which an idle connection is pinged.
    ping_interval: Option<Duration>,
}

impl BenchDialer {
    /// Creates a dialer with a certificate for `subject`, issued by the CA in `pki`.
    pub(super) fn new(pki: &Path, subject: &CertSubject) -> TestResult<Self> {
        let now_s = now_s()?;
        Self::from_ca(&ClusterCa::load_or_create(pki, now_s)?, subject, now_s)
    }

    pub(super) fn from_ca(ca: &ClusterCa, subject: &CertSubject, now_s: u64) -> TestResult<Self> {
        let pair = ca.issue(subject, &[], now_s)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.certificate().clone())?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(pair.chain()?, pair.private_key()?)?;
        config.alpn_protocols = vec![H2.to_vec()];
        Ok(Self {
            tls: TlsConnector::from(Arc::new(config)),
            ping_interval: None,
        })
    }

    /// Enables keepalive pings, as agents use.
    pub(super) fn with_keepalive(self, interval: Duration) -> Self {
        Self {
            ping_interval: Some(interval),
            ..self
        }
    }

    /// Connects. The connection closes when its last handle and its last watch are dropped.
    pub(super) async fn dial(&self, address: &str) -> TestResult<BenchConnection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.to_owned())?;
        let stream = self.tls.connect(name, stream).await?;
        let agreed = stream.get_ref().1.alpn_protocol();
        error::ensure(agreed == Some(H2), || {
            format!("{address} did not negotiate HTTP/2")
        })?;
        Ok(BenchConnection(ConnectionGuard::start(
            stream,
            address,
            self.ping_interval,
        )))
    }

    /// Opens `count` connections, round robin over the addresses.
    pub(super) async fn dial_all(
        &self,
        addresses: &[String],
        count: usize,
    ) -> TestResult<Vec<BenchConnection>> {
        let mut connections = Vec::with_capacity(count);
        for address in addresses.iter().cycle().take(count) {
            connections.push(self.dial(address).await?);
        }
        Ok(connections)
    }
}

/// Returns the Unix time in seconds, for issuing certificates.
pub(super) fn now_s() -> TestResult<u64> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(now.as_secs())
}

/// Handle to a connection. Clones share the connection.
#[derive(Clone)]
pub(super) struct BenchConnection(Arc<ConnectionGuard>);

/// A request. The connection supplies the scheme and `:authority`.
#[derive(Debug)]
pub(super) struct BenchRequest {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) content_type: &'static str,
    pub(super) body: Bytes,
    pub(super) gzip: bool,
}

impl BenchRequest {
    pub(super) fn get(path: String) -> Self {
        Self::new(Method::GET, path, "", Bytes::new())
    }

    pub(super) fn new(
        method: Method,
        path: String,
        content_type: &'static str,
        body: Bytes,
    ) -> Self {
        Self {
            method,
            path,
            content_type,
            body,
            gzip: false,
        }
    }
}

impl BenchConnection {
    /// Sends the request, checks the status, discards the body and returns its length.
    pub(super) async fn call(
        &self,
        request: BenchRequest,
        expected: StatusCode,
    ) -> TestResult<usize> {
        self.0
            .send(request, ResponseInterest::Length(expected))?
            .length()
            .await
    }
}

/// The body of a watch response. Lines are counted but not parsed.
pub(super) struct WatchLineCounter(ResponseHandle);

impl WatchLineCounter {
    pub(super) async fn open(connection: &BenchConnection, path: String) -> TestResult<Self> {
        let mut response = connection
            .0
            .send(BenchRequest::get(path), ResponseInterest::Lines)?;
        let status = response.status().await?;
        error::ensure(status == StatusCode::OK, || format!("a watch got {status}"))?;
        Ok(Self(response))
    }

    /// Returns the number of lines completed since the last call, or `None` at the end of the
    /// stream.
    pub(super) async fn next(&mut self) -> TestResult<Option<usize>> {
        self.0.lines().await
    }
}

#[cfg(test)]
mod tests;
