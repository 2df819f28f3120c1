//! `NamespaceContents`: the objects that remain in a terminating namespace.

use std::collections::BTreeMap;

use super::PartialObject;

/// What remains in a terminating namespace after a purge. The namespace can be removed once this is
/// empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NamespaceContents {
    /// Remaining objects by resource, such as `tasks.stoa.dev`.
    pub by_resource: BTreeMap<String, RemainingObjects>,
    /// Error messages from failed list or delete requests.
    pub failures: Vec<String>,
    /// The error message if API discovery failed.
    pub discovery_error: Option<String>,
}

/// The remaining objects of one resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RemainingObjects {
    /// Total number of objects.
    pub count: usize,
    /// Metadata of the first page of objects.
    pub items: Vec<PartialObject>,
}

impl NamespaceContents {
    /// Whether no objects remain and no request failed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_resource.is_empty() && self.failures.is_empty() && self.discovery_error.is_none()
    }
}
