//! Incremental HTTP/2 frame parser. DATA payloads are passed on in chunks as they arrive; other
//! frames are buffered until complete.

use std::borrow::Cow;

use stoa_http2::frame::{self, HEADER_BYTES, Http2ErrorCode, Http2FrameHeader};

/// The next item parsed from the input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedItem<'a> {
    /// A complete frame other than DATA.
    Frame(Http2FrameHeader, Cow<'a, [u8]>),
    /// The header of a DATA frame, and the payload length that follows in chunks.
    DataHeader(Http2FrameHeader, usize),
    /// A chunk of DATA payload, and whether it is the frame's last.
    DataChunk(Http2FrameHeader, &'a [u8], bool),
}

#[derive(Debug, Default)]
pub(super) struct FrameParser {
    /// Buffer for an incomplete frame.
    buffer: Vec<u8>,
    data_frame: Option<PartialDataFrame>,
}

/// A partly received DATA frame: the payload and padding bytes that remain.
#[derive(Debug)]
struct PartialDataFrame {
    header: Http2FrameHeader,
    data: usize,
    padding: usize,
}

impl FrameParser {
    /// Consumes the next item from `bytes`. Returns `None` if more input is needed.
    pub(super) fn parse<'a>(
        &mut self,
        bytes: &mut &'a [u8],
    ) -> Result<Option<ParsedItem<'a>>, Http2ErrorCode> {
        if let Some(body) = &mut self.data_frame {
            if bytes.is_empty() {
                return Ok(None);
            }
            if body.data > 0 {
                return Ok(Some(body.take_chunk(bytes)));
            }
            let padding = body.padding.min(bytes.len());
            *bytes = &bytes[padding..];
            body.padding -= padding;
            if body.padding > 0 {
                return Ok(None);
            }
            self.data_frame = None;
        }
        if self.buffer.is_empty()
            && let Some(header) = Http2FrameHeader::parse(bytes)
            && let Some((whole, rest)) = bytes.split_at_checked(required_bytes(header)?)
        {
            *bytes = rest;
            return self
                .finish_frame(header, Cow::Borrowed(&whole[HEADER_BYTES..]))
                .map(Some);
        }
        self.reassemble(bytes)
    }

    /// Reassembles a frame that arrives in several reads.
    fn reassemble<'a>(
        &mut self,
        bytes: &mut &'a [u8],
    ) -> Result<Option<ParsedItem<'a>>, Http2ErrorCode> {
        loop {
            let header = Http2FrameHeader::parse(&self.buffer);
            let wanted = header.map_or(Ok(HEADER_BYTES), required_bytes)?;
            if let Some(header) = header
                && self.buffer.len() == wanted
            {
                let mut payload = std::mem::take(&mut self.buffer);
                payload.drain(..HEADER_BYTES);
                return self.finish_frame(header, Cow::Owned(payload)).map(Some);
            }
            if bytes.is_empty() {
                return Ok(None);
            }
            let missing = wanted - self.buffer.len();
            let (more, rest) = bytes.split_at(missing.min(bytes.len()));
            self.buffer.extend_from_slice(more);
            *bytes = rest;
        }
    }

    fn finish_frame<'a>(
        &mut self,
        header: Http2FrameHeader,
        payload: Cow<'a, [u8]>,
    ) -> Result<ParsedItem<'a>, Http2ErrorCode> {
        if header.kind != frame::DATA {
            return Ok(ParsedItem::Frame(header, payload));
        }
        // At most the Pad Length byte of the payload has been read.
        let padding = payload.first().map_or(0, |padding| usize::from(*padding));
        let data = (header.length - payload.len()).checked_sub(padding);
        let data = data.ok_or(Http2ErrorCode::Protocol)?;
        self.data_frame = (data + padding > 0).then_some(PartialDataFrame {
            header,
            data,
            padding,
        });
        Ok(ParsedItem::DataHeader(header, data))
    }
}

impl PartialDataFrame {
    fn take_chunk<'a>(&mut self, bytes: &mut &'a [u8]) -> ParsedItem<'a> {
        let (part, rest) = bytes.split_at(self.data.min(bytes.len()));
        *bytes = rest;
        self.data -= part.len();
        ParsedItem::DataChunk(self.header, part, self.data == 0)
    }
}

/// Returns how many bytes must be buffered: the whole frame, or for DATA everything before the
/// data.
fn required_bytes(header: Http2FrameHeader) -> Result<usize, Http2ErrorCode> {
    let padding = usize::from(header.has(frame::PADDED));
    if header.length > frame::DEFAULT_PAYLOAD_MAX
        || header.kind == frame::DATA && header.length < padding
    {
        return Err(Http2ErrorCode::FrameSize);
    }
    let first = if header.kind == frame::DATA {
        padding
    } else {
        header.length
    };
    Ok(HEADER_BYTES + first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the bytes and joins the chunks of each DATA frame.
    fn parse(bytes: &[u8], sizes: impl Fn(usize) -> usize) -> Result<Vec<String>, Http2ErrorCode> {
        let (mut cutter, mut found) = (FrameParser::default(), Vec::new());
        let (mut rest, mut body, mut turn) = (bytes, Vec::new(), 0);
        while !rest.is_empty() {
            let (mut piece, after) = rest.split_at(sizes(turn).clamp(1, rest.len()));
            (rest, turn) = (after, turn + 1);
            while let Some(piece) = cutter.parse(&mut piece)? {
                match piece {
                    ParsedItem::Frame(head, payload) => {
                        assert_eq!(head.length, payload.len());
                        found.push(format!("{} {payload:?}", head.kind));
                    }
                    ParsedItem::DataHeader(head, data) => {
                        found.push(format!("body {data} of {}", head.length));
                    }
                    ParsedItem::DataChunk(_, part, is_last) => {
                        body.extend_from_slice(part);
                        if is_last {
                            found.push(format!("{:?}", std::mem::take(&mut body)));
                        }
                    }
                }
            }
            assert!(piece.is_empty(), "all of it is taken");
        }
        assert!(cutter.buffer.is_empty(), "nothing is left");
        Ok(found)
    }

    #[test]
    fn frames_split_across_reads_are_parsed() {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, frame::SETTINGS, 0, 0, &[]);
        frame::write(&mut bytes, frame::DATA, 0, 1, b"abc");
        frame::write(&mut bytes, frame::DATA, frame::END_STREAM, 1, b"");
        frame::write(&mut bytes, frame::DATA, frame::PADDED, 3, &[1, 7, 0]);
        frame::write(&mut bytes, frame::DATA, frame::PADDED, 3, &[0]);
        frame::write(&mut bytes, frame::DATA, frame::PADDED, 3, &[2, 0, 0]);
        frame::write(&mut bytes, frame::PING, 0, 0, &[9; 8]);
        let expected = [
            "4 []",
            "body 3 of 3",
            "[97, 98, 99]",
            "body 0 of 0",
            "body 1 of 3",
            "[7]",
            "body 0 of 1",
            "body 0 of 3",
            "6 [9, 9, 9, 9, 9, 9, 9, 9]",
        ];
        for size in 1..=bytes.len() {
            assert_eq!(parse(&bytes, |_| size).unwrap(), expected, "by {size}");
            let uneven = |turn| if turn == 0 { size } else { bytes.len() };
            assert_eq!(parse(&bytes, uneven).unwrap(), expected, "first {size}");
        }
    }

    #[test]
    fn malformed_frames_are_rejected() {
        for (length, kind, flags, expected) in [
            (
                frame::DEFAULT_PAYLOAD_MAX + 1,
                frame::DATA,
                0,
                Http2ErrorCode::FrameSize,
            ),
            (
                frame::DEFAULT_PAYLOAD_MAX + 1,
                frame::HEADERS,
                0,
                Http2ErrorCode::FrameSize,
            ),
            (0, frame::DATA, frame::PADDED, Http2ErrorCode::FrameSize),
            (9, frame::DATA, frame::PADDED, Http2ErrorCode::Protocol),
        ] {
            let mut bytes = Vec::new();
            frame::write_header(&mut bytes, length, kind, flags, 1);
            bytes.push(9);
            for size in [1, 10] {
                assert_eq!(parse(&bytes, |_| size), Err(expected), "{length} of {kind}");
            }
        }
    }
}
