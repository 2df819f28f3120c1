//! Join tests over real TLS: a server of the token's cluster, a server of another cluster, and no
//! server.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1 as served;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls_pki_types::PrivateKeyDer;
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a server with a certificate for `name` and returns its URL and CA hash. It responds to
/// join requests with `code` and stops with the test's runtime.
async fn server(name: &str, code: u16) -> (String, String) {
    let mut ca_params = CertificateParams::new(Vec::new()).unwrap();
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().unwrap();
    let ca = ca_params.self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(ca_params, ca_key);
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new([name.to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let chain = vec![certificate.der().clone(), ca.der().clone()];
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let acceptor = TlsAcceptor::from(Arc::new(config));
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else {
                continue;
            };
            let service = service_fn(move |request| respond(request, code));
            let _client_left = served::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        }
    });
    let hash: String = Sha256::digest(ca.der())
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    (url, hash)
}

/// Echoes the request back as the certificate.
async fn respond(
    request: Request<Incoming>,
    code: u16,
) -> Result<http::Response<Full<Bytes>>, hyper::Error> {
    let token = request.headers()[header::AUTHORIZATION].to_str().unwrap();
    assert!(token.starts_with("Bearer stoa."), "{token}");
    let body = request.into_body().collect().await?.to_bytes();
    let request: JoinRequest = serde_json::from_slice(&body).unwrap();
    let text = if code == 200 {
        let response = JoinResponse {
            certificate: request.csr,
            ..JoinResponse::default()
        };
        serde_json::to_string(&response).unwrap()
    } else {
        r#"{"message":"not you"}"#.to_owned()
    };
    let response = http::Response::builder().status(code);
    Ok(response.body(Full::new(text.into())).unwrap())
}

fn token(role: &str, ca_hash: &str) -> String {
    let mac = "ab".repeat(32);
    format!("stoa.{role}.4000000000.0123456789abcdef.{mac}.{ca_hash}\n")
}

async fn try_join(url: &str, token: &str) -> Result<JoinResponse, JoinError> {
    let request = JoinRequest {
        role: "agent".into(),
        csr: "a request".into(),
        ..JoinRequest::default()
    };
    join(url, token, &request, TIMEOUT).await
}

#[tokio::test]
async fn only_the_ca_pinned_by_the_token_is_trusted() {
    let (url, hash) = server("stoa-server", 200).await;
    let issued = try_join(&url, &token("agent", &hash)).await.unwrap();
    assert_eq!(issued.certificate, "a request");
    let other = try_join(&url, &token("agent", &"0".repeat(64))).await;
    let error = other.unwrap_err();
    assert!(
        error.is_transient() && error.to_string().contains("certificate"),
        "{error}"
    );
    // A certificate from the cluster CA that is not a server certificate.
    let (url, hash) = server("stoa-agent", 200).await;
    let error = try_join(&url, &token("agent", &hash)).await.unwrap_err();
    assert!(error.to_string().contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn a_rejection_differs_from_a_server_error() {
    let (url, hash) = server("stoa-server", 403).await;
    let error = try_join(&url, &token("agent", &hash)).await.unwrap_err();
    assert!(!error.is_transient());
    assert_eq!(
        error.to_string(),
        "the server rejected the request: not you"
    );
    let (url, hash) = server("stoa-server", 503).await;
    let error = try_join(&url, &token("agent", &hash)).await.unwrap_err();
    assert!(error.is_transient());
    assert_eq!(error.to_string(), format!("{url}: not you"));
}

#[test]
fn host_and_port_are_taken_from_the_url() {
    for (server, expected) in [
        ("https://a:1/", "a:1"),
        ("HTTPS://a:1", "a:1"),
        ("a:1", "a:1"),
        ("https://a", "a:443"),
        ("https://[::1]:7443", "[::1]:7443"),
        ("https://[::1]", "[::1]:443"),
    ] {
        assert_eq!(server_host_port(server), expected);
    }
}

#[tokio::test]
async fn token_for_the_wrong_role_is_not_sent() {
    let error = try_join("https://127.0.0.1:1", &token("server", &"0".repeat(64))).await;
    let text = "this is a server join token; an agent needs an agent join token";
    assert_eq!(error.unwrap_err().to_string(), text);
}
