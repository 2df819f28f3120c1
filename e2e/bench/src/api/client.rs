//! The benchmark's HTTP/2 client. Any number of callers can share one connection.
//!
//! Client and servers share the host, so the client's CPU time affects every result. It therefore
//! calls `h2`, which is hyper's HTTP/2, without hyper's channel and task for each request. Only the
//! length of a response is kept.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong, RecvStream};
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use stoa_apiserver::pki::{CertSubject, ClusterCa};
use stoa_harness::{TestError, TestResult, error};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(super) const JSON: &str = "application/json";

pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";

const H2: &[u8] = b"h2";

/// The receive windows of Go's HTTP/2 client.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// How much of an unexpected response is shown.
const SHOWN_BYTES: usize = 1 << 10;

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

        let (sender, mut connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(stream)
            .await?;
        if let Some((interval, pings)) = self.ping_interval.zip(connection.ping_pong()) {
            tokio::spawn(keep_alive(pings, interval));
        }
        tokio::spawn(connection);
        Ok(BenchConnection {
            sender,
            authority: address.parse()?,
        })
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

/// Pings until the connection has closed.
async fn keep_alive(mut pings: PingPong, interval: Duration) -> Result<(), h2::Error> {
    loop {
        tokio::time::sleep(interval).await;
        pings.ping(Ping::opaque()).await?;
    }
}

/// Returns the Unix time in seconds, for issuing certificates.
pub(super) fn now_s() -> TestResult<u64> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(now.as_secs())
}

/// Handle to a connection. Clones share the connection.
#[derive(Clone)]
pub(super) struct BenchConnection {
    sender: SendRequest<Bytes>,
    authority: Authority,
}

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
        let mut body = self.open(request, expected).await?;
        let mut length = 0;
        while let Some(chunk) = next_chunk(&mut body).await? {
            length += chunk.len();
        }
        Ok(length)
    }

    /// Sends the request, checks the status, and returns the response's body.
    async fn open(&self, request: BenchRequest, expected: StatusCode) -> TestResult<RecvStream> {
        let response = self.send(request).await?;
        let status = response.status();
        let mut body = response.into_body();
        if status == expected {
            return Ok(body);
        }

        let mut text = next_chunk(&mut body).await?.unwrap_or_default();
        text.truncate(SHOWN_BYTES);
        let text = String::from_utf8_lossy(&text);
        Err(TestError::new(format!(
            "expected {expected}, got {status}: {text}"
        )))
    }

    async fn send(&self, request: BenchRequest) -> TestResult<Response<RecvStream>> {
        let uri = Uri::builder()
            .scheme(Scheme::HTTPS)
            .authority(self.authority.clone())
            .path_and_query(request.path)
            .build()?;
        let mut head = Request::builder().method(request.method).uri(uri);
        let has_body = !request.body.is_empty();
        if has_body {
            head = head
                .header(CONTENT_TYPE, HeaderValue::from_static(request.content_type))
                .header(CONTENT_LENGTH, request.body.len());
        }
        if request.gzip {
            head = head.header(ACCEPT_ENCODING, "gzip");
        }

        let mut sender = self.sender.clone().ready().await?;
        let (response, mut upload) = sender.send_request(head.body(())?, !has_body)?;
        if has_body {
            upload.send_data(request.body, true)?;
        }
        Ok(response.await?)
    }
}

async fn next_chunk(body: &mut RecvStream) -> TestResult<Option<Bytes>> {
    let Some(chunk) = body.data().await.transpose()? else {
        return Ok(None);
    };
    body.flow_control().release_capacity(chunk.len())?;
    Ok(Some(chunk))
}

/// The body of a watch response. Lines are counted but not parsed.
pub(super) struct WatchLineCounter(RecvStream);

impl WatchLineCounter {
    pub(super) async fn open(connection: &BenchConnection, path: String) -> TestResult<Self> {
        let body = connection.open(BenchRequest::get(path), StatusCode::OK);
        Ok(Self(body.await?))
    }

    /// Waits until lines are complete, and returns their number, or `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> TestResult<Option<usize>> {
        while let Some(chunk) = next_chunk(&mut self.0).await? {
            let lines = count_lines(&chunk);
            if lines > 0 {
                return Ok(Some(lines));
            }
        }
        Ok(None)
    }
}

/// Sums of one byte let the compiler use vector instructions.
fn count_lines(bytes: &[u8]) -> usize {
    let count = |part: &[u8]| part.iter().map(|byte| u8::from(*byte == b'\n')).sum::<u8>();
    bytes
        .chunks(usize::from(u8::MAX))
        .map(|part| usize::from(count(part)))
        .sum()
}
