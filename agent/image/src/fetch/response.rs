//! Interprets HTTP responses and builds conditional and range requests (RFC 9110).

use std::time::Duration;

use http::header::{
    CONTENT_LENGTH, CONTENT_RANGE, DATE, ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH, LAST_MODIFIED,
    LOCATION, RETRY_AFTER,
};
use http::{HeaderMap, HeaderName, StatusCode};
use jiff::fmt::rfc2822::DateTimeParser;
use serde::{Deserialize, Serialize};

use super::error::FetchError;

/// The HTTP validators (`ETag`, `Last-Modified`) that identify a version of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HttpValidators {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_modified: Option<String>,
}

impl HttpValidators {
    /// Reads the validators from response headers.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        Self {
            etag: header_str(headers, ETAG).map(str::to_owned),
            last_modified: header_str(headers, LAST_MODIFIED).map(str::to_owned),
        }
    }

    /// Whether the server sent no validator.
    pub(crate) const fn is_empty(&self) -> bool {
        self.etag.is_none() && self.last_modified.is_none()
    }

    /// Returns the headers of a conditional request, which fetches the file only if it has changed.
    pub(crate) fn conditional_headers(&self) -> Vec<(HeaderName, &str)> {
        let etag = self.etag.as_deref().map(|etag| (IF_NONE_MATCH, etag));
        let since = self.last_modified.as_deref();
        let since = since.map(|since| (IF_MODIFIED_SINCE, since));
        etag.into_iter().chain(since).collect()
    }

    /// Returns the `If-Range` value for resuming this exact version. A weak ETag is not used, since
    /// versions with different bytes may share it.
    pub(crate) fn if_range(&self) -> Option<&str> {
        let strong = self.etag.as_deref().filter(|etag| !etag.starts_with("W/"));
        strong.or(self.last_modified.as_deref())
    }
}

/// What to do after a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DownloadAction {
    /// The response body is the whole file. The value is the file's size, if known.
    Start(Option<u64>),
    /// The response body is the rest of the file. The value is the file's total size, if known.
    Resume(Option<u64>),
    /// The server cannot resume from the requested offset, so the download must start over.
    Restart,
    /// The cached copy is current.
    NotModified,
    /// A redirect to this location.
    Redirect(String),
}

/// Decides what to do after a response, given that `received` bytes have already been downloaded.
///
/// # Errors
/// The response has an unexpected status.
pub(crate) fn classify(
    status: StatusCode,
    headers: &HeaderMap,
    received: u64,
) -> Result<DownloadAction, FetchError> {
    let refused = status_error(status, headers);
    match status {
        StatusCode::OK => Ok(DownloadAction::Start(
            header_str(headers, CONTENT_LENGTH).and_then(|length| length.parse().ok()),
        )),
        StatusCode::PARTIAL_CONTENT => {
            let range = header_str(headers, CONTENT_RANGE).and_then(parse_content_range);
            let total = range.filter(|(from, _)| *from == received);
            Ok(total.map_or(DownloadAction::Restart, |(_, total)| {
                DownloadAction::Resume(total)
            }))
        }
        StatusCode::RANGE_NOT_SATISFIABLE if received > 0 => Ok(DownloadAction::Restart),
        StatusCode::NOT_MODIFIED => Ok(DownloadAction::NotModified),
        StatusCode::MOVED_PERMANENTLY
        | StatusCode::FOUND
        | StatusCode::SEE_OTHER
        | StatusCode::TEMPORARY_REDIRECT
        | StatusCode::PERMANENT_REDIRECT => {
            let location = header_str(headers, LOCATION).ok_or(refused)?;
            Ok(DownloadAction::Redirect(location.to_owned()))
        }
        _ => Err(refused),
    }
}

/// Returns the error for a response with an unexpected status.
fn status_error(status: StatusCode, headers: &HeaderMap) -> FetchError {
    let is_busy = [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
    ]
    .contains(&status);
    if is_busy && let Some(after) = retry_after(headers) {
        return FetchError::RetryLater { status, after };
    }
    FetchError::HttpStatus(status.into())
}

/// Parses `Retry-After`: a number of seconds, or a date by the server's clock.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    if let Ok(seconds) = header_str(headers, RETRY_AFTER)?.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let time = |name| {
        DateTimeParser::new()
            .parse_timestamp(header_str(headers, name)?)
            .ok()
    };
    time(RETRY_AFTER)?
        .duration_since(time(DATE)?)
        .try_into()
        .ok()
}

/// Parses a `Content-Range` such as `bytes 100-199/200` into the start offset and the total size.
fn parse_content_range(text: &str) -> Option<(u64, Option<u64>)> {
    let (part, total) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (from, _to) = part.split_once('-')?;
    Some((from.parse().ok()?, total.parse().ok()))
}

fn header_str(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn responses_are_classified() {
        let found = |code: u16, name: HeaderName, value: &'static str, received| {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            let next = classify(StatusCode::from_u16(code).unwrap(), &headers, received);
            next.map_err(|problem| problem.to_string())
        };
        let elsewhere = DownloadAction::Redirect("/b".to_owned());
        for (code, name, value, received, expected) in [
            (
                200,
                CONTENT_LENGTH,
                "7",
                0,
                Ok(DownloadAction::Start(Some(7))),
            ),
            (200, ETAG, "\"a\"", 5, Ok(DownloadAction::Start(None))),
            (
                206,
                CONTENT_RANGE,
                "bytes 5-9/10",
                5,
                Ok(DownloadAction::Resume(Some(10))),
            ),
            (
                206,
                CONTENT_RANGE,
                "bytes 5-9/*",
                5,
                Ok(DownloadAction::Resume(None)),
            ),
            (
                206,
                CONTENT_RANGE,
                "bytes 4-9/10",
                5,
                Ok(DownloadAction::Restart),
            ),
            (206, ETAG, "\"a\"", 5, Ok(DownloadAction::Restart)),
            (416, ETAG, "\"a\"", 5, Ok(DownloadAction::Restart)),
            (304, ETAG, "\"a\"", 0, Ok(DownloadAction::NotModified)),
            (302, LOCATION, "/b", 0, Ok(elsewhere.clone())),
            (308, LOCATION, "/b", 3, Ok(elsewhere)),
            (302, ETAG, "\"a\"", 0, Err("the server returned 302 Found")),
            (
                204,
                ETAG,
                "\"a\"",
                0,
                Err("the server returned 204 No Content"),
            ),
        ] {
            let expected = expected.map_err(str::to_owned);
            assert_eq!(
                found(code, name, value, received),
                expected,
                "{code} {value}"
            );
        }
    }

    #[test]
    fn only_a_strong_validator_resumes_a_download() {
        let stamp = |etag: Option<&str>, since: Option<&str>| HttpValidators {
            etag: etag.map(str::to_owned),
            last_modified: since.map(str::to_owned),
        };
        for (stamp, rest, requested) in [
            (stamp(Some("\"a\""), Some("Mon")), Some("\"a\""), 2),
            (stamp(Some("W/\"a\""), Some("Mon")), Some("Mon"), 2),
            (stamp(Some("W/\"a\""), None), None, 1),
            (stamp(None, None), None, 0),
        ] {
            assert_eq!(
                (stamp.if_range(), stamp.conditional_headers().len()),
                (rest, requested)
            );
        }
    }

    #[test]
    fn retry_after_extends_the_delay_or_ends_the_retries() {
        for (code, value, expected_s) in [
            (429, "20", Some(20)),
            (429, "0", Some(5)),
            (429, "soon", Some(5)),
            (503, "Fri, 15 Jan 2027 08:00:30 GMT", Some(30)),
            (503, "Fri, 15 Jan 2027 07:00:00 GMT", Some(5)),
            (429, "3600", None),
            (404, "20", None),
        ] {
            let headers = [
                (RETRY_AFTER, value),
                (DATE, "Fri, 15 Jan 2027 08:00:00 GMT"),
            ];
            let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
            let status = StatusCode::from_u16(code).unwrap();
            let error = classify(status, &HeaderMap::from_iter(headers), 0).unwrap_err();
            let delay = error.retry_delay(Duration::from_secs(5));
            assert_eq!(delay, expected_s.map(Duration::from_secs), "{code} {value}");
        }
    }
}
