//! The request forms that clients send, and plain responses.

use stoa_mesos_listener::{Options, RecordStreamLimits};
use tokio::io::AsyncWriteExt;

use crate::fixture::{open, read_to_end, read_until, with_timeout};

/// Columns: request, in which `$` stands for `LINE`, and the expected status and body.
const REQUEST_CASES: &[(&str, u16, &str)] = &[
    // No Host header, and a trailing slash.
    ("GET /a/ $\r\n", 200, "GET /a/ - 0"),
    ("GET /a%2Fb?x=1&y $\r\n", 200, "GET /a%2Fb x=1&y 0"),
    ("GET /slave(1)/a $\r\n", 200, "GET /slave(1)/a - 0"),
    ("GET http://other:1/a $\r\n", 200, "GET /a - 0"),
    ("GET /old HTTP/1.0\r\n\r\n", 200, "GET /old - 0"),
    ("HEAD /a $\r\n", 200, ""),
    // Java's client requests a protocol upgrade, and continues without it.
    ("GET /a $Upgrade: h2c\r\n\r\n", 200, "GET /a - 0"),
    ("POST / $\r\n", 200, "POST / - 0"),
    ("POST / $cOnTeNt-lEnGtH: 3\r\n\r\nabc", 200, "POST / - 3"),
    (
        "POST / $Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
        200,
        "POST / - 3",
    ),
    (
        "POST / $Content-Length: 11\r\n\r\nabcdefghijk",
        413,
        TOO_LARGE,
    ),
    (
        "POST / $Transfer-Encoding: chunked\r\n\r\nb\r\nabcdefghijk\r\n0\r\n\r\n",
        413,
        TOO_LARGE,
    ),
    ("GET /empty $\r\n", 202, ""),
    (
        "GET /broken $\r\n",
        500,
        "internal server error while handling this request",
    ),
    ("nonsense\r\n\r\n", 400, ""),
];

const LINE: &str = "HTTP/1.1\r\nConnection: close\r\n";

const TOO_LARGE: &str = "the request body is larger than 10 bytes: split the request";

#[tokio::test]
async fn requests_of_all_forms_are_understood() {
    let options = Options {
        body_max: 10,
        ..Options::default()
    };
    let server = open(options, RecordStreamLimits::default()).await;
    for (request, status, body) in REQUEST_CASES {
        let response = server.exchange(&request.replace('$', LINE)).await;
        let (head, sent) = response.split_once("\r\n\r\n").expect(request);
        assert!(head.contains(&format!(" {status} ")), "{request}{response}");
        assert_eq!(sent, *body, "{request}");
        let length = if request.starts_with("HEAD") {
            "GET /a - 0".len()
        } else {
            body.len()
        };
        let length = format!("\r\nContent-Length: {length}");
        assert!(head.contains(&length), "{request}{response}");
    }
}

#[tokio::test]
async fn request_headers_are_limited() {
    let server = open(Options::default(), RecordStreamLimits::default()).await;
    let many = "X-Many: 1\r\n".repeat(200);
    let large = format!("X-Large: {}\r\n", "x".repeat(70_000));
    for headers in [many, large] {
        let mut tcp = server
            .send(&format!("GET / HTTP/1.1\r\n{headers}\r\n"))
            .await;
        let head = read_until(&mut tcp, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 431 "), "{head}");
    }
}

#[tokio::test]
async fn a_connection_stays_open_after_an_empty_response() {
    let server = open(Options::default(), RecordStreamLimits::default()).await;
    let mut tcp = server
        .send("POST /empty HTTP/1.1\r\nContent-Length: 0\r\n\r\n")
        .await;
    let head = read_until(&mut tcp, "\r\n\r\n").await;
    assert!(head.contains("\r\nContent-Length: 0\r\n"), "{head}");
    assert!(!head.contains("Content-Type"), "{head}");
    tcp.write_all(b"GET /next HTTP/1.1\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    assert!(read_to_end(&mut tcp).await.ends_with("GET /next - 0"));
}

#[tokio::test]
async fn pipelined_requests_are_handled_in_order() {
    let server = open(Options::default(), RecordStreamLimits::default()).await;
    let responses = "GET /1 HTTP/1.1\r\n\r\nPOST /2 HTTP/1.1\r\nContent-Length: 1\r\n\r\naGET /3 HTTP/1.1\r\nConnection: close\r\n\r\n";
    let responses = server.exchange(responses).await;
    let at = |words: &str| {
        responses
            .find(words)
            .unwrap_or_else(|| panic!("{words} in {responses}"))
    };
    assert!(at("GET /1 - 0") < at("POST /2 - 1"));
    assert!(at("POST /2 - 1") < at("GET /3 - 0"));
}

#[tokio::test]
async fn expect_100_continue_is_supported() {
    let options = Options {
        body_max: 10,
        ..Options::default()
    };
    let server = open(options, RecordStreamLimits::default()).await;
    let head = "POST / HTTP/1.1\r\nExpect: 100-continue\r\nConnection: close\r\nContent-Length: ";
    let mut tcp = server.send(&format!("{head}3\r\n\r\n")).await;
    assert_eq!(
        read_until(&mut tcp, "\r\n\r\n").await,
        "HTTP/1.1 100 Continue\r\n\r\n"
    );
    tcp.write_all(b"abc").await.unwrap();
    assert!(read_to_end(&mut tcp).await.ends_with("POST / - 3"));
    let refused = server.exchange(&format!("{head}11\r\n\r\n")).await;
    assert!(refused.starts_with("HTTP/1.1 413 "), "{refused}");
}

#[tokio::test]
async fn a_call_is_handled_after_its_client_disconnects() {
    let mut server = open(Options::default(), RecordStreamLimits::default()).await;
    drop(
        server
            .send("POST /teardown HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc")
            .await,
    );
    let request = with_timeout(server.request.recv()).await.unwrap();
    assert_eq!(
        (request.path.as_str(), request.body.as_ref()),
        ("/teardown", &b"abc"[..])
    );
    // A truncated call does not reach the service.
    drop(
        server
            .send("POST /half HTTP/1.1\r\nContent-Length: 3\r\n\r\nab")
            .await,
    );
    server
        .exchange("GET /last HTTP/1.1\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(
        with_timeout(server.request.recv()).await.unwrap().path,
        "/last"
    );
}
