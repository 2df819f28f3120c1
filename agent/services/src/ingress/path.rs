//! Request paths. The backend gets the same normal form that chose it, so no spelling of a path
//! reaches what another rule covers.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// Decodes unreserved characters and removes dot segments (RFC 3986, 6.2.2).
///
/// Returns `None` for a relative path, and for a `..` that only some backends would see: beside an
/// encoded slash, a backslash or a path parameter.
pub(crate) fn normalize(path: &str) -> Option<String> {
    let decoded = decode_unreserved(path.strip_prefix('/')?);
    let mut kept: Vec<&str> = Vec::new();
    let mut segments = decoded.split('/').peekable();
    while let Some(segment) = segments.next() {
        match segment {
            "." | ".." => {
                if segment == ".." {
                    kept.pop();
                }
                if segments.peek().is_none() {
                    kept.push("");
                }
            }
            _ if hides_parent(segment) => return None,
            _ => kept.push(segment),
        }
    }
    Some(format!("/{}", kept.join("/")))
}

/// Whether [`normalize`] returns the path as it is. Nearly all paths are that simple.
pub(crate) fn is_plain(path: &str) -> bool {
    path.starts_with('/') && !path.contains('%') && !path.contains("..") && !path.contains("/.")
}

/// Returns the path that nginx matches: decoded, with merged slashes and without dot segments.
///
/// Returns `None` where nginx refuses it, and for a final line feed, before which only nginx's `$` matches.
pub(crate) fn decode(path: &str) -> Option<Cow<'_, [u8]>> {
    if is_plain(path) && !path.contains("//") {
        return Some(path.as_bytes().into());
    }
    let bytes = Vec::from_iter(percent_decode_str(path));
    let has_invalid_escape = bytes.len() + 2 * path.matches('%').count() != path.len();
    if has_invalid_escape || bytes.contains(&0) || bytes.ends_with(b"\n") {
        return None;
    }
    let mut decoded = Vec::new();
    let mut is_directory = true;
    for segment in bytes.split(|byte| *byte == b'/') {
        is_directory = matches!(segment, b"" | b"." | b"..");
        if segment == b".." {
            decoded.truncate(decoded.iter().rposition(|byte| *byte == b'/')?);
        } else if !is_directory {
            decoded.push(b'/');
            decoded.extend(segment);
        }
    }
    decoded.extend(is_directory.then_some(b'/'));
    Some(decoded.into())
}

/// Decodes and merges slashes and backslashes, and drops `;` parameters, as some backends do. Returns
/// `None` if that changes nothing.
pub(crate) fn with_plain_slashes(path: &str) -> Option<String> {
    if !path.contains(['%', '\\', ';']) && !path.contains("//") {
        return None;
    }
    let escapes = ["%2F", "%2f", "%5C", "%5c", "\\"].into_iter();
    let decoded = escapes.fold(path.to_owned(), |path, escape| path.replace(escape, "/"));
    let names = elements(&decoded).filter_map(|element| element.split(';').next());
    let kept = names.filter(|name| !["", "."].contains(name));
    let mut merged: String = kept.flat_map(|element| ["/", element]).collect();
    merged.extend(decoded.trim_end_matches('.').ends_with('/').then_some('/'));
    Some(merged).filter(|merged| merged != path)
}

/// Returns the elements by which `Prefix` compares paths.
pub(crate) fn elements(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|element| !element.is_empty())
}

fn decode_unreserved(path: &str) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let hex = part.get(..2);
        let hex = hex.filter(|hex| hex.bytes().all(|digit| digit.is_ascii_hexdigit()));
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                decoded.push(byte.into());
                decoded += &part[2..];
            }
            Some(_) => decoded.extend(["%", part]),
            // A stray percent sign must not form an escape with the characters decoded after it.
            None => decoded.extend(["%25", part]),
        }
    }
    decoded
}

fn hides_parent(segment: &str) -> bool {
    if !segment.contains("..") {
        return false;
    }
    let lower = segment.to_ascii_lowercase();
    let separated = lower.replace("%2f", "/").replace("%5c", "/");
    separated.split(['/', '\\', ';']).any(|part| part == "..")
}
