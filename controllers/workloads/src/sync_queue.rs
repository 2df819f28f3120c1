//! `SyncQueue`: which key is reconciled next, and how a key recovers from a rejected plan.

use std::collections::{BTreeMap, VecDeque};

use jiff::{SignedDuration, Timestamp};
use stoa_client::key::ObjectName;
use stoa_client::transaction::WrittenObject;
use stoa_client::{FailureStatus, WorkQueue};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};

use crate::cache::WorkloadCache;
use crate::controller::{BATCH_MAX, SyncLane, WriteFailure};
use crate::object::{ObjectKey, parse_revision};

/// The first backoff after a conflict, which usually means that the cache is a moment behind.
const CONFLICT_BACKOFF: SignedDuration = SignedDuration::from_millis(5);

/// The first backoff after any other rejection.
const FAILURE_BACKOFF: SignedDuration = SignedDuration::from_millis(200);

/// The longest backoff: how long a workload may wait after its quota was raised.
const BACKOFF_MAX: SignedDuration = SignedDuration::from_secs(15);

/// How long a key waits for the cache to show its writes. Only an object that the cache cannot decode
/// takes that long.
const CACHE_TIMEOUT: SignedDuration = SignedDuration::from_secs(300);

/// The index of a controller, and one of its keys.
pub(crate) type SyncKey = (usize, ObjectKey);

/// One operation of a plan that was sent.
#[derive(Debug)]
pub(crate) struct SentWrite {
    verb: TransactionVerb,
    resource: String,
    key: ObjectKey,
    /// For a deletion, the object's uid.
    uid: Option<String>,
    /// The revision of the written object, once the plan is applied.
    revision: u64,
}

impl SentWrite {
    pub(crate) fn of(operation: &TransactionOperation) -> Self {
        let target = &operation.target;
        let namespace = target.namespace.as_deref().unwrap_or_default();
        let uid = operation.body["preconditions"]["uid"].as_str();
        Self {
            verb: operation.verb,
            resource: target.resource.clone(),
            key: ObjectKey::new(namespace, &target.name),
            uid: uid.map(str::to_owned),
            revision: 0,
        }
    }

    fn is_cached(&self, cache: &WorkloadCache, revisions: &BTreeMap<&str, u64>) -> bool {
        if self.verb == TransactionVerb::Delete {
            let cached = cache.metadata(&self.resource, &self.key);
            return cached.is_none_or(|cached| {
                cached.uid != self.uid || cached.deletion_timestamp.is_some()
            });
        }
        let reached = revisions.get(self.resource.as_str());
        reached.is_none_or(|reached| *reached >= self.revision)
    }
}

/// The record of a key whose plans were rejected.
#[derive(Debug)]
struct RetryState {
    attempts: u32,
    creates_max: usize,
    failure: Option<WriteFailure>,
    /// The end of the backoff.
    until: Timestamp,
    /// Whether the last plan was made with `failure`.
    is_reporting: bool,
}

/// The keys that are due, by lane.
#[derive(Debug, Default)]
struct ReadyKeys {
    /// The lane of each controller.
    lanes: Vec<SyncLane>,
    queues: [ReadyLane; 3],
}

impl ReadyKeys {
    fn push(&mut self, key: SyncKey) {
        let lane = self.lanes.get(key.0).copied().unwrap_or_default();
        self.queues[lane as usize].push(key);
    }
}

/// The ready keys of one lane. They are kept by namespace, so that skipping one needs no scan of its keys.
#[derive(Debug, Default)]
struct ReadyLane {
    last_arrival: u64,
    /// The keys of each namespace that has any, with the numbers of their arrivals.
    keys: BTreeMap<ObjectName, VecDeque<(u64, SyncKey)>>,
    /// Those namespaces, by the arrival of their first key.
    order: BTreeMap<u64, ObjectName>,
}

impl ReadyLane {
    fn push(&mut self, key: SyncKey) {
        self.last_arrival += 1;
        let keys = self.keys.entry(key.1.namespace.clone()).or_default();
        if keys.is_empty() {
            self.order
                .insert(self.last_arrival, key.1.namespace.clone());
        }
        keys.push_back((self.last_arrival, key));
    }

    fn pop(&mut self, namespace: &str) -> Option<SyncKey> {
        let keys = self.keys.get_mut(namespace)?;
        let (arrival, key) = keys.pop_front()?;
        let namespace = self.order.remove(&arrival)?;
        if let Some((next, _)) = keys.front() {
            self.order.insert(*next, namespace);
        } else {
            self.keys.remove(&namespace);
        }
        Some(key)
    }
}

/// The keys that need a reconciliation. Those of an earlier step go first.
#[derive(Debug, Default)]
pub(crate) struct SyncQueue {
    /// It holds a key while that is in `ready` or `waiting`, or its plan is being written.
    work: WorkQueue<SyncKey, Timestamp>,
    ready: ReadyKeys,
    /// The keys that wait until the cache shows these writes, or until a time.
    waiting: BTreeMap<SyncKey, (Option<Vec<SentWrite>>, Timestamp)>,
    retries: BTreeMap<SyncKey, RetryState>,
}

impl SyncQueue {
    /// Takes the lane of each controller.
    pub(crate) fn new(lanes: Vec<SyncLane>) -> Self {
        let mut queue = Self::default();
        queue.ready.lanes = lanes;
        queue
    }

    pub(crate) fn mark(&mut self, key: SyncKey) {
        self.work.mark(key);
    }

    /// Returns the namespaces that have a ready key, the one with the oldest key first.
    pub(crate) fn ready_namespaces(&self, lane: SyncLane) -> impl Iterator<Item = &str> {
        let order = &self.ready.queues[lane as usize].order;
        order.values().map(ObjectName::as_str)
    }

    /// Removes the oldest ready key of a namespace.
    pub(crate) fn pop(&mut self, lane: SyncLane, namespace: &str) -> Option<SyncKey> {
        let key = self.ready.queues[lane as usize].pop(namespace)?;
        self.work.unmark(&key);
        Some(key)
    }

    pub(crate) fn next_timer(&self) -> Option<Timestamp> {
        let waits = self.waiting.values().map(|(_, until)| *until);
        waits.chain(self.work.next_wake()).min()
    }

    /// Frees the keys whose wait is over, and puts those that are due into their lanes.
    pub(crate) fn release(
        &mut self,
        cache: &WorkloadCache,
        revisions: &BTreeMap<&str, u64>,
        now: Timestamp,
    ) {
        self.waiting.retain(|key, (writes, until)| {
            let is_cached = writes.as_mut().is_some_and(|writes| {
                writes.retain(|write| !write.is_cached(cache, revisions));
                writes.is_empty()
            });
            let is_over = is_cached || *until <= now;
            if is_over {
                self.work.release(key);
            }
            !is_over
        });
        for key in self.work.take_due(now) {
            self.work.hold(key.clone());
            self.ready.push(key);
        }
    }

    /// Returns how many objects the key's next plan may create, and the failure that it should report.
    pub(crate) fn limits(&self, key: &SyncKey, now: Timestamp) -> (usize, Option<&WriteFailure>) {
        match self.retries.get(key) {
            Some(retry) if now < retry.until => (retry.creates_max, retry.failure.as_ref()),
            Some(retry) => (retry.creates_max, None),
            None => (BATCH_MAX, None),
        }
    }

    /// Records that the key was reconciled, and whether its plan is being sent.
    pub(crate) fn on_planned(
        &mut self,
        key: &SyncKey,
        requeue_at: Option<Timestamp>,
        is_sent: bool,
        now: Timestamp,
    ) {
        let retry_at = self.retries.get_mut(key).and_then(|retry| {
            retry.is_reporting = retry.failure.is_some() && now < retry.until;
            retry.is_reporting.then_some(retry.until)
        });
        // A time that has passed must not become a busy loop.
        let requeue_at = requeue_at.map(|at| at.max(now + CONFLICT_BACKOFF));
        self.work
            .set_timer(key, requeue_at.into_iter().chain(retry_at).min());
        if is_sent {
            return;
        }
        self.work.release(key);
        if retry_at.is_none() {
            self.retries.remove(key);
        }
    }

    pub(crate) fn on_applied(
        &mut self,
        key: &SyncKey,
        mut writes: Vec<SentWrite>,
        results: &[WrittenObject],
        now: Timestamp,
    ) {
        for (write, result) in writes.iter_mut().zip(results) {
            write.revision = parse_revision(Some(&result.metadata.resource_version));
        }
        self.waiting
            .insert(key.clone(), (Some(writes), now + CACHE_TIMEOUT));
        if let Some(retry) = self.retries.get_mut(key).filter(|it| !it.is_reporting) {
            (retry.attempts, retry.failure) = (0, None);
            retry.creates_max *= 2;
            if retry.creates_max >= BATCH_MAX {
                self.retries.remove(key);
            }
        }
    }

    /// Records that the key's plan was rejected because it needs a slow webhook. That is no failure: the
    /// key is planned again when [`SyncLane::SlowWebhook`] has a slot, and holds no plan until then.
    pub(crate) fn on_slow_webhook(&mut self, key: SyncKey) {
        self.ready.queues[SyncLane::SlowWebhook as usize].push(key);
    }

    pub(crate) fn on_rejected(
        &mut self,
        key: &SyncKey,
        writes: &[SentWrite],
        status: FailureStatus,
        now: Timestamp,
    ) {
        let retry = self.retries.entry(key.clone()).or_insert(RetryState {
            attempts: 0,
            creates_max: BATCH_MAX,
            failure: None,
            until: now,
            is_reporting: false,
        });
        let index = status.operation_index().unwrap_or(0).min(writes.len() - 1);
        let is_create = |write: &&SentWrite| write.verb == TransactionVerb::Create;
        let accepted = writes[..index].iter().filter(is_create).count();
        let failed = &writes[index];
        let is_conflict = status.code == 409 || (status.code == 404 && !is_create(&failed));
        let backoff = |first: SignedDuration, attempts: u32| {
            now + (first * (1 << attempts.min(16))).min(BACKOFF_MAX)
        };
        let resume_at = if is_conflict {
            retry.attempts += 1;
            backoff(CONFLICT_BACKOFF, retry.attempts - 1)
        } else if retry.is_reporting {
            retry.until
        } else if is_create(&failed) && (1..retry.creates_max).contains(&accepted) {
            // A quota may admit the creations before the one that failed.
            retry.creates_max = accepted;
            now
        } else {
            tracing::debug!(?key, status.message, "a workload's write was rejected");
            retry.until = backoff(FAILURE_BACKOFF, retry.attempts);
            retry.attempts += 1;
            retry.creates_max = 1;
            retry.failure = Some(WriteFailure {
                verb: failed.verb,
                message: without_position(status.message),
            });
            now
        };
        self.waiting.insert(key.clone(), (None, resume_at));
        self.mark(key.clone());
    }
}

/// Removes the position in the transaction, which means nothing to the reader of a condition.
fn without_position(message: String) -> String {
    let rest = message.strip_prefix("operations[");
    match rest.and_then(|rest| rest.split_once("]: ")) {
        Some((_, text)) => text.to_owned(),
        None => message,
    }
}

#[cfg(test)]
mod tests;
