//! The names in a server's certificate that come from the cluster: the address of the Service
//! `kubernetes`, and the load balancer.

use std::time::Duration;

use stoa_registry::service_ranges::{API_SERVICE, ServiceRanges};
use stoa_store::{ReplicatedStore, TxnError};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::edge::store_txn::txn;
use crate::load_balancer::{LoadBalancerAddress, LoadBalancerFlag};
use crate::pki::CredentialFiles;

/// Backoff while the cluster has no leader. The server is not ready until then either.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Follows the names in the store.
#[derive(Debug)]
pub(super) struct ServerNames {
    store: ReplicatedStore,
    /// Until it has finished, this replica's store may have an outdated load balancer.
    flag_write: AbortOnDropHandle<()>,
}

impl ServerNames {
    /// Starts to apply the flag to the store.
    pub(super) fn new(store: &ReplicatedStore, flag: LoadBalancerFlag) -> Self {
        let own = store.clone();
        let flag_write = tokio::spawn(async move {
            while let Err(error) = apply_flag(&own, &flag).await {
                tracing::debug!(%error, "cannot read or store the load balancer's address yet");
                sleep(RETRY_BACKOFF).await;
            }
        });
        Self {
            store: store.clone(),
            flag_write: AbortOnDropHandle::new(flag_write),
        }
    }

    /// Copies the names to `files`. Returns true if any has changed.
    pub(super) fn update(&self, files: &mut CredentialFiles) -> bool {
        let mut is_changed = false;
        let ranges = ServiceRanges::stored(&self.store.view());
        let address = ranges.and_then(|ranges| ranges.cidr.system_address(API_SERVICE));
        let address = address.map(|own| own.to_string());
        if let Some(name) = address.filter(|name| !files.sans.contains(name)) {
            files.sans.push(name);
            is_changed = true;
        }
        if self.flag_write.is_finished() {
            let stored = LoadBalancerAddress::stored(&self.store);
            if stored != files.load_balancer {
                let address = stored.as_ref().map_or("none", |it| &it.address);
                tracing::info!(address, "the cluster's load balancer has changed");
                files.load_balancer = stored;
                is_changed = true;
            }
        }
        is_changed
    }
}

async fn apply_flag(store: &ReplicatedStore, flag: &LoadBalancerFlag) -> Result<(), TxnError> {
    store.barrier().await?;
    if let Some(change) = flag.change(store) {
        store.txn(txn(vec![change])).await?;
        store.barrier().await?;
    }
    Ok(())
}
