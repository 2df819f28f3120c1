//! Write coalescing: merges all writes that a connection makes in one poll of its task into one
//! write to the socket.
//!
//! hyper writes and flushes small chunks, each of which would become a TLS record and a syscall.
//! Here they go to a buffer that is flushed at the end of the poll. An idle connection has no
//! buffer.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The buffer is flushed immediately at this size, which is a few TLS records.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Initial size of the buffer. Most responses fit.
const BUFFER_BYTES_INITIAL: usize = 2 << 10;

/// The stream that the HTTP implementation reads and writes.
#[derive(Debug)]
pub(crate) struct CoalescingStream<S> {
    shared: Arc<Mutex<CoalescingState<S>>>,
}

#[derive(Debug)]
struct CoalescingState<S> {
    stream: S,
    buffer: Vec<u8>,
    /// How many bytes of the buffer have been written to the stream.
    written: usize,
    /// The total number of bytes written to the stream.
    total_written: u64,
    /// True once `poll_flush` really flushes, because no task polls the [`CoalescingDriver`] any
    /// more.
    is_unbuffered: bool,
}

/// The stream with buffering switched off.
#[derive(Debug)]
pub(crate) struct UnbufferedStream<S>(CoalescingStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescingStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        let state = CoalescingState {
            stream,
            buffer: Vec::new(),
            written: 0,
            total_written: 0,
            is_unbuffered: false,
        };
        Self {
            shared: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the driver, which polls the connection and then flushes the buffer.
    pub(crate) fn driver(&self) -> CoalescingDriver<S> {
        CoalescingDriver(Self {
            shared: Arc::clone(&self.shared),
        })
    }

    /// Returns the stream for a new owner after a protocol upgrade.
    pub(crate) fn unbuffered(&self) -> UnbufferedStream<S> {
        UnbufferedStream(Self {
            shared: Arc::clone(&self.shared),
        })
    }

    /// Only the connection's own task takes this lock, so it never blocks. After a panic the
    /// connection is dropped in any case.
    fn lock(&self) -> MutexGuard<'_, CoalescingState<S>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S> Clone for UnbufferedStream<S> {
    fn clone(&self) -> Self {
        Self(CoalescingStream {
            shared: Arc::clone(&self.0.shared),
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> UnbufferedStream<S> {
    /// Calls `f` with the underlying stream.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&S) -> T) -> T {
        f(&self.0.lock().stream)
    }

    /// Turns coalescing off.
    pub(crate) fn activate(&self) {
        self.0.lock().is_unbuffered = true;
    }
}

/// Polls a connection and flushes its buffer.
#[derive(Debug)]
pub(crate) struct CoalescingDriver<S>(CoalescingStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescingDriver<S> {
    /// Polls the connection once. Bytes that the socket does not accept wait for the next poll,
    /// which the socket triggers.
    pub(crate) fn poll_with<T>(
        &self,
        cx: &mut Context<'_>,
        poll_connection: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let ended = poll_connection(cx);
        // The connection sees a broken stream at its next read or write.
        let _reported_later = self.0.lock().poll_drain(cx);
        ended
    }

    /// Completes once the peer has read nothing for `limit` while bytes were pending. Detection
    /// takes at most twice `limit`.
    pub(crate) async fn stalled(&self, limit: Duration) {
        loop {
            let before = self.0.lock().written_if_pending();
            tokio::time::sleep(limit).await;
            if before.is_some() && self.0.lock().written_if_pending() == before {
                return;
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> CoalescingState<S> {
    /// Writes the whole buffer and flushes it to the socket.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.written < self.buffer.len() {
            let rest = &self.buffer[self.written..];
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += written;
            self.total_written += written as u64;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.buffer = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    /// Returns the total bytes written so far, if more are pending.
    fn written_if_pending(&self) -> Option<u64> {
        (!self.buffer.is_empty()).then_some(self.total_written)
    }

    /// Returns the free space in the buffer. Waits for the socket while the buffer is full.
    fn poll_space(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.buffer.len() >= BUFFER_BYTES_MAX {
            ready!(self.poll_drain(cx))?;
        }
        if self.buffer.capacity() == 0 {
            self.buffer.reserve(BUFFER_BYTES_INITIAL);
        }
        Poll::Ready(Ok(BUFFER_BYTES_MAX - self.buffer.len()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        Pin::new(&mut state.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.lock();
        let space = ready!(state.poll_space(cx))?;
        let taken = bytes.len().min(space);
        state.buffer.extend_from_slice(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.lock();
        let space = ready!(state.poll_space(cx))?;
        let mut taken = 0;
        for slice in slices {
            let some = slice.len().min(space - taken);
            state.buffer.extend_from_slice(&slice[..some]);
            taken += some;
        }
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing: the buffer is written out at the end of the poll.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.lock();
        if state.is_unbuffered {
            state.poll_drain(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.lock();
        ready!(state.poll_drain(cx))?;
        Pin::new(&mut state.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn one_poll_is_one_write() {
        let (near, mut far) = duplex(1 << 20);
        let mut coalescing = CoalescingStream::new(near);
        let turns = coalescing.driver();
        let connection = async move {
            for word in ["one ", "two ", "three"] {
                coalescing.write_all(word.as_bytes()).await?;
                coalescing.flush().await?;
            }
            Ok::<_, io::Error>(coalescing)
        };
        let mut connection = pin!(connection);
        let coalescing = poll_fn(|cx| turns.poll_with(cx, |cx| connection.as_mut().poll(cx)))
            .await
            .unwrap();
        let mut read = [0; 64];
        assert_eq!(far.read(&mut read).await.unwrap(), 13);
        assert_eq!(&read[..13], b"one two three");
        assert_eq!(
            coalescing.lock().buffer.capacity(),
            0,
            "idle, it holds nothing"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_stops_reading_is_detected() {
        const TIMEOUT: Duration = Duration::from_millis(5);
        let (near, mut far) = duplex(1);
        let mut coalescing = CoalescingStream::new(near);
        let turns = coalescing.driver();
        let mut connection = pin!(async move {
            coalescing.write_all(b"abc").await?;
            std::future::pending::<io::Result<()>>().await
        });
        let mut run = pin!(poll_fn(
            |cx| turns.poll_with(cx, |cx| connection.as_mut().poll(cx))
        ));
        let mut read = [0; 1];
        for _ in 0..2 {
            tokio::select! {
                _ = &mut run => panic!("it never ends"),
                () = turns.stalled(TIMEOUT) => {}
            }
            far.read_exact(&mut read).await.unwrap();
        }
        tokio::select! {
            _ = &mut run => panic!("it never ends"),
            waited = tokio::time::timeout(TIMEOUT * 10, turns.stalled(TIMEOUT)) => {
                assert!(waited.is_err(), "all of it is out");
            }
        }
    }

    #[tokio::test]
    async fn a_full_socket_applies_backpressure_and_loses_nothing() {
        let (near, mut far) = duplex(1 << 10);
        let mut coalescing = CoalescingStream::new(near);
        let turns = coalescing.driver();
        let sent: Vec<u8> = (0..1_000_000_u32).map(|n| n.to_le_bytes()[0]).collect();
        let expected = sent.clone();
        let connection = async move {
            coalescing.write_all(&sent).await?;
            coalescing.shutdown().await
        };
        let mut received = Vec::new();
        let mut connection = pin!(connection);
        let write = poll_fn(|cx| turns.poll_with(cx, |cx| connection.as_mut().poll(cx)));
        let (written, read) = tokio::join!(write, far.read_to_end(&mut received));
        written.unwrap();
        assert_eq!(read.unwrap(), expected.len());
        assert!(received == expected);
    }
}
