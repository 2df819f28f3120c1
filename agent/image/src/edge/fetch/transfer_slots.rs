//! Limits on concurrent downloads. A stalled server only delays the downloads from that server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum concurrent downloads across all runs.
const TOTAL_MAX: usize = 64;

/// Maximum concurrent downloads from one server. More would not increase throughput.
const PER_SERVER_MAX: usize = 16;

/// The global and per-server download semaphores.
#[derive(Debug)]
pub(crate) struct TransferSlots {
    global: Arc<Semaphore>,
    servers: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// Permission to run one download. Released on drop.
#[derive(Debug)]
pub(crate) struct TransferPermit {
    _server: OwnedSemaphorePermit,
    _global: OwnedSemaphorePermit,
}

impl Default for TransferSlots {
    fn default() -> Self {
        Self {
            global: Arc::new(Semaphore::new(TOTAL_MAX)),
            servers: Mutex::default(),
        }
    }
}

impl TransferSlots {
    /// Waits for a permit. Returns `None` if the agent is shutting down.
    pub(crate) async fn acquire(&self, server: String) -> Option<TransferPermit> {
        // Acquire the per-server permit first, so that a waiting download holds no global permit.
        let server_permit = self.server_semaphore(server).acquire_owned().await.ok()?;
        let global_permit = Arc::clone(&self.global).acquire_owned().await.ok()?;
        Some(TransferPermit {
            _server: server_permit,
            _global: global_permit,
        })
    }

    fn server_semaphore(&self, server: String) -> Arc<Semaphore> {
        let mut servers = self.servers.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the semaphores that are not in use.
        servers.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        let semaphore = servers
            .entry(server)
            .or_insert_with(|| Arc::new(Semaphore::new(PER_SERVER_MAX)));
        Arc::clone(semaphore)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn stalled_server_does_not_block_other_servers() {
        let places = TransferSlots::default();
        let enter = |server: &str| places.acquire(server.to_owned()).now_or_never().flatten();
        let mut held: Vec<TransferPermit> =
            (0..PER_SERVER_MAX).filter_map(|_| enter("slow")).collect();
        assert_eq!(held.len(), PER_SERVER_MAX);
        assert!(enter("slow").is_none());
        assert!(enter("other").is_some());
        held.pop();
        assert!(enter("slow").is_some());
    }
}
