//! Validates a task's `uris`. The agent runs the same checks before fetching them.

use super::{SemanticValidator, ValueAtPath};
use crate::schema::FieldError;

/// The source of a file to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UriSource<'a> {
    /// An `http` or `https` URL.
    Http(&'a str),
    /// An absolute path on the agent.
    Local(&'a str),
}

impl SemanticValidator {
    pub(super) fn uris(&mut self, uris: &ValueAtPath<'_>) {
        for uri in uris.items() {
            let value = uri.field("value");
            let output = uri.field("output");
            let address = value.text().unwrap_or("/-");
            if let Err(reason) = parse_source(address) {
                // A URL may contain a password.
                let redacted_address = redacted(address).into();
                self.errors
                    .push(FieldError::invalid(value.path, &redacted_address, &reason));
            } else if output.value.is_null()
                && output_path_error(default_file_name(address)).is_some()
            {
                let reason = "the URL does not end in a file name; set the name to store it under";
                self.errors
                    .push(FieldError::required(output.path.clone(), reason));
            }
            if let Some(reason) = output.text().and_then(output_path_error) {
                self.invalid(&output, reason);
            }
            let digest = uri.field("digest");
            if digest.text().is_some_and(|text| sha256_hex(text).is_none()) {
                let reason = "a digest must be sha256: followed by the 64 hexadecimal digits that \
                     sha256sum prints";
                self.invalid(&digest, reason);
            }
        }
    }
}

/// Parses an address into its source.
///
/// # Errors
/// The address is invalid or unsupported. The message says what is supported.
pub fn parse_source(address: &str) -> Result<UriSource<'_>, String> {
    // Mesos also strips leading spaces.
    let address = address.trim_start();
    // Java writes `file:/path`.
    let java_path = address.strip_prefix("file:");
    if let Some(path) = java_path.filter(|path| path.starts_with('/') && !path.starts_with("//")) {
        return Ok(UriSource::Local(path));
    }
    let Some((scheme, rest)) = scheme(address) else {
        let reason = "is neither a URL nor an absolute path on the agent, such as /opt/app.tgz";
        let is_path = address.starts_with('/');
        return if is_path {
            Ok(UriSource::Local(address))
        } else {
            Err(reason.to_owned())
        };
    };
    let scheme = scheme.to_ascii_lowercase();
    match scheme.as_str() {
        "http" | "https" if netloc(rest).is_empty() => Err("has no host".to_owned()),
        "http" | "https" => Ok(UriSource::Http(address)),
        "file" => {
            let path = rest.strip_prefix("localhost").unwrap_or(rest);
            let is_full = path.starts_with('/').then_some(UriSource::Local(path));
            is_full.ok_or_else(|| "a file URL must have the form file:///FULL/PATH".to_owned())
        }
        _ => Err(format!(
            "{scheme} is not supported; use https, http, file or a path on the agent{}",
            scheme_hint(&scheme)
        )),
    }
}

/// Suggests an alternative for an unsupported scheme.
fn scheme_hint(scheme: &str) -> &'static str {
    match scheme {
        "hdfs" | "viewfs" | "webhdfs" | "swebhdfs" => {
            ". HDFS serves files over http: http://NAMENODE:9870/webhdfs/v1/PATH?op=OPEN"
        }
        "s3" | "s3a" | "s3n" | "gs" | "abfs" | "abfss" | "wasb" | "wasbs" | "oss" => {
            ". Object stores also serve files over https, for example with a presigned URL"
        }
        _ => "",
    }
}

/// Splits `https://host/path` after its scheme. Returns `None` if there is no scheme.
fn scheme(address: &str) -> Option<(&str, &str)> {
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.');
    let split = address.split_once("://");
    split.filter(|(scheme, _)| !scheme.is_empty() && scheme.bytes().all(inner))
}

/// Returns the `user@host:port` part.
fn netloc(rest: &str) -> &str {
    rest.split(['/', '?', '#']).next().unwrap_or_default()
}

/// Returns the default file name: the last path segment, without the query. It may be empty.
#[must_use]
pub fn default_file_name(address: &str) -> &str {
    let path = match parse_source(address) {
        Ok(UriSource::Local(path)) => path,
        Ok(UriSource::Http(address)) => {
            let rest = scheme(address).map_or(address, |(_, rest)| rest);
            let path = rest.split(['?', '#']).next().unwrap_or_default();
            path.strip_prefix(netloc(rest)).unwrap_or_default()
        }
        Err(_) => "",
    };
    path.rsplit('/').next().unwrap_or_default()
}

/// Validates a destination path in the sandbox. Returns the error, if any.
#[must_use]
pub fn output_path_error(output: &str) -> Option<&'static str> {
    let last = output.rsplit('/').next().unwrap_or_default();
    let top = output.split('/').find(|part| !matches!(*part, "" | "."));
    if output.starts_with('/') {
        Some("must be a relative path in the sandbox")
    } else if output.split('/').any(|part| part == "..") {
        Some("must not leave the sandbox with '..'")
    } else if last.is_empty() || last == "." {
        Some("must name a file")
    } else if output.contains('\0') {
        Some("must not contain a NUL character")
    } else if top.is_some_and(is_reserved_output_name) {
        Some("is reserved for the task's output")
    } else {
        None
    }
}

/// Returns true for top-level sandbox names that hold the task's output: `stdout`, `stderr` and
/// their rotated files.
#[must_use]
pub fn is_reserved_output_name(name: &str) -> bool {
    let (stem, rest) = name.split_once('.').unwrap_or((name, ""));
    let is_piece = rest.is_empty() || rest == "next" || rest.parse::<u32>().is_ok();
    matches!(stem, "stdout" | "stderr") && is_piece
}

/// Returns the hex digits of a `sha256:` digest, or `None` if it is invalid.
#[must_use]
pub fn sha256_hex(digest: &str) -> Option<&str> {
    let digits = digest.strip_prefix("sha256:")?;
    let is_whole = digits.len() == 64 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    is_whole.then_some(digits)
}

/// Returns the address for messages, without user, password and query. The query often contains a
/// signature.
#[must_use]
pub fn redacted(address: &str) -> String {
    let Some((scheme, rest)) = scheme(address) else {
        return address.to_owned();
    };
    let (host_part, path) = rest.split_at(netloc(rest).len());
    let host = host_part
        .rsplit_once('@')
        .map_or(host_part, |(_, host)| host);
    let (path, query) = path.split_at(path.find(['?', '#']).unwrap_or(path.len()));
    let rest = if query.starts_with('?') { "?..." } else { "" };
    format!("{scheme}://{host}{path}{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_parse_into_source_and_file_name() {
        for (address, expected, called) in [
            (
                "https://h/a/b.tgz",
                Ok(UriSource::Http("https://h/a/b.tgz")),
                "b.tgz",
            ),
            (
                "  http://h:1/b?x=/y#z",
                Ok(UriSource::Http("http://h:1/b?x=/y#z")),
                "b",
            ),
            ("HTTP://h/", Ok(UriSource::Http("HTTP://h/")), ""),
            ("http://h", Ok(UriSource::Http("http://h")), ""),
            ("http://h?a=/b", Ok(UriSource::Http("http://h?a=/b")), ""),
            ("/opt/a?b", Ok(UriSource::Local("/opt/a?b")), "a?b"),
            ("file:///opt/a", Ok(UriSource::Local("/opt/a")), "a"),
            ("file://localhost/a", Ok(UriSource::Local("/a")), "a"),
            ("file:/opt/a", Ok(UriSource::Local("/opt/a")), "a"),
            ("file://a/b", Err("file:///FULL/PATH"), ""),
            ("http:///a", Err("has no host"), ""),
            ("a/b", Err("neither a URL nor an absolute path"), ""),
            ("", Err("neither a URL nor an absolute path"), ""),
            (
                "ftp://h/a",
                Err("ftp is not supported; use https, http, file"),
                "",
            ),
            ("hdfs://h/a", Err("webhdfs/v1/PATH?op=OPEN"), ""),
            ("s3a://b/a", Err("presigned"), ""),
        ] {
            match (parse_source(address), expected) {
                (Err(reason), Err(part)) => assert!(reason.contains(part), "{address}: {reason}"),
                (found, expected) => {
                    assert_eq!(found, expected.map_err(str::to_owned), "{address}");
                }
            }
            assert_eq!(default_file_name(address), called, "{address}");
        }
    }

    #[test]
    fn output_paths_must_stay_in_the_sandbox() {
        for (output, problem) in [
            ("a", None),
            ("./lib/a.jar", None),
            ("stdout.txt", None),
            ("logs/stdout", None),
            ("logs/stdout/a", None),
            ("..a/b..", None),
            ("", Some("must name a file")),
            ("a/", Some("must name a file")),
            ("a/.", Some("must name a file")),
            ("/a", Some("must be a relative path")),
            ("a/../b", Some("must not leave")),
            ("..", Some("must not leave")),
            ("a\0", Some("NUL")),
            ("stdout", Some("task's output")),
            ("./stderr.12", Some("task's output")),
            ("stdout.next", Some("task's output")),
            (".//stdout", Some("task's output")),
            ("stdout/a", Some("task's output")),
        ] {
            let found = output_path_error(output);
            let is_so = match (found, problem) {
                (Some(found), Some(part)) => found.contains(part),
                (found, problem) => found == problem,
            };
            assert!(is_so, "{output:?}: {found:?}");
        }
    }

    #[test]
    fn no_message_shows_a_secret() {
        for (address, expected) in [
            ("https://u:p@h:1/a?sig=s#f", "https://h:1/a?..."),
            ("https://h/a#f", "https://h/a"),
            ("ftp://u:p@h/a@b", "ftp://h/a@b"),
            ("http://h?k=a@b", "http://h?..."),
            ("/opt/a@b?c", "/opt/a@b?c"),
        ] {
            assert_eq!(redacted(address), expected);
        }
    }

    #[test]
    fn digests() {
        let digits = "0aF9".repeat(16);
        assert_eq!(sha256_hex(&format!("sha256:{digits}")), Some(&*digits));
        for wrong in [digits.as_str(), "sha256:", "sha256:0a", "md5:00"] {
            assert_eq!(sha256_hex(wrong), None, "{wrong}");
        }
    }
}
