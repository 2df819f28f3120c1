//! Simulates concurrent clients on the in-memory store from a seed. Each call takes effect between
//! its start and its end, or, if its outcome is unknown, at any later time or never.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::rng::CheckerRng;
use super::store::{InjectedStoreBug, SimulatedStore};
use crate::check::history::*;

/// Parameters of a simulation.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistorySimConfig {
    pub(super) seed: u64,
    pub(super) bug: InjectedStoreBug,
    pub(super) clients: u32,
    pub(super) calls: usize,
    pub(super) keys: u64,
    pub(super) unknown_percent: u64,
    pub(super) watches: u32,
}

impl HistorySimConfig {
    /// Returns a small configuration.
    pub(super) fn small(seed: u64, bug: InjectedStoreBug) -> Self {
        Self {
            seed,
            bug,
            clients: 6,
            calls: 250,
            keys: 7,
            unknown_percent: 12,
            watches: 4,
        }
    }
}

/// The result of a simulation.
#[derive(Debug)]
pub(super) struct SimulatedHistory {
    pub(super) history: RecordedHistory,
    /// True if the injected bug was triggered.
    pub(super) is_wrong: bool,
}

const REPLICAS: u64 = 3;

/// At the same instant, starts are ordered before effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HistorySimStep {
    Begin(ClientId),
    Effect(usize),
}

struct HistorySimulator {
    plan: HistorySimConfig,
    rng: CheckerRng,
    store: SimulatedStore,
    base: HistoryRevision,
    steps: BinaryHeap<Reverse<(Nanos, HistorySimStep)>>,
    calls: Vec<RecordedCall>,
    numbers: BTreeMap<ClientId, u32>,
    /// Requests that a client may retry.
    unacknowledged: BTreeMap<ClientId, (RequestId, HistoryTxn)>,
    /// For each replica, the index of the transaction boundary that it serves.
    shown: Vec<usize>,
    fresh: u64,
    /// Whether the current client gets a response. An unacknowledged write is identified only by
    /// its value.
    is_reported: bool,
}

pub(super) fn simulate(config: HistorySimConfig) -> SimulatedHistory {
    let mut simulation = HistorySimulator {
        plan: config,
        rng: CheckerRng(config.seed),
        store: SimulatedStore::new(),
        base: 0,
        steps: BinaryHeap::new(),
        calls: Vec::new(),
        numbers: BTreeMap::new(),
        unacknowledged: BTreeMap::new(),
        shown: Vec::new(),
        fresh: 0,
        is_reported: true,
    };
    let base = simulation.fill();
    simulation.run();
    simulation.finish(base)
}

impl HistorySimulator {
    /// Pre-fills the store for half of the seeds.
    fn fill(&mut self) -> HistorySnapshot {
        for _ in 0..self.rng.below(2) * 5 {
            let txn = self.txn();
            self.store
                .apply(RequestId(u128::from(self.rng.next_u64())), &txn, 0, true);
        }
        self.base = self.store.revision;
        self.store.bug = self.plan.bug;
        self.shown = vec![self.store.boundaries.len() - 1; 3];
        self.store.read(&all_keys(), self.store.revision)
    }

    fn run(&mut self) {
        for client in 0..self.plan.clients {
            let at = 1 + self.rng.below(50);
            self.steps
                .push(Reverse((at, HistorySimStep::Begin(ClientId(client)))));
        }
        while let Some(Reverse((now, step))) = self.steps.pop() {
            match step {
                HistorySimStep::Begin(client) if self.calls.len() < self.plan.calls => {
                    self.start_call(client, now);
                }
                HistorySimStep::Begin(_) => {}
                HistorySimStep::Effect(call) => self.apply_call(call, now),
            }
        }
    }

    fn start_call(&mut self, client: ClientId, started_at: Nanos) {
        self.is_reported = !self.rng.chance(self.plan.unknown_percent);
        let operation = if self.rng.chance(60) {
            self.write(client)
        } else {
            self.random_read()
        };
        let effect = started_at + 1 + self.rng.below(40);
        let ended = effect + 1 + self.rng.below(40);
        let number = self.numbers.entry(client).or_default();
        *number += 1;
        let call = RecordedCall {
            client,
            number: *number,
            replica: ReplicaIncarnation(u32::try_from(self.rng.below(REPLICAS)).unwrap()),
            started_at,
            ended_at: Some(ended),
            operation,
        };
        self.schedule_outcome(call, effect);
        let next = ended + 1 + self.rng.below(20);
        self.steps
            .push(Reverse((next, HistorySimStep::Begin(client))));
    }

    /// Decides whether the client gets a response, and when the call takes effect.
    fn schedule_outcome(&mut self, mut call: RecordedCall, mut effect: Nanos) {
        let index = self.calls.len();
        let mut happens = true;
        if !self.is_reported {
            happens = self.rng.chance(60);
            if self.rng.chance(30) {
                effect += self.rng.below(400);
            }
            if self.rng.chance(30) {
                call.ended_at = None;
            }
            if let CallOperation::Txn { request, txn, .. } = &call.operation {
                self.unacknowledged
                    .insert(call.client, (*request, txn.clone()));
            }
        } else {
            mark_failed(&mut call.operation);
        }
        if happens {
            self.steps
                .push(Reverse((effect, HistorySimStep::Effect(index))));
        }
        self.calls.push(call);
    }

    fn apply_call(&mut self, index: usize, now: Nanos) {
        let replica = usize::try_from(self.calls[index].replica.0).unwrap();
        let acknowledged = self.acknowledged(self.calls[index].started_at);
        let mut operation = self.calls[index].operation.clone();
        match &mut operation {
            CallOperation::Txn {
                request,
                txn,
                response,
            } => {
                let is_reported = *response != CallResult::Unknown;
                let outcome = self.store.apply(*request, txn, now, is_reported);
                if is_reported {
                    *response = CallResult::Known(outcome);
                    self.shown[replica] = self.store.boundaries.len() - 1;
                }
            }
            CallOperation::Read {
                mode,
                select,
                response,
            } => {
                if *response != CallResult::Unknown {
                    let revision = self.revision_for(mode, replica, acknowledged);
                    *response = CallResult::Known(self.store.read(select, revision));
                }
            }
        }
        self.calls[index].operation = operation;
    }

    fn revision_for(
        &mut self,
        mode: &mut ReadConsistency,
        replica: usize,
        acknowledged: HistoryRevision,
    ) -> HistoryRevision {
        let last = self.store.boundaries.len() - 1;
        match mode {
            ReadConsistency::Exact(revision) => {
                *revision = self.rng.below(self.store.revision + 1).max(self.base);
                let reached = self.store.boundaries.partition_point(|at| *at < *revision);
                self.shown[replica] = self.shown[replica].max(reached);
                *revision
            }
            ReadConsistency::Stale => {
                let behind = (last - self.shown[replica]) as u64;
                self.shown[replica] += usize::try_from(self.rng.below(behind + 1)).unwrap();
                self.store.boundaries[self.shown[replica]]
            }
            ReadConsistency::Linearizable => {
                self.shown[replica] = last;
                self.wrong_read(acknowledged)
                    .unwrap_or(self.store.boundaries[last])
            }
        }
    }

    fn wrong_read(&mut self, acknowledged: HistoryRevision) -> Option<HistoryRevision> {
        let boundaries = &self.store.boundaries;
        let wrong = if self.store.is_armed(InjectedStoreBug::StaleRead) {
            boundaries
                .iter()
                .rev()
                .find(|at| **at < acknowledged && **at > 10)
                .copied()
        } else if self.store.is_armed(InjectedStoreBug::TornRead) {
            let inside = self.store.revision.saturating_sub(1);
            (inside > acknowledged.max(self.base) && boundaries.binary_search(&inside).is_err())
                .then_some(inside)
        } else {
            None
        };
        self.store.is_wrong |= wrong.is_some();
        wrong
    }

    /// Returns the highest revision acknowledged before `started_at`. Only used to inject bugs.
    fn acknowledged(&self, started_at: Nanos) -> HistoryRevision {
        if self.store.bug == InjectedStoreBug::None {
            return 0;
        }
        let ended = |call: &&RecordedCall| call.ended_at.is_some_and(|ended| ended < started_at);
        let reported = self
            .calls
            .iter()
            .filter(ended)
            .filter_map(crate::check::real_time::response_revision);
        reported.max().unwrap_or(0)
    }

    fn write(&mut self, client: ClientId) -> CallOperation {
        let retried = if self.rng.chance(10) {
            self.unacknowledged.remove(&client)
        } else {
            None
        };
        let (request, txn) = retried.unwrap_or_else(|| {
            self.fresh += 1;
            (RequestId(u128::from(self.fresh)), self.txn())
        });
        CallOperation::Txn {
            request,
            txn,
            response: CallResult::Unknown,
        }
    }

    fn random_read(&mut self) -> CallOperation {
        let mode = match self.rng.below(3) {
            0 => ReadConsistency::Linearizable,
            1 => ReadConsistency::Exact(0),
            _ => ReadConsistency::Stale,
        };
        let select = match self.rng.below(4) {
            0 if self.plan.keys < 100 => all_keys(),
            1 if self.plan.keys < 100 => KeySelection::Prefix(HistoryKey::from(*b"k1")),
            _ => KeySelection::Keys(vec![self.key(), self.key()]),
        };
        CallOperation::Read {
            mode,
            select,
            response: CallResult::Unknown,
        }
    }

    fn txn(&mut self) -> HistoryTxn {
        let guards = (0..self.rng.below(3)).map(|_| self.guard()).collect();
        let count = [0, 1, 1, 1, 1, 1, 2, 2, 3, 4][usize::try_from(self.rng.below(10)).unwrap()];
        let ops = (0..count).map(|_| self.op()).collect();
        HistoryTxn { guards, ops }
    }

    fn guard(&mut self) -> HistoryGuard {
        let key = self.key();
        let wrong = self.rng.chance(15);
        match self.store.get(&key) {
            Some(item) if self.rng.chance(60) => HistoryGuard::RevisionIs {
                key,
                revision: item.mod_revision - u64::from(wrong),
            },
            Some(_) if wrong => HistoryGuard::Absent(key),
            Some(_) => HistoryGuard::Exists(key),
            None if wrong => HistoryGuard::Exists(key),
            None => HistoryGuard::Absent(key),
        }
    }

    fn op(&mut self) -> HistoryOp {
        let key = self.key();
        if self.rng.chance(25) {
            return HistoryOp::Delete { key };
        }
        // Bugs are detected by value, so values must be unique.
        let copies =
            self.is_reported && self.plan.bug == InjectedStoreBug::None && self.rng.chance(10);
        let same = self.store.get(&key).filter(|_| copies);
        let value = same
            .map(|item| HistoryValue::clone(&item.value))
            .unwrap_or_else(|| {
                self.fresh += 1;
                HistoryValue::from(format!("v{}", self.fresh).into_bytes())
            });
        HistoryOp::Put { key, value }
    }

    fn key(&mut self) -> HistoryKey {
        HistoryKey::from(format!("k{}", self.rng.below(self.plan.keys)).into_bytes())
    }

    fn finish(mut self, base: HistorySnapshot) -> SimulatedHistory {
        let log = self
            .store
            .log
            .split_off(usize::try_from(base.revision).unwrap());
        let watches = (0..self.plan.watches)
            .map(|number| self.watch(number, base.revision, &log))
            .collect();
        let snapshot = self.store.read(&all_keys(), self.store.revision);
        SimulatedHistory {
            history: RecordedHistory {
                base,
                calls: self.calls,
                watches,
                final_state: FinalState { snapshot, log },
            },
            is_wrong: self.store.is_wrong,
        }
    }

    fn watch(
        &mut self,
        number: u32,
        base: HistoryRevision,
        log: &[RecordedEvent],
    ) -> RecordedWatch {
        let prefix = if number.is_multiple_of(2) {
            HistoryKey::from([])
        } else {
            HistoryKey::from(*b"k1")
        };
        let mut position = base + self.rng.below(4).min(log.len() as u64);
        let mut segments = Vec::new();
        for _ in 0..1 + self.rng.below(4) {
            let replica = ReplicaIncarnation(u32::try_from(self.rng.below(REPLICAS)).unwrap());
            let after = position;
            let notifications = self.notifications(&prefix, base, &mut position, log);
            let mut end = SegmentEnd::Disconnected;
            let last = base + log.len() as u64;
            if self.rng.chance(20) && position < last {
                let oldest = position + 1 + self.rng.below(last - position);
                end = SegmentEnd::Compacted { oldest };
                position = oldest;
            }
            segments.push(WatchSegment {
                replica,
                after,
                notifications,
                end,
            });
        }
        RecordedWatch {
            client: ClientId(100 + number),
            number: 1,
            prefix,
            segments,
        }
    }

    fn notifications(
        &mut self,
        prefix: &HistoryKey,
        base: HistoryRevision,
        to: &mut HistoryRevision,
        log: &[RecordedEvent],
    ) -> Vec<WatchNotification> {
        let mut notes = Vec::new();
        let length = self.rng.below(log.len() as u64 + 1);
        let start = usize::try_from(*to - base).unwrap();
        let mut at = 0;
        for event in log[start..].iter().take(usize::try_from(length).unwrap()) {
            if !event.key.starts_with(prefix) {
                continue;
            }
            at = at.max(event.at + self.rng.below(30));
            notes.push(WatchNotification::Event(RecordedEvent {
                at,
                ..event.clone()
            }));
            *to = event.revision;
            if self.rng.chance(5) {
                notes.push(WatchNotification::Progress(event.revision));
            }
        }
        notes
    }
}

fn mark_failed(operation: &mut CallOperation) {
    match operation {
        CallOperation::Txn { response, .. } => *response = CallResult::Failed,
        CallOperation::Read { response, .. } => *response = CallResult::Failed,
    }
}

pub(super) fn all_keys() -> KeySelection {
    KeySelection::Prefix(HistoryKey::from([]))
}
