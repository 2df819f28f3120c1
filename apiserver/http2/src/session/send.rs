//! The frames that the server sends: responses, bodies, window updates and GOAWAY.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

use super::{
    ABUSE_BUDGET, GOAWAY_PING, Http2Phase, Http2Session, INITIAL_WINDOW, KEEPALIVE_PING,
    RECEIVE_WINDOW,
};
use crate::frame::{self, Http2ErrorCode};
use crate::hpack::encode;

impl Http2Session {
    /// Sends the response headers. With `ends`, the response has no body.
    pub fn respond(
        &mut self,
        stream: u32,
        (status, headers): (StatusCode, &HeaderMap),
        ends: bool,
        out: &mut Vec<u8>,
    ) {
        let Some(stream_state) = self.streams.get_mut(stream) else {
            return;
        };
        stream_state.has_sent_headers = true;
        let end = if ends { frame::END_STREAM } else { 0 };
        frame::write_header_block(out, (stream, end), self.payload_max, |out| {
            encode::response(out, status, headers);
        });
        if ends {
            self.end_response(stream);
        }
    }

    /// Returns how many body bytes may be sent now in one frame.
    #[must_use]
    pub fn send_capacity(&self, stream: u32) -> usize {
        let Some(stream_state) = self.streams.get(stream) else {
            return 0;
        };
        let open = usize::try_from(self.send_window.min(stream_state.send_window)).unwrap_or(0);
        open.min(self.payload_max)
    }

    /// Sends as much of `piece` as the windows allow, and leaves the rest in it.
    pub fn send_data(&mut self, stream: u32, chunk: &mut Bytes, ends: bool, out: &mut Vec<u8>) {
        let bytes = self.send_capacity(stream).min(chunk.len());
        let Some(stream_state) = self.streams.get_mut(stream) else {
            chunk.clear();
            return;
        };
        let is_last = ends && bytes == chunk.len();
        if bytes == 0 && !is_last {
            return;
        }
        stream_state.send_window -= bytes as i64;
        self.send_window -= bytes as i64;
        let end = if is_last { frame::END_STREAM } else { 0 };
        frame::write(out, frame::DATA, end, stream, &chunk[..bytes]);
        // An empty slice would keep the whole original buffer alive.
        if bytes == chunk.len() {
            *chunk = Bytes::new();
        } else {
            *chunk = chunk.slice(bytes..);
        }
        if is_last {
            self.end_response(stream);
        }
    }

    fn end_response(&mut self, stream: u32) {
        self.abuse_budget = ABUSE_BUDGET.min(self.abuse_budget + 1);
        let Some(stream_state) = self.streams.get_mut(stream) else {
            return;
        };
        stream_state.response_ended = true;
        if stream_state.is_closed() {
            self.streams.remove(stream);
        }
    }

    /// Whether the stream is still open in either direction.
    #[must_use]
    pub fn is_open(&self, stream: u32) -> bool {
        self.streams.get(stream).is_some()
    }

    /// Whether little of the request body is outstanding, or its length is unknown.
    #[must_use]
    pub fn has_little_body_left(&self, stream: u32) -> bool {
        let length = self
            .streams
            .get(stream)
            .and_then(|stream_state| stream_state.body_remaining);
        length.is_none_or(|length| length <= u64::from(INITIAL_WINDOW))
    }

    /// Resets a stream.
    pub fn reset(&mut self, stream: u32, reason: Http2ErrorCode, out: &mut Vec<u8>) {
        if self.streams.remove(stream).is_some() {
            frame::write_rst_stream(out, stream, reason);
        }
    }

    /// Releases consumed body bytes back to the receive windows of the connection and, unless it is
    /// 0, the stream.
    pub fn release_capacity(&mut self, stream: u32, bytes: usize, out: &mut Vec<u8>) {
        if bytes == 0 {
            return;
        }
        if let Some(granted) = self.receive_window.release(bytes, RECEIVE_WINDOW) {
            frame::write_window_update(out, 0, granted);
        }
        let stream_state = self
            .streams
            .get_mut(stream)
            .filter(|stream_state| !stream_state.request_ended);
        if let Some(granted) = stream_state
            .and_then(|stream_state| stream_state.receive_window.release(bytes, RECEIVE_WINDOW))
        {
            frame::write_window_update(out, stream, granted);
        }
    }

    /// Sends a keepalive ping.
    pub fn ping(&self, out: &mut Vec<u8>) {
        if self.phase != Http2Phase::Preface {
            frame::write(out, frame::PING, 0, 0, &KEEPALIVE_PING);
        }
    }

    /// Starts a graceful shutdown with GOAWAY. Streams that the peer opens before reading it are
    /// still served.
    pub fn go_away(&mut self, out: &mut Vec<u8>) {
        match self.phase {
            // Open → GoAwaySent
            Http2Phase::Open => {
                self.phase = Http2Phase::GoAwaySent;
                frame::write_goaway(out, frame::U31_MAX, Http2ErrorCode::None);
                frame::write(out, frame::PING, 0, 0, &GOAWAY_PING);
            }
            // Preface | Settings → Draining
            Http2Phase::Preface | Http2Phase::Settings => {
                self.phase = Http2Phase::Draining;
                frame::write_goaway(out, self.last_stream, Http2ErrorCode::None);
            }
            Http2Phase::GoAwaySent | Http2Phase::Draining => {}
        }
    }

    /// True if the connection can be closed.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        matches!(self.phase, Http2Phase::Draining) && self.streams.is_empty()
    }

    /// True if no stream is open.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    /// Returns the highest stream ID so far. It grows with every request.
    #[must_use]
    pub fn last_stream(&self) -> u32 {
        self.last_stream
    }

    /// Sends GOAWAY with the error that closes the connection.
    pub fn fail(&self, reason: Http2ErrorCode, out: &mut Vec<u8>) {
        frame::write_goaway(out, self.last_stream, reason);
    }
}
