//! HTTP(S) URLs: parsing, escaping, credentials and redirects.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use stoa_client::edge::outgoing::resolve_location;
use stoa_manifests::validate::uris::redacted;

/// An HTTP(S) URL. It is displayed without its credentials and query.
#[derive(Clone, PartialEq, Eq)]
pub struct FetchUrl {
    /// The URL without userinfo and fragment.
    uri: Uri,
    /// `user:password`, decoded.
    credentials: Option<String>,
    /// A bearer token that the server issued in exchange for the credentials.
    token: Option<String>,
}

impl fmt::Display for FetchUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redacted(&self.uri.to_string()))
    }
}

impl fmt::Debug for FetchUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({self})")
    }
}

impl FetchUrl {
    /// Parses a URL. Characters that a URL may not contain, such as spaces, are escaped.
    ///
    /// # Errors
    /// A description of what is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim().split('#').next().unwrap_or_default();
        let (scheme, rest) = text.split_once("://").ok_or("it is not a URL")?;
        let scheme = scheme.to_ascii_lowercase();
        if !matches!(scheme.as_str(), "http" | "https") {
            return Err(format!("the scheme {scheme} is not supported"));
        }
        let (user_and_host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, host) = match user_and_host.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, user_and_host),
        };
        if host.is_empty() {
            return Err("it has no host".to_owned());
        }
        // An IPv6 address has colons inside its brackets.
        let port = host.rsplit(']').next().and_then(|end| end.split_once(':'));
        if port.is_some_and(|(_, port)| !port.is_empty() && port.parse::<u16>().is_err()) {
            return Err("its port is not a number from 0 to 65535".to_owned());
        }
        let slash = if path.starts_with('/') { "" } else { "/" };
        let uri = format!("{scheme}://{host}{slash}{}", percent_encode(path));
        Ok(Self {
            uri: uri
                .parse()
                .map_err(|error| format!("it is not a URL: {error}"))?,
            credentials: user.filter(|user| !user.is_empty()).map(decode_userinfo),
            token: None,
        })
    }

    /// Sets the credentials: `user:password`.
    pub(crate) fn with_credentials(self, credentials: Option<String>) -> Self {
        Self {
            credentials,
            ..self
        }
    }

    /// Sets the bearer token.
    pub(crate) fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    /// Returns the origin, `https://host:port/`. A connection can only be reused for URLs with the
    /// same origin.
    pub(crate) fn origin(&self) -> String {
        let scheme = self.uri.scheme_str().unwrap_or_default();
        let host_port = self
            .uri
            .authority()
            .map_or("", http::uri::Authority::as_str);
        format!("{scheme}://{host_port}/")
    }

    /// Returns the host and the port. An IPv6 address is in brackets.
    pub fn host_and_port(&self) -> (&str, u16) {
        let default = if self.is_secure() { 443 } else { 80 };
        let host = self.uri.host().unwrap_or_default();
        (host, self.uri.port_u16().unwrap_or(default))
    }

    /// Returns the URL without its credentials.
    pub(crate) const fn uri(&self) -> &Uri {
        &self.uri
    }

    /// Returns the path and query for the request line.
    pub fn path(&self) -> &str {
        let path = self.uri.path_and_query();
        path.map_or("/", http::uri::PathAndQuery::as_str)
    }

    /// Returns the URL's credentials as `user:password`, if it has any.
    pub(crate) fn credentials(&self) -> Option<&str> {
        self.credentials.as_deref()
    }

    /// Returns the `Authorization` header value, if there is a token or credentials.
    pub(crate) fn authorization(&self) -> Option<String> {
        let token = self.token.as_ref().map(|token| format!("Bearer {token}"));
        token.or_else(|| {
            let credentials = self.credentials.as_ref()?;
            Some(format!("Basic {}", STANDARD.encode(credentials)))
        })
    }

    /// Whether the URL uses HTTPS.
    pub fn is_secure(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Resolves a redirect's `Location`. Credentials are only forwarded to the same origin.
    ///
    /// # Errors
    /// A description of what is invalid in the location.
    pub fn resolve_redirect(&self, location: &str) -> Result<Self, String> {
        let mut next = Self::parse(&resolve_location(&self.uri, location))?;
        if next.credentials.is_none() && next.origin() == self.origin() {
            next.credentials.clone_from(&self.credentials);
            next.token.clone_from(&self.token);
        }
        Ok(next)
    }
}

/// Decodes a URL's userinfo to `user:password`. A token is often given as a user name without a
/// password, and the result must still contain the colon.
fn decode_userinfo(user: &str) -> String {
    let colon = if user.contains(':') { "" } else { ":" };
    percent_decode_str(user).decode_utf8_lossy().into_owned() + colon
}

/// Percent-encodes characters that a request may not contain. Existing escapes are kept.
fn percent_encode(path: &str) -> String {
    const ENCODED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'<')
        .add(b'>')
        .add(b'\\')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}');
    utf8_percent_encode(path, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_and_escaped() {
        for (text, server, path, credentials) in [
            ("https://h/a/b?c=d#e", "https://h/", "/a/b?c=d", None),
            ("HTTP://h:81", "http://h:81/", "/", None),
            ("http://h?a=b", "http://h/", "/?a=b", None),
            ("http://u:p%40q%zz@h/a", "http://h/", "/a", Some("u:p@q%zz")),
            (
                "http://[::1]:80/a b/é%20",
                "http://[::1]:80/",
                "/a%20b/%C3%A9%20",
                None,
            ),
            ("http://h/a@b", "http://h/", "/a@b", None),
            ("http://token@h/a", "http://h/", "/a", Some("token:")),
            ("http://@h/a", "http://h/", "/a", None),
        ] {
            let address = FetchUrl::parse(text).unwrap();
            let found = (address.origin(), address.path(), address.credentials());
            assert_eq!(found, (server.to_owned(), path, credentials), "{text}");
        }
        for wrong in ["", "/a", "ftp://h/a", "http:///a", "http://h:x/"] {
            assert!(FetchUrl::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn redirects_are_resolved() {
        let from = FetchUrl::parse("https://u:p@h/x/y?q=1").unwrap();
        for (location, server, path, keeps_user) in [
            ("z", "https://h/", "/x/z", true),
            ("/z?a=http://b", "https://h/", "/z?a=http://b", true),
            ("?a", "https://h/", "/x/y?a", true),
            ("//b/z", "https://b/", "/z", false),
            ("http://h/z", "http://h/", "/z", false),
            ("https://v:w@b/z", "https://b/", "/z", true),
        ] {
            let next = from.resolve_redirect(location).unwrap();
            assert_eq!(
                (next.origin().as_str(), next.path()),
                (server, path),
                "{location}"
            );
            assert_eq!(next.credentials().is_some(), keeps_user, "{location}");
        }
        assert!(from.resolve_redirect("file:///etc/passwd").is_err());
    }

    #[test]
    fn credentials_are_only_sent_to_the_same_origin() {
        let plain = FetchUrl::parse("https://h/x").unwrap();
        assert_eq!(plain.authorization(), None);
        let user = plain.clone().with_credentials(Some("u:p".to_owned()));
        let token = user.clone().with_token(Some("t".to_owned()));
        for (address, expected) in [(&user, "Basic dTpw"), (&token, "Bearer t")] {
            assert_eq!(address.authorization().as_deref(), Some(expected));
            let same = address.resolve_redirect("/y").unwrap();
            assert_eq!(same.authorization().as_deref(), Some(expected));
            let other = address.resolve_redirect("https://storage/y").unwrap();
            assert_eq!(other.authorization(), None);
        }
    }

    #[test]
    fn an_address_is_printed_without_secrets() {
        let address = FetchUrl::parse("https://u:p@h/x?sig=s").unwrap();
        assert_eq!(
            format!("{address} {address:?}"),
            "https://h/x?... Address(https://h/x?...)"
        );
    }
}
