//! The files of the web console, embedded in the binary, and their HTTP responses.
//!
//! It does no I/O and knows no user: the files are public, and the pages use the API like any other
//! client. Only the binary links this crate, so a changed file does not rebuild the API server.
//!
//! Start with `static/main.js`. `build.rs` embeds every file under `static/`.
//!
//! Unit tests cover the responses. The pages are tested in a browser (`e2e/console`).

use std::hash::{DefaultHasher, Hasher as _};
use std::io::Read as _;
use std::sync::OnceLock;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use http::{HeaderMap, Response, StatusCode, header};

/// Each file's path below `static/`, and its content.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// Each file's ETag and compressed content, computed at its first request.
static PREPARED: [OnceLock<(String, Bytes)>; FILES.len()] =
    [const { OnceLock::new() }; FILES.len()];

/// The pages load only their own files, and cannot turn a string into markup or code.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
     connect-src 'self'; img-src 'self'; frame-ancestors 'none'; base-uri 'none'; \
     form-action 'none'; require-trusted-types-for 'script'";

/// Returns the response for a path below `/console/`, or `None` if there is no such file.
#[must_use]
pub fn file_response(
    path: &str,
    request_headers: &HeaderMap,
    accepts_gzip: bool,
) -> Option<Response<Bytes>> {
    let path = if path.is_empty() { "index.html" } else { path };
    let index = FILES.iter().position(|(own, _)| *own == path)?;
    let content = FILES[index].1;
    let (etag, compressed) = PREPARED[index].get_or_init(|| prepare(content));
    let response = Response::builder()
        .header(header::CONTENT_TYPE, content_type(path)?)
        .header(header::ETAG, etag)
        // The URLs stay the same in the next release, so a browser must revalidate.
        .header(header::CACHE_CONTROL, "no-cache")
        .header(header::VARY, "Accept-Encoding")
        .header(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header("cross-origin-opener-policy", "same-origin");
    let cached = request_headers.get(header::IF_NONE_MATCH);
    let cached = cached.and_then(|etags| etags.to_str().ok());
    let response = if cached.is_some_and(|etags| etags.contains(etag)) {
        response.status(StatusCode::NOT_MODIFIED).body(Bytes::new())
    } else if accepts_gzip {
        let response = response.header(header::CONTENT_ENCODING, "gzip");
        response.body(compressed.clone())
    } else {
        response.body(Bytes::from_static(content))
    };
    response.ok()
}

fn prepare(content: &[u8]) -> (String, Bytes) {
    let mut hasher = DefaultHasher::new();
    hasher.write(content);
    let mut compressed = Vec::new();
    GzEncoder::new(content, Compression::default())
        .read_to_end(&mut compressed)
        .expect("reading from memory does not fail");
    // Weak, because both encodings share it.
    (format!("W/\"{:016x}\"", hasher.finish()), compressed.into())
}

fn content_type(path: &str) -> Option<&'static str> {
    match path.rsplit_once('.')?.1 {
        "html" => Some("text/html; charset=utf-8"),
        "js" => Some("text/javascript; charset=utf-8"),
        "css" => Some("text/css; charset=utf-8"),
        "svg" => Some("image/svg+xml"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn every_file_is_served_in_both_encodings() {
        for (path, content) in FILES {
            let get = |gzip| file_response(path, &HeaderMap::new(), gzip);
            let plain = get(false).unwrap_or_else(|| panic!("{path} has no content type"));
            assert_eq!(plain.body(), content, "{path}");
            assert_eq!(plain.headers()["x-content-type-options"], "nosniff");
            let mut unpacked = Vec::new();
            GzDecoder::new(&get(true).unwrap().body()[..])
                .read_to_end(&mut unpacked)
                .unwrap();
            assert_eq!(unpacked, *content, "{path}");
        }
    }

    #[test]
    fn an_etag_matches_only_its_own_file() {
        let first = file_response("api.js", &HeaderMap::new(), false).unwrap();
        let etag = first.headers()[header::ETAG].clone();
        let cached = HeaderMap::from_iter([(header::IF_NONE_MATCH, etag)]);
        let again = file_response("api.js", &cached, true).unwrap();
        assert_eq!((again.status().as_u16(), again.body().len()), (304, 0));
        let other = file_response("api/stream.js", &cached, true).unwrap();
        assert_eq!(other.status(), 200);
    }

    #[test]
    fn other_paths_have_no_file() {
        for path in ["api", "/api.js", "../Cargo.toml", "api/../api.js", "API.JS"] {
            let response = file_response(path, &HeaderMap::new(), false);
            assert!(response.is_none(), "{path}");
        }
    }
}
