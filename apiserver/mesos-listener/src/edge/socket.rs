//! A socket wrapper that times out clients that stall in the middle of a request or response, but
//! not idle clients.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use tokio_rustls::server::TlsStream;

use crate::connection_state::HttpConnectionState;

/// Minimum bytes that a client must transfer per timeout period: 17 KB/s by default. Otherwise a
/// client that reads an occasional byte could pin a response of any size in memory.
const PROGRESS_BYTES_MIN: u64 = 512 << 10;

/// TCP keepalive idle time. Together with `KEEPALIVE_INTERVAL` and `KEEPALIVE_PROBES`, a dead host
/// is detected after 50 s.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(20);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// The value of `TCP_USER_TIMEOUT`. It detects a dead host while sent data is unacknowledged,
/// because TCP keepalive does not run in that state.
const USER_TIMEOUT_MS: u32 = 50_000;

/// Sets `TCP_NODELAY`, keepalive and the user timeout on a connection.
pub(crate) fn set_options(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(tcp, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(tcp, KEEPALIVE_PROBES)?;
    sockopt::set_tcp_user_timeout(tcp, USER_TIMEOUT_MS)?;
    Ok(())
}

/// Returns the total time allowed for a transfer, given the number of bytes transferred so far.
pub(crate) fn transfer_timeout(timeout: Duration, bytes: u64) -> Duration {
    let times = u32::try_from(bytes / PROGRESS_BYTES_MIN).unwrap_or(u32::MAX);
    timeout.saturating_mul(times.saturating_add(1))
}

/// A TCP stream, with or without TLS.
#[derive(Debug)]
pub(crate) enum PlainOrTlsStream {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl PlainOrTlsStream {
    fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Encrypted(tls) => tls.get_ref().0,
        }
    }
}

/// The socket that hyper reads and writes, with stall detection.
#[derive(Debug)]
pub(crate) struct StallDetectingSocket {
    stream: PlainOrTlsStream,
    state: Arc<HttpConnectionState>,
    /// The sequence number and timer of a request whose headers are partly received.
    header_timer: Option<(u64, StallTimer)>,
    /// The timer of a write that is blocked on the client.
    write_timer: Option<StallTimer>,
}

/// The deadline of a transfer that is waiting for the client.
#[derive(Debug)]
struct StallTimer {
    since: Instant,
    bytes: u64,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl StallTimer {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            bytes: 0,
            sleep: None,
        }
    }

    /// Returns `Ready` once the transfer has exceeded its deadline.
    fn poll(&mut self, cx: &mut Context<'_>, timeout: Duration) -> Poll<()> {
        let due = self.since + transfer_timeout(timeout, self.bytes);
        let alarm = self
            .sleep
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(due)));
        if alarm.deadline() != due {
            alarm.as_mut().reset(due);
        }
        alarm.as_mut().poll(cx)
    }
}

impl StallDetectingSocket {
    pub(crate) fn new(stream: PlainOrTlsStream, state: Arc<HttpConnectionState>) -> Self {
        Self {
            stream,
            state,
            header_timer: None,
            write_timer: None,
        }
    }

    /// Called when bytes arrive. Between requests, this starts the timer for the next request's
    /// headers.
    fn on_read(&mut self) {
        let Some(sequence) = self.state.idle_sequence() else {
            return;
        };
        if self
            .header_timer
            .as_ref()
            .is_none_or(|(begun, _)| *begun != sequence)
        {
            self.header_timer = Some((sequence, StallTimer::new()));
        }
    }

    /// Called when a read would block. The connection times out only if part of a request's headers
    /// has been received.
    fn poll_header_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sequence = self.state.idle_sequence();
        let Some((_, timer)) = self
            .header_timer
            .as_mut()
            .filter(|(begun, _)| Some(*begun) == sequence)
        else {
            self.header_timer = None;
            return Poll::Pending;
        };
        ready!(timer.poll(cx, self.state.timeout()));
        tracing::debug!("closing a connection: timed out reading request headers");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Tracks the progress of a write. The write is complete once it is flushed.
    fn track_write(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &result
            && let Some(timer) = &mut self.write_timer
        {
            timer.bytes += *bytes as u64;
        }
        match result {
            Poll::Pending => self.poll_write_timeout(cx).map(Err),
            done @ Poll::Ready(_) => done,
        }
    }

    /// Called when the client is not reading. Aborts the connection after the timeout.
    fn poll_write_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let timer = self.write_timer.get_or_insert_with(StallTimer::new);
        ready!(timer.poll(cx, self.state.timeout()));
        tracing::debug!("aborting a connection: the client is not reading");
        self.state.abort_token().cancel();
        Poll::Ready(io::ErrorKind::TimedOut.into())
    }
}

impl AsyncRead for StallDetectingSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let result = match &mut this.stream {
            PlainOrTlsStream::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            PlainOrTlsStream::Encrypted(tls) => Pin::new(tls).poll_read(cx, buf),
        };
        if result.is_pending() {
            return this.poll_header_timeout(cx);
        }
        if buf.filled().len() > before {
            this.on_read();
        }
        result
    }
}

impl AsyncWrite for StallDetectingSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = match &mut this.stream {
            PlainOrTlsStream::Plain(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            PlainOrTlsStream::Encrypted(tls) => Pin::new(tls).poll_write(cx, bytes),
        };
        this.track_write(cx, result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = match &mut this.stream {
            PlainOrTlsStream::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, slices),
            PlainOrTlsStream::Encrypted(tls) => Pin::new(tls).poll_write_vectored(cx, slices),
        };
        this.track_write(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            PlainOrTlsStream::Plain(tcp) => tcp.is_write_vectored(),
            PlainOrTlsStream::Encrypted(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = match &mut this.stream {
            PlainOrTlsStream::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            PlainOrTlsStream::Encrypted(tls) => Pin::new(tls).poll_flush(cx),
        };
        if result.is_pending() {
            return this.poll_write_timeout(cx).map(Err);
        }
        this.write_timer = None;
        result
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = match &mut this.stream {
            PlainOrTlsStream::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            PlainOrTlsStream::Encrypted(tls) => Pin::new(tls).poll_shutdown(cx),
        };
        match result {
            Poll::Pending => this.poll_write_timeout(cx).map(Err),
            done @ Poll::Ready(_) => done,
        }
    }
}

impl Drop for StallDetectingSocket {
    /// Sends a TCP RST if the connection was aborted. Otherwise the kernel would keep the unsent
    /// data and continue trying to deliver it.
    fn drop(&mut self) {
        if self.state.abort_token().is_cancelled() {
            let _best_effort = self.stream.tcp().set_zero_linger();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_grows_with_the_bytes_transferred() {
        let timeout = Duration::from_secs(30);
        for (bytes, seconds) in [
            (0, 30),
            (PROGRESS_BYTES_MIN - 1, 30),
            (PROGRESS_BYTES_MIN, 60),
        ] {
            let allowed = transfer_timeout(timeout, bytes);
            assert_eq!(allowed, Duration::from_secs(seconds), "{bytes} bytes");
        }
        assert!(transfer_timeout(timeout, u64::MAX) > timeout);
    }
}
