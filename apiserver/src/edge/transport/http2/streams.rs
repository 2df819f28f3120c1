//! Runs the streams of an HTTP/2 connection, and resets those that the client does not read.
//!
//! The usual executor gives each stream a task. One connection could then take all CPUs, its
//! streams would contend for its lock, and each response would be a write of its own. Here they
//! share the connection's task, and one write carries all responses that are ready.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
use futures::{FutureExt, StreamExt};
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

/// Rounds of work before the task yields to other connections.
const ROUNDS_MAX: usize = 8;

/// The size of a DATA frame that every client accepts.
const FRAME_BYTES: usize = 16 << 10;

thread_local! {
    /// How the last poll of a response body ended. hyper polls a body inside its stream's future,
    /// and offers no other path from one to the other.
    static BODY_POLL: Cell<Option<Poll<()>>> = const { Cell::new(None) };
}

/// The open streams of one connection.
pub(super) struct Http2Streams {
    started: StreamExecutor,
    running: FuturesUnordered<Http2Stream>,
    waker: Arc<ConnectionWaker>,
    stall_timeout: Duration,
    last_busy: Instant,
}

/// Takes the streams that hyper starts.
#[derive(Clone, Default)]
pub(super) struct StreamExecutor(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

/// A stream's future. It ends early if the client stops reading, and hyper then resets the stream.
struct Http2Stream {
    future: BoxFuture<'static, ()>,
    stall_timeout: Duration,
    /// Set while data waits for the client's flow-control window.
    stall_timer: Option<Pin<Box<Sleep>>>,
}

/// A response body, one frame at a time. hyper would take a chunk of any size, and keep it for as
/// long as the client does not read it. It asks for a frame only when the previous one can be sent.
pub(super) struct FramedBody {
    body: Body,
    rest: Bytes,
}

/// The connection and its streams wake each other for every response. During a poll, that asks for
/// another round instead of a turn through the scheduler.
#[derive(Default)]
struct ConnectionWaker {
    task: AtomicWaker,
    is_polling: AtomicBool,
    is_woken: AtomicBool,
}

impl Http2Streams {
    pub(super) fn new(stall_timeout: Duration) -> Self {
        Self {
            started: StreamExecutor::default(),
            running: FuturesUnordered::new(),
            waker: Arc::default(),
            stall_timeout,
            last_busy: Instant::now(),
        }
    }

    pub(super) fn executor(&self) -> StreamExecutor {
        self.started.clone()
    }

    /// Returns when the last stream ended, or `None` if one is open.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        self.running.is_empty().then_some(self.last_busy)
    }

    /// Polls the connection and its streams in turn, until neither has more to do.
    pub(super) fn poll<C: Future>(
        &mut self,
        mut connection: Pin<&mut C>,
        cx: &mut Context<'_>,
    ) -> Poll<C::Output> {
        self.waker.task.register(cx.waker());
        self.waker.is_polling.store(true, SeqCst);
        let waker = Waker::from(Arc::clone(&self.waker));
        let mut inner = Context::from_waker(&waker);
        for _ in 0..ROUNDS_MAX {
            self.waker.is_woken.store(false, SeqCst);
            if let Poll::Ready(ended) = connection.as_mut().poll(&mut inner) {
                return Poll::Ready(ended);
            }
            self.poll_streams(&mut inner);
            if !self.waker.is_woken.load(SeqCst) {
                break;
            }
        }

        self.waker.is_polling.store(false, SeqCst);
        if self.waker.is_woken.load(SeqCst) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_streams(&mut self, cx: &mut Context<'_>) {
        for future in self.started.lock().drain(..) {
            self.running.push(Http2Stream {
                future,
                stall_timeout: self.stall_timeout,
                stall_timer: None,
            });
        }
        if !self.running.is_empty() {
            self.last_busy = Instant::now();
        }
        while self.running.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
    }
}

impl StreamExecutor {
    /// Only the connection's own task takes this lock.
    fn lock(&self) -> MutexGuard<'_, Vec<BoxFuture<'static, ()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        // A panic resets only its own stream. The panic hook has logged it.
        let stream = AssertUnwindSafe(stream).catch_unwind().map(drop);
        self.lock().push(stream.boxed());
    }
}

impl Future for Http2Stream {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let polled = self.future.poll_unpin(cx);
        let body_poll = BODY_POLL.take();
        if polled.is_ready() {
            return polled;
        }

        match body_poll {
            // hyper took a frame and did not ask for the next, so it waits for the client.
            Some(Poll::Ready(())) => self.stall_timer = Some(Box::pin(sleep(self.stall_timeout))),
            Some(Poll::Pending) => self.stall_timer = None,
            None => {}
        }
        match &mut self.stall_timer {
            Some(timer) => timer.poll_unpin(cx),
            None => Poll::Pending,
        }
    }
}

impl FramedBody {
    pub(super) const fn new(body: Body) -> Self {
        Self {
            body,
            rest: Bytes::new(),
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, axum::Error>>> {
        while self.rest.is_empty() {
            let body = Pin::new(&mut self.body);
            let Some(frame) = ready!(http_body::Body::poll_frame(body, cx)?) else {
                return Poll::Ready(None);
            };
            // No handler sends trailers.
            self.rest = frame.into_data().unwrap_or_default();
        }
        let length = self.rest.len().min(FRAME_BYTES);
        Poll::Ready(Some(Ok(self.rest.split_to(length))))
    }
}

impl http_body::Body for FramedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = self.poll_data(cx);
        BODY_POLL.set(Some(if polled.is_ready() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }));
        polled.map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let unread = self.body.size_hint().exact();
        unread.map_or_else(SizeHint::new, |unread| {
            SizeHint::with_exact(unread + self.rest.len() as u64)
        })
    }
}

impl Wake for ConnectionWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task.wake();
        }
    }
}
