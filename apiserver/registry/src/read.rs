//! Get and list on a view of the store. Objects are parsed only if a selector needs their content.

use std::ops::Bound;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use manifests::codec;
use objects::params::{Params, ResourceVersionMatch};
use objects::registry::ResourceDescriptor;
use objects::selector::Selector;
use objects::status::{StatusCause, StatusError};
use objects::{keys, object};
use serde::{Deserialize, Serialize};
use store::{KvItem, StoreView};

use crate::vault::Vault;

/// A page of objects.
#[derive(Clone, Debug, Default)]
pub struct ListPage {
    /// In key order.
    pub items: Vec<KvItem>,
    /// The list's resourceVersion.
    pub revision: u64,
    /// Token for the next page.
    pub continue_: Option<String>,
    /// The number of remaining objects. Unknown when a selector is used.
    pub remaining: Option<u64>,
    /// For the client.
    pub warnings: Vec<String>,
}

/// The consistency that a read requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadRevision {
    /// All writes that were acknowledged before the request.
    Latest,
    /// Any state.
    Any,
    /// This revision or later.
    NotOlderThan(u64),
    /// Exactly this revision.
    Exact(u64),
}

/// Returns the consistency that a get requires.
///
/// # Errors
/// 400 if the resourceVersion is not a number.
pub fn read_revision(params: &Params) -> Result<ReadRevision, StatusError> {
    match params.resource_version.as_str() {
        "" => Ok(ReadRevision::Latest),
        text => match parse_revision(text)? {
            0 => Ok(ReadRevision::Any),
            n => Ok(ReadRevision::NotOlderThan(n)),
        },
    }
}

fn parse_revision(text: &str) -> Result<u64, StatusError> {
    let failure = || {
        StatusError::bad_request(format!(
            "Invalid value: {text:?}: resourceVersion must be a number"
        ))
    };
    text.parse().ok().ok_or_else(failure)
}

/// The content of a continue token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ContinueToken {
    v: String,
    /// Revision of the list; -1 for the latest.
    rv: i64,
    /// The next key, without the list's prefix.
    start: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remaining: Option<RemainingCount>,
}

/// The number of objects that a list has left, so that only its first page has to count them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemainingCount {
    /// The list's key prefix. A client may use a token for another namespace or resource.
    prefix: String,
    count: u64,
}

/// The validated options of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// The revision to read at.
    pub at: ReadRevision,
    /// Maximum number of items; 0 means all.
    pub limit: u64,
    /// The first key, without the prefix; empty for the beginning.
    pub start: String,
    /// True for a continued list. If its revision has expired, the error response contains a new
    /// token.
    pub continued: bool,
    /// The number of objects from `start` on, if an earlier page has counted them.
    pub remaining: Option<RemainingCount>,
}

/// Parses the options of a list.
///
/// # Errors
/// 400 or 422 for conflicting options.
pub fn list_request(params: &Params) -> Result<ListRequest, StatusError> {
    let forbid = |text: &str| {
        Err(StatusError::invalid_options(
            "ListOptions",
            StatusCause::forbidden("resourceVersionMatch", text),
        ))
    };
    if params.send_initial_events.is_some() {
        return Err(StatusError::invalid_options(
            "ListOptions",
            StatusCause::forbidden(
                "sendInitialEvents",
                "sendInitialEvents is forbidden for list",
            ),
        ));
    }
    let version = params.resource_version.as_str();
    if params.resource_version_match.is_some() && !params.continue_.is_empty() {
        return forbid("resourceVersionMatch is forbidden when continue is provided");
    }
    if params.resource_version_match.is_some() && version.is_empty() {
        return forbid("resourceVersionMatch is forbidden unless resourceVersion is provided");
    }
    if params.resource_version_match == Some(ResourceVersionMatch::Exact) && version == "0" {
        return forbid("resourceVersionMatch \"Exact\" is forbidden for resourceVersion \"0\"");
    }
    if !params.continue_.is_empty() {
        return continued_request(params);
    }
    let exact = match params.resource_version_match {
        Some(ResourceVersionMatch::Exact) => true,
        Some(ResourceVersionMatch::NotOlderThan) => false,
        None => params.limit > 0,
    };
    let (at, limit) = match (read_revision(params)?, exact) {
        // Without a required revision there is no fixed state for further pages.
        (ReadRevision::Any, _) => (ReadRevision::Any, 0),
        (ReadRevision::NotOlderThan(n), true) => (ReadRevision::Exact(n), params.limit),
        (other, _) => (other, params.limit),
    };
    Ok(ListRequest {
        at,
        limit,
        start: String::new(),
        continued: false,
        remaining: None,
    })
}

fn continued_request(params: &Params) -> Result<ListRequest, StatusError> {
    if !matches!(params.resource_version.as_str(), "" | "0") {
        let text = "specifying resource version is not allowed when using continue";
        return Err(StatusError::bad_request(text));
    }
    let invalid = || StatusError::bad_request("continue key is not valid");
    let bytes = URL_SAFE_NO_PAD
        .decode(params.continue_.trim_end_matches('='))
        .ok()
        .ok_or_else(invalid)?;
    let token: ContinueToken = codec::from_slice(&bytes).ok().ok_or_else(invalid)?;
    if token.v != "meta.k8s.io/v1" || token.start.is_empty() {
        return Err(invalid());
    }
    let at = match token.rv {
        -1 => ReadRevision::Latest,
        n => ReadRevision::Exact(
            u64::try_from(n)
                .ok()
                .filter(|n| *n > 0)
                .ok_or_else(invalid)?,
        ),
    };
    Ok(ListRequest {
        at,
        limit: params.limit,
        start: token.start,
        continued: true,
        remaining: token.remaining,
    })
}

/// A continue token for `start`; without a revision, at the latest state.
#[must_use]
pub fn continue_token(
    revision: Option<u64>,
    start: &str,
    remaining: Option<RemainingCount>,
) -> String {
    let rv = revision.and_then(|n| i64::try_from(n).ok()).unwrap_or(-1);
    let token = ContinueToken {
        v: "meta.k8s.io/v1".to_owned(),
        rv,
        start: start.to_owned(),
        remaining,
    };
    URL_SAFE_NO_PAD.encode(
        serde_json::to_vec(&token).expect("a token of strings and a number always serializes"),
    )
}

/// One page of a list. If `candidates` is given, only the objects with these keys can match.
#[must_use]
pub fn list(
    (view, vault): (&StoreView, &Vault),
    (resource, namespace): (&ResourceDescriptor, Option<&str>),
    selector: &Selector,
    wanted: &ListRequest,
    candidates: Option<&[Bytes]>,
) -> ListPage {
    let prefix = keys::list_prefix(resource, namespace);
    let revision = view.revision().max(1);
    let first = [&prefix, wanted.start.as_bytes()].concat();
    let opened = (view, vault);
    let (all, some) = match candidates {
        Some(keys) => (None, Some(items_with_keys(opened, keys, &first))),
        None => (Some(items_from(opened, (&prefix, &first), selector)), None),
    };
    let found = all.into_iter().flatten().chain(some.into_iter().flatten());
    let mut found = found.filter(|item| matches(item, selector));
    let limit = usize::try_from(wanted.limit)
        .ok()
        .filter(|limit| *limit > 0)
        .unwrap_or(usize::MAX);
    let items: Vec<KvItem> = found.by_ref().take(limit).collect();
    let Some(next) = found.next() else {
        return ListPage {
            items,
            revision,
            ..ListPage::default()
        };
    };
    let start = String::from_utf8_lossy(&next.key[prefix.len()..]).into_owned();
    // The number of remaining items is known only without selectors.
    let known = wanted.remaining.as_ref().filter(|it| it.prefix == prefix);
    let remaining = selector.is_everything().then(|| match known {
        Some(before) => before.count.saturating_sub(wanted.limit).max(1),
        None => view.count_from(&prefix, &next.key) as u64,
    });
    let prefix = String::from_utf8_lossy(&prefix).into_owned();
    let counted = remaining.map(|count| RemainingCount { prefix, count });
    ListPage {
        items,
        revision,
        continue_: Some(continue_token(Some(revision), &start, counted)),
        remaining,
        warnings: Vec::new(),
    }
}

/// All matching objects with a key prefix.
pub fn select<'a>(
    (view, vault): (&'a StoreView, &'a Vault),
    prefix: &'a Bytes,
    selector: &'a Selector,
) -> impl Iterator<Item = KvItem> + 'a {
    view.prefix(prefix)
        .map(|item| vault.open(item))
        .filter(|item| matches(item, selector))
}

/// Returns true if the selector matches a stored object.
pub fn matches(item: &KvItem, selector: &Selector) -> bool {
    selector.is_everything()
        || (selector.may_match(object::stored_json(item))
            && selector.matches(&object::decode(item)))
}

/// The key of the only object that can match a selector on name and namespace.
#[must_use]
pub fn single_key(
    resource: &ResourceDescriptor,
    namespace: Option<&str>,
    selector: &Selector,
) -> Option<Bytes> {
    let name = selector.exact_field("metadata.name")?;
    let namespace = namespace.or_else(|| selector.exact_field("metadata.namespace"));
    let known = !resource.namespaced || namespace.is_some();
    known.then(|| keys::for_object(resource, namespace, name))
}

/// The items of a list from a key on. The keys alone exclude most items that a selector on name or
/// namespace does not match.
fn items_from<'a>(
    (view, vault): (&'a StoreView, &'a Vault),
    (prefix, first): (&'a Bytes, &'a [u8]),
    selector: &'a Selector,
) -> impl Iterator<Item = KvItem> + use<'a> {
    let name = selector.exact_field("metadata.name");
    let namespace = selector.exact_field("metadata.namespace");
    let fits = move |key: &[u8]| {
        keys::parse(key).is_none_or(|parts| {
            name.is_none_or(|name| parts.name == name)
                && namespace.is_none_or(|own| parts.namespace.unwrap_or_default() == own)
        })
    };
    let is_open = name.is_none() && namespace.is_none();
    view.range(Bound::Included(first), Bound::Unbounded)
        .take_while(|item| item.key.starts_with(prefix))
        .filter(move |item| is_open || fits(&item.key))
        .map(|item| vault.open(item))
}

/// The items with these keys, from a key on.
fn items_with_keys<'a>(
    (view, vault): (&'a StoreView, &'a Vault),
    keys: &'a [Bytes],
    first: &'a [u8],
) -> impl Iterator<Item = KvItem> + use<'a> {
    let after = keys.iter().skip_while(move |key| ***key < *first);
    let items = after.filter_map(|key| view.get(key));
    items.map(|item| vault.open(item))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<ListRequest, u16> {
        list_request(&Params::parse(query).unwrap()).map_err(|failure| failure.code())
    }

    #[test]
    fn options() {
        let page = |at, limit| {
            Ok(ListRequest {
                at,
                limit,
                start: String::new(),
                continued: false,
                remaining: None,
            })
        };
        let token = format!("continue={}", continue_token(Some(7), "a/x", None));
        for (query, expected) in [
            ("", page(ReadRevision::Latest, 0)),
            ("resourceVersion=0&limit=5", page(ReadRevision::Any, 0)),
            ("resourceVersion=7", page(ReadRevision::NotOlderThan(7), 0)),
            ("resourceVersion=7&limit=2", page(ReadRevision::Exact(7), 2)),
            (
                "resourceVersion=7&limit=2&resourceVersionMatch=NotOlderThan",
                page(ReadRevision::NotOlderThan(7), 2),
            ),
            (
                "resourceVersion=7&resourceVersionMatch=Exact",
                page(ReadRevision::Exact(7), 0),
            ),
            ("resourceVersion=0&resourceVersionMatch=Exact", Err(422)),
            ("resourceVersionMatch=Exact", Err(422)),
            ("resourceVersion=x", Err(400)),
            ("resourceVersion=-1", Err(400)),
            ("continue=zzz", Err(400)),
            (
                &token,
                Ok(ListRequest {
                    at: ReadRevision::Exact(7),
                    limit: 0,
                    start: "a/x".into(),
                    continued: true,
                    remaining: None,
                }),
            ),
            (&format!("{token}&resourceVersion=7"), Err(400)),
            (&format!("{token}&resourceVersionMatch=Exact"), Err(422)),
        ] {
            assert_eq!(parse(query), expected, "{query}");
        }
    }
}
