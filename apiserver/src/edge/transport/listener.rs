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
use http::header::UPGRADE;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use stoa_client::clock::{explain_validity_error, is_expired_alert};
use stoa_http2::request::HEADER_LIST_BYTES_MAX;
use stoa_log_throttle::LogThrottle;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection_limits::{UnauthenticatedConnections, UnauthenticatedSlot};
use super::drained_body::DrainedBody;
use super::http2::{self, ConnectionHandler, ConnectionTimeouts};
use super::socket_fetch;
use super::upgrade::{ClientStream, ConnectionLease, UpgradableConnection};
use super::write_coalescing::CoalescingStream;
use crate::edge::context::ApiLimits;
use crate::edge::pipeline::{ApiHandler, RequestOrigin};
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
        let permits = Arc::new(Semaphore::new(limits.connections));
        let unauthenticated = UnauthenticatedConnections::new(limits.unauthenticated);
        let acceptor = Arc::new(ConnectionAcceptor {
            acceptor: TlsAcceptor::from(tls),
            api,
            limits,
            shutdown,
            tasks: TaskTracker::new(),
            last_logged: Mutex::new(None),
        });
        let acceptor = &acceptor;
        let permits = &permits;
        let unauthenticated = &unauthenticated;
        let listeners = [(tcp, true)].into_iter().chain(console.zip(Some(false)));
        let loops = listeners.map(|(tcp, is_tls)| async move {
            let mut failure_log = LogThrottle::new();
            while let Some((stream, peer, permit)) =
                accept(&tcp, permits, &acceptor.shutdown, &mut failure_log).await
            {
                let Some(slot) = unauthenticated.try_acquire(peer.ip()) else {
                    tracing::debug!(%peer, "connection closed: too many unauthenticated connections from this address");
                    continue;
                };
                // Without `TCP_NODELAY`, small responses would wait for a full packet.
                let _best_effort = stream.set_nodelay(true);
                #[cfg(target_os = "linux")]
                let _best_effort = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
                let lease = ConnectionLease {
                    permit: Arc::new(permit),
                    tasks: acceptor.tasks.clone(),
                };
                let own = Arc::clone(acceptor);
let tasks = &acceptor.tasks;
                if is_tls {
tasks.spawn(own.handshake(stream, (peer, slot), lease))
} else {
tasks.spawn(own.serve_plain_http(stream, (peer, slot), lease))
};
            }
        });
        futures::future::join_all(loops.collect::<Vec<_>>()).await;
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

struct ConnectionAcceptor {
    acceptor: TlsAcceptor,
    api: ApiHandler,
    limits: ApiLimits,
    shutdown: CancellationToken,
    tasks: TaskTracker,
    /// When a certificate was last logged as rejected for its validity period.
    last_logged: Mutex<Option<Instant>>,
}

impl ConnectionAcceptor {
    /// Performs the TLS handshake and spawns a task for the connection. The task is as small as the
    /// protocol allows.
    async fn handshake(
        self: Arc<Self>,
        stream: TcpStream,
        from: (SocketAddr, UnauthenticatedSlot),
        lease: ConnectionLease,
    ) {
        let handshake =
            tokio::time::timeout(self.limits.handshake_timeout, self.acceptor.accept(stream));
        let stream = tokio::select! {
            () = self.shutdown.cancelled() => return,
            stream = handshake => stream,
        };
        match stream {
            Ok(Ok(stream)) => Self::serve(self, stream, from, lease),
            Ok(Err(error)) => {
                tracing::debug!(%error, "TLS handshake failed");
                self.log_validity_error(&error, from.0);
                if is_expired_alert(&error) {
                    let client = RefusedClient::Address(from.0.ip().to_canonical());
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
    fn serve(
        self: Arc<Self>,
        stream: TlsStream<TcpStream>,
        (peer, slot): (SocketAddr, UnauthenticatedSlot),
        lease: ConnectionLease,
    ) {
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
            let timeouts = ConnectionTimeouts {
                idle: self.limits.header_timeout,
                drain: self.limits.drain_timeout,
            };
            let shutdown = self.shutdown.clone();
            let connection = http2::Http2Connection::new(stream, handler, timeouts, shutdown);
            tasks.spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "connection ended");
                }
                drop(lease);
            });
        } else {
            tasks.spawn(async move {
                self.serve_http1(Either::Left(stream), handler, lease).await;
            });
        }
    }

    async fn serve_plain_http(
        self: Arc<Self>,
        stream: TcpStream,
        (peer, slot): (SocketAddr, UnauthenticatedSlot),
        lease: ConnectionLease,
    ) {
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
            // Reading would make a client that waits for `100 Continue` send its body after all.
            let mut request = if request.headers().contains_key(http::header::EXPECT) {
                request.map(Body::new)
            } else {
                request.map(|body| Body::new(DrainedBody::new(body, body_timeout)))
            };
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
            .max_buf_size(HEADER_LIST_BYTES_MAX);
        let driver = stream.driver();
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection.with_upgrades());
        let ended = tokio::select! {
            ended = poll_fn(|cx| driver.poll(connection.as_mut(), cx)) => Some(ended),
            () = driver.stalled(self.limits.header_timeout) => None,
            () = self.shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                let ended = poll_fn(|cx| driver.poll(connection.as_mut(), cx));
                tokio::time::timeout(self.limits.drain_timeout, ended).await.ok()
            }
        };
        match ended {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "connection ended"),
            None => tracing::debug!("connection aborted: no progress within the time limit"),
        }
    }
}
