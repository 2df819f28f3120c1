//! TCP and TLS connections: HTTP calls with their responses, and event streams.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::tls;
use crate::frames::RecordIoReader;
use crate::http::{self, CallResponseHead, HttpBodyDecoder};
use crate::masters::HTTPS;

/// Connect timeout. A live server accepts within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connect timeout when testing whether a server can be reached. It delays the first event.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Response timeout. Some servers delay a "busy" response by a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size limit of a response body. The largest holds a log entry of 4 MiB in base64.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A connection to a server.
#[derive(Debug)]
pub(super) struct MasterConnection {
    socket: Arc<TcpStream>,
    tls: Option<Box<rustls::ClientConnection>>,
    address: String,
    /// Bytes received but not yet consumed.
    unread: Vec<u8>,
}

/// The response to a call.
#[derive(Debug)]
pub(super) struct CallResponse {
    /// Status code and headers.
    pub(super) head: CallResponseHead,
    /// The body.
    pub(super) text: String,
}

impl MasterConnection {
    /// Connects to a master, with TLS if its address or the environment requires it.
    pub(super) fn open_master(address: &str) -> io::Result<Self> {
        let config = tls::client_config(address.starts_with(HTTPS)).map_err(io::Error::other)?;
        let host = address.trim_start_matches(HTTPS);
        let mut connection = Self::open(host)?;
        address.clone_into(&mut connection.address);
        if let Some(config) = config {
            connection.tls = Some(Box::new(tls::handshake(config, host, &connection.socket)?));
        }
        Ok(connection)
    }

    /// Connects to `host:port` without TLS. Every address of the host is tried.
    pub(super) fn open(address: &str) -> io::Result<Self> {
        let mut failure = io::Error::new(ErrorKind::NotFound, "the host has no address");
        for target in address.to_socket_addrs()? {
            match TcpStream::connect_timeout(&target, CONNECT_TIMEOUT) {
                Ok(socket) => {
                    socket.set_nodelay(true)?;
                    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
                    socket.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
                    return Ok(Self {
                        socket: Arc::new(socket),
                        tls: None,
                        address: address.to_owned(),
                        unread: Vec::new(),
                    });
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The address that the connection was opened with.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Whether the server has kept the connection open since the last response.
    pub(super) fn is_idle(&self) -> bool {
        let peek = || {
            self.socket.set_nonblocking(true)?;
            let peeked = self.socket.peek(&mut [0]);
            self.socket.set_nonblocking(false)?;
            peeked
        };
        self.unread.is_empty() && peek().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Posts a call and reads the whole response.
    pub(super) fn call(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<CallResponse> {
        let head = self.post(path, headers, body)?;
        self.read_response(head)
    }

    /// Posts a call and reads the response head.
    fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<CallResponseHead> {
        let mut request = http::post(
            self.address.trim_start_matches(HTTPS),
            path,
            body.len(),
            headers,
        );
        request.extend_from_slice(body);
        self.write_all(&request)?;
        self.flush()?;
        loop {
            if let Some((head, start)) =
                CallResponseHead::parse(&self.unread).map_err(io::Error::other)?
            {
                self.unread.drain(..start);
                // Skip interim responses (100 Continue).
                if head.status >= 200 {
                    return Ok(head);
                }
            } else if self.fill()? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Reads the body that follows a response head.
    fn read_response(&mut self, head: CallResponseHead) -> io::Result<CallResponse> {
        let mut body = HttpBodyDecoder::from_head(&head);
        let mut text = Vec::new();
        while !body.is_done() && text.len() < RESPONSE_BYTES_MAX {
            if self.unread.is_empty() && self.fill()? == 0 {
                if body.is_done_at_close() {
                    break;
                }
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let unread = std::mem::take(&mut self.unread);
            body.feed(&unread, &mut text).map_err(io::Error::other)?;
        }
        let text = String::from_utf8_lossy(&text).trim().to_owned();
        Ok(CallResponse { head, text })
    }

    /// Waits for more bytes. Returns 0 when the connection is closed.
    fn fill(&mut self) -> io::Result<usize> {
        let mut bytes = [0; 16 << 10];
        loop {
            match self.read(&mut bytes) {
                Ok(read) => {
                    self.unread.extend_from_slice(&bytes[..read]);
                    return Ok(read);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // A TLS connection that ends without a closing alert.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(io::Error::other("timed out waiting for the server"));
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl Read for MasterConnection {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut &*self.socket).read(bytes),
            None => (&*self.socket).read(bytes),
        }
    }
}

impl Write for MasterConnection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut &*self.socket).write(bytes),
            None => (&*self.socket).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut &*self.socket).flush(),
            None => Ok(()),
        }
    }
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
    connection: MasterConnection,
    body: HttpBodyDecoder,
    records: RecordIoReader,
    /// The head of the response that opened the stream.
    pub(super) head: CallResponseHead,
}

impl SubscriptionStream {
    /// Posts a SUBSCRIBE call. A response other than 200 is returned as the inner error.
    pub(super) fn open(
        mut connection: MasterConnection,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Result<Self, CallResponse>> {
        let head = connection.post(path, headers, body)?;
        if head.status != 200 {
            return connection.read_response(head).map(Err);
        }
        let body = HttpBodyDecoder::from_head(&head);
        let records = RecordIoReader::default();
        Ok(Ok(Self {
            connection,
            body,
            records,
            head,
        }))
    }

    /// The address of the server.
    pub(super) fn address(&self) -> &str {
        &self.connection.address
    }

    /// Returns the socket, so that the caller can close the stream with `hang_up`.
    pub(super) fn socket(&self) -> Arc<TcpStream> {
        Arc::clone(&self.connection.socket)
    }

    /// Sets the timeout for the next record. `None` means no timeout.
    pub(super) fn set_idle_timeout(&self, idle_timeout: Option<Duration>) -> io::Result<()> {
        self.connection.socket.set_read_timeout(idle_timeout)
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some(record) = self.records.take().map_err(io::Error::other)? {
                return Ok(Some(record));
            }
            if self.body.is_done()
                || self.connection.unread.is_empty() && self.connection.fill()? == 0
            {
                return Ok(None);
            }
            let mut bytes = Vec::new();
            let unread = std::mem::take(&mut self.connection.unread);
            self.body
                .feed(&unread, &mut bytes)
                .map_err(io::Error::other)?;
            self.records.feed(&bytes);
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
