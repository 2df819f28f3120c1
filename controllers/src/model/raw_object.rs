//! `RawObject`: an object cached in its API form, for kinds that need no parsing.

use std::collections::BTreeMap;
use std::fmt::Debug;

use kube::Resource;
use serde::de::DeserializeOwned;

use super::{Cacheable, CachedMeta, HasLabels, HasMeta, ObjectKey, from};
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

impl<K: Debug> HasMeta for RawObject<K> {
    type Key = ObjectKey;

    fn key(&self) -> &ObjectKey {
        &self.key
    }

    fn meta(&self) -> &CachedMeta {
        &self.meta
    }
}

impl<K: Debug + Resource> HasLabels for RawObject<K> {
    fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.object.meta().labels.as_ref()
    }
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
            key: from::key(object.meta()),
            meta: from::meta(object.meta()).without_owners_if(is_derived),
            object,
        }
    }
}
