//! Collects a header block from one or several frames, RFC 9113 §6.2 and §6.10.

use super::frame::{self, Http2ErrorCode, Http2FrameHeader};

/// Maximum number of frames in one header block.
const FRAMES_MAX: usize = 32;

/// A header block that is waiting for CONTINUATION frames.
#[derive(Debug)]
pub struct PartialHeaderBlock {
    /// Its stream.
    pub stream: u32,
    /// Whether END_STREAM was set.
    pub end_stream: bool,
    bytes: Vec<u8>,
    frames: usize,
}

impl PartialHeaderBlock {
    /// Starts a block from a HEADERS frame without END_HEADERS.
    #[must_use]
    pub fn new(head: Http2FrameHeader, part: &[u8]) -> Self {
        Self {
            stream: head.stream,
            end_stream: head.has(frame::END_STREAM),
            bytes: part.to_vec(),
            frames: 1,
        }
    }

    /// Adds the next frame.
    ///
    /// # Errors
    /// The frame belongs to another stream, or the block has too many bytes or frames.
    pub fn add(
        &mut self,
        head: Http2FrameHeader,
        part: &[u8],
        bytes_max: usize,
    ) -> Result<(), Http2ErrorCode> {
        if self.stream != head.stream {
            return Err(Http2ErrorCode::Protocol);
        }
        self.bytes.extend_from_slice(part);
        self.frames += 1;
        if self.bytes.len() > bytes_max || self.frames > FRAMES_MAX {
            return Err(Http2ErrorCode::EnhanceYourCalm);
        }
        Ok(())
    }

    /// Returns the bytes collected so far.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the header block fragment of a HEADERS frame, without padding and priority.
///
/// # Errors
/// The frame is shorter than its flags require.
pub fn fragment(head: Http2FrameHeader, payload: &[u8]) -> Result<&[u8], Http2ErrorCode> {
    let bytes = frame::unpadded(head, payload)?;
    if head.has(frame::PRIORITY_FLAG) {
        return bytes.get(5..).ok_or(Http2ErrorCode::FrameSize);
    }
    Ok(bytes)
}
