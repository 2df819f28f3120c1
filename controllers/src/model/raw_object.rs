//! `RawObject`: an object cached in its API form, for kinds that need no parsing.

use std::fmt::Debug;

use kube::Resource;
use serde::de::DeserializeOwned;

use super::{Cacheable, CachedMeta, ObjectKey};
use crate::time::UnixMillis;

/// An object cached in its API form.
#[derive(Clone, Debug, PartialEq)]
pub struct RawObject<K> {
    /// Namespace and name. The namespace is empty for a cluster-scoped kind.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// The object.
    pub object: K,
}

impl<K> Cacheable for RawObject<K>
where
    K: Resource<DynamicType = (), Scope: 'static>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + 'static,
{
    type Kind = K;

    fn parse(object: K, _now: UnixMillis) -> Self {
        let is_derived = K::kind(&()) == "Volume"
            && stoa_manifests::derived::has_persistent_volume_owner(object.meta());
        Self {
            key: ObjectKey::from_metadata(object.meta()),
            meta: CachedMeta::from_metadata(object.meta()).without_owners_if(is_derived),
            object,
        }
    }
}
