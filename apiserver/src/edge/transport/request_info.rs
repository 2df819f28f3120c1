//! Parses URLs as `requestinfo.go` of k8s.io/apiserver does.

use http::Method;
use stoa_manifests::kinds::{GROUP, VERSION};

/// The target of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathTarget {
    /// `/`.
    Root,
    /// `/console/PATH`.
    Console(String),
    /// `/version`.
    Version,
    /// `/healthz`, `/livez`, `/readyz`, with the name of one check.
    Health(String, Option<String>),
    /// `/metrics`.
    Metrics,
    /// `/metrics/slis`.
    HealthMetrics,
    /// `/stoa/v1/snapshot`.
    Snapshot,
    /// `/.well-known/openid-configuration`.
    OpenId,
    /// `/openid/v1/jwks`.
    OpenIdKeys,
    /// `/api`.
    CoreVersions,
    /// `/apis`.
    Groups,
    /// `/apis/GROUP`.
    Group(String),
    /// `/api/v1`, `/apis/GROUP/VERSION`.
    Resources(String, String),
    /// `/openapi/v2`.
    OpenApiV2,
    /// `/openapi/v3`.
    OpenApi,
    /// `/openapi/v3/api/v1`, `/openapi/v3/apis/GROUP/VERSION`.
    OpenApiDocument(String, String),
    /// A resource, an object or a subresource.
    Resource(ResourcePath),
    /// An unknown path.
    Unknown,
}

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

    /// Returns the subresource of a Task or a Pod. Both are served by the Task's agent.
    pub(crate) fn task_subresource(&self) -> Option<&str> {
        let is_task = (&*self.group, &*self.version, &*self.resource) == (GROUP, VERSION, "tasks");
        if !is_task && !self.is_pod() {
            return None;
        }
        self.subresource.as_deref()
    }
}

/// Parses a path. Repeated and trailing slashes are ignored.
pub(crate) fn target(path: &str) -> PathTarget {
    let Some(words) = segments(path) else {
        return PathTarget::Unknown;
    };
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [] => PathTarget::Root,
        ["console", ref rest @ ..] => PathTarget::Console(rest.join("/")),
        ["version"] => PathTarget::Version,
        ["metrics"] => PathTarget::Metrics,
        ["metrics", "slis"] => PathTarget::HealthMetrics,
        ["stoa", "v1", "snapshot"] => PathTarget::Snapshot,
        [kind @ ("healthz" | "livez" | "readyz")] => PathTarget::Health(kind.to_owned(), None),
        [kind @ ("healthz" | "livez" | "readyz"), check] => {
            PathTarget::Health(kind.to_owned(), Some(check.to_owned()))
        }
        [".well-known", "openid-configuration"] => PathTarget::OpenId,
        ["openid", "v1", "jwks"] => PathTarget::OpenIdKeys,
        ["api"] => PathTarget::CoreVersions,
        ["apis"] => PathTarget::Groups,
        ["apis", group] => PathTarget::Group(group.to_owned()),
        ["api", version] => PathTarget::Resources(String::new(), version.to_owned()),
        ["apis", group, version] => PathTarget::Resources(group.to_owned(), version.to_owned()),
        ["openapi", "v2"] => PathTarget::OpenApiV2,
        ["openapi", "v3"] => PathTarget::OpenApi,
        ["openapi", "v3", "api", version] => {
            PathTarget::OpenApiDocument(String::new(), version.to_owned())
        }
        ["openapi", "v3", "apis", group, version] => {
            PathTarget::OpenApiDocument(group.to_owned(), version.to_owned())
        }
        ["api", version, ref rest @ ..] => resource("", version, rest),
        ["apis", group, version, ref rest @ ..] => resource(group, version, rest),
        _ => PathTarget::Unknown,
    }
}

fn resource(group: &str, version: &str, rest: &[&str]) -> PathTarget {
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
    let [resource, rest @ ..] = rest else {
        return PathTarget::Unknown;
    };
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
    PathTarget::Resource(ResourcePath {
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
/// or control character.
fn segments(path: &str) -> Option<Vec<String>> {
    path.split('/')
        .filter(|word| !word.is_empty())
        .map(unescape)
        .collect()
}

fn unescape(word: &str) -> Option<String> {
    let plain = stoa_objects::params::percent_decode(word)?.into_owned();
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
        let target = target(path);
        let PathTarget::Resource(p) = target else {
            return format!("{target:?}");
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
            ("/", "Root"),
            ("//", "Root"),
            ("/console/a//b.js", "Console(\"a/b.js\")"),
            ("/version/", "Version"),
            ("/livez/ping", "Health(\"livez\", Some(\"ping\"))"),
            ("/api", "CoreVersions"),
            ("/stoa/v1/snapshot", "Snapshot"),
            ("/stoa/v1", "Unknown"),
            ("/api/v1/", "Resources(\"\", \"v1\")"),
            ("/apis/stoa.dev", "Group(\"stoa.dev\")"),
            ("/apis/stoa.dev/v1", "Resources(\"stoa.dev\", \"v1\")"),
            (
                "/openapi/v3/apis/stoa.dev/v1",
                "OpenApiDocument(\"stoa.dev\", \"v1\")",
            ),
            ("/openapi/v1", "Unknown"),
            ("/.well-known/openid-configuration", "OpenId"),
            ("/openid/v1/jwks", "OpenIdKeys"),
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
