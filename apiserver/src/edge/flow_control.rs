//! Concurrency and rate limits for requests (API fairness): a request waits here for a permit.
//! `fair.rs` decides the order.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::rate_limit::{KeyedTokenBuckets, TokenRate};
use objects::status::StatusError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::fair::{FairQueue, FairQueueDecision, FairQueueLimits, FairQueueTicket};

/// Issues concurrency permits.
#[derive(Debug)]
pub(crate) struct RequestLimiter {
    state: Mutex<RequestLimiterState>,
    rate: Option<TokenRate>,
    user_buckets: Mutex<KeyedTokenBuckets<String, 1>>,
    timeout: Duration,
    started: Instant,
}

#[derive(Debug)]
struct RequestLimiterState {
    fair: FairQueue,
    waiting: HashMap<FairQueueTicket, oneshot::Sender<()>>,
}

/// A concurrency permit. Dropping it passes it to the next request.
#[derive(Debug)]
pub(crate) struct RequestPermit {
    limiter: Arc<RequestLimiter>,
    flow: Box<str>,
}

/// A request's entry in a queue. Dropping it leaves the queue.
struct QueuedRequest {
    limiter: Arc<RequestLimiter>,
    flow: Box<str>,
    ticket: FairQueueTicket,
    is_granted: bool,
}

impl RequestLimiter {
    /// Creates a limiter in which a request waits at most `timeout` for a permit.
    pub(crate) fn new(
        shape: FairQueueLimits,
        rate: Option<TokenRate>,
        timeout: Duration,
    ) -> Arc<Self> {
        let state = RequestLimiterState {
            fair: FairQueue::new(shape),
            waiting: HashMap::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            rate,
            // Users never share a bucket. Only those whose bucket is not yet full again take memory.
            user_buckets: Mutex::new(KeyedTokenBuckets::new(usize::MAX)),
            timeout,
            started: Instant::now(),
        })
    }

    /// Waits for a permit for a request of this flow.
    ///
    /// # Errors
    /// 429 if the user exceeds the rate limit, the queue is full, or no permit becomes free in
    /// time.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        flow: &str,
    ) -> Result<RequestPermit, StatusError> {
        self.check_rate(flow)?;
        let (queued, granted) = match self.acquire_or_queue(flow)? {
            AcquireOutcome::Granted(permit) => return Ok(permit),
            AcquireOutcome::Queued(queued, granted) => (queued, granted),
        };
        match tokio::time::timeout(self.timeout, granted).await {
            Ok(Ok(())) => Ok(queued.into_permit()),
            // Dropping the entry leaves the queue, or passes on a permit that was just granted.
            Ok(Err(_)) | Err(_) => Err(overloaded()),
        }
    }

    /// Returns a permit if one is free now.
    ///
    /// # Errors
    /// 429.
    pub(crate) fn try_acquire(self: &Arc<Self>, flow: &str) -> Result<RequestPermit, StatusError> {
        self.check_rate(flow)?;
        match self.acquire_or_queue(flow)? {
            AcquireOutcome::Granted(permit) => Ok(permit),
            AcquireOutcome::Queued(..) => Err(overloaded()),
        }
    }

    /// The number of requests in progress, and of those that wait.
    pub(crate) fn load(&self) -> (usize, usize) {
        self.lock().fair.load()
    }

    fn acquire_or_queue(self: &Arc<Self>, flow: &str) -> Result<AcquireOutcome, StatusError> {
        let mut state = self.lock();
        match state.fair.admit(flow) {
            FairQueueDecision::Run => Ok(AcquireOutcome::Granted(RequestPermit {
                limiter: Arc::clone(self),
                flow: flow.into(),
            })),
            FairQueueDecision::Refuse => Err(overloaded()),
            FairQueueDecision::Wait(ticket) => {
                let (call, called) = oneshot::channel();
                state.waiting.insert(ticket, call);
                let queued = QueuedRequest {
                    limiter: Arc::clone(self),
                    flow: flow.into(),
                    ticket,
                    is_granted: false,
                };
                Ok(AcquireOutcome::Queued(queued, called))
            }
        }
    }

    fn check_rate(&self, flow: &str) -> Result<(), StatusError> {
        if self.rate.is_none() {
            return Ok(());
        }
        let locked = self.user_buckets.lock();
        let mut buckets = locked.unwrap_or_else(PoisonError::into_inner);
        // The clock is read under the lock, because times that arrive out of order would refill twice.
        let taken = buckets.take(flow.to_owned(), [self.rate], self.started.elapsed());
        taken.map_err(|wait| {
            let seconds = wait.as_secs_f64().ceil() as u32;
            StatusError::too_many_requests("this user has exceeded the request rate limit")
                .retry_after(seconds)
        })
    }

    fn release(&self, flow: &str) {
        let mut state = self.lock();
        let call = state.fair.release(flow);
        let called = call.and_then(|ticket| state.waiting.remove(&ticket));
        drop(state);
        if let Some(called) = called {
            // If the request was cancelled, dropping its queue entry passes the permit on.
            _ = called.send(());
        }
    }

    fn lock(&self) -> MutexGuard<'_, RequestLimiterState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

enum AcquireOutcome {
    Granted(RequestPermit),
    Queued(QueuedRequest, oneshot::Receiver<()>),
}

fn overloaded() -> StatusError {
    StatusError::too_many_requests("too many requests, please try again later")
}

impl QueuedRequest {
    fn into_permit(mut self) -> RequestPermit {
        self.is_granted = true;
        RequestPermit {
            limiter: Arc::clone(&self.limiter),
            flow: std::mem::take(&mut self.flow),
        }
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        if self.is_granted {
            return;
        }
        let mut state = self.limiter.lock();
        state.waiting.remove(&self.ticket);
        let gone = state.fair.cancel(&self.flow, self.ticket);
        drop(state);
        if !gone {
            self.limiter.release(&self.flow);
        }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.limiter.release(&self.flow);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn limiter(timeout: Duration) -> Arc<RequestLimiter> {
        let shape = FairQueueLimits {
            permits: 1,
            flow_permits: 1,
            waiting: 2,
            flow_waiting: 2,
        };
        RequestLimiter::new(shape, None, timeout)
    }

    #[tokio::test]
    async fn a_permit_passes_to_the_next_waiter() {
        let turns = limiter(Duration::from_secs(30));
        let first = turns.acquire("a").await.unwrap();
        let mut second = Box::pin(turns.acquire("b"));
        assert!((&mut second).now_or_never().is_none());
        let mut gone = Box::pin(turns.acquire("c"));
        assert!((&mut gone).now_or_never().is_none());
        assert_eq!(turns.acquire("d").await.unwrap_err().code(), 429);
        drop(gone);
        drop(first);
        let second = second.await.unwrap();
        assert_eq!(turns.load(), (1, 0));
        drop(second);
        assert_eq!(turns.load(), (0, 0));
    }

    #[tokio::test]
    async fn a_permit_granted_to_a_cancelled_request_is_not_lost() {
        let turns = limiter(Duration::from_secs(30));
        let first = turns.acquire("a").await.unwrap();
        let mut second = Box::pin(turns.acquire("b"));
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        // It was granted the permit, but has not been polled since.
        drop(second);
        assert_eq!(turns.load(), (0, 0));
        assert!(turns.try_acquire("c").is_ok());
    }

    #[tokio::test]
    async fn waiting_times_out() {
        let turns = limiter(Duration::ZERO);
        let first = turns.acquire("a").await.unwrap();
        assert_eq!(turns.acquire("b").await.unwrap_err().code(), 429);
        assert!(turns.try_acquire("b").is_err());
        drop(first);
        assert_eq!(turns.load(), (0, 0));
    }
}
