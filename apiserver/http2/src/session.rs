//! The state of one connection: interprets frames and counts flow-control windows. RFC 9113 §5 and
//! §6.

mod flow;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use http::StatusCode;

use flow::Http2StreamState;

use super::block::{self, PartialHeaderBlock};
use super::flow::{INITIAL_WINDOW, ReceiveWindow};
use super::frame::{self, Http2ErrorCode, Http2FrameHeader};
use super::hpack::decode::HpackDecoder;
use super::hpack::encode;
use super::request::{HEADER_LIST_BYTES_MAX, HeaderCollector, HeaderListError, Http2RequestHead};
use super::streams::Http2StreamMap;

/// Maximum concurrent streams. A controller may watch many kinds at once.
const STREAMS_MAX: usize = 512;

/// The receive window per stream and per connection. It bounds the memory that a peer's request
/// bodies can occupy.
const RECEIVE_WINDOW: u32 = 1 << 20;

/// The largest payload to send, if the peer allows it.
const PAYLOAD_MAX: usize = 64 << 10;

/// How many useless frames a peer may send before its connection is closed. Each completed response
/// restores one.
const ABUSE_BUDGET: u32 = 200;

/// Ping payloads. The first follows GOAWAY and shows when the peer has read it. The second is a
/// keepalive.
const GOAWAY_PING: [u8; 8] = *b"farewell";
const KEEPALIVE_PING: [u8; 8] = *b"are you?";

/// An event caused by a frame from the peer.
#[derive(Debug)]
pub enum Event {
    /// A new request. Its body follows unless `end_stream` is set.
    Request {
        /// Its stream.
        stream: u32,
        /// Its head.
        head: Box<Http2RequestHead>,
        /// Whether the request has no body.
        end_stream: bool,
    },
    /// A chunk of a request's body.
    Data {
        /// Its stream.
        stream: u32,
        /// The chunk.
        data: Bytes,
        /// Whether it is the last chunk.
        end_stream: bool,
    },
    /// The stream was reset, so its response is no longer needed.
    Reset {
        /// The stream.
        stream: u32,
    },
    /// The send window of this stream has changed, or that of all streams if none is given.
    WindowUpdate {
        /// The stream.
        stream: Option<u32>,
    },
}

/// The state of an HTTP/2 connection.
#[derive(Debug)]
pub struct Http2Session {
    phase: Http2Phase,
    decoder: HpackDecoder,
    partial_block: Option<Box<PartialHeaderBlock>>,
    streams: Http2StreamMap<Http2StreamState>,
    /// The highest stream ID that the peer has used.
    last_stream: u32,
    /// The connection's send window.
    send_window: i64,
    /// The peer's settings: the initial window of a stream, and the largest payload.
    initial_window: u32,
    payload_max: usize,
    receive_window: ReceiveWindow,
    abuse_budget: u32,
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Http2Phase {
    /// Waiting for the client's preface.
    Preface,
    /// Waiting for the client's settings.
    Settings,
    Open,
    /// GOAWAY has been sent, but the peer may not have read it yet.
    GoAwaySent,
    /// The peer has read GOAWAY, or never sent settings: new streams are not served.
    Draining,
}

impl Http2Session {
    /// Starts a connection and writes the server preface to `out`.
    pub fn new(out: &mut Vec<u8>) -> Self {
        let settings = [
            (frame::SETTINGS_MAX_CONCURRENT_STREAMS, STREAMS_MAX as u32),
            (frame::SETTINGS_INITIAL_WINDOW_SIZE, RECEIVE_WINDOW),
            (
                frame::SETTINGS_MAX_HEADER_LIST_SIZE,
                HEADER_LIST_BYTES_MAX as u32,
            ),
        ];
        frame::write_settings(out, &settings);
        frame::write_window_update(out, 0, RECEIVE_WINDOW - INITIAL_WINDOW);
        Self {
            phase: Http2Phase::Preface,
            decoder: HpackDecoder::default(),
            partial_block: None,
            streams: Http2StreamMap::default(),
            last_stream: 0,
            send_window: i64::from(INITIAL_WINDOW),
            initial_window: INITIAL_WINDOW,
            payload_max: frame::DEFAULT_PAYLOAD_MAX,
            receive_window: ReceiveWindow::new(RECEIVE_WINDOW),
            abuse_budget: ABUSE_BUDGET,
        }
    }

    /// Processes one frame and removes it from the front of `bytes`. Returns false if the frame is
    /// incomplete.
    ///
    /// # Errors
    /// A connection error, to be passed to [`Http2Session::fail`].
    pub fn process_frame(
        &mut self,
        bytes: &mut &[u8],
        out: &mut Vec<u8>,
        event: &mut Option<Event>,
    ) -> Result<bool, Http2ErrorCode> {
        if self.phase == Http2Phase::Preface {
            return self.read_preface(bytes);
        }
        let Some(head) = Http2FrameHeader::parse(bytes) else {
            return Ok(false);
        };
        if head.length > frame::DEFAULT_PAYLOAD_MAX {
            return Err(Http2ErrorCode::FrameSize);
        }
        let Some((whole, rest)) = bytes.split_at_checked(frame::HEADER_BYTES + head.length) else {
            return Ok(false);
        };
        *bytes = rest;
        *event = self.on_frame(head, &whole[frame::HEADER_BYTES..], out)?;
        Ok(true)
    }

    // Preface → Settings
    fn read_preface(&mut self, bytes: &mut &[u8]) -> Result<bool, Http2ErrorCode> {
        let length = bytes.len().min(frame::PREFACE.len());
        if bytes[..length] != frame::PREFACE[..length] {
            return Err(Http2ErrorCode::Protocol);
        }
        if length < frame::PREFACE.len() {
            return Ok(false);
        }
        *bytes = &bytes[length..];
        self.phase = Http2Phase::Settings;
        Ok(true)
    }

    fn on_frame(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        if self.phase == Http2Phase::Settings
            && (head.kind != frame::SETTINGS || head.has(frame::ACK))
        {
            return Err(Http2ErrorCode::Protocol);
        }
        if self.partial_block.is_some() && head.kind != frame::CONTINUATION {
            return Err(Http2ErrorCode::Protocol);
        }
        let is_streams = matches!(
            head.kind,
            frame::DATA
                | frame::HEADERS
                | frame::PRIORITY
                | frame::RST_STREAM
                | frame::CONTINUATION
        );
        let is_connections = matches!(head.kind, frame::SETTINGS | frame::PING | frame::GOAWAY);
        if is_streams && head.stream == 0 || is_connections && head.stream != 0 {
            return Err(Http2ErrorCode::Protocol);
        }
        match head.kind {
            frame::DATA => self.on_data(head, payload, out),
            frame::HEADERS => self.on_headers(head, payload, out),
            frame::CONTINUATION => self.on_continuation(head, payload, out),
            frame::PRIORITY if payload.len() != 5 => Err(Http2ErrorCode::FrameSize),
            frame::RST_STREAM => self.on_reset(head, payload),
            frame::SETTINGS => self.on_settings(head, payload, out),
            frame::PING => self.on_ping(head, payload, out),
            frame::WINDOW_UPDATE => self.on_window_update(head, payload, out),
            frame::GOAWAY if payload.len() < 8 => Err(Http2ErrorCode::FrameSize),
            frame::PUSH_PROMISE => Err(Http2ErrorCode::Protocol),
            // PRIORITY, GOAWAY and unknown frame types need no reaction.
            _ => Ok(None),
        }
    }

    /// Whether the peer never opened this stream.
    fn is_unknown(&self, stream: u32) -> bool {
        stream > self.last_stream || stream.is_multiple_of(2)
    }

    fn charge_abuse(&mut self) -> Result<(), Http2ErrorCode> {
        self.abuse_budget = self
            .abuse_budget
            .checked_sub(1)
            .ok_or(Http2ErrorCode::EnhanceYourCalm)?;
        Ok(())
    }

    fn on_headers(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let bytes = block::fragment(head, payload)?;
        if head.stream.is_multiple_of(2) {
            return Err(Http2ErrorCode::Protocol);
        }
        if head.has(frame::END_HEADERS) {
            let ends = head.has(frame::END_STREAM);
            return self.on_header_block(head.stream, ends, bytes, out);
        }
        self.partial_block = Some(Box::new(PartialHeaderBlock::new(head, bytes)));
        Ok(None)
    }

    fn on_continuation(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let mut block = self.partial_block.take().ok_or(Http2ErrorCode::Protocol)?;
        block.add(head, payload, 2 * HEADER_LIST_BYTES_MAX)?;
        if head.has(frame::END_HEADERS) {
            return self.on_header_block(block.stream, block.end_stream, block.bytes(), out);
        }
        self.partial_block = Some(block);
        Ok(None)
    }

    /// Processes a whole header block. It is always decoded, because later blocks refer to its
    /// fields.
    fn on_header_block(
        &mut self,
        stream: u32,
        end_stream: bool,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let mut collector = HeaderCollector::default();
        let decoded = self.decoder.decode(bytes, |field| collector.add(field));
        decoded.map_err(|_broken| Http2ErrorCode::Compression)?;
        if stream <= self.last_stream {
            return self.on_trailers(stream, end_stream, out);
        }
        if let Http2Phase::Draining = self.phase {
            return Ok(None);
        }
        self.last_stream = stream;
        if self.streams.len() >= STREAMS_MAX {
            frame::write_rst_stream(out, stream, Http2ErrorCode::RefusedStream);
            return Ok(None);
        }
        match collector.finish() {
            Ok(head) if !end_stream || head.content_length.unwrap_or(0) == 0 => {
                self.streams.push(
                    stream,
                    Http2StreamState::new(self.initial_window, head.content_length, end_stream),
                );
                let head = Box::new(head);
                Ok(Some(Event::Request {
                    stream,
                    head,
                    end_stream,
                }))
            }
            Ok(_) | Err(HeaderListError::Malformed) => {
                self.charge_abuse()?;
                frame::write_rst_stream(out, stream, Http2ErrorCode::Protocol);
                Ok(None)
            }
            Err(HeaderListError::TooLarge) => {
                self.charge_abuse()?;
                self.reject_too_large(stream, end_stream, out);
                Ok(None)
            }
        }
    }

    fn reject_too_large(&self, stream: u32, ends: bool, out: &mut Vec<u8>) {
        let mut block = Vec::new();
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        encode::response(&mut block, status, &http::HeaderMap::new());
        let flags = frame::END_HEADERS | frame::END_STREAM;
        frame::write(out, frame::HEADERS, flags, stream, &block);
        if !ends {
            frame::write_rst_stream(out, stream, Http2ErrorCode::None);
        }
    }

    /// Processes trailers. They end the body and are otherwise ignored.
    fn on_trailers(
        &mut self,
        stream: u32,
        end_stream: bool,
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let Some(stream_state) = self.streams.get_mut(stream) else {
            self.charge_abuse()?;
            return Ok(None);
        };
        if !end_stream {
            return Ok(Some(self.stream_error(
                stream,
                Http2ErrorCode::Protocol,
                out,
            )));
        }
        if let Err(reason) = stream_state.receive(0, 0, true) {
            return Ok(Some(self.stream_error(stream, reason, out)));
        }
        if stream_state.is_closed() {
            self.streams.remove(stream);
        }
        Ok(Some(Event::Data {
            stream,
            data: Bytes::new(),
            end_stream,
        }))
    }
}
