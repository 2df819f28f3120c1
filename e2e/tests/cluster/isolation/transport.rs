//! Requests with a bearer token or a console session over HTTP/1.1, HTTP/2 and WebSocket.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use stoa_harness::cluster::TestCluster;
use stoa_harness::{TestResult, wait};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::console_sign_in::{self, SessionHeaders};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The first byte of a WebSocket's close frame.
const CLOSE: u8 = 0x88;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IsolationTransport {
    Http1,
    Http2,
    WebSocket,
    /// The handshake of exec. It is closed once it has succeeded.
    Channels,
}

#[derive(Clone, Debug)]
pub(super) struct IsolationRequest {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) accept: &'static str,
    pub(super) transport: IsolationTransport,
    body: String,
}

impl IsolationRequest {
    pub(super) fn new(method: &'static str, path: String, body: &Value) -> Self {
        let body = (!body.is_null()).then(|| body.to_string());
        Self {
            method,
            path,
            accept: "application/json",
            transport: IsolationTransport::Http2,
            body: body.unwrap_or_default(),
        }
    }

    pub(super) fn get(path: String) -> Self {
        Self::new("GET", path, &Value::Null)
    }
}

/// A client of one server.
#[derive(Debug)]
pub(super) struct IsolationClient {
    address: String,
    token: String,
    /// Replaces the token. HTTP/1.1 and WebSockets then go to the console's port, at this address.
    session: Option<(String, SessionHeaders)>,
    tls: Arc<ClientConfig>,
    http2: http2::SendRequest<Full<Bytes>>,
}

async fn dial(address: &str, tls: Arc<ClientConfig>) -> TestResult<TokioIo<TlsStream<TcpStream>>> {
    let socket = TcpStream::connect(address).await?;
    let name = ServerName::from(socket.peer_addr()?.ip());
    Ok(TokioIo::new(
        TlsConnector::from(tls).connect(name, socket).await?,
    ))
}

impl IsolationClient {
    pub(super) async fn new(cluster: &TestCluster, server: &str, token: &str) -> TestResult<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(
            cluster.pki_dir().join("ca.crt"),
        )?)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut multiplexed = tls.clone();
        multiplexed.alpn_protocols = vec![b"h2".to_vec()];
        let address = cluster.api_address(server);
        let stream = dial(&address, Arc::new(multiplexed)).await?;
        let (http2, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        Ok(Self {
            address,
            token: token.to_owned(),
            session: None,
            tls: Arc::new(tls),
            http2,
        })
    }

    /// Signs in to the console with the token.
    pub(super) async fn with_session(
        self,
        cluster: &TestCluster,
        server: &str,
    ) -> TestResult<Self> {
        let address = console_sign_in::console_address(cluster, server).await?;
        let headers = console_sign_in::sign_in(&address, &json!({"token": self.token})).await?;
        Ok(Self {
            session: Some((address, headers)),
            ..self
        })
    }

    /// Returns the status code, and the headers and body as text.
    pub(super) async fn send(&self, request: &IsolationRequest) -> TestResult<(u16, String)> {
        let outcome = wait::timeout("the response", TIMEOUT, self.exchange(request)).await;
        let outcome = outcome.and_then(|inner| inner);
        outcome.map_err(|fault| fault.context(&format!("{request:?}")))
    }

    async fn exchange(&self, request: &IsolationRequest) -> TestResult<(u16, String)> {
        let response = if request.transport == IsolationTransport::Http2 {
            self.http2
                .clone()
                .send_request(self.encode(request)?)
                .await?
        } else if let Some((address, _)) = &self.session {
            let stream = TokioIo::new(TcpStream::connect(address).await?);
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection.with_upgrades());
            sender.send_request(self.encode(request)?).await?
        } else {
            let stream = dial(&self.address, Arc::clone(&self.tls)).await?;
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection.with_upgrades());
            sender.send_request(self.encode(request)?).await?
        };
        let (code, headers) = (
            response.status().as_u16(),
            format!("{:?}", response.headers()),
        );
        let body = match code {
            101 if request.transport == IsolationTransport::Channels => return Ok((code, headers)),
            101 => read_messages(TokioIo::new(hyper::upgrade::on(response).await?)).await?,
            _ => response.into_body().collect().await?.to_bytes().to_vec(),
        };
        let body = String::from_utf8_lossy(&body);
        // The console's WebSocket starts with the status code.
        let code = match (code, &self.session) {
            (101, Some(_)) => body[..3].parse()?,
            _ => code,
        };
        Ok((code, headers + &body))
    }

    fn encode(&self, request: &IsolationRequest) -> TestResult<http::Request<Full<Bytes>>> {
        let media = match request.method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let head = http::Request::builder()
            .method(request.method)
            .header("accept", request.accept)
            .header("content-type", media);
        let head = match (&self.session, request.transport) {
            (Some((_, [cookie, key])), IsolationTransport::Channels) => {
                let protocols = format!("{}.{}, v5.channel.k8s.io", key.0, key.1);
                head.header(cookie.0, &cookie.1)
                    .header("sec-websocket-protocol", protocols)
            }
            (None, IsolationTransport::Channels) => head
                .header("authorization", format!("Bearer {}", self.token))
                .header("sec-websocket-protocol", "v5.channel.k8s.io"),
            (None, _) => head.header("authorization", format!("Bearer {}", self.token)),
            (Some((_, [cookie, key])), IsolationTransport::WebSocket) => {
                let accept = URL_SAFE_NO_PAD.encode(request.accept);
                let protocols = format!("binary.k8s.io, {}.{}, accept.{accept}", key.0, key.1);
                head.header(cookie.0, &cookie.1)
                    .header("sec-websocket-protocol", protocols)
            }
            (Some((_, [cookie, key])), _) => head.header(cookie.0, &cookie.1).header(key.0, &key.1),
        };
        let head = match request.transport {
            IsolationTransport::Http2 => {
                head.uri(format!("https://{}{}", self.address, request.path))
            }
            IsolationTransport::Http1 => head.uri(&request.path).header("host", &self.address),
            IsolationTransport::WebSocket | IsolationTransport::Channels => head
                .uri(&request.path)
                .header("host", &self.address)
                .header("connection", "Upgrade")
                .header("upgrade", "websocket")
                .header("sec-websocket-version", "13")
                .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
        };
        Ok(head.body(Full::from(request.body.clone()))?)
    }
}

/// Reads the payloads of the server's frames until it closes the WebSocket.
async fn read_messages(mut socket: impl AsyncReadExt + Unpin) -> TestResult<Vec<u8>> {
    let mut all = Vec::new();
    while socket.read_u8().await? != CLOSE {
        let length = match socket.read_u8().await? {
            126 => u64::from(socket.read_u16().await?),
            127 => socket.read_u64().await?,
            short => u64::from(short),
        };
        (&mut socket).take(length).read_to_end(&mut all).await?;
    }
    Ok(all)
}
