//! Coalesces the leader's AppendEntries requests to one follower. Each message costs both ends a
//! syscall, a response and a wake-up, so a message that no caller waits for is delayed briefly and
//! merged with later ones:
//!
//! - A commit notification. Every message carries the commit index anyway, and a lone writer's next
//!   entry follows soon.
//! - A lone entry for which this follower is not needed. If the other followers are slow, it gets
//!   the entry after the same delay.

use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::edge::fast_path::QuorumFastPath;
use crate::item::NodeId;
use crate::raft::{Entry, EntryPayload, Types};

type AppendRequest = openraft::raft::AppendEntriesRequest<Types>;

/// The delay for commit notifications and uncommitted entries. Timers have millisecond resolution,
/// so it may take twice as long.
const SEND_DELAY: Duration = Duration::from_millis(1);
/// The delay for committed entries.
const COMMITTED_SEND_DELAY: Duration = Duration::from_millis(5);
/// More entries than this are sent immediately.
pub(crate) const DELAYED_ENTRIES_MAX: usize = 16;

/// Merges the requests to one follower where they can be delayed. The response to a merged request
/// covers all its parts.
pub(crate) fn coalesce<S: Stream<Item = AppendRequest> + Unpin>(
    requests: S,
    follower: NodeId,
    fast_path: &QuorumFastPath,
) -> impl Stream<Item = AppendRequest> + use<S> {
    let outbox = FollowerOutbox {
        requests: requests.fuse(),
        unmerged: None,
        follower,
        urgent: fast_path.watch_urgent(),
        fast_path: fast_path.clone(),
    };
    stream::unfold(outbox, async |mut outbox| {
        let request = outbox.next().await?;
        Some((request, outbox))
    })
}

struct FollowerOutbox<S> {
    requests: Fuse<S>,
    /// A request that could not be joined to the one before it.
    unmerged: Option<AppendRequest>,
    follower: NodeId,
    fast_path: QuorumFastPath,
    urgent: watch::Receiver<u64>,
}

impl<S: Stream<Item = AppendRequest> + Unpin> FollowerOutbox<S> {
    async fn next(&mut self) -> Option<AppendRequest> {
        let first = match self.unmerged.take() {
            Some(request) => request,
            None => self.requests.next().await?,
        };
        let mut held = DelayedAppend::new(first);
        let mut timer = std::pin::pin!(sleep_until(held.queued_at));
        while let Some(deadline) = held.deadline(|| self.fast_path.can_wait(self.follower)) {
            if timer.deadline() != deadline {
                timer.as_mut().reset(deadline);
            }
            let awaited = held.first_index();
            tokio::select! {
                biased;
                next = self.requests.next() => match next.map(|next| held.merge(next)) {
                    Some(None) => {}
                    Some(unfit) => {
                        self.unmerged = unfit;
                        break;
                    }
                    None => break,
                },
                _urgent_or_ended = self.urgent.wait_for(|upto| *upto >= awaited) => break,
                () = &mut timer => break,
            }
        }
        Some(held.request)
    }
}

/// A request that waits to be sent.
#[derive(Debug)]
struct DelayedAppend {
    request: AppendRequest,
    queued_at: Instant,
    /// When the first uncommitted entry arrived.
    uncommitted_since: Instant,
}

impl DelayedAppend {
    fn new(request: AppendRequest) -> Self {
        let now = Instant::now();
        Self {
            request,
            queued_at: now,
            uncommitted_since: now,
        }
    }

    /// Returns when the request must be sent, or `None` for immediately.
    fn deadline(&self, can_wait: impl FnOnce() -> bool) -> Option<Instant> {
        let entries = &self.request.entries;
        if entries.is_empty() {
            return Some(self.queued_at + SEND_DELAY);
        }
        let waits =
            entries.len() < DELAYED_ENTRIES_MAX && entries.iter().all(is_lone) && can_wait();
        let lag = self.queued_at + COMMITTED_SEND_DELAY;
        waits.then(|| {
            if self.is_committed() {
                lag
            } else {
                lag.min(self.uncommitted_since + SEND_DELAY)
            }
        })
    }

    fn is_committed(&self) -> bool {
        let last = self.request.entries.last().map(|entry| entry.log_id.index);
        last <= self.committed()
    }

    fn committed(&self) -> Option<u64> {
        self.request.leader_commit.map(|at| at.index)
    }

    /// The first index that the request is about.
    fn first_index(&self) -> u64 {
        let first = self.request.entries.first();
        let first = first.map(|entry| entry.log_id.index);
        first.or(self.committed()).unwrap_or_default()
    }

    /// Merges the next request into this one, or returns it if that is not possible.
    fn merge(&mut self, next: AppendRequest) -> Option<AppendRequest> {
        let held = &mut self.request;
        if held.entries.is_empty() {
            // The next request supersedes this one.
            *held = next;
            self.uncommitted_since = Instant::now();
            return None;
        }
        let last = held.entries.last().map(|entry| entry.log_id);
        if next.vote != held.vote || next.prev_log_id != last {
            return Some(next);
        }
        self.request.leader_commit = next.leader_commit;
        if self.is_committed() {
            self.uncommitted_since = Instant::now();
        }
        self.request.entries.extend(next.entries);
        None
    }
}

/// True for an entry with one transaction. No other was waiting when it was proposed.
pub(crate) fn is_lone(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.is_single_txn())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures::FutureExt;
    use tokio::sync::mpsc;

    use super::*;
    use crate::command::{self, Proposal};
    use crate::raft::{Vote, log_id};
    use crate::txn::Txn;

    const FOLLOWER: NodeId = 3;

    fn request(committed: u64, prev: u64, payloads: Vec<EntryPayload>) -> AppendRequest {
        let numbered = (prev + 1..).zip(payloads);
        let entries = numbered.map(|(index, payload)| Entry {
            log_id: log_id(1, index),
            payload,
        });
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, prev)),
            entries: entries.collect(),
            leader_commit: Some(log_id(1, committed)),
        }
    }

    fn commit_notice(committed: u64) -> AppendRequest {
        request(committed, committed, vec![])
    }

    fn txns(count: usize) -> EntryPayload {
        let txn = Txn {
            request_id: 0,
            stamp_ms: 0,
            guards: vec![],
            ops: vec![],
        };
        let txns = vec![command::encode(&txn).unwrap(); count];
        EntryPayload::Normal(Proposal::txns(txns.iter()))
    }

    fn outbox_with_sender() -> (
        mpsc::UnboundedSender<AppendRequest>,
        impl Stream<Item = AppendRequest> + Unpin,
    ) {
        let (feed, requests) = mpsc::unbounded_channel();
        let requests = stream::unfold(requests, async |mut requests| {
            requests.recv().await.map(|request| (request, requests))
        });
        (feed, Box::pin(requests))
    }

    /// A leader with a faster follower than this one.
    fn not_needed() -> QuorumFastPath {
        let fast_path = QuorumFastPath::default();
        fast_path.set_voters(Some(BTreeSet::from([2, FOLLOWER])));
        fast_path.record_stored(2, 1);
        fast_path
    }

    fn summary(request: Option<AppendRequest>) -> (usize, u64) {
        let request = request.unwrap();
        (
            request.entries.len(),
            request.leader_commit.map_or(0, |at| at.index),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn commit_notices_merge_with_later_entries() {
        let (feed, requests) = outbox_with_sender();
        let fast_path = QuorumFastPath::default();
        let mut sent = std::pin::pin!(coalesce(requests, FOLLOWER, &fast_path));
        feed.send(request(1, 1, vec![txns(1)])).unwrap();
        feed.send(commit_notice(2)).unwrap();
        feed.send(commit_notice(3)).unwrap();
        assert_eq!(summary(sent.next().await), (1, 1));
        assert!(
            sent.next().now_or_never().is_none(),
            "the commit notice was not delayed"
        );
        feed.send(request(3, 3, vec![txns(1)])).unwrap();
        assert_eq!(summary(sent.next().await), (1, 3));
        assert!(sent.next().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_notice_is_eventually_sent_alone() {
        let (feed, requests) = outbox_with_sender();
        let fast_path = QuorumFastPath::default();
        let mut sent = std::pin::pin!(coalesce(requests, FOLLOWER, &fast_path));
        feed.send(commit_notice(1)).unwrap();
        let before = Instant::now();
        assert_eq!(summary(sent.next().await), (0, 1));
        assert!(before.elapsed() >= SEND_DELAY);
        // When the stream ends, held requests are still sent.
        feed.send(commit_notice(2)).unwrap();
        drop(feed);
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (0, 2));
        assert!(sent.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_requests_are_sent_immediately() {
        let (feed, requests) = outbox_with_sender();
        let fast_path = not_needed();
        let mut sent = std::pin::pin!(coalesce(requests, FOLLOWER, &fast_path));
        fast_path.mark_urgent(5);
        feed.send(commit_notice(5)).unwrap();
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (0, 5));
        feed.send(request(5, 5, vec![txns(1)])).unwrap();
        assert!(sent.next().now_or_never().is_none());
        // This also applies to a request that is already delayed. Urgency is never revoked.
        fast_path.mark_urgent(6);
        fast_path.mark_urgent(4);
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (1, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn lone_entries_are_merged_for_followers_outside_the_quorum() {
        let (feed, requests) = outbox_with_sender();
        let fast_path = not_needed();
        let mut sent = std::pin::pin!(coalesce(requests, FOLLOWER, &fast_path));
        let before = Instant::now();
        for at in 1..4 {
            feed.send(request(at, at, vec![txns(1)])).unwrap();
            feed.send(commit_notice(at + 1)).unwrap();
        }
        assert_eq!(summary(sent.next().await), (3, 4));
        assert!(
            before.elapsed() >= COMMITTED_SEND_DELAY,
            "committed ones were not held"
        );
        // An entry with several transactions sends everything.
        feed.send(request(4, 4, vec![txns(1)])).unwrap();
        feed.send(request(4, 5, vec![txns(2)])).unwrap();
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (2, 4));
        // Requests that cannot be merged are sent separately, in order.
        feed.send(request(6, 6, vec![txns(1)])).unwrap();
        feed.send(request(6, 9, vec![txns(2)])).unwrap();
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (1, 6));
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (1, 6));
        // The number of held entries is bounded.
        for at in 20..60 {
            feed.send(request(at, at, vec![txns(1)])).unwrap();
        }
        let full = summary(sent.next().now_or_never().unwrap());
        assert_eq!(full.0, DELAYED_ENTRIES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_that_stay_uncommitted_are_sent() {
        let (feed, requests) = outbox_with_sender();
        let fast_path = not_needed();
        let mut sent = std::pin::pin!(coalesce(requests, FOLLOWER, &fast_path));
        let before = Instant::now();
        feed.send(request(1, 1, vec![txns(1)])).unwrap();
        assert_eq!(summary(sent.next().await), (1, 1));
        assert!(before.elapsed() >= SEND_DELAY);
        // Now this follower was the fastest.
        fast_path.record_stored(FOLLOWER, 2);
        feed.send(request(1, 2, vec![txns(1)])).unwrap();
        assert_eq!(summary(sent.next().now_or_never().unwrap()), (1, 1));
    }

    #[test]
    fn committed_entries_wait_longer() {
        let wait = |request: AppendRequest| {
            let held = DelayedAppend::new(request);
            held.deadline(|| true).map(|until| until - held.queued_at)
        };
        assert_eq!(wait(commit_notice(3)), Some(SEND_DELAY));
        assert_eq!(wait(request(3, 3, vec![txns(1)])), Some(SEND_DELAY));
        assert_eq!(
            wait(request(4, 3, vec![txns(1)])),
            Some(COMMITTED_SEND_DELAY)
        );
        assert_eq!(
            wait(request(4, 3, vec![txns(1), txns(1)])),
            Some(SEND_DELAY)
        );
        assert_eq!(wait(request(3, 3, vec![txns(2)])), None);
        assert_eq!(wait(request(3, 3, vec![EntryPayload::Blank])), None);
        let held = DelayedAppend::new(request(3, 3, vec![txns(1)]));
        assert_eq!(held.deadline(|| false), None);
    }
}
