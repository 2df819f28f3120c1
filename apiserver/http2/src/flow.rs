//! Send and receive flow-control windows, RFC 9113 §5.2.

use std::mem;

use super::frame::{self, Http2ErrorCode};

/// The initial size of a window, unless the settings change it. RFC 9113 §6.9.2.
pub const INITIAL_WINDOW: u32 = 65_535;

/// A receive window: the bytes that the peer may still send, and those consumed but not yet
/// returned in a WINDOW_UPDATE.
#[derive(Debug)]
pub struct ReceiveWindow {
    available: u32,
    unannounced: u32,
}

impl ReceiveWindow {
    /// Creates a fully open window.
    #[must_use]
    pub fn new(window: u32) -> Self {
        Self {
            available: window,
            unannounced: 0,
        }
    }

    /// Counts received bytes.
    ///
    /// # Errors
    /// They exceed the window.
    pub fn record_received(&mut self, bytes: usize) -> Result<(), Http2ErrorCode> {
        let bytes = u32::try_from(bytes).map_err(|_large| Http2ErrorCode::FlowControl)?;
        self.available = self
            .available
            .checked_sub(bytes)
            .ok_or(Http2ErrorCode::FlowControl)?;
        Ok(())
    }

    /// Counts consumed bytes and returns the WINDOW_UPDATE increment to send. Returns `None` until
    /// half of the window is consumed, so that few updates are sent.
    pub fn release(&mut self, bytes: usize, window: u32) -> Option<u32> {
        self.unannounced = self
            .unannounced
            .saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        if self.unannounced < window / 2 {
            return None;
        }
        let granted = mem::take(&mut self.unannounced).min(window - self.available);
        self.available += granted;
        Some(granted)
    }
}

/// Grows a window for sending, or shrinks it when settings change.
///
/// # Errors
/// The window would exceed its maximum.
pub fn grow(window: &mut i64, more: i64) -> Result<(), Http2ErrorCode> {
    *window += more;
    if *window > i64::from(frame::U31_MAX) {
        return Err(Http2ErrorCode::FlowControl);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumed_bytes_reopen_the_window() {
        let mut intake = ReceiveWindow::new(10);
        assert_eq!(intake.record_received(11), Err(Http2ErrorCode::FlowControl));
        assert_eq!(intake.record_received(10), Ok(()));
        assert_eq!(intake.release(4, 10), None);
        assert_eq!(intake.record_received(1), Err(Http2ErrorCode::FlowControl));
        assert_eq!(intake.release(2, 10), Some(6));
        assert_eq!(intake.record_received(6), Ok(()));
        assert_eq!(intake.record_received(1), Err(Http2ErrorCode::FlowControl));
    }
}
