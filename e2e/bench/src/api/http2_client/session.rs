//! Sans-I/O HTTP/2 client session (RFC 9113): bytes in, events and bytes out. A request gets its
//! stream ID immediately, and is queued here while the stream limit or flow control blocks it.

mod receive;

use std::collections::VecDeque;

use bytes::Bytes;
use http::StatusCode;
use stoa_http2::block::PartialHeaderBlock;
use stoa_http2::flow::{INITIAL_WINDOW, ReceiveWindow};
use stoa_http2::frame::{self, Http2ErrorCode};
use stoa_http2::hpack::decode::HpackDecoder;
use stoa_http2::streams::Http2StreamMap;

use super::frame_parser::FrameParser;
use super::{BenchRequest, headers};

/// The stream and connection receive windows of Go's HTTP/2 client.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;

/// Stream limit assumed until the server's SETTINGS arrive.
const INITIAL_STREAMS_MAX: usize = 512;

/// Maximum size of a header block that spans several frames.
const HEADER_BLOCK_MAX: usize = 64 << 10;

/// An event received from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// Response headers.
    Headers {
        stream: u32,
        status: StatusCode,
        end_stream: bool,
    },
    /// A chunk of the response body, already credited to flow control.
    Data {
        stream: u32,
        data: &'a [u8],
        end_stream: bool,
    },
    /// The stream was reset, by the server or for a protocol error. `code` is the HTTP/2 error
    /// code.
    Reset { stream: u32, code: u32 },
    /// The server sent GOAWAY. Streams after `last` get no response.
    GoAway { last: u32, code: u32 },
}

#[derive(Debug)]
pub(super) struct Http2ClientSession {
    host: Box<str>,
    parser: FrameParser,
    decoder: HpackDecoder,
    block: Option<Box<PartialHeaderBlock>>,
    streams: Http2StreamMap<ClientStream>,
    /// Requests waiting for a free stream.
    queued: VecDeque<(u32, BenchRequest)>,
    /// The highest stream ID assigned, and the highest sent.
    last_assigned: u32,
    last_sent: u32,
    /// Connection-level send window.
    send_window: i64,
    /// The server's settings: initial stream window, maximum frame size and maximum concurrent
    /// streams.
    initial_window: u32,
    frame_size_max: usize,
    streams_max: usize,
    receive_window: ReceiveWindow,
    /// The server's SETTINGS have arrived.
    has_settings: bool,
    /// The server has sent GOAWAY.
    is_going_away: bool,
}

/// A stream whose response is incomplete.
#[derive(Debug)]
struct ClientStream {
    send_window: i64,
    receive_window: ReceiveWindow,
    /// The unsent part of the request body.
    unsent_body: Bytes,
    has_headers: bool,
}

impl Http2ClientSession {
    /// Creates a session for this `:authority` and writes the client preface to `out`.
    pub(super) fn new(host: &str, out: &mut Vec<u8>) -> Self {
        out.extend_from_slice(frame::PREFACE);
        // Disable server push.
        let settings = [(2, 0), (4, STREAM_WINDOW)];
        frame::write_settings(out, &settings);
        frame::write_window_update(out, 0, CONNECTION_WINDOW - INITIAL_WINDOW);
        Self {
            host: host.into(),
            parser: FrameParser::default(),
            decoder: HpackDecoder::default(),
            block: None,
            streams: Http2StreamMap::default(),
            queued: VecDeque::new(),
            last_assigned: 0,
            last_sent: 0,
            send_window: i64::from(INITIAL_WINDOW),
            initial_window: INITIAL_WINDOW,
            frame_size_max: frame::DEFAULT_PAYLOAD_MAX,
            streams_max: INITIAL_STREAMS_MAX,
            receive_window: ReceiveWindow::new(CONNECTION_WINDOW),
            has_settings: false,
            is_going_away: false,
        }
    }

    /// Sends as much of the request as the limits allow. Returns its stream ID, or `None` if the
    /// server accepts no more.
    pub(super) fn send(&mut self, request: BenchRequest, out: &mut Vec<u8>) -> Option<u32> {
        let stream = if self.last_assigned == 0 {
            1
        } else {
            self.last_assigned + 2
        };
        if self.is_going_away || stream > frame::U31_MAX {
            return None;
        }
        self.last_assigned = stream;
        if self.queued.is_empty() && self.streams.len() < self.streams_max {
            self.open_stream(stream, request, out);
        } else {
            self.queued.push_back((stream, request));
        }
        Some(stream)
    }

    fn open_stream(&mut self, stream: u32, request: BenchRequest, out: &mut Vec<u8>) {
        self.last_sent = stream;
        let end = if request.body.is_empty() {
            frame::END_STREAM
        } else {
            0
        };
        frame::write_header_block(out, (stream, end), self.frame_size_max, |out| {
            headers::write(out, &request, &self.host);
        });
        let mut state = ClientStream {
            send_window: i64::from(self.initial_window),
            receive_window: ReceiveWindow::new(STREAM_WINDOW),
            unsent_body: request.body,
            has_headers: false,
        };
        state.send(stream, &mut self.send_window, self.frame_size_max, out);
        self.streams.push(stream, state);
    }

    /// Cancels a request.
    pub(super) fn cancel(&mut self, stream: u32, out: &mut Vec<u8>) {
        self.queued.retain(|(waiting, _)| *waiting != stream);
        self.close_stream(stream, Some(Http2ErrorCode::Cancel), out);
    }

    /// Sends a PING.
    pub(super) fn ping(&self, out: &mut Vec<u8>) {
        frame::write(out, frame::PING, 0, 0, b"are you?");
    }

    /// Sends GOAWAY.
    pub(super) fn go_away(&self, reason: Http2ErrorCode, out: &mut Vec<u8>) {
        frame::write_goaway(out, 0, reason);
    }

    /// Closes a stream, sends RST_STREAM if needed, and starts a queued request.
    fn close_stream(
        &mut self,
        stream: u32,
        reset_reason: Option<Http2ErrorCode>,
        out: &mut Vec<u8>,
    ) {
        let Some(state) = self.streams.remove(stream) else {
            return;
        };
        // If the response arrived before the whole request was sent, the rest is cancelled.
        let unsent = (!state.unsent_body.is_empty()).then_some(Http2ErrorCode::Cancel);
        if let Some(reason) = reset_reason.or(unsent) {
            frame::write_rst_stream(out, stream, reason);
        }
        self.start_queued(out);
    }

    /// Starts queued requests up to the stream limit.
    fn start_queued(&mut self, out: &mut Vec<u8>) {
        while self.streams.len() < self.streams_max
            && let Some((stream, request)) = self.queued.pop_front()
        {
            self.open_stream(stream, request, out);
        }
    }

    /// Sends pending request bodies as far as the windows allow.
    fn send_bodies(&mut self, out: &mut Vec<u8>) {
        for (stream, state) in self.streams.iter_mut() {
            state.send(stream, &mut self.send_window, self.frame_size_max, out);
        }
    }
}

impl ClientStream {
    /// Sends as much of the remaining body as the windows allow.
    fn send(&mut self, stream: u32, window: &mut i64, payload: usize, out: &mut Vec<u8>) {
        while !self.unsent_body.is_empty() {
            let available = usize::try_from(self.send_window.min(*window)).unwrap_or(0);
            let bytes = available.min(payload).min(self.unsent_body.len());
            if bytes == 0 {
                return;
            }
            let piece = self.unsent_body.split_to(bytes);
            self.send_window -= bytes as i64;
            *window -= bytes as i64;
            let is_last = self.unsent_body.is_empty();
            let end = if is_last { frame::END_STREAM } else { 0 };
            frame::write(out, frame::DATA, end, stream, &piece);
        }
        // An empty slice would keep the original buffer alive.
        self.unsent_body = Bytes::new();
    }
}

#[cfg(test)]
mod tests;
