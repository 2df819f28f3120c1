//! What the key of a task, framework or reservation tells a reader.

use stoa_client::key::ObjectKey;

/// The controllers' own methods of [`ObjectKey`].
pub(crate) trait ObjectKeyExt {
    /// Describes the object for readers in `namespace` without leaking names across namespaces:
    /// `task a/t`, or `a task of another namespace`. A placeholder is described as its owner.
    fn describe(&self, kind: &str, namespace: &str) -> String;

    /// For the key of a placeholder, returns the kind and name of the object that waits. Such a key
    /// has the name `KIND/NAME` or `KIND/NAME/NUMBER`, which no object can have.
    fn placeholder_owner(&self) -> Option<(&str, &str)>;
}

impl ObjectKeyExt for ObjectKey {
    fn describe(&self, kind: &str, namespace: &str) -> String {
        let (kind, name) = self.placeholder_owner().unwrap_or((kind, &self.name));
        if *self.namespace == *namespace {
            format!("{kind} {namespace}/{name}")
        } else {
            format!("a {kind} of another namespace")
        }
    }

    fn placeholder_owner(&self) -> Option<(&str, &str)> {
        let mut parts = self.name.split('/');
        let owner = parts.next().zip(parts.next());
        owner.filter(|(kind, _)| !self.namespace.is_empty() && *kind != "gang")
    }
}
