//! Sans-I/O HTTP/2 client session (RFC 9113): bytes in, events and bytes out. A request gets its
//! stream ID immediately, and is queued here while the stream limit or flow control blocks it.

mod receive;

use std::collections::VecDeque;

use bytes::Bytes;
use http::StatusCode;
use http2::block::PartialHeaderBlock;
use http2::flow::{INITIAL_WINDOW, ReceiveWindow};
use http2::frame::{self, Http2ErrorCode};
use http2::hpack::decode::HpackDecoder;
use http2::streams::Http2StreamMap;

use super::frame_parser::FrameParser;
use super::{BenchRequest, headers};

/// The stream and connection receive windows of Go's HTTP/2 client.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;

/// Stream limit assumed until the server's SETTINGS arrive.
const STREAMS: usize = 512;

/// Maximum size of a header block that spans several frames.
const BLOCK_MAX: usize = 64 << 10;

/// An event received from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// Response headers.
    Head {
        stream: u32,
        status: StatusCode,
        ends: bool,
    },
    /// A chunk of the response body, already credited to flow control.
    Data {
        stream: u32,
        data: &'a [u8],
        ends: bool,
    },
    /// The stream was reset, by the server or for a protocol error. `why` is the HTTP/2 error code.
    Reset { stream: u32, why: u32 },
    /// The server sent GOAWAY. Streams after `last` get no response.
    GoAway { last: u32, why: u32 },
}

#[derive(Debug)]
pub(super) struct Http2ClientSession {
    host: Box<str>,
    parser: FrameParser,
    decoder: HpackDecoder,
    block: Option<Box<PartialHeaderBlock>>,
    streams: Http2StreamMap<ClientStream>,
    /// Requests waiting for a free stream.
    waiting: VecDeque<(u32, BenchRequest)>,
    /// The highest stream ID assigned, and the highest sent.
    last: u32,
    sent: u32,
    /// Connection-level send window.
    window: i64,
    /// The server's settings: initial stream window, maximum frame size and maximum concurrent
    /// streams.
    first: u32,
    payload: usize,
    streams_max: usize,
    intake: ReceiveWindow,
    /// The server's SETTINGS have arrived.
    is_open: bool,
    /// The server has sent GOAWAY.
    is_going_away: bool,
}

/// A stream whose response is incomplete.
#[derive(Debug)]
struct ClientStream {
    window: i64,
    intake: ReceiveWindow,
    /// The unsent part of the request body.
    rest: Bytes,
    has_head: bool,
}

impl Http2ClientSession {
    /// Creates a session for this `:authority` and writes the client preface to `out`.
    pub(super) fn new(host: &str, out: &mut Vec<u8>) -> Self {
        out.extend_from_slice(frame::PREFACE);
        // Disable server push.
        let settings = [(2, 0), (4, STREAM_WINDOW)];
        frame::settings(out, &settings);
        frame::window(out, 0, CONNECTION_WINDOW - INITIAL_WINDOW);
        Self {
            host: host.into(),
            parser: FrameParser::default(),
            decoder: HpackDecoder::default(),
            block: None,
            streams: Http2StreamMap::default(),
            waiting: VecDeque::new(),
            last: 0,
            sent: 0,
            window: i64::from(INITIAL_WINDOW),
            first: INITIAL_WINDOW,
            payload: frame::PAYLOAD,
            streams_max: STREAMS,
            intake: ReceiveWindow::new(CONNECTION_WINDOW),
            is_open: false,
            is_going_away: false,
        }
    }

    /// Sends as much of the request as the limits allow. Returns its stream ID, or `None` if the
    /// server accepts no more.
    pub(super) fn send(&mut self, request: BenchRequest, out: &mut Vec<u8>) -> Option<u32> {
        let stream = if self.last == 0 { 1 } else { self.last + 2 };
        if self.is_going_away || stream > frame::MAX {
            return None;
        }
        self.last = stream;
        if self.waiting.is_empty() && self.streams.len() < self.streams_max {
            self.open(stream, request, out);
        } else {
            self.waiting.push_back((stream, request));
        }
        Some(stream)
    }

    fn open(&mut self, stream: u32, request: BenchRequest, out: &mut Vec<u8>) {
        self.sent = stream;
        let end = if request.body.is_empty() {
            frame::END_STREAM
        } else {
            0
        };
        frame::headers(out, (stream, end), self.payload, |out| {
            headers::write(out, &request, &self.host);
        });
        let mut flow = ClientStream {
            window: i64::from(self.first),
            intake: ReceiveWindow::new(STREAM_WINDOW),
            rest: request.body,
            has_head: false,
        };
        flow.send(stream, &mut self.window, self.payload, out);
        self.streams.push(stream, flow);
    }

    /// Cancels a request.
    pub(super) fn cancel(&mut self, stream: u32, out: &mut Vec<u8>) {
        self.waiting.retain(|(waiting, _)| *waiting != stream);
        self.end(stream, Some(Http2ErrorCode::Cancel), out);
    }

    /// Sends a PING.
    pub(super) fn ping(&self, out: &mut Vec<u8>) {
        frame::frame(out, frame::PING, 0, 0, b"are you?");
    }

    /// Sends GOAWAY.
    pub(super) fn go_away(&self, reason: Http2ErrorCode, out: &mut Vec<u8>) {
        frame::goaway(out, 0, reason);
    }

    /// Closes a stream, sends RST_STREAM if needed, and starts a queued request.
    fn end(&mut self, stream: u32, reset_reason: Option<Http2ErrorCode>, out: &mut Vec<u8>) {
        let Some(flow) = self.streams.remove(stream) else {
            return;
        };
        // If the response arrived before the whole request was sent, the rest is cancelled.
        let unsent = (!flow.rest.is_empty()).then_some(Http2ErrorCode::Cancel);
        if let Some(reason) = reset_reason.or(unsent) {
            frame::reset(out, stream, reason);
        }
        self.admit(out);
    }

    /// Starts queued requests up to the stream limit.
    fn admit(&mut self, out: &mut Vec<u8>) {
        while self.streams.len() < self.streams_max
            && let Some((stream, request)) = self.waiting.pop_front()
        {
            self.open(stream, request, out);
        }
    }

    /// Sends pending request bodies as far as the windows allow.
    fn pump(&mut self, out: &mut Vec<u8>) {
        for (stream, flow) in self.streams.iter_mut() {
            flow.send(stream, &mut self.window, self.payload, out);
        }
    }
}

impl ClientStream {
    /// Sends as much of the remaining body as the windows allow.
    fn send(&mut self, stream: u32, window: &mut i64, payload: usize, out: &mut Vec<u8>) {
        while !self.rest.is_empty() {
            let available = usize::try_from(self.window.min(*window)).unwrap_or(0);
            let bytes = available.min(payload).min(self.rest.len());
            if bytes == 0 {
                return;
            }
            let piece = self.rest.split_to(bytes);
            self.window -= bytes as i64;
            *window -= bytes as i64;
            let is_last = self.rest.is_empty();
            let end = if is_last { frame::END_STREAM } else { 0 };
            frame::frame(out, frame::DATA, end, stream, &piece);
        }
        // An empty slice would keep the original buffer alive.
        self.rest = Bytes::new();
    }
}

#[cfg(test)]
mod tests;
