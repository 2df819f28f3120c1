//! Reads a request's body within limits of size and time.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt;
use stoa_objects::status::StatusError;

use crate::edge::options::ApiLimits;
use crate::flow_control::current;

/// How much of a rejected body is still drained. Many clients read the response only after sending
/// the whole body (Python's requests), and curl before 8 reports the reset of an HTTP/2 stream as a
/// failure. The usual mistake is a file of a few megabytes. A client that sends more is
/// disconnected.
const DRAIN_BYTES: usize = 64 << 20;

/// Smaller bodies do not count towards the shared memory budget, so that agents' heartbeats and
/// status updates never wait behind large uploads.
const SMALL_BYTES: usize = 64 << 10;

/// Reads request bodies, within the budgets of their flows.
#[derive(Debug)]
pub(crate) struct BodyReader {
    timeout: Duration,
}

impl BodyReader {
    pub(crate) const fn new(limits: &ApiLimits) -> Self {
        Self {
            timeout: limits.body_timeout,
        }
    }

    /// Reads the whole body, and waits until the handler may decode it.
    ///
    /// # Errors
    /// 413 if it is longer than `bytes_max`, 429 if a budget is exhausted, 400 if it is truncated
    /// or arrives too slowly.
    pub(crate) async fn read(&self, body: Body, bytes_max: usize) -> Result<Bytes, StatusError> {
        let bytes = self.receive(body, bytes_max).await?;
        current::reserve_decoding(bytes.len()).await?;
        Ok(bytes)
    }

    /// Like [`Self::read`], for a caller that does not decode the body, or reserves more.
    pub(crate) async fn receive(&self, body: Body, bytes_max: usize) -> Result<Bytes, StatusError> {
        let late = |_elapsed| StatusError::bad_request("the body did not arrive in time");
        let whole = tokio::time::timeout(self.timeout, self.collect(body, bytes_max));
        let bytes = whole.await.map_err(late)??;
        current::count_received(bytes.len());
        Ok(bytes.into())
    }

    async fn collect(&self, mut body: Body, bytes_max: usize) -> Result<Vec<u8>, StatusError> {
        let declared = body.size_hint().exact();
        let declared = declared.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let mut bytes = Vec::new();
        let mut is_reserved = false;
        loop {
            let length = bytes.len().max(declared.unwrap_or(0));
            if length > bytes_max {
                return Err(too_large(body, bytes_max, self.timeout));
            }
            if length > SMALL_BYTES && !is_reserved {
                let reserved = current::reserve_upload(declared.unwrap_or(bytes_max));
                if let Err(failure) = Box::pin(reserved).await {
                    tokio::spawn(tokio::time::timeout(self.timeout, drain(body)));
                    return Err(failure);
                }
                is_reserved = true;
            }
            let Some(frame) = body.frame().await else {
                return Ok(bytes);
            };
            let broken =
                |error| StatusError::bad_request(format!("the body cannot be read: {error}"));
            bytes.reserve(length - bytes.len());
            bytes.extend_from_slice(&frame.map_err(broken)?.into_data().unwrap_or_default());
        }
    }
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
    use futures::{FutureExt, StreamExt, stream};
    use stoa_objects::user::User;

    use super::*;
    use crate::flow_control::FlowControl;

    const MIB: usize = 1 << 20;

    fn flows() -> FlowControl {
        FlowControl::new(ApiLimits::default().requests, Duration::ZERO)
    }

    async fn read(flows: &FlowControl, body: Body, bytes_max: usize) -> Result<usize, u16> {
        let work = flows
            .admit(&User::default(), ("create", "pods"), None)
            .unwrap();
        let reader = BodyReader::new(&ApiLimits::default());
        let read = work.run(async move { reader.read(body, bytes_max).await }.boxed());
        read.await
            .map(|bytes| bytes.len())
            .map_err(|failure| failure.code())
    }

    fn chunked(bytes: usize) -> Body {
        Body::from_stream(stream::iter([Ok::<_, std::io::Error>(vec![b' '; bytes])]))
    }

    /// Takes the whole budget, because it may become that long.
    async fn read_endless(flows: &FlowControl) -> Result<usize, u16> {
        let endless = chunked(MIB).into_data_stream().chain(stream::pending());
        read(flows, Body::from_stream(endless), 64 * MIB).await
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_share_the_budget() {
        let flows = flows();
        let others = async {
            assert_eq!(read(&flows, vec![0; MIB].into(), MIB).await, Err(429));
            assert_eq!(read(&flows, chunked(MIB), MIB).await, Err(429));
            assert_eq!(read(&flows, chunked(3), 2).await, Err(413));
            for small in [0, 1, SMALL_BYTES] {
                assert_eq!(read(&flows, chunked(small), MIB).await, Ok(small));
            }
        };
        assert_eq!(futures::join!(read_endless(&flows), others).0, Err(400));
        assert_eq!(read(&flows, chunked(MIB), 64 * MIB).await, Ok(MIB));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_body_is_read_once_budget_is_free() {
        let flows = flows();
        let (aborted, handle) = futures::future::abortable(read_endless(&flows));
        let waiting = read(&flows, chunked(MIB), MIB);
        let (first, second, ()) = futures::join!(aborted, waiting, async { handle.abort() });
        assert!(first.is_err(), "the client went away");
        assert_eq!(second, Ok(MIB));
    }
}
