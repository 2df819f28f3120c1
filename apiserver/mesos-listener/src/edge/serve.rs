//! The accept loop: accepts connections and passes their requests to a service.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use http::header::{AUTHORIZATION, EXPECT};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::owner::{self, ConnectionOrigin, SocketOwner};
use super::read_body::{self, BodyRejection, BufferedBody, RequestBodyReader};
use super::socket::{self, PlainOrTlsStream, StallDetectingSocket};
use crate::connection_limit::{MesosConnectionLimiter, MesosConnectionPermit};
use crate::connection_state::HttpConnectionState;
use crate::request::{MesosRequest, MesosResponse, text};

/// Maximum size of a request's headers, and of a connection's write buffer.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Delay after a failed `accept`, which usually means that file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long responses in progress may take after `stop`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits for connections that are rejected with a 503: the time that a client has to read the
/// response, and the number of rejections in progress at once.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(2);
const REJECTIONS_MAX: usize = 64;

/// The response sent when the connection limit is reached.
const TOO_MANY_CONNECTIONS: &str = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\
    Content-Length: 67\r\nRetry-After: 1\r\nConnection: close\r\n\r\n\
    too many connections are open here: close some, or try again later\n";

/// A request body that a service reads while it arrives.
pub type RequestBodyStream = BoxStream<'static, io::Result<Bytes>>;

/// Handles requests.
pub trait Service: Send + Sync + 'static {
    /// Handles a request. The returned future runs to completion even if the client disconnects.
    fn handle(self: Arc<Self>, request: MesosRequest) -> BoxFuture<'static, MesosResponse>;

    /// Returns true if a request with these headers goes to [`Self::handle_stream`].
    fn streams_body(&self, _headers: &HeaderMap) -> bool {
        false
    }

    /// Handles a request whose body is not in `request`. No size limit or timeout applies to the body.
    fn handle_stream(
        self: Arc<Self>,
        request: MesosRequest,
        _body: RequestBodyStream,
    ) -> BoxFuture<'static, MesosResponse> {
        self.handle(request)
    }
}

/// Listener options.
#[derive(Clone, Debug)]
pub struct Options {
    /// TLS configuration, or `None` for plain HTTP.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// Maximum request body size in bytes. Larger requests get a 413.
    pub body_max: usize,
    /// Maximum total size in bytes of all request bodies in progress. Bodies up to 64 KiB do not
    /// count.
    pub bodies_max: usize,
    /// Maximum number of connections. Further ones get a 503.
    pub connections_max: usize,
    /// Maximum number of connections from one address.
    pub connections_per_address_max: usize,
    /// How long a client may stall in the middle of a request or response. Idle connections never
    /// time out.
    pub timeout: Duration,
    /// Whether to determine [`SocketOwner::origin`] for every loopback connection. A service that
    /// rarely needs the origin can turn this off and call [`SocketOwner::find_origin`] itself.
    pub find_origins: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tls: None,
            body_max: 32 << 20,
            bodies_max: 256 << 20,
            connections_max: 8192,
            // One address may use half of all connections, because hundreds of frameworks may run
            // on one host or behind one address.
            connections_per_address_max: 4096,
            timeout: Duration::from_secs(30),
            find_origins: true,
        }
    }
}

/// Serves until `stop` is cancelled. Streams then end after their queued records, and responses in
/// progress get five seconds to finish.
pub async fn serve(
    listener: TcpListener,
    options: Options,
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    let next = |listener: TcpListener| async move { Some((accept(&listener).await, listener)) };
    serve_all(stream::unfold(listener, next), options, service, stop).await;
}

/// Like [`serve`], for connections that the caller has accepted, each with its client's address.
pub async fn serve_accepted(
    mut connections: mpsc::Receiver<(TcpStream, SocketAddr)>,
    options: Options,
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    let connections = stream::poll_fn(move |context| connections.poll_recv(context));
    serve_all(connections, options, service, stop).await;
}

async fn serve_all(
    connections: impl Stream<Item = (TcpStream, SocketAddr)>,
    options: Options,
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    let mut connections = Box::pin(connections.take_until(stop.clone().cancelled_owned()));
    let limiter =
        MesosConnectionLimiter::new(options.connections_max, options.connections_per_address_max);
    let server = Arc::new(MesosListener::new(&options, service, stop));
    while let Some((tcp, peer)) = connections.next().await {
        match limiter.try_acquire(peer.ip()) {
            Some(permit) => {
                let admitted = Arc::clone(&server).handle_connection(tcp, peer, permit);
                server.tasks.spawn(admitted);
            }
            None => server.reject_connection(tcp, peer),
        }
    }
    drop(connections);
    server.tasks.close();
    // Requests that take longer continue in the background.
    let _in_time = tokio::time::timeout(DRAIN_TIMEOUT * 2, server.tasks.wait()).await;
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

struct MesosListener {
    tls: Option<TlsAcceptor>,
    body_reader: RequestBodyReader,
    find_origins: bool,
    timeout: Duration,
    service: Arc<dyn Service>,
    rejections: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// What is known about the client of a connection.
struct ConnectedPeer {
    peer: SocketAddr,
    local: SocketAddr,
    tls: bool,
    owner: Option<SocketOwner>,
    /// Released when the connection and its last request have ended.
    _permit: MesosConnectionPermit,
}

impl MesosListener {
    fn new(options: &Options, service: Arc<dyn Service>, stop: CancellationToken) -> Self {
        let tls = options.tls.as_deref().map(|tls| {
            let mut tls = tls.clone();
            tls.alpn_protocols = vec![b"http/1.1".to_vec()];
            TlsAcceptor::from(Arc::new(tls))
        });
        Self {
            tls,
            body_reader: RequestBodyReader::new(
                options.body_max,
                options.bodies_max,
                options.timeout,
            ),
            find_origins: options.find_origins,
            timeout: options.timeout,
            service,
            rejections: Arc::new(Semaphore::new(REJECTIONS_MAX)),
            tasks: TaskTracker::new(),
            stop,
        }
    }

    /// Identifies the client and serves the connection.
    async fn handle_connection(
        self: Arc<Self>,
        tcp: TcpStream,
        peer: SocketAddr,
        permit: MesosConnectionPermit,
    ) {
        if let Err(error) = socket::set_options(&tcp) {
            tracing::debug!(%peer, %error, "cannot set socket options");
        }
        let Ok(local) = tcp.local_addr() else {
            return;
        };
        // Look up the owner first, because the kernel stops reporting it as soon as the peer closes
        // its socket.
        let owner = owner::lookup(peer, local, self.find_origins).await;
        let Some(stream) = self.accept_tls(tcp).await else {
            return;
        };
        let client = Arc::new(ConnectedPeer {
            peer,
            local,
            tls: self.tls.is_some(),
            owner,
            _permit: permit,
        });
        Box::pin(self.serve_connection(stream, client)).await;
    }

    /// Performs the TLS handshake if TLS is configured.
    async fn accept_tls(&self, tcp: TcpStream) -> Option<PlainOrTlsStream> {
        let Some(acceptor) = &self.tls else {
            return Some(PlainOrTlsStream::Plain(tcp));
        };
        let handshake = tokio::time::timeout(self.timeout, acceptor.accept(tcp));
        let made = tokio::select! {
            () = self.stop.cancelled() => return None,
            made = handshake => made,
        };
        match made {
            Ok(Ok(tls)) => Some(PlainOrTlsStream::Encrypted(Box::new(tls))),
            Ok(Err(error)) => {
                tracing::debug!(%error, "TLS handshake failed");
                None
            }
            Err(_elapsed) => None,
        }
    }

    /// Serves the requests of one connection in order.
    async fn serve_connection(
        self: Arc<Self>,
        stream: PlainOrTlsStream,
        client: Arc<ConnectedPeer>,
    ) {
        let state = HttpConnectionState::new(self.timeout);
        let socket = StallDetectingSocket::new(stream, Arc::clone(&state));
        let listener = Arc::clone(&self);
        let connection_state = Arc::clone(&state);
        let service = service_fn(move |request: Request<Incoming>| {
            let guard = connection_state.start_request();
            // Spawn the handler so that hyper cannot cancel it. Some clients disconnect right after
            // sending a call, and the call must still take effect.
            let response = Arc::clone(&listener).handle_request(request, Arc::clone(&client));
            let response = listener.tasks.spawn(response);
            async move {
                let mut response = response.await.unwrap_or_else(|error| {
                    tracing::error!(%error, "a request handler failed; see the previous log message");
                    let message = "internal server error while handling this request";
                    text(StatusCode::INTERNAL_SERVER_ERROR, message)
                });
                response.body_mut().attach(guard);
                Ok::<_, Infallible>(response)
            }
        });
        let mut builder = http1::Builder::new();
        builder
            // Disable hyper's header timeout, because it would also close idle connections.
            .header_read_timeout(None)
            // Match Mesos's header case. Some clients are case-sensitive.
            .title_case_headers(true)
            .max_header_size(HEADER_BYTES_MAX)
            .max_buf_size(HEADER_BYTES_MAX);
        let connection = builder.serve_connection(TokioIo::new(socket), service);
        let mut connection = std::pin::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = state.abort_token().cancelled() => return,
            () = self.stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                state.end_stream();
                let ended = tokio::time::timeout(DRAIN_TIMEOUT, connection).await;
                ended.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "connection ended");
        }
    }

    /// Reads the whole request and passes it to the service.
    async fn handle_request(
        self: Arc<Self>,
        request: Request<Incoming>,
        client: Arc<ConnectedPeer>,
    ) -> MesosResponse {
        let (mut head, mut body) = request.into_parts();
        let is_streamed = self.service.streams_body(&head.headers);
        let read = if is_streamed {
            Ok(BufferedBody::default())
        } else {
            self.body_reader.read(&mut body).await
        };
        let (bytes, _budget) = match read {
            Ok(buffered) => buffered.into_parts(),
            Err(BodyRejection(status, message)) => {
                // Drain the rejected body, because most clients do not read the response until they
                // have sent the whole body. A client that sent `Expect: 100-continue` sends no
                // body, so there is nothing to drain.
                let is_sending = status != StatusCode::REQUEST_TIMEOUT;
                if is_sending && !head.headers.contains_key(EXPECT) {
                    self.tasks.spawn(async move {
                        read_body::drain(body).await;
                        drop(client);
                    });
                }
                return text(status, message);
            }
        };
        if let Some(secret) = head.headers.get_mut(AUTHORIZATION) {
            secret.set_sensitive(true);
        }
        let mut owner = client.owner;
        if let Some(owner) = &mut owner
            && owner::is_from_agent(&head.headers)
        {
            owner.origin = ConnectionOrigin::Agent;
        }
        let request = MesosRequest {
            method: match head.method {
                Method::HEAD => Method::GET,
                method => method,
            },
            path: head.uri.path().to_owned(),
            query: head.uri.query().map(str::to_owned),
            headers: head.headers,
            body: bytes,
            peer: client.peer,
            local: client.local,
            tls: client.tls,
            owner,
        };
        let service = Arc::clone(&self.service);
        if is_streamed {
            let body = TryStreamExt::map_err(body.into_data_stream(), io::Error::other);
            return service.handle_stream(request, Box::pin(body)).await;
        }
        service.handle(request).await
    }

    /// Sends a 503 on a connection that exceeds the connection limit. If too many rejections are
    /// already in progress, the connection is closed without a response.
    fn reject_connection(&self, tcp: TcpStream, peer: SocketAddr) {
        tracing::debug!(%peer, "refused: too many connections");
        let rejection = Arc::clone(&self.rejections).try_acquire_owned();
        if self.tls.is_none()
            && let Ok(rejection) = rejection
        {
            self.tasks.spawn(async move {
                let _in_time = tokio::time::timeout(REJECTION_TIMEOUT, send_rejection(tcp)).await;
                drop(rejection);
            });
        }
    }
}

async fn send_rejection(mut tcp: TcpStream) -> io::Result<()> {
    tcp.write_all(TOO_MANY_CONNECTIONS.as_bytes()).await?;
    tcp.shutdown().await?;
    // Closing a socket with unread data sends a RST, and the client might miss the response.
    let mut rest = [0; 4096];
    while tcp.read(&mut rest).await? > 0 {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_503_has_the_correct_content_length() {
        let (head, body) = TOO_MANY_CONNECTIONS.split_once("\r\n\r\n").unwrap();
        let length = format!("\r\nContent-Length: {}\r\n", body.len());
        assert!(head.contains(&length), "{length}");
    }
}
