//! The permits of one class of users, and the budgets of one flow.

use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use stoa_objects::user::User;

use super::threads::LongPollThreads;
use super::{ByteBudget, RequestLimiter};
use crate::fair::FairQueueLimits;

/// Encoded responses that a flow has not read: twenty of the largest objects.
const RESPONSE_BYTES: usize = 32 << 20;

/// Changes in the queues of a flow's watches. It is more than the store's history, so a watch is not
/// closed for its bytes while it is only a little behind.
pub(crate) const WATCH_BYTES: usize = 64 << 20;

/// The total of all ordinary users, for responses and again for changes: as much as for request bodies. No
/// single flow can exceed it.
pub(super) const TOTAL_BYTES: usize = 256 << 20;

/// Bytes of request bodies. Few may wait, because each fills the receive window of its connection.
const UPLOADS: FairQueueLimits = FairQueueLimits {
    permits: 256 << 20,
    flow_permits: 64 << 20,
    waiting: 512,
    flow_waiting: 32,
};

/// Short, because a waiting body can hold up others on its HTTP/2 connection.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of JSON that a flow's requests may have decoded. They can take 400 times as much memory.
const DECODED_BYTES: usize = 512 << 10;

/// Large lists of a flow. Each keeps a view of the store, and more would all miss their deadline.
pub(super) const LISTS: usize = 32;

/// What the users of one class share. No class waits for another.
#[derive(Debug)]
pub(super) struct ClassCapacity {
    pub(super) requests: Arc<RequestLimiter>,
    /// For heartbeats and Leases, in place of `requests`.
    pub(super) renewals: Arc<RequestLimiter>,
    pub(super) uploads: Arc<RequestLimiter>,
    pub(super) decoded_bytes: Arc<RequestLimiter>,
    pub(super) lists: Arc<RequestLimiter>,
    /// For polls that compute for milliseconds.
    pub(super) threads: Arc<RequestLimiter>,
    pub(super) pool: LongPollThreads,
}

impl ClassCapacity {
    pub(super) fn new(requests: FairQueueLimits, timeout: Duration) -> Arc<Self> {
        let limiter = |permits, flow_permits, timeout| {
            // The permits of requests and watches bound these queues.
            let limits = FairQueueLimits {
                permits,
                flow_permits,
                waiting: usize::MAX,
                flow_waiting: usize::MAX,
            };
            RequestLimiter::new(limits, timeout)
        };
        // More would take the CPUs from the store and from small requests.
        let threads = available_parallelism().map_or(1, usize::from).div_ceil(2);
        Arc::new(Self {
            requests: RequestLimiter::new(requests, timeout),
            renewals: RequestLimiter::new(requests, timeout),
            uploads: RequestLimiter::new(UPLOADS, UPLOAD_TIMEOUT),
            decoded_bytes: limiter((threads + 2) * DECODED_BYTES, DECODED_BYTES, timeout),
            lists: limiter(16 * LISTS, LISTS, timeout),
            // A poll cannot be interrupted. With the spare thread, nobody waits for one flow's long polls.
            threads: limiter(threads + 1, threads, Duration::MAX),
            pool: LongPollThreads::new(threads + 1),
        })
    }
}

/// The unit of fairness: a user, or all service accounts of a namespace.
#[derive(Debug)]
pub(super) struct ClientFlow {
    pub(super) name: Arc<str>,
    pub(super) responses: Arc<ByteBudget>,
    pub(super) watch_queues: Arc<ByteBudget>,
}

impl ClientFlow {
    pub(super) fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            responses: ByteBudget::new(RESPONSE_BYTES),
            watch_queues: ByteBudget::new(WATCH_BYTES),
        })
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.responses.used() + self.watch_queues.used()
    }
}

/// Returns the name of a user's flow. A tenant can create any number of service accounts, which must not
/// multiply its share.
pub(crate) fn flow_name(user: &User) -> &str {
    let is_account = user.name.starts_with("system:serviceaccount:");
    if is_account && let Some(namespace_end) = user.name.rfind(':') {
        return &user.name[..=namespace_end];
    }
    &user.name
}
