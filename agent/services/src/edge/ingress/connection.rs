//! Accepts the connections of clients, and serves HTTP on them.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::interim::{InterimQueue, InterimStream};
use super::{BACKEND_IDLE_TIMEOUT, IngressContext, forward};
use crate::edge::ambient::lock;
use crate::edge::idle_stream::{IdleLimitedStream, PeerWatch};
use crate::edge::limiter::SharePermit;
use crate::edge::net::{self, AcceptedStream};
use crate::fair_share::ShareHolder;
use crate::ingress::request::ClientOrigin;

/// How long a rejected client may take to read its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// Maximum size of a request's head.
const HEAD_BYTES_MAX: u32 = 64 << 10;

/// How long a client may take for its first byte and its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an HTTP/1.1 client may take to send the next head. Load balancers commonly keep
/// connections for 60 seconds, and must be the ones to close them.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// How much longer than its backend a client may be silent, so that it still gets the 504.
const CLIENT_IDLE_MARGIN: Duration = Duration::from_secs(10);

/// How long a connection stays open for one more request when the Ingress stops. A busy client then
/// learns from that response to reconnect, and does not send into a connection that is closing.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(1);

/// The connection of a client.
#[derive(Debug)]
pub(super) struct IngressConnection {
    pub(super) origin: ClientOrigin,
    /// That of the client's address, until a request shows which namespace the connection is for.
    pub(super) permit: Mutex<SharePermit>,
    pub(super) closing: CancellationToken,
    pub(super) interim: InterimQueue,
    watch: Arc<PeerWatch>,
}

impl IngressConnection {
    pub(super) fn has_namespace(&self) -> bool {
        matches!(lock(&self.permit).holder, ShareHolder::Namespace(_))
    }

    /// Keeps the connection open while a backend may be silent for this long.
    pub(super) fn allow_silence(&self, of_backend: Duration) {
        self.watch.allow(of_backend + CLIENT_IDLE_MARGIN);
    }
}

impl IngressContext {
    pub(super) async fn listen(self: Arc<Self>, listener: TcpListener, tls: Option<TlsAcceptor>) {
        let admit = |client| self.connections.acquire(ShareHolder::Client(client));
        let accept = async {
            loop {
                let accepted = net::accept_with(&listener, admit).await;
                let connection = Box::pin(Arc::clone(&self).handshake(accepted, tls.clone()));
                self.scope
                    .spawn(self.handle.listeners().in_flight.track_future(connection));
            }
        };
        self.handle.while_listening(accept).await;
    }

    async fn handshake(
        self: Arc<Self>,
        accepted: AcceptedStream<SharePermit>,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<()> {
        let AcceptedStream {
            mut stream,
            client: mut ip,
            permit,
        } = accepted;
        let mut port = stream.local_addr()?.port();
        if self.config.proxy_protocol
            && self.config.trusts(ip)
            && let Some((client, target)) =
                timeout(HANDSHAKE_TIMEOUT, read_proxy_header(&mut stream)).await??
        {
            (ip, port) = (client, target.port());
        }
        timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut [0])).await??;
        let client = Arc::new(IngressConnection {
            origin: ClientOrigin::new(ip, port, tls.is_some()),
            permit: Mutex::new(permit),
            closing: self.handle.listeners().closing.child_token(),
            interim: InterimQueue::default(),
            watch: PeerWatch::new(BACKEND_IDLE_TIMEOUT + CLIENT_IDLE_MARGIN, None),
        });
        // An upgraded stream outlives `serve`, and keeps the permit.
        let stream = IdleLimitedStream::new(stream, Arc::clone(&client.watch), Arc::clone(&client));
        match tls {
            None => self.serve(stream, client).await,
            Some(tls) => {
                let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
                self.serve(stream, client).await;
            }
        }
        Ok(())
    }

    async fn serve(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        client: Arc<IngressConnection>,
    ) {
        let (closing, stopping) = (
            client.closing.clone(),
            self.handle.listeners().closing.clone(),
        );
        let stream = InterimStream::new(stream, client.interim.clone());
        let service = service_fn(move |request| {
            let (context, client) = (Arc::clone(&self), Arc::clone(&client));
            Box::pin(async move {
                Ok::<_, Infallible>(forward::respond(&context, request, &client).await)
            })
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        (builder.http1().timer(TokioTimer::new()))
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX as usize);
        (builder.http2().timer(TokioTimer::new()))
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX);
        let mut connection =
            Box::pin(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        if net::until_cancelled(&closing, &mut connection)
            .await
            .is_some()
        {
            return;
        }
        let is_stopping = stopping.is_cancelled();
        if is_stopping && timeout(LAST_REQUEST_WAIT, &mut connection).await.is_ok() {
            return;
        }
        connection.as_mut().graceful_shutdown();
        let _closed = timeout(
            if is_stopping {
                Duration::MAX
            } else {
                CLOSE_TIMEOUT
            },
            connection,
        )
        .await;
    }
}

/// Reads a header of the PROXY protocol and no byte more. Returns the client and the address that it
/// has connected to, or `None` for the proxy's own connection.
async fn read_proxy_header(stream: &mut TcpStream) -> io::Result<Option<(IpAddr, SocketAddr)>> {
    let (mut header, mut chunk) = (Vec::new(), vec![0; 512]);
    loop {
        let (known, count) = (header.len(), stream.peek(&mut chunk).await?);
        header.extend(&chunk[..count]);
        match ProxyHeader::parse(&header, ParseConfig::default()) {
            Ok((parsed, length)) => {
                stream
                    .read_exact(&mut chunk[..length.saturating_sub(known)])
                    .await?;
                return Ok(parsed
                    .proxied_address()
                    .map(|it| (it.source.ip().to_canonical(), it.destination)));
            }
            Err(proxy_header::Error::BufferTooShort) if count > 0 => {
                stream.read_exact(&mut chunk[..count]).await?
            }
            Err(_) => return Err(io::ErrorKind::InvalidData.into()),
        };
    }
}
