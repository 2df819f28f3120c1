//! A raw TLS client for tests that write the HTTP bytes themselves.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use stoa_apiserver::pki::{CertAndKey, CertSubject};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::rig::{TIMEOUT, TestApiServer, now_s};

/// The receive buffer size of a client that does not read.
const SMALL_BUFFER_BYTES: u32 = 4 << 10;

/// The server's address and the client certificate to connect with.
#[derive(Clone)]
pub(crate) struct RawDialer {
    address: SocketAddr,
    connector: TlsConnector,
}

impl RawDialer {
    /// HTTP/1.1 with this certificate, or with none.
    pub(crate) fn with_certificate(server: &TestApiServer, pair: Option<&CertAndKey>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(server.ca().certificate().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match pair {
            Some(pair) => builder
                .with_client_auth_cert(pair.chain().unwrap(), pair.private_key().unwrap())
                .unwrap(),
            None => builder.with_no_client_auth(),
        };
        Self {
            address: server.handle.address(),
            connector: TlsConnector::from(Arc::new(config)),
        }
    }

    /// HTTP/1.1 as this subject.
    pub(crate) fn for_subject(server: &TestApiServer, subject: &CertSubject) -> Self {
        let pair = server.ca().issue(subject, &[], now_s()).unwrap();
        Self::with_certificate(server, Some(&pair))
    }

    /// The same, but HTTP/2.
    pub(crate) fn http2(&self) -> Self {
        let mut config = (**self.connector.config()).clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self {
            address: self.address,
            connector: TlsConnector::from(Arc::new(config)),
        }
    }

    /// A connection without TLS.
    pub(crate) async fn connect_tcp(&self) -> std::io::Result<TcpStream> {
        TcpStream::connect(self.address).await
    }

    pub(crate) async fn dial(&self) -> std::io::Result<TlsStream<TcpStream>> {
        self.handshake(self.connect_tcp().await?).await
    }

    /// A connection with a small receive buffer.
    pub(crate) async fn dial_small_buffer(&self) -> std::io::Result<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(SMALL_BUFFER_BYTES)?;
        self.handshake(socket.connect(self.address).await?).await
    }

    async fn handshake(&self, tcp: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from("localhost").unwrap();
        self.connector.connect(name, tcp).await
    }

    /// Sends these bytes, and reads until the server closes.
    pub(crate) async fn send_request(&self, bytes: &[u8]) -> RawResponses {
        let requested = async {
            let mut read = Vec::new();
            let Ok(mut stream) = self.dial().await else {
                return read;
            };
            // The server may close before it has read everything, and cut its response short.
            let _refused = stream.write_all(bytes).await;
            // TLS buffers what the socket has not taken yet, and a read does not send it.
            let _refused = stream.flush().await;
            let _broken = stream.read_to_end(&mut read).await;
            read
        };
        let requested = tokio::time::timeout(TIMEOUT, requested).await;
        RawResponses(requested.expect("the server closes in time"))
    }
}

/// Everything received on one HTTP/1.1 connection.
pub(crate) struct RawResponses(pub(crate) Vec<u8>);

impl RawResponses {
    /// The status codes of the responses.
    pub(crate) fn codes(&self) -> Vec<u16> {
        let text = self.text();
        let heads = text.split("HTTP/1.").skip(1);
        heads
            .filter_map(|head| head.get(2..5)?.parse().ok())
            .collect()
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }
}
