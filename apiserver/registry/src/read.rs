//! Get and list on a view of the store. Objects are parsed only if a selector needs their content.

mod cursor;
mod deleted;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_objects::params::{Params, ResourceVersionMatch};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, object};
use stoa_store::{KvItem, StoreView};

pub use cursor::{ListCursor, PageScan};
pub use deleted::DeletedObjects;

/// Finds objects by their labels, without reading the others.
pub trait LabelLookup: std::fmt::Debug + Sync {
    /// Returns the keys with this prefix whose objects the selector may match, each once. `None`
    /// means that the caller must read all.
    fn selectable_keys(
        &self,
        view: &StoreView,
        prefix: &Bytes,
        selector: &LabelSelector,
    ) -> Option<Vec<Bytes>>;
}

/// A page of objects.
#[derive(Clone, Debug, Default)]
pub struct ListPage {
    /// The first objects, in key order.
    pub items: Vec<KvItem>,
    /// The others, if the page is large. They are in their stored version.
    pub rest: Option<Box<ListRest>>,
    /// What those must also match, once a webhook has converted them.
    pub versioned_selector: Selector,
    /// The list's resourceVersion.
    pub revision: u64,
    /// Token for the next page.
    pub continue_: Option<String>,
    /// The number of remaining objects. Unknown when a selector is used.
    pub remaining: Option<u64>,
    /// For the client.
    pub warnings: Vec<String>,
}

/// The objects of a large page that are read while it is sent. It yields batches, which may be empty.
#[derive(Clone, Debug)]
pub enum ListRest {
    /// Of a list.
    Stored(ListCursor),
    /// Of the response to the deletion of a collection.
    Deleted(DeletedObjects),
}

impl Iterator for ListRest {
    type Item = Vec<KvItem>;

    fn next(&mut self) -> Option<Vec<KvItem>> {
        match self {
            Self::Stored(cursor) => cursor.next(),
            Self::Deleted(objects) => objects.next(),
        }
    }
}

impl ListPage {
    /// Returns all objects.
    pub fn into_items(self) -> impl Iterator<Item = KvItem> {
        self.items
            .into_iter()
            .chain(self.rest.into_iter().flatten().flatten())
    }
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

/// Returns true if the selector matches a stored object.
pub fn matches(item: &KvItem, selector: &Selector) -> bool {
    let decode = if selector.fields.is_empty() {
        object::decode_labels
    } else {
        object::decode
    };
    selector.is_everything()
        || (selector.may_match(object::stored_json(item)) && selector.matches(&decode(item)))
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
