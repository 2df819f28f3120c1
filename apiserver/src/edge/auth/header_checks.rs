//! Validates the `Host` and `Authorization` headers. Duplicates are rejected, because a proxy and
//! this server might pick different ones.

use http::{HeaderMap, HeaderName, HeaderValue, Version, header};
use stoa_objects::status::StatusError;

/// Checks the `Host` header by RFC 9112 §3.2: HTTP/1.1 requires it, and there may be only one.
///
/// # Errors
/// 400.
pub(crate) fn check_host(version: Version, headers: &HeaderMap) -> Result<(), StatusError> {
    let host = single_header(headers, &header::HOST);
    let host =
        host.map_err(|_two| StatusError::bad_request("the request has several Host headers"))?;
    if host.is_none() && version == Version::HTTP_11 {
        return Err(StatusError::bad_request("the request has no Host header"));
    }
    Ok(())
}

/// Returns the `Authorization` header, if any. A value that is not ASCII is returned as empty.
///
/// # Errors
/// 401 if there are several.
pub(crate) fn credentials(headers: &HeaderMap) -> Result<Option<&str>, StatusError> {
    let value = single_header(headers, &header::AUTHORIZATION);
    let value = value.map_err(|_two| StatusError::unauthorized())?;
    Ok(value.map(|value| value.to_str().unwrap_or_default()))
}

/// The header occurs more than once.
struct DuplicateHeader;

fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a HeaderValue>, DuplicateHeader> {
    let mut all = headers.get_all(name).iter();
    match (all.next(), all.next()) {
        (value, None) => Ok(value),
        (_, Some(_)) => Err(DuplicateHeader),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
            headers.append(HeaderName::from_static(name), value);
        }
        headers
    }

    #[test]
    fn hosts() {
        for (version, lines, is_good) in [
            (Version::HTTP_11, &[("host", "x")][..], true),
            (Version::HTTP_11, &[], false),
            (Version::HTTP_11, &[("host", "x"), ("host", "x")], false),
            (Version::HTTP_10, &[], true),
            (Version::HTTP_2, &[], true),
            (Version::HTTP_2, &[("host", "x"), ("host", "y")], false),
        ] {
            let found = check_host(version, &headers(lines)).map_err(|failure| failure.code());
            let expected = if is_good { Ok(()) } else { Err(400) };
            assert_eq!(found, expected, "{version:?} {lines:?}");
        }
    }

    #[test]
    fn authorization() {
        for (lines, expected) in [
            (&[][..], Ok(None)),
            (&[("authorization", "Bearer x")], Ok(Some("Bearer x"))),
            (&[("authorization", "é")], Ok(Some(""))),
            (
                &[("authorization", "Bearer x"), ("authorization", "Bearer x")],
                Err(401),
            ),
        ] {
            let headers = headers(lines);
            let found = credentials(&headers).map_err(|failure| failure.code());
            assert_eq!(found, expected, "{lines:?}");
        }
    }
}
