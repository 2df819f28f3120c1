//! The per-address limit on unauthenticated connections, and what keeps a connection open.

use stoa_apiserver::pki::CertSubject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::raw_client::RawDialer;
use crate::rig::{TIMEOUT, TestApiServer, now_s};

const CONNECTIONS_MAX: usize = 3;

const REQUEST: &str = "GET /readyz HTTP/1.1\r\nHost: x\r\n";

/// Returns the open connection if the server responds on it to a request with these headers.
async fn is_served(dialer: &RawDialer, headers: &str) -> Option<impl Sized + use<>> {
    let mut stream = dialer.dial().await.ok()?;
    let request = format!("{REQUEST}{headers}\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;
    let mut read = [0; 12];
    stream.read_exact(&mut read).await.ok()?;
    assert_eq!(&read, b"HTTP/1.1 200");
    Some(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_connections_are_limited_per_address() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.csv");
    std::fs::write(&file, "l0w,bob,8\n").unwrap();
    let server = TestApiServer::with_options(dir, |options| {
        options.token_auth_file = Some(file);
        options.limits.unauthenticated = CONNECTIONS_MAX;
    })
    .await;
    let anonymous = RawDialer::with_certificate(&server, None);
    let admin = server.ca().issue(&CertSubject::Admin, &[], now_s());
    let admins = RawDialer::with_certificate(&server, Some(&admin.unwrap()));
    let token = "Authorization: Bearer l0w\r\n";
    let mut known = Vec::new();
    for _ in 0..CONNECTIONS_MAX * 3 {
        known.push(
            is_served(&admins, "")
                .await
                .expect("a certificate says who"),
        );
        known.push(is_served(&anonymous, token).await.expect("a token, too"));
    }
    let mut open = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        open.push(is_served(&anonymous, "").await.expect("some strangers"));
    }
    assert!(is_served(&anonymous, "").await.is_none(), "too many");
    assert!(
        anonymous.connect_tcp().await.is_ok(),
        "closed at once, not refused"
    );
    drop(open);
    let again = async { while is_served(&anonymous, "").await.is_none() {} };
    tokio::time::timeout(TIMEOUT, again).await.unwrap();
    drop(known);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_stays_open_after_a_request_whose_body_was_not_read() {
    let server = TestApiServer::start().await;
    let body = " ".repeat(1 << 20);
    let requests = format!(
        "POST /api/v1/namespaces HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}\
         {REQUEST}Connection: close\r\n\r\n",
        body.len()
    );
    let agent = RawDialer::for_subject(&server, &CertSubject::Agent("a1".to_owned()));
    let responses = agent.send_request(requests.as_bytes()).await;
    assert_eq!(responses.codes(), [403, 200]);
    server.stop().await;
}
