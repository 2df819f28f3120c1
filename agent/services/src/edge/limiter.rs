//! The fair-share limiter of the Ingress, the proxy and DNS: permits, and the count of rejections.

use std::sync::{Arc, Mutex};

use rustix::process::{Resource, getrlimit};

use super::ambient::lock;
use super::handle::ServicesHandle;
use crate::fair_share::{ShareHolder, ShareLedger};

/// The reason of the event for a namespace that has its share.
pub(super) const SHARE_EXCEEDED: &str = "FairShareExceeded";

/// A capacity whose units hold file descriptors. The parts of all of them leave the agent a quarter of its limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct SocketCapacity {
    pub(super) max: usize,
    /// The capacity is at most the limit on open files divided by this.
    pub(super) divisor: u64,
}

impl SocketCapacity {
    /// Returns the capacity for this process.
    pub(super) fn get(self) -> usize {
        self.within(getrlimit(Resource::Nofile).current)
    }

    fn within(self, open_files_max: Option<u64>) -> usize {
        let part = open_files_max.and_then(|limit| usize::try_from(limit / self.divisor).ok());
        part.map_or(self.max, |part| part.min(self.max))
    }
}

/// Bounds one kind of connection or query.
#[derive(Debug)]
pub(super) struct ShareLimiter {
    /// What it bounds, in the plural. The metric has this text with underscores.
    resource: &'static str,
    shares: Arc<Mutex<ShareLedger>>,
    handle: ServicesHandle,
}

/// Counts against its holder's share until it is dropped.
#[derive(Debug)]
pub(super) struct SharePermit {
    pub(super) holder: ShareHolder,
    shares: Arc<Mutex<ShareLedger>>,
}

impl ShareLimiter {
    pub(super) fn new(resource: &'static str, capacity: usize, handle: &ServicesHandle) -> Self {
        Self {
            resource,
            shares: Arc::new(Mutex::new(ShareLedger::new(capacity))),
            handle: handle.clone(),
        }
    }

    /// Returns a permit, or counts a rejection.
    pub(super) fn acquire(&self, holder: ShareHolder) -> Option<SharePermit> {
        if lock(&self.shares).acquire(&holder) {
            let shares = Arc::clone(&self.shares);
            return Some(SharePermit { holder, shares });
        }
        let namespace = match holder {
            ShareHolder::Namespace(namespace) => namespace,
            ShareHolder::Client(_) => String::new(),
        };
        self.handle.count_rejection(self.resource, namespace);
        None
    }

    /// Returns the message of the event about a rejection.
    pub(super) fn message(&self) -> String {
        format!(
            "the namespace uses its whole share of an agent's {}, so more are rejected; look for \
             idle connections, peers that do not respond, and clients that retry in a loop",
            self.resource
        )
    }
}

impl Drop for SharePermit {
    fn drop(&mut self) {
        lock(&self.shares).release(&self.holder);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{dns, ingress, proxy};

    #[test]
    fn the_shares_leave_the_agent_a_quarter_of_its_open_files() {
        // Each capacity, and the descriptors of one unit.
        let all = [
            (ingress::CONNECTIONS, 1 + ingress::BACKENDS_PER_CONNECTION),
            (proxy::CONNECTIONS, 2),
            (dns::FORWARDS, 1),
            (dns::CONNECTIONS, 1),
        ];
        let total = |limit| -> usize { all.iter().map(|(it, each)| it.within(limit) * each).sum() };
        for limit in [1_024, 4_096, 65_536] {
            assert!(total(Some(limit as u64)) <= limit * 3 / 4, "{limit}");
        }
        assert_eq!(total(Some(131_072)), total(None));
    }
}
