//! Watches over WebSocket: one text frame per event, replies to pings, and a proper close.

use futures::{SinkExt, StreamExt};
use serde_json::{Value, json};
use stoa_apiserver::pki::CertSubject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::raw_client::RawDialer;
use crate::revocations::{certificate, revoke};
use crate::rig::{TIMEOUT, TestApiServer, create, raw};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const HELLO: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                     Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Sends this request over HTTP/1.1 and returns the response head.
async fn handshake(
    dialer: &RawDialer,
    path: &str,
    headers: &str,
) -> (String, TlsStream<TcpStream>) {
    let mut stream = dialer.dial().await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut read = Vec::new();
    let head = async {
        while !read.ends_with(b"\r\n\r\n") {
            read.push(stream.read_u8().await.unwrap());
        }
    };
    tokio::time::timeout(TIMEOUT, head).await.unwrap();
    (String::from_utf8(read).unwrap().to_lowercase(), stream)
}

struct TestWatchSocket(WebSocketStream<TlsStream<TcpStream>>);

impl TestWatchSocket {
    async fn open(dialer: &RawDialer, path: &str) -> Self {
        let (head, stream) = handshake(dialer, path, HELLO).await;
        assert!(head.starts_with("http/1.1 101 "), "{head}");
        assert!(
            head.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"),
            "{head}"
        );
        Self(WebSocketStream::from_raw_socket(stream, Role::Client, None).await)
    }

    async fn next(&mut self) -> Option<Message> {
        let next = tokio::time::timeout(TIMEOUT, self.0.next());
        next.await.expect("a frame in time").map(Result::unwrap)
    }

    /// The event of the next frame.
    async fn event(&mut self) -> Value {
        match self.next().await {
            Some(Message::Text(text)) => serde_json::from_str(&text).expect("one event"),
            other => panic!("{other:?}"),
        }
    }

    async fn closes(&mut self) {
        let last = self.next().await;
        assert!(matches!(last, Some(Message::Close(_)) | None), "{last:?}");
    }
}

fn named(event: &Value) -> (&str, &str) {
    (
        event["type"].as_str().unwrap(),
        event["object"]["metadata"]["name"].as_str().unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_one_by_one() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let dialer = RawDialer::for_subject(&server, &CertSubject::Admin);
    for name in ["a", "b"] {
        let map = json!({"metadata": {"name": name, "labels": {"t": "1"}}, "data": {"k": "ü\n"}});
        create(&admin, MAPS, &map).await;
    }
    let path = format!("{MAPS}?watch=true&labelSelector=t%3D1");
    let mut socket = TestWatchSocket::open(&dialer, &path).await;
    for name in ["a", "b"] {
        let event = socket.event().await;
        assert_eq!(named(&event), ("ADDED", name));
        assert_eq!(event["object"]["data"]["k"], "ü\n");
    }
    socket.0.send(Message::Ping("x".into())).await.unwrap();
    let pong = socket.next().await;
    assert_eq!(pong, Some(Message::Pong("x".into())));
    // Any other client message is ignored.
    socket.0.send(Message::text("hello")).await.unwrap();
    let path = format!("{MAPS}/a");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    assert_eq!(named(&socket.event().await), ("DELETED", "a"));
    socket.0.close(None).await.unwrap();
    socket.closes().await;

    let short = format!("{MAPS}?watch=true&timeoutSeconds=1&resourceVersion=999999999");
    TestWatchSocket::open(&dialer, &short).await.closes().await;
    let too_old = format!(
        "{MAPS}?watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=999999999"
    );
    let mut socket = TestWatchSocket::open(&dialer, &too_old).await;
    let event = socket.event().await;
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&json!("ERROR"), &json!(504))
    );
    socket.closes().await;
    // A server that stops does not wait for them.
    let mut open = TestWatchSocket::open(
        &dialer,
        &format!("{MAPS}?watch=true&resourceVersion=999999999"),
    )
    .await;
    let stopped = tokio::spawn(server.stop());
    open.closes().await;
    drop(open);
    stopped.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_requires_the_watch_permission() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let pair = certificate(&server.ca(), "jane", 60, 3600);
    let jane = RawDialer::with_certificate(&server, Some(&pair));
    let path = format!("{MAPS}?watch=true&resourceVersion=999999999");
    let anonymous = RawDialer::with_certificate(&server, None);
    let admins = RawDialer::for_subject(&server, &CertSubject::Admin);
    let evil = format!("{HELLO}Origin: https://evil.example\r\nUser-Agent: Mozilla/5.0\r\n");
    let own = format!("{HELLO}Origin: https://localhost\r\nSec-WebSocket-Protocol: v1.x, v2.x\r\n");
    let half = HELLO.replace("13", "8");
    let list = MAPS.to_owned();
    for (dialer, path, headers, start) in [
        (&jane, &path, HELLO, "http/1.1 403 "),
        (&anonymous, &path, HELLO, "http/1.1 401 "),
        (&admins, &path, &half, "http/1.1 400 "),
        (&admins, &path, &evil, "http/1.1 403 "),
        (&admins, &path, &own, "http/1.1 101 "),
        (&admins, &path, "", "http/1.1 200 "),
        (&admins, &list, HELLO, "http/1.1 200 "),
    ] {
        let (head, _) = handshake(dialer, path, headers).await;
        assert!(head.starts_with(start), "{headers}: {head}");
        let spoken = head.contains("sec-websocket-protocol: v1.x\r\n");
        assert_eq!(spoken, headers == own, "{head}");
    }
    let binding = json!({
        "metadata": {"name": "jane"}, "roleRef": {"kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "name": "jane"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    create(&admin, bindings, &binding).await;
    let mut socket = TestWatchSocket::open(&jane, &path).await;
    revoke(&admin, "jane", json!({"user": "jane"})).await;
    let event = socket.event().await;
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&json!("ERROR"), &json!(401))
    );
    socket.closes().await;
    server.stop().await;
}
