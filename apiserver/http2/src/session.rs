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
use super::request::{HEAD_BYTES, HeaderCollector, HeaderListError, Http2RequestHead};
use super::streams::Http2StreamMap;

/// Maximum concurrent streams. A controller may watch many kinds at once.
const STREAMS_MAX: usize = 512;

/// The receive window per stream and per connection. It bounds the memory that a peer's request
/// bodies can occupy.
const WINDOW: u32 = 1 << 20;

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
    /// A new request. Its body follows unless `ends` is set.
    Request {
        /// Its stream.
        stream: u32,
        /// Its head.
        head: Box<Http2RequestHead>,
        /// Whether the request has no body.
        ends: bool,
    },
    /// A chunk of a request's body.
    Data {
        /// Its stream.
        stream: u32,
        /// The chunk.
        data: Bytes,
        /// Whether it is the last chunk.
        ends: bool,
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
    stage: Http2Phase,
    decoder: HpackDecoder,
    block: Option<Box<PartialHeaderBlock>>,
    streams: Http2StreamMap<Http2StreamState>,
    /// The highest stream ID that the peer has used.
    last: u32,
    /// The connection's send window.
    window: i64,
    /// The peer's settings: the initial window of a stream, and the largest payload.
    initial_window: u32,
    payload: usize,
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
    pub fn begin(out: &mut Vec<u8>) -> Self {
        let settings = [(3, STREAMS_MAX as u32), (4, WINDOW), (6, HEAD_BYTES as u32)];
        frame::settings(out, &settings);
        frame::window(out, 0, WINDOW - INITIAL_WINDOW);
        Self {
            stage: Http2Phase::Preface,
            decoder: HpackDecoder::default(),
            block: None,
            streams: Http2StreamMap::default(),
            last: 0,
            window: i64::from(INITIAL_WINDOW),
            initial_window: INITIAL_WINDOW,
            payload: frame::PAYLOAD,
            receive_window: ReceiveWindow::new(WINDOW),
            abuse_budget: ABUSE_BUDGET,
        }
    }

    /// Processes one frame and removes it from the front of `bytes`. Returns false if the frame is
    /// incomplete.
    ///
    /// # Errors
    /// A connection error, to be passed to [`Http2Session::fail`].
    pub fn step(
        &mut self,
        bytes: &mut &[u8],
        out: &mut Vec<u8>,
        event: &mut Option<Event>,
    ) -> Result<bool, Http2ErrorCode> {
        if self.stage == Http2Phase::Preface {
            return self.preface(bytes);
        }
        let Some(head) = Http2FrameHeader::read(bytes) else {
            return Ok(false);
        };
        if head.length > frame::PAYLOAD {
            return Err(Http2ErrorCode::FrameSize);
        }
        let Some((whole, rest)) = bytes.split_at_checked(frame::HEAD + head.length) else {
            return Ok(false);
        };
        *bytes = rest;
        *event = self.frame(head, &whole[frame::HEAD..], out)?;
        Ok(true)
    }

    // Preface → Settings
    fn preface(&mut self, bytes: &mut &[u8]) -> Result<bool, Http2ErrorCode> {
        let length = bytes.len().min(frame::PREFACE.len());
        if bytes[..length] != frame::PREFACE[..length] {
            return Err(Http2ErrorCode::Protocol);
        }
        if length < frame::PREFACE.len() {
            return Ok(false);
        }
        *bytes = &bytes[length..];
        self.stage = Http2Phase::Settings;
        Ok(true)
    }

    fn frame(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        if self.stage == Http2Phase::Settings
            && (head.kind != frame::SETTINGS || head.has(frame::ACK))
        {
            return Err(Http2ErrorCode::Protocol);
        }
        if self.block.is_some() && head.kind != frame::CONTINUATION {
            return Err(Http2ErrorCode::Protocol);
        }
        let is_streams = matches!(
            head.kind,
            frame::DATA | frame::HEADERS | frame::PRIORITY | frame::RESET | frame::CONTINUATION
        );
        let is_connections = matches!(head.kind, frame::SETTINGS | frame::PING | frame::GOAWAY);
        if is_streams && head.stream == 0 || is_connections && head.stream != 0 {
            return Err(Http2ErrorCode::Protocol);
        }
        match head.kind {
            frame::DATA => self.on_data(head, payload, out),
            frame::HEADERS => self.headers(head, payload, out),
            frame::CONTINUATION => self.continuation(head, payload, out),
            frame::PRIORITY if payload.len() != 5 => Err(Http2ErrorCode::FrameSize),
            frame::RESET => self.on_reset(head, payload),
            frame::SETTINGS => self.settings(head, payload, out),
            frame::PING => self.on_ping(head, payload, out),
            frame::WINDOW => self.on_window_update(head, payload, out),
            frame::GOAWAY if payload.len() < 8 => Err(Http2ErrorCode::FrameSize),
            frame::PROMISE => Err(Http2ErrorCode::Protocol),
            // PRIORITY, GOAWAY and unknown frame types need no reaction.
            _ => Ok(None),
        }
    }

    /// Whether the peer never opened this stream.
    fn is_unknown(&self, stream: u32) -> bool {
        stream > self.last || stream.is_multiple_of(2)
    }

    fn charge_abuse(&mut self) -> Result<(), Http2ErrorCode> {
        self.abuse_budget = self
            .abuse_budget
            .checked_sub(1)
            .ok_or(Http2ErrorCode::EnhanceYourCalm)?;
        Ok(())
    }

    fn headers(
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
            return self.block(head.stream, ends, bytes, out);
        }
        self.block = Some(Box::new(PartialHeaderBlock::begin(head, bytes)));
        Ok(None)
    }

    fn continuation(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let mut block = self.block.take().ok_or(Http2ErrorCode::Protocol)?;
        block.add(head, payload, 2 * HEAD_BYTES)?;
        if head.has(frame::END_HEADERS) {
            return self.block(block.stream, block.ends, block.bytes(), out);
        }
        self.block = Some(block);
        Ok(None)
    }

    /// Processes a whole header block. It is always decoded, because later blocks refer to its
    /// fields.
    fn block(
        &mut self,
        stream: u32,
        ends: bool,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let mut collector = HeaderCollector::default();
        let unpacked = self.decoder.decode(bytes, |field| collector.add(field));
        unpacked.map_err(|_broken| Http2ErrorCode::Compression)?;
        if stream <= self.last {
            return self.trailers(stream, ends, out);
        }
        if let Http2Phase::Draining = self.stage {
            return Ok(None);
        }
        self.last = stream;
        if self.streams.len() >= STREAMS_MAX {
            frame::reset(out, stream, Http2ErrorCode::Refused);
            return Ok(None);
        }
        match collector.finish() {
            Ok(head) if !ends || head.length.unwrap_or(0) == 0 => {
                self.streams.push(
                    stream,
                    Http2StreamState::new(self.initial_window, head.length, ends),
                );
                let head = Box::new(head);
                Ok(Some(Event::Request { stream, head, ends }))
            }
            Ok(_) | Err(HeaderListError::Malformed) => {
                self.charge_abuse()?;
                frame::reset(out, stream, Http2ErrorCode::Protocol);
                Ok(None)
            }
            Err(HeaderListError::TooLarge) => {
                self.charge_abuse()?;
                self.too_large(stream, ends, out);
                Ok(None)
            }
        }
    }

    fn too_large(&self, stream: u32, ends: bool, out: &mut Vec<u8>) {
        let mut block = Vec::new();
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        encode::response(&mut block, status, &http::HeaderMap::new());
        let flags = frame::END_HEADERS | frame::END_STREAM;
        frame::frame(out, frame::HEADERS, flags, stream, &block);
        if !ends {
            frame::reset(out, stream, Http2ErrorCode::None);
        }
    }

    /// Processes trailers. They end the body and are otherwise ignored.
    fn trailers(
        &mut self,
        stream: u32,
        ends: bool,
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let Some(flow) = self.streams.get_mut(stream) else {
            self.charge_abuse()?;
            return Ok(None);
        };
        if !ends {
            return Ok(Some(self.stream_error(
                stream,
                Http2ErrorCode::Protocol,
                out,
            )));
        }
        if let Err(reason) = flow.receive(0, 0, true) {
            return Ok(Some(self.stream_error(stream, reason, out)));
        }
        if flow.is_over() {
            self.streams.remove(stream);
        }
        Ok(Some(Event::Data {
            stream,
            data: Bytes::new(),
            ends,
        }))
    }
}
