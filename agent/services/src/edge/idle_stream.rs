//! `IdleLimitedStream`: a connection that gives up a silent peer.
//!
//! A slow program and a lost host look alike at first. The kernel can distinguish them, because a host
//! acknowledges keepalive probes. Frequent probes are used only while giving up early helps a request.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// How long an endpoint may be silent before it is checked.
const CHECK_AFTER: Duration = Duration::from_millis(500);

/// The longest time between two such checks.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// How long a host may then leave data or probes unacknowledged. It allows for two probes.
const PROBING_TIMEOUT_MS: u32 = 2_500;

/// What the routing table says about the endpoint of a connection.
#[derive(Debug, Default)]
pub(super) struct EndpointRemoval {
    /// It no longer serves, and is not in the middle of a graceful stop.
    pub(super) is_removed: AtomicBool,
    /// It is removed, and there are others.
    pub(super) is_replaced: AtomicBool,
}

/// How the user of a stream waits for its peer.
#[derive(Debug)]
pub(super) struct PeerWatch {
    timeout_ms: AtomicU64,
    /// Whether the request that waits could go to another endpoint.
    is_repeatable: AtomicBool,
    has_new_request: AtomicBool,
    removal: Option<Arc<EndpointRemoval>>,
}

/// A connection that fails once no byte has moved in either direction for a time. It holds a permit.
#[derive(Debug)]
pub(super) struct IdleLimitedStream<P> {
    stream: TcpStream,
    watch: Arc<PeerWatch>,
    last_active: Instant,
    timer: Pin<Box<Sleep>>,
    is_probing: bool,
    _permit: P,
}

/// The error of a stream whose peer was silent for the whole timeout.
#[derive(Debug, thiserror::Error)]
#[error("the peer was silent for too long")]
pub(super) struct IdleTimeout;

impl PeerWatch {
    pub(super) fn new(timeout: Duration, removal: Option<Arc<EndpointRemoval>>) -> Arc<Self> {
        Arc::new(Self {
            timeout_ms: millis(timeout).into(),
            is_repeatable: false.into(),
            has_new_request: false.into(),
            removal,
        })
    }

    /// Starts the wait for a response on a connection that carries one request at a time.
    pub(super) fn start_request(&self, timeout: Duration, is_repeatable: bool) {
        self.timeout_ms.store(millis(timeout), Relaxed);
        self.is_repeatable.store(is_repeatable, Relaxed);
        self.has_new_request.store(true, Relaxed);
    }

    /// Notes that a response has begun.
    pub(super) fn start_response(&self) {
        self.is_repeatable.store(false, Relaxed);
    }

    /// Raises the timeout to at least this.
    pub(super) fn allow(&self, timeout: Duration) {
        self.timeout_ms.fetch_max(millis(timeout), Relaxed);
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Sets how quickly the kernel gives up a host that does not respond.
pub(super) fn set_probing(stream: &TcpStream, is_quick: bool) -> io::Result<()> {
    let (idle_s, interval_s) = if is_quick { (1, 1) } else { (15, 5) };
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(idle_s))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(interval_s))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    // It also ends a connection whose peer is merely slow to read, so it cannot always be on.
    Ok(sockopt::set_tcp_user_timeout(
        stream,
        if is_quick { PROBING_TIMEOUT_MS } else { 0 },
    )?)
}

impl<P> IdleLimitedStream<P> {
    pub(super) fn new(stream: TcpStream, watch: Arc<PeerWatch>, permit: P) -> Self {
        let first_check = CHECK_AFTER.min(Duration::from_millis(watch.timeout_ms.load(Relaxed)));
        Self {
            stream,
            watch,
            last_active: Instant::now(),
            timer: Box::pin(sleep(first_check)),
            is_probing: false,
            _permit: permit,
        }
    }

    /// The timer is moved only when it fires, so that busy connections do not pay for it.
    fn limit<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() || self.watch.has_new_request.load(Relaxed) {
            self.last_active = Instant::now();
            if std::mem::take(&mut self.is_probing) {
                let _is_closed = set_probing(&self.stream, false);
            }
        }
        if poll.is_ready() {
            return poll;
        }
        if self.watch.has_new_request.swap(false, Relaxed)
            && self.timer.deadline() > self.last_active + CHECK_AFTER
        {
            self.timer.as_mut().reset(self.last_active + CHECK_AFTER);
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let next = self.check(now - self.last_active)?;
            self.timer.as_mut().reset(now + next);
        }
    }

    /// Returns the time until the next check, or fails if the peer is given up.
    fn check(&mut self, silence: Duration) -> io::Result<Duration> {
        let left =
            Duration::from_millis(self.watch.timeout_ms.load(Relaxed)).saturating_sub(silence);
        if left.is_zero() {
            return Err(io::Error::new(ErrorKind::TimedOut, IdleTimeout));
        }
        let Some(removal) = &self.watch.removal else {
            return Ok(left);
        };
        let is_repeatable = self.watch.is_repeatable.load(Relaxed);
        if silence >= CHECK_AFTER {
            if is_repeatable && removal.is_replaced.load(Relaxed) {
                return Err(ErrorKind::ConnectionAborted.into());
            }
            if !self.is_probing && (is_repeatable || removal.is_removed.load(Relaxed)) {
                self.is_probing = true;
                set_probing(&self.stream, true)?;
            }
        }
        Ok(left.min(silence.clamp(CHECK_AFTER, CHECK_INTERVAL_MAX)))
    }
}

impl<P: Unpin> AsyncRead for IdleLimitedStream<P> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.limit(cx, poll)
    }
}

impl<P: Unpin> AsyncWrite for IdleLimitedStream<P> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        // An endpoint may respond and close before it has read the request. Reading finds the response, or
        // the end.
        let is_closed = |error: &io::Error| {
            matches!(
                error.kind(),
                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
            )
        };
        if matches!(&poll, Poll::Ready(Err(error)) if is_closed(error))
            && self.watch.removal.is_some()
        {
            poll = Poll::Pending;
        }
        self.limit(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
