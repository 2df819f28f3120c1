//! The frames that the server sends: responses, bodies, window updates and GOAWAY.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

use super::{
    ABUSE_BUDGET, GOAWAY_PING, Http2Phase, Http2Session, INITIAL_WINDOW, KEEPALIVE_PING, WINDOW,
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
        let Some(flow) = self.streams.get_mut(stream) else {
            return;
        };
        flow.has_sent_headers = true;
        let end = if ends { frame::END_STREAM } else { 0 };
        frame::headers(out, (stream, end), self.payload, |out| {
            encode::response(out, status, headers);
        });
        if ends {
            self.end(stream);
        }
    }

    /// Returns how many body bytes may be sent now in one frame.
    #[must_use]
    pub fn send_capacity(&self, stream: u32) -> usize {
        let Some(flow) = self.streams.get(stream) else {
            return 0;
        };
        let open = usize::try_from(self.window.min(flow.window)).unwrap_or(0);
        open.min(self.payload)
    }

    /// Sends as much of `piece` as the windows allow, and leaves the rest in it.
    pub fn data(&mut self, stream: u32, piece: &mut Bytes, ends: bool, out: &mut Vec<u8>) {
        let bytes = self.send_capacity(stream).min(piece.len());
        let Some(flow) = self.streams.get_mut(stream) else {
            piece.clear();
            return;
        };
        let is_last = ends && bytes == piece.len();
        if bytes == 0 && !is_last {
            return;
        }
        flow.window -= bytes as i64;
        self.window -= bytes as i64;
        let end = if is_last { frame::END_STREAM } else { 0 };
        frame::frame(out, frame::DATA, end, stream, &piece[..bytes]);
        // An empty slice would keep the whole original buffer alive.
        match bytes == piece.len() {
            true => *piece = Bytes::new(),
            false => *piece = piece.slice(bytes..),
        }
        if is_last {
            self.end(stream);
        }
    }

    fn end(&mut self, stream: u32) {
        self.abuse_budget = ABUSE_BUDGET.min(self.abuse_budget + 1);
        let Some(flow) = self.streams.get_mut(stream) else {
            return;
        };
        flow.is_sent = true;
        if flow.is_over() {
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
    pub fn is_short(&self, stream: u32) -> bool {
        let length = self.streams.get(stream).and_then(|flow| flow.length);
        length.is_none_or(|length| length <= u64::from(INITIAL_WINDOW))
    }

    /// Resets a stream.
    pub fn reset(&mut self, stream: u32, reason: Http2ErrorCode, out: &mut Vec<u8>) {
        if self.streams.remove(stream).is_some() {
            frame::reset(out, stream, reason);
        }
    }

    /// Releases consumed body bytes back to the receive windows of the connection and, unless it is
    /// 0, the stream.
    pub fn release_capacity(&mut self, stream: u32, bytes: usize, out: &mut Vec<u8>) {
        if bytes == 0 {
            return;
        }
        if let Some(granted) = self.receive_window.grant(bytes, WINDOW) {
            frame::window(out, 0, granted);
        }
        let flow = self.streams.get_mut(stream).filter(|flow| !flow.has_ended);
        if let Some(granted) = flow.and_then(|flow| flow.receive_window.grant(bytes, WINDOW)) {
            frame::window(out, stream, granted);
        }
    }

    /// Sends a keepalive ping.
    pub fn ping(&self, out: &mut Vec<u8>) {
        if self.stage != Http2Phase::Preface {
            frame::frame(out, frame::PING, 0, 0, &KEEPALIVE_PING);
        }
    }

    /// Starts a graceful shutdown with GOAWAY. Streams that the peer opens before reading it are
    /// still served.
    pub fn go_away(&mut self, out: &mut Vec<u8>) {
        match self.stage {
            // Open → GoAwaySent
            Http2Phase::Open => {
                self.stage = Http2Phase::GoAwaySent;
                frame::goaway(out, frame::MAX, Http2ErrorCode::None);
                frame::frame(out, frame::PING, 0, 0, &GOAWAY_PING);
            }
            // Preface | Settings → Draining
            Http2Phase::Preface | Http2Phase::Settings => {
                self.stage = Http2Phase::Draining;
                frame::goaway(out, self.last, Http2ErrorCode::None);
            }
            Http2Phase::GoAwaySent | Http2Phase::Draining => {}
        }
    }

    /// True if the connection can be closed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.stage, Http2Phase::Draining) && self.streams.is_empty()
    }

    /// True if no stream is open.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    /// Returns the highest stream ID so far. It grows with every request.
    #[must_use]
    pub fn last(&self) -> u32 {
        self.last
    }

    /// Sends GOAWAY with the error that closes the connection.
    pub fn fail(&self, reason: Http2ErrorCode, out: &mut Vec<u8>) {
        frame::goaway(out, self.last, reason);
    }
}
