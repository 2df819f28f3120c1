//! Fuzzes query parameters, selectors and continue tokens.

use serde_json::json;
use stoa_objects::params::Params;
use stoa_objects::selector::Selector;
use stoa_registry::read;

use super::decode::resource;
use super::split_input;

/// Input: a label selector, `\xff`, a field selector. The first byte selects the kind.
pub(super) fn selector(data: &[u8]) {
    let [choice, rest @ ..] = data else {
        return;
    };
    let Some([labels, fields]) = split_input(rest) else {
        return;
    };
    let (Ok(labels), Ok(fields)) = (std::str::from_utf8(labels), std::str::from_utf8(fields))
    else {
        return;
    };
    let Ok(selector) = Selector::parse(labels, fields, resource(*choice)) else {
        return;
    };
    let object = json!({
        "metadata": {"name": "x", "namespace": "default", "labels": {"app": "demo", "a": ""}},
        "spec": {"agent": "a1"}, "status": {"phase": "Active"}, "type": "Opaque",
    });
    let matches = selector.matches(&object);
    let text = object.to_string();
    assert!(
        !matches || selector.may_match(text.as_bytes()),
        "the prefilter rejects an object that the selector matches"
    );
    if selector.is_everything() {
        assert!(matches);
    }
}

/// Input: a query string, which may contain a continue token.
pub(super) fn query(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let Ok(params) = Params::parse(text) else {
        return;
    };
    if let Ok(wanted) = read::list_request(&params)
        && wanted.continued
    {
        // Re-encoding the continue token must give the same query.
        let revision = match wanted.at {
            read::ReadRevision::Exact(revision) => Some(revision),
            read::ReadRevision::Any
            | read::ReadRevision::Latest
            | read::ReadRevision::NotOlderThan(_) => None,
        };
        let again = Params {
            continue_: read::continue_token(revision, &wanted.start, wanted.remaining.clone()),
            ..params
        };
        assert_eq!(read::list_request(&again).ok().as_ref(), Some(&wanted));
    }
}
