//! Kind-independent references to objects, used for owner references.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{CachedMeta, ObjectKey};

/// An API resource type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceType {
    /// `group/version`, or `v1`.
    pub api_version: String,
    /// E.g. `ConfigMap`.
    pub kind: String,
    /// E.g. `configmaps`.
    pub plural: String,
    /// False for cluster-scoped kinds.
    pub namespaced: bool,
}

impl ResourceType {
    /// Returns the API group, which is empty for the core group.
    #[must_use]
    pub fn group(&self) -> &str {
        group(&self.api_version)
    }
}

/// Returns the group of an `apiVersion`.
#[must_use]
pub fn group(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// A reference to one object. The namespace is empty if it is cluster-scoped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectRef {
    /// The object's resource type.
    pub resource_type: Arc<ResourceType>,
    /// Namespace and name.
    pub key: ObjectKey,
}

/// The target of an owner reference.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnerRef {
    /// The owner's uid. A recreated object with the same name is a different owner.
    pub uid: String,
    /// The owner's type and key.
    pub object: ObjectRef,
}

/// The metadata of an object whose kind is not cached in full.
#[derive(Clone, Debug, PartialEq)]
pub struct PartialObject {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Its metadata.
    pub meta: CachedMeta,
}

impl PartialObject {
    /// Builds the value from an object's metadata.
    #[must_use]
    pub fn from_metadata(metadata: &ObjectMeta) -> Self {
        Self {
            key: ObjectKey::from_metadata(metadata),
            meta: CachedMeta::from_metadata(metadata),
        }
    }

    /// Whether the garbage collector must track the object: it has owners, or is terminating with
    /// finalizers.
    #[must_use]
    pub(crate) fn is_gc_relevant(&self) -> bool {
        !self.meta.owners.is_empty() || self.meta.deleting && !self.meta.finalizers.is_empty()
    }
}
