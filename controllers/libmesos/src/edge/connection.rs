//! TCP and TLS connections: HTTP calls with their responses, and event streams.
//!
//! The drivers and Java's callers block. Each connection therefore has a runtime without threads,
//! which runs hyper while the caller waits. A stream that nobody reads stays in the socket.

use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, LOCATION};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Runtime;

use super::tls;
use crate::masters::HTTPS;
use crate::record_io::RecordIoReader;

/// Connect timeout. A live server accepts within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connect timeout when testing whether a server can be reached. It delays the first event.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Response timeout. Some servers delay a "busy" response by a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size limit of a response body. The largest holds a log entry of 4 MiB in base64.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Builds the `Authorization` value for `user:password`.
pub(super) fn basic(pair: impl AsRef<[u8]>) -> String {
    format!("Basic {}", STANDARD.encode(pair))
}

/// Connects to `host:port`, for blocking calls. Every address of the host is tried.
pub(super) fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host has no address");
    for target in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&target, CONNECT_TIMEOUT) {
            Ok(socket) => {
                socket.set_nodelay(true)?;
                socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
                socket.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
                return Ok(socket);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// A connection to a server.
#[derive(Debug)]
pub(super) struct MasterConnection {
    sender: SendRequest<Full<Bytes>>,
    runtime: Runtime,
    /// A second handle on hyper's socket, by which another thread can hang up.
    socket: Arc<TcpStream>,
    address: String,
}

/// The response to a call.
#[derive(Debug)]
pub(super) struct CallResponse {
    pub(super) status: u16,
    /// The target of a redirect.
    pub(super) location: Option<String>,
    /// The body.
    pub(super) text: String,
}

impl MasterConnection {
    /// Connects to a master, with TLS if its address or the environment requires it.
    pub(super) fn open_master(address: &str) -> io::Result<Self> {
        let config = tls::client_config(address.starts_with(HTTPS)).map_err(io::Error::other)?;
        Self::connect(address, config)
    }

    /// Connects to `host:port` without TLS.
    pub(super) fn open(address: &str) -> io::Result<Self> {
        Self::connect(address, None)
    }

    fn connect(address: &str, config: Option<ClientConfig>) -> io::Result<Self> {
        let host = address.trim_start_matches(HTTPS);
        let socket = connect_tcp(host)?;
        socket.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let sender = wait(&runtime, RESPONSE_TIMEOUT, async {
            let stream = tokio::net::TcpStream::from_std(socket.try_clone()?)?;
            match config {
                Some(config) => start_http(tls::handshake(config, host, stream).await?).await,
                None => start_http(stream).await,
            }
        })??;
        Ok(Self {
            sender,
            runtime,
            socket: Arc::new(socket),
            address: address.to_owned(),
        })
    }

    /// The address that the connection was opened with.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the connection if the server has kept it open since the last response.
    pub(super) fn if_idle(mut self) -> Option<Self> {
        // hyper has not run since then, so only the socket knows whether the server hung up.
        let peeked = self.socket.peek(&mut [0]);
        if !peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return None;
        }
        let ready = wait(&self.runtime, RESPONSE_TIMEOUT, self.sender.ready());
        matches!(ready, Ok(Ok(()))).then_some(self)
    }

    /// Posts a call and reads the whole response.
    pub(super) fn call(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<CallResponse> {
        let response = self.post(path, headers, body)?;
        self.read_response(response)
    }

    fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Response<Incoming>> {
        let mut request = Request::post(path).header(HOST, self.address.trim_start_matches(HTTPS));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::from(body.to_vec()));
        let response = self.sender.send_request(request.map_err(io::Error::other)?);
        wait(&self.runtime, RESPONSE_TIMEOUT, response)?.map_err(io::Error::other)
    }

    fn read_response(&self, response: Response<Incoming>) -> io::Result<CallResponse> {
        let status = response.status().as_u16();
        let location = header(&response, LOCATION.as_str()).map(str::to_owned);
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect();
        let body = wait(&self.runtime, RESPONSE_TIMEOUT, body)?.map_err(io::Error::other)?;
        Ok(CallResponse {
            status,
            location,
            text: String::from_utf8_lossy(&body.to_bytes()).trim().to_owned(),
        })
    }
}

async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> io::Result<SendRequest<Full<Bytes>>> {
    let started = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = started.map_err(io::Error::other)?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Blocks until a future completes.
fn wait<T>(runtime: &Runtime, limit: Duration, future: impl Future<Output = T>) -> io::Result<T> {
    runtime
        .block_on(async { tokio::time::timeout(limit, future).await })
        .map_err(|_elapsed| io::Error::other("timed out waiting for the server"))
}

fn header<'a>(response: &'a Response<Incoming>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns those of the addresses (`ip:port`) that accept a connection.
pub(super) fn reachable(addresses: Vec<String>) -> Vec<String> {
    let probe = |address: String| {
        TcpStream::connect_timeout(&address.parse().ok()?, PROBE_TIMEOUT).ok()?;
        Some(address)
    };
    let start = |address| thread::Builder::new().spawn(move || probe(address)).ok();
    let probes: Vec<_> = addresses.into_iter().filter_map(start).collect();
    let found = probes.into_iter().filter_map(|it| it.join().ok().flatten());
    found.collect()
}

/// Shuts down a connection, so that a thread blocked on it sees EOF.
pub(super) fn hang_up(socket: &TcpStream) {
    // The shutdown fails if the peer has already closed the connection, so ignore the error.
    _ = socket.shutdown(Shutdown::Both);
}

/// A stream of events.
#[derive(Debug)]
pub(super) struct SubscriptionStream {
    response: Response<Incoming>,
    connection: MasterConnection,
    records: RecordIoReader,
}

impl SubscriptionStream {
    /// Posts a SUBSCRIBE call. A response other than 200 is returned as the inner error.
    pub(super) fn open(
        mut connection: MasterConnection,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Result<Self, CallResponse>> {
        let response = connection.post(path, headers, body)?;
        if response.status() != 200 {
            return connection.read_response(response).map(Err);
        }
        Ok(Ok(Self {
            response,
            connection,
            records: RecordIoReader::default(),
        }))
    }

    /// The address of the server.
    pub(super) fn address(&self) -> &str {
        &self.connection.address
    }

    /// Returns a header of the response that opened the stream.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        header(&self.response, name)
    }

    /// Returns the socket, so that the caller can close the stream with `hang_up`.
    pub(super) fn socket(&self) -> Arc<TcpStream> {
        Arc::clone(&self.connection.socket)
    }

    /// Returns the next event, or `None` when the stream ends or breaks.
    pub(super) fn next(&mut self, idle_timeout: Option<Duration>) -> io::Result<Option<Vec<u8>>> {
        let limit = idle_timeout.unwrap_or(Duration::MAX);
        loop {
            if let Some(record) = self.records.take().map_err(io::Error::other)? {
                return Ok(Some(record));
            }
            let frame = self.response.body_mut().frame();
            let Some(Ok(frame)) = wait(&self.connection.runtime, limit, frame)? else {
                return Ok(None);
            };
            self.records.feed(&frame.into_data().unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_servers_that_accept_a_connection_are_reachable() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        // A connected socket holds its port, and does not listen on it.
        let client = TcpStream::connect(open).unwrap();
        let all = [client.local_addr().unwrap(), open].map(|it| it.to_string());
        assert_eq!(reachable(all.into()), [open.to_string()]);
    }
}
