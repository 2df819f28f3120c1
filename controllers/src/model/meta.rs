//! `CachedMeta`: the parsed metadata of an object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::time::UnixMillis;

/// The metadata that all cached objects have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CachedMeta {
    /// `metadata.uid`.
    pub uid: String,
    /// `resourceVersion`. Stoa's API server uses a single increasing counter.
    pub version: u64,
    /// Creation time.
    pub created_at: UnixMillis,
    /// Whether `deletionTimestamp` is set.
    pub deleting: bool,
    /// `metadata.finalizers`.
    pub finalizers: Vec<String>,
    /// `metadata.ownerReferences`.
    pub owners: Vec<OwnerReference>,
}

impl CachedMeta {
    pub(super) fn from_metadata(from: &ObjectMeta) -> Self {
        let created = from.creation_timestamp.as_ref();
        let version = from.resource_version.as_deref();
        Self {
            uid: from.uid.clone().unwrap_or_default(),
            version: version.and_then(|text| text.parse().ok()).unwrap_or(0),
            created_at: created.map_or(UnixMillis::EPOCH, UnixMillis::from),
            deleting: from.deletion_timestamp.is_some(),
            finalizers: from.finalizers.clone().unwrap_or_default(),
            owners: from.owner_references.clone().unwrap_or_default(),
        }
    }

    /// Hides the owner of a derived object, which the server removes itself, from the garbage collector.
    pub(super) fn without_owners_if(mut self, is_derived: bool) -> Self {
        if is_derived {
            self.owners = Vec::new();
        }
        self
    }

    /// Whether the object with this uid is one of the owners.
    #[must_use]
    pub(crate) fn is_owned_by(&self, uid: &str) -> bool {
        self.owners.iter().any(|owner| owner.uid == uid)
    }
}
