//! The request type that services receive, and plain-text responses.

use std::net::SocketAddr;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::body::MesosBody;
use crate::owner::SocketOwner;

/// An HTTP response.
pub type MesosResponse = http::Response<MesosBody>;

/// An HTTP request with its complete body.
#[derive(Clone, Debug)]
pub struct MesosRequest {
    /// The method. HEAD appears as GET, and the response is sent without its body.
    pub method: Method,
    /// The raw path, with percent-escapes and any trailing slash.
    pub path: String,
    /// The query string.
    pub query: Option<String>,
    /// All headers, with lower-case names.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
    /// The client's address.
    pub peer: SocketAddr,
    /// The local address of the connection.
    pub local: SocketAddr,
    /// True if the connection is encrypted.
    pub tls: bool,
    /// The owner of the client's socket at accept time. `None` if the client is on another host or
    /// had already closed the socket.
    pub owner: Option<SocketOwner>,
}

impl MesosRequest {
    /// Returns the first header with this case-insensitive name, or `None` if it is missing or not
    /// text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Returns a plain-text response. An empty message gives a response without body or content type.
pub fn text(status: StatusCode, message: impl Into<String>) -> MesosResponse {
    let message = message.into();
    let is_empty = message.is_empty();
    let mut response = MesosResponse::new(MesosBody::full(message));
    *response.status_mut() = status;
    if !is_empty {
        let plain = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, plain);
    }
    response
}
