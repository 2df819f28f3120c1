//! `WriteOutbox`: batches writes into transactions. If the server rejects a transaction, the outbox
//! splits it until only the offending write fails. Writes that may wait for a webhook are batched by
//! namespace, and move to a lane of their own if the server finds that webhook slow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use stoa_client::transaction::{SLOW_WEBHOOK_CODE, WrittenObject};
use stoa_manifests::bundle::TransactionOperation;

use crate::effect::{
    BatchId, BatchResponse, Effect, QueuedWrite, WriteLane, WriteOutcome, WriteRejection, WriteTag,
};
use crate::model::ObjectName;
use crate::write_operation::WriteOperation;

/// Maximum operations per transaction. The server allows 10,000, but small transactions keep
/// latency low. Event batches are smaller still, so that they do not delay other writes.
fn operations_max(lane: WriteLane) -> usize {
    match lane {
        WriteLane::Offer
        | WriteLane::Bind
        | WriteLane::Background
        | WriteLane::Admitted
        | WriteLane::SlowWebhook => 512,
        WriteLane::Events => 256,
    }
}

/// After the failed write is removed from a rejected transaction, the remaining writes are resent
/// as one transaction if there are at most this many. Otherwise they are split.
const UNSPLIT_RETRY_MAX: usize = 16;

/// A namespace without a transaction in flight may start one in a full lane, up to this total.
const OVERFLOW_IN_FLIGHT_MAX: usize = 32;

/// Queued and in-flight writes. Every write produces exactly one [`CompletedWrite`].
#[derive(Debug, Default)]
pub(crate) struct WriteOutbox {
    last_batch: u64,
    lanes: BTreeMap<WriteLane, LaneQueues>,
    in_flight: BTreeMap<BatchId, SubmittedBatch>,
}

/// An in-flight transaction. It shares its operations with the sender, and copies them only after a
/// rejection.
#[derive(Debug)]
struct SubmittedBatch {
    lane: WriteLane,
    /// The key of its queue in the lane.
    namespace: ObjectName,
    /// Each write, and the number of its operations.
    writes: Vec<(WriteTag, usize)>,
    operations: Arc<[WriteOperation]>,
}

/// The writes of one lane.
#[derive(Debug, Default)]
struct LaneQueues {
    /// By [`QueuedWrite::webhook_namespace`], the queues with writes that wait or are in flight.
    queues: BTreeMap<ObjectName, WriteQueue>,
    /// The keys of the queues with writes that wait, in the order in which they are served.
    turns: VecDeque<ObjectName>,
    in_flight: usize,
}

/// Writes that may share a transaction.
#[derive(Debug, Default)]
struct WriteQueue {
    waiting: VecDeque<QueuedWrite>,
    /// Parts of a rejected transaction. They are resent unchanged, ahead of new writes.
    retries: VecDeque<Vec<QueuedWrite>>,
    in_flight: usize,
}

/// The result of one write.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CompletedWrite {
    /// Identifies the write.
    pub tag: WriteTag,
    /// The resulting objects, or the rejection.
    pub result: WriteOutcome,
}

/// Maximum in-flight transactions per lane. About two transactions are enough to keep the Raft log
/// busy during round trips; more would only shrink the batches.
fn in_flight_max(lane: WriteLane) -> usize {
    match lane {
        WriteLane::Offer | WriteLane::Background | WriteLane::Admitted | WriteLane::SlowWebhook => {
            2
        }
        WriteLane::Bind => 3,
        WriteLane::Events => 1,
    }
}

impl WriteOutbox {
    /// Queues a write.
    pub(crate) fn push(&mut self, write: QueuedWrite) {
        self.lanes.entry(write.lane).or_default().push(write);
    }

    /// Whether the lane could start another transaction immediately.
    #[must_use]
    pub(crate) fn has_capacity(&self, lane: WriteLane) -> bool {
        self.lanes
            .get(&lane)
            .is_none_or(|queues| queues.turns.is_empty() && queues.in_flight < in_flight_max(lane))
    }

    /// Whether no write is queued or in flight.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.lanes.values().all(|lane| lane.queues.is_empty())
    }

    /// Returns the transactions that can start now.
    pub(crate) fn flush(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (lane, queues) in &mut self.lanes {
            while let Some(submitted) = queues.start_batch(*lane) {
                self.last_batch += 1;
                let batch = BatchId(self.last_batch);
                effects.push(Effect::Submit(batch, Arc::clone(&submitted.operations)));
                self.in_flight.insert(batch, submitted);
            }
        }
        effects
    }

    /// Whether the server should reject this transaction instead of waiting for a slow webhook.
    pub(crate) fn avoids_slow_webhooks(&self, batch: BatchId) -> bool {
        let submitted = self.in_flight.get(&batch);
        submitted.is_some_and(|submitted| submitted.lane == WriteLane::Admitted)
    }

    /// Handles a transaction's response. Returns the writes that it completes.
    pub(crate) fn complete(
        &mut self,
        batch: BatchId,
        response: BatchResponse,
    ) -> Vec<CompletedWrite> {
        let Some(submitted) = self.in_flight.remove(&batch) else {
            return Vec::new();
        };
        let deferred = submitted.deferred_write(&response);
        let queues = self.lanes.entry(submitted.lane).or_default();
        let completed = queues.complete(submitted, response);
        if let Some(write) = deferred {
            self.push(write);
            return Vec::new();
        }
        completed
    }
}

impl LaneQueues {
    fn push(&mut self, write: QueuedWrite) {
        let namespace = write.webhook_namespace();
        let queue = self.queues.entry(namespace.clone()).or_default();
        if !queue.has_waiting() {
            self.turns.push_back(namespace);
        }
        queue.waiting.push_back(write);
    }

    /// Returns the next transaction, if one can start now.
    fn start_batch(&mut self, lane: WriteLane) -> Option<SubmittedBatch> {
        if self.in_flight >= OVERFLOW_IN_FLIGHT_MAX {
            return None;
        }
        let has_slot = self.in_flight < in_flight_max(lane);
        let may_start = |namespace: &ObjectName| has_slot || self.queues[namespace].in_flight == 0;
        let turn = self.turns.iter().position(may_start)?;

        let namespace = self.turns.remove(turn)?;
        let queue = self.queues.get_mut(&namespace)?;
        let writes = queue.next_batch(operations_max(lane))?;
        queue.in_flight += 1;
        self.in_flight += 1;
        if queue.has_waiting() {
            self.turns.push_back(namespace.clone());
        }
        Some(SubmittedBatch::new(lane, namespace, writes))
    }

    fn complete(
        &mut self,
        submitted: SubmittedBatch,
        response: BatchResponse,
    ) -> Vec<CompletedWrite> {
        let namespace = submitted.namespace.clone();
        let queue = self.queues.entry(namespace.clone()).or_default();
        queue.in_flight -= 1;
        self.in_flight -= 1;

        let has_turn = queue.has_waiting();
        let completed = match response {
            BatchResponse::Applied(results) => submitted.split_results(results),
            BatchResponse::Rejected(rejection) => {
                queue.on_rejected(submitted.into_writes(), rejection)
            }
        };
        if queue.has_waiting() && !has_turn {
            self.turns.push_back(namespace);
        } else if !queue.has_waiting() && queue.in_flight == 0 {
            self.queues.remove(&namespace);
        }
        completed
    }
}

impl WriteQueue {
    fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.retries.is_empty()
    }

    fn next_batch(&mut self, operations_max: usize) -> Option<Vec<QueuedWrite>> {
        if let Some(part) = self.retries.pop_front() {
            return Some(part);
        }
        let count = self.batch_len(operations_max);
        (count > 0).then(|| self.waiting.drain(..count).collect())
    }

    /// Returns how many of the waiting writes the next transaction takes.
    fn batch_len(&self, operations_max: usize) -> usize {
        let mut operation_count = 0;
        let mut written = BTreeSet::new();
        for (index, write) in self.waiting.iter().enumerate() {
            operation_count += write.operations.len();
            let operations = write.operations.iter().filter_map(WriteOperation::as_json);
            // The server compares a precondition with the version from before the transaction. So this
            // write would not conflict with the earlier one, and would undo it.
            let is_outdated = operations.clone().any(|operation| {
                has_precondition(operation) && written.contains(&object_of(operation))
            });
            if index > 0 && (operation_count > operations_max || is_outdated) {
                return index;
            }
            written.extend(operations.map(object_of));
        }
        self.waiting.len()
    }

    /// Handles a rejected transaction. If it has a single write, that write fails. If it has
    /// several and the server identified the offending write, that write fails and the rest are
    /// resent. Otherwise the transaction is resent in two halves.
    fn on_rejected(
        &mut self,
        mut writes: Vec<QueuedWrite>,
        rejection: WriteRejection,
    ) -> Vec<CompletedWrite> {
        if writes.len() == 1 {
            return writes
                .pop()
                .map(|w| CompletedWrite {
                    tag: w.tag,
                    result: Err(rejection),
                })
                .into_iter()
                .collect();
        }
        match rejection
            .operation_index
            .and_then(|at| write_containing(&writes, at))
        {
            Some(failed) => {
                let tag = writes.remove(failed).tag;
                if writes.len() <= UNSPLIT_RETRY_MAX {
                    self.retries.push_back(writes);
                } else {
                    // The server reports only the first failing write, and hundreds of writes may
                    // be stale at once. Split the remaining writes, so that they are not all resent
                    // after every failure.
                    let mut unchecked = writes.split_off(failed);
                    let last = unchecked.split_off(unchecked.len() / 2);
                    let parts = [writes, unchecked, last].into_iter();
                    self.retries.extend(parts.filter(|part| !part.is_empty()));
                }
                vec![CompletedWrite {
                    tag,
                    result: Err(rejection),
                }]
            }
            None => {
                let right = writes.split_off(writes.len() / 2);
                self.retries.push_back(writes);
                self.retries.push_back(right);
                Vec::new()
            }
        }
    }
}

fn has_precondition(operation: &TransactionOperation) -> bool {
    let body = &operation.body;
    let parts = [&body["metadata"], &body["preconditions"]];
    parts.iter().any(|part| part["resourceVersion"].is_string())
}

/// Returns the name, namespace and resource of the object that the operation writes.
fn object_of(operation: &TransactionOperation) -> (&str, Option<&str>, &str) {
    let target = &operation.target;
    (&target.name, target.namespace.as_deref(), &target.resource)
}

/// Returns the index of the write that contains the operation.
fn write_containing(writes: &[QueuedWrite], operation: usize) -> Option<usize> {
    let mut end = 0;
    writes.iter().position(|write| {
        end += write.operations.len();
        operation < end
    })
}

impl SubmittedBatch {
    fn new(lane: WriteLane, namespace: ObjectName, queued: Vec<QueuedWrite>) -> Self {
        let mut writes = Vec::with_capacity(queued.len());
        let mut operations = Vec::with_capacity(queued.len());
        for write in queued {
            writes.push((write.tag, write.operations.len()));
            operations.extend(write.operations);
        }
        Self {
            lane,
            namespace,
            writes,
            operations: operations.into(),
        }
    }

    /// Returns the write to send again if it needs a slow webhook. A transaction of several writes is
    /// split first, because the webhook may match only some of them.
    fn deferred_write(&self, response: &BatchResponse) -> Option<QueuedWrite> {
        let BatchResponse::Rejected(rejection) = response else {
            return None;
        };
        if self.lane != WriteLane::Admitted || rejection.code != SLOW_WEBHOOK_CODE {
            return None;
        }
        let [(tag, _)] = self.writes.as_slice() else {
            return None;
        };
        Some(QueuedWrite {
            tag: tag.clone(),
            lane: WriteLane::SlowWebhook,
            operations: self.operations.to_vec(),
        })
    }

    fn into_writes(self) -> Vec<QueuedWrite> {
        let mut operations = self.operations.iter().cloned();
        let write = |(tag, count)| QueuedWrite {
            tag,
            lane: self.lane,
            operations: operations.by_ref().take(count).collect(),
        };
        self.writes.into_iter().map(write).collect()
    }

    fn split_results(self, results: Vec<WrittenObject>) -> Vec<CompletedWrite> {
        let mut results = results.into_iter();
        let completed = |(tag, count)| CompletedWrite {
            tag,
            result: Ok(results.by_ref().take(count).collect()),
        };
        self.writes.into_iter().map(completed).collect()
    }
}

#[cfg(test)]
mod tests;
