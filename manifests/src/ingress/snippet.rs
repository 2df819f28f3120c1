//! Snippets of nginx's configuration that only change headers. Any other directive may restrict access, and
//! makes the whole snippet invalid.

use std::iter::Peekable;
use std::str::Chars;

use super::template::UrlTemplate;

const DIRECTIVES: &str = "may have only add_header, proxy_set_header, proxy_hide_header, more_set_headers, \
    more_clear_headers, more_set_input_headers and more_clear_input_headers, each with its arguments and a semicolon";

/// Each request pays for a snippet, on an agent that all namespaces share.
const EDITS_MAX: usize = 64;

/// Likewise, because each variable can repeat a request's whole target.
const VARIABLES_MAX: usize = 32;

/// These delimit messages on connections that many clients share.
const FRAMING_HEADERS: [&str; 5] = [
    "connection",
    "content-length",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The arguments of `proxy_set_header` that request what the Ingress always does.
const ALWAYS_SET: [(&str, &str); 5] = [
    ("connection", "upgrade"),
    ("connection", "$connection_upgrade"),
    ("connection", "$http_connection"),
    ("upgrade", "$http_upgrade"),
    ("x-forwarded-for", "$proxy_add_x_forwarded_for"),
];

/// One change of a header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderEdit {
    /// The message that it changes.
    pub message: EditedMessage,
    /// The header's name, in lower case.
    pub name: String,
    /// Whether the header's present values are removed.
    pub replaces: bool,
    /// The value that is added, unless it is empty.
    pub value: UrlTemplate,
}

/// The message that a [`HeaderEdit`] changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditedMessage {
    /// The request for the backend.
    Request,
    /// The backend's response, before the Ingress adds to it.
    BackendResponse,
    /// The response for the client, if it is a success or a redirect.
    SuccessfulResponse,
    /// Every response for the client.
    Response,
}

impl HeaderEdit {
    fn set(message: EditedMessage, name: &str, value: &str) -> Result<Self, &'static str> {
        let name = name.trim().to_ascii_lowercase();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if name.is_empty() || name.starts_with('-') || !name.bytes().all(is_allowed) {
            return Err("must name each header in full, without options, wildcards or variables");
        }
        if FRAMING_HEADERS.contains(&name.as_str()) {
            return Err(
                "must not change Connection, Content-Length, TE, Transfer-Encoding or Upgrade",
            );
        }
        Ok(Self {
            message,
            name,
            replaces: true,
            value: UrlTemplate::parse_header(value.trim())?,
        })
    }

    fn add(message: EditedMessage, name: &str, value: &str) -> Result<Self, &'static str> {
        Ok(Self {
            replaces: false,
            ..Self::set(message, name, value)?
        })
    }
}

/// Parses a `configuration-snippet`.
pub(super) fn for_paths(text: &str) -> Result<Vec<HeaderEdit>, &'static str> {
    if text.matches('$').count() > VARIABLES_MAX {
        return Err("may have at most 32 variables");
    }
    let mut all = Vec::new();
    for words in directives(text)? {
        all.extend(edits(&Vec::from_iter(words.iter().map(String::as_str)))?);
    }
    if all.len() > EDITS_MAX {
        return Err("may change at most 64 headers");
    }
    Ok(all)
}

/// Parses a `server-snippet`. In ingress-nginx, no location inherits its `proxy_set_header`.
pub(super) fn for_hosts(text: &str) -> Result<Vec<HeaderEdit>, &'static str> {
    let all = for_paths(text)?;
    if all.iter().any(|it| it.message == EditedMessage::Request) {
        return Err(
            "may change only the headers of responses; use configuration-snippet for requests",
        );
    }
    Ok(all)
}

/// Parses an `auth-snippet`. Its request may go to another namespace, which relies on the other headers.
pub(super) fn for_authentication(text: &str) -> Result<Vec<HeaderEdit>, &'static str> {
    let all = for_paths(text)?;
    let is_allowed =
        |it: &HeaderEdit| it.message == EditedMessage::Request && it.name.starts_with("x-");
    if !all.iter().all(is_allowed) {
        return Err("may have only `proxy_set_header X-NAME VALUE;`");
    }
    Ok(all)
}

fn edits(directive: &[&str]) -> Result<Vec<HeaderEdit>, &'static str> {
    use EditedMessage::{BackendResponse, Request, Response, SuccessfulResponse};
    let set = |message, line: &str| {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        HeaderEdit::set(message, name, value)
    };
    let clear = |message, name: &str| HeaderEdit::set(message, name.trim_end_matches(':'), "");
    match directive {
        [] | ["proxy_http_version", "1.1"] => Ok(Vec::new()),
        ["proxy_set_header", name, value] if is_always_set(name, value) => Ok(Vec::new()),
        ["proxy_set_header", name, value] => Ok(vec![HeaderEdit::set(Request, name, value)?]),
        ["proxy_hide_header", name] => Ok(vec![clear(BackendResponse, name)?]),
        ["add_header", name, value] => Ok(vec![HeaderEdit::add(SuccessfulResponse, name, value)?]),
        ["add_header", name, value, "always"] => Ok(vec![HeaderEdit::add(Response, name, value)?]),
        ["more_set_headers", all @ ..] => all.iter().map(|it| set(Response, it)).collect(),
        ["more_clear_headers", all @ ..] => all.iter().map(|it| clear(Response, it)).collect(),
        ["more_set_input_headers", all @ ..] => all.iter().map(|it| set(Request, it)).collect(),
        ["more_clear_input_headers", all @ ..] => all.iter().map(|it| clear(Request, it)).collect(),
        _ => Err(DIRECTIVES),
    }
}

fn is_always_set(name: &str, value: &str) -> bool {
    ALWAYS_SET
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known.0) && value.eq_ignore_ascii_case(known.1))
}

/// Splits a snippet into the words of each directive.
fn directives(text: &str) -> Result<Vec<Vec<String>>, &'static str> {
    let mut rest = text.chars().peekable();
    let mut all = Vec::new();
    let mut words = Vec::new();
    while let Some(first) = rest.next() {
        match first {
            ';' => all.push(std::mem::take(&mut words)),
            '#' => _ = rest.find(|it| *it == '\n'),
            '"' | '\'' => {
                words.push(quoted(first, &mut rest).ok_or("has a quote that is not closed")?)
            }
            _ if first.is_whitespace() => {}
            _ => {
                let others =
                    std::iter::from_fn(|| rest.next_if(|it| *it != ';' && !it.is_whitespace()));
                words.push(std::iter::once(first).chain(others).collect());
            }
        }
    }
    all.push(words);
    Ok(all)
}

/// Reads up to the closing quote.
fn quoted(quote: char, rest: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut word = String::new();
    loop {
        match rest.next()? {
            '\\' => word.push(rest.next_if(|it| "\"'\\".contains(*it)).unwrap_or('\\')),
            end if end == quote => return Some(word),
            other => word.push(other),
        }
    }
}
