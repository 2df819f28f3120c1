//! Accepts the connections of clients, and serves HTTP on them.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use proxy_header::{ParseConfig, ProxyHeader};
use rustls::ServerConfig;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::server::StartHandshake;

use super::client::{IngressClientStream, IngressConnection};
use super::client_certificates::{PresentedChain, requesting_config};
use super::interim::InterimStream;
use super::{IngressContext, forward, passthrough};
use crate::edge::ambient::lock;
use crate::edge::idle_stream::IdleLimitedStream;
use crate::edge::limiter::SharePermit;
use crate::edge::net::{self, AcceptedStream};
use crate::fair_share::ShareHolder;
use crate::ingress::hosts::SecretUse;
use crate::ingress::request::ClientOrigin;

/// How long a rejected client may take to read its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// Maximum size of a request's head, and of a ClientHello.
const HEAD_BYTES_MAX: u32 = 64 << 10;

/// How long a client may take for its first byte and its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an HTTP/1.1 client may take to send the next head. Load balancers commonly keep
/// connections for 60 seconds, and must be the ones to close them.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// How long a connection stays open for one more request when the Ingress stops. A busy client then
/// learns from that response to reconnect, and does not send into a connection that is closing.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(1);

impl IngressContext {
    pub(super) async fn listen(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Option<Arc<ServerConfig>>,
    ) {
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
        tls: Option<Arc<ServerConfig>>,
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
        let origin = ClientOrigin::new(ip, port, tls.is_some());
        let closing = self.handle.listeners().closing.child_token();
        let client = Arc::new(IngressConnection::new(origin, permit, closing));
        // An upgraded stream outlives `serve`, and keeps the permit.
        let stream = IdleLimitedStream::new(stream, Arc::clone(&client.watch), Arc::clone(&client));
        match tls {
            None => self.serve(stream, client).await,
            Some(shared) => Box::pin(self.serve_tls(stream, client, shared)).await?,
        }
        Ok(())
    }

    /// The server name decides whether the connection is passed through, or needs a client certificate.
    async fn serve_tls(
        self: Arc<Self>,
        mut stream: IngressClientStream,
        client: Arc<IngressConnection>,
        shared: Arc<ServerConfig>,
    ) -> io::Result<()> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let (hello, bytes) = timeout_at(deadline, read_hello(&mut stream)).await??;
        let name = hello
            .client_hello()
            .server_name()
            .unwrap_or_default()
            .trim_end_matches('.')
            .to_ascii_lowercase();
        let (namespace, host) = lock(&self.table)
            .settings_of(&name)
            .map(|(namespace, host)| (namespace.to_owned(), Arc::clone(host)))
            .unwrap_or_default();
        if let Some(rule) = &host.passthrough {
            return passthrough::relay(&self, rule, &client, stream, &bytes).await;
        }
        drop(bytes);
        let auth = host.client_certificates.first();
        let config = auth.map_or(shared, |auth| {
            let ca = self
                .secrets
                .client_ca(&SecretUse::client_ca(&namespace, auth));
            requesting_config(Arc::clone(&self), ca)
        });
        let handshake = StartHandshake::from_parts(hello, stream).into_stream(config);
        let stream = timeout_at(deadline, handshake).await??;
        if auth.is_some() {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            client
                .presented
                .get_or_init(|| PresentedChain::new(name, chain));
        }
        self.serve(stream, client).await;
        Ok(())
    }

    async fn serve(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        client: Arc<IngressConnection>,
    ) {
        let closing = client.closing.clone();
        let stopping = self.handle.listeners().closing.clone();
        let stream = InterimStream::new(stream, client.interim.clone());
        let service = service_fn(move |request| {
            let context = Arc::clone(&self);
            let client = Arc::clone(&client);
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

/// Reads a ClientHello. Also returns all bytes that it has read.
async fn read_hello(stream: &mut IngressClientStream) -> io::Result<(Accepted, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut bytes = Vec::with_capacity(2_048);
    loop {
        let known = bytes.len();
        if known > HEAD_BYTES_MAX as usize || stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut new = &bytes[known..];
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok((hello, bytes)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut record = Vec::new();
                alert.write_all(&mut record)?;
                stream.write_all(&record).await?;
                return Err(io::Error::other(error));
            }
        }
    }
}

/// Reads a header of the PROXY protocol and no byte more. Returns the client and the address that it
/// has connected to, or `None` for the proxy's own connection.
async fn read_proxy_header(stream: &mut TcpStream) -> io::Result<Option<(IpAddr, SocketAddr)>> {
    let mut header = Vec::new();
    let mut chunk = vec![0; 512];
    loop {
        let known = header.len();
        let count = stream.peek(&mut chunk).await?;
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
