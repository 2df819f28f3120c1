//! Passes a backend's informational responses, such as 103, to an HTTP/1.1 client. hyper's server cannot send
//! them, so they are written to its stream when it flushes: it then has no part of a message left to write.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::{HeaderMap, Request, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::edge::ambient::lock;
use crate::ingress::request::strip_hop_by_hop;

/// Further responses are dropped while this much waits for the client.
const QUEUED_BYTES_MAX: usize = 64 << 10;

/// The encoded responses that wait for one client.
#[derive(Clone, Debug, Default)]
pub(super) struct InterimQueue(Arc<Mutex<Vec<u8>>>);

/// A client's stream that also carries the responses of its queue.
pub(super) struct InterimStream<S> {
    stream: S,
    queue: InterimQueue,
    /// The rest of the responses that are being written.
    unwritten: Bytes,
}

impl InterimQueue {
    /// Queues the informational responses to this request.
    pub(super) fn subscribe<B>(&self, request: &mut Request<B>) {
        let queue = self.clone();
        hyper::ext::on_informational(request, move |response| {
            queue.push(response.status(), response.headers().clone());
        });
    }

    /// Lets the connection flush before the final response. What a slow client has not taken by then is dropped.
    pub(super) async fn finish(&self) {
        if !lock(&self.0).is_empty() {
            tokio::task::yield_now().await;
            lock(&self.0).clear();
        }
    }

    fn push(&self, status: StatusCode, mut headers: HeaderMap) {
        let mut queued = lock(&self.0);
        // The Ingress responds to `Expect` itself.
        if status == StatusCode::CONTINUE || queued.len() >= QUEUED_BYTES_MAX {
            return;
        }
        strip_hop_by_hop(&mut headers, None);
        let reason = status.canonical_reason().unwrap_or_default();
        queued.extend(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).bytes());
        for (name, value) in &headers {
            queued.extend([name.as_ref(), &b": "[..], value.as_bytes(), b"\r\n"].concat());
        }
        queued.extend(b"\r\n");
    }
}

impl<S: AsyncWrite + Unpin> InterimStream<S> {
    pub(super) const fn new(stream: S, queue: InterimQueue) -> Self {
        Self {
            stream,
            queue,
            unwritten: Bytes::new(),
        }
    }

    fn poll_unwritten(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InterimStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InterimStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unwritten(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unwritten(cx))?;
        let queued = std::mem::take(&mut *lock(&self.queue.0));
        if !queued.is_empty() {
            self.unwritten = queued.into();
            ready!(self.poll_unwritten(cx))?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
