//! HTTP/2 frames: parses frame headers and writes whole frames. RFC 9113 §4 and §6.

/// The client connection preface.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Length of a frame header.
pub const HEADER_BYTES: usize = 9;

/// The default maximum payload size. This server never raises its own limit.
pub const DEFAULT_PAYLOAD_MAX: usize = 16 << 10;

/// DATA: a chunk of a body.
pub const DATA: u8 = 0;
/// HEADERS: a header block, or its first fragment.
pub const HEADERS: u8 = 1;
/// PRIORITY: deprecated.
pub const PRIORITY: u8 = 2;
/// RST_STREAM: ends a stream at once.
pub const RST_STREAM: u8 = 3;
/// The sender's settings.
pub const SETTINGS: u8 = 4;
/// PUSH_PROMISE: announces a server push.
pub const PUSH_PROMISE: u8 = 5;
/// PING: checks that the peer is alive.
pub const PING: u8 = 6;
/// Announces that no new streams are accepted.
pub const GOAWAY: u8 = 7;
/// WINDOW_UPDATE: enlarges a flow-control window.
pub const WINDOW_UPDATE: u8 = 8;
/// CONTINUATION: a further fragment of a header block.
pub const CONTINUATION: u8 = 9;

/// Acknowledges settings and pings.
pub const ACK: u8 = 1;
/// Last frame of the stream.
pub const END_STREAM: u8 = 1;
/// Last frame of the header block.
pub const END_HEADERS: u8 = 4;
/// The payload begins with the length of its padding.
pub const PADDED: u8 = 8;
/// The header block begins with a priority.
pub(crate) const PRIORITY_FLAG: u8 = 0x20;

// Identifiers of settings, RFC 9113 §6.5.2.
pub(crate) const SETTINGS_ENABLE_PUSH: u16 = 2;
pub(crate) const SETTINGS_MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const SETTINGS_INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const SETTINGS_MAX_FRAME_SIZE: u16 = 5;
pub(crate) const SETTINGS_MAX_HEADER_LIST_SIZE: u16 = 6;

// The lowest and highest valid values of `SETTINGS_MAX_FRAME_SIZE`.
pub(crate) const FRAME_SIZE_MIN: u32 = 1 << 14;
pub(crate) const FRAME_SIZE_MAX: u32 = (1 << 24) - 1;

/// The highest stream ID, and the largest window size.
pub const U31_MAX: u32 = (1 << 31) - 1;

/// Why a stream or a connection ends: the error codes of RFC 9113 §7.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Http2ErrorCode {
    /// No error.
    None = 0,
    /// The peer violated the protocol.
    Protocol = 1,
    /// An internal error.
    Internal = 2,
    /// The peer sent more than its window allowed.
    FlowControl = 3,
    /// The frame has a length that its type does not allow.
    FrameSize = 6,
    /// The stream was not processed; the client may try again.
    RefusedStream = 7,
    /// The stream is no longer needed.
    Cancel = 8,
    /// The header block cannot be decompressed.
    Compression = 9,
    /// ENHANCE_YOUR_CALM: the peer causes excessive load.
    EnhanceYourCalm = 11,
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Http2FrameHeader {
    /// The payload length.
    pub length: usize,
    /// The frame type: [`DATA`] and so on.
    pub kind: u8,
    /// The flags: [`END_STREAM`] and so on.
    pub flags: u8,
    /// The stream, or 0 for the connection.
    pub stream: u32,
}

impl Http2FrameHeader {
    /// Parses a frame header. Returns `None` if it is incomplete.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let [a, b, c, kind, flags, rest @ ..] = bytes.first_chunk::<HEADER_BYTES>()?;
        Some(Self {
            length: usize::from(*a) << 16 | usize::from(*b) << 8 | usize::from(*c),
            kind: *kind,
            flags: *flags,
            stream: u32::from_be_bytes(*rest) & U31_MAX,
        })
    }

    /// True if the flag is set.
    #[must_use]
    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Writes the header of a frame. The caller writes the payload.
pub fn write_header(out: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    let [.., a, b, c] = length.to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

/// Writes a frame.
pub fn write(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    write_header(out, payload.len(), kind, flags, stream);
    out.extend_from_slice(payload);
}

/// Writes a SETTINGS frame from pairs of identifier and value.
pub fn write_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    write_header(out, 6 * settings.len(), SETTINGS, 0, 0);
    for (name, value) in settings {
        out.extend_from_slice(&name.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}

/// Writes a header block directly into `out`, since its length is only known afterwards. Splits it
/// into several frames if it exceeds the peer's `payload_max`.
pub fn write_header_block(
    out: &mut Vec<u8>,
    (stream, end): (u32, u8),
    payload_max: usize,
    write: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    write_header(out, 0, HEADERS, end | END_HEADERS, stream);
    write(out);
    let length = out.len() - start - HEADER_BYTES;
    if length <= payload_max {
        out[start..start + 3].copy_from_slice(&length.to_be_bytes()[5..]);
    } else {
        let block = out.split_off(start + HEADER_BYTES);
        out.truncate(start);
        write_split(out, (stream, end), payload_max, &block);
    }
}

/// Splits a long header block into several frames.
fn write_split(out: &mut Vec<u8>, (stream, end): (u32, u8), payload: usize, block: &[u8]) {
    let chunks = block.chunks(payload);
    let last = chunks.len() - 1;
    for (n, chunk) in chunks.enumerate() {
        let (kind, end) = if n == 0 {
            (HEADERS, end)
        } else {
            (CONTINUATION, 0)
        };
        let ends_block = if n == last { END_HEADERS } else { 0 };
        write(out, kind, end | ends_block, stream, chunk);
    }
}

/// Writes an RST_STREAM frame.
pub fn write_rst_stream(out: &mut Vec<u8>, stream: u32, reason: Http2ErrorCode) {
    write(out, RST_STREAM, 0, stream, &(reason as u32).to_be_bytes());
}

/// Writes a WINDOW_UPDATE for a stream, or for the connection if `stream` is 0.
pub fn write_window_update(out: &mut Vec<u8>, stream: u32, bytes: u32) {
    write(out, WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes());
}

/// Writes a GOAWAY frame: no stream after `last` will be served.
pub fn write_goaway(out: &mut Vec<u8>, last: u32, reason: Http2ErrorCode) {
    write_header(out, 8, GOAWAY, 0, 0);
    out.extend_from_slice(&last.to_be_bytes());
    out.extend_from_slice(&(reason as u32).to_be_bytes());
}

/// Parses a four-byte payload as a number.
///
/// # Errors
/// It has another length.
pub fn parse_u32(payload: &[u8]) -> Result<u32, Http2ErrorCode> {
    let bytes = payload
        .try_into()
        .map_err(|_length| Http2ErrorCode::FrameSize)?;
    Ok(u32::from_be_bytes(bytes))
}

/// The payload without its padding, RFC 9113 §6.1.
///
/// # Errors
/// The padding is longer than the payload.
pub(crate) fn unpadded(head: Http2FrameHeader, payload: &[u8]) -> Result<&[u8], Http2ErrorCode> {
    if !head.has(PADDED) {
        return Ok(payload);
    }
    let (&padding, rest) = payload.split_first().ok_or(Http2ErrorCode::FrameSize)?;
    let length = rest.len().checked_sub(usize::from(padding));
    length
        .map(|length| &rest[..length])
        .ok_or(Http2ErrorCode::Protocol)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_headers_are_written_and_parsed() {
        let mut out = Vec::new();
        write(&mut out, DATA, END_STREAM, 7, b"abc");
        let head = Http2FrameHeader::parse(&out).unwrap();
        assert_eq!((head.length, head.kind, head.stream), (3, DATA, 7));
        assert!(head.has(END_STREAM) && !head.has(PADDED));
        assert_eq!(Http2FrameHeader::parse(&out[..8]), None);
        let reserved = [0, 0, 1, 0, 0, 0x80, 0, 0, 1];
        assert_eq!(Http2FrameHeader::parse(&reserved).unwrap().stream, 1);
    }

    #[test]
    fn blocks_in_one_frame_and_in_several() {
        for (payload, expected) in [
            (8, &[(HEADERS, END_STREAM | END_HEADERS, 8)][..]),
            (
                3,
                &[
                    (HEADERS, END_STREAM, 3),
                    (CONTINUATION, 0, 3),
                    (CONTINUATION, END_HEADERS, 2),
                ],
            ),
        ] {
            let mut out = b"before".to_vec();
            write_header_block(&mut out, (5, END_STREAM), payload, |out| {
                out.extend_from_slice(b"abcdefgh");
            });
            let mut rest = &out[6..];
            let mut frames = Vec::new();
            let mut block = Vec::new();
            while let Some(head) = Http2FrameHeader::parse(rest) {
                assert_eq!(head.stream, 5);
                frames.push((head.kind, head.flags, head.length));
                block.extend_from_slice(&rest[HEADER_BYTES..HEADER_BYTES + head.length]);
                rest = &rest[HEADER_BYTES + head.length..];
            }
            assert_eq!((&frames[..], &block[..]), (expected, &b"abcdefgh"[..]));
        }
    }

    #[test]
    fn padding() {
        let head = Http2FrameHeader {
            length: 0,
            kind: DATA,
            flags: PADDED,
            stream: 1,
        };
        for (payload, expected) in [
            (&[2, b'a', 0, 0][..], Ok(&b"a"[..])),
            (&[0], Ok(b"")),
            (&[], Err(Http2ErrorCode::FrameSize)),
            (&[2, 0], Err(Http2ErrorCode::Protocol)),
        ] {
            assert_eq!(unpadded(head, payload), expected, "{payload:?}");
        }
    }
}
