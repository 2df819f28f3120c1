//! A raw HTTP/1.1 client. It sends exactly the bytes that a test specifies, and exposes a streamed
//! response chunk by chunk.

use std::fmt;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::{TestError, TestResult, wait};

/// Response timeout. The server delays a 503 by a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum chunk size, far above any record in these tests.
const CHUNK_MAX: usize = 1 << 30;

/// An HTTP request in which a test can make any part invalid.
#[derive(Clone, Debug)]
pub struct RawHttpRequest {
    /// The HTTP method, usually `POST`.
    pub method: String,
    /// Path and query.
    pub path: String,
    /// Headers. `Host` and `Content-Length` are added when sending.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl RawHttpRequest {
    /// Creates a request without extra headers.
    #[must_use]
    pub fn new(method: &str, path: &str, body: Vec<u8>) -> Self {
        Self {
            method: method.to_owned(),
            path: path.to_owned(),
            headers: Vec::new(),
            body,
        }
    }

    /// Sets a header, replacing any of the same name.
    #[must_use]
    pub fn with_header(self, name: &str, value: &str) -> Self {
        let mut request = self.without_header(name);
        request.headers.push((name.to_owned(), value.to_owned()));
        request
    }

    /// Removes a header.
    #[must_use]
    pub fn without_header(mut self, name: &str) -> Self {
        self.headers
            .retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        self
    }

    /// Serialises the request.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut text = format!("{} {} HTTP/1.1\r\nHost: stoa\r\n", self.method, self.path);
        for (name, value) in &self.headers {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        text.push_str(&format!("Content-Length: {}\r\n\r\n", self.body.len()));
        let mut bytes = text.into_bytes();
        bytes.extend_from_slice(&self.body);
        bytes
    }
}

/// Status and headers of a response.
#[derive(Clone, Debug)]
pub struct RawResponseHead {
    /// The status.
    pub status: u16,
    headers: Vec<(String, String)>,
}

impl RawResponseHead {
    /// The value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut all = self.headers.iter();
        let found = all.find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    /// Returns true if the body uses chunked transfer encoding.
    #[must_use]
    pub fn is_chunked(&self) -> bool {
        self.header("transfer-encoding")
            .is_some_and(|value| value.eq_ignore_ascii_case("chunked"))
    }
}

impl fmt::Display for RawResponseHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.status)?;
        for (name, value) in &self.headers {
            writeln!(f, "{name}: {value}")?;
        }
        Ok(())
    }
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct RawHttpResponse {
    /// Status and headers.
    pub head: RawResponseHead,
    /// The body.
    pub body: Vec<u8>,
}

impl RawHttpResponse {
    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Checks the status.
    ///
    /// # Errors
    /// Fails with the actual status and body.
    pub fn expect_status(self, status: u16) -> TestResult<Self> {
        if self.head.status == status {
            return Ok(self);
        }
        Err(TestError::new(format!(
            "expected status {status}, got {}: {}",
            self.head.status,
            self.text()
        )))
    }
}

/// A connection.
#[derive(Debug)]
pub struct RawHttpConnection(BufReader<TcpStream>);

impl RawHttpConnection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Fails if the connection fails.
    pub async fn open(address: &str) -> TestResult<Self> {
        let stream = TcpStream::connect(address).await;
        let stream =
            stream.map_err(|e| TestError::from(e).context(&format!("connecting to {address}")))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// Fails if the peer has closed the connection.
    pub async fn send(&mut self, bytes: &[u8]) -> TestResult<()> {
        Ok(self.0.write_all(bytes).await?)
    }

    /// Sends a request and reads the complete response.
    ///
    /// # Errors
    /// Fails if there is no valid response in time.
    pub async fn round_trip(&mut self, request: &RawHttpRequest) -> TestResult<RawHttpResponse> {
        self.send(&request.to_bytes()).await?;
        self.response().await
    }

    /// Reads the next complete response.
    ///
    /// # Errors
    /// Fails if there is none in time.
    pub async fn response(&mut self) -> TestResult<RawHttpResponse> {
        let whole = async {
            let head = self.read_head().await?;
            let body = self.read_body(&head).await?;
            Ok(RawHttpResponse { head, body })
        };
        wait::timeout("a response", RESPONSE_TIMEOUT, whole).await?
    }

    /// Reads a response that may be an endless stream. Only the first chunk of a chunked body is
    /// read.
    ///
    /// # Errors
    /// Fails if there is no response in time.
    pub async fn response_start(&mut self) -> TestResult<RawHttpResponse> {
        let part = async {
            let head = self.read_head().await?;
            let body = if head.is_chunked() {
                self.read_chunk().await?.unwrap_or_default()
            } else {
                self.read_body(&head).await?
            };
            Ok(RawHttpResponse { head, body })
        };
        wait::timeout("a response", RESPONSE_TIMEOUT, part).await?
    }

    /// Reads the status line and headers.
    ///
    /// # Errors
    /// Fails if the connection closes or the data is not an HTTP response.
    pub async fn read_head(&mut self) -> TestResult<RawResponseHead> {
        loop {
            let first = self.read_line().await?;
            let status = first
                .strip_prefix("HTTP/1.1 ")
                .and_then(|rest| rest.get(..3)?.parse().ok());
            let status =
                status.ok_or_else(|| TestError::new(format!("invalid status line `{first}`")))?;
            let mut headers = Vec::new();
            loop {
                let line = self.read_line().await?;
                if line.is_empty() {
                    break;
                }
                let (name, value) = line.split_once(':').unwrap_or((&line, ""));
                headers.push((name.to_owned(), value.trim().to_owned()));
            }
            // Skip `100 Continue`.
            if status != 100 {
                return Ok(RawResponseHead { status, headers });
            }
        }
    }

    async fn read_body(&mut self, head: &RawResponseHead) -> TestResult<Vec<u8>> {
        let mut body = Vec::new();
        if head.is_chunked() {
            while let Some(chunk) = self.read_chunk().await? {
                body.extend(chunk);
            }
            return Ok(body);
        }
        match head.header("content-length") {
            Some(length) => {
                body.resize(length.parse()?, 0);
                self.0.read_exact(&mut body).await?;
            }
            // Some clients would wait forever for such a body (rule 3 of the Mesos API reference).
            None => {
                return Err(TestError::new(
                    "the response has no Content-Length and is not chunked",
                ));
            }
        }
        Ok(body)
    }

    /// Reads the next chunk, or returns `None` after the last.
    ///
    /// # Errors
    /// Fails if the connection closes before the last chunk.
    pub async fn read_chunk(&mut self) -> TestResult<Option<Vec<u8>>> {
        let line = self.read_line().await?;
        let digits = line.split(';').next().unwrap_or_default().trim();
        let size = usize::from_str_radix(digits, 16)?;
        if size > CHUNK_MAX {
            return Err(TestError::new(format!("a chunk of {size} bytes")));
        }
        let mut data = vec![0; size];
        self.0.read_exact(&mut data).await?;
        // Skip the chunk's line ending. The last chunk may also have trailers.
        while !self.read_line().await?.is_empty() {}
        Ok((size > 0).then_some(data))
    }

    async fn read_line(&mut self) -> TestResult<String> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).await?;
        match line.strip_suffix(b"\n") {
            Some(line) => Ok(String::from_utf8_lossy(line).trim_end().to_owned()),
            None => Err(TestError::new("the server closed the connection")),
        }
    }

    /// Reads until the server closes the connection, and returns the number of bytes.
    ///
    /// # Errors
    /// Fails if the connection is reset, which callers may treat as a close.
    pub async fn read_to_end(&mut self) -> TestResult<usize> {
        let mut rest = Vec::new();
        Ok(self.0.read_to_end(&mut rest).await?)
    }
}

/// Sends one request on a new connection.
///
/// # Errors
/// Fails if there is no response.
pub async fn round_trip(address: &str, request: &RawHttpRequest) -> TestResult<RawHttpResponse> {
    RawHttpConnection::open(address)
        .await?
        .round_trip(request)
        .await
}
