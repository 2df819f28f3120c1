//! A random client: it sends guarded transactions on a few keys, and all kinds of reads, to any
//! replica, and records every response verbatim.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::check::history::{
    CallOperation, CallResult, ClientId, HistoryGuard, HistoryKey, HistoryOp, HistoryOutcome,
    HistoryRevision, HistorySnapshot, HistoryTxn, KeySelection, Nanos, ReadConsistency,
    RecordedCall, ReplicaIncarnation, RequestId,
};
use crate::fault_test::linearizability::convert;
use crate::fault_test::linearizability::recorder::HistoryRecorder;
use crate::fault_test::load::now_ms;
use crate::node::CallError;
use crate::node::wire::{NodeReadResult, NodeRequest, NodeResponse};

/// Few keys, so that clients conflict.
const KEYS: u32 = 8;
/// Request timeout. Frozen and partitioned replicas do not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum delay between two calls.
const DELAY_MAX_MS: u64 = 8;
/// Maximum age of an exact read, in revisions.
const READ_AGE_MAX: HistoryRevision = 40;
/// List limit, above the number of keys.
const LIST_MAX: usize = 1_000;

struct RandomClient {
    recorder: Arc<HistoryRecorder>,
    id: ClientId,
    random: StdRng,
    number: u32,
    /// The newest revision seen, per key and overall.
    keys: BTreeMap<HistoryKey, HistoryRevision>,
    newest: HistoryRevision,
}

/// The start and end of a call, and the replica incarnation that served it.
struct CallSpan {
    started_at: Nanos,
    ended_at: Nanos,
    replica: ReplicaIncarnation,
}

/// Makes calls until the test stops.
pub(super) async fn run(shared: Arc<HistoryRecorder>, id: u32, seed: u64) {
    let mut client = RandomClient {
        recorder: Arc::clone(&shared),
        id: ClientId(id),
        random: StdRng::seed_from_u64(seed),
        number: 0,
        keys: BTreeMap::new(),
        newest: 0,
    };
    while !shared.stop.is_cancelled() {
        if client.random.random_bool(0.5) {
            client.write().await;
        } else {
            client.read().await;
        }
        let rest = client.random.random_range(0..DELAY_MAX_MS);
        tokio::time::sleep(Duration::from_millis(rest)).await;
    }
}

impl RandomClient {
    async fn write(&mut self) {
        let txn = self.txn();
        let request = RequestId(self.random.random_range(1..u128::MAX));
        let index = self.random_replica();
        let response = self.attempt(index, request, &txn).await;
        // After an unknown outcome, usually retry on another replica with the same request ID.
        if response == CallResult::Unknown && self.random.random_bool(0.7) {
            let elsewhere = (index + 1) % self.recorder.replicas.len();
            self.attempt(elsewhere, request, &txn).await;
        }
    }

    fn txn(&mut self) -> HistoryTxn {
        let guards = match self.random.random_range(0..6) {
            0 => vec![HistoryGuard::Exists(self.random_key())],
            1 => vec![HistoryGuard::Absent(self.random_key())],
            2 | 3 => self.random_revision_guard().into_iter().collect(),
            _ => Vec::new(),
        };
        let count = self.random.random_range(1..4_u32);
        let ops = (0..count).map(|op| self.op(op)).collect();
        HistoryTxn { guards, ops }
    }

    fn random_revision_guard(&mut self) -> Option<HistoryGuard> {
        let key = self.random_key();
        let revision = *self.keys.get(&key)?;
        Some(HistoryGuard::RevisionIs { key, revision })
    }

    fn op(&mut self, index: u32) -> HistoryOp {
        let key = self.random_key();
        if self.random.random_bool(0.2) {
            return HistoryOp::Delete { key };
        }
        let value = format!("{}-{}-{index}", self.id.0, self.number);
        let value = convert::key(value.as_bytes());
        HistoryOp::Put { key, value }
    }

    async fn attempt(
        &mut self,
        index: usize,
        request: RequestId,
        txn: &HistoryTxn,
    ) -> CallResult<HistoryOutcome> {
        let wire_request = NodeRequest::Txn(convert::txn(txn, request.0, now_ms()));
        let (span, result) = self.call(index, wire_request).await;
        let response = match result {
            Ok(NodeResponse::Outcome(outcome)) => CallResult::Known(convert::outcome(outcome)),
            Ok(_) => CallResult::Unknown,
            Err(error) => convert::failure(&error),
        };
        if let CallResult::Known(outcome) = &response {
            self.newest = self.newest.max(outcome.revision());
        }
        let operation = CallOperation::Txn {
            request,
            txn: txn.clone(),
            response: response.clone(),
        };
        self.record(&span, operation, response == CallResult::Unknown);
        response
    }

    async fn read(&mut self) {
        let mode = match self.random.random_range(0..5) {
            0 => ReadConsistency::Stale,
            1 => {
                let back = self.random.random_range(0..READ_AGE_MAX);
                ReadConsistency::Exact(self.newest.saturating_sub(back))
            }
            _ => ReadConsistency::Linearizable,
        };
        let (select, wire_request) = self.read_request(mode);
        let index = self.random_replica();
        let (span, result) = self.call(index, wire_request).await;
        let response = match result {
            Ok(NodeResponse::Read(read)) => CallResult::Known(self.observe(&read)),
            Ok(_) => CallResult::Failed,
            Err(error) => convert::failure(&error),
        };
        let is_unknown = response == CallResult::Unknown;
        let operation = CallOperation::Read {
            mode,
            select,
            response,
        };
        self.record(&span, operation, is_unknown);
    }

    fn read_request(&mut self, mode: ReadConsistency) -> (KeySelection, NodeRequest) {
        let wire_mode = convert::mode(mode);
        if self.random.random_bool(0.3) {
            let prefix = NodeRequest::List {
                prefix: Bytes::new(),
                mode: wire_mode,
                limit: LIST_MAX,
                after: None,
            };
            return (KeySelection::Prefix(convert::key(b"")), prefix);
        }
        let first = self.random.random_range(0..KEYS);
        let keys: Vec<_> = (first..KEYS.min(first + 3)).map(nth_key).collect();
        let get = NodeRequest::Get {
            keys: convert::keys(&keys),
            mode: wire_mode,
        };
        (KeySelection::Keys(keys), get)
    }

    fn observe(&mut self, read: &NodeReadResult) -> HistorySnapshot {
        let snapshot = convert::snapshot(read);
        self.newest = self.newest.max(snapshot.revision);
        for (key, item) in &snapshot.items {
            self.keys.insert(HistoryKey::clone(key), item.mod_revision);
        }
        snapshot
    }

    async fn call(
        &mut self,
        index: usize,
        request: NodeRequest,
    ) -> (CallSpan, Result<NodeResponse, CallError>) {
        let shared = Arc::clone(&self.recorder);
        let replica = &shared.replicas[index];
        let before = replica.incarnation();
        let started_at = shared.now();
        let result = replica.client.call(request, REQUEST_TIMEOUT).await;
        let span = CallSpan {
            started_at,
            ended_at: shared.now(),
            replica: shared.serving_incarnation(replica, before),
        };
        (span, result)
    }

    /// Records a call. A call with an unknown outcome has no end time.
    fn record(&mut self, span: &CallSpan, operation: CallOperation, is_unknown: bool) {
        self.number += 1;
        self.recorder.record(RecordedCall {
            client: self.id,
            number: self.number,
            replica: span.replica,
            started_at: span.started_at,
            ended_at: (!is_unknown).then_some(span.ended_at),
            operation,
        });
    }

    fn random_key(&mut self) -> HistoryKey {
        nth_key(self.random.random_range(0..KEYS))
    }

    fn random_replica(&mut self) -> usize {
        self.random.random_range(0..self.recorder.replicas.len())
    }
}

fn nth_key(number: u32) -> HistoryKey {
    convert::key(format!("k{number}").as_bytes())
}
