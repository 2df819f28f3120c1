//! Text with nginx's variables, as in `https://$host/login` or `/$2`.

use super::reader::header_text;

/// A path, a URL or a header value with variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlTemplate {
    /// Each variable with the text before it.
    parts: Vec<(String, UrlVariable)>,
    end: String,
}

/// A fact about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrlVariable {
    /// `http` or `https`.
    Scheme,
    /// The host's name.
    Host,
    /// The host, with the port that the client named.
    HttpHost,
    /// The path.
    Path,
    /// The query, without `?`.
    Query,
    /// `?` if there is a query.
    QueryMark,
    /// The path and the query.
    RequestUri,
    /// The same, escaped for use in a query.
    EscapedRequestUri,
    /// The method.
    Method,
    /// The client's address.
    Client,
    /// A group of the path's regular expression.
    Capture(usize),
}

impl UrlTemplate {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("must be ASCII without spaces");
        }
        Self::parse_header(text)
    }

    pub(super) fn parse_header(text: &str) -> Result<Self, &'static str> {
        let text = header_text(text)?;
        let mut pieces = text.split('$');
        let mut parts = Vec::new();
        let mut before = pieces.next().unwrap_or_default();
        for piece in pieces {
            let is_name = |one: char| one.is_ascii_alphanumeric() || one == '_';
            let (name, rest) = match piece
                .strip_prefix('{')
                .and_then(|inner| inner.split_once('}'))
            {
                Some(in_braces) => in_braces,
                None if piece.starts_with(|one: char| one.is_ascii_digit()) => piece.split_at(1),
                None => piece.split_at(piece.find(|one| !is_name(one)).unwrap_or(piece.len())),
            };
            parts.push((before.to_owned(), UrlVariable::parse(name)?));
            before = rest;
        }
        Ok(Self {
            parts,
            end: before.to_owned(),
        })
    }

    /// Whether it is this text, without variables.
    #[must_use]
    pub fn is_text(&self, text: &str) -> bool {
        self.parts.is_empty() && self.end == text
    }

    /// Whether it starts with a scheme, whatever a client sends.
    #[must_use]
    pub fn is_url(&self) -> bool {
        let start = match self.parts.first() {
            Some((before, UrlVariable::Scheme)) if before.is_empty() => return true,
            Some((before, _)) => before,
            None => &self.end,
        };
        start.starts_with("http://") || start.starts_with("https://")
    }

    /// Returns the text. `push` appends the value of a variable.
    pub fn expand(&self, push: impl Fn(UrlVariable, &mut String)) -> String {
        let mut text = String::new();
        for (before, variable) in &self.parts {
            text.push_str(before);
            push(*variable, &mut text);
        }
        text + &self.end
    }
}

impl UrlVariable {
    fn parse(name: &str) -> Result<Self, &'static str> {
        Ok(match name {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" => Self::Host,
            "http_host" | "best_http_host" => Self::HttpHost,
            "request_method" => Self::Method,
            "remote_addr" => Self::Client,
            "uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::QueryMark,
            "request_uri" => Self::RequestUri,
            "escaped_request_uri" => Self::EscapedRequestUri,
            _ => Self::Capture(name.parse().ok().ok_or(
                "may have only the variables $1 to $9, $scheme, $host, $http_host, $uri, $args, $is_args, \
                 $remote_addr, $request_method, $request_uri and $escaped_request_uri",
            )?),
        })
    }
}
