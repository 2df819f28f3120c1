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
        self.receive_window.spend(payload.len())?;
        let data = frame::unpadded(head, payload)?;
        let ends = head.has(frame::END_STREAM);
        if data.is_empty() && !ends {
            self.charge_abuse()?;
        }
        let Some(flow) = self.streams.get_mut(head.stream) else {
            // The peer sent it before it learned that the stream was closed.
            self.release_capacity(0, payload.len(), out);
            return Ok(None);
        };
        if let Err(reason) = flow.receive(payload.len(), data.len() as u64, ends) {
            self.release_capacity(0, payload.len(), out);
            return Ok(Some(self.stream_error(head.stream, reason, out)));
        }
        if flow.is_over() {
            self.streams.remove(head.stream);
        }
        // The padding counts as consumed at once.
        self.release_capacity(head.stream, payload.len() - data.len(), out);
        Ok(Some(Event::Data {
            stream: head.stream,
            data: Bytes::copy_from_slice(data),
            ends,
        }))
    }

    pub(super) fn stream_error(
        &mut self,
        stream: u32,
        reason: Http2ErrorCode,
        out: &mut Vec<u8>,
    ) -> Event {
        self.streams.remove(stream);
        frame::reset(out, stream, reason);
        Event::Reset { stream }
    }

    pub(super) fn on_reset(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Event>, Http2ErrorCode> {
        frame::number(payload)?;
        if self.is_unknown(head.stream) {
            return Err(Http2ErrorCode::Protocol);
        }
        let Some(flow) = self.streams.remove(head.stream) else {
            return Ok(None);
        };
        if !flow.has_sent_headers {
            self.charge_abuse()?;
        }
        Ok(Some(Event::Reset {
            stream: head.stream,
        }))
    }

    pub(super) fn settings(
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
                (2, 2..) => return Err(Http2ErrorCode::Protocol),
                (4, _) => event = Some(self.set_initial_window(value)?),
                (5, 16_384..=16_777_215) => self.payload = PAYLOAD_MAX.min(value as usize),
                (5, _) => return Err(Http2ErrorCode::Protocol),
                // Other settings do not matter, since this server uses no dynamic table, opens no
                // streams, and sends small header blocks.
                _ => {}
            }
        }
        if self.stage == Http2Phase::Settings {
            self.stage = Http2Phase::Open;
        }
        frame::frame(out, frame::SETTINGS, frame::ACK, 0, &[]);
        Ok(event)
    }

    /// Changes the initial window of new streams. Open streams change by the difference.
    pub(super) fn set_initial_window(&mut self, first: u32) -> Result<Event, Http2ErrorCode> {
        if first > frame::MAX {
            return Err(Http2ErrorCode::FlowControl);
        }
        let more = i64::from(first) - i64::from(mem::replace(&mut self.initial_window, first));
        for (_, flow) in self.streams.iter_mut() {
            grow(&mut flow.window, more)?;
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
            frame::frame(out, frame::PING, frame::ACK, 0, &payload);
        } else if payload == GOAWAY_PING && self.stage == Http2Phase::GoAwaySent {
            // GoAwaySent → Draining
            self.stage = Http2Phase::Draining;
            frame::goaway(out, self.last, Http2ErrorCode::None);
        }
        Ok(None)
    }

    pub(super) fn on_window_update(
        &mut self,
        head: Http2FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Http2ErrorCode> {
        let more = i64::from(frame::number(payload)? & frame::MAX);
        if head.stream == 0 {
            if more == 0 {
                return Err(Http2ErrorCode::Protocol);
            }
            grow(&mut self.window, more)?;
            return Ok(Some(Event::WindowUpdate { stream: None }));
        }
        if self.is_unknown(head.stream) {
            return Err(Http2ErrorCode::Protocol);
        }
        let Some(flow) = self.streams.get_mut(head.stream) else {
            return Ok(None);
        };
        let grown = match more {
            0 => Err(Http2ErrorCode::Protocol),
            more => grow(&mut flow.window, more),
        };
        Ok(Some(match grown {
            Ok(()) => Event::WindowUpdate {
                stream: Some(head.stream),
            },
            Err(reason) => self.stream_error(head.stream, reason, out),
        }))
    }
}
