//! Handling of received frames.

use std::mem;

use http2::block::{self, PartialHeaderBlock};
use http2::flow::grow;
use http2::frame::{self, Http2ErrorCode, Http2FrameHeader};

use super::{BLOCK_MAX, CONNECTION_WINDOW, Event, Http2ClientSession, STREAM_WINDOW};
use crate::api::http2_client::frame_parser::ParsedItem;
use crate::api::http2_client::headers::{self, HeaderBlockError};

/// Result of handling a frame, which may produce an event.
type FrameResult = Result<Option<Event<'static>>, Http2ErrorCode>;

impl Http2ClientSession {
    /// Consumes `bytes` up to the next event. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// Returns a connection error, which the caller should send with
    /// [`Http2ClientSession::go_away`].
    pub(in crate::api::http2_client) fn next<'a>(
        &mut self,
        bytes: &mut &'a [u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event<'a>>, Http2ErrorCode> {
        while let Some(piece) = self.parser.parse(bytes)? {
            let event = match piece {
                ParsedItem::Frame(head, payload) => self.frame(head, &payload, out)?,
                ParsedItem::Body(head, data) => self.body(head, data, out)?,
                ParsedItem::Part(head, data, is_last) => {
                    let ends = is_last && head.has(frame::END_STREAM);
                    self.data(head.stream, data, ends, out)
                }
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    /// Checks that the frame is allowed at this point and on its stream.
    fn expected(&self, head: Http2FrameHeader) -> Result<(), Http2ErrorCode> {
        let is_first = head.kind == frame::SETTINGS && !head.has(frame::ACK);
        let is_next = self.block.is_none() || head.kind == frame::CONTINUATION;
        let fits = match head.kind {
            frame::DATA | frame::HEADERS | frame::RESET => self.is_known(head.stream),
            frame::CONTINUATION | frame::PRIORITY => head.stream != 0,
            frame::SETTINGS | frame::PING | frame::GOAWAY => head.stream == 0,
            frame::WINDOW => head.stream == 0 || self.is_known(head.stream),
            _ => true,
        };
        if fits && is_next && (is_first || self.is_open) {
            Ok(())
        } else {
            Err(Http2ErrorCode::Protocol)
        }
    }

    /// Returns true if the client has opened this stream.
    fn is_known(&self, stream: u32) -> bool {
        stream <= self.sent && stream % 2 == 1
    }

    fn frame(&mut self, head: Http2FrameHeader, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
        self.expected(head)?;
        match head.kind {
            frame::HEADERS => self.headers(head, payload, out),
            frame::CONTINUATION => self.continuation(head, payload, out),
            frame::RESET => {
                let why = frame::number(payload)?;
                Ok(self.reset(head.stream, why, None, out))
            }
            frame::SETTINGS if head.has(frame::ACK) && payload.is_empty() => Ok(None),
            frame::SETTINGS if head.has(frame::ACK) => Err(Http2ErrorCode::FrameSize),
            frame::SETTINGS => self.settings(payload, out),
            frame::PING => ping(head, payload, out),
            frame::WINDOW => self.window(head.stream, payload, out),
            frame::GOAWAY => self.goaway(payload),
            frame::PROMISE => Err(Http2ErrorCode::Protocol),
            // PRIORITY and unknown frame types are ignored.
            _ => Ok(None),
        }
    }

    /// Handles the start of a DATA frame. Callers discard the data, so its window is granted back
    /// immediately.
    fn body(&mut self, head: Http2FrameHeader, data: usize, out: &mut Vec<u8>) -> FrameResult {
        self.expected(head)?;
        self.intake.spend(head.length)?;
        if let Some(granted) = self.intake.grant(head.length, CONNECTION_WINDOW) {
            frame::window(out, 0, granted);
        }
        let ends = head.has(frame::END_STREAM);
        let Some(flow) = self.streams.get_mut(head.stream) else {
            // The frame was in flight when the stream closed.
            return Ok(None);
        };
        if !flow.has_head {
            return Ok(self.broken(head.stream, Http2ErrorCode::Protocol, out));
        }
        if let Err(reason) = flow.intake.spend(head.length) {
            return Ok(self.broken(head.stream, reason, out));
        }
        if let Some(granted) = flow.intake.grant(head.length, STREAM_WINDOW)
            && !ends
        {
            frame::window(out, head.stream, granted);
        }
        if ends && data == 0 {
            return Ok(self.data(head.stream, &[], true, out));
        }
        Ok(None)
    }

    fn data<'a>(
        &mut self,
        stream: u32,
        data: &'a [u8],
        ends: bool,
        out: &mut Vec<u8>,
    ) -> Option<Event<'a>> {
        self.streams.get(stream)?;
        if ends {
            self.end(stream, None, out);
        }
        Some(Event::Data { stream, data, ends })
    }

    /// Closes a stream that either side resets.
    fn reset(
        &mut self,
        stream: u32,
        why: u32,
        reset_reason: Option<Http2ErrorCode>,
        out: &mut Vec<u8>,
    ) -> Option<Event<'static>> {
        let flow = self.streams.get_mut(stream)?;
        flow.rest.clear();
        self.end(stream, reset_reason, out);
        Some(Event::Reset { stream, why })
    }

    fn broken(
        &mut self,
        stream: u32,
        why: Http2ErrorCode,
        out: &mut Vec<u8>,
    ) -> Option<Event<'static>> {
        self.reset(stream, why as u32, Some(why), out)
    }

    fn headers(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> FrameResult {
        let bytes = block::fragment(head, payload)?;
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
    ) -> FrameResult {
        let mut block = self.block.take().ok_or(Http2ErrorCode::Protocol)?;
        block.add(head, payload, BLOCK_MAX)?;
        if head.has(frame::END_HEADERS) {
            return self.block(block.stream, block.ends, block.bytes(), out);
        }
        self.block = Some(block);
        Ok(None)
    }

    /// Handles a complete header block: response headers, an informational response, or trailers.
    fn block(&mut self, stream: u32, ends: bool, bytes: &[u8], out: &mut Vec<u8>) -> FrameResult {
        let status = match headers::status(&mut self.decoder, bytes) {
            Err(HeaderBlockError::Block) => return Err(Http2ErrorCode::Compression),
            Err(HeaderBlockError::Response) => {
                return Ok(self.broken(stream, Http2ErrorCode::Protocol, out));
            }
            Ok(status) => status,
        };
        let Some(flow) = self.streams.get_mut(stream) else {
            return Ok(None);
        };
        match (flow.has_head, status) {
            (false, Some(status)) if status.is_informational() && !ends => Ok(None),
            (false, Some(status)) if !status.is_informational() => {
                flow.has_head = true;
                if ends {
                    self.end(stream, None, out);
                }
                Ok(Some(Event::Head {
                    stream,
                    status,
                    ends,
                }))
            }
            (true, None) if ends => Ok(self.data(stream, &[], true, out)),
            _ => Ok(self.broken(stream, Http2ErrorCode::Protocol, out)),
        }
    }

    fn settings(&mut self, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(Http2ErrorCode::FrameSize);
        };
        for [a, b, rest @ ..] in settings {
            let value = u32::from_be_bytes(*rest);
            match (u16::from_be_bytes([*a, *b]), value) {
                (2, 1..) => return Err(Http2ErrorCode::Protocol),
                (3, _) => self.streams_max = value as usize,
                (4, _) => self.first_window(value)?,
                (5, 16_384..=16_777_215) => self.payload = value as usize,
                (5, _) => return Err(Http2ErrorCode::Protocol),
                // Other settings do not matter: requests use no dynamic table and have small
                // headers.
                _ => {}
            }
        }
        self.is_open = true;
        frame::frame(out, frame::SETTINGS, frame::ACK, 0, &[]);
        self.pump(out);
        self.admit(out);
        Ok(None)
    }

    /// Applies a new initial window size, which also adjusts the windows of open streams.
    fn first_window(&mut self, first: u32) -> Result<(), Http2ErrorCode> {
        if first > frame::MAX {
            return Err(Http2ErrorCode::FlowControl);
        }
        let more = i64::from(first) - i64::from(mem::replace(&mut self.first, first));
        for (_, flow) in self.streams.iter_mut() {
            grow(&mut flow.window, more)?;
        }
        Ok(())
    }

    fn window(&mut self, stream: u32, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
        let more = i64::from(frame::number(payload)? & frame::MAX);
        if stream == 0 {
            if more == 0 {
                return Err(Http2ErrorCode::Protocol);
            }
            grow(&mut self.window, more)?;
            self.pump(out);
            return Ok(None);
        }
        let Some(flow) = self.streams.get_mut(stream) else {
            return Ok(None);
        };
        let grown = match more {
            0 => Err(Http2ErrorCode::Protocol),
            more => grow(&mut flow.window, more),
        };
        if let Err(reason) = grown {
            return Ok(self.broken(stream, reason, out));
        }
        flow.send(stream, &mut self.window, self.payload, out);
        Ok(None)
    }

    /// Handles GOAWAY: the server will not process later streams.
    fn goaway(&mut self, payload: &[u8]) -> FrameResult {
        let (Some(last), Some(why)) = (payload.get(..4), payload.get(4..8)) else {
            return Err(Http2ErrorCode::FrameSize);
        };
        let last = frame::number(last)? & frame::MAX;
        self.is_going_away = true;
        self.waiting.clear();
        let gone = self.streams.iter_mut().map(|(stream, _)| stream);
        let gone: Vec<u32> = gone.filter(|stream| *stream > last).collect();
        for stream in gone {
            self.streams.remove(stream);
        }
        let why = frame::number(why)?;
        // Queued requests were never sent.
        let last = last.min(self.sent);
        Ok(Some(Event::GoAway { last, why }))
    }
}

fn ping(head: Http2FrameHeader, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
    let payload: [u8; 8] = payload
        .try_into()
        .map_err(|_length| Http2ErrorCode::FrameSize)?;
    if !head.has(frame::ACK) {
        frame::frame(out, frame::PING, frame::ACK, 0, &payload);
    }
    Ok(None)
}
