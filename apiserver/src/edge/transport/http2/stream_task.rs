//! One HTTP/2 stream: runs its request handler and sends the response.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, header};
use http_body::Body as _;
use stoa_http2::frame::Http2ErrorCode;
use stoa_http2::session::Http2Session;
use tokio::time::Instant;

use super::upload::Upload;
use super::wakers::StreamWaker;
use crate::ambient;

/// How many bytes one stream sends before it yields to the others.
const YIELD_BYTES: usize = 64 << 10;

/// The state of a stream.
pub(super) struct StreamTask {
    pub(super) stream: u32,
    pub(super) waker: Arc<StreamWaker>,
    pub(super) upload: Option<Upload>,
    pub(super) phase: StreamPhase,
    /// When the peer stopped reading the available data.
    pub(super) stalled_since: Option<Instant>,
}

pub(super) enum StreamPhase {
    Handling(BoxFuture<'static, Response>),
    Sending {
        body: Body,
        /// The unsent part of the body, and whether it is the last.
        chunk: Bytes,
        is_last: bool,
    },
    /// The response has been sent; the request may still be arriving.
    Sent,
}

/// The result of polling a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamPoll {
    /// The stream is waiting for a wake-up or for its flow-control window.
    Pending,
    /// The stream yielded and can be polled again immediately.
    Yielded,
    Done,
}

impl StreamTask {
    /// Makes as much progress as possible. A panic resets only this stream.
    pub(super) fn poll(&mut self, session: &mut Http2Session, out: &mut Vec<u8>) -> StreamPoll {
        let stream = self.stream;
        let turn = catch_unwind(AssertUnwindSafe(|| self.advance(session, out)));
        turn.unwrap_or_else(|_panic| {
            tracing::error!(
                stream,
                "a response body panicked; see the preceding log line"
            );
            session.reset(stream, Http2ErrorCode::Internal, out);
            StreamPoll::Done
        })
    }

    /// Returns true if, for `limit`, the peer has neither read the available data nor finished a
    /// request whose response is already sent. Other streams of the connection may be active.
    pub(super) fn is_stalled(
        &mut self,
        session: &Http2Session,
        now: Instant,
        limit: Duration,
    ) -> bool {
        let waits = match &self.phase {
            StreamPhase::Handling(_) => false,
            StreamPhase::Sending { chunk, .. } => {
                !chunk.is_empty() && session.send_capacity(self.stream) == 0
            }
            // It waits for the rest of the request.
            StreamPhase::Sent => true,
        };
        if !waits {
            self.stalled_since = None;
            return false;
        }
        now.duration_since(*self.stalled_since.get_or_insert(now)) >= limit
    }

    fn advance(&mut self, session: &mut Http2Session, out: &mut Vec<u8>) -> StreamPoll {
        let waker = Waker::from(Arc::clone(&self.waker));
        let mut cx = Context::from_waker(&waker);
        if let StreamPhase::Handling(response) = &mut self.phase {
            let Poll::Ready(response) = response.as_mut().poll(&mut cx) else {
                self.release_window(session, out);
                return StreamPoll::Pending;
            };
            self.start_response(response, session, out);
        }
        self.release_window(session, out);
        match self.send(&mut cx, session, out) {
            StreamPoll::Done => self.finish(session, out),
            turn @ (StreamPoll::Pending | StreamPoll::Yielded) => turn,
        }
    }

    /// Opens the peer's flow-control window by the number of request bytes that were read.
    fn release_window(&self, session: &mut Http2Session, out: &mut Vec<u8>) {
        if let Some(upload) = &self.upload {
            session.release_capacity(self.stream, upload.take_bytes_read(), out);
        }
    }

    // Handling → Sending
    fn start_response(
        &mut self,
        response: Response,
        session: &mut Http2Session,
        out: &mut Vec<u8>,
    ) {
        let (mut head, body) = response.into_parts();
        let headers = &mut head.headers;
        let is_empty = body.is_end_stream();
        if !is_empty && let Some(length) = body.size_hint().exact() {
            let length = || HeaderValue::from(length);
            headers.entry(header::CONTENT_LENGTH).or_insert_with(length);
        }
        headers.entry(header::DATE).or_insert_with(ambient::date);
        session.respond(self.stream, (head.status, headers), is_empty, out);
        self.phase = if is_empty {
            StreamPhase::Sent
        } else {
            StreamPhase::Sending {
                body,
                chunk: Bytes::new(),
                is_last: false,
            }
        };
    }

    fn send(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Http2Session,
        out: &mut Vec<u8>,
    ) -> StreamPoll {
        let start = out.len();
        let StreamPhase::Sending {
            body,
            chunk,
            is_last,
        } = &mut self.phase
        else {
            return StreamPoll::Done;
        };
        loop {
            if chunk.is_empty() && !*is_last {
                match Pin::new(&mut *body).poll_frame(cx) {
                    Poll::Pending => return StreamPoll::Pending,
                    Poll::Ready(Some(Ok(frame))) => {
                        // No handler sends trailers.
                        *chunk = frame.into_data().unwrap_or_default();
                        *is_last = body.is_end_stream();
                    }
                    Poll::Ready(Some(Err(error))) => {
                        tracing::debug!(%error, stream = self.stream, "a response body failed");
                        session.reset(self.stream, Http2ErrorCode::Internal, out);
                        self.phase = StreamPhase::Sent;
                        return StreamPoll::Done;
                    }
                    Poll::Ready(None) => *is_last = true,
                }
            }
            let waiting = chunk.len();
            session.send_data(self.stream, chunk, *is_last, out);
            if chunk.len() < waiting {
                self.stalled_since = None;
            }
            if !chunk.is_empty() && session.send_capacity(self.stream) == 0 {
                return StreamPoll::Pending;
            }
            if chunk.is_empty() && *is_last {
                self.phase = StreamPhase::Sent;
                return StreamPoll::Done;
            }
            if out.len() - start >= YIELD_BYTES {
                return StreamPoll::Yielded;
            }
        }
    }

    /// Ends the response. The rest of the request is still accepted if it is short or still being
    /// read, because curl reports a stream that is reset during an upload as a failure.
    fn finish(&self, session: &mut Http2Session, out: &mut Vec<u8>) -> StreamPoll {
        let is_read = self
            .upload
            .as_ref()
            .is_some_and(|upload| !upload.is_reader_dropped());
        if session.is_open(self.stream) && (is_read || session.has_little_body_left(self.stream)) {
            return StreamPoll::Pending;
        }
        session.reset(self.stream, Http2ErrorCode::None, out);
        StreamPoll::Done
    }
}
