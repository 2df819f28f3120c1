//! The address of the load balancer in front of the servers. The cluster stores it, so that servers
//! which join later know it too.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_objects::keys;
use stoa_store::{ReplicatedStore, TxnOp};

/// Where clients, agents and Pods reach any of the servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoadBalancerAddress {
    /// The name or IP address, for certificates.
    pub(crate) host: String,
    /// `host:port`.
    pub(crate) address: String,
}

/// What `--load-balancer` does to the stored address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoadBalancerFlag {
    Absent,
    Set(LoadBalancerAddress),
    Remove,
}

#[derive(Debug, Serialize, Deserialize)]
struct LoadBalancerRecord {
    /// A restored copy of a cluster has another id. Its kubeconfig must not lead to the original.
    cluster: String,
    #[serde(flatten)]
    address: LoadBalancerAddress,
}

impl LoadBalancerAddress {
    /// Returns the address that this replica's store has.
    pub(crate) fn stored(store: &ReplicatedStore) -> Option<Self> {
        let item = store.view().get(&keys::load_balancer())?;
        let record: LoadBalancerRecord = codec::from_slice(&item.value).ok()?;
        (record.cluster == store.cluster_id().to_string()).then_some(record.address)
    }
}

impl LoadBalancerFlag {
    /// Returns the address that results from the flag and the previous one.
    pub(crate) fn applied_to(
        &self,
        previous: Option<LoadBalancerAddress>,
    ) -> Option<LoadBalancerAddress> {
        match self {
            Self::Absent => previous,
            Self::Set(address) => Some(address.clone()),
            Self::Remove => None,
        }
    }

    /// Returns the write that applies the flag, unless it would change nothing.
    pub(crate) fn change(&self, store: &ReplicatedStore) -> Option<TxnOp> {
        let stored = LoadBalancerAddress::stored(store);
        let wanted = self.applied_to(stored.clone());
        if wanted == stored {
            return None;
        }
        let key = keys::load_balancer();
        let Some(address) = wanted else {
            return Some(TxnOp::Delete { key });
        };
        let cluster = store.cluster_id().to_string();
        let record = serde_json::json!(LoadBalancerRecord { cluster, address });
        let value = Bytes::from(record.to_string());
        Some(TxnOp::Put { key, value })
    }
}
