//! Tests of the Ingress over sockets. Where the bytes matter, the test itself is the backend.

use bytes::Bytes;
use futures::FutureExt;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::ByteString;
use rustls::{ClientConfig, RootCertStore};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::DropGuard;

use super::*;
use crate::edge::idle_stream::{IdleLimitedStream, PeerWatch};
use crate::edge::test_support::{
    MockCluster, eventually, handle, listener, reserved_port, serve_http, set_slice, soon,
};
use crate::fixtures::{ingress, list, service, slice, table};

mod annotations;
mod failures;
mod interim;
mod restart;
mod tls;

/// An Ingress that sends `a.test` to the Service `web`.
struct IngressRig {
    cluster: Arc<MockCluster>,
    handle: ServicesHandle,
    context: Arc<IngressContext>,
    http: u16,
    https: u16,
    _guard: DropGuard,
}

impl IngressRig {
    async fn start(endpoints: &[u16]) -> Self {
        Self::with_limit(endpoints, CONNECTIONS.max).await
    }

    async fn with_limit(endpoints: &[u16], connections_max: usize) -> Self {
        Self::with(endpoints, connections_max, IngressConfig::default()).await
    }

    /// It also sends `b.test` to another namespace, which responds with `b`.
    async fn with(endpoints: &[u16], connections_max: usize, config: IngressConfig) -> Self {
        let (cluster, client) = MockCluster::start().await;
        *lock(&cluster.secret) = json!({"type": "missing"});
        let spec = json!({"clusterIP": "None", "ports": [{"name": "http", "port": 80}]});
        let other = slice("b/web-x", echo("b").await, &["127.0.0.1"]);
        let slice = |port: &u16| slice(&format!("web-{port}"), *port, &["127.0.0.1"]);
        let services = [service("web", spec.clone()), service("b/web", spec)];
        let handle = handle(table(services, endpoints.iter().map(slice).chain([other])));
        let ((plain, http), (secure, https)) = (listener().await, listener().await);
        let options = IngressOptions {
            http: Some(plain),
            https: Some(secure),
            config,
            state_file: None,
        };
        let (scope, guard) = TaskScope::new();
        let context =
            IngressContext::start(handle.clone(), scope, client, options, connections_max);
        let tls = json!({"tls": [{"hosts": ["a.test"], "secretName": "cert"}]});
        let site = ingress("site", 1, &["a.test/ web:http", "gone.test/ gone:80"], tls);
        let other = ingress("b/site", 1, &["b.test/ web:http"], json!({}));
        list([site, other]).for_each(|update| context.apply(&update));
        Self {
            cluster,
            handle,
            context,
            http,
            https,
            _guard: guard,
        }
    }

    async fn send(&self, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(("127.0.0.1", self.http)).await.unwrap();
        write(&mut stream, text).await;
        stream
    }

    /// Returns the status and the body of the response.
    async fn request(&self, method: &str, host: &str, body: &str) -> String {
        let headers = format!("Host: {host}\r\nContent-Length: {}", body.len());
        let text = format!("{method} / HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n{body}");
        let (mut stream, mut text) = (self.send(&text).await, String::new());
        soon(stream.read_to_string(&mut text)).await.unwrap();
        format!(
            "{} {}",
            &text[9..12],
            text.split_once("\r\n\r\n").unwrap().1
        )
    }

    fn set_endpoint(&self, port: u16, conditions: &str) {
        let (name, host) = (format!("web-{port}"), format!("127.0.0.1 {conditions}"));
        set_slice(&self.handle, slice(&name, port, &[&host]));
    }

    /// Stores a new certificate in the Secret, and returns a client that trusts only that one.
    fn issue(&self, version: &str) -> TlsConnector {
        let names = ["a.test".to_owned(), "b.test".to_owned()];
        let issued = rcgen::generate_simple_self_signed(names).unwrap();
        let pem = [issued.cert.pem(), issued.signing_key.serialize_pem()];
        let [cert, key] = pem.map(|text| ByteString(text.into_bytes()));
        let data = json!({"bytes": {"tls.crt": cert, "tls.key": key}});
        *lock(&self.cluster.secret) = json!({"type": "changed", "version": version, "data": data});
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = builder.with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config).into()
    }

    async fn tls(&self, client: &TlsConnector, host: &'static str) -> Option<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(("127.0.0.1", self.https)).await.unwrap();
        let handshake = Box::pin(client.connect(host.try_into().unwrap(), stream));
        handshake.await.ok()
    }
}

/// Starts a backend that responds with its name and the body of the request.
async fn echo(name: &'static str) -> u16 {
    serve_http(move |request: Request<Incoming>| async move {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        Response::new(format!("{name}{}", String::from_utf8_lossy(&body)))
    })
    .await
}

async fn write(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

/// Reads up to and including `end`.
async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(soon(stream.read_u8()).await.expect(&text).into());
    }
    text
}

/// Accepts a connection and reads the head of its request.
async fn accept(backend: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = soon(backend.accept()).await.unwrap();
    let head = read_until(&mut stream, "\r\n\r\n").await;
    (stream, head)
}

#[tokio::test]
async fn requests_are_balanced_and_failures_have_reasons() {
    let (_dead, dead) = reserved_port();
    let (a, b) = (echo("a").await, echo("b").await);
    let rig = IngressRig::start(&[a, b, dead]).await;
    let mut responses = Vec::new();
    for _ in 0..4 {
        responses.push(rig.request("POST", "a.test:80", "!").await);
    }
    responses.sort();
    assert_eq!(responses, ["200 a!", "200 a!", "200 b!", "200 b!"]);

    let fails = async |host, status: &str, reason: &str| {
        let response = rig.request("GET", host, "").await;
        assert!(
            response.starts_with(status) && response.contains(reason),
            "{response}"
        );
    };
    fails("c.test", "404", "no Ingress has a rule").await;
    fails("gone.test", "503", "the Service does not exist").await;
    rig.set_endpoint(a, "unready");
    rig.set_endpoint(b, "unready");
    fails("a.test", "502", "cannot connect").await;
    rig.set_endpoint(dead, "unready");
    fails("a.test", "503", "no ready endpoint").await;
    rig.cluster
        .has_event("site BackendUnavailable backend gone:80")
        .await;
}

#[tokio::test]
async fn only_an_idempotent_request_is_repeated() {
    let (closing, port) = listener().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = closing.accept().await {
            read_until(&mut stream, "\r\n\r\n").await;
        }
    });
    let rig = IngressRig::start(&[port, echo("a").await]).await;
    for (method, body, expected) in [("GET", "", "200"), ("POST", "", "502"), ("PUT", "x", "200")] {
        let first = rig.request(method, "a.test", body).await;
        let worst = first.max(rig.request(method, "a.test", body).await);
        assert!(worst.starts_with(expected), "{method}: {worst}");
    }
}

#[tokio::test]
async fn bodies_stream_and_a_removed_endpoint_drains() {
    let (backend, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    let chunked = "Transfer-Encoding: chunked\r\n\r\n3\r\none\r\n";
    let request = format!("GET /x/../y HTTP/1.1\r\nHost: a.test\r\n{chunked}");
    let mut client = rig.send(&request).await;
    let (mut server, head) = accept(&backend).await;
    assert!(head.starts_with("GET /y HTTP/1.1"), "{head}");
    assert!(head.contains("x-forwarded-for: 127.0.0.1\r\n"), "{head}");
    read_until(&mut server, "one\r\n").await;
    write(&mut client, "0\r\n\r\n").await;
    read_until(&mut server, "0\r\n\r\n").await;
    write(
        &mut server,
        &format!("HTTP/1.1 200 OK\r\nKeep-Alive: 1\r\n{chunked}"),
    )
    .await;
    assert!(
        !read_until(&mut client, "one\r\n")
            .await
            .contains("keep-alive")
    );

    assert_eq!(rig.handle.drained().now_or_never(), Some(()), "it is ready");
    rig.set_endpoint(port, "unready");
    assert_eq!(rig.handle.drained().now_or_never(), None);
    write(&mut server, "0\r\n\r\n").await;
    read_until(&mut client, "0\r\n\r\n").await;
    assert!(soon(server.read_u8()).await.is_err(), "it is not kept");
    assert_eq!(rig.handle.drained().now_or_never(), Some(()));
}

#[tokio::test]
async fn a_connection_is_reused_until_its_endpoint_is_removed() {
    let (backend, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    let (request, ok) = (
        "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n",
        "HTTP/1.1 204 OK\r\n\r\n",
    );
    let mut client = rig.send(request).await;
    let (mut server, _) = accept(&backend).await;
    write(&mut server, ok).await;
    read_until(&mut client, "\r\n\r\n").await;
    write(&mut client, request).await;
    read_until(&mut server, "\r\n\r\n").await;
    write(&mut server, ok).await;
    read_until(&mut client, "\r\n\r\n").await;
    rig.set_endpoint(port, "unready");
    assert!(soon(server.read_u8()).await.is_err());
}

#[tokio::test]
async fn an_upgrade_becomes_a_tunnel() {
    let (backend, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    let mut client = (rig.send(&format!("GET / HTTP/1.1\r\nHost: a.test\r\n{upgrade}\r\n"))).await;
    let (mut server, head) = accept(&backend).await;
    assert!(upgrade.lines().all(|line| head.contains(line)), "{head}");
    write(
        &mut server,
        &format!("HTTP/1.1 101 Go\r\n{upgrade}\r\nhello"),
    )
    .await;
    let response = read_until(&mut client, "hello").await;
    assert!(
        upgrade.lines().all(|line| response.contains(line)),
        "{response}"
    );
    write(&mut client, "ping").await;
    assert_eq!(read_until(&mut server, "ping").await, "ping");
    drop(server);
    assert!(soon(client.read_u8()).await.is_err());
}

#[tokio::test]
#[ignore = "system tier: real deadlines"]
async fn https_follows_the_secret_and_speaks_http2() {
    let rig = IngressRig::start(&[echo("a").await]).await;
    rig.cluster
        .has_event("Secret \"cert\": it does not exist")
        .await;
    let first = rig.issue("1");
    eventually(async || rig.tls(&first, "a.test").await.is_some()).await;
    assert!(rig.tls(&first, "b.test").await.is_none());
    let second = rig.issue("2");
    eventually(async || rig.tls(&second, "a.test").await.is_some()).await;
    *lock(&rig.cluster.secret) = json!({"type": "changed", "version": "3", "data": {}});
    rig.cluster.has_event("tls.crt must hold").await;

    let stream = rig.tls(&second, "a.test").await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = Box::pin(handshake).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("https://a.test/").body(Full::new(Bytes::from("!")));
    let response = soon(sender.send_request(request.unwrap())).await.unwrap();
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        "a!"
    );
}

#[tokio::test]
async fn idle_connections_use_up_only_the_share_of_their_namespace() {
    let rig = IngressRig::with_limit(&[echo("a!").await], 9).await;
    let request = "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n";
    let mut idle = Vec::new();
    for _ in 0..4 {
        let mut client = rig.send(request).await;
        read_until(&mut client, "a!").await;
        idle.push(client);
    }
    for _ in 0..10 {
        let (mut client, mut response) = (rig.send(request).await, String::new());
        soon(client.read_to_string(&mut response)).await.unwrap();
        assert!(
            response.contains("503") && response.contains("whole share"),
            "{response}"
        );
    }
    assert_eq!(rig.request("GET", "b.test", "").await, "200 b");
    write(&mut idle[0], request).await;
    read_until(&mut idle[0], "a!").await;
    rig.cluster.has_event("web FairShareExceeded").await;
    let counted = (("ingress_connections".to_owned(), "ns".to_owned()), 10);
    assert_eq!(rig.handle.share_rejections(), [counted].into());
    drop(idle);
    eventually(async || rig.request("GET", "a.test", "").await == "200 a!").await;
}

#[tokio::test]
async fn a_backend_that_hangs_uses_up_only_the_share_of_its_namespace() {
    let (_silent, port) = listener().await;
    let rig = IngressRig::with_limit(&[port], 4).await;
    let stream = TcpStream::connect(("127.0.0.1", rig.http)).await.unwrap();
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = Box::pin(handshake).await.unwrap();
    tokio::spawn(connection);
    let get = || Request::get("http://a.test/").body(Full::<Bytes>::default());
    let requests = (0..5).map(|_| Box::pin(sender.send_request(get().unwrap())));
    let (rejected, _, _hanging) = soon(futures::future::select_all(requests)).await;
    assert_eq!(rejected.unwrap().status(), 503);
    assert_eq!(rig.request("GET", "b.test", "").await, "200 b");
    rig.cluster.has_event("Ingress backend connections").await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_times_out() {
    let (_silent, port) = listener().await;
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let mut stream =
        IdleLimitedStream::new(stream, PeerWatch::new(Duration::from_millis(20), None), ());
    let error = soon(stream.read_u8()).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn removing_an_endpoint_ends_the_wait_for_it() {
    let (backend, port) = listener().await;
    let other = echo("other").await;
    let rig = IngressRig::start(&[port, other]).await;
    rig.set_endpoint(other, "unready");
    let mut client = rig.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    let _hung = accept(&backend).await;
    rig.set_endpoint(other, "");
    rig.set_endpoint(port, "unready");
    assert!(
        read_until(&mut client, "other")
            .await
            .starts_with("HTTP/1.1 200")
    );
}

#[tokio::test]
async fn a_stopping_ingress_finishes_its_requests() {
    let (backend, port) = listener().await;
    let rig = IngressRig::start(&[port]).await;
    let mut client = rig.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    let (mut server, _) = accept(&backend).await;
    rig.handle.close_listeners();
    eventually(async || TcpStream::connect(("127.0.0.1", rig.http)).await.is_err()).await;
    assert_eq!(rig.handle.requests_ended().now_or_never(), None);
    write(&mut server, "HTTP/1.1 204 OK\r\n\r\n").await;
    assert!(
        read_until(&mut client, "\r\n\r\n")
            .await
            .contains("connection: close")
    );
    soon(rig.handle.requests_ended()).await;
}

#[tokio::test]
async fn the_proxy_protocol_names_the_client_for_the_backend_and_the_log() {
    let ((backend, port), dir) = (listener().await, tempfile::tempdir().unwrap());
    let log = dir.path().join("access.log");
    let config = IngressConfig {
        trusted_proxies: vec!["127.0.0.0/8".parse().unwrap()],
        proxy_protocol: true,
        access_log: Some(log.clone()),
    };
    let rig = IngressRig::with(&[port], CONNECTIONS.max, config).await;
    let mut client = rig.send("PROXY TCP4 198.51.100.7 192.0.2.1 ").await;
    write(
        &mut client,
        "5000 80\r\nGET /x?secret HTTP/1.1\r\nHost: a.test\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n",
    )
    .await;
    let (mut server, head) = accept(&backend).await;
    assert!(
        head.contains("x-forwarded-for: 198.51.100.7\r\n")
            && head.contains("x-forwarded-port: 80\r\n"),
        "{head}"
    );
    write(
        &mut server,
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
    )
    .await;
    let wanted = r#""client":"198.51.100.7","method":"GET","host":"a.test","path":"/x","status":200,"bytes":2,"#;
    eventually(async || std::fs::read_to_string(&log).is_ok_and(|text| text.contains(wanted)))
        .await;
    let stats = rig.handle.ingress_stats();
    assert_eq!(
        (&*stats[0].0.1, stats[0].1.responses),
        ("site", [0, 1, 0, 0, 0])
    );
    let mut direct = rig.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    assert!(soon(direct.read_u8()).await.is_err());
}
