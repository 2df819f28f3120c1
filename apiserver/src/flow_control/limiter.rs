//! A request waits here for permits. `fair.rs` decides the order.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_objects::status::StatusError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::fair::{FairQueue, FairQueueDecision, FairQueueLimits, FairQueueTicket};

/// Issues concurrency permits.
#[derive(Debug)]
pub(crate) struct RequestLimiter {
    state: Mutex<RequestLimiterState>,
    timeout: Duration,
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
    flow: Arc<str>,
    permits: usize,
    /// How many further turns of its flow the request has used up.
    pub(super) extra_turns: u32,
    /// Its entry in the queue, until it is known to have been granted.
    ticket: Option<FairQueueTicket>,
}

impl RequestLimiter {
    /// Creates a limiter in which a request waits at most `timeout` for a permit.
    pub(crate) fn new(limits: FairQueueLimits, timeout: Duration) -> Arc<Self> {
        let state = Mutex::new(RequestLimiterState {
            fair: FairQueue::new(limits),
            waiting: HashMap::new(),
        });
        Arc::new(Self { state, timeout })
    }

    /// Waits for a permit for a request of this flow.
    ///
    /// # Errors
    /// 429 if the queue is full, or no permit becomes free in time.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        flow: &str,
    ) -> Result<RequestPermit, StatusError> {
        let permit = self.acquire_many(flow.into(), 1, |_waited| {}).await;
        permit.ok_or_else(overloaded)
    }

    /// Like [`Self::acquire`], for several permits. If the request had to wait, reports how long.
    pub(super) async fn acquire_many(
        self: &Arc<Self>,
        flow: Arc<str>,
        permits: usize,
        report_wait: impl FnOnce(Duration),
    ) -> Option<RequestPermit> {
        let (mut permit, granted) = self.acquire_or_queue(flow, permits)?;
        if let Some(granted) = granted {
            let started = Instant::now();
            let outcome = tokio::time::timeout(self.timeout, granted).await;
            report_wait(started.elapsed());
            outcome.ok()?.ok()?;
            permit.ticket = None;
        }
        Some(permit)
    }

    /// Returns a permit if one is free now.
    ///
    /// # Errors
    /// 429.
    pub(crate) fn try_acquire(self: &Arc<Self>, flow: &str) -> Result<RequestPermit, StatusError> {
        match self.acquire_or_queue(flow.into(), 1) {
            Some((permit, None)) => Ok(permit),
            Some((_, Some(_))) | None => Err(overloaded()),
        }
    }

    /// The number of permits in use, and of requests that wait.
    pub(crate) fn load(&self) -> (usize, usize) {
        self.lock().fair.load()
    }

    /// With a receiver, the permit is valid only after its message.
    fn acquire_or_queue(
        self: &Arc<Self>,
        flow: Arc<str>,
        permits: usize,
    ) -> Option<(RequestPermit, Option<oneshot::Receiver<()>>)> {
        let mut state = self.lock();
        let (ticket, granted) = match state.fair.admit(&flow, permits) {
            FairQueueDecision::Run => (None, None),
            FairQueueDecision::Refuse => return None,
            FairQueueDecision::Wait(ticket) => {
                let (grant, granted) = oneshot::channel();
                state.waiting.insert(ticket, grant);
                (Some(ticket), Some(granted))
            }
        };
        let permit = RequestPermit {
            limiter: Arc::clone(self),
            flow,
            permits,
            extra_turns: 0,
            ticket,
        };
        Some((permit, granted))
    }

    fn lock(&self) -> MutexGuard<'_, RequestLimiterState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn overloaded() -> StatusError {
    StatusError::too_many_requests("too many requests, please try again later")
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let mut state = self.limiter.lock();
        let was_queued = self.ticket.is_some_and(|ticket| {
            state.waiting.remove(&ticket);
            state.fair.cancel(&self.flow, ticket)
        });
        if !was_queued {
            state
                .fair
                .release(&self.flow, self.permits, self.extra_turns);
        }
        let mut grants = Vec::new();
        while let Some(ticket) = state.fair.grant_next() {
            grants.extend(state.waiting.remove(&ticket));
        }
        drop(state);
        for grant in grants {
            // If that request was cancelled meanwhile, dropping its permit passes it on.
            _ = grant.send(());
        }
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
        RequestLimiter::new(shape, timeout)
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
