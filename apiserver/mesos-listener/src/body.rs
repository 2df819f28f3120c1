//! Response bodies: fixed bytes or a stream of records.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::connection_state::ActiveRequestGuard;
use crate::edge::record_stream::{RecordReceiver, RecordStreamClosed};

/// A response body. It is pointer-sized so that functions can return a response as their error
/// type.
#[derive(Debug)]
pub struct MesosBody(Box<BodyParts>);

#[derive(Debug)]
struct BodyParts {
    content: BodyContent,
    /// Marks the request as in progress. It is dropped when the body has been sent.
    request_guard: Option<ActiveRequestGuard>,
}

#[derive(Debug)]
enum BodyContent {
    Fixed(Bytes),
    Stream(RecordReceiver),
}

impl MesosBody {
    /// Returns an empty body, sent with `Content-Length: 0`.
    #[must_use]
    pub fn empty() -> Self {
        Self::full(Bytes::new())
    }

    /// Returns a fixed body, sent with a `Content-Length`.
    pub fn full(bytes: impl Into<Bytes>) -> Self {
        Self::new(BodyContent::Fixed(bytes.into()))
    }

    pub(crate) fn stream(receiver: RecordReceiver) -> Self {
        Self::new(BodyContent::Stream(receiver))
    }

    fn new(content: BodyContent) -> Self {
        Self(Box::new(BodyParts {
            content,
            request_guard: None,
        }))
    }

    /// Attaches the body to the connection that sends it.
    pub(crate) fn attach(&mut self, request_guard: ActiveRequestGuard) {
        match &self.0.content {
            BodyContent::Fixed(_) => request_guard.connection().clear_stream(),
            BodyContent::Stream(receiver) => request_guard.connection().set_stream(receiver.pipe()),
        }
        self.0.request_guard = Some(request_guard);
    }
}

impl Default for MesosBody {
    fn default() -> Self {
        Self::empty()
    }
}

impl http_body::Body for MesosBody {
    type Data = Bytes;
    type Error = RecordStreamClosed;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RecordStreamClosed>>> {
        match &mut self.get_mut().0.content {
            BodyContent::Fixed(bytes) => {
                let bytes = mem::take(bytes);
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))))
            }
            BodyContent::Stream(receiver) => {
                let next = receiver.poll_next(cx);
                next.map(|next| next.map(|record| record.map(Frame::data)))
            }
        }
    }

    /// Always false for a stream, so that even an empty one uses chunked encoding.
    fn is_end_stream(&self) -> bool {
        match &self.0.content {
            BodyContent::Fixed(bytes) => bytes.is_empty(),
            BodyContent::Stream(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0.content {
            BodyContent::Fixed(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BodyContent::Stream(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_response_is_small_enough_to_be_an_error() {
        assert!(
            size_of::<crate::MesosResponse>() < 128,
            "clippy warns from 128 bytes on"
        );
    }
}
