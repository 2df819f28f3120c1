//! A minimal HTTP/1.1 client codec: request and response heads, and body framing.

use base64::Engine;

/// Size limit of a response head.
const HEAD_MAX: usize = 64 << 10;

/// Builds the `Authorization` value for `user:password`.
pub(crate) fn basic(pair: impl AsRef<[u8]>) -> String {
    let pair = base64::engine::general_purpose::STANDARD.encode(pair);
    format!("Basic {pair}")
}

/// Builds the head of a `POST`, including the final empty line.
pub(crate) fn post(host: &str, path: &str, length: usize, headers: &[(&str, &str)]) -> Vec<u8> {
    let mut head = format!("POST {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n");
    for (name, value) in headers {
        // Strip control characters, so that credentials cannot inject headers.
        let value: String = value.chars().filter(|c| !c.is_control()).collect();
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str("\r\n");
    head.into_bytes()
}

/// The status code and headers of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CallResponseHead {
    /// The status code.
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
}

impl CallResponseHead {
    /// Parses the response head at the start of `bytes`. Returns the head and the offset of the
    /// body, or `None` if the head is incomplete.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Option<(Self, usize)>, String> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
        let Some(end) = end else {
            return if bytes.len() > HEAD_MAX {
                Err("the response headers are too long".to_owned())
            } else {
                Ok(None)
            };
        };
        let text = String::from_utf8_lossy(&bytes[..end]);
        let mut lines = text.split("\r\n");
        let first = lines.next().unwrap_or_default();
        let status = first
            .strip_prefix("HTTP/1.")
            .and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
        let Some(status) = status else {
            return Err(format!(
                "the response is not HTTP/1.1: it starts with {first:?}"
            ));
        };
        let headers = lines.filter_map(|line| {
            let (name, value) = line.split_once(':')?;
            Some((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
        });
        let headers = headers.collect();
        Ok(Some((Self { status, headers }, end + 4)))
    }

    /// Returns the value of a header. `name` must be in lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers
            .find(|(other, _)| other == name)
            .map(|(_, value)| value.as_str())
    }

    /// Whether the server closes the connection after this response.
    pub(crate) fn closes_connection(&self) -> bool {
        let connection = self.header("connection").unwrap_or_default();
        connection.to_ascii_lowercase().contains("close")
    }
}

/// What the body decoder expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyRemainder {
    /// This many bytes of a fixed-length body.
    Length(u64),
    /// A chunk size line.
    ChunkSize,
    /// This many bytes of a chunk, followed by CRLF.
    Chunk(u64),
    /// The CRLF after a chunk.
    ChunkEnd,
    /// The trailer after the last chunk, up to an empty line.
    Trailer,
    /// Everything until the connection closes.
    UntilClose,
    /// No more bytes: the body is complete.
    Nothing,
}

/// Incrementally decodes an HTTP body (fixed length, chunked, or until close).
#[derive(Debug)]
pub(crate) struct HttpBodyDecoder {
    remaining: BodyRemainder,
    line: Vec<u8>,
}

impl HttpBodyDecoder {
    /// Creates a decoder for the body that follows this head.
    pub(crate) fn from_head(head: &CallResponseHead) -> Self {
        let is_chunked = head
            .header("transfer-encoding")
            .is_some_and(|encoding| encoding.to_ascii_lowercase().ends_with("chunked"));
        let length = head.header("content-length").and_then(|l| l.parse().ok());
        let remaining = match length {
            _ if is_chunked => BodyRemainder::ChunkSize,
            _ if head.status == 204 || head.status == 304 => BodyRemainder::Nothing,
            Some(0) => BodyRemainder::Nothing,
            Some(length) => BodyRemainder::Length(length),
            None => BodyRemainder::UntilClose,
        };
        let line = Vec::new();
        Self { remaining, line }
    }

    /// Whether the whole body has arrived.
    pub(crate) fn is_done(&self) -> bool {
        self.remaining == BodyRemainder::Nothing
    }

    /// Whether the body would be complete if the connection closed now.
    pub(crate) fn is_done_at_close(&self) -> bool {
        matches!(
            self.remaining,
            BodyRemainder::Nothing | BodyRemainder::UntilClose
        )
    }

    /// Decodes `bytes` and appends the payload to `out`.
    pub(crate) fn feed(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        while !bytes.is_empty() && !self.is_done() {
            match self.remaining {
                BodyRemainder::UntilClose => {
                    out.extend_from_slice(bytes);
                    bytes = &[];
                }
                BodyRemainder::Length(length) => {
                    let length = take(&mut bytes, length, out);
                    self.remaining = match length {
                        0 => BodyRemainder::Nothing,
                        length => BodyRemainder::Length(length),
                    };
                }
                BodyRemainder::Chunk(length) => {
                    let length = take(&mut bytes, length, out);
                    self.remaining = match length {
                        0 => BodyRemainder::ChunkEnd,
                        length => BodyRemainder::Chunk(length),
                    };
                }
                BodyRemainder::ChunkSize | BodyRemainder::ChunkEnd | BodyRemainder::Trailer => {
                    let (byte, rest) = bytes.split_first().unwrap_or((&0, &[]));
                    bytes = rest;
                    self.line.push(*byte);
                    if *byte == b'\n' {
                        self.end_line()?;
                    } else if self.line.len() > HEAD_MAX {
                        return Err("a line between chunks is too long".to_owned());
                    }
                }
                BodyRemainder::Nothing => {}
            }
        }
        Ok(())
    }

    fn end_line(&mut self) -> Result<(), String> {
        let line = String::from_utf8_lossy(&self.line).trim().to_owned();
        self.line.clear();
        self.remaining = match self.remaining {
            BodyRemainder::ChunkSize => {
                let digits = line.split(';').next().unwrap_or_default().trim();
                match u64::from_str_radix(digits, 16) {
                    Ok(0) => BodyRemainder::Trailer,
                    Ok(size) => BodyRemainder::Chunk(size),
                    Err(_) => return Err(format!("expected the size of a chunk, not {line:?}")),
                }
            }
            BodyRemainder::ChunkEnd => BodyRemainder::ChunkSize,
            BodyRemainder::Trailer if line.is_empty() => BodyRemainder::Nothing,
            BodyRemainder::Trailer => BodyRemainder::Trailer,
            BodyRemainder::Length(_)
            | BodyRemainder::Chunk(_)
            | BodyRemainder::UntilClose
            | BodyRemainder::Nothing => self.remaining,
        };
        Ok(())
    }
}

/// Moves up to `length` bytes from `bytes` to `out`. Returns how many of the `length` bytes have
/// not arrived yet.
fn take(bytes: &mut &[u8], length: u64, out: &mut Vec<u8>) -> u64 {
    let now = usize::try_from(length).map_or(bytes.len(), |length| length.min(bytes.len()));
    let (taken, rest) = bytes.split_at(now);
    out.extend_from_slice(taken);
    *bytes = rest;
    length - now as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_cannot_smuggle_another() {
        let head = post("h:1", "/x", 3, &[("Authorization", "Basic a\r\nX: y")]);
        let head = String::from_utf8(head).unwrap();
        assert!(head.starts_with("POST /x HTTP/1.1\r\nHost: h:1\r\n"));
        assert!(head.ends_with("Content-Length: 3\r\nAuthorization: Basic aX: y\r\n\r\n"));
    }

    #[test]
    fn a_response_head_is_parsed_once_complete() {
        let response = b"HTTP/1.1 307 Temporary Redirect\r\nLocation: //h:1/x\r\nConnection: Close\r\n\r\nrest";
        let end = response.len() - 4;
        for length in 0..end {
            assert_eq!(CallResponseHead::parse(&response[..length]), Ok(None));
        }
        let (head, start) = CallResponseHead::parse(response).unwrap().unwrap();
        assert_eq!(
            (head.status, start, head.closes_connection()),
            (307, end, true)
        );
        assert_eq!(head.header("location"), Some("//h:1/x"));
        assert!(CallResponseHead::parse(b"SSH-2.0-x\r\n\r\n").is_err());
        assert!(CallResponseHead::parse(&vec![b'x'; HEAD_MAX + 1]).is_err());
    }

    #[test]
    fn bodies_are_decoded_from_any_split() {
        for (headers, connection, body) in [
            ("Content-Length: 5", "hello", "hello"),
            (
                "Transfer-Encoding: chunked",
                "3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\nT: x\r\n\r\n",
                "hello",
            ),
            ("Content-Length: 0", "", ""),
        ] {
            let head = format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n");
            let (head, _) = CallResponseHead::parse(head.as_bytes()).unwrap().unwrap();
            for size in 1..=connection.len().max(1) {
                let mut reader = HttpBodyDecoder::from_head(&head);
                let mut out = Vec::new();
                for piece in connection.as_bytes().chunks(size) {
                    assert!(!reader.is_done());
                    reader.feed(piece, &mut out).unwrap();
                }
                assert!(reader.is_done(), "{headers} in pieces of {size}");
                assert_eq!(out, body.as_bytes());
            }
        }
    }

    #[test]
    fn a_body_without_a_length_ends_with_its_connection() {
        let (head, _) = CallResponseHead::parse(b"HTTP/1.1 200 OK\r\n\r\n")
            .unwrap()
            .unwrap();
        let mut body = HttpBodyDecoder::from_head(&head);
        let mut out = Vec::new();
        body.feed(b"hello", &mut out).unwrap();
        assert!(!body.is_done() && body.is_done_at_close());
    }

    #[test]
    fn invalid_chunks_are_rejected() {
        let head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let (head, _) = CallResponseHead::parse(head).unwrap().unwrap();
        for junk in ["x\r\n", "-1\r\n", "\r\n", "11111111111111111\r\n"] {
            let mut body = HttpBodyDecoder::from_head(&head);
            assert!(
                body.feed(junk.as_bytes(), &mut Vec::new()).is_err(),
                "{junk:?}"
            );
        }
    }
}
