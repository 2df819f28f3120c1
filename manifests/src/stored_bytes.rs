//! How much of the store each namespace takes.

use serde::{Deserialize, Serialize};

/// The entry of a ResourceQuota that limits the size of all objects in its namespace.
pub const QUOTA_ENTRY: &str = "count/stored-bytes.stoa.dev";

/// Set on a ResourceQuota, by the leader, while its [`QUOTA_ENTRY`] would refuse a new task even after
/// ended work has given way.
pub const FULL_ANNOTATION: &str = "stoa.dev/stored-bytes-full";

/// The response to `GET /apis/stoa.dev/v1/storedbytes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoredBytesList {
    /// The largest first.
    pub items: Vec<NamespaceBytes>,
}

/// The stored objects of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NamespaceBytes {
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    /// The number of objects.
    pub objects: u64,
    /// The size of their keys and values.
    pub bytes: u64,
    /// The lowest limit among the namespace's quotas.
    pub quota_bytes: Option<u64>,
    /// The resource that takes the most, such as `deployments.apps`.
    pub largest_resource: String,
    /// The part of `bytes` that this resource takes.
    pub largest_resource_bytes: u64,
}

impl StoredBytesList {
    /// The API path.
    pub const PATH: &str = "/apis/stoa.dev/v1/storedbytes";
}

impl NamespaceBytes {
    /// Returns the name to print.
    #[must_use]
    pub fn label(&self) -> &str {
        match self.namespace.as_str() {
            "" => "(cluster)",
            name => name,
        }
    }
}
