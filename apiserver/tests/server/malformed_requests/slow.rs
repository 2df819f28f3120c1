//! Slow clients (slowloris): each holds one connection, and not for long.

use std::future::Future;
use std::time::Duration;

use futures::future::try_join_all;
use http_body_util::BodyExt;
use serde_json::json;
use stoa_apiserver::Options;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::{TENANT, admins, anonymous, create, get, populated_server};
use crate::frames::{
    END_HEADERS, END_STREAM, HEADERS, PREFACE, RESET, RawH2Connection, block, frame, request,
};
use crate::raw_client::RawDialer;
use crate::rig::TIMEOUT;

const CONNECTIONS: usize = 8;

const MAPS: &str = "/api/v1/namespaces/a/configmaps";

/// The interval at which slow clients write.
const PACE: Duration = Duration::from_millis(20);

/// The shortest time after which the server may disconnect a slow client.
const DISCONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Sets a low connection limit and short timeouts.
fn tight_limits(options: &mut Options) {
    options.limits.connections = CONNECTIONS;
    options.limits.handshake_timeout = DISCONNECT_TIMEOUT * 2;
    options.limits.header_timeout = DISCONNECT_TIMEOUT;
    options.limits.body_timeout = DISCONNECT_TIMEOUT;
    options.limits.drain_timeout = DISCONNECT_TIMEOUT;
}

/// Slow clients hold all available connections. Another client is still served, but only after the
/// server may disconnect one of them.
async fn assert_disconnected<F, S>(what: &str, dialer: &RawDialer, hold: impl Fn() -> F)
where
    F: Future<Output = std::io::Result<S>>,
{
    let served = async {
        let (began, held) = loop {
            let began = Instant::now();
            // On a busy host, even a well-behaved client may be too slow for these limits.
            if let Ok(held) = try_join_all((0..CONNECTIONS).map(|_| hold())).await {
                break (began, held);
            }
        };
        while get(dialer, "/readyz", "").await.codes() != [200] {}
        drop(held);
        began.elapsed()
    };
    let waited = tokio::time::timeout(TIMEOUT, served).await.expect(what);
    assert!(
        waited >= DISCONNECT_TIMEOUT,
        "{what}: the slow clients did not hold all connections"
    );
}

/// Returns a connection that has sent these bytes and then stays silent.
async fn send_and_stall(
    dialer: &RawDialer,
    bytes: &[u8],
) -> std::io::Result<impl AsyncWrite + use<>> {
    let mut stream = dialer.dial().await?;
    stream.write_all(bytes).await?;
    stream.flush().await?;
    Ok(stream)
}

/// Keeps writing these bytes, one at a time, until it is dropped.
struct Trickle(AbortHandle);

impl Drop for Trickle {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn trickle(
    dialer: &RawDialer,
    first: &str,
    again: &'static [u8],
) -> std::io::Result<Trickle> {
    let mut stream = dialer.dial().await?;
    stream.write_all(first.as_bytes()).await?;
    let writes = async move {
        let mut pace = tokio::time::interval(PACE);
        for byte in again.iter().cycle() {
            pace.tick().await;
            if stream.write_all(&[*byte]).await.is_err() || stream.flush().await.is_err() {
                return;
            }
        }
    };
    Ok(Trickle(tokio::spawn(writes).abort_handle()))
}

fn partial_request(more: &str) -> String {
    format!("POST {MAPS} HTTP/1.1\r\nHost: x\r\n{more}Content-Type: application/json\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_tls_and_http1_clients_are_disconnected() {
    let (server, _admin) = populated_server(tight_limits).await;
    let dialer = &anonymous(&server);
    let admin = &admins(&server);
    assert_disconnected("silence", dialer, || dialer.connect_tcp()).await;
    assert_disconnected("half a handshake", dialer, || async {
        let mut tcp = dialer.connect_tcp().await?;
        tcp.write_all(&[0x16, 3, 1, 2, 0, 1]).await?;
        Ok(tcp)
    })
    .await;
    assert_disconnected("silence in TLS", dialer, || send_and_stall(dialer, b"")).await;
    assert_disconnected("half a head", dialer, || {
        send_and_stall(dialer, b"GET / HTTP/1.1\r\nHost")
    })
    .await;
    assert_disconnected("a head by bytes", dialer, || {
        trickle(dialer, "GET / HTTP/1.1\r\nHost: x\r\n", b"X: y\r\n")
    })
    .await;
    assert_disconnected("silence after a response", dialer, || {
        send_and_stall(dialer, b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
    })
    .await;
    let sized = format!("{}Content-Length: 9000\r\n\r\n", partial_request(""));
    let chunked = format!("{}Transfer-Encoding: chunked\r\n\r\n", partial_request(""));
    let expects = format!(
        "{}Expect: 100-continue\r\nContent-Length: 9000\r\n\r\n",
        partial_request("")
    );
    for head in [&sized, &chunked, &expects] {
        assert_disconnected("half a body", admin, || {
            send_and_stall(admin, head.as_bytes())
        })
        .await;
        let refused = dialer.send_request(head.as_bytes()).await;
        assert_eq!(
            refused.codes(),
            [401],
            "a stranger's body is not waited for"
        );
    }
    assert_disconnected("a body by bytes", admin, || trickle(admin, &sized, b" ")).await;
    assert_disconnected("chunks by bytes", admin, || {
        trickle(admin, &chunked, b"1\r\n \r\n")
    })
    .await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_http2_clients_are_disconnected() {
    let (server, _admin) = populated_server(tight_limits).await;
    let strangers = &anonymous(&server);
    let dialer = &strangers.http2();
    assert_disconnected("silence", strangers, || send_and_stall(dialer, b"")).await;
    assert_disconnected("half a preface", strangers, || {
        send_and_stall(dialer, &PREFACE[..9])
    })
    .await;
    assert_disconnected("a preface alone", strangers, || {
        send_and_stall(dialer, PREFACE)
    })
    .await;
    let begin = || async { RawH2Connection::begin(dialer.dial().await?).await };
    assert_disconnected("a hello alone", strangers, begin).await;
    let headers = block(&request(
        "POST",
        MAPS,
        &[("content-type", "application/json")],
    ));
    assert_disconnected("half a head", strangers, || async {
        let mut talk = begin().await?;
        talk.send(&frame(HEADERS, 0, 1, &headers)).await?;
        Ok(talk)
    })
    .await;
    let admin = &admins(&server).http2();
    for dialer in [admin, dialer] {
        assert_disconnected("half a body", strangers, || async {
            let mut talk = RawH2Connection::begin(dialer.dial().await?).await?;
            talk.send(&frame(HEADERS, END_HEADERS, 1, &headers)).await?;
            Ok(talk)
        })
        .await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_are_disconnected() {
    let (server, admin) = populated_server(tight_limits).await;
    for n in 0..20 {
        let large =
            json!({"metadata": {"name": format!("m{n}")}, "data": {"k": "x".repeat(50_000)}});
        create(&admin, MAPS, large).await;
    }
    let dialer = &admins(&server);
    // Far more than the socket buffers hold.
    let lists = format!("GET {MAPS} HTTP/1.1\r\nHost: x\r\n\r\n").repeat(64);
    assert_disconnected("lists that nobody reads", dialer, || async {
        let mut stream = dialer.dial_small_buffer().await?;
        stream.write_all(lists.as_bytes()).await?;
        stream.flush().await?;
        Ok(stream)
    })
    .await;
    server.stop().await;
}

/// A stream that is not read is reset and releases its resources; the connection stays open.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_nobody_reads_is_reset() {
    let (server, admin) = populated_server(|options| {
        options.limits.header_timeout = Duration::from_secs(1);
    })
    .await;
    let large = json!({"metadata": {"name": "large"}, "data": {"k": "x".repeat(900_000)}});
    create(&admin, MAPS, large).await;
    let dialer = admins(&server).http2();
    let mut talk = RawH2Connection::begin(dialer.dial().await.unwrap())
        .await
        .unwrap();
    let get = |stream: u32, path: &str| {
        let headers = block(&request("GET", path, &[]));
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &headers)
    };
    let watch = format!("{MAPS}?watch=true&resourceVersion=0");
    let one = format!("{MAPS}/large");
    // The connection window is too small for any of them, and is never opened.
    for (stream, path) in [(1, MAPS), (3, one.as_str()), (5, watch.as_str())] {
        talk.send(&get(stream, path)).await.unwrap();
    }
    let mut open = vec![1, 3, 5];
    while !open.is_empty() {
        let came = talk.next().await.expect("the connection goes on");
        if came.kind == RESET {
            open.retain(|stream| *stream != came.stream);
        }
    }
    let idle = format!("{MAPS}?watch=true&resourceVersion=999999999");
    talk.send(&get(7, &idle)).await.unwrap();
    let responded = talk.next().await.expect("it still responds");
    assert_eq!((responded.kind, responded.stream), (HEADERS, 7));
    server.stop().await;
}

/// A watch is long-running, not slow: it stays open although its connection is idle.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_watch_is_not_disconnected() {
    let (server, admin) = populated_server(tight_limits).await;
    let path = format!("{MAPS}?watch=true&timeoutSeconds=60");
    let request = http::Request::get(path).body(kube::client::Body::empty());
    let response = admin.send(request.unwrap()).await.unwrap();
    let mut watch = response.into_body();
    let dialer = anonymous(&server);
    let slow = try_join_all((0..3).map(|_| send_and_stall(&dialer, b""))).await;
    let _slow = slow.expect("slow clients beside the watch");
    // Other clients come and go for much longer than the idle timeout.
    let until = Instant::now() + DISCONNECT_TIMEOUT * 4;
    let mut served = 0;
    while Instant::now() < until {
        served += usize::from(get(&dialer, MAPS, TENANT).await.codes() == [200]);
    }
    assert!(served > 0, "others are served");
    create(&admin, MAPS, json!({"metadata": {"name": "fresh"}})).await;
    let events = async {
        let mut text = String::new();
        while !text.contains("\"name\":\"fresh\"") {
            let frame = watch.frame().await.expect("the watch goes on").unwrap();
            text += &String::from_utf8_lossy(frame.data_ref().unwrap());
        }
    };
    tokio::time::timeout(TIMEOUT, events)
        .await
        .expect("an event in time");
    server.stop().await;
}
