//! The API's listener: TLS, client certificates, HTTP/1.1 and HTTP/2, and the limits on
//! connections, handshakes and headers that apply before authentication.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use futures::FutureExt;
use http::header::{EXPECT, UPGRADE};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use stoa_client::clock::{explain_validity_error, is_expired_alert};
use stoa_log_throttle::LogThrottle;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection_handler::ConnectionHandler;
use super::connection_limits::{UnauthenticatedConnections, UnauthenticatedSlot};
use super::drained_body::DrainedBody;
use super::http2::{self, HEADER_BYTES_MAX};
use super::request_origin::RequestOrigin;
use super::socket_fetch;
use super::upgrade::{ClientStream, ConnectionLease, UpgradableConnection};
use super::write_coalescing::CoalescingStream;
use crate::edge::options::ApiLimits;
use crate::edge::pipeline::ApiHandler;
use crate::pki::{ClientRefusal, RefusedClient};

/// Backoff after a failed accept. The usual cause is running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// What a socket buffers beyond the bytes in flight. By default the kernel takes megabytes for each client
/// that does not read, and charges them to the server's cgroup.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Minimum interval between log lines about expired or not yet valid certificates.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Accepts and serves connections.
#[derive(Debug)]
pub(crate) struct ApiListener {
    pub(crate) tcp: TcpListener,
    /// The console's loopback listener, which has no TLS.
    pub(crate) console: Option<TcpListener>,
    pub(crate) tls: Arc<rustls::ServerConfig>,
    pub(crate) api: ApiHandler,
    pub(crate) limits: ApiLimits,
}

impl ApiListener {
    /// Serves until `shutdown`, then lets open connections finish their requests.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let Self {
            tcp,
            console,
            tls,
            api,
            limits,
        } = self;
        let acceptor = Arc::new(ConnectionAcceptor {
            acceptor: TlsAcceptor::from(tls),
            permits: Arc::new(Semaphore::new(limits.connections)),
            unauthenticated: UnauthenticatedConnections::new(limits.unauthenticated),
            api,
            limits,
            shutdown,
            tasks: TaskTracker::new(),
            last_logged: Mutex::new(None),
        });
        let serve_console = async {
            if let Some(console) = &console {
                let serve = ConnectionAcceptor::serve_plain_http;
                acceptor.accept_all(console, serve).await;
            }
        };
        let serve_api = acceptor.accept_all(&tcp, ConnectionAcceptor::handshake);
        tokio::join!(serve_api, serve_console);
        acceptor.tasks.close();
        acceptor.tasks.wait().await;
    }
}

/// Waits for a connection permit and accepts a connection. Returns `None` at shutdown.
async fn accept(
    tcp: &TcpListener,
    permits: &Arc<Semaphore>,
    shutdown: &CancellationToken,
    failure_log: &mut LogThrottle,
) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let next = async {
        let permit = Arc::clone(permits).acquire_owned().await.ok()?;
        loop {
            match tcp.accept().await {
                Ok((stream, peer)) => {
                    if let Some(lasted) = failure_log.clear(Instant::now().into_std()) {
                        tracing::info!(
                            lasted_s = lasted.as_secs(),
                            "the server is accepting connections again"
                        );
                    }
                    return Some((stream, peer, permit));
                }
                Err(error) => {
                    if failure_log.observe((), Instant::now().into_std()).is_some() {
                        tracing::warn!(%error, "cannot accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = shutdown.cancelled() => None,
        next = next => next,
    }
}

/// A new connection's address, and its places under the limits.
struct AcceptedClient {
    peer: SocketAddr,
    slot: UnauthenticatedSlot,
    lease: ConnectionLease,
}

struct ConnectionAcceptor {
    acceptor: TlsAcceptor,
    permits: Arc<Semaphore>,
    unauthenticated: UnauthenticatedConnections,
    api: ApiHandler,
    limits: ApiLimits,
    shutdown: CancellationToken,
    tasks: TaskTracker,
    /// When a certificate was last logged as rejected for its validity period.
    last_logged: Mutex<Option<Instant>>,
}

impl ConnectionAcceptor {
    /// Spawns `serve` for each connection, until the shutdown.
    async fn accept_all<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        tcp: &TcpListener,
        serve: fn(Arc<Self>, TcpStream, AcceptedClient) -> F,
    ) {
        let mut failure_log = LogThrottle::new();
        while let Some((stream, peer, permit)) =
            accept(tcp, &self.permits, &self.shutdown, &mut failure_log).await
        {
            let Some(slot) = self.unauthenticated.try_acquire(peer.ip()) else {
                tracing::debug!(%peer, "connection closed: too many unauthenticated connections from this address");
                continue;
            };

            // Without `TCP_NODELAY`, small responses would wait for a full packet.
            let _best_effort = stream.set_nodelay(true);
            #[cfg(target_os = "linux")]
            let _best_effort = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
            let lease = ConnectionLease {
                permit: Arc::new(permit),
                tasks: self.tasks.clone(),
            };
            let client = AcceptedClient { peer, slot, lease };
            self.tasks.spawn(serve(Arc::clone(self), stream, client));
        }
    }

    /// Performs the TLS handshake and spawns a task for the connection. The task is as small as the
    /// protocol allows.
    async fn handshake(self: Arc<Self>, stream: TcpStream, client: AcceptedClient) {
        let handshake =
            tokio::time::timeout(self.limits.handshake_timeout, self.acceptor.accept(stream));
        let stream = tokio::select! {
            () = self.shutdown.cancelled() => return,
            stream = handshake => stream,
        };
        match stream {
            Ok(Ok(stream)) => self.serve(stream, client),
            Ok(Err(error)) => {
                tracing::debug!(%error, "TLS handshake failed");
                self.log_validity_error(&error, client.peer);
                if is_expired_alert(&error) {
                    let client = RefusedClient::Address(client.peer.ip().to_canonical());
                    let refusals = &self.api.context().authenticator.refusals;
                    refusals.add(client, ClientRefusal::ServerCertificateRejected);
                }
            }
            Err(_elapsed) => tracing::debug!("TLS handshake timed out"),
        }
    }

    /// Logs why a certificate is outside its validity period; the client gets only a TLS alert. At
    /// most once a minute, because anyone can trigger it.
    fn log_validity_error(&self, error: &io::Error, peer: SocketAddr) {
        let Some(explanation) = explain_validity_error(error, None, None) else {
            return;
        };
        let mut at = self
            .last_logged
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if at.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
            *at = Some(Instant::now());
            tracing::info!(%peer, "rejected a client certificate: {explanation}");
        }
    }

    /// Serves the protocol that the handshake chose. Detecting it from the first bytes would wait
    /// for silent clients.
    fn serve(self: Arc<Self>, stream: TlsStream<TcpStream>, client: AcceptedClient) {
        let AcceptedClient { peer, slot, lease } = client;
        let session = stream.get_ref().1;
        let certificate = session.peer_certificates();
        let handler = ConnectionHandler {
            api: self.api.clone(),
            origin: Arc::new(RequestOrigin::network(
                peer,
                certificate.and_then(|chain| self.api.certificate_identity(chain)),
                slot,
            )),
        };
        let tasks = self.tasks.clone();
        if session.alpn_protocol() == Some(b"h2") {
            let stream = CoalescingStream::new(Either::Left(stream));
            tasks.spawn(async move {
                let body_timeout = self.limits.body_timeout;
                let handle = |request| handler.handle(with_drained_body(request, body_timeout));
                // A token of its own, because each poll locks it.
                let shutdown = self.shutdown.child_token();
                log_end(http2::serve(stream, handle, &self.limits, shutdown).await);
                drop(lease);
            });
        } else {
            tasks.spawn(async move {
                self.serve_http1(Either::Left(stream), handler, lease).await;
            });
        }
    }

    async fn serve_plain_http(self: Arc<Self>, stream: TcpStream, client: AcceptedClient) {
        let AcceptedClient { peer, slot, lease } = client;
        let handler = ConnectionHandler {
            api: self.api.clone(),
            origin: Arc::new(RequestOrigin::plain_http(peer, slot)),
        };
        self.serve_http1(Either::Right(stream), handler, lease)
            .await;
    }

    async fn serve_http1(
        &self,
        stream: ClientStream,
        handler: ConnectionHandler,
        lease: ConnectionLease,
    ) {
        let stream = CoalescingStream::new(stream);
        let unbuffered = stream.unbuffered();
        let body_timeout = self.limits.body_timeout;
        let service = service_fn(move |request: http::Request<Incoming>| {
            let mut request = with_drained_body(request, body_timeout);
            if request.headers().contains_key(UPGRADE) {
                request.extensions_mut().insert(UpgradableConnection {
                    stream: unbuffered.clone(),
                    lease: lease.clone(),
                });
            }
            if socket_fetch::is_requested(request.headers()) {
                return ready(Ok(socket_fetch::accept(&handler, request))).boxed();
            }
            socket_fetch::move_session_key(request.headers_mut());
            // Boxed, because hyper moves the future.
            handler.handle(request).map(Ok::<_, Infallible>).boxed()
        });
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(self.limits.header_timeout)
            .max_buf_size(HEADER_BYTES_MAX as usize);
        let driver = stream.driver();
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection.with_upgrades());
        let ended = tokio::select! {
            ended = poll_fn(|cx| driver.poll_with(cx, |cx| connection.as_mut().poll(cx))) => Some(ended),
            () = driver.stalled(self.limits.header_timeout) => None,
            () = self.shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                let ended = poll_fn(|cx| driver.poll_with(cx, |cx| connection.as_mut().poll(cx)));
                tokio::time::timeout(self.limits.drain_timeout, ended).await.ok()
            }
        };
        log_end(ended);
    }
}

fn with_drained_body(request: http::Request<Incoming>, limit: Duration) -> http::Request<Body> {
    // Reading would make a client that waits for `100 Continue` send its body after all.
    if request.body().is_end_stream() || request.headers().contains_key(EXPECT) {
        return request.map(Body::new);
    }
    request.map(|body| Body::new(DrainedBody::new(body, limit)))
}

/// `ended` is `None` if the connection was aborted at a time limit.
fn log_end(ended: Option<hyper::Result<()>>) {
    match ended {
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::debug!(%error, "connection ended"),
        None => tracing::debug!("connection aborted: no progress within the time limit"),
    }
}
