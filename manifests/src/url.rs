//! URL parsing compatible with Go's `net/url`, for the schema format `uri` and CEL's `url()`.

use std::net::{Ipv4Addr, Ipv6Addr};

/// A parsed URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GoUrl {
    /// In lower case. Empty for a bare path.
    pub scheme: String,
    /// Host and port, without the user info.
    pub host: String,
    /// Percent-encoded.
    pub path: String,
    /// Percent-encoded, without the `?`.
    pub query: String,
}

/// Validates an absolute URI or absolute path, like `url.ParseRequestURI`.
///
/// # Errors
/// Returns Go's error message.
pub fn validate_request_uri(text: &str) -> Result<(), String> {
    parse_url(text, true)
        .map(|_| ())
        .map_err(|problem| format!("parse {text:?}: {problem}"))
}

impl GoUrl {
    /// Parses an absolute or relative URL, like `url.Parse`. The fragment is validated and dropped.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (url, fragment) = text.split_once('#').unwrap_or((text, ""));
        let parsed =
            parse_url(url, false).map_err(|problem| format!("parse {url:?}: {problem}"))?;
        unescape(fragment, UrlComponent::Plain)
            .map_err(|problem| format!("parse {text:?}: {problem}"))?;
        Ok(parsed)
    }

    /// Returns the host without port and brackets.
    #[must_use]
    pub fn hostname(&self) -> &str {
        let (host, _) = self.split();
        let inner = host.strip_prefix('[').and_then(|s| s.strip_suffix(']'));
        inner.unwrap_or(host)
    }

    /// Returns the port, or an empty string.
    #[must_use]
    pub fn port(&self) -> &str {
        self.split().1
    }

    fn split(&self) -> (&str, &str) {
        let found = self.host.rsplit_once(':');
        found
            .filter(|(_, port)| is_port(port))
            .unwrap_or((&self.host, ""))
    }

    /// Returns the decoded query parameters in order, skipping invalid ones.
    pub fn query_pairs(&self) -> impl Iterator<Item = (String, String)> {
        let parts = self.query.split('&');
        let parts = parts.filter(|part| !part.is_empty() && !part.contains(';'));
        parts.filter_map(|part| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let decoded = |text: &str| unescape(&text.replace('+', " "), UrlComponent::Plain).ok();
            Some((decoded(name)?, decoded(value)?))
        })
    }
}

fn parse_url(text: &str, is_request: bool) -> Result<GoUrl, String> {
    if text.bytes().any(|b| b < b' ' || b == 0x7f) {
        return Err("net/url: invalid control character in URL".to_owned());
    }
    if text.is_empty() && is_request {
        return Err("empty url".to_owned());
    }
    let (scheme, rest) = split_scheme(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let url = GoUrl {
        scheme: scheme.to_ascii_lowercase(),
        query: query.to_owned(),
        ..GoUrl::default()
    };
    if text == "*" {
        let path = text.to_owned();
        return Ok(GoUrl { path, ..url });
    }
    if !rest.starts_with('/') {
        if !scheme.is_empty() {
            // An opaque URL such as `mailto:somebody`.
            return Ok(url);
        }
        if is_request {
            return Err("invalid URI for request".to_owned());
        }
        if rest
            .split('/')
            .next()
            .is_some_and(|first| first.contains(':'))
        {
            return Err("first path segment in URL cannot contain colon".to_owned());
        }
    }
    // Three slashes start a path. In a request URI without a scheme, so do two.
    let has_host = !scheme.is_empty() || !is_request && !rest.starts_with("///");
    let (netloc, path) = if has_host && let Some(after) = rest.strip_prefix("//") {
        after.split_at(after.find('/').unwrap_or(after.len()))
    } else {
        ("", rest)
    };
    Ok(GoUrl {
        host: host_without_userinfo(&url.scheme, netloc)?,
        path: escaped_path(path)?,
        ..url
    })
}

/// Splits off a scheme such as `https:`. The scheme is empty if there is none.
fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.');
    match text.split_once(':') {
        Some(("", _)) => Err("missing protocol scheme".to_owned()),
        Some((scheme, rest))
            if scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme.bytes().all(inner) =>
        {
            Ok((scheme, rest))
        }
        Some(_) | None => Ok(("", text)),
    }
}

/// Returns the host and port of `user:password@host:port`.
fn host_without_userinfo(scheme: &str, netloc: &str) -> Result<String, String> {
    let Some((user, host_port)) = netloc.rsplit_once('@') else {
        return parse_host(scheme, netloc);
    };
    let host = parse_host(scheme, host_port)?;
    let legal = |c: char| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c);
    if !user.chars().all(legal) {
        return Err("net/url: invalid userinfo".to_owned());
    }
    unescape(user, UrlComponent::Plain)?;
    Ok(host)
}

fn parse_host(scheme: &str, host_port: &str) -> Result<String, String> {
    match host_port.rfind('[') {
        Some(0) => return parse_ip_literal(host_port),
        Some(_) => return Err("invalid IP-literal".to_owned()),
        None => {}
    }
    // Some database URLs list several hosts with ports. HTTP URLs cannot.
    let strict = matches!(scheme, "http" | "https");
    let colon = if strict {
        host_port.find(':')
    } else {
        host_port.rfind(':')
    };
    check_port(&host_port[colon.unwrap_or(host_port.len())..])?;
    unescape(host_port, UrlComponent::Host)
}

/// `[fe80::1%25en0]:80`.
fn parse_ip_literal(host_port: &str) -> Result<String, String> {
    let inner = host_port.strip_prefix('[').and_then(|s| s.rsplit_once(']'));
    let (inner, port) = inner.ok_or("missing ']' in host")?;
    check_port(port)?;
    let (address, zone) = inner.split_at(inner.find("%25").unwrap_or(inner.len()));
    let address = unescape(address, UrlComponent::Host)?;
    let zone = unescape(zone, UrlComponent::Zone)?;
    if address.parse::<Ipv4Addr>().is_ok() {
        return Err("invalid IP-literal".to_owned());
    }
    if address.parse::<Ipv6Addr>().is_err() || zone == "%" {
        let shown = format!("{address}{zone}");
        return Err(format!(
            "invalid host: ParseAddr({shown:?}): unable to parse IP"
        ));
    }
    Ok(format!("[{address}{zone}]{port}"))
}

/// Validates what follows a host: nothing, or a colon and optional digits.
fn check_port(text: &str) -> Result<(), String> {
    if text.is_empty() || text.strip_prefix(':').is_some_and(is_port) {
        Ok(())
    } else {
        Err(format!("invalid port {text:?} after host"))
    }
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_digit())
}

/// Returns the path unchanged if it is validly escaped, and re-escapes it otherwise.
fn escaped_path(path: &str) -> Result<String, String> {
    const VALID_CHARS: &str = "-._~!$&'()*+,;=:@[]%/";
    const UNESCAPED_CHARS: &[u8] = b"-._~$&+,/:;=@";
    let bytes = percent_decode(path)?;
    let is_valid = |c: char| c.is_ascii_alphanumeric() || VALID_CHARS.contains(c);
    if path.chars().all(is_valid) {
        return Ok(path.to_owned());
    }
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || UNESCAPED_CHARS.contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    Ok(bytes.into_iter().map(escape).collect())
}

/// A URL component, which determines the allowed escapes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UrlComponent {
    /// May escape anything.
    Plain,
    /// May escape only non-ASCII bytes and `%`.
    Host,
    /// An IPv6 zone. May escape only characters that are valid there unescaped.
    Zone,
}

fn unescape(text: &str, part: UrlComponent) -> Result<String, String> {
    const PUNCTUATION: &str = "-._~!$&'()*+,;=:[]<>\"";
    let legal = |c: char| c.is_ascii_alphanumeric() || PUNCTUATION.contains(c) || !c.is_ascii();
    let bytes = percent_decode(text)?;
    if part == UrlComponent::Plain {
        return Ok(String::from_utf8_lossy(&bytes).into_owned());
    }
    if let Some(odd) = text.chars().find(|c| *c != '%' && !legal(*c)) {
        return Err(format!(
            "invalid character {:?} in host name",
            odd.to_string()
        ));
    }
    for (at, _) in text.match_indices('%') {
        let escape = &text[at..at + 3];
        let byte = percent_decode(escape)?[0];
        let allowed = match part {
            UrlComponent::Plain => true,
            UrlComponent::Host => !byte.is_ascii(),
            UrlComponent::Zone => byte == b' ' || byte.is_ascii() && legal(char::from(byte)),
        };
        if escape != "%25" && !allowed {
            return Err(format!("invalid URL escape {escape:?}"));
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Percent-decodes a string.
fn percent_decode(text: &str) -> Result<Vec<u8>, String> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let (byte, after) = match (first, tail) {
            (b'%', tail) => {
                let escape = match tail {
                    [high, low, after @ ..] => digit(*high).zip(digit(*low)).zip(Some(after)),
                    [] | [_] => None,
                };
                let ((high, low), after) = escape.ok_or_else(|| {
                    let shown = String::from_utf8_lossy(&rest[..rest.len().min(3)]);
                    format!("invalid URL escape {shown:?}")
                })?;
                ((high * 16 + low) as u8, after)
            }
            (other, tail) => (*other, tail),
        };
        bytes.push(byte);
        rest = after;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_urls_split_as_in_go() {
        // Columns: URL, whether it is a valid request URI, scheme, host, hostname, port, path.
        for (text, request, parts) in [
            (
                "https://user:pass@example.com:80/path?query=val#fragment",
                true,
                "https example.com:80 example.com 80 /path",
            ),
            (
                "HTTPS://Example.com",
                true,
                "https Example.com Example.com  ",
            ),
            ("/absolute-path", true, "    /absolute-path"),
            ("//host/path", true, " host host  /path"),
            ("///a//b", true, "    ///a//b"),
            ("relative/path", false, "    relative/path"),
            ("", false, "    "),
            ("*", true, "    *"),
            ("mailto:a b@c", true, "mailto    "),
            ("urn:x:y?a=b", true, "urn    "),
            ("file:///etc/x", true, "file    /etc/x"),
            ("https://[::1]:80/", true, "https [::1]:80 ::1 80 /"),
            ("https://[::1]/", true, "https [::1] ::1  /"),
            (
                "http://[fe80::1%25en0]:1/",
                true,
                "http [fe80::1%en0]:1 fe80::1%en0 1 /",
            ),
            (
                "http://[::ffff:1.2.3.4]/",
                true,
                "http [::ffff:1.2.3.4] ::ffff:1.2.3.4  /",
            ),
            (
                "postgres://a:1,b:2/db",
                true,
                "postgres a:1,b:2 a:1,b 2 /db",
            ),
            ("https://h:/x", true, "https h: h  /x"),
            (
                "https://h/path with spaces/",
                true,
                "https h h  /path%20with%20spaces/",
            ),
            (
                "https://h/a%20b/%2F!(é)",
                true,
                "https h h  /a%20b//%21%28%C3%A9%29",
            ),
            ("https://h/a%2fb!", true, "https h h  /a%2fb!"),
            (
                "https://b\u{fc}cher.de/",
                true,
                "https b\u{fc}cher.de b\u{fc}cher.de  /",
            ),
            ("https://h%C3%BC/", true, "https h\u{fc} h\u{fc}  /"),
        ] {
            let url = GoUrl::parse(text).unwrap();
            let hostname = url.hostname();
            let port = url.port();
            let found = format!("{} {} {hostname} {port} {}", url.scheme, url.host, url.path);
            assert_eq!(found, parts, "{text}");
            assert_eq!(validate_request_uri(text).is_ok(), request, "{text}");
        }
    }

    #[test]
    fn invalid_urls_get_go_error_messages() {
        for (text, problem) in [
            ("", "parse \"\": empty url"),
            (
                "../relative-path",
                "parse \"../relative-path\": invalid URI for request",
            ),
            (
                "example.com",
                "parse \"example.com\": invalid URI for request",
            ),
            (":x", "parse \":x\": missing protocol scheme"),
            (
                "https://a:b:c/",
                "parse \"https://a:b:c/\": invalid port \":b:c\" after host",
            ),
            (
                "x://a:b:c/",
                "parse \"x://a:b:c/\": invalid port \":c\" after host",
            ),
            (
                "http://a b/",
                "parse \"http://a b/\": invalid character \" \" in host name",
            ),
            (
                "http://a%20b/",
                "parse \"http://a%20b/\": invalid URL escape \"%20\"",
            ),
            (
                "http://a/%zz1",
                "parse \"http://a/%zz1\": invalid URL escape \"%zz\"",
            ),
            (
                "http://a/%2",
                "parse \"http://a/%2\": invalid URL escape \"%2\"",
            ),
            (
                "http://[::1/",
                "parse \"http://[::1/\": missing ']' in host",
            ),
            (
                "http://[1.2.3.4]/",
                "parse \"http://[1.2.3.4]/\": invalid IP-literal",
            ),
            (
                "http://x[::1]/",
                "parse \"http://x[::1]/\": invalid IP-literal",
            ),
            (
                "http://u ser@h/",
                "parse \"http://u ser@h/\": net/url: invalid userinfo",
            ),
            (
                "/a\nb",
                "parse \"/a\\nb\": net/url: invalid control character in URL",
            ),
        ] {
            assert_eq!(validate_request_uri(text), Err(problem.to_owned()));
        }
        for text in ["a:b", "http://[zz]/", "/x#%zz", "1a:b"] {
            let url = GoUrl::parse(text);
            assert_eq!(url.is_err(), text != "a:b", "{text}: {url:?}");
        }
    }

    #[test]
    fn queries() {
        let url = GoUrl::parse("/?a=1&b=x+y%26&a=&c;d=1&%zz=1&e").unwrap();
        let pairs: Vec<String> = url
            .query_pairs()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(pairs, ["a=1", "b=x y&", "a=", "e="]);
        assert_eq!(GoUrl::parse("/x?").unwrap().query_pairs().count(), 0);
    }
}
