//! Streams: chunk boundaries and how streams end.

use bytes::Bytes;
use stoa_mesos_listener::{Options, RecordStreamClosed, RecordStreamLimits};
use tokio::io::AsyncReadExt;

use crate::fixture::{open, read_to_end, read_until, with_timeout};

#[tokio::test]
async fn each_record_is_exactly_one_chunk() {
    let mut server = open(Options::default(), RecordStreamLimits::default()).await;
    let (mut tcp, head, feed) = server.subscribe().await;
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(
        head.contains("\r\nTransfer-Encoding: chunked\r\n"),
        "{head}"
    );
    // Records sent together, one of them larger than any buffer.
    let large = "x".repeat(300_000);
    let records = ["1\na", "2\nbc", &large, "3\ndef"];
    for record in records {
        feed.send(Bytes::from(record.to_owned())).unwrap();
    }
    feed.send(Bytes::new()).unwrap();
    for record in records {
        let size = read_until(&mut tcp, "\r\n").await;
        assert_eq!(size.trim_end(), format!("{:X}", record.len()));
        let mut chunk = vec![0; record.len()];
        with_timeout(tcp.read_exact(&mut chunk)).await.unwrap();
        assert!(chunk == record.as_bytes());
        assert_eq!(read_until(&mut tcp, "\r\n").await, "\r\n");
    }
    with_timeout(feed.drained()).await;
    feed.close();
    assert_eq!(feed.send(Bytes::from("late")), Err(RecordStreamClosed));
    assert_eq!(read_to_end(&mut tcp).await, "0\r\n\r\n");
    with_timeout(feed.closed()).await;
}

#[tokio::test]
async fn a_stream_ends_with_its_last_sender() {
    let mut server = open(Options::default(), RecordStreamLimits::default()).await;
    let (mut tcp, _, feed) = server.subscribe().await;
    let other = feed.clone();
    drop(feed);
    other.send(Bytes::from("a")).unwrap();
    drop(other);
    assert_eq!(read_to_end(&mut tcp).await, "1\r\na\r\n0\r\n\r\n");
}

#[tokio::test]
async fn an_http_1_0_client_gets_unchunked_records() {
    let mut server = open(Options::default(), RecordStreamLimits::default()).await;
    let mut tcp = server.send("GET /stream HTTP/1.0\r\n\r\n").await;
    let feed = with_timeout(server.feeds.recv()).await.unwrap();
    feed.send(Bytes::from("a")).unwrap();
    drop(feed);
    let response = read_to_end(&mut tcp).await;
    assert!(response.ends_with("\r\n\r\na"), "{response}");
}

#[tokio::test]
async fn the_sender_learns_that_the_reader_has_left() {
    let mut server = open(Options::default(), RecordStreamLimits::default()).await;
    let (tcp, _, feed) = server.subscribe().await;
    drop(tcp);
    with_timeout(feed.closed()).await;
    assert_eq!(feed.send(Bytes::from("a")), Err(RecordStreamClosed));
}

#[tokio::test]
async fn a_server_that_stops_ends_its_streams() {
    let mut server = open(Options::default(), RecordStreamLimits::default()).await;
    let (mut tcp, _, feed) = server.subscribe().await;
    feed.send(Bytes::from("a")).unwrap();
    server.stop.cancel();
    assert_eq!(read_to_end(&mut tcp).await, "1\r\na\r\n0\r\n\r\n");
    with_timeout(feed.closed()).await;
    with_timeout(&mut server.served).await.unwrap();
}
