//! The state of one stream. RFC 9113 §5.2.

use super::WINDOW;
use crate::flow::ReceiveWindow;
use crate::frame::Http2ErrorCode;

/// The flow-control and half-close state of one stream.
#[derive(Debug)]
pub(super) struct Http2StreamState {
    /// The send window.
    pub(super) window: i64,
    pub(super) receive_window: ReceiveWindow,
    /// The bytes of the request body still expected, if `content-length` was given.
    pub(super) length: Option<u64>,
    /// Whether the peer has sent its whole request.
    pub(super) has_ended: bool,
    /// Whether the response headers have been sent.
    pub(super) has_sent_headers: bool,
    /// Whether the whole response has been sent.
    pub(super) is_sent: bool,
}

impl Http2StreamState {
    pub(super) fn new(window: u32, length: Option<u64>, has_ended: bool) -> Self {
        Self {
            window: i64::from(window),
            receive_window: ReceiveWindow::new(WINDOW),
            length,
            has_ended,
            has_sent_headers: false,
            is_sent: false,
        }
    }

    /// Whether both sides have ended the stream.
    pub(super) fn is_over(&self) -> bool {
        self.has_ended && self.is_sent
    }

    /// Counts a received chunk of the body. It must fit the window and the declared length.
    pub(super) fn receive(
        &mut self,
        spent: usize,
        bytes: u64,
        ends: bool,
    ) -> Result<(), Http2ErrorCode> {
        if self.has_ended {
            return Err(Http2ErrorCode::Protocol);
        }
        self.receive_window.spend(spent)?;
        self.has_ended = ends;
        if let Some(length) = &mut self.length {
            *length = length.checked_sub(bytes).ok_or(Http2ErrorCode::Protocol)?;
            if ends && *length > 0 {
                return Err(Http2ErrorCode::Protocol);
            }
        }
        Ok(())
    }
}
