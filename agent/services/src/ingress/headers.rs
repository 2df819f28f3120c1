//! Applies the snippets that change headers.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use stoa_manifests::ingress::{EditedMessage, HeaderEdit};

use super::policy::expand;
use super::request::ClientRequest;
use super::rules::IngressPathRule;

/// Returns the kinds of message that a response for a client is, by the statuses of nginx's `add_header`.
pub(crate) const fn response_kinds(status: StatusCode) -> &'static [EditedMessage] {
    match status.as_u16() {
        200 | 201 | 204 | 206 | 301..=304 | 307 | 308 => {
            &[EditedMessage::Response, EditedMessage::SuccessfulResponse]
        }
        _ => &[EditedMessage::Response],
    }
}

/// Applies the edits that are for these kinds of message, in their order.
pub(crate) fn edit<'a>(
    headers: &mut HeaderMap,
    kinds: &[EditedMessage],
    edits: impl IntoIterator<Item = &'a HeaderEdit>,
    rule: &IngressPathRule,
    request: &ClientRequest,
) {
    for edit in edits.into_iter().filter(|it| kinds.contains(&it.message)) {
        if edit.replaces {
            remove_if(headers, |name| is_same_name(name, &edit.name));
        }
        if let Ok(name) = edit.name.parse::<HeaderName>()
            && let Ok(value) = HeaderValue::try_from(expand(&edit.value, rule, request))
            && !value.is_empty()
        {
            let _is_full = headers.try_append(name, value);
        }
    }
}

pub(crate) fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted = headers.keys().filter(|name| is_unwanted(name.as_str()));
    for name in Vec::from_iter(unwanted.cloned()) {
        headers.remove(name);
    }
}

/// CGI and WSGI read an underscore as a hyphen.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    one.len() == other.len()
        && one
            .replace('_', "-")
            .eq_ignore_ascii_case(&other.replace('_', "-"))
}
