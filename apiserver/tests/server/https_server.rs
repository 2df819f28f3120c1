//! A server that the API server calls over real HTTPS, such as a webhook.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::Accept;

pub(crate) async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Serves JSON, and requires a certificate of `client_ca` if that is set. Returns its own certificate.
pub(crate) fn serve(
    listener: TcpListener,
    client_ca: Option<&str>,
    respond: impl Fn(&http::Request<Bytes>) -> Value + Send + Sync + 'static,
) -> String {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients = client_ca.map_or_else(WebPkiClientVerifier::no_client_auth, |pem| {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap())
            .unwrap();
        WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
            .build()
            .unwrap()
    });
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let tls = tls
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![made.cert.der().clone()], key.into());
    let (acceptor, respond) = (
        tokio_rustls::TlsAcceptor::from(Arc::new(tls.unwrap())),
        Arc::new(respond),
    );
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve_connection(
                acceptor.accept(socket),
                Arc::clone(&respond),
            ));
        }
    });
    made.cert.pem()
}

async fn serve_connection(
    handshake: Accept<TcpStream>,
    respond: Arc<impl Fn(&http::Request<Bytes>) -> Value>,
) {
    let Ok(stream) = handshake.await else {
        return;
    };
    let service = service_fn(move |request: http::Request<Incoming>| {
        let respond = Arc::clone(&respond);
        async move {
            let (head, body) = request.into_parts();
            let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
            Ok::<_, hyper::Error>(http::Response::new(respond(&request).to_string()))
        }
    });
    let http = hyper::server::conn::http1::Builder::new();
    let _ended = http.serve_connection(TokioIo::new(stream), service).await;
}
