//! What HTTP/2 clients rely on: limits, flow control and a graceful shutdown.

use std::time::Duration;

use serde_json::json;
use stoa_apiserver::pki::CertSubject;

use crate::frames::{
    DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RESET, RawH2Connection, SETTINGS, WINDOW,
    block, frame, request,
};
use crate::raw_client::RawDialer;
use crate::rig::{JSON, TestApiServer, raw};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ACK: u8 = 1;
const REFUSED_STREAM: [u8; 4] = 7_u32.to_be_bytes();

async fn connect(server: &TestApiServer) -> RawH2Connection {
    let dialer = RawDialer::for_subject(server, &CertSubject::Admin).http2();
    let stream = dialer.dial().await.unwrap();
    RawH2Connection::begin(stream).await.unwrap()
}

fn get(stream: u32, path: &str) -> Vec<u8> {
    let headers = block(&request("GET", path, &[]));
    frame(HEADERS, END_HEADERS | END_STREAM, stream, &headers)
}

/// The head of a request whose body is still to come.
fn post(stream: u32, path: &str) -> Vec<u8> {
    let headers = block(&request("POST", path, &[JSON]));
    frame(HEADERS, END_HEADERS, stream, &headers)
}

fn open_window(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW, 0, stream, &bytes.to_be_bytes())
}

/// Waits until the server has read all earlier frames. It must not have reset a stream.
async fn ping(talk: &mut RawH2Connection) {
    talk.send(&frame(PING, 0, 0, &[0; 8])).await.unwrap();
    loop {
        let received = talk.next().await.unwrap();
        assert_ne!(received.kind, RESET);
        if (received.kind, received.flags) == (PING, ACK) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_has_at_most_512_streams() {
    let server = TestApiServer::start().await;
    let mut talk = connect(&server).await;
    talk.send(&frame(SETTINGS, ACK, 0, &[])).await.unwrap();
    let streams = (0..=512).map(|number| post(2 * number + 1, MAPS));
    talk.send(&streams.collect::<Vec<_>>().concat())
        .await
        .unwrap();

    let reset = talk.next_of(RESET).await;
    assert_eq!((reset.stream, reset.payload), (1025, REFUSED_STREAM.into()));
    drop(talk);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_in_flight_completes_during_a_shutdown() {
    let server = TestApiServer::start().await;
    let mut talk = connect(&server).await;
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    talk.send(&post(1, reviews)).await.unwrap();
    ping(&mut talk).await;

    let finish = async move {
        talk.next_of(GOAWAY).await;
        talk.send(&frame(DATA, END_STREAM, 1, b"{}")).await.unwrap();
        String::from_utf8(talk.until_end(1).await).unwrap()
    };
    let (_dir, response) = tokio::join!(server.stop(), finish);
    assert!(response.contains("system:masters"), "{response}");
}

/// curl reports a stream that is reset during its upload as a failure, whatever the response.
#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_upload_is_not_reset() {
    let server = TestApiServer::start().await;
    let mut talk = connect(&server).await;
    talk.send(&post(1, "/api/v1/nothing")).await.unwrap();
    let response = String::from_utf8(talk.until_end(1).await).unwrap();
    assert!(response.contains("\"code\":404"), "{response}");

    talk.send(&frame(DATA, 0, 1, b"{")).await.unwrap();
    ping(&mut talk).await;
    talk.send(&frame(DATA, END_STREAM, 1, b"}")).await.unwrap();
    ping(&mut talk).await;
    drop(talk);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_whose_own_window_stays_closed_is_reset_alone() {
    let server = TestApiServer::with_options(tempfile::tempdir().unwrap(), |options| {
        options.limits.header_timeout = Duration::from_secs(2);
    })
    .await;
    let admin = server.admin_without_keep_alive().await;
    let large = json!({"metadata": {"name": "large"}, "data": {"k": "x".repeat(200_000)}});
    let created = raw(&admin, "POST", MAPS, &[JSON], large.to_string()).await;
    assert_eq!(created.0, 201);

    let mut talk = connect(&server).await;
    let watch = format!("{MAPS}?watch=true&resourceVersion=0");
    let ample = 1 << 20;
    let frames = [
        open_window(0, ample),
        get(1, &watch),
        open_window(1, ample),
        get(3, &watch),
    ];
    talk.send(&frames.concat()).await.unwrap();
    assert_eq!(talk.next_of(RESET).await.stream, 3);

    let path = format!("{MAPS}/large");
    assert_eq!(raw(&admin, "DELETE", &path, &[], "").await.0, 200);
    let event = talk.next_of(DATA).await;
    assert_eq!(event.stream, 1);
    assert!(String::from_utf8_lossy(&event.payload).contains("DELETED"));
    drop(talk);
    server.stop().await;
}
