//! Names as segments of an API path.

use kube::core::Status;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use stoa_manifests::names;

/// Percent-encodes a name for use as one segment of a path. Unencoded, `a?b` would address `a`.
pub fn path_segment(name: &str) -> impl std::fmt::Display {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b':');
    utf8_percent_encode(name, ENCODED)
}

/// Returns a name, unless it would address a collection or another path. `what` is its role, such
/// as `namespace`. `kube::core::Request` encodes the name.
///
/// The error is a 404, because no object has such a name and a retry cannot help.
pub(crate) fn checked_segment<'a>(what: &str, name: &'a str) -> kube::Result<&'a str> {
    let problem = match name {
        "" => Some("may not be empty".to_owned()),
        _ => names::path_segment(name),
    };
    let Some(problem) = problem else {
        return Ok(name);
    };
    let message = format!("invalid {what} {name:?}: {problem}");
    let status = Status::failure(&message, "NotFound").with_code(404);
    Err(kube::Error::Api(Box::new(status)))
}

/// The path of a collection. Its constructors cannot fail, so each request checks the namespace.
#[derive(Clone, Debug)]
pub(crate) struct CollectionPath {
    builder: kube::core::Request,
    namespace: Option<String>,
}

impl CollectionPath {
    /// The objects of the kind `K`, in one namespace or in all.
    pub(crate) fn of<K: kube::Resource<DynamicType = ()>>(namespace: Option<&str>) -> Self {
        Self {
            builder: kube::core::Request::new(K::url_path(&(), namespace)),
            namespace: namespace.map(str::to_owned),
        }
    }

    /// A path that the caller has built.
    pub(crate) fn at(path: String) -> Self {
        Self {
            builder: kube::core::Request::new(path),
            namespace: None,
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.builder.url_path
    }

    /// Returns the builder of the collection's requests.
    pub(crate) fn requests(&self) -> kube::Result<&kube::core::Request> {
        if let Some(namespace) = &self.namespace {
            checked_segment("namespace", namespace)?;
        }
        Ok(&self.builder)
    }
}
