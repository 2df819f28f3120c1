//! A small test service, and clients that send exact bytes.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::StatusCode;
use stoa_mesos_listener::{
    MesosBody, MesosRequest, MesosResponse, Options, RecordSender, RecordStreamLimits, Service,
    record_stream, serve, text,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Test timeout. Nothing takes this long unless it is broken.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A listener and the requests that reached its service.
pub(crate) struct TestListener {
    pub(crate) address: SocketAddr,
    pub(crate) request: UnboundedReceiver<MesosRequest>,
    pub(crate) feeds: UnboundedReceiver<RecordSender>,
    pub(crate) stop: CancellationToken,
    pub(crate) served: JoinHandle<()>,
}

struct RecordingService {
    request: UnboundedSender<MesosRequest>,
    feeds: UnboundedSender<RecordSender>,
    limits: RecordStreamLimits,
}

impl Service for RecordingService {
    fn handle(self: Arc<Self>, request: MesosRequest) -> BoxFuture<'static, MesosResponse> {
        async move {
            let _unread = self.request.send(request.clone());
            match request.path.as_str() {
                "/stream" => {
                    let (feed, body) = record_stream(self.limits);
                    self.feeds.send(feed).unwrap();
                    MesosResponse::new(body)
                }
                "/empty" => text(StatusCode::ACCEPTED, ""),
                "/huge" => MesosResponse::new(MesosBody::full(vec![b'x'; 64 << 20])),
                "/broken" => panic!("this request is meant to fail"),
                _ => {
                    let MesosRequest { method, path, .. } = &request;
                    let query = request.query.as_deref().unwrap_or("-");
                    let body = Bytes::len(&request.body);
                    text(StatusCode::OK, format!("{method} {path} {query} {body}"))
                }
            }
        }
        .boxed()
    }
}

/// Starts a listener on IPv4.
pub(crate) async fn open(options: Options, limits: RecordStreamLimits) -> TestListener {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    open_at(listener, options, limits)
}

pub(crate) fn open_at(
    listener: TcpListener,
    options: Options,
    limits: RecordStreamLimits,
) -> TestListener {
    let (request, request_rx) = unbounded_channel();
    let (feeds, feeds_rx) = unbounded_channel();
    let host = RecordingService {
        request,
        feeds,
        limits,
    };
    let address = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    let served = tokio::spawn(serve(listener, options, Arc::new(host), stop.clone()));
    TestListener {
        address,
        request: request_rx,
        feeds: feeds_rx,
        stop,
        served,
    }
}

impl TestListener {
    /// Opens a connection and sends `request`.
    pub(crate) async fn send(&self, request: &str) -> TcpStream {
        let mut tcp = TcpStream::connect(self.address).await.unwrap();
        tcp.write_all(request.as_bytes()).await.unwrap();
        tcp
    }

    /// Sends a request and reads until the server closes the connection.
    pub(crate) async fn exchange(&self, request: &str) -> String {
        read_to_end(&mut self.send(request).await).await
    }

    /// Requests a stream. Returns the connection, the response headers and the stream's sender.
    pub(crate) async fn subscribe(&mut self) -> (TcpStream, String, RecordSender) {
        let request = "POST /stream HTTP/1.1\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
        let mut tcp = self.send(request).await;
        let head = read_until(&mut tcp, "\r\n\r\n").await;
        (tcp, head, with_timeout(self.feeds.recv()).await.unwrap())
    }
}

impl Drop for TestListener {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Awaits a future with the test timeout.
pub(crate) async fn with_timeout<F: Future>(future: F) -> F::Output {
    let waited = tokio::time::timeout(TEST_TIMEOUT, future).await;
    waited.expect("it takes too long")
}

/// Reads until the end of the connection.
pub(crate) async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut bytes = Vec::new();
    with_timeout(stream.read_to_end(&mut bytes)).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Reads up to and including `end`, and no further.
pub(crate) async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        let next = with_timeout(stream.read_u8()).await;
        let read = String::from_utf8_lossy(&bytes);
        bytes.push(next.unwrap_or_else(|error| panic!("{error} after {read:?}")));
    }
    String::from_utf8(bytes).unwrap()
}
