//! Proposals on the leader. Transactions that arrive together share a log entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tracing::Instrument;

use super::state_machine::RaftHandle;
use crate::command::{ApplyResponse, Proposal, Txns};
use crate::edge::core::{ReplicaCore, StopCause};
use crate::edge::fast_path::QuorumFastPath;
use crate::edge::log::position;
use crate::edge::metrics::Metrics;
use crate::edge::queues::{QueuedTxn, TxnRequester};
use crate::edge::wal::pool::LogSpace;
use crate::error::TxnError;
use crate::growth::grows;
use crate::membership_refusal::MembershipRefusal;
use crate::raft::Types;
use crate::txn::TxnOutcome;
use crate::wire::LeaderRefusal;

/// Maximum entries proposed but not yet applied. At this limit, new transactions accumulate in the
/// next entry, so load makes batches larger instead of queues longer.
const IN_FLIGHT_MAX: usize = 2;
const BATCH_TXNS: usize = 512;
const BATCH_BYTES: usize = 1 << 20;
/// A transaction of up to this size goes before the larger ones that wait with it.
const SMALL_TXN_BYTES: usize = 64 << 10;
pub(crate) const QUEUE_CAPACITY: usize = 4096;

/// What proposing an entry needs.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) raft: RaftHandle,
    pub(crate) stop_cause: Arc<StopCause>,
    pub(crate) metrics: Metrics,
    pub(crate) fast_path: QuorumFastPath,
}

/// Proposes until the queue is closed.
pub(crate) async fn run(proposer: Proposer, mut queue: mpsc::Receiver<QueuedTxn>) {
    let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut queued: Vec<QueuedTxn> = Vec::new();
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        if queued.is_empty() && queue.recv_many(&mut queued, BATCH_TXNS).await == 0 {
            return;
        }
        // The queue is read again only when these have been proposed, so none of them starves.
        queued.sort_by_key(|proposed| proposed.txn.len() > SMALL_TXN_BYTES);
        let batch: Vec<QueuedTxn> = queued.drain(..batch_len(&queued)).collect();
        let span = tracing::debug_span!("propose", txns = batch.len());
        tokio::spawn(commit(proposer.clone(), batch, slot).instrument(span));
    }
}

/// Number of transactions from the front that fit one entry; at least one.
fn batch_len(queued: &[QueuedTxn]) -> usize {
    let mut bytes = 0;
    let fits = queued.iter().take_while(|proposed| {
        bytes += proposed.txn.len();
        bytes <= BATCH_BYTES
    });
    fits.count().max(1).min(queued.len())
}

async fn commit(proposer: Proposer, batch: Vec<QueuedTxn>, slot: OwnedSemaphorePermit) {
    let entry = Proposal::txns(batch.iter().map(|proposed| &proposed.txn));
    let started = Instant::now();
    let Proposer {
        raft,
        stop_cause,
        metrics,
        fast_path,
    } = proposer;
    let remote = batch.iter().find_map(QueuedTxn::forwarding_member);
    let (forwarder, watches) = match &batch[..] {
        [proposed] => (proposed.forwarding_member(), proposed.watching_member()),
        _ => (None, None),
    };
    forwarder.inspect(|member| fast_path.prefer(*member));
    fast_path.set_forwarder(watches);
    let written = write(&raft, &stop_cause, entry).await;
    let mut urgent = true;
    if remote.is_some()
        && let Ok(written) = &written
    {
        let entry = position(written.log_id);
        urgent = watches.is_none_or(|member| !fast_path.learns_commit_itself(member, entry));
        if urgent {
            fast_path.mark_urgent(written.log_id.index);
        }
    }
    metrics.committed(batch.len(), started.elapsed());
    // The next entry need not wait until all responses are sent.
    drop(slot);
    let mut outcomes = match written.map(|written| written.data) {
        Ok(ApplyResponse::Txns(outcomes)) => Ok(outcomes.into_iter()),
        Ok(ApplyResponse::None | ApplyResponse::Node(_)) => Err(LeaderRefusal::Unknown),
        Err(refusal) => Err(refusal),
    };
    let now = Instant::now();
    let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
    for proposed in batch {
        let outcome = match &mut outcomes {
            Ok(outcomes) => outcomes.next().ok_or(LeaderRefusal::Unknown),
            Err(refusal) => Err(refusal.clone()),
        };
        *counts.entry(label(&outcome)).or_default() += 1;
        metrics.completed(now - proposed.arrived_at);
        proposed.requester.respond(outcome, urgent);
    }
    for (outcome, txns) in counts {
        metrics.proposed(outcome, txns);
    }
}

/// Puts one command through the log.
pub(crate) async fn write(
    raft: &RaftHandle,
    fault: &StopCause,
    proposal: Proposal,
) -> Result<ClientWriteResponse<Types>, LeaderRefusal> {
    let written = raft.client_write(proposal).await;
    written.map_err(|error| to_refusal(error, fault))
}

/// Translates openraft's reason for not writing.
pub(crate) fn to_refusal(
    error: RaftError<Types, ClientWriteError<Types>>,
    fault: &StopCause,
) -> LeaderRefusal {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => LeaderRefusal::NotLeader,
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => LeaderRefusal::Unknown,
        RaftError::APIError(
            error @ (ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_)),
        ) => MembershipRefusal::Other(error.to_string()).into(),
        RaftError::Fatal(fatal) => LeaderRefusal::Error(
            fault
                .get()
                .unwrap_or_else(|| TxnError::Stopped(fatal.to_string())),
        ),
    }
}

fn label(response: &Result<TxnOutcome, LeaderRefusal>) -> &'static str {
    match response {
        Ok(TxnOutcome::Applied { .. }) => "applied",
        Ok(TxnOutcome::Refused { .. }) => "refused",
        Err(LeaderRefusal::NotLeader) => "not-leader",
        Err(LeaderRefusal::Unknown) => "unknown",
        Err(LeaderRefusal::Error(_)) => "failed",
    }
}

impl ReplicaCore {
    /// Proposes an encoded transaction, if this replica leads.
    pub(crate) async fn propose(&self, txn: Bytes) -> Result<TxnOutcome, LeaderRefusal> {
        let (response, wait) = oneshot::channel();
        self.enqueue(txn, TxnRequester::Local(response)).await;
        wait.await.unwrap_or(Err(LeaderRefusal::Unknown))
    }

    /// Queues an encoded transaction. The requester always gets a response.
    pub(crate) async fn enqueue(&self, txn: Bytes, requester: TxnRequester) {
        // A partitioned leader would otherwise only fail after the requester has timed out.
        if !self.published.reach.borrow().majority {
            return requester.respond(Err(LeaderRefusal::NotLeader), true);
        }
        if let Some(refusal) = self.splits.write_refusal() {
            return requester.respond(Err(LeaderRefusal::Error(refusal)), true);
        }
        if self.lacks_space_for(&txn) {
            return requester.respond(Err(LeaderRefusal::Error(TxnError::LowSpace)), true);
        }
        let arrived_at = Instant::now();
        let proposed = QueuedTxn {
            txn,
            requester,
            arrived_at,
        };
        if let Err(mpsc::error::SendError(unsent)) = self.proposals.send(proposed).await {
            let stopped = LeaderRefusal::Error(self.stopped_error(&"it is shutting down"));
            unsent.requester.respond(Err(stopped), true);
        }
    }

    /// Returns true if the transaction must be refused because the log is on its last segments.
    /// Then only transactions that free space are accepted, so that they still fit.
    fn lacks_space_for(&self, encoded: &Bytes) -> bool {
        if *self.space.borrow() == LogSpace::Ample {
            return false;
        }
        match Txns::decode_single(encoded) {
            Some(txn) => grows(&self.published.view(), &txn, self.limits.essential_prefixes),
            None => false,
        }
    }
}
