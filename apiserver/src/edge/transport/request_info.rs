//! Parses URLs as `requestinfo.go` of k8s.io/apiserver does.
//!
//! A path has many spellings, and the router and the authoriser must read each alike. So both get it
//! from [`segments`]: the router through [`canonical`], the authoriser through [`resource_path`] or
//! [`normalize`].

use std::borrow::Cow;

use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// What the router sees of an invalid path. No route matches it.
pub(crate) const UNROUTABLE: &str = "/-";

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The parsed path of a resource, an object or a subresource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResourcePath {
    /// API group; empty for the core group.
    pub(crate) group: String,
    /// API version.
    pub(crate) version: String,
    /// Plural.
    pub(crate) resource: String,
    /// The namespace in the URL; none for a Namespace object itself.
    pub(crate) namespace: Option<String>,
    /// The object's name.
    pub(crate) name: Option<String>,
    /// The subresource. Longer paths keep their slashes.
    pub(crate) subresource: Option<String>,
    /// True if the path has the old prefix `/watch/`.
    pub(crate) watch: bool,
}

impl ResourcePath {
    /// True for a path at or below the resource `pods`.
    pub(crate) fn is_pod(&self) -> bool {
        (&*self.group, &*self.version, &*self.resource) == ("", "v1", "pods")
    }

    /// True for a path through the proxy of a Pod, a Service or a Node.
    pub(crate) fn is_proxy(&self) -> bool {
        let names = (&*self.group, &*self.version, &*self.resource);
        matches!(names, ("", "v1", "pods" | "services" | "nodes"))
            && self.subresource.as_deref() == Some("proxy")
    }
}

/// Parses the path of a resource. Repeated and trailing slashes are ignored.
pub(crate) fn resource_path(path: &str) -> Option<ResourcePath> {
    let words = segments(path)?;
    match Vec::from_iter(words.iter().map(|word| &**word))[..] {
        ["api", version, ref rest @ ..] => resource("", version, rest),
        ["apis", group, version, ref rest @ ..] => resource(group, version, rest),
        _ => None,
    }
}

/// Returns the spelling that the router matches: without superfluous slashes and escapes, and
/// without the old prefix `/watch/`, which only sets the verb.
pub(crate) fn canonical(path: &str) -> Cow<'_, str> {
    let is_plain = path.is_ascii() && path.starts_with('/') && !path.ends_with('/');
    if is_plain && !["%", "//", "/watch/"].iter().any(|odd| path.contains(odd)) {
        return path.into();
    }

    let Some(mut words) = segments(path) else {
        return UNROUTABLE.into();
    };
    if let Some(ResourcePath {
        watch: true, group, ..
    }) = resource_path(path)
    {
        words.remove(if group.is_empty() { 2 } else { 3 });
    }
    let words = words
        .iter()
        .map(|word| utf8_percent_encode(word, ESCAPED).to_string());
    format!("/{}", Vec::from_iter(words).join("/")).into()
}

fn resource(group: &str, version: &str, rest: &[&str]) -> Option<ResourcePath> {
    let (watch, rest) = match rest {
        ["watch", rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let (namespace, rest) = match rest {
        // These are subresources of the namespace itself. Any other word is a resource in it.
        ["namespaces", _] | ["namespaces", _, "status" | "finalize"] => (None, rest),
        ["namespaces", _, "why"] if group.is_empty() => (None, rest),
        ["namespaces", namespace, rest @ ..] => (Some((*namespace).to_owned()), rest),
        rest => (None, rest),
    };
    let (resource, rest) = rest.split_first()?;
    let (name, rest) = match rest {
        [] => (None, rest),
        [name, rest @ ..] => (Some((*name).to_owned()), rest),
    };
    // The rest of a path through a proxy belongs to the Pod.
    let rest =
        if matches!(*resource, "pods" | "services" | "nodes") && rest.first() == Some(&"proxy") {
            &rest[..1]
        } else {
            rest
        };
    Some(ResourcePath {
        group: group.to_owned(),
        version: version.to_owned(),
        resource: (*resource).to_owned(),
        namespace,
        name,
        subresource: (!rest.is_empty()).then(|| rest.join("/")),
        watch,
    })
}

/// The path without escapes and superfluous slashes; none if it is invalid.
pub(crate) fn normalize(path: &str) -> Option<String> {
    segments(path).map(|words| format!("/{}", words.join("/")))
}

/// Returns the unescaped segments of a path, or `None` if an escape is invalid or encodes a slash
/// or control character. What follows the proxy of a Pod or a Service may have any escape, and keeps it.
fn segments(path: &str) -> Option<Vec<Cow<'_, str>>> {
    let mut words = Vec::new();
    let mut rest = path.split('/').filter(|word| !word.is_empty());
    for word in rest.by_ref() {
        words.push(unescape(word)?);
        if let [api, version, scope, _, resource, _, subresource] = &words[..]
            && [api, version, scope, subresource] == ["api", "v1", "namespaces", "proxy"]
            && matches!(&**resource, "pods" | "services")
        {
            break;
        }
    }
    words.extend(rest.map(Cow::from));
    Some(words)
}

fn unescape(word: &str) -> Option<Cow<'_, str>> {
    let plain = stoa_objects::params::percent_decode(word)?;
    (!plain.chars().any(|c| c == '/' || c.is_control())).then_some(plain)
}

/// The verb of a request on a resource; none for other methods.
pub(crate) fn verb(method: &Method, path: &ResourcePath, watch: bool) -> Option<&'static str> {
    let named = path.name.is_some();
    match *method {
        Method::GET | Method::HEAD if watch || path.watch => Some("watch"),
        Method::GET | Method::HEAD if named => Some("get"),
        Method::GET | Method::HEAD => Some("list"),
        Method::OPTIONS if path.is_proxy() => Some("get"),
        Method::POST => Some("create"),
        Method::PUT => Some("update"),
        Method::PATCH => Some("patch"),
        Method::DELETE if named => Some("delete"),
        Method::DELETE => Some("deletecollection"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(path: &str) -> String {
        let Some(p) = resource_path(path) else {
            return "Unknown".to_owned();
        };
        let or = |word: &Option<String>| word.clone().unwrap_or_else(|| "-".into());
        let watch = if p.watch { " watch" } else { "" };
        let namespace = or(&p.namespace);
        let name = or(&p.name);
        let subresource = or(&p.subresource);
        let ResourcePath {
            group,
            version,
            resource,
            ..
        } = p;
        format!("{group}/{version} {resource} {namespace} {name} {subresource}{watch}")
    }

    #[test]
    fn paths() {
        for (path, expected) in [
            ("/api/v1/", "Unknown"),
            ("/apis/stoa.dev/v1", "Unknown"),
            ("/api/v1/namespaces", "/v1 namespaces - - -"),
            ("/api/v1/namespaces/a", "/v1 namespaces - a -"),
            (
                "/api/v1/namespaces/a/finalize",
                "/v1 namespaces - a finalize",
            ),
            ("/api/v1/namespaces/a/secrets", "/v1 secrets a - -"),
            ("/apis/stoa.dev/v1/tasks", "stoa.dev/v1 tasks - - -"),
            (
                "/apis/stoa.dev/v1/namespaces/a/tasks/x/status",
                "stoa.dev/v1 tasks a x status",
            ),
            (
                "/apis/stoa.dev/v1/watch/namespaces/a/tasks",
                "stoa.dev/v1 tasks a - - watch",
            ),
            (
                "/api/v1/namespaces/a/pods/p/proxy/x/y",
                "/v1 pods a p proxy",
            ),
            (
                "/api/v1/namespaces/a/services/s/proxy/a%2Fb/%E9",
                "/v1 services a s proxy",
            ),
            ("/api/v1/namespaces/a/pods/p%2Fq/proxy/a", "Unknown"),
            ("/apis/g/v/rs/system%3Anode", "g/v rs - system:node -"),
            ("/apis/g/v/rs/a%2Fb", "Unknown"),
            ("/apis/g/v/rs/%zz", "Unknown"),
            ("/apis/g/v/rs/%ff", "Unknown"),
            ("/apis/g/v/watch", "Unknown"),
            ("/etc/passwd", "Unknown"),
        ] {
            assert_eq!(text(path), expected, "{path}");
        }
    }

    #[test]
    fn plain_paths() {
        for (path, expected) in [
            ("/", Some("/")),
            ("", Some("/")),
            ("//metrics/", Some("/metrics")),
            ("/%6detrics", Some("/metrics")),
            ("/%73toa/v1//snapshot", Some("/stoa/v1/snapshot")),
            ("/a%252fb", Some("/a%2fb")),
            ("/metrics%2f", None),
            ("/metrics%00", None),
            ("/%c0%ae%c0%ae", None),
        ] {
            assert_eq!(normalize(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn canonical_paths() {
        for (path, expected) in [
            ("", "/"),
            ("//console/a//b.js/", "/console/a/b.js"),
            ("/%61pi/v1/nodes/a%252f%3f", "/api/v1/nodes/a%252f%3F"),
            ("/api/v1/watch/nodes/watch/why", "/api/v1/nodes/watch/why"),
            ("/apis/watch/v1/%77atch/things", "/apis/watch/v1/things"),
            ("/api/v1/watch/", "/api/v1/watch"),
            ("/console/a%2fb", UNROUTABLE),
            (
                "/api/v1/namespaces/a/pods/p/proxy/a%2fb",
                "/api/v1/namespaces/a/pods/p/proxy/a%252fb",
            ),
        ] {
            assert_eq!(canonical(path), expected, "{path}");
        }
    }

    #[test]
    fn verbs() {
        let collection = ResourcePath::default();
        let object = ResourcePath {
            name: Some("x".into()),
            ..ResourcePath::default()
        };
        for (method, path, watch, expected) in [
            (Method::GET, &collection, false, Some("list")),
            (Method::GET, &collection, true, Some("watch")),
            (Method::HEAD, &object, false, Some("get")),
            (Method::DELETE, &object, false, Some("delete")),
            (Method::DELETE, &collection, false, Some("deletecollection")),
            (Method::PUT, &object, true, Some("update")),
            (Method::OPTIONS, &object, false, None),
        ] {
            assert_eq!(verb(&method, path, watch), expected, "{method}");
        }
    }
}
