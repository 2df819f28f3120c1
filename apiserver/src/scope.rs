//! The last check before stored objects are sent to a caller.
//!
//! A read is authorised for one resource, and perhaps for one namespace and one name. Indexes, caches and replays only
//! find candidates. Each candidate must lie within that scope, so that a fault in one of them cannot disclose it.

use stoa_objects::keys;
use stoa_objects::object::ResponseObject;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_objects::user::RequestAttributes;

use crate::server_annotations::ServerAnnotations;

/// The objects that a read is authorised for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadScope {
    /// The key prefix: the resource, and the namespace if there is one.
    prefix: bytes::Bytes,
    name: Option<String>,
    /// What the reader does not see of those objects.
    pub(crate) hidden: ServerAnnotations,
}

impl ReadScope {
    /// The scope of a request that the authoriser has allowed with these attributes.
    pub(crate) fn new(resource: &ResourceDescriptor, allowed: &RequestAttributes) -> Self {
        let namespace = Some(allowed.namespace.as_str());
        let namespace = namespace.filter(|own| resource.namespaced && !own.is_empty());
        Self {
            prefix: keys::list_prefix(resource, namespace),
            name: Some(allowed.name.clone()).filter(|name| !name.is_empty()),
            hidden: ServerAnnotations::default(),
        }
    }

    /// Returns the scope for a reader who does not see these annotations.
    pub(crate) fn hiding(self, hidden: ServerAnnotations) -> Self {
        Self { hidden, ..self }
    }

    /// True if the object with this key may be sent.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let is_named = |name: &String| keys::parse(key).is_some_and(|parts| parts.name == name);
        key.starts_with(&self.prefix) && self.name.as_ref().is_none_or(is_named)
    }

    /// Checks the response to a get.
    ///
    /// # Errors
    /// 500 if the object is outside the scope.
    pub(crate) fn check(&self, object: &ResponseObject) -> Result<(), StatusError> {
        match object {
            ResponseObject::Stored(item) if !self.contains(&item.key) => {
                Err(StatusError::internal("the object is not the requested one"))
            }
            ResponseObject::Stored(_) | ResponseObject::Value(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_only_the_authorised_namespace_and_name() {
        let secrets = ResourceDescriptor {
            plural: "secrets".into(),
            namespaced: true,
            ..ResourceDescriptor::default()
        };
        let stored = [
            ("secrets", "a", "x"),
            ("secrets", "a", "y"),
            ("secrets", "ab", "x"),
            ("configmaps", "a", "x"),
        ];
        for (namespace, name, expected) in [
            ("", "", [true, true, true, false]),
            ("a", "", [true, true, false, false]),
            ("", "x", [true, false, true, false]),
            ("a", "x", [true, false, false, false]),
        ] {
            let allowed = RequestAttributes {
                namespace: namespace.into(),
                name: name.into(),
                ..RequestAttributes::default()
            };
            let scope = ReadScope::new(&secrets, &allowed);
            let found = stored.map(|(plural, namespace, name)| {
                scope.contains(&keys::object("", plural, Some(namespace), name))
            });
            assert_eq!(found, expected, "{namespace}/{name}");
        }
    }
}
