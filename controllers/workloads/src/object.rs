//! Short ways to read the metadata of objects.

use std::collections::BTreeMap;
use std::fmt::Debug;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Resource;
pub(crate) use stoa_client::key::ObjectKey;
use stoa_client::kind_cache::{CacheObject, labels_of};
use stoa_manifests::bundle::TransactionTarget;

/// An object of any kind.
pub(crate) trait ApiObject:
    Resource<DynamicType = ()> + CacheObject<Key = ObjectKey> + Debug + Sized
{
    fn name(&self) -> &str {
        self.meta().name.as_deref().unwrap_or_default()
    }

    fn namespace(&self) -> &str {
        self.meta().namespace.as_deref().unwrap_or_default()
    }

    fn key(&self) -> ObjectKey {
        self.cache_key()
    }

    fn uid(&self) -> &str {
        self.meta().uid.as_deref().unwrap_or_default()
    }

    fn labels(&self) -> &BTreeMap<String, String> {
        labels_of(self)
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.labels().get(key).map(String::as_str)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        Some(self.meta().annotations.as_ref()?.get(key)?)
    }

    fn created(&self) -> Timestamp {
        let created = self.meta().creation_timestamp.as_ref();
        created.map_or(Timestamp::UNIX_EPOCH, |time| time.0)
    }

    /// Whether the object has a deletion timestamp.
    fn is_terminating(&self) -> bool {
        self.meta().deletion_timestamp.is_some()
    }

    /// Returns the owner that has `controller: true`.
    fn controller(&self) -> Option<&OwnerReference> {
        let mut owners = self.meta().owner_references.iter().flatten();
        owners.find(|owner| owner.controller == Some(true))
    }

    /// Returns the name of the object's controller, if that is an `O`.
    fn controller_key<O: ApiObject>(&self) -> Option<ObjectKey> {
        let owner = self.controller().filter(|owner| owner.kind == O::kind(&()));
        owner.map(|owner| ObjectKey::new(self.namespace(), &owner.name))
    }

    /// Returns the owner reference that this object's children get.
    fn as_controller(&self) -> OwnerReference {
        stoa_manifests::workload::controller_reference(self)
    }

    fn reference(&self) -> ObjectReference {
        self.object_ref(&())
    }

    fn target(&self) -> TransactionTarget {
        TransactionTarget {
            api_version: Self::api_version(&()).into_owned(),
            resource: Self::plural(&()).into_owned(),
            namespace: self.meta().namespace.clone(),
            name: self.name().to_owned(),
        }
    }
}

impl<K: Resource<DynamicType = ()> + CacheObject<Key = ObjectKey> + Debug> ApiObject for K {}

/// Returns a resourceVersion as the store's revision.
pub(crate) fn parse_revision(version: Option<&str>) -> u64 {
    version.and_then(|text| text.parse().ok()).unwrap_or(0)
}
