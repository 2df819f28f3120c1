//! Tests the client against hyper's server with tight limits, and against a minimal server that
//! reads late.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use stoa_apiserver::pki::{self, CertSubject, ClusterCa};
use stoa_harness::{TestResult, wait};
use stoa_http2::frame::{self, HEADER_BYTES, Http2FrameHeader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::{BenchConnection, BenchDialer, BenchRequest, JSON, WatchLineCounter, now_s};

/// A generous timeout, since the host may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

const STREAMS: u32 = 3;
const WINDOW: u32 = 1_000;

/// What the test server has observed.
struct ServerObservations {
    started: Semaphore,
    given_up: Semaphore,
    /// Releases the next line of a watch.
    go: Semaphore,
}

impl ServerObservations {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            started: Semaphore::new(0),
            given_up: Semaphore::new(0),
            go: Semaphore::new(0),
        })
    }
}

/// Counts requests that are cancelled before their response.
struct CancelCounter(Arc<ServerObservations>);

impl Drop for CancelCounter {
    fn drop(&mut self) {
        self.0.given_up.add_permits(1);
    }
}

type TestServerBody = UnsyncBoxBody<Bytes, Infallible>;

async fn response(
    request: Request<Incoming>,
    seen: Arc<ServerObservations>,
) -> Result<Response<TestServerBody>, hyper::Error> {
    let whole = |bytes: Bytes| Full::new(bytes).boxed_unsync();
    let path = request.uri().path().to_owned();
    let mut response = Response::new(match path.trim_start_matches('/') {
        "echo" => whole(request.into_body().collect().await?.to_bytes()),
        "missing" => whole("there is nothing".into()),
        "never" => {
            let _given_up = CancelCounter(Arc::clone(&seen));
            seen.started.add_permits(1);
            std::future::pending().await
        }
        "watch" => {
            let lines = futures::stream::iter(["a\n", "b\nc", "\n"]).then(move |text| {
                let seen = Arc::clone(&seen);
                async move {
                    seen.go.acquire().await.unwrap().forget();
                    Ok(Frame::data(Bytes::from_static(text.as_bytes())))
                }
            });
            StreamBody::new(lines).boxed_unsync()
        }
        bytes => whole(vec![b'x'; bytes.parse().unwrap()].into()),
    });
    if path == "/missing" {
        *response.status_mut() = StatusCode::NOT_FOUND;
    }
    Ok(response)
}

async fn serve(stream: TlsStream<TcpStream>, seen: Arc<ServerObservations>) {
    let service = service_fn(move |request| response(request, Arc::clone(&seen)));
    let served = Builder::new(TokioExecutor::new())
        .max_concurrent_streams(STREAMS)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(2 * WINDOW)
        .max_frame_size(20_000)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    drop(served);
}

/// Connects to a server that runs as a tokio task.
async fn connect<F: Future<Output = ()> + Send + 'static>(
    serve: impl FnOnce(TlsStream<TcpStream>) -> F + Send + 'static,
) -> TestResult<(BenchConnection, JoinHandle<()>)> {
    let now_s = now_s()?;
    let ca = ClusterCa::create(now_s)?;
    let server = CertSubject::Server("far".to_owned());
    let pair = ca.issue(&server, &["127.0.0.1".to_owned()], now_s)?;
    let mut config = pki::peer_server(&ca, &pair)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let task = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        serve(acceptor.accept(stream).await.unwrap()).await;
    });
    let dialer =
        BenchDialer::from_ca(&ca, &server, now_s)?.with_keepalive(Duration::from_millis(50));
    Ok((dialer.dial(&address).await?, task))
}

fn post(bytes: usize) -> BenchRequest {
    let body = vec![b'x'; bytes].into();
    BenchRequest::new(Method::POST, "/echo".to_owned(), JSON, body)
}

fn get(path: &str) -> BenchRequest {
    BenchRequest::get(path.to_owned())
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> TestResult<T> {
    wait::timeout("this", TIMEOUT, future).await
}

async fn many_callers() -> TestResult<()> {
    let (connection, server) = connect(|stream| serve(stream, ServerObservations::new())).await?;
    // The server's settings are known after its first response.
    assert_eq!(connection.call(get("/1"), StatusCode::OK).await?, 1);
    let mut callers = JoinSet::new();
    for caller in 0..50 {
        let connection = connection.clone();
        callers.spawn(async move {
            for turn in 0..20 {
                let bytes = (caller * 977 + turn * 131) % 5_000;
                assert_eq!(connection.call(post(bytes), StatusCode::OK).await?, bytes);
                let path = format!("/{bytes}");
                assert_eq!(connection.call(get(&path), StatusCode::OK).await?, bytes);
            }
            Ok(())
        });
    }
    let done: TestResult<()> = with_timeout(callers.join_all())
        .await?
        .into_iter()
        .collect();
    done?;
    let large = connection.call(get("/30000000"), StatusCode::OK);
    assert_eq!(with_timeout(large).await??, 30_000_000);
    let missing = connection.call(get("/missing"), StatusCode::OK);
    let fault = with_timeout(missing).await?.unwrap_err();
    assert_eq!(fault.to_string(), "404 Not Found: there is nothing");
    drop(connection);
    // Dropping the last handle closes the connection.
    Ok(with_timeout(server).await??)
}

#[tokio::test]
async fn many_callers_share_a_connection() -> TestResult<()> {
    many_callers().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn many_callers_on_several_threads_share_a_connection() -> TestResult<()> {
    many_callers().await
}

#[tokio::test]
async fn cancelled_request_frees_its_stream() -> TestResult<()> {
    let seen = ServerObservations::new();
    let far = Arc::clone(&seen);
    let (connection, _server) = connect(|stream| serve(stream, far)).await?;
    let mut callers = JoinSet::new();
    // The server's settings are known after its first response.
    assert_eq!(connection.call(get("/1"), StatusCode::OK).await?, 1);
    for _ in 0..2 * STREAMS {
        let connection = connection.clone();
        callers.spawn(async move { connection.call(get("/never"), StatusCode::OK).await });
    }
    let all = with_timeout(seen.started.acquire_many(STREAMS)).await?;
    all?.forget();
    assert_eq!(seen.started.available_permits(), 0);
    callers.abort_all();
    assert!(callers.join_next().await.unwrap().is_err());
    while callers.join_next().await.is_some() {}
    with_timeout(seen.given_up.acquire_many(STREAMS))
        .await??
        .forget();
    let after = with_timeout(connection.call(get("/3"), StatusCode::OK)).await?;
    assert_eq!(after?, 3);
    Ok(())
}

#[tokio::test]
async fn watch_lines_are_counted() -> TestResult<()> {
    let seen = ServerObservations::new();
    let far = Arc::clone(&seen);
    let (connection, _server) = connect(|stream| serve(stream, far)).await?;
    let fault = WatchLineCounter::open(&connection, "/missing".to_owned())
        .await
        .err();
    assert_eq!(fault.unwrap().to_string(), "a watch got 404 Not Found");
    let mut lines = WatchLineCounter::open(&connection, "/watch".to_owned()).await?;
    drop(connection);
    for count in [1, 1, 1] {
        seen.go.add_permits(1);
        assert_eq!(with_timeout(lines.next()).await??, Some(count));
    }
    assert_eq!(with_timeout(lines.next()).await??, None);
    Ok(())
}

#[tokio::test]
async fn server_disconnect_fails_all_callers() -> TestResult<()> {
    let seen = ServerObservations::new();
    let far = Arc::clone(&seen);
    let (connection, server) = connect(|stream| serve(stream, far)).await?;
    let other = connection.clone();
    let call = tokio::spawn(async move { other.call(get("/never"), StatusCode::OK).await });
    with_timeout(seen.started.acquire()).await??.forget();
    server.abort();
    assert!(with_timeout(call).await??.is_err());
    let fault = connection
        .call(get("/1"), StatusCode::OK)
        .await
        .unwrap_err();
    // A socket that is closed with unread input sends a reset.
    assert!(
        ["clos", "ended", "reset"]
            .iter()
            .any(|word| fault.to_string().contains(word)),
        "{fault}"
    );
    Ok(())
}

/// Larger than the socket buffer, so that the write has to wait.
#[tokio::test]
async fn large_write_waits_for_a_slow_server() -> TestResult<()> {
    const BODY: usize = 64 << 20;
    let go = Arc::new(Semaphore::new(0));
    let far = Arc::clone(&go);
    let (connection, _server) = connect(|stream| serve_late(stream, far, BODY)).await?;
    // The windows are known after the first response.
    connection.call(get("/"), StatusCode::OK).await?;
    let mut large = std::pin::pin!(connection.call(post(BODY), StatusCode::OK));
    let mut small = std::pin::pin!(connection.call(get("/"), StatusCode::OK));
    assert!(futures::poll!(&mut large).is_pending());
    assert!(futures::poll!(&mut small).is_pending());
    go.add_permits(1);
    with_timeout(async { futures::try_join!(large, small) }).await??;
    Ok(())
}

/// Responds to the first request. Continues only once `go` allows it, and responds after the second
/// request's whole body.
async fn serve_late(mut stream: TlsStream<TcpStream>, go: Arc<Semaphore>, body: usize) {
    let mut plaintext = Vec::new();
    frame::write(
        &mut plaintext,
        frame::SETTINGS,
        0,
        0,
        &[0, 4, 0x7f, 0, 0, 0],
    );
    frame::write_window_update(&mut plaintext, 0, 1 << 30);
    stream.write_all(&plaintext).await.unwrap();
    let mut preface = [0; frame::PREFACE.len()];
    stream.read_exact(&mut preface).await.unwrap();
    let mut left = body;
    for _ in 0..3 {
        let stream_number = loop {
            let mut head = [0; HEADER_BYTES];
            stream.read_exact(&mut head).await.unwrap();
            let head = Http2FrameHeader::parse(&head).unwrap();
            let mut payload = vec![0; head.length];
            stream.read_exact(&mut payload).await.unwrap();
            if head.kind == frame::DATA {
                left -= head.length;
            }
            if matches!(head.kind, frame::DATA | frame::HEADERS) && head.has(frame::END_STREAM) {
                break head.stream;
            }
        };
        let mut plaintext = Vec::new();
        let flags = frame::END_HEADERS | frame::END_STREAM;
        frame::write(
            &mut plaintext,
            frame::HEADERS,
            flags,
            stream_number,
            &[0x88],
        );
        stream.write_all(&plaintext).await.unwrap();
        if stream_number == 1 {
            go.acquire().await.unwrap().forget();
        }
    }
    assert_eq!(left, 0);
    // Read until the client disconnects.
    drop(stream.read_to_end(&mut Vec::new()).await);
}
