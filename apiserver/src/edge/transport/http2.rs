//! Serves one HTTP/2 connection: reads frames, polls the streams that are ready, writes, and waits.
//!
//! All streams share one task. Requests are processed where their frames are read, and events for a
//! thousand watches on thirty connections cost thirty wake-ups and thirty writes. An idle
//! connection holds no buffer.

mod stream_task;
mod timers;
mod upload;
mod wakers;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::Request;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use stream_task::{StreamPhase, StreamPoll, StreamTask};
use timers::{ConnectionActivity, ConnectionTimers, TimerAction};
use upload::upload;
use wakers::{ReadyList, StreamWaker};

use stoa_http2::frame::Http2ErrorCode;
use stoa_http2::request::Http2RequestHead;
use stoa_http2::session::{Event, Http2Session};
use stoa_http2::streams::Http2StreamMap;
pub(crate) use timers::ConnectionTimeouts;

use crate::edge::pipeline::{ApiHandler, RequestOrigin};

/// Streams pause while this many bytes wait to be sent: a few TLS records.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// Bytes per read: a little more than a full frame.
const READ_BYTES: usize = 32 << 10;

/// Bytes per slice for TLS, and slices per write.
const SLICE_BYTES: usize = 2 << 10;
const SLICES_PER_WRITE: usize = OUTPUT_BYTES_MAX / SLICE_BYTES;

/// Reads per round, and rounds per poll, before the task yields to other connections.
const READS_PER_ROUND: usize = 4;
const ROUNDS_PER_POLL: usize = 8;

/// The id of the timer's waker. No stream has id 0.
const TIMER_WAKER_ID: u32 = 0;

thread_local! {
    /// Buffers that a connection needs only during a poll. All connections of a thread share them.
    static INPUT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
    static OUTPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The origin of a connection's requests, and the API that handles them.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionHandler {
    pub(crate) api: ApiHandler,
    pub(crate) origin: Arc<RequestOrigin>,
}

impl ConnectionHandler {
    pub(crate) fn handle(&self, request: Request<Body>) -> impl Future<Output = Response> + use<> {
        self.api.clone().handle(Arc::clone(&self.origin), request)
    }
}

/// A connection. The future ends when nothing is left to do.
pub(crate) struct Http2Connection<S> {
    stream: S,
    session: Http2Session,
    tasks: Http2StreamMap<Box<StreamTask>>,
    ready_list: Arc<ReadyList>,
    /// The run queue of streams that are ready.
    run_queue: VecDeque<u32>,
    /// The beginning of a frame that has not arrived completely.
    partial_frame: Vec<u8>,
    /// Bytes to send, how many of them are sent, and whether the socket is flushed.
    out: Vec<u8>,
    sent: usize,
    is_flushed: bool,
    /// Total bytes received and sent.
    bytes_received: u64,
    bytes_sent: u64,
    timer_waker: Arc<StreamWaker>,
    timers: ConnectionTimers,
    handler: ConnectionHandler,
    /// True once the connection is closing and only sends its remaining bytes.
    is_closing: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Http2Connection<S> {
    pub(crate) fn new(
        stream: S,
        handler: ConnectionHandler,
        timeouts: ConnectionTimeouts,
        shutdown: CancellationToken,
    ) -> Self {
        let mut out = Vec::new();
        let session = Http2Session::new(&mut out);
        let ready_list = Arc::new(ReadyList::default());
        let timer_waker = StreamWaker::new(TIMER_WAKER_ID, &ready_list);
        timer_waker.notify();
        Self {
            stream,
            session,
            tasks: Http2StreamMap::default(),
            ready_list,
            run_queue: VecDeque::new(),
            partial_frame: Vec::new(),
            out,
            sent: 0,
            is_flushed: true,
            bytes_received: 0,
            bytes_sent: 0,
            timer_waker,
            timers: ConnectionTimers::new(timeouts, shutdown),
            handler,
            is_closing: false,
        }
    }

    /// Reads, polls streams and writes until there is no more progress.
    fn poll_rounds(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ready_list.register(cx.waker());
        for _ in 0..ROUNDS_PER_POLL {
            let mut progressed = self.read(cx)?;
            self.ready_list.take(&mut self.run_queue);
            progressed |= self.poll_streams()?;
            progressed |= self.write(cx)?;
            if self.is_closing || self.session.is_drained() {
                return self.poll_close(cx);
            }
            if !progressed {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn unsent_bytes(&self) -> usize {
        self.out.len() - self.sent
    }

    /// Reads the available bytes. Stops reading while the peer is not reading its responses.
    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut progressed = false;
        INPUT.with_borrow_mut(|input| {
            for _ in 0..READS_PER_ROUND {
                if self.unsent_bytes() >= OUTPUT_BYTES_MAX || self.is_closing {
                    break;
                }
                let mut buf = ReadBuf::new(input);
                if Pin::new(&mut self.stream)
                    .poll_read(cx, &mut buf)?
                    .is_pending()
                {
                    break;
                }
                if buf.filled().is_empty() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                self.bytes_received += buf.filled().len() as u64;
                self.process_input(buf.filled());
                progressed = true;
            }
            Ok(progressed)
        })
    }

    fn process_input(&mut self, bytes: &[u8]) {
        let mut joined = std::mem::take(&mut self.partial_frame);
        let mut bytes = bytes;
        if !joined.is_empty() {
            joined.extend_from_slice(bytes);
            bytes = &joined;
        }
        loop {
            let mut event = None;
            match self
                .session
                .process_frame(&mut bytes, &mut self.out, &mut event)
            {
                Ok(true) => event.into_iter().for_each(|event| self.handle_event(event)),
                Ok(false) => break,
                Err(reason) => {
                    tracing::debug!(?reason, "HTTP/2 protocol error");
                    self.session.fail(reason, &mut self.out);
                    self.is_closing = true;
                    return;
                }
            }
        }
        self.partial_frame = bytes.to_vec();
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Request {
                stream,
                head,
                end_stream,
            } => self.on_request(stream, *head, end_stream),
            Event::Data {
                stream,
                data,
                end_stream,
            } => self.on_data(stream, data, end_stream),
            Event::Reset { stream } => self.remove_stream(stream),
            Event::WindowUpdate {
                stream: Some(stream),
            } => {
                if let Some(task) = self.tasks.get(stream) {
                    enqueue(&mut self.run_queue, task);
                }
            }
            Event::WindowUpdate { stream: None } => {
                for (_, task) in self.tasks.iter_mut() {
                    enqueue(&mut self.run_queue, task);
                }
            }
        }
    }

    fn on_request(&mut self, stream: u32, head: Http2RequestHead, ends: bool) {
        let waker = StreamWaker::new(stream, &self.ready_list);
        let (upload, body) = if ends {
            (None, Body::empty())
        } else {
            let (upload, reader) = upload(&waker, head.content_length);
            (Some(upload), Body::new(reader))
        };
        let response = self.handler.handle(head.request.map(|()| body));
        let phase = StreamPhase::Handling(Box::pin(response));
        let task = Box::new(StreamTask {
            stream,
            waker,
            upload,
            phase,
            stalled_since: None,
        });
        enqueue(&mut self.run_queue, &task);
        self.tasks.push(stream, task);
    }

    fn on_data(&mut self, stream: u32, data: Bytes, ends: bool) {
        let task = self.tasks.get(stream);
        let unread = match task.and_then(|task| task.upload.as_ref()) {
            Some(upload) => upload.push(data, ends),
            None => data.len(),
        };
        // Bytes that no handler will read are released to flow control immediately.
        self.session.release_capacity(0, unread, &mut self.out);
        if ends && let Some(task) = self.tasks.get(stream) {
            enqueue(&mut self.run_queue, task);
        }
    }

    /// Removes a finished stream, and releases the unread part of its request to flow control.
    fn remove_stream(&mut self, stream: u32) {
        let task = self.tasks.remove(stream);
        if let Some(upload) = task.and_then(|task| task.upload) {
            self.session
                .release_capacity(0, upload.outstanding(), &mut self.out);
        }
    }

    /// Polls the ready streams while the output buffer has space.
    fn poll_streams(&mut self) -> io::Result<bool> {
        let mut progressed = false;
        while self.unsent_bytes() < OUTPUT_BYTES_MAX
            && let Some(stream) = self.run_queue.pop_front()
        {
            progressed = true;
            let Some(task) = self.tasks.get_mut(stream) else {
                continue;
            };
            task.waker.reset();
            match task.poll(&mut self.session, &mut self.out) {
                StreamPoll::Pending => {}
                StreamPoll::Yielded => enqueue(&mut self.run_queue, task),
                StreamPoll::Done => self.remove_stream(stream),
            }
        }
        if self.timer_waker.is_woken() {
            self.poll_timers()?;
        }
        Ok(progressed)
    }

    fn poll_timers(&mut self) -> io::Result<()> {
        self.timer_waker.reset();
        let waits = self.unsent_bytes() > 0 || !self.is_flushed || self.is_closing;
        let activity = ConnectionActivity {
            received: self.bytes_received,
            sent_while_pending: waits.then_some(self.bytes_sent),
            idle_after_stream: self.session.is_idle().then_some(self.session.last_stream()),
        };
        let waker = Waker::from(Arc::clone(&self.timer_waker));
        match self.timers.poll(&mut Context::from_waker(&waker), activity) {
            TimerAction::Nothing => {}
            TimerAction::Ping => self.session.ping(&mut self.out),
            TimerAction::GoAway => self.session.go_away(&mut self.out),
            TimerAction::Abort => return Err(io::ErrorKind::TimedOut.into()),
        }
        if let Some(limit) = self.timers.take_stall_check() {
            self.reset_stalled(limit);
        }
        Ok(())
    }

    /// Resets streams whose peer has not read the response for too long.
    fn reset_stalled(&mut self, limit: Duration) {
        let session = &self.session;
        let now = Instant::now();
        let tasks = self.tasks.iter_mut();
        let stuck = tasks
            .filter_map(|(stream, task)| task.is_stalled(session, now, limit).then_some(stream));
        for stream in stuck.collect::<Vec<_>>() {
            self.session
                .reset(stream, Http2ErrorCode::EnhanceYourCalm, &mut self.out);
            self.remove_stream(stream);
        }
    }

    /// Writes pending bytes. Returns true if any were written.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut progressed = false;
        while self.unsent_bytes() > 0 {
            let (slices, many) = io_slices(&self.out[self.sent..]);
            let stream = Pin::new(&mut self.stream);
            let Poll::Ready(written) = stream.poll_write_vectored(cx, &slices[..many])? else {
                return Ok(progressed);
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.sent += written;
            self.bytes_sent += written as u64;
            self.is_flushed = false;
            progressed = true;
        }
        self.out.clear();
        self.sent = 0;
        if !self.is_flushed {
            self.is_flushed = Pin::new(&mut self.stream).poll_flush(cx)?.is_ready();
        }
        Ok(progressed)
    }

    /// Sends the last bytes of a connection that is ending.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_closing = true;
        self.tasks = Http2StreamMap::default();
        if self.unsent_bytes() > 0 || !self.is_flushed {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Splits the leading bytes into small slices, and returns them with their count.
///
/// TLS copies each slice separately. For larger copies the C library uses an instruction that is
/// three times slower on AMD's Zen 3 and 4 when source and target are badly aligned: a list of 28
/// MB took 35 to 46 ms instead of 27.
fn io_slices(bytes: &[u8]) -> ([IoSlice<'_>; SLICES_PER_WRITE], usize) {
    let mut slices = [IoSlice::new(&[]); SLICES_PER_WRITE];
    let mut count = 0;
    for (slice, chunk) in slices.iter_mut().zip(bytes.chunks(SLICE_BYTES)) {
        *slice = IoSlice::new(chunk);
        count += 1;
    }
    (slices, count)
}

/// Queues a stream, unless it is queued already.
fn enqueue(run_queue: &mut VecDeque<u32>, task: &StreamTask) {
    if task.waker.claim() {
        run_queue.push_back(task.stream);
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Future for Http2Connection<S> {
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.out.capacity() == 0 {
            this.out = OUTPUT.take();
        }
        let polled = this.poll_rounds(cx);
        if this.out.is_empty() {
            let out = std::mem::take(&mut this.out);
            OUTPUT.with_borrow_mut(|spare| {
                if out.capacity() > spare.capacity() {
                    *spare = out;
                }
            });
        }
        polled
    }
}
