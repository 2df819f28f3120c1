//! The API's listener: TLS, client certificates, HTTP/1.1 and HTTP/2, and limits for
//! unauthenticated clients: on connections, handshakes and heads.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ::http2::request::HEAD_BYTES;
use axum::body::Body;
use client::clock::trouble;
use futures::FutureExt;
use http::header::UPGRADE;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use lasting::Lasting;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::context::Limits;
use super::crowd::{Crowd, Stranger};
use super::front::{Front, Origin};
use super::gather::Gather;
use super::http2::{self, Asker, Patience};
use super::switch::{Below, Keep};

/// Pause after a failed accept. The usual reason is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Pause between two words on certificates that do not hold now.
const TOLD_PAUSE: Duration = Duration::from_secs(60);

/// Accepts and serves connections.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) tcp: TcpListener,
    pub(crate) tls: Arc<rustls::ServerConfig>,
    pub(crate) front: Front,
    pub(crate) limits: Limits,
}

impl Listener {
    /// Serves until `shutdown`, then lets open connections finish their requests.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let Self {
            tcp,
            tls,
            front,
            limits,
        } = self;
        let room = Arc::new(Semaphore::new(limits.connections));
        let crowd = Crowd::new(limits.strangers);
        let door = Arc::new(Door {
            acceptor: TlsAcceptor::from(tls),
            front,
            limits,
            shutdown,
            tasks: TaskTracker::new(),
            told: Mutex::new(None),
        });
        let mut fails = Lasting::new();
        while let Some((stream, peer, permit)) =
            accept(&tcp, &room, &door.shutdown, &mut fails).await
        {
            let Some(stranger) = crowd.enter(peer.ip()) else {
                tracing::debug!(%peer, "closed: too many connections from there say not whose they are");
                continue;
            };
            let keep = Keep {
                permit: Arc::new(permit),
                tasks: door.tasks.clone(),
            };
            let own = Arc::clone(&door);
            door.tasks.spawn(own.admit(stream, (peer, stranger), keep));
        }
        drop(tcp);
        door.tasks.close();
        door.tasks.wait().await;
    }
}

/// Waits for room and accepts a connection; none at shutdown.
async fn accept(
    tcp: &TcpListener,
    room: &Arc<Semaphore>,
    shutdown: &CancellationToken,
    fails: &mut Lasting,
) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let next = async {
        let permit = Arc::clone(room).acquire_owned().await.ok()?;
        loop {
            match tcp.accept().await {
                Ok((stream, peer)) => {
                    if let Some(lasted) = fails.ends(Instant::now().into_std()) {
                        tracing::info!(
                            lasted_s = lasted.as_secs(),
                            "connections are accepted again"
                        );
                    }
                    return Some((stream, peer, permit));
                }
                Err(error) => {
                    if fails.holds((), Instant::now().into_std()).is_some() {
                        tracing::warn!(%error, "cannot accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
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

struct Door {
    acceptor: TlsAcceptor,
    front: Front,
    limits: Limits,
    shutdown: CancellationToken,
    tasks: TaskTracker,
    /// When the log last said that a certificate was refused for its dates.
    told: Mutex<Option<Instant>>,
}

impl Door {
    /// Makes the handshake and starts a task for the connection. The task is as small as the
    /// protocol allows.
    async fn admit(self: Arc<Self>, stream: TcpStream, from: (SocketAddr, Stranger), keep: Keep) {
        // Without this, small answers would wait for a full packet.
        let _best_effort = stream.set_nodelay(true);
        let handshake = tokio::time::timeout(self.limits.handshake, self.acceptor.accept(stream));
        let stream = tokio::select! {
            () = self.shutdown.cancelled() => return,
            stream = handshake => stream,
        };
        match stream {
            Ok(Ok(stream)) => Self::serve(self, stream, from, keep),
            Ok(Err(error)) => {
                tracing::debug!(%error, "TLS handshake failed");
                self.tell_of_clocks(&error, from.0);
            }
            Err(_elapsed) => tracing::debug!("TLS handshake took too long"),
        }
    }

    /// A client whose certificate does not hold now hears no more than that. The log says why, once a minute:
    /// strangers may try it as often as they like.
    fn tell_of_clocks(&self, error: &io::Error, peer: SocketAddr) {
        let Some(words) = trouble(error, None, None) else {
            return;
        };
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.is_none_or(|told| told.elapsed() > TOLD_PAUSE) {
            *told = Some(Instant::now());
            tracing::info!(%peer, "a client's certificate is refused: {words}");
        }
    }

    /// Serves the protocol that the handshake chose. Detecting it from the first bytes would wait
    /// for silent clients.
    fn serve(
        self: Arc<Self>,
        stream: TlsStream<TcpStream>,
        (peer, stranger): (SocketAddr, Stranger),
        keep: Keep,
    ) {
        let session = stream.get_ref().1;
        let certificate = session.peer_certificates();
        let asker = Asker {
            front: self.front.clone(),
            origin: Arc::new(Origin::network(
                peer,
                certificate.and_then(|chain| self.front.certified(chain)),
                stranger,
            )),
        };
        let tasks = self.tasks.clone();
        if session.alpn_protocol() == Some(b"h2") {
            let patience = Patience {
                head: self.limits.head,
                drain: self.limits.drain,
            };
            let shutdown = self.shutdown.clone();
            let connection = http2::Connection::new(stream, asker, patience, shutdown);
            tasks.spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "connection ended");
                }
                drop(keep);
            });
        } else {
            tasks.spawn(async move {
                self.http1(stream, asker, keep).await;
            });
        }
    }

    async fn http1(&self, stream: TlsStream<TcpStream>, asker: Asker, keep: Keep) {
        let stream = Gather::new(stream);
        let straight = stream.straight();
        let service = service_fn(move |request: http::Request<Incoming>| {
            let mut request = request.map(Body::new);
            if request.headers().contains_key(UPGRADE) {
                request.extensions_mut().insert(Below {
                    straight: straight.clone(),
                    keep: keep.clone(),
                });
            }
            // Boxed, because hyper moves the future.
            Box::pin(asker.ask(request).map(Ok::<_, Infallible>))
        });
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(self.limits.head)
            .max_buf_size(HEAD_BYTES);
        let turns = stream.turns();
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection.with_upgrades());
        let ended = tokio::select! {
            ended = poll_fn(|cx| turns.poll(connection.as_mut(), cx)) => Some(ended),
            () = turns.stalled(self.limits.head) => None,
            () = self.shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                let ended = poll_fn(|cx| turns.poll(connection.as_mut(), cx));
                tokio::time::timeout(self.limits.drain, ended).await.ok()
            }
        };
        match ended {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "connection ended"),
            None => tracing::debug!("connection cut: nothing moved on it any more"),
        }
    }
}
