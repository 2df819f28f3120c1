//! Handling of received frames.

use std::mem;

use stoa_http2::block::{self, PartialHeaderBlock};
use stoa_http2::flow::grow;
use stoa_http2::frame::{self, Http2ErrorCode, Http2FrameHeader};

use super::{CONNECTION_WINDOW, Event, HEADER_BLOCK_MAX, Http2ClientSession, STREAM_WINDOW};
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
                ParsedItem::Frame(head, payload) => self.on_frame(head, &payload, out)?,
                ParsedItem::DataHeader(head, data) => self.on_data_header(head, data, out)?,
                ParsedItem::DataChunk(head, data, is_last) => {
                    let ends = is_last && head.has(frame::END_STREAM);
                    self.on_data(head.stream, data, ends, out)
                }
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    /// Checks that the frame is allowed at this point and on its stream.
    fn check_frame(&self, header: Http2FrameHeader) -> Result<(), Http2ErrorCode> {
        let is_first = header.kind == frame::SETTINGS && !header.has(frame::ACK);
        let is_next = self.block.is_none() || header.kind == frame::CONTINUATION;
        let fits = match header.kind {
            frame::DATA | frame::HEADERS | frame::RST_STREAM => self.was_opened(header.stream),
            frame::CONTINUATION | frame::PRIORITY => header.stream != 0,
            frame::SETTINGS | frame::PING | frame::GOAWAY => header.stream == 0,
            frame::WINDOW_UPDATE => header.stream == 0 || self.was_opened(header.stream),
            _ => true,
        };
        if fits && is_next && (is_first || self.has_settings) {
            Ok(())
        } else {
            Err(Http2ErrorCode::Protocol)
        }
    }

    /// Returns true if the client has opened this stream.
    fn was_opened(&self, stream: u32) -> bool {
        stream <= self.last_sent && stream % 2 == 1
    }

    fn on_frame(
        &mut self,
        header: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> FrameResult {
        self.check_frame(header)?;
        match header.kind {
            frame::HEADERS => self.on_headers(header, payload, out),
            frame::CONTINUATION => self.on_continuation(header, payload, out),
            frame::RST_STREAM => {
                let reason = frame::parse_u32(payload)?;
                Ok(self.reset_stream(header.stream, reason, None, out))
            }
            frame::SETTINGS if header.has(frame::ACK) && payload.is_empty() => Ok(None),
            frame::SETTINGS if header.has(frame::ACK) => Err(Http2ErrorCode::FrameSize),
            frame::SETTINGS => self.on_settings(payload, out),
            frame::PING => on_ping(header, payload, out),
            frame::WINDOW_UPDATE => self.on_window_update(header.stream, payload, out),
            frame::GOAWAY => self.on_goaway(payload),
            frame::PUSH_PROMISE => Err(Http2ErrorCode::Protocol),
            // PRIORITY and unknown frame types are ignored.
            _ => Ok(None),
        }
    }

    /// Handles the start of a DATA frame. Callers discard the data, so its window is granted back
    /// immediately.
    fn on_data_header(
        &mut self,
        header: Http2FrameHeader,
        data: usize,
        out: &mut Vec<u8>,
    ) -> FrameResult {
        self.check_frame(header)?;
        self.receive_window.record_received(header.length)?;
        if let Some(granted) = self
            .receive_window
            .release(header.length, CONNECTION_WINDOW)
        {
            frame::write_window_update(out, 0, granted);
        }
        let ends = header.has(frame::END_STREAM);
        let Some(state) = self.streams.get_mut(header.stream) else {
            // The frame was in flight when the stream closed.
            return Ok(None);
        };
        if !state.has_headers {
            return Ok(self.stream_error(header.stream, Http2ErrorCode::Protocol, out));
        }
        if let Err(reason) = state.receive_window.record_received(header.length) {
            return Ok(self.stream_error(header.stream, reason, out));
        }
        if let Some(granted) = state.receive_window.release(header.length, STREAM_WINDOW)
            && !ends
        {
            frame::write_window_update(out, header.stream, granted);
        }
        if ends && data == 0 {
            return Ok(self.on_data(header.stream, &[], true, out));
        }
        Ok(None)
    }

    fn on_data<'a>(
        &mut self,
        stream: u32,
        data: &'a [u8],
        end_stream: bool,
        out: &mut Vec<u8>,
    ) -> Option<Event<'a>> {
        self.streams.get(stream)?;
        if end_stream {
            self.close_stream(stream, None, out);
        }
        Some(Event::Data {
            stream,
            data,
            end_stream,
        })
    }

    /// Closes a stream that either side resets.
    fn reset_stream(
        &mut self,
        stream: u32,
        reason: u32,
        reset_reason: Option<Http2ErrorCode>,
        out: &mut Vec<u8>,
    ) -> Option<Event<'static>> {
        let state = self.streams.get_mut(stream)?;
        state.unsent_body.clear();
        self.close_stream(stream, reset_reason, out);
        Some(Event::Reset {
            stream,
            code: reason,
        })
    }

    fn stream_error(
        &mut self,
        stream: u32,
        reason: Http2ErrorCode,
        out: &mut Vec<u8>,
    ) -> Option<Event<'static>> {
        self.reset_stream(stream, reason as u32, Some(reason), out)
    }

    fn on_headers(
        &mut self,
        header: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> FrameResult {
        let bytes = block::fragment(header, payload)?;
        if header.has(frame::END_HEADERS) {
            let ends = header.has(frame::END_STREAM);
            return self.on_header_block(header.stream, ends, bytes, out);
        }
        self.block = Some(Box::new(PartialHeaderBlock::new(header, bytes)));
        Ok(None)
    }

    fn on_continuation(
        &mut self,
        header: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> FrameResult {
        let mut block = self.block.take().ok_or(Http2ErrorCode::Protocol)?;
        block.add(header, payload, HEADER_BLOCK_MAX)?;
        if header.has(frame::END_HEADERS) {
            return self.on_header_block(block.stream, block.end_stream, block.bytes(), out);
        }
        self.block = Some(block);
        Ok(None)
    }

    /// Handles a complete header block: response headers, an informational response, or trailers.
    fn on_header_block(
        &mut self,
        stream: u32,
        end_stream: bool,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> FrameResult {
        let status = match headers::decode_status(&mut self.decoder, bytes) {
            Err(HeaderBlockError::InvalidHpack) => return Err(Http2ErrorCode::Compression),
            Err(HeaderBlockError::MalformedResponse) => {
                return Ok(self.stream_error(stream, Http2ErrorCode::Protocol, out));
            }
            Ok(status) => status,
        };
        let Some(state) = self.streams.get_mut(stream) else {
            return Ok(None);
        };
        match (state.has_headers, status) {
            (false, Some(status)) if status.is_informational() && !end_stream => Ok(None),
            (false, Some(status)) if !status.is_informational() => {
                state.has_headers = true;
                if end_stream {
                    self.close_stream(stream, None, out);
                }
                Ok(Some(Event::Headers {
                    stream,
                    status,
                    end_stream,
                }))
            }
            (true, None) if end_stream => Ok(self.on_data(stream, &[], true, out)),
            _ => Ok(self.stream_error(stream, Http2ErrorCode::Protocol, out)),
        }
    }

    fn on_settings(&mut self, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(Http2ErrorCode::FrameSize);
        };
        for [a, b, rest @ ..] in settings {
            let value = u32::from_be_bytes(*rest);
            match (u16::from_be_bytes([*a, *b]), value) {
                (2, 1..) => return Err(Http2ErrorCode::Protocol),
                (3, _) => self.streams_max = value as usize,
                (4, _) => self.set_initial_window(value)?,
                (5, 16_384..=16_777_215) => self.frame_size_max = value as usize,
                (5, _) => return Err(Http2ErrorCode::Protocol),
                // Other settings do not matter: requests use no dynamic table and have small
                // headers.
                _ => {}
            }
        }
        self.has_settings = true;
        frame::write(out, frame::SETTINGS, frame::ACK, 0, &[]);
        self.send_bodies(out);
        self.start_queued(out);
        Ok(None)
    }

    /// Applies a new initial window size, which also adjusts the windows of open streams.
    fn set_initial_window(&mut self, size: u32) -> Result<(), Http2ErrorCode> {
        if size > frame::U31_MAX {
            return Err(Http2ErrorCode::FlowControl);
        }
        let delta = i64::from(size) - i64::from(mem::replace(&mut self.initial_window, size));
        for (_, state) in self.streams.iter_mut() {
            grow(&mut state.send_window, delta)?;
        }
        Ok(())
    }

    fn on_window_update(&mut self, stream: u32, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
        let increment = i64::from(frame::parse_u32(payload)? & frame::U31_MAX);
        if stream == 0 {
            if increment == 0 {
                return Err(Http2ErrorCode::Protocol);
            }
            grow(&mut self.send_window, increment)?;
            self.send_bodies(out);
            return Ok(None);
        }
        let Some(state) = self.streams.get_mut(stream) else {
            return Ok(None);
        };
        let grown = match increment {
            0 => Err(Http2ErrorCode::Protocol),
            increment => grow(&mut state.send_window, increment),
        };
        if let Err(reason) = grown {
            return Ok(self.stream_error(stream, reason, out));
        }
        state.send(stream, &mut self.send_window, self.frame_size_max, out);
        Ok(None)
    }

    /// Handles GOAWAY: the server will not process later streams.
    fn on_goaway(&mut self, payload: &[u8]) -> FrameResult {
        let (Some(last), Some(reason)) = (payload.get(..4), payload.get(4..8)) else {
            return Err(Http2ErrorCode::FrameSize);
        };
        let last = frame::parse_u32(last)? & frame::U31_MAX;
        self.is_going_away = true;
        self.queued.clear();
        let gone = self.streams.iter_mut().map(|(stream, _)| stream);
        let gone: Vec<u32> = gone.filter(|stream| *stream > last).collect();
        for stream in gone {
            self.streams.remove(stream);
        }
        let reason = frame::parse_u32(reason)?;
        // Queued requests were never sent.
        let last = last.min(self.last_sent);
        Ok(Some(Event::GoAway { last, code: reason }))
    }
}

fn on_ping(header: Http2FrameHeader, payload: &[u8], out: &mut Vec<u8>) -> FrameResult {
    let payload: [u8; 8] = payload
        .try_into()
        .map_err(|_length| Http2ErrorCode::FrameSize)?;
    if !header.has(frame::ACK) {
        frame::write(out, frame::PING, frame::ACK, 0, &payload);
    }
    Ok(None)
}
