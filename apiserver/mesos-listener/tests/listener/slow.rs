//! Clients that stall mid-transfer, and clients that are merely idle.

use std::time::Duration;

use bytes::Bytes;
use stoa_mesos_listener::{Options, RecordStreamClosed, RecordStreamLimits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fixture::{open, read_to_end, read_until, with_timeout};

const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

fn short_timeouts() -> Options {
    Options {
        timeout: SHORT_TIMEOUT,
        ..Options::default()
    }
}

#[tokio::test]
async fn an_idle_connection_stays_open() {
    let server = open(short_timeouts(), RecordStreamLimits::default()).await;
    let mut fresh = server.send("").await;
    let mut used = server.send("GET /empty HTTP/1.1\r\n\r\n").await;
    read_until(&mut used, "\r\n\r\n").await;
    for tcp in [&mut fresh, &mut used] {
        let waited = tokio::time::timeout(SHORT_TIMEOUT * 5, tcp.read_u8()).await;
        assert!(waited.is_err(), "it was closed: {waited:?}");
        tcp.write_all(b"GET /late HTTP/1.1\r\nConnection: close\r\n\r\n")
            .await
            .unwrap();
        assert!(read_to_end(tcp).await.ends_with("GET /late - 0"));
    }
}

#[tokio::test]
async fn a_partial_request_times_out() {
    let server = open(short_timeouts(), RecordStreamLimits::default()).await;
    let mut head = server.send("GET / HTTP/1.1\r\nHo").await;
    let mut next = server.send("GET /empty HTTP/1.1\r\n\r\nGET").await;
    let mut body = server
        .send("POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\nab")
        .await;
    assert_eq!(read_to_end(&mut head).await, "");
    assert!(read_until(&mut next, "\r\n\r\n").await.contains("202"));
    next.write_all(b" / ").await.unwrap();
    assert_eq!(read_to_end(&mut next).await, "");
    let response = read_to_end(&mut body).await;
    assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
}

#[tokio::test]
async fn a_reader_that_falls_behind_is_disconnected() {
    let limits = RecordStreamLimits {
        bytes: 1 << 20,
        timeout: Duration::from_secs(600),
    };
    let mut server = open(Options::default(), limits).await;
    let (mut tcp, _, feed) = server.subscribe().await;
    let (mut reader, _, other) = server.subscribe().await;
    let record = Bytes::from(vec![b'x'; 64 << 10]);
    let mut sent = 0;
    while feed.send(record.clone()).is_ok() {
        sent += record.len();
        assert!(sent < 1 << 30, "it is never cut");
        tokio::task::yield_now().await;
    }
    with_timeout(feed.closed()).await;
    let mut bytes = Vec::new();
    let end = with_timeout(tcp.read_to_end(&mut bytes)).await;
    assert!(end.is_err(), "the stream must not look complete");
    assert!(bytes.len() < sent);
    // The other client is unaffected.
    other.send(Bytes::from("a")).unwrap();
    assert_eq!(read_until(&mut reader, "a\r\n").await, "1\r\na\r\n");
}

#[tokio::test]
async fn a_reader_that_stops_is_disconnected() {
    let limits = RecordStreamLimits {
        bytes: usize::MAX,
        timeout: SHORT_TIMEOUT,
    };
    let mut server = open(Options::default(), limits).await;
    let (_tcp, _, feed) = server.subscribe().await;
    // More than fits in the kernel's buffers.
    feed.send(Bytes::from(vec![b'x'; 64 << 20])).unwrap();
    with_timeout(feed.closed()).await;
    assert_eq!(feed.send(Bytes::from("a")), Err(RecordStreamClosed));
}

#[tokio::test]
async fn an_unread_response_is_aborted() {
    let mut server = open(short_timeouts(), RecordStreamLimits::default()).await;
    let mut tcp = server.send("GET /huge HTTP/1.1\r\n\r\n").await;
    read_until(&mut tcp, "\r\n\r\n").await;
    // A stopping server waits for responses. This one ends as soon as its client is disconnected.
    server.stop.cancel();
    with_timeout(&mut server.served).await.unwrap();
    let mut bytes = Vec::new();
    let end = with_timeout(tcp.read_to_end(&mut bytes)).await;
    assert!(end.is_err(), "the client is reset");
    assert!(bytes.len() < 64 << 20);
}
