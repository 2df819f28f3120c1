//! Reads request bodies, with size, memory and time limits.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::socket::transfer_timeout;

/// Bodies up to this size do not count against the memory budget. Almost all calls are smaller.
const SMALL_BODY_BYTES: usize = 64 << 10;

/// Maximum time spent reading and discarding the remainder of a rejected request body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads request bodies.
#[derive(Debug)]
pub(crate) struct RequestBodyReader {
    body_max: usize,
    timeout: Duration,
    /// Memory budget in bytes, shared by all large bodies.
    budget: Arc<Semaphore>,
}

/// A complete body and its share of the memory budget.
#[derive(Debug, Default)]
pub(crate) struct BufferedBody {
    pub(crate) bytes: Bytes,
    budget: Option<OwnedSemaphorePermit>,
}

/// Why a body was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BodyRejection(pub(crate) StatusCode, pub(crate) String);

impl RequestBodyReader {
    pub(crate) fn new(body_max: usize, bodies_max: usize, timeout: Duration) -> Self {
        Self {
            body_max,
            timeout,
            budget: Arc::new(Semaphore::new(bodies_max.min(Semaphore::MAX_PERMITS))),
        }
    }

    /// Reads the whole body.
    ///
    /// # Errors
    /// 413 if it is too large, 408 if it stalls, 400 if it is truncated, 503 if the memory budget
    /// is exhausted.
    pub(crate) async fn read(&self, body: &mut Incoming) -> Result<BufferedBody, BodyRejection> {
        let declared = body.size_hint().lower();
        self.check_size(usize::try_from(declared).unwrap_or(usize::MAX))?;
        let started = Instant::now();
        let mut bytes = BytesMut::new();
        let mut budget = None;
        loop {
            let due = started + transfer_timeout(self.timeout, bytes.len() as u64);
            let frame = match tokio::time::timeout_at(due, body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(None) => break,
                Ok(Some(Err(error))) => {
                    let message = format!("cannot read the request body: {error}");
                    return Err(BodyRejection(StatusCode::BAD_REQUEST, message));
                }
                Err(_elapsed) => {
                    let message = "timed out reading the request body";
                    return Err(BodyRejection(
                        StatusCode::REQUEST_TIMEOUT,
                        message.to_owned(),
                    ));
                }
            };
            // Trailers are ignored.
            let Ok(data) = frame.into_data() else {
                continue;
            };
            self.check_size(bytes.len().saturating_add(data.len()))?;
            if bytes.len() + data.len() > SMALL_BODY_BYTES {
                self.take_budget(&mut budget, data.len())?;
            }
            bytes.extend_from_slice(&data);
        }
        Ok(BufferedBody {
            bytes: bytes.freeze(),
            budget,
        })
    }

    fn check_size(&self, bytes: usize) -> Result<(), BodyRejection> {
        if bytes <= self.body_max {
            return Ok(());
        }
        let max = self.body_max;
        let message = format!("the request body is larger than {max} bytes: split the request");
        Err(BodyRejection(StatusCode::PAYLOAD_TOO_LARGE, message))
    }

    fn take_budget(
        &self,
        budget: &mut Option<OwnedSemaphorePermit>,
        bytes: usize,
    ) -> Result<(), BodyRejection> {
        let wanted = u32::try_from(bytes).unwrap_or(u32::MAX);
        let Ok(more) = Arc::clone(&self.budget).try_acquire_many_owned(wanted) else {
            let message = "too many large requests in progress: try again shortly";
            return Err(BodyRejection(
                StatusCode::SERVICE_UNAVAILABLE,
                message.to_owned(),
            ));
        };
        match budget {
            Some(budget) => budget.merge(more),
            None => *budget = Some(more),
        }
        Ok(())
    }
}

impl BufferedBody {
    /// Returns the bytes and the permit that releases their budget when dropped.
    pub(crate) fn into_parts(self) -> (Bytes, Option<OwnedSemaphorePermit>) {
        (self.bytes, self.budget)
    }
}

/// Discards the remainder of a rejected body, up to a timeout.
pub(crate) async fn drain(mut body: Incoming) {
    let rest = async { while let Some(Ok(_)) = body.frame().await {} };
    let _in_time = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
}
