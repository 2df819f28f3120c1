//! Request smuggling: where two parsers could disagree on the end of a request, the bytes after
//! either end are never executed as a request.

use super::{admins, assert_unharmed, populated_server, smuggled};
use crate::rig::TestApiServer;

pub(super) const MAPS: &str = "/api/v1/namespaces/a/configmaps";

/// Returns a POST with these framing headers and this body.
pub(super) fn framed_post(headers: &str, body: &str) -> String {
    format!(
        "POST {MAPS} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n{headers}\r\n{body}"
    )
}

/// Checks that the hidden request is not executed and gets no response.
pub(super) async fn assert_not_smuggled(
    server: &TestApiServer,
    admin: &kube::Client,
    what: &str,
    bytes: &str,
    codes: &[u16],
) {
    let responses = admins(server).send_request(bytes.as_bytes()).await;
    let found = responses.codes();
    assert!(found.len() <= 1, "{what}: {}", responses.text());
    let expected = found.first().is_none_or(|code| codes.contains(code));
    assert!(expected, "{what}: {}", responses.text());
    assert_unharmed(admin, what).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_content_lengths() {
    let (server, admin) = populated_server(short_body_timeout).await;
    let hidden = smuggled();
    let length = hidden.len();
    for lengths in [
        format!("Content-Length: 0\r\nContent-Length: {length}\r\n"),
        format!("Content-Length: {length}\r\nContent-Length: 0\r\n"),
        format!("Content-Length: 0, {length}\r\n"),
        format!("Content-Length: {length}, {length}\r\n"),
        "Content-Length: -1\r\n".to_owned(),
        "Content-Length: +0\r\n".to_owned(),
        "Content-Length: 0x0\r\n".to_owned(),
        "Content-Length: 0_0\r\n".to_owned(),
        "Content-Length: 0 0\r\n".to_owned(),
        "Content-Length: 0;a\r\n".to_owned(),
        "Content-Length: \r\n".to_owned(),
        "Content-Length: x\r\n".to_owned(),
        "Content-Length: 1e1\r\n".to_owned(),
        "Content-Length: 18446744073709551616\r\n".to_owned(),
        "Content-Length: 18446744073709551615\r\n".to_owned(),
        "Content-Length : 0\r\n".to_owned(),
        "Content-Length\t: 0\r\n".to_owned(),
        "Content-Length\0: 0\r\n".to_owned(),
        "Content-Length: 0\0\r\n".to_owned(),
        "Content-Length:\r\n 0\r\n".to_owned(),
        format!("Content-Length: 0\r\n Content-Length: {length}\r\n"),
        format!("Content-Length: 0\rContent-Length: {length}\r\n"),
        "Content-Length: 0\r\nX\r\n".to_owned(),
        "Content-Length: 0\r\n: x\r\n".to_owned(),
    ] {
        let bytes = framed_post(&lengths, &hidden);
        assert_not_smuggled(&server, &admin, &lengths, &bytes, &[400, 413, 431]).await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_transfer_encodings() {
    let (server, admin) = populated_server(short_body_timeout).await;
    let hidden = smuggled();
    let ended = format!("0\r\n\r\n{hidden}");
    for headers in [
        "Transfer-Encoding: chunked, identity\r\n",
        "Transfer-Encoding: identity\r\n",
        "Transfer-Encoding: gzip\r\n",
        "Transfer-Encoding: \r\n",
        "Transfer-Encoding: chunked;q=0\r\n",
        "Transfer-Encoding: xchunked\r\n",
        "Transfer-Encoding: \"chunked\"\r\n",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: x\r\n",
        "Transfer-Encoding : chunked\r\n",
        " Transfer-Encoding: chunked\r\n",
        "Transfer-Encoding:\r\n chunked\r\n",
        "X: y\r\n Transfer-Encoding: chunked\r\n",
        "Transfer-Encoding: \u{b}chunked\r\n",
        "Transfer-Encoding\u{b}: chunked\r\n",
        "X: y\rTransfer-Encoding: chunked\r\n",
        "X: y\0Transfer-Encoding: chunked\r\n",
    ] {
        for body in [&hidden, &ended] {
            assert_not_smuggled(
                &server,
                &admin,
                headers,
                &framed_post(headers, body),
                &[400],
            )
            .await;
        }
    }
    let old = framed_post("Transfer-Encoding: chunked\r\n", &ended).replace("HTTP/1.1", "HTTP/1.0");
    assert_not_smuggled(&server, &admin, "HTTP/1.0", &old, &[400]).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_encoding_with_content_length() {
    let (server, admin) = populated_server(short_body_timeout).await;
    let ended = format!("0\r\n\r\n{}", smuggled());
    let whole = format!("Content-Length: {}\r\n", ended.len());
    let (short, chunked) = ("Content-Length: 5\r\n", "Transfer-Encoding: chunked\r\n");
    let close = "Connection: close\r\n";
    for headers in [
        &[&whole, chunked][..],
        &[short, chunked],
        &[chunked, short],
        &[chunked, &whole],
        &[chunked, "Content-Length: x\r\n"],
        // In these cases the hidden request is a body.
        &["Transfer-Encoding: identity\r\n", chunked, close],
        &["Transfer_Encoding: chunked\r\n", &whole, close],
        &["Connection: Content-Length, close\r\n", &whole],
    ] {
        let headers = headers.concat();
        assert_not_smuggled(
            &server,
            &admin,
            &headers,
            &framed_post(&headers, &ended),
            &[400],
        )
        .await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_chunks() {
    let (server, admin) = populated_server(short_body_timeout).await;
    let hidden = smuggled();
    for chunks in [
        "-1\r\n",
        "+0\r\n\r\n",
        "0x0\r\n\r\n",
        "0 0\r\n\r\n",
        " 0\r\n\r\n",
        "\r\n0\r\n\r\n",
        "\n",
        "x\r\n",
        "fffffffffffffffff\r\n",
        "ffffffffffffffff\r\n",
        "10000000000000000\r\n",
        "2\r\n{}0\r\n\r\n",
        "2\r\n{}\n0\r\n\r\n",
        "2\r\n{} 0\r\n\r\n",
        "2\n{}\r\n0\r\n\r\n",
        "2\r{}\r\n0\r\n\r\n",
        "2;a\n{}\r\n0\r\n\r\n",
        "2;a=\"\r\n{}\r\n0\r\n\r\n",
        "0\r\nX\r\n\r\n",
        "0;\0\r\n\r\n",
    ] {
        let headers = "Transfer-Encoding: chunked\r\nConnection: close\r\n";
        let bytes = framed_post(headers, &format!("{chunks}{hidden}"));
        assert_not_smuggled(&server, &admin, chunks, &bytes, &[400, 413, 422]).await;
    }
    let extension = format!("2;{}\r\n{{}}\r\n0\r\n\r\n", "x".repeat(1 << 20));
    let endless = framed_post(
        "Transfer-Encoding: chunked\r\nConnection: close\r\n",
        &extension,
    );
    assert_not_smuggled(&server, &admin, "a long extension", &endless, &[400]).await;
    let trailers: String = (0..50_000).map(|n| format!("X-{n}: y\r\n")).collect();
    let chunks = format!("2\r\n{{}}\r\n0\r\n{trailers}\r\n");
    let endless = framed_post(
        "Transfer-Encoding: chunked\r\nConnection: close\r\n",
        &chunks,
    );
    assert_not_smuggled(&server, &admin, "many trailers", &endless, &[400, 422]).await;
    server.stop().await;
}

/// Shortens the time that the server waits for a body that is shorter than declared.
pub(super) fn short_body_timeout(options: &mut stoa_apiserver::Options) {
    options.limits.header_timeout = std::time::Duration::from_millis(500);
    options.limits.body_timeout = std::time::Duration::from_millis(500);
}
