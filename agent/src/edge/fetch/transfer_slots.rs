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
    all: Arc<Semaphore>,
    servers: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// Permission to run one download. Released on drop.
#[derive(Debug)]
pub(crate) struct TransferPermit {
    _server: OwnedSemaphorePermit,
    _all: OwnedSemaphorePermit,
}

impl Default for TransferSlots {
    fn default() -> Self {
        Self {
            all: Arc::new(Semaphore::new(TOTAL_MAX)),
            servers: Mutex::default(),
        }
    }
}

impl TransferSlots {
    /// Waits for a permit. Returns `None` if the agent is shutting down.
    pub(crate) async fn acquire(&self, server: String) -> Option<TransferPermit> {
        // Acquire the per-server permit first, so that a waiting download holds no global permit.
        let of_server = self.server(server).acquire_owned().await.ok()?;
        let of_all = Arc::clone(&self.all).acquire_owned().await.ok()?;
        Some(TransferPermit {
            _server: of_server,
            _all: of_all,
        })
    }

    fn server(&self, server: String) -> Arc<Semaphore> {
        let mut servers = self.servers.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the semaphores that are not in use.
        servers.retain(|_, own| Arc::strong_count(own) > 1);
        let own = servers
            .entry(server)
            .or_insert_with(|| Arc::new(Semaphore::new(PER_SERVER_MAX)));
        Arc::clone(own)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_server_that_stalls_holds_up_nobody_else() {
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
