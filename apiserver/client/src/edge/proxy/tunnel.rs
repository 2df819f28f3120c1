//! `CONNECT`: asks an HTTP proxy for a way to a server (RFC 9110, 9.3.6).

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::ProxyStream;
use crate::proxy::Proxy;

/// Longest head of an answer.
const HEAD_MAX: usize = 16 << 10;

/// The value of `Proxy-Authorization`, if the proxy has credentials.
pub(super) fn authorization(proxy: &Proxy) -> Option<HeaderValue> {
    let code = STANDARD.encode(proxy.credentials.as_ref()?);
    let mut value = HeaderValue::try_from(format!("Basic {code}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Asks for a way to the server. What is returned is the proxy's refusal.
pub(super) async fn open(
    wire: &mut ProxyStream,
    proxy: &Proxy,
    host: &str,
    port: u16,
) -> io::Result<Option<String>> {
    let mut request = format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n");
    if let Some(value) = authorization(proxy)
        && let Ok(value) = value.to_str()
    {
        request.push_str(&format!("Proxy-Authorization: {value}\r\n"));
    }
    request.push_str("\r\n");
    wire.write_all(request.as_bytes()).await?;
    wire.flush().await?;
    // Byte by byte: what follows the head belongs to the server.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() == HEAD_MAX {
            return Ok(Some("its answer is no HTTP".to_owned()));
        }
        head.push(wire.read_u8().await?);
    }
    Ok(refusal(&String::from_utf8_lossy(&head)))
}

/// What the first line says, unless it is a success.
fn refusal(head: &str) -> Option<String> {
    let line = head.lines().next().unwrap_or_default();
    let (version, status) = line.split_once(' ').unwrap_or((line, ""));
    if !version.starts_with("HTTP/1.") {
        return Some("its answer is no HTTP".to_owned());
    }
    (!status.starts_with('2')).then(|| status.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_success_opens_the_way() {
        for (head, expected) in [
            ("HTTP/1.1 200 Connection established\r\n\r\n", None),
            ("HTTP/1.0 204\r\n\r\n", None),
            (
                "HTTP/1.1 407 Proxy Authentication Required\r\nA: b\r\n\r\n",
                Some("407 Proxy Authentication Required"),
            ),
            ("SSH-2.0-x\r\n\r\n", Some("its answer is no HTTP")),
        ] {
            assert_eq!(refusal(head).as_deref(), expected, "{head}");
        }
    }
}
