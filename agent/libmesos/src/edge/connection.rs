//! TCP connections: HTTP calls with their responses, and event streams.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use crate::frames::RecordIoReader;
use crate::http::{self, CallResponseHead, HttpBodyDecoder};

/// Connect timeout. A live server accepts within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Response timeout. Some servers delay a "busy" response by a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size limit of a response body. Bodies are normally empty or one sentence.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A connection to a server.
#[derive(Debug)]
pub(super) struct MasterConnection {
    socket: Arc<TcpStream>,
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
    /// Connects to `host:port`. Every address of the host is tried.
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
                        address: address.to_owned(),
                        unread: Vec::new(),
                    });
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Writes raw (non-HTTP) bytes.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        (&*self.socket).write_all(bytes)
    }

    /// Fills `bytes` with raw (non-HTTP) bytes.
    pub(super) fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        (&*self.socket).read_exact(bytes)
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
        let mut request = http::post(&self.address, path, body.len(), headers);
        request.extend_from_slice(body);
        self.write(&request)?;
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
        let (mut body, mut text) = (HttpBodyDecoder::from_head(&head), Vec::new());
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
            match (&*self.socket).read(&mut bytes) {
                Ok(read) => {
                    self.unread.extend_from_slice(&bytes[..read]);
                    return Ok(read);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(io::Error::other("timed out waiting for the server"));
                }
                Err(error) => return Err(error),
            }
        }
    }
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
        let (body, records) = (HttpBodyDecoder::from_head(&head), RecordIoReader::default());
        Ok(Ok(Self {
            connection,
            body,
            records,
            head,
        }))
    }

    /// `host:port` of the server.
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
