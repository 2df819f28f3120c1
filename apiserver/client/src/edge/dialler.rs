//! HTTP/1.1 and unverified TLS over a stream that the caller has opened: a socket in a task's
//! network namespace, a tunnel or a forwarded port. Streams are boxed, so that hyper and rustls are
//! not compiled for each type of stream.

use std::io;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{HOST, USER_AGENT};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;

/// What a manifest's path may contain and a request line may not. A kubelet escapes it too.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// The config of unverified connections. `None` if rustls rejects its own defaults.
static CONFIG: LazyLock<Option<Arc<ClientConfig>>> = LazyLock::new(|| {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().ok()?;
    let config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
    let mut config = config.with_no_client_auth();
    // Sessions are cached by server name, which the Pods of different tenants can share.
    config.resumption = rustls::client::Resumption::disabled();
    Some(Arc::new(config))
});

/// A connection that carries bytes both ways.
pub trait DialledStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> DialledStream for S {}

/// Drives a connection until it is closed or upgraded.
pub type Http1Driver = BoxFuture<'static, hyper::Result<()>>;

/// Starts HTTP/1.1. The caller must poll the driver while it uses the sender or a response.
///
/// # Errors
/// The connection broke.
pub async fn handshake<B>(
    stream: Box<dyn DialledStream>,
) -> hyper::Result<(SendRequest<B>, Http1Driver)>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    Ok((sender, Box::pin(connection.with_upgrades())))
}

/// Sends one request. The connection closes when the future or the response is dropped.
///
/// # Errors
/// The connection broke, or the peer does not speak HTTP/1.
pub async fn send<B>(
    stream: Box<dyn DialledStream>,
    request: Request<B>,
) -> hyper::Result<Response<Incoming>>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let (mut sender, driver) = handshake(stream).await?;
    tokio::spawn(driver);
    sender.send_request(request).await
}

/// Sends the GET of a probe or hook, and closes the connection after the head of the response.
/// `headers` may override the host and the user agent.
///
/// # Errors
/// The path or a header is invalid (`InvalidInput`), or there is no response.
pub async fn get(
    stream: Box<dyn DialledStream>,
    (host, path): (&str, &str),
    user_agent: &str,
    headers: &[(String, String)],
) -> io::Result<Response<()>> {
    let mut request = Request::get(utf8_percent_encode(path, ESCAPED).to_string());
    for (name, value) in [(HOST, host), (USER_AGENT, user_agent)] {
        if !headers.iter().any(|(own, _)| name == own.as_str()) {
            request = request.header(name, value);
        }
    }
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
    let request = request.body(Full::<Bytes>::default()).map_err(invalid)?;
    let (mut sender, driver) = handshake(stream).await.map_err(io::Error::other)?;
    let _driver = AbortOnDropHandle::new(tokio::spawn(driver));
    let response = sender.send_request(request).await;
    Ok(response.map_err(io::Error::other)?.map(drop))
}

/// Starts TLS to a container and accepts any certificate, as Kubernetes does for probes, hooks and
/// proxied requests: no CA is known for a container. `protocol` is offered by ALPN.
///
/// # Errors
/// The handshake failed.
pub async fn unverified_tls(
    stream: Box<dyn DialledStream>,
    name: impl Into<ServerName<'static>>,
    protocol: Option<&[u8]>,
) -> io::Result<Box<dyn DialledStream>> {
    let config = CONFIG.clone();
    let config = config.ok_or_else(|| io::Error::other("TLS is not available"))?;
    let connector = TlsConnector::from(config);
    let stream = connector
        .with_alpn(Vec::from_iter(protocol.map(<[u8]>::to_vec)))
        .connect(name.into(), stream);
    Ok(Box::new(stream.await?))
}

/// A verifier that accepts any certificate.
#[derive(Debug)]
pub struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
