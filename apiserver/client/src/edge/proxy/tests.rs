//! Tests with real proxies on loopback and a server name that only they can resolve.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Mutex;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1 as served;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls_pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::error_chain;

/// `u:p`, which all test proxies require.
const CREDENTIALS: &str = "Basic dTpw";

/// The target addresses that a proxy received.
type ProxyTargets = Arc<Mutex<Vec<String>>>;

/// Returns a TLS acceptor for the server and the proxy, and the certificate that clients must
/// trust.
fn identity() -> (TlsAcceptor, Vec<u8>) {
    let key = KeyPair::generate().unwrap();
    let names = ["cluster.test", "127.0.0.1"].map(str::to_owned);
    let params = CertificateParams::new(names).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    let trusted = certificate.der().to_vec();
    (TlsAcceptor::from(Arc::new(config)), trusted)
}

async fn accept(listener: &TcpListener, tls: Option<&TlsAcceptor>) -> io::Result<ProxyStream> {
    let (stream, _) = listener.accept().await?;
    Ok(match tls {
        None => Box::new(stream),
        Some(tls) => Box::new(tls.accept(stream).await?),
    })
}

/// Starts a server that echoes the requested host.
async fn server(tls: Option<TlsAcceptor>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok(stream) = accept(&listener, tls.as_ref()).await {
            let service = hyper::service::service_fn(respond);
            let serve = served::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::spawn(serve);
        }
    });
    address
}

async fn respond(request: Request<Incoming>) -> Result<Response<String>, Infallible> {
    let host = request.headers()[http::header::HOST].to_str().unwrap();
    Ok(Response::new(host.to_owned()))
}

/// Starts a proxy that connects to `server` regardless of the requested name.
async fn proxy(
    protocol: ProxyProtocol,
    tls: Option<TlsAcceptor>,
    server: SocketAddr,
    request: ProxyTargets,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok(stream) = accept(&listener, tls.as_ref()).await {
            tokio::spawn(relay(stream, protocol, server, Arc::clone(&request)));
        }
    });
    address
}

async fn relay(
    mut client: ProxyStream,
    protocol: ProxyProtocol,
    server: SocketAddr,
    request: ProxyTargets,
) -> io::Result<()> {
    let mut upstream = TcpStream::connect(server).await?;
    let target = if protocol == ProxyProtocol::Socks {
        socks(&mut client).await?
    } else {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await?);
        }
        let text = String::from_utf8_lossy(&head).into_owned();
        if !text.contains(CREDENTIALS) {
            return client.write_all(b"HTTP/1.1 407 Who are you\r\n\r\n").await;
        }
        if text.starts_with("CONNECT ") {
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        } else {
            upstream.write_all(&head).await?;
        }
        text.split(' ').nth(1).unwrap_or_default().to_owned()
    };
    request.lock().unwrap().push(target);
    copy_bidirectional(&mut client, &mut upstream).await?;
    Ok(())
}

async fn read_socks_string(client: &mut ProxyStream) -> io::Result<String> {
    let mut text = vec![0; usize::from(client.read_u8().await?)];
    client.read_exact(&mut text).await?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The server's side of SOCKS 5.
async fn socks(client: &mut ProxyStream) -> io::Result<String> {
    assert_eq!(client.read_u8().await?, 5);
    let methods = read_socks_string(client).await?;
    assert_eq!(methods, "\u{2}");
    client.write_all(&[5, 2]).await?;
    assert_eq!(client.read_u8().await?, 1);
    let known = read_socks_string(client).await? == "u" && read_socks_string(client).await? == "p";
    client.write_all(&[1, u8::from(!known)]).await?;
    let mut head = [0; 4];
    client.read_exact(&mut head).await?;
    assert_eq!(head, [5, 1, 0, 3]);
    let host = read_socks_string(client).await?;
    let port = client.read_u16().await?;
    client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
    Ok(format!("{host}:{port}"))
}

async fn fetch(scheme: &str, proxy: &str, trusted: &[u8]) -> Result<String, kube::Error> {
    let url = format!("{scheme}://cluster.test:7443");
    let mut config = kube::Config::new(url.parse().unwrap());
    config.root_cert = Some(vec![trusted.to_vec()]);
    config.connect_timeout = Some(Duration::from_secs(10));
    let client = client(config, Proxy::parse(proxy).unwrap()).unwrap();
    let request = Request::get("/version").body(Vec::new()).unwrap();
    client.request_text(request).await
}

#[tokio::test]
async fn every_proxy_protocol_reaches_http_and_https_servers() {
    let (acceptor, trusted) = identity();
    for scheme in ["http", "https"] {
        let server = server((scheme == "https").then(|| acceptor.clone())).await;
        for (protocol, spoken) in [
            (ProxyProtocol::Http, "http"),
            (ProxyProtocol::Https, "https"),
            (ProxyProtocol::Socks, "socks5"),
        ] {
            let request = ProxyTargets::default();
            let tls = (protocol == ProxyProtocol::Https).then(|| acceptor.clone());
            let address = proxy(protocol, tls, server, Arc::clone(&request)).await;
            let url = format!("{spoken}://u:p@{address}");
            let response = fetch(scheme, &url, &trusted).await;
            assert_eq!(response.unwrap(), "cluster.test:7443", "{scheme} by {url}");
            let forwards = scheme == "http" && protocol != ProxyProtocol::Socks;
            let target = if forwards {
                "http://cluster.test:7443/version"
            } else {
                "cluster.test:7443"
            };
            assert_eq!(*request.lock().unwrap(), [target], "{scheme} by {url}");
        }
    }
}

#[tokio::test]
async fn connect_errors_name_the_proxy() {
    let (acceptor, trusted) = identity();
    let server = server(Some(acceptor)).await;
    let address = proxy(ProxyProtocol::Http, None, server, ProxyTargets::default()).await;
    let nobody = "127.0.0.1:1";
    for (url, said) in [
        (
            format!("http://{address}"),
            format!("the proxy http://{address} refused: 407 Who are you"),
        ),
        (
            format!("socks5://u:secret@{nobody}"),
            format!("the proxy socks5://{nobody} is unreachable: "),
        ),
    ] {
        let error = fetch("https", &url, &trusted).await.unwrap_err();
        let text = error_chain(&error);
        assert!(text.contains(&said), "{text}");
        assert!(!text.contains("secret"), "{text}");
        assert!(!crate::ApiRequestError::from(error).was_sent(), "{url}");
    }
}

#[tokio::test]
#[ignore = "system tier: real deadlines"]
async fn unresponsive_proxy_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let mut config = kube::Config::new("https://cluster.test".parse().unwrap());
    config.connect_timeout = Some(Duration::from_millis(50));
    config.root_cert = Some(vec![identity().1]);
    let proxy = Proxy::parse(&format!("http://{address}")).unwrap();
    let request = Request::get("/").body(Vec::new()).unwrap();
    let response = client(config, proxy).unwrap().request_text(request).await;
    let text = error_chain(&response.unwrap_err());
    assert!(text.contains("did not connect"), "{text}");
}

#[tokio::test]
async fn credentials_are_left_out_for_a_socks_proxy_that_accepts_none() {
    let server = server(None).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("socks5://u:p@{}", listener.local_addr().unwrap());
    let proxy = tokio::spawn(async move {
        loop {
            let mut client = accept(&listener, None).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 5);
            if read_socks_string(&mut client).await.unwrap() != "\0" {
                client.write_all(&[5, 0xff]).await.unwrap();
                continue;
            }
            client.write_all(&[5, 0]).await.unwrap();
            client.read_exact(&mut [0; 4]).await.unwrap();
            assert_eq!(
                read_socks_string(&mut client).await.unwrap(),
                "cluster.test"
            );
            assert_eq!(client.read_u16().await.unwrap(), 7443);
            client
                .write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])
                .await
                .unwrap();
            let mut upstream = TcpStream::connect(server).await.unwrap();
            copy_bidirectional(&mut client, &mut upstream).await.ok();
        }
    });
    let host = fetch("http", &url, &identity().1).await;
    assert_eq!(host.unwrap(), "cluster.test:7443");
    proxy.abort();
}

#[test]
fn a_refusal_is_explained_from_the_first_reply() {
    for (reply, expected) in [
        (
            &b"HTTP/1.1 403 Forbidden\r\nA: b\r\n\r\n"[..],
            Some("403 Forbidden"),
        ),
        (&[5, 0xff], Some("it requires other credentials")),
        (&[5, 0], None),
        (b"SSH-2.0-x\r\n", None),
    ] {
        assert_eq!(refusal_reason(reply).as_deref(), expected, "{reply:?}");
    }
}
