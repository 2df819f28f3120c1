//! The key, the metadata and the labels of each cached type.

use std::collections::BTreeMap;
use std::fmt::Debug;

use kube::Resource;
use stoa_client::kind_cache::CacheObject;

use super::{
    CachedAgent, CachedFramework, CachedGroup, CachedJob, CachedMeta, CachedOffer, CachedPool,
    CachedQuota, CachedReservation, CachedTask, HasMeta, ObjectKey, ObjectName, PartialObject,
    RawObject,
};

/// Takes a type, its key's field and type, and how to get its labels if it keeps them.
macro_rules! keyed {
    ($Kind:ident$(<$K:ident>)?, $key:ident: $Key:ty $(, |$object:ident| $labels:expr)?) => {
        impl$(<$K: Resource + Debug>)? HasMeta for $Kind$(<$K>)? {
            fn key(&self) -> &$Key {
                &self.$key
            }

            fn meta(&self) -> &CachedMeta {
                &self.meta
            }
        }

        impl$(<$K: Resource>)? CacheObject for $Kind$(<$K>)? {
            type Key = $Key;

            fn cache_key(&self) -> $Key {
                self.$key.clone()
            }

            fn controller_uid(&self) -> Option<&str> {
                let mut owners = self.meta.owners.iter();
                Some(&owners.find(|owner| owner.controller == Some(true))?.uid)
            }

            fn is_older_than(&self, cached: &Self) -> bool {
                self.meta.version < cached.meta.version
            }

            $(fn cached_labels(&self) -> Option<&BTreeMap<String, String>> {
                let $object = self;
                $labels
            })?
        }
    };
}

keyed!(CachedAgent, name: ObjectName);
keyed!(CachedFramework, key: ObjectKey);
keyed!(CachedGroup, key: ObjectKey);
keyed!(CachedJob, key: ObjectKey);
keyed!(CachedOffer, key: ObjectKey);
keyed!(CachedPool, name: ObjectName);
keyed!(CachedQuota, key: ObjectKey);
keyed!(CachedReservation, key: ObjectKey);
keyed!(CachedTask, key: ObjectKey, |task| Some(&task.labels));
keyed!(PartialObject, key: ObjectKey);
keyed!(RawObject<K>, key: ObjectKey, |raw| raw.object.meta().labels.as_ref());
