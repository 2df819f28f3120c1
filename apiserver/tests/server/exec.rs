//! Exec, attach and port-forward: the server connects a client to the task's agent, which is only a
//! tunnel in these tests.

use stoa_apiserver::pki::CertSubject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::logs::{bind_task, create_task};
use crate::raw_client::RawDialer;
use crate::rig::{TIMEOUT, TestApiServer};
use crate::tunnels::{NOWHERE, TestTunnel};

const EXEC: &str = "/apis/stoa.dev/v1/namespaces/default/tasks/t/exec?command=sh&stdout=true";

const SOCKET: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                      Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                      Sec-WebSocket-Protocol: v5.channel.k8s.io\r\n";

/// Returns a client that has sent the exec request.
async fn send_request(
    server: &TestApiServer,
    subject: CertSubject,
    headers: &str,
) -> TlsStream<TcpStream> {
    let mut client = RawDialer::for_subject(server, &subject)
        .dial()
        .await
        .unwrap();
    let request = format!("GET {EXEC} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client.flush().await.unwrap();
    client
}

async fn read_head(client: &mut TlsStream<TcpStream>) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let byte = timeout(TIMEOUT, client.read_u8()).await;
        head.push(byte.expect("a head in time").unwrap());
    }
    String::from_utf8(head).unwrap()
}

async fn assert_relayed(from: &mut TlsStream<TcpStream>, to: &mut TlsStream<TcpStream>) {
    from.write_all(b"hello").await.unwrap();
    from.flush().await.unwrap();
    let mut heard = [0; 5];
    let read = timeout(TIMEOUT, to.read_exact(&mut heard)).await;
    read.expect("the bytes in time").unwrap();
    assert_eq!(&heard, b"hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_connected_to_the_tasks_agent() {
    let server = TestApiServer::start().await;
    let uid = create_task(&server).await.metadata.uid.unwrap();
    bind_task(&server, NOWHERE).await;
    let mut line = TestTunnel::open(&server).await;
    let mut client = send_request(&server, CertSubject::Admin, SOCKET).await;
    line.read_head().await;
    let requested = format!("GET /v1/tasks/{uid}/0/exec?command=sh&stdout=true HTTP/1.1\r\n");
    assert!(line.head.starts_with(&requested), "{}", line.head);
    let agreed = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                  Sec-WebSocket-Accept: own\r\nSec-WebSocket-Protocol: v5.channel.k8s.io\r\n\r\n";
    line.stream.write_all(agreed.as_bytes()).await.unwrap();
    line.stream.flush().await.unwrap();
    let head = read_head(&mut client).await.to_lowercase();
    for part in [
        "http/1.1 101 ",
        "sec-websocket-accept: own\r\n",
        "sec-websocket-protocol: v5.channel.k8s.io\r\n",
    ] {
        assert!(head.contains(part), "{part}\n{head}");
    }
    let mut pong = [0; 6];
    line.stream.read_exact(&mut pong).await.unwrap();
    assert_eq!(pong[..2], [0x8A, 0x80], "the agent may start");
    assert_relayed(&mut client, &mut line.stream).await;
    assert_relayed(&mut line.stream, &mut client).await;
    drop(client);
    line.ended().await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agents_rejection_is_passed_on() {
    let server = TestApiServer::start().await;
    create_task(&server).await;
    bind_task(&server, NOWHERE).await;
    let mut line = TestTunnel::open(&server).await;
    let mut client = send_request(&server, CertSubject::Admin, SOCKET).await;
    line.read_head().await;
    let refused = "HTTP/1.1 400 Bad Request\r\nContent-Length: 19\r\n\r\nthe task has ended\n";
    line.stream.write_all(refused.as_bytes()).await.unwrap();
    line.stream.flush().await.unwrap();
    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 400 "));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_exec_and_how() {
    let server = TestApiServer::start().await;
    create_task(&server).await;
    for (subject, headers, code) in [
        (CertSubject::Agent("a1".into()), SOCKET, "403"),
        (CertSubject::Admin, "", "400"),
        // The task has not started.
        (CertSubject::Admin, SOCKET, "400"),
    ] {
        let name = format!("{subject:?} {headers}");
        let mut client = send_request(&server, subject, headers).await;
        let head = read_head(&mut client).await;
        assert_eq!(head.split(' ').nth(1), Some(code), "{name}: {head}");
    }
    server.stop().await;
}
