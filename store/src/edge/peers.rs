//! Links to all peers, one for each purpose: a large append must not delay a heartbeat or a
//! forwarded write.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::runtime::Handle;

use crate::edge::link::{LinkTarget, PeerLink};
use crate::faults::Faults;
use crate::item::NodeId;

/// The peer address of each member.
pub(crate) type PeerAddresses = BTreeMap<NodeId, String>;

/// What a link is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkPurpose {
    Replication,
    Heartbeat,
    Snapshot,
    /// Votes, forwarded writes, reads, calls and status.
    Control,
}

/// Dials peers of one cluster.
pub(crate) struct PeerDialer {
    cluster_id: u128,
    tls: Arc<rustls::ClientConfig>,
    faults: Faults,
    /// Links run on the store's runtime, even if a caller on another runtime is the first to need
    /// one.
    runtime: Handle,
    control: Mutex<BTreeMap<NodeId, (String, PeerLink)>>,
}

impl std::fmt::Debug for PeerDialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers").finish_non_exhaustive()
    }
}

impl PeerDialer {
    /// Call this on the store's runtime.
    pub(crate) fn new(cluster_id: u128, tls: Arc<rustls::ClientConfig>, faults: Faults) -> Self {
        Self {
            cluster_id,
            tls,
            faults,
            runtime: Handle::current(),
            control: Mutex::default(),
        }
    }

    /// A link to the peer. Callers share control links; the others belong to their caller.
    pub(crate) fn link(&self, purpose: LinkPurpose, id: NodeId, addr: &str) -> PeerLink {
        match purpose {
            LinkPurpose::Replication | LinkPurpose::Heartbeat | LinkPurpose::Snapshot => {
                self.dial(id, addr)
            }
            LinkPurpose::Control => self.control(id, addr),
        }
    }

    fn control(&self, id: NodeId, addr: &str) -> PeerLink {
        let mut links = self.control.lock().unwrap_or_else(PoisonError::into_inner);
        match links.get(&id) {
            Some((known, link)) if known == addr => link.clone(),
            Some(_) | None => {
                let link = self.dial(id, addr);
                links.insert(id, (addr.to_owned(), link.clone()));
                link
            }
        }
    }

    fn dial(&self, id: NodeId, addr: &str) -> PeerLink {
        let _on_engine = self.runtime.enter();
        PeerLink::open(self.target(id, addr))
    }

    /// The address and identity of a connection to the peer.
    pub(crate) fn target(&self, id: NodeId, addr: &str) -> LinkTarget {
        LinkTarget {
            addr: addr.to_owned(),
            to: Some((self.cluster_id, id)),
            tls: Arc::clone(&self.tls),
            faults: self.faults.clone(),
        }
    }
}
