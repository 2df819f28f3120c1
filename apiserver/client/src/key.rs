//! Object names and keys. They are cheap to clone, and ordered so that map iteration is
//! deterministic.

use std::fmt::{self, Debug};
use std::hash::Hash;

use kube::core::ObjectMeta;

/// A name. Up to 23 bytes are stored inline, so that comparing keys follows no pointer. Longer names
/// are reference-counted.
pub type ObjectName = smol_str::SmolStr;

/// Namespace and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// Namespace.
    pub namespace: ObjectName,
    /// Name within the namespace.
    pub name: ObjectName,
}

impl ObjectKey {
    /// Creates the key `namespace/name`.
    #[inline]
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Parses `namespace/name`, the form in which a task refers to its reservation.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (namespace, name) = text.split_once('/')?;
        Some(Self::new(namespace, name))
    }

    /// Returns the key of an object. The namespace of a cluster-scoped one is empty.
    #[must_use]
    pub fn from_metadata(metadata: &ObjectMeta) -> Self {
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        Self::new(namespace, metadata.name.as_deref().unwrap_or_default())
    }

    /// Returns the key of another object in the same namespace.
    #[must_use]
    pub fn sibling(&self, name: &str) -> Self {
        Self {
            namespace: self.namespace.clone(),
            name: name.into(),
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The key type of a kind: `ObjectKey` if it is namespaced, otherwise `ObjectName`.
pub trait CacheKey: Ord + Hash + Clone + Debug {
    /// Extracts this key type from a full key.
    fn of(key: &ObjectKey) -> &Self;

    /// Returns the full key. The namespace is empty for a cluster-scoped object.
    fn to_object_key(&self) -> ObjectKey;

    /// Returns the namespace, which is empty for a cluster-scoped object.
    fn namespace(&self) -> &str;
}

impl CacheKey for ObjectKey {
    fn of(key: &ObjectKey) -> &Self {
        key
    }

    fn to_object_key(&self) -> ObjectKey {
        self.clone()
    }

    fn namespace(&self) -> &str {
        &self.namespace
    }
}

impl CacheKey for ObjectName {
    fn of(key: &ObjectKey) -> &Self {
        &key.name
    }

    fn to_object_key(&self) -> ObjectKey {
        ObjectKey::new("", self)
    }

    fn namespace(&self) -> &'static str {
        ""
    }
}
