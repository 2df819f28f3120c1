//! The subset of SPDY/3.1 that `kubectl port-forward` uses: a frame decoder and frame builders,
//! without I/O.
//!
//! Go's SPDY client does not implement flow control, so window frames are skipped.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::{Decompress, FlushDecompress};

/// The control bit and version that start a control frame.
const CONTROL: u32 = 0x8003_0000;

/// Control frame types.
const SYN_STREAM: u32 = 1;
const SYN_REPLY: u32 = 2;
const RST_STREAM: u32 = 3;
const PING: u32 = 6;
const GOAWAY: u32 = 7;
const HEADERS: u32 = 8;

/// Size of a frame header. Its second word holds the flags and the payload length.
const HEADER_BYTES: usize = 8;

/// Mask of the payload length in the second word of a frame header.
const LENGTH_MASK: u32 = 0x00ff_ffff;

/// Flag that marks the last frame of a stream.
const FIN: u32 = 1 << 24;

/// The RST_STREAM status REFUSED_STREAM.
const REFUSED_STREAM: u32 = 3;

/// Maximum control frame size. A port-forward stream has only three short headers.
const CONTROL_BYTES_MAX: usize = 16 << 10;

/// Maximum data frame size. Go's client sends 32 KiB at a time.
const DATA_BYTES_MAX: usize = 128 << 10;

/// Maximum size of a decompressed header block.
const HEADERS_BYTES_MAX: usize = 16 << 10;

/// Maximum number of headers per stream.
const HEADERS_MAX: u32 = 32;

/// An empty header block in deflate format: a stored block of four zero bytes, then an empty block.
const EMPTY_HEADER_BLOCK: [u8; 14] = [0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

/// The zlib header (no dictionary) that precedes the first header block.
const ZLIB_HEADER: [u8; 2] = [0x78, 0x01];

/// The words at the start of the SPDY/3 compression dictionary. In the dictionary, each word is
/// prefixed with its length.
const DICTIONARY_WORDS: &str = "options head post put delete trace accept accept-charset accept-encoding accept-language \
    accept-ranges age allow authorization cache-control connection content-base content-encoding content-language \
    content-length content-location content-md5 content-range content-type date etag expect expires from host \
    if-match if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards \
    pragma proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding \
    upgrade user-agent vary via warning www-authenticate method get status";

/// More words of the compression dictionary. They are listed separately because one of them
/// contains a space.
const DICTIONARY_MORE_WORDS: [&str; 8] = [
    "200 OK",
    "version",
    "HTTP/1.1",
    "url",
    "public",
    "set-cookie",
    "keep-alive",
    "origin",
];

/// The end of the compression dictionary, which has no length prefixes.
const DICTIONARY_TAIL: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
    203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized\
    403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
    Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
    chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,\
    text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

/// A decoded frame from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SpdyFrame {
    /// SYN_STREAM: a new stream and its headers.
    SynStream(u32, Vec<(String, String)>),
    /// Data for a stream, and whether FIN is set.
    Data(u32, Bytes, bool),
    /// RST_STREAM: the client aborts a stream.
    Reset(u32),
    /// PING: the frame must be echoed unchanged.
    Ping(Bytes),
    /// GOAWAY: the client will open no more streams.
    GoAway,
}

/// An incremental SPDY frame decoder.
#[derive(Debug)]
pub(super) struct SpdyDecoder {
    buffer: BytesMut,
    inflater: Decompress,
    /// Whether the first compressed header block has been received.
    has_zlib_header: bool,
}

impl Default for SpdyDecoder {
    fn default() -> Self {
        Self {
            buffer: BytesMut::new(),
            inflater: Decompress::new(false),
            has_zlib_header: false,
        }
    }
}

impl SpdyDecoder {
    /// Appends received bytes to the buffer. The caller must read all complete frames before
    /// pushing more bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The frame is invalid. The connection cannot be used afterwards.
    pub(super) fn next(&mut self) -> Result<Option<SpdyFrame>, String> {
        while let Some(frame) = self.take_frame()? {
            let mut body = frame.clone();
            let first = body.get_u32();
            let second = body.get_u32();
            let is_last = second & FIN != 0;
            if first < CONTROL {
                return Ok(Some(SpdyFrame::Data(first, body, is_last)));
            }
            let decoded = match first - CONTROL {
                SYN_STREAM => {
                    let stream = read_u32(&mut body)?;
                    // Skip the associated stream ID, the priority and the slot.
                    let rest = body.get(6..).ok_or("SYN_STREAM frame without headers")?;
                    SpdyFrame::SynStream(stream, self.decode_headers(rest)?)
                }
                RST_STREAM => SpdyFrame::Reset(read_u32(&mut body)?),
                PING => SpdyFrame::Ping(frame),
                GOAWAY => SpdyFrame::GoAway,
                HEADERS => {
                    // These headers are not used, but they must be decompressed: later header
                    // blocks depend on the resulting zlib state.
                    read_u32(&mut body)?;
                    self.decode_headers(&body)?;
                    continue;
                }
                _ => continue,
            };
            return Ok(Some(decoded));
        }
        Ok(None)
    }

    /// Takes the next complete frame from the buffer.
    fn take_frame(&mut self) -> Result<Option<Bytes>, String> {
        let mut head = &self.buffer[..];
        let Ok(first) = head.try_get_u32() else {
            return Ok(None);
        };
        let Ok(second) = head.try_get_u32() else {
            return Ok(None);
        };
        let is_control = first >> 31 == 1;
        if is_control && first & 0xffff_0000 != CONTROL {
            return Err("unsupported SPDY version; expected 3".to_owned());
        }
        let length = usize::try_from(second & LENGTH_MASK).unwrap_or(usize::MAX);
        let max = if is_control {
            CONTROL_BYTES_MAX
        } else {
            DATA_BYTES_MAX
        };
        if length > max {
            return Err(format!(
                "frame of {length} bytes exceeds the limit of {max}"
            ));
        }
        let total = HEADER_BYTES + length;
        let is_complete = self.buffer.len() >= total;
        Ok(is_complete.then(|| self.buffer.split_to(total).freeze()))
    }

    fn decode_headers(&mut self, mut compressed: &[u8]) -> Result<Vec<(String, String)>, String> {
        let broken = |error: &dyn std::fmt::Display| format!("invalid header block: {error}");
        if !self.has_zlib_header {
            // Skip the two-byte zlib header and, if present, the four-byte dictionary ID. SPDY has
            // only one dictionary.
            let has_dictionary = compressed.get(1).is_some_and(|flags| flags & 0x20 != 0);
            let begin = if has_dictionary { 6 } else { 2 };
            compressed = compressed
                .get(begin..)
                .ok_or_else(|| broken(&"too short"))?;
            if has_dictionary {
                let set = self.inflater.set_dictionary(&dictionary());
                set.map_err(|error| broken(&error))?;
            }
            self.has_zlib_header = true;
        }
        let mut plain = Vec::with_capacity(HEADERS_BYTES_MAX);
        let flush = FlushDecompress::Sync;
        let unpacked = self.inflater.decompress_vec(compressed, &mut plain, flush);
        unpacked.map_err(|error| broken(&error))?;
        if plain.len() >= HEADERS_BYTES_MAX {
            return Err(broken(&"too long"));
        }
        parse_headers(&plain)
    }
}

/// Reads a big-endian `u32`, such as a stream ID.
fn read_u32(body: &mut impl Buf) -> Result<u32, String> {
    let number = body.try_get_u32();
    number.map_err(|_short| "truncated frame".to_owned())
}

fn parse_headers(mut plain: &[u8]) -> Result<Vec<(String, String)>, String> {
    let count = read_u32(&mut plain)?;
    if count > HEADERS_MAX {
        return Err(format!("{count} headers exceed the limit of {HEADERS_MAX}"));
    }
    (0..count)
        .map(|_| Ok((read_string(&mut plain)?, read_string(&mut plain)?)))
        .collect()
}

/// Reads a length-prefixed string.
fn read_string(plain: &mut &[u8]) -> Result<String, String> {
    let length = usize::try_from(read_u32(plain)?).unwrap_or(usize::MAX);
    let (word, rest) = plain
        .split_at_checked(length)
        .ok_or("header is longer than its frame")?;
    *plain = rest;
    Ok(String::from_utf8_lossy(word).into_owned())
}

/// Returns the header compression dictionary (draft-mbelshe-httpbis-spdy-00, section 2.6.10.1).
fn dictionary() -> Vec<u8> {
    let mut all = Vec::new();
    for word in DICTIONARY_WORDS
        .split_whitespace()
        .chain(DICTIONARY_MORE_WORDS)
    {
        all.put_u32(u32::try_from(word.len()).unwrap_or(u32::MAX));
        all.put_slice(word.as_bytes());
    }
    all.put_slice(DICTIONARY_TAIL.as_bytes());
    all
}

/// Builds a SYN_REPLY. All header blocks share one zlib stream, so only the first has the zlib
/// header.
pub(super) fn syn_reply(stream: u32, is_first: bool) -> Bytes {
    let begin: &[u8] = if is_first { &ZLIB_HEADER } else { &[] };
    control_frame(
        SYN_REPLY,
        &[&stream.to_be_bytes(), begin, &EMPTY_HEADER_BLOCK],
    )
}

/// Builds a RST_STREAM that refuses a stream.
pub(super) fn refuse_stream(stream: u32) -> Bytes {
    let parts: [&[u8]; 2] = [&stream.to_be_bytes(), &REFUSED_STREAM.to_be_bytes()];
    control_frame(RST_STREAM, &parts)
}

/// Builds a data frame.
pub(super) fn data_frame(stream: u32, bytes: &[u8], is_last: bool) -> Bytes {
    build_frame(stream, if is_last { FIN } else { 0 }, &[bytes])
}

fn control_frame(kind: u32, parts: &[&[u8]]) -> Bytes {
    build_frame(CONTROL + kind, 0, parts)
}

fn build_frame(first: u32, flags: u32, parts: &[&[u8]]) -> Bytes {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + length);
    frame.put_u32(first);
    // Payloads are far below the 16 MiB frame limit.
    frame.put_u32(flags | (u32::try_from(length).unwrap_or(u32::MAX) & LENGTH_MASK));
    parts.iter().for_each(|part| frame.put_slice(part));
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The header blocks of two streams, compressed consecutively by zlib: port 8080, requestid 0,
    /// and streamtype error and data.
    const HEADER_BLOCKS: [&[u8]; 2] = [
        b"\x78\xf9\xe3\xc6\xa7\xc2\x02\x25\x3a\x48\xf9\x5b\x04\x4e\xea\x16\x06\x16\x06\x40\x9a\xb3\x08\x12\x5f\x99\
          \xa0\x74\xcc\x68\x00\x4e\x89\x25\x45\xa9\x89\xb9\xd0\xc2\x86\x35\x15\x14\x15\x00\x00\x00\x00\xff\xff",
        b"\x22\x53\x33\xa8\xa4\x4a\x04\x00\x00\x00\xff\xff",
    ];

    fn syn_stream_bytes(stream: u32, compressed: &[u8]) -> Bytes {
        let parts: [&[u8]; 3] = [&stream.to_be_bytes(), &[0; 6], compressed];
        control_frame(SYN_STREAM, &parts)
    }

    fn syn_stream(stream: u32, kind: &str) -> SpdyFrame {
        let headers = [("port", "8080"), ("requestid", "0"), ("streamtype", kind)];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        SpdyFrame::SynStream(stream, headers.to_vec())
    }

    #[test]
    fn decodes_kubectl_frames_split_at_any_point() {
        let ping = control_frame(PING, &[&[0, 0, 0, 1]]);
        let frames = [
            syn_stream_bytes(1, HEADER_BLOCKS[0]),
            data_frame(1, b"", true),
            control_frame(4, &[&[0; 4]]),
            syn_stream_bytes(3, HEADER_BLOCKS[1]),
            data_frame(3, b"GET /", false),
            ping.clone(),
            refuse_stream(3),
            control_frame(GOAWAY, &[&[0; 8]]),
        ];
        let expected = [
            syn_stream(1, "error"),
            SpdyFrame::Data(1, Bytes::new(), true),
            syn_stream(3, "data"),
            SpdyFrame::Data(3, Bytes::from_static(b"GET /"), false),
            SpdyFrame::Ping(ping),
            SpdyFrame::Reset(3),
            SpdyFrame::GoAway,
        ];
        for size in [1, 7, 1_000] {
            let mut reader = SpdyDecoder::default();
            let mut output = Vec::new();
            for chunk in frames.concat().chunks(size) {
                reader.push(chunk);
                while let Some(one) = reader.next().unwrap() {
                    output.push(one);
                }
            }
            assert_eq!(output, expected, "in pieces of {size}");
        }
    }

    #[test]
    fn invalid_frames_are_errors() {
        for (bytes, words) in [
            (
                &b"\x80\x02\x00\x01\x00\x00\x00\x00"[..],
                "unsupported SPDY version",
            ),
            (b"\x80\x03\x00\x01\x00\xff\xff\xff", "16777215 bytes"),
            (b"\x00\x00\x00\x01\x00\xff\xff\xff", "16777215 bytes"),
            (b"\x80\x03\x00\x01\x00\x00\x00\x00", "truncated frame"),
            (
                b"\x80\x03\x00\x01\x00\x00\x00\x04\x00\x00\x00\x01",
                "without headers",
            ),
            (&syn_stream_bytes(1, b"\x78")[..], "invalid header block"),
            (
                &syn_stream_bytes(1, b"\x78\x01\xff\xff\xff\xff")[..],
                "invalid header block",
            ),
        ] {
            let mut reader = SpdyDecoder::default();
            reader.push(bytes);
            let error = reader.next().unwrap_err();
            assert!(error.contains(words), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn replies_form_one_zlib_stream() {
        let mut client = SpdyDecoder::default();
        for (stream, is_first) in [(1, true), (3, false), (5, false)] {
            let reply = syn_reply(stream, is_first);
            assert_eq!(
                reply[..8],
                [0x80, 3, 0, 2, 0, 0, 0, if is_first { 20 } else { 18 }]
            );
            assert_eq!(client.decode_headers(&reply[12..]), Ok(Vec::new()));
        }
    }
}
