//! Processes received frames, except header blocks.

use std::mem;

use bytes::Bytes;

use super::{Event, GOAWAY_PING, Http2Phase, Http2Session, PAYLOAD_MAX};
use crate::flow::grow;
use crate::frame::{self, Http2ErrorCode, Http2FrameHeader};

impl Http2Session {
    pub(super) fn on_data(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        if self.is_unknown(head.stream) {
            return Err(Http2ErrorCode::Protocol);
        }
        self.receive_window.record_received(payload.len())?;
        let data = frame::unpadded(head, payload)?;
        let end_stream = head.has(frame::END_STREAM);
        if data.is_empty() && !end_stream {
            self.charge_abuse()?;
        }
        let Some(stream_state) = self.streams.get_mut(head.stream) else {
            // The peer sent it before it learned that the stream was closed.
            self.release_capacity(0, payload.len(), out);
            return Ok(None);
        };
        if let Err(reason) = stream_state.receive(payload.len(), data.len() as u64, end_stream) {
            self.release_capacity(0, payload.len(), out);
            return Ok(Some(self.stream_error(head.stream, reason, out)));
        }
        if stream_state.is_closed() {
            self.streams.remove(head.stream);
        }
        // The padding counts as consumed at once.
        self.release_capacity(head.stream, payload.len() - data.len(), out);
        Ok(Some(Event::Data {
            stream: head.stream,
            data: Bytes::copy_from_slice(data),
            end_stream,
        }))
    }

    pub(super) fn stream_error(
        &mut self,
        stream: u32,
        reason: Http2ErrorCode,
        out: &mut Vec<u8>,
    ) -> Event {
        self.streams.remove(stream);
        frame::write_rst_stream(out, stream, reason);
        Event::Reset { stream }
    }

    pub(super) fn on_reset(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Event>, Http2ErrorCode> {
        frame::parse_u32(payload)?;
        if self.is_unknown(head.stream) {
            return Err(Http2ErrorCode::Protocol);
        }
        let Some(stream_state) = self.streams.remove(head.stream) else {
            return Ok(None);
        };
        if !stream_state.has_sent_headers {
            self.charge_abuse()?;
        }
        Ok(Some(Event::Reset {
            stream: head.stream,
        }))
    }

    pub(super) fn on_settings(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(Http2ErrorCode::FrameSize);
        };
        if head.has(frame::ACK) {
            return match settings {
                [] => Ok(None),
                _ => Err(Http2ErrorCode::FrameSize),
            };
        }
        let mut event = None;
        for [a, b, rest @ ..] in settings {
            let value = u32::from_be_bytes(*rest);
            match (u16::from_be_bytes([*a, *b]), value) {
                (frame::SETTINGS_ENABLE_PUSH, 2..) => return Err(Http2ErrorCode::Protocol),
                (frame::SETTINGS_INITIAL_WINDOW_SIZE, _) => {
                    event = Some(self.set_initial_window(value)?);
                }
                (frame::SETTINGS_MAX_FRAME_SIZE, frame::FRAME_SIZE_MIN..=frame::FRAME_SIZE_MAX) => {
                    self.payload_max = PAYLOAD_MAX.min(value as usize);
                }
                (frame::SETTINGS_MAX_FRAME_SIZE, _) => return Err(Http2ErrorCode::Protocol),
                // Other settings do not matter, since this server uses no dynamic table, opens no
                // streams, and sends small header blocks.
                _ => {}
            }
        }
        if self.phase == Http2Phase::Settings {
            self.phase = Http2Phase::Open;
        }
        frame::write(out, frame::SETTINGS, frame::ACK, 0, &[]);
        Ok(event)
    }

    /// Changes the initial window of new streams. Open streams change by the difference.
    pub(super) fn set_initial_window(&mut self, initial: u32) -> Result<Event, Http2ErrorCode> {
        if initial > frame::U31_MAX {
            return Err(Http2ErrorCode::FlowControl);
        }
        let more = i64::from(initial) - i64::from(mem::replace(&mut self.initial_window, initial));
        for (_, stream_state) in self.streams.iter_mut() {
            grow(&mut stream_state.send_window, more)?;
        }
        Ok(Event::WindowUpdate { stream: None })
    }

    pub(super) fn on_ping(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let payload: [u8; 8] = payload
            .try_into()
            .map_err(|_length| Http2ErrorCode::FrameSize)?;
        if !head.has(frame::ACK) {
            frame::write(out, frame::PING, frame::ACK, 0, &payload);
        } else if payload == GOAWAY_PING && self.phase == Http2Phase::GoAwaySent {
            // GoAwaySent → Draining
            self.phase = Http2Phase::Draining;
            frame::write_goaway(out, self.last_stream, Http2ErrorCode::None);
        }
        Ok(None)
    }

    pub(super) fn on_window_update(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let more = i64::from(frame::parse_u32(payload)? & frame::U31_MAX);
        if head.stream == 0 {
            if more == 0 {
                return Err(Http2ErrorCode::Protocol);
            }
            grow(&mut self.send_window, more)?;
            return Ok(Some(Event::WindowUpdate { stream: None }));
        }
        if self.is_unknown(head.stream) {
            return Err(Http2ErrorCode::Protocol);
        }
        let Some(stream_state) = self.streams.get_mut(head.stream) else {
            return Ok(None);
        };
        let grown = match more {
            0 => Err(Http2ErrorCode::Protocol),
            more => grow(&mut stream_state.send_window, more),
        };
        Ok(Some(match grown {
            Ok(()) => Event::WindowUpdate {
                stream: Some(head.stream),
            },
            Err(reason) => self.stream_error(head.stream, reason, out),
        }))
    }
}
