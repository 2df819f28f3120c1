//! The state of one stream. RFC 9113 §5.2.

use super::RECEIVE_WINDOW;
use crate::flow::ReceiveWindow;
use crate::frame::Http2ErrorCode;

/// The flow-control and half-close state of one stream.
#[derive(Debug)]
pub(super) struct Http2StreamState {
    /// The send window.
    pub(super) send_window: i64,
    pub(super) receive_window: ReceiveWindow,
    /// The bytes of the request body still expected, if `content-length` was given.
    pub(super) body_remaining: Option<u64>,
    /// Whether the peer has sent its whole request.
    pub(super) request_ended: bool,
    /// Whether the response headers have been sent.
    pub(super) has_sent_headers: bool,
    /// Whether the whole response has been sent.
    pub(super) response_ended: bool,
}

impl Http2StreamState {
    pub(super) fn new(window: u32, body_remaining: Option<u64>, request_ended: bool) -> Self {
        Self {
            send_window: i64::from(window),
            receive_window: ReceiveWindow::new(RECEIVE_WINDOW),
            body_remaining,
            request_ended,
            has_sent_headers: false,
            response_ended: false,
        }
    }

    /// Whether both sides have ended the stream.
    pub(super) fn is_closed(&self) -> bool {
        self.request_ended && self.response_ended
    }

    /// Counts a received chunk of the body. It must fit the window and the declared length.
    pub(super) fn receive(
        &mut self,
        frame_bytes: usize,
        bytes: u64,
        ends: bool,
    ) -> Result<(), Http2ErrorCode> {
        if self.request_ended {
            return Err(Http2ErrorCode::Protocol);
        }
        self.receive_window.record_received(frame_bytes)?;
        self.request_ended = ends;
        if let Some(length) = &mut self.body_remaining {
            *length = length.checked_sub(bytes).ok_or(Http2ErrorCode::Protocol)?;
            if ends && *length > 0 {
                return Err(Http2ErrorCode::Protocol);
            }
        }
        Ok(())
    }
}
