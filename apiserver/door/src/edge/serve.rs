//! Accepts connections, and lets a service answer their requests.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, EXPECT};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::hear::{self, Ears, Refused};
use super::owner::{self, Origin, Owner};
use super::socket::{self, Socket, Wire};
use crate::asked::{Answer, Asked, text};
use crate::crowd::{Crowd, Place};
use crate::line::Line;

/// Largest head of a request, and what a connection buffers of an answer.
const HEAD_BYTES: usize = 64 << 10;

/// Pause after a failed accept. The usual reason is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long answers in progress may take after `stop`.
const DRAIN: Duration = Duration::from_secs(5);

/// How long a refused client may take to read why, and how many may do so at once.
const GOODBYE: Duration = Duration::from_secs(2);
const GOODBYES: usize = 64;

/// What a client hears if there are too many connections.
const FULL: &str = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\
    Content-Length: 67\r\nRetry-After: 1\r\nConnection: close\r\n\r\n\
    too many connections are open here: close some, or try again later\n";

/// Answers requests.
pub trait Service: Send + Sync + 'static {
    /// Answers a request. The request runs to its end also when the client leaves meanwhile.
    fn answer(self: Arc<Self>, asked: Asked) -> BoxFuture<'static, Answer>;
}

/// How to serve.
#[derive(Clone, Debug)]
pub struct Options {
    /// Encrypts connections with this. None: connections are not encrypted.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// Largest body of a request in bytes. Larger ones are answered with 413.
    pub body_max: usize,
    /// Most bytes that the bodies of all requests in progress may take. Bodies up to 64 KiB do not count.
    pub bodies_max: usize,
    /// Most connections. Further ones are answered with 503.
    pub connections: usize,
    /// Most connections from one address.
    pub connections_each: usize,
    /// How long a client may stop in the middle of a request or of an answer. It may be idle for ever.
    pub patience: Duration,
    /// Determines [`Owner::origin`] of each loopback connection. A service that seldom needs it calls
    /// [`Owner::find_origin`] itself.
    pub find_origins: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tls: None,
            body_max: 32 << 20,
            bodies_max: 256 << 20,
            connections: 8192,
            // Half of all: hundreds of frameworks may run on one machine, or behind one address.
            connections_each: 4096,
            patience: Duration::from_secs(30),
            find_origins: true,
        }
    }
}

/// Serves until `stop`. Then streams end after what was sent, and answers in progress have five seconds.
pub async fn serve(
    listener: TcpListener,
    options: Options,
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    let crowd = Crowd::new(options.connections, options.connections_each);
    let door = Arc::new(Door::new(&options, service, stop));
    while let Some((tcp, peer)) = accept(&listener, &door.stop).await {
        match crowd.enter(peer.ip()) {
            Some(place) => {
                let admitted = Arc::clone(&door).admit(tcp, peer, place);
                door.tasks.spawn(admitted);
            }
            None => door.turn_away(tcp, peer),
        }
    }
    drop(listener);
    door.tasks.close();
    // A request that takes longer goes on alone.
    let _in_time = tokio::time::timeout(DRAIN * 2, door.tasks.wait()).await;
}

/// The next connection; none after `stop`.
async fn accept(
    listener: &TcpListener,
    stop: &CancellationToken,
) -> Option<(TcpStream, SocketAddr)> {
    let next = async {
        loop {
            match listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => None,
        next = next => Some(next),
    }
}

struct Door {
    tls: Option<TlsAcceptor>,
    ears: Ears,
    find_origins: bool,
    patience: Duration,
    service: Arc<dyn Service>,
    goodbyes: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// A client, as its connection shows it.
struct Visitor {
    peer: SocketAddr,
    local: SocketAddr,
    tls: bool,
    owner: Option<Owner>,
    /// Given back when the connection and its last request have ended.
    _place: Place,
}

impl Door {
    fn new(options: &Options, service: Arc<dyn Service>, stop: CancellationToken) -> Self {
        let tls = options.tls.as_deref().map(|tls| {
            let mut tls = tls.clone();
            tls.alpn_protocols = vec![b"http/1.1".to_vec()];
            TlsAcceptor::from(Arc::new(tls))
        });
        Self {
            tls,
            ears: Ears::new(options.body_max, options.bodies_max, options.patience),
            find_origins: options.find_origins,
            patience: options.patience,
            service,
            goodbyes: Arc::new(Semaphore::new(GOODBYES)),
            tasks: TaskTracker::new(),
            stop,
        }
    }

    /// Finds out who the client is, and serves the connection.
    async fn admit(self: Arc<Self>, tcp: TcpStream, peer: SocketAddr, place: Place) {
        if let Err(error) = socket::tune(&tcp) {
            tracing::debug!(%peer, %error, "cannot set the options of a connection");
        }
        let Ok(local) = tcp.local_addr() else {
            return;
        };
        // At once: the kernel forgets who held the other end as soon as it is closed.
        let owner = owner::look(peer, local, self.find_origins).await;
        let Some(wire) = self.encrypt(tcp).await else {
            return;
        };
        let visitor = Arc::new(Visitor {
            peer,
            local,
            tls: self.tls.is_some(),
            owner,
            _place: place,
        });
        Box::pin(self.converse(wire, visitor)).await;
    }

    /// Makes the TLS handshake, if there has to be one.
    async fn encrypt(&self, tcp: TcpStream) -> Option<Wire> {
        let Some(acceptor) = &self.tls else {
            return Some(Wire::Plain(tcp));
        };
        let handshake = tokio::time::timeout(self.patience, acceptor.accept(tcp));
        let made = tokio::select! {
            () = self.stop.cancelled() => return None,
            made = handshake => made,
        };
        match made {
            Ok(Ok(tls)) => Some(Wire::Encrypted(Box::new(tls))),
            Ok(Err(error)) => {
                tracing::debug!(%error, "TLS handshake failed");
                None
            }
            Err(_elapsed) => None,
        }
    }

    /// Answers the requests of a connection, one after the other.
    async fn converse(self: Arc<Self>, wire: Wire, visitor: Arc<Visitor>) {
        let line = Line::new(self.patience);
        let socket = Socket::new(wire, Arc::clone(&line));
        let (own, turns) = (Arc::clone(&self), Arc::clone(&line));
        let service = service_fn(move |request: Request<Incoming>| {
            let turn = turns.begin();
            // The request has a task of its own, which hyper cannot drop: some clients send a call and leave, and the
            // call counts.
            let answer = Arc::clone(&own).answer(request, Arc::clone(&visitor));
            let answer = own.tasks.spawn(answer);
            async move {
                let mut answer = answer.await.unwrap_or_else(|error| {
                    tracing::error!(%error, "a request failed; see the line above");
                    let words = "the server failed on this request";
                    text(StatusCode::INTERNAL_SERVER_ERROR, words)
                });
                answer.body_mut().sent_by(turn);
                Ok::<_, Infallible>(answer)
            }
        });
        let mut builder = http1::Builder::new();
        builder
            // hyper's limit would also close idle connections.
            .header_read_timeout(None)
            // As Mesos writes them. Not every client ignores the case.
            .title_case_headers(true)
            .max_header_size(HEAD_BYTES)
            .max_buf_size(HEAD_BYTES);
        let connection = builder.serve_connection(TokioIo::new(socket), service);
        let mut connection = std::pin::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = line.cut().cancelled() => return,
            () = self.stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                line.end_stream();
                let ended = tokio::time::timeout(DRAIN, connection).await;
                ended.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "connection ended");
        }
    }

    /// Hears the whole request, and lets the service answer it.
    async fn answer(self: Arc<Self>, request: Request<Incoming>, visitor: Arc<Visitor>) -> Answer {
        let (mut head, mut body) = request.into_parts();
        let (body, _room) = match self.ears.hear(&mut body).await {
            Ok(heard) => heard.split(),
            Err(Refused(status, words)) => {
                // Most clients read no answer before they have sent everything. One that expects a 100 sends nothing.
                let is_sending = status != StatusCode::REQUEST_TIMEOUT;
                if is_sending && !head.headers.contains_key(EXPECT) {
                    self.tasks.spawn(async move {
                        hear::forget(body).await;
                        drop(visitor);
                    });
                }
                return text(status, words);
            }
        };
        if let Some(secret) = head.headers.get_mut(AUTHORIZATION) {
            secret.set_sensitive(true);
        }
        let mut owner = visitor.owner;
        if let Some(owner) = &mut owner
            && owner::is_from_agent(&head.headers)
        {
            owner.origin = Origin::Agent;
        }
        let asked = Asked {
            method: match head.method {
                Method::HEAD => Method::GET,
                method => method,
            },
            path: head.uri.path().to_owned(),
            query: head.uri.query().map(str::to_owned),
            headers: head.headers,
            body,
            peer: visitor.peer,
            local: visitor.local,
            tls: visitor.tls,
            owner,
        };
        Arc::clone(&self.service).answer(asked).await
    }

    /// Tells a client that there are too many connections. If too many hear that already, it is closed silently.
    fn turn_away(&self, tcp: TcpStream, peer: SocketAddr) {
        tracing::debug!(%peer, "refused: too many connections");
        let goodbye = Arc::clone(&self.goodbyes).try_acquire_owned();
        if let (None, Ok(goodbye)) = (&self.tls, goodbye) {
            self.tasks.spawn(async move {
                let _in_time = tokio::time::timeout(GOODBYE, refuse(tcp)).await;
                drop(goodbye);
            });
        }
    }
}

async fn refuse(mut tcp: TcpStream) -> io::Result<()> {
    tcp.write_all(FULL.as_bytes()).await?;
    tcp.shutdown().await?;
    // Closing a socket with unread bytes would reset it, and the client might not see the answer.
    let mut rest = [0; 4096];
    while tcp.read(&mut rest).await? > 0 {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_says_its_length() {
        let (head, body) = FULL.split_once("\r\n\r\n").unwrap();
        let length = format!("\r\nContent-Length: {}\r\n", body.len());
        assert!(head.contains(&length), "{length}");
    }
}
