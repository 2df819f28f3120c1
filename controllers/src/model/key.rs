//! Object names and keys. They are cheap to clone, and ordered so that map iteration is
//! deterministic.

use std::fmt::{self, Debug};
use std::hash::Hash;

/// A name. Up to 23 bytes are stored inline, so that comparing keys follows no pointer. Longer names
/// are reference-counted.
pub type ObjectName = smol_str::SmolStr;

/// Namespace and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// Namespace.
    pub namespace: ObjectName,
    /// Name within the namespace.
    pub name: ObjectName,
}

impl ObjectKey {
    /// Creates the key `namespace/name`.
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

    /// Describes the object for readers in `namespace` without leaking names across namespaces:
    /// `task a/t`, or `a task of another namespace`. A placeholder is described as its owner.
    #[must_use]
    pub fn describe(&self, kind: &str, namespace: &str) -> String {
        let (kind, name) = self.placeholder_owner().unwrap_or((kind, &self.name));
        if *self.namespace == *namespace {
            format!("{kind} {namespace}/{name}")
        } else {
            format!("a {kind} of another namespace")
        }
    }

    /// For the key of a placeholder, returns the kind and name of the object that waits. Such a key
    /// has the name `KIND/NAME` or `KIND/NAME/NUMBER`, which no object can have.
    #[must_use]
    pub(crate) fn placeholder_owner(&self) -> Option<(&str, &str)> {
        let mut parts = self.name.split('/');
        let owner = parts.next().zip(parts.next());
        owner.filter(|(kind, _)| !self.namespace.is_empty() && *kind != "gang")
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
}

impl CacheKey for ObjectKey {
    fn of(key: &ObjectKey) -> &Self {
        key
    }

    fn to_object_key(&self) -> ObjectKey {
        self.clone()
    }
}

impl CacheKey for ObjectName {
    fn of(key: &ObjectKey) -> &Self {
        &key.name
    }

    fn to_object_key(&self) -> ObjectKey {
        ObjectKey::new("", self)
    }
}
