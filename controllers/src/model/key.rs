//! Names: cheap to clone, ordered, so that every map of them iterates the same way.

use std::fmt::{self, Debug};
use std::sync::Arc;

/// A name, shared.
pub type Name = Arc<str>;

/// Namespace and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Namespace.
    pub namespace: Name,
    /// Name within it.
    pub name: Name,
}

impl Key {
    /// The key of `namespace/name`.
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Reads `namespace/name`, as a task names its reservation.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (namespace, name) = text.split_once('/')?;
        Some(Self::new(namespace, name))
    }

    /// The object, which is of this kind, as a message in `namespace` may name it: `task a/t`, or `a task of another
    /// namespace`.
    #[must_use]
    pub fn describe(&self, kind: &str, namespace: &str) -> String {
        if *self.namespace == *namespace {
            format!("{kind} {self}")
        } else {
            format!("a {kind} of another namespace")
        }
    }

    /// Another name in the same namespace.
    #[must_use]
    pub fn sibling(&self, name: &str) -> Self {
        Self {
            namespace: self.namespace.clone(),
            name: name.into(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// How objects of a kind are told apart.
pub trait Address: Ord + Clone + Debug {
    /// This part of a full name.
    fn of(key: &Key) -> &Self;

    /// The full name; the namespace of a cluster-scoped object is empty.
    fn full(&self) -> Key;
}

impl Address for Key {
    fn of(key: &Key) -> &Self {
        key
    }

    fn full(&self) -> Key {
        self.clone()
    }
}

impl Address for Name {
    fn of(key: &Key) -> &Self {
        &key.name
    }

    fn full(&self) -> Key {
        Key::new("", self)
    }
}
