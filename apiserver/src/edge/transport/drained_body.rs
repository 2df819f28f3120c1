//! The body of a request that is read to its end even if the handler rejects the request. hyper would otherwise close
//! an HTTP/1 connection without notice, so that the client's next request gets no response. In HTTP/2 it would reset
//! the stream, which curl reports as a failure.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

/// A larger rest is not read.
const DRAINED_BYTES_MAX: usize = 4 << 20;

pub(super) struct DrainedBody {
    /// `None` once it has ended.
    rest: Option<Incoming>,
    deadline: Instant,
}

impl DrainedBody {
    pub(super) fn new(body: Incoming, limit: Duration) -> Self {
        Self {
            rest: Some(body),
            deadline: Instant::now() + limit,
        }
    }
}

impl Body for DrainedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(rest) = &mut self.rest else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(rest).poll_frame(cx));
        self.rest.take_if(|_| !matches!(frame, Some(Ok(_))));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.rest
            .as_ref()
            .map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for DrainedBody {
    fn drop(&mut self) {
        let is_drained = |rest: &Incoming| {
            !rest.is_end_stream() && rest.size_hint().lower() <= DRAINED_BYTES_MAX as u64
        };
        if let Some(rest) = self.rest.take().filter(is_drained)
            && let Ok(runtime) = Handle::try_current()
        {
            let mut rest = Limited::new(rest, DRAINED_BYTES_MAX);
            runtime.spawn(timeout_at(self.deadline, async move {
                while let Some(Ok(_)) = rest.frame().await {}
            }));
        }
    }
}
