//! Incremental HTTP/2 frame parser. DATA payloads are passed on in chunks as they arrive; other
//! frames are buffered until complete.

use std::borrow::Cow;

use http2::frame::{self, HEAD, Http2ErrorCode, Http2FrameHeader};

/// The next item parsed from the input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedItem<'a> {
    /// A complete frame other than DATA.
    Frame(Http2FrameHeader, Cow<'a, [u8]>),
    /// The header of a DATA frame, and the payload length that follows in chunks.
    Body(Http2FrameHeader, usize),
    /// A chunk of DATA payload, and whether it is the frame's last.
    Part(Http2FrameHeader, &'a [u8], bool),
}

#[derive(Debug, Default)]
pub(super) struct FrameParser {
    /// Buffer for an incomplete frame.
    part: Vec<u8>,
    body: Option<PartialDataFrame>,
}

/// A partly received DATA frame: the payload and padding bytes that remain.
#[derive(Debug)]
struct PartialDataFrame {
    head: Http2FrameHeader,
    data: usize,
    padding: usize,
}

impl FrameParser {
    /// Consumes the next item from `bytes`. Returns `None` if more input is needed.
    pub(super) fn parse<'a>(
        &mut self,
        bytes: &mut &'a [u8],
    ) -> Result<Option<ParsedItem<'a>>, Http2ErrorCode> {
        if let Some(body) = &mut self.body {
            if bytes.is_empty() {
                return Ok(None);
            }
            if body.data > 0 {
                return Ok(Some(body.part(bytes)));
            }
            let padding = body.padding.min(bytes.len());
            *bytes = &bytes[padding..];
            body.padding -= padding;
            if body.padding > 0 {
                return Ok(None);
            }
            self.body = None;
        }
        if self.part.is_empty()
            && let Some(head) = Http2FrameHeader::read(bytes)
            && let Some((whole, rest)) = bytes.split_at_checked(required_bytes(head)?)
        {
            *bytes = rest;
            return self.piece(head, Cow::Borrowed(&whole[HEAD..])).map(Some);
        }
        self.reassemble(bytes)
    }

    /// Reassembles a frame that arrives in several reads.
    fn reassemble<'a>(
        &mut self,
        bytes: &mut &'a [u8],
    ) -> Result<Option<ParsedItem<'a>>, Http2ErrorCode> {
        loop {
            let head = Http2FrameHeader::read(&self.part);
            let wanted = head.map_or(Ok(HEAD), required_bytes)?;
            if let Some(head) = head
                && self.part.len() == wanted
            {
                let mut payload = std::mem::take(&mut self.part);
                payload.drain(..HEAD);
                return self.piece(head, Cow::Owned(payload)).map(Some);
            }
            if bytes.is_empty() {
                return Ok(None);
            }
            let missing = wanted - self.part.len();
            let (more, rest) = bytes.split_at(missing.min(bytes.len()));
            self.part.extend_from_slice(more);
            *bytes = rest;
        }
    }

    fn piece<'a>(
        &mut self,
        head: Http2FrameHeader,
        payload: Cow<'a, [u8]>,
    ) -> Result<ParsedItem<'a>, Http2ErrorCode> {
        if head.kind != frame::DATA {
            return Ok(ParsedItem::Frame(head, payload));
        }
        // At most the Pad Length byte of the payload has been read.
        let padding = payload.first().map_or(0, |padding| usize::from(*padding));
        let data = (head.length - payload.len()).checked_sub(padding);
        let data = data.ok_or(Http2ErrorCode::Protocol)?;
        self.body = (data + padding > 0).then_some(PartialDataFrame {
            head,
            data,
            padding,
        });
        Ok(ParsedItem::Body(head, data))
    }
}

impl PartialDataFrame {
    fn part<'a>(&mut self, bytes: &mut &'a [u8]) -> ParsedItem<'a> {
        let (part, rest) = bytes.split_at(self.data.min(bytes.len()));
        *bytes = rest;
        self.data -= part.len();
        ParsedItem::Part(self.head, part, self.data == 0)
    }
}

/// Returns how many bytes must be buffered: the whole frame, or for DATA everything before the
/// data.
fn required_bytes(head: Http2FrameHeader) -> Result<usize, Http2ErrorCode> {
    let padding = usize::from(head.has(frame::PADDED));
    if head.length > frame::PAYLOAD || head.kind == frame::DATA && head.length < padding {
        return Err(Http2ErrorCode::FrameSize);
    }
    let first = if head.kind == frame::DATA {
        padding
    } else {
        head.length
    };
    Ok(HEAD + first)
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
                    ParsedItem::Body(head, data) => {
                        found.push(format!("body {data} of {}", head.length));
                    }
                    ParsedItem::Part(_, part, is_last) => {
                        body.extend_from_slice(part);
                        if is_last {
                            found.push(format!("{:?}", std::mem::take(&mut body)));
                        }
                    }
                }
            }
            assert!(piece.is_empty(), "all of it is taken");
        }
        assert!(cutter.part.is_empty(), "nothing is left");
        Ok(found)
    }

    #[test]
    fn frames_in_pieces() {
        let mut bytes = Vec::new();
        frame::frame(&mut bytes, frame::SETTINGS, 0, 0, &[]);
        frame::frame(&mut bytes, frame::DATA, 0, 1, b"abc");
        frame::frame(&mut bytes, frame::DATA, frame::END_STREAM, 1, b"");
        frame::frame(&mut bytes, frame::DATA, frame::PADDED, 3, &[1, 7, 0]);
        frame::frame(&mut bytes, frame::DATA, frame::PADDED, 3, &[0]);
        frame::frame(&mut bytes, frame::DATA, frame::PADDED, 3, &[2, 0, 0]);
        frame::frame(&mut bytes, frame::PING, 0, 0, &[9; 8]);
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
    fn frames_that_are_none() {
        for (length, kind, flags, expected) in [
            (
                frame::PAYLOAD + 1,
                frame::DATA,
                0,
                Http2ErrorCode::FrameSize,
            ),
            (
                frame::PAYLOAD + 1,
                frame::HEADERS,
                0,
                Http2ErrorCode::FrameSize,
            ),
            (0, frame::DATA, frame::PADDED, Http2ErrorCode::FrameSize),
            (9, frame::DATA, frame::PADDED, Http2ErrorCode::Protocol),
        ] {
            let mut bytes = Vec::new();
            frame::head(&mut bytes, length, kind, flags, 1);
            bytes.push(9);
            for size in [1, 10] {
                assert_eq!(parse(&bytes, |_| size), Err(expected), "{length} of {kind}");
            }
        }
    }
}
