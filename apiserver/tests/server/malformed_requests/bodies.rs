//! Requests hidden in bodies or after the end of a connection are not executed; correctly framed
//! ones are.

use serde_json::json;

use super::smuggling::{MAPS, assert_not_smuggled, framed_post, short_body_timeout};
use super::{TENANT, admins, anonymous, get, populated_server, post, smuggled};
use crate::raw_client::RawDialer;
use crate::rig::raw;

/// The hidden request is a body, or follows the end of the connection.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_that_look_like_requests() {
    let (server, admin) = populated_server(short_body_timeout).await;
    let hidden = smuggled();
    let length = hidden.len();
    let own = "/api/v1/namespaces/a/configmaps/own";
    let with = |method: &str, path: &str, headers: &str| {
        format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {length}\r\n\
             Connection: close\r\n\r\n{hidden}"
        )
    };
    let long = "Content-Length: 4000000\r\n";
    for (what, bytes) in [
        ("a body of GET", with("GET", own, "")),
        ("a body of HEAD", with("HEAD", own, "")),
        ("a body of OPTIONS", with("OPTIONS", own, "")),
        ("a body of nothing", with("GET", "/nothing", "")),
        (
            "a body of a stranger",
            with("POST", MAPS, "Authorization: Bearer x\r\n"),
        ),
        (
            "a body of no media",
            with("POST", MAPS, "Content-Type: text/html\r\n"),
        ),
        ("a body of no method", with("BREW", own, "")),
        (
            "a body of no version",
            with("GET", own, "").replacen("HTTP/1.1", "HTTP/2.0", 1),
        ),
        ("a body too long", framed_post(long, &hidden)),
        (
            "what follows the last request",
            format!("GET {own} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n{hidden}"),
        ),
        (
            "what follows the last request of HTTP/1.0",
            format!("GET {own} HTTP/1.0\r\nHost: x\r\n\r\n{hidden}"),
        ),
        ("what follows HTTP/0.9", format!("GET {own}\r\n{hidden}")),
        ("what follows no request", format!("\0\r\n\r\n{hidden}")),
        (
            "what follows a preface",
            format!("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n{hidden}"),
        ),
        (
            "what a line feed ends",
            format!("GET {own} HTTP/1.1\nHost: x\nConnection: close\n\n{hidden}"),
        ),
        (
            "a space in the target",
            format!("GET {own} x HTTP/1.1\r\nHost: x\r\n\r\n{hidden}"),
        ),
        (
            "a tab in the target",
            format!("GET\t{own}\tHTTP/1.1\r\nHost: x\r\n\r\n{hidden}"),
        ),
        (
            "a bare return",
            format!("GET {own} HTTP/1.1\rHost: x\r\r{hidden}"),
        ),
    ] {
        let codes = [200, 400, 401, 404, 405, 408, 413, 415, 505];
        assert_not_smuggled(&server, &admin, what, &bytes, &codes).await;
    }
    server.stop().await;
}

/// The same server does serve two pipelined requests.
#[tokio::test(flavor = "multi_thread")]
async fn well_framed_requests_are_served() {
    let (server, admin) = populated_server(|_| {}).await;
    let dialer = admins(&server);
    let own = "GET /api/v1/namespaces/a/configmaps/own HTTP/1.1\r\nHost: x\r\n\r\n";
    let body = json!({"metadata": {"name": "chunked"}}).to_string();
    let (head, tail) = body.split_at(7);
    let chunks = format!(
        "7;a=b\r\n{head}\r\n{:X}\r\n{tail}\r\n0\r\nX-Trailer: y\r\n\r\n",
        tail.len()
    );
    let chunked = framed_post("Transfer-Encoding: chunked\r\n", &chunks);
    let in_row = [own, &chunked, "\r\n", own, &post("last")].concat();
    let responses = dialer.send_request(in_row.as_bytes()).await;
    assert_eq!(
        responses.codes(),
        [200, 201, 200, 201],
        "{}",
        responses.text()
    );
    for name in ["chunked", "last"] {
        let code = raw(&admin, "GET", &format!("{MAPS}/{name}"), &[], "")
            .await
            .0;
        assert_eq!(code, 200, "{name}");
    }
    check_expect_continue(&dialer, &anonymous(&server)).await;
    server.stop().await;
}

/// `100 Continue` is sent only to clients that may send the body.
async fn check_expect_continue(dialer: &RawDialer, anonymous: &RawDialer) {
    let waits = |name: &str| post(name).replacen("Host", "Expect: 100-continue\r\nHost", 1);
    let responses = dialer.send_request(waits("continued").as_bytes()).await;
    assert_eq!(responses.codes(), [100, 201], "{}", responses.text());
    let responses = anonymous.send_request(waits("smuggled").as_bytes()).await;
    assert_eq!(responses.codes(), [401], "{}", responses.text());
    let odd = post("odd").replacen("Host", "Expect: the-unexpected\r\nHost", 1);
    let responses = dialer.send_request(odd.as_bytes()).await;
    assert!(
        matches!(responses.codes()[..], [201 | 417]),
        "{}",
        responses.text()
    );
    let get = get(anonymous, "/version", "Expect: 100-continue\r\n").await;
    assert_eq!(get.codes(), [200]);
    let tenants = post("tenants").replacen("Host", &format!("{TENANT}Host"), 1);
    assert_eq!(
        anonymous.send_request(tenants.as_bytes()).await.codes(),
        [201]
    );
}
