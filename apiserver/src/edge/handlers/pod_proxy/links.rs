//! Rewrites the absolute paths in a proxied page and in a redirect, so that they lead through the
//! proxy again.

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, future, stream};
use http::{HeaderMap, HeaderValue, header};

/// The attributes that hold URLs.
const ATTRIBUTES: [&[u8]; 3] = [b"action=", b"href=", b"src="];

/// A tag is held back until it is complete, or has this size.
const TAG_BYTES_MAX: usize = 16 << 10;

/// Adjusts the headers, and returns the body to send.
pub(super) fn rewrite(prefix: &str, headers: &mut HeaderMap, body: Body) -> Body {
    let location = headers.get(header::LOCATION).map(HeaderValue::as_bytes);
    let location = location.filter(|url| is_absolute_path(url));
    if let Some(Ok(moved)) =
        location.map(|path| HeaderValue::try_from([prefix.as_bytes(), path].concat()))
    {
        headers.insert(header::LOCATION, moved);
    }
    let media = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let is_page = media.is_some_and(|media| media.starts_with(b"text/html"));
    if !is_page || headers.contains_key(header::CONTENT_ENCODING) {
        return body;
    }
    headers.remove(header::CONTENT_LENGTH);
    let prefix = prefix.to_owned();
    let mut pending = Vec::new();
    let chunks = body
        .into_data_stream()
        .map(Some)
        .chain(stream::once(future::ready(None)));
    Body::from_stream(chunks.map(move |chunk| {
        let end = match chunk.transpose()? {
            Some(bytes) => {
                pending.extend_from_slice(&bytes);
                complete_length(&pending)
            }
            None => pending.len(),
        };
        let rewritten = with_prefix(&pending[..end], prefix.as_bytes());
        pending.drain(..end);
        Ok::<_, axum::Error>(Bytes::from(rewritten))
    }))
}

fn is_absolute_path(url: &[u8]) -> bool {
    url.starts_with(b"/") && !url.starts_with(b"//")
}

/// Returns the length of the text without a tag that is still open at its end.
fn complete_length(html: &[u8]) -> usize {
    match html.iter().rposition(|byte| matches!(byte, b'<' | b'>')) {
        Some(start) if html[start] == b'<' && html.len() - start < TAG_BYTES_MAX => start,
        Some(_) | None => html.len(),
    }
}

fn with_prefix(html: &[u8], prefix: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(html.len());
    let mut is_in_tag = false;
    for (n, byte) in html.iter().enumerate() {
        out.push(*byte);
        let follows = |name: &&[u8]| {
            let before = html[..n].strip_suffix(*name);
            before
                .and_then(<[u8]>::last)
                .is_some_and(u8::is_ascii_whitespace)
        };
        match byte {
            b'<' | b'>' => is_in_tag = *byte == b'<',
            b'"' | b'\''
                if is_in_tag
                    && is_absolute_path(&html[n + 1..])
                    && ATTRIBUTES.iter().any(follows) =>
            {
                out.extend_from_slice(prefix);
            }
            _ => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn links_are_rewritten_wherever_a_chunk_ends() {
        let page = r#"<a href="/x">href="/y"</a><img src='/i' data-src="/d"><a href="//h/">1 < 2"#;
        let expected = page.replace("\"/x", "\"/p/x").replace("'/i", "'/p/i");
        for cut in 0..page.len() {
            let (first, second) = page.split_at(cut);
            let chunks = stream::iter([first, second].map(Ok::<_, axum::Error>));
            let mut headers = HeaderMap::from_iter([
                (
                    header::CONTENT_TYPE,
                    HeaderValue::from_static("text/html; charset=utf-8"),
                ),
                (header::LOCATION, HeaderValue::from_static("/next")),
            ]);
            let body = rewrite("/p", &mut headers, Body::from_stream(chunks));
            assert_eq!(body.collect().await.unwrap().to_bytes(), expected, "{cut}");
            assert_eq!(headers[header::LOCATION], "/p/next");
        }
    }
}
