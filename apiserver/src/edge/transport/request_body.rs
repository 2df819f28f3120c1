//! Reads a request's body within limits of size and time.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use objects::status::StatusError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::edge::context::ApiLimits;

/// How much of a rejected body is still drained. Many clients read the response only after sending
/// the whole body (Python's requests), and curl before 8 reports the reset of an HTTP/2 stream as a
/// failure. The usual mistake is a file of a few megabytes. A client that sends more is
/// disconnected.
const DRAIN_BYTES: usize = 64 << 20;

/// Smaller bodies do not count towards the shared memory budget, so that agents' heartbeats and
/// status updates never wait behind large uploads.
const SMALL_BYTES: usize = 64 << 10;

/// Reads request bodies, within a memory budget that all requests share.
#[derive(Debug)]
pub(crate) struct BodyReader {
    budget: Arc<Semaphore>,
    budget_bytes: usize,
    budget_timeout: Duration,
    timeout: Duration,
}

/// A body that counts towards the limit until it is dropped.
struct BodyWithPermit {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BodyWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl BodyReader {
    pub(crate) fn new(limits: &ApiLimits) -> Self {
        // The largest number of permits that a semaphore supports.
        let budget_bytes = limits.body_budget_bytes.min(u32::MAX as usize >> 3);
        Self {
            budget: Arc::new(Semaphore::new(budget_bytes)),
            budget_bytes,
            budget_timeout: limits.body_budget_timeout,
            timeout: limits.body_timeout,
        }
    }

    /// Reads the whole body. It counts towards the budget until its last clone is dropped.
    ///
    /// # Errors
    /// 413 if it is longer than `bytes_max`, 429 if the budget is exhausted, 400 if it is truncated
    /// or arrives too slowly.
    pub(crate) async fn read(
        &self,
        mut body: Body,
        bytes_max: usize,
    ) -> Result<Bytes, StatusError> {
        let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if declared > bytes_max {
            return Err(too_large(body, bytes_max, self.timeout));
        }
        let exact = body.size_hint().exact().is_some();
        let permit = self
            .reserve(if exact { declared } else { bytes_max })
            .await?;
        let whole = Limited::new(&mut body, bytes_max).collect();
        match tokio::time::timeout(self.timeout, whole).await {
            Ok(Ok(collected)) => Ok(attach_permit(collected.to_bytes(), permit)),
            Ok(Err(error)) if error.is::<LengthLimitError>() => {
                Err(too_large(body, bytes_max, self.timeout))
            }
            Ok(Err(error)) => Err(StatusError::bad_request(format!(
                "the body cannot be read: {error}"
            ))),
            Err(_elapsed) => Err(StatusError::bad_request("the body did not arrive in time")),
        }
    }

    /// Reserves budget for a body. A body of unknown length reserves the maximum.
    async fn reserve(&self, bytes: usize) -> Result<Option<OwnedSemaphorePermit>, StatusError> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        const TEXT: &str = "this server is receiving too many large requests; try again later";
        let full = || StatusError::too_many_requests(TEXT);
        let bytes = u32::try_from(bytes.min(self.budget_bytes)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.budget).acquire_many_owned(bytes);
        let permit = tokio::time::timeout(self.budget_timeout, permit).await;
        let permit = permit.map_err(|_elapsed| full())?;
        Ok(Some(permit.map_err(|_closed| full())?))
    }
}

/// Releases the part of the reservation that the body did not need.
fn attach_permit(bytes: Bytes, permit: Option<OwnedSemaphorePermit>) -> Bytes {
    let Some(mut permit) = permit else {
        return bytes;
    };
    let unused = permit.num_permits().saturating_sub(bytes.len());
    drop(permit.split(unused));
    Bytes::from_owner(BodyWithPermit {
        bytes,
        _permit: permit,
    })
}

/// Returns the 413 immediately, and drains the rest of the body in the background.
fn too_large(body: Body, bytes_max: usize, timeout: Duration) -> StatusError {
    tokio::spawn(tokio::time::timeout(timeout, drain(body)));
    StatusError::too_large(format!("Request entity too large: limit is {bytes_max}"))
}

async fn drain(mut body: Body) {
    let mut seen = 0_usize;
    while let Some(Ok(frame)) = body.frame().await {
        seen += frame.data_ref().map_or(0, Bytes::len);
        if seen > DRAIN_BYTES {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;

    const MIB: usize = 1 << 20;

    fn body_reader() -> BodyReader {
        BodyReader::new(&ApiLimits {
            body_budget_bytes: 4 * MIB,
            body_budget_timeout: Duration::from_millis(20),
            ..ApiLimits::default()
        })
    }

    fn chunked(bytes: usize) -> Body {
        let one = futures::stream::once(async move { Ok::<_, std::io::Error>(vec![b' '; bytes]) });
        Body::from_stream(one)
    }

    #[tokio::test]
    async fn bodies_share_the_budget() {
        let intake = body_reader();
        let whole = |bytes: usize| Body::from(vec![b' '; bytes]);
        let first = intake.read(whole(3 * MIB), 4 * MIB).await.unwrap();
        assert_eq!(first.len(), 3 * MIB);
        let refused = intake.read(whole(2 * MIB), 4 * MIB).await.unwrap_err();
        assert_eq!(refused.code(), 429);
        let refused = intake.read(chunked(1), 4 * MIB).await.unwrap_err();
        assert_eq!(refused.code(), 429, "it may become long");
        for small in [0, 1, SMALL_BYTES] {
            assert_eq!(
                intake.read(whole(small), 4 * MIB).await.unwrap().len(),
                small
            );
        }
        let part = first.slice(..1);
        drop(first);
        assert_eq!(
            intake
                .read(whole(2 * MIB), 4 * MIB)
                .await
                .unwrap_err()
                .code(),
            429
        );
        drop(part);
        // A body of unknown length may be larger than the whole budget. It is read alone and keeps
        // only what it needs.
        let short = intake.read(chunked(MIB), 64 * MIB).await.unwrap();
        assert_eq!(short.len(), MIB);
        assert_eq!(
            intake.read(whole(3 * MIB), 4 * MIB).await.unwrap().len(),
            3 * MIB
        );
        drop(short);
        assert_eq!(
            intake.read(chunked(3), 2).await.unwrap_err().code(),
            413,
            "a rejected body releases its reservation"
        );
        assert_eq!(intake.budget.available_permits(), 4 * MIB);
    }

    #[tokio::test]
    async fn a_waiting_body_is_read_once_budget_is_free() {
        let intake = BodyReader {
            budget_timeout: Duration::from_secs(30),
            ..body_reader()
        };
        let silent =
            Body::from_stream(futures::stream::pending::<Result<Bytes, std::io::Error>>().boxed());
        let (aborted, handle) = futures::future::abortable(intake.read(silent, 4 * MIB));
        let waiting = intake.read(Body::from(vec![b' '; MIB]), 4 * MIB);
        let (first, second, ()) = tokio::join!(aborted, waiting, async { handle.abort() });
        assert!(first.is_err(), "the client went away");
        assert_eq!(second.unwrap().len(), MIB);
        assert_eq!(intake.budget.available_permits(), 4 * MIB);
    }
}
