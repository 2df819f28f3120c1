//! Polls a request's handler and its response body, measures each poll, and decides where it runs.
//!
//! A connection polls nothing while its client does not read. So only a task of its own ever waits for a
//! thread, and it holds the thread for one poll.

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Body as _, Frame};
use stoa_objects::status::StatusError;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::capacity::{ClassCapacity, ClientFlow};
use super::usage::RouteUsage;
use super::{ByteCharge, ClientClass, FlowBudget, RequestKind, RequestLimiter, RequestPermit};

/// About the time to compress one chunk of a list. A longer poll counts as several turns.
const TURN: Duration = Duration::from_millis(2);

/// Smaller bodies and responses take less memory than their request does anyway.
pub(super) const COUNTED_BYTES_MIN: usize = 4 << 10;

tokio::task_local! {
    /// The request that is being polled.
    pub(super) static CURRENT: Arc<RequestWork>;
}

/// One request's part of the server's capacity.
#[derive(Debug)]
pub(crate) struct RequestWork {
    pub(super) class: ClientClass,
    pub(super) kind: RequestKind,
    pub(super) capacity: Arc<ClassCapacity>,
    pub(super) flow: Arc<ClientFlow>,
    pub(super) responses: FlowBudget,
    pub(super) watch_queues: FlowBudget,
    pub(super) route: Arc<RouteUsage>,
    /// True while the request works on so many bytes that its polls are long.
    pub(super) is_large: AtomicBool,
    pub(super) permits: Mutex<HeldPermits>,
}

#[derive(Debug, Default)]
pub(super) struct HeldPermits {
    pub(super) upload: Option<RequestPermit>,
    pub(super) decoded: Option<RequestPermit>,
    /// This and `held_list` outlast the handler.
    pub(super) list: Option<RequestPermit>,
    pub(super) held_list: Option<ByteCharge>,
}

type PolledFrame = Option<Result<Frame<Bytes>, axum::Error>>;

/// A response body that is produced within its flow's share.
pub(super) struct FairBody {
    pub(super) work: Arc<RequestWork>,
    /// Empty while `producer` has it.
    pub(super) body: Body,
    pub(super) producer: Option<AbortOnDropHandle<(Body, PolledFrame)>>,
}

impl RequestWork {
    /// Runs the request's handler.
    pub(crate) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        mut handler: BoxFuture<'static, Result<T, StatusError>>,
    ) -> Result<T, StatusError> {
        let inline = poll_fn(|cx| {
            if self.needs_thread() {
                Poll::Ready(None)
            } else {
                self.measure(|| handler.poll_unpin(cx)).map(Some)
            }
        });
        if let Some(outcome) = inline.await {
            return self.finish(outcome);
        }
        let task = tokio::spawn(async move {
            let outcome = self
                .poll_in_turns(false, move |cx| handler.poll_unpin(cx))
                .await;
            self.finish(outcome)
        });
        match AbortOnDropHandle::new(task).await {
            Ok(outcome) => outcome,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_cancelled) => Err(StatusError::unavailable("the server is shutting down")),
        }
    }

    fn finish<T>(&self, outcome: Result<T, StatusError>) -> Result<T, StatusError> {
        let mut permits = self.permits();
        permits.upload = None;
        permits.decoded = None;
        outcome
    }

    /// Waits for permits of this request's flow. `None` is a rejection.
    pub(super) async fn acquire(
        &self,
        limiter: &Arc<RequestLimiter>,
        permits: usize,
    ) -> Option<RequestPermit> {
        let report_wait = |waited: Duration| self.route.waited_us.add(waited.as_micros());
        let flow = Arc::clone(&self.flow.name);
        let permit = limiter.acquire_many(flow, permits, report_wait).await;
        if permit.is_none() {
            self.route.rejected.add(1);
        }
        permit
    }

    pub(super) fn permits(&self) -> MutexGuard<'_, HeldPermits> {
        self.permits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rejects the request if its flow is far behind with reading. Large requests stop earlier.
    pub(super) fn check_unread(&self) -> Result<(), StatusError> {
        let bytes_max = match self.kind {
            // A program must not lose its Lease because other users hold the total.
            RequestKind::Renewal => 3 * self.responses.own.limit(),
            RequestKind::Ordinary | RequestKind::Watch => 2 * self.responses.limit(),
        };
        if self.responses.own.used() > bytes_max {
            self.route.rejected.add(1);
            return Err(super::current::unread_responses());
        }
        Ok(())
    }

    /// Rejects a large request once the total is exhausted. Otherwise every further user could add one large
    /// response to it.
    pub(super) fn check_total(&self) -> Result<(), StatusError> {
        if self.responses.is_total_exhausted() {
            self.route.rejected.add(1);
            return Err(StatusError::too_many_requests(
                "the users of this server have too many unread responses; try again later",
            ));
        }
        Ok(())
    }

    /// Counts a part of the response until the connection has sent it.
    pub(super) fn charge_response(&self, bytes: Bytes) -> Bytes {
        self.route.sent_bytes.add(bytes.len());
        if bytes.len() < COUNTED_BYTES_MIN || self.class == ClientClass::System {
            return bytes;
        }
        self.responses.attach(bytes)
    }

    fn needs_thread(&self) -> bool {
        // On a busy host any poll may seem long. That must not make these wait.
        let is_urgent = self.kind == RequestKind::Renewal || self.class == ClientClass::System;
        self.is_large.load(Relaxed) || self.route.is_expensive() && !is_urgent
    }

    fn measure<T>(self: &Arc<Self>, poll: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let polled = CURRENT.sync_scope(Arc::clone(self), poll);
        self.route.record_poll(started.elapsed());
        polled
    }

    /// Polls until there is a result. With `needs_space`, only while the flow's responses are within their
    /// budget.
    async fn poll_in_turns<T: Send + 'static>(
        self: &Arc<Self>,
        needs_space: bool,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T> + Send + 'static,
    ) -> T {
        let woken = Arc::new(PollWakeup::default());
        let can_block = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        loop {
            let thread = if can_block && self.needs_thread() {
                self.acquire(&self.capacity.threads, 1).await
            } else {
                None
            };
            if needs_space && self.responses.is_exceeded() {
                drop(thread);
                self.responses.wait_for_space().await;
                continue;
            }
            let waker = Waker::from(Arc::clone(&woken));
            let work = Arc::clone(self);
            let compute = move || {
                (
                    work.measure(|| poll(&mut Context::from_waker(&waker))),
                    poll,
                )
            };
            let polled;
            (polled, poll) = match thread {
                Some(thread) => self.capacity.pool.run(|| take_turn(thread, compute)).await,
                None => compute(),
            };
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => woken.0.notified().await,
            }
            // A poll that has woken itself must not keep the worker.
            super::current::end_turn().await;
        }
    }

    fn poll_body(&self, body: &mut Body, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        let polled = Pin::new(body).poll_frame(cx);
        polled.map_ok(|frame| frame.map_data(|data| self.charge_response(data)))
    }
}

fn take_turn<T>(mut thread: RequestPermit, compute: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let output = compute();
    thread.extra_turns = started.elapsed().div_duration_f32(TURN) as u32;
    output
}

/// Remembers a wake-up that arrives during a poll on another thread.
#[derive(Default)]
struct PollWakeup(Notify);

impl Wake for PollWakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl FairBody {
    fn ensure_producer_if_needed(&mut self) {
        let must_wait = self.work.needs_thread() || self.work.responses.is_exceeded();
        if self.producer.is_some() || !must_wait {
            return;
        }
        let work = Arc::clone(&self.work);
        let mut body = std::mem::take(&mut self.body);
        self.producer = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let own = Arc::clone(&work);
            let poll = move |cx: &mut Context<'_>| {
                let frame = ready!(own.poll_body(&mut body, cx));
                Poll::Ready((std::mem::take(&mut body), frame))
            };
            work.poll_in_turns(true, poll).await
        })));
    }
}

impl http_body::Body for FairBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        self.ensure_producer_if_needed();
        let Self {
            work,
            body,
            producer,
        } = &mut *self;
        let Some(task) = producer else {
            return work.measure(|| work.poll_body(body, cx));
        };
        let produced = ready!(task.poll_unpin(cx));
        *producer = None;
        let (returned, frame) = produced.map_err(axum::Error::new)?;
        *body = returned;
        if matches!(frame, Some(Ok(_))) {
            // The next chunk is produced while this one is sent.
            self.ensure_producer_if_needed();
        }
        Poll::Ready(frame)
    }
}
