//! The connection state that callers share. A caller writes its request to the socket itself. While
//! it does, other callers only append to the output buffer, and the writer flushes that too.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use http::StatusCode;
use rustix::net::Shutdown;
use stoa_harness::{TestError, TestResult};
use stoa_http2::frame::Http2ErrorCode;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::runtime::Handle;
use tokio_rustls::client::TlsStream;

use super::callers::{PendingResponses, ResponseInterest};
use super::session::Http2ClientSession;
use super::tls::ClientTlsCodec;
use super::{BenchRequest, reader};

/// Buffer space reserved for a request's headers.
const HEADER_BYTES: usize = 256;

pub(super) struct SharedConnection {
    state: Mutex<BenchConnectionState>,
    socket: OwnedWriteHalf,
    runtime: Handle,
}

struct BenchConnectionState {
    session: Http2ClientSession,
    callers: PendingResponses,
    tls: ClientTlsCodec,
    /// Plaintext output that is not yet encrypted.
    out: Vec<u8>,
    /// A caller is writing to the socket and will also flush whatever is appended meanwhile.
    is_writing: bool,
    /// Several callers were woken together, so their next requests are coalesced into one write.
    is_coalescing: bool,
    /// Why the connection closed.
    close_reason: Option<Arc<str>>,
}

/// Closes the connection when dropped.
pub(super) struct ConnectionGuard(Arc<SharedConnection>);

/// A response in progress. Dropping it early resets the stream.
pub(super) struct ResponseHandle {
    guard: Arc<ConnectionGuard>,
    stream: u32,
}

impl ConnectionGuard {
    /// Takes over after the TLS handshake: sends the client preface and spawns the reader.
    pub(super) fn start(
        stream: TlsStream<TcpStream>,
        address: &str,
        ping: Option<Duration>,
    ) -> Arc<Self> {
        let (socket, connection) = stream.into_inner();
        let (read, write) = socket.into_split();
        let mut out = Vec::new();
        let state = BenchConnectionState {
            session: Http2ClientSession::new(address, &mut out),
            callers: PendingResponses::default(),
            tls: ClientTlsCodec::new(connection),
            out,
            is_writing: false,
            is_coalescing: false,
            close_reason: None,
        };
        let shared = Arc::new(SharedConnection {
            state: Mutex::new(state),
            socket: write,
            runtime: Handle::current(),
        });
        shared.flush();
        tokio::spawn(reader::run(Arc::clone(&shared), read, ping));
        Arc::new(Self(shared))
    }

    /// Sends a request.
    pub(super) fn send(
        self: &Arc<Self>,
        request: BenchRequest,
        interest: ResponseInterest,
    ) -> TestResult<ResponseHandle> {
        let shared = &self.0;
        let stream = shared.lock().send(request, interest)?;
        let response = ResponseHandle {
            guard: Arc::clone(self),
            stream,
        };
        shared.flush();
        Ok(response)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.lock().close();
        self.0.flush();
        self.0.shutdown();
    }
}

impl SharedConnection {
    fn lock(&self) -> MutexGuard<'_, BenchConnectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the output buffer, unless another caller is writing.
    fn flush(self: &Arc<Self>) {
        let first = self.lock().begin_writing();
        self.write_all(first);
    }

    fn write_all(self: &Arc<Self>, mut next: Option<Vec<u8>>) {
        while let Some(ciphertext) = next {
            match self.write(&ciphertext) {
                Ok(sent) if sent == ciphertext.len() => next = self.lock().continue_writing(),
                Ok(sent) => {
                    let shared = Arc::clone(self);
                    self.runtime
                        .spawn(shared.write_when_ready(ciphertext, sent));
                    return;
                }
                Err(error) => return self.fail(&TestError::from(error)),
            }
        }
    }

    /// Returns how many bytes the socket accepted.
    fn write(&self, ciphertext: &[u8]) -> io::Result<usize> {
        let mut sent = 0;
        while sent < ciphertext.len() {
            match self.socket.try_write(&ciphertext[sent..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => sent += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(sent)
    }

    /// Waits until the full socket is writable, then sends the rest and anything appended
    /// meanwhile.
    async fn write_when_ready(self: Arc<Self>, ciphertext: Vec<u8>, mut sent: usize) {
        while sent < ciphertext.len() {
            let written = match self.socket.writable().await {
                Ok(()) => self.write(&ciphertext[sent..]),
                Err(error) => Err(error),
            };
            match written {
                Ok(more) => sent += more,
                Err(error) => return self.fail(&TestError::from(error)),
            }
        }
        let next = self.lock().continue_writing();
        self.write_all(next);
    }

    /// Processes received bytes and collects the wakers of the affected callers.
    pub(super) fn receive(&self, ciphertext: &[u8], woken: &mut Vec<Waker>) -> TestResult<()> {
        let mut state = self.lock();
        let received = state.receive(ciphertext, woken);
        state.is_coalescing = woken.len() > 1;
        received
    }

    /// Stops coalescing and flushes, after the woken callers have had a chance to send.
    pub(super) fn stop_coalescing(self: &Arc<Self>) {
        let first = self.lock().stop_coalescing();
        self.write_all(first);
    }

    pub(super) fn ping(self: &Arc<Self>) {
        self.lock().ping();
        self.flush();
    }

    /// Closes the connection and fails all callers with `reason`.
    pub(super) fn fail(self: &Arc<Self>, reason: &TestError) {
        let mut woken = Vec::new();
        self.lock().fail(&reason.to_string(), &mut woken);
        woken.into_iter().for_each(Waker::wake);
        self.shutdown();
    }

    /// Shuts down both directions; queued data is still sent. Fails harmlessly if the socket is
    /// already closed.
    fn shutdown(&self) {
        let socket: &TcpStream = self.socket.as_ref();
        rustix::net::shutdown(socket, Shutdown::Both).ok();
    }
}

impl BenchConnectionState {
    fn send(&mut self, request: BenchRequest, interest: ResponseInterest) -> TestResult<u32> {
        if let Some(reason) = &self.close_reason {
            return Err(TestError::new(&**reason));
        }
        self.out.reserve(HEADER_BYTES + request.body.len());
        let stream = self.session.send(request, &mut self.out);
        let stream = stream.ok_or_else(|| {
            TestError::new("the server accepts no more requests on this connection")
        })?;
        self.callers.add(stream, interest);
        Ok(stream)
    }

    /// Cancels the stream. Returns true if a RST_STREAM needs to be flushed.
    fn cancel(&mut self, stream: u32) -> bool {
        let needs_reset = self.callers.remove(stream) && self.close_reason.is_none();
        if needs_reset {
            self.session.cancel(stream, &mut self.out);
        }
        needs_reset
    }

    fn ping(&mut self) {
        self.session.ping(&mut self.out);
    }

    /// Returns the first bytes to write, unless another caller is writing.
    fn begin_writing(&mut self) -> Option<Vec<u8>> {
        if self.is_writing || self.is_coalescing {
            return None;
        }
        self.continue_writing()
    }

    fn stop_coalescing(&mut self) -> Option<Vec<u8>> {
        self.is_coalescing = false;
        self.begin_writing()
    }

    /// Returns the next bytes to write, or releases the writer role if there are none.
    fn continue_writing(&mut self) -> Option<Vec<u8>> {
        let plaintext = std::mem::take(&mut self.out);
        // Encryption fails only on a closed connection, which the reader detects.
        let ciphertext = self.tls.encrypt(&plaintext).unwrap_or_default();
        self.is_writing = !ciphertext.is_empty();
        self.is_writing.then_some(ciphertext)
    }

    fn receive(&mut self, ciphertext: &[u8], woken: &mut Vec<Waker>) -> TestResult<()> {
        let Self {
            session,
            callers,
            tls,
            out,
            ..
        } = self;
        tls.decrypt(ciphertext, |mut bytes| {
            loop {
                match session.next(&mut bytes, out) {
                    Ok(Some(event)) => callers.handle_event(&event, woken),
                    Ok(None) => return Ok(()),
                    Err(reason) => {
                        session.go_away(reason, out);
                        return Err(TestError::new(format!(
                            "HTTP/2 protocol violation by the server: {reason:?}"
                        )));
                    }
                }
            }
        })
    }

    fn fail(&mut self, reason: &str, woken: &mut Vec<Waker>) {
        if self.close_reason.is_none() {
            self.close_reason = Some(reason.into());
            self.callers.fail(0, reason, woken);
        }
    }

    /// Queues GOAWAY and the TLS close_notify.
    fn close(&mut self) {
        if self.close_reason.is_none() {
            self.close_reason = Some("the connection was closed by the client".into());
            self.session.go_away(Http2ErrorCode::None, &mut self.out);
            let plaintext = std::mem::take(&mut self.out);
            self.tls.close(&plaintext);
        }
    }
}

impl ResponseHandle {
    /// Returns the length of the complete response, if it has the expected status.
    pub(super) async fn length(&mut self) -> TestResult<usize> {
        std::future::poll_fn(|cx| self.state().callers.poll_length(self.stream, cx)).await
    }

    pub(super) async fn status(&mut self) -> TestResult<StatusCode> {
        std::future::poll_fn(|cx| self.state().callers.poll_status(self.stream, cx)).await
    }

    /// Returns the number of lines completed since the last call, or `None` at the end of the
    /// stream.
    pub(super) async fn lines(&mut self) -> TestResult<Option<usize>> {
        std::future::poll_fn(|cx| self.state().callers.poll_lines(self.stream, cx)).await
    }

    fn state(&self) -> MutexGuard<'_, BenchConnectionState> {
        self.guard.0.lock()
    }
}

impl Drop for ResponseHandle {
    fn drop(&mut self) {
        if self.state().cancel(self.stream) {
            self.guard.0.flush();
        }
    }
}
