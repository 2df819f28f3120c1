//! State shared by all clients of a run: the replicas and their incarnations, one clock, and the
//! recorded history.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use tokio_util::sync::CancellationToken;

use crate::check::history::{
    FinalState, Nanos, RecordedCall, RecordedHistory, RecordedWatch, ReplicaIncarnation,
};
use crate::node::StoreNodeClient;
use crate::store_cluster::StoreCluster;
use crate::{TestError, TestResult};

/// The replicas, the clock and the recorded history.
#[derive(Debug)]
pub(super) struct HistoryRecorder {
    pub(super) replicas: Vec<TrackedReplica>,
    /// Cancelled when clients must stop making new calls.
    pub(super) stop: CancellationToken,
    start: Instant,
    incarnations: AtomicU32,
    calls: Mutex<Vec<RecordedCall>>,
    watches: Mutex<Vec<RecordedWatch>>,
}

/// A replica and its current incarnation.
#[derive(Debug)]
pub(super) struct TrackedReplica {
    name: String,
    pub(super) client: StoreNodeClient,
    incarnation: AtomicU32,
}

impl HistoryRecorder {
    pub(super) fn new(cluster: &StoreCluster) -> TestResult<Self> {
        let names = cluster.names();
        let mut replicas = Vec::new();
        for (name, incarnation) in names.into_iter().zip(0..) {
            replicas.push(TrackedReplica {
                client: cluster.client(&name)?,
                name,
                incarnation: AtomicU32::new(incarnation),
            });
        }
        Ok(Self {
            incarnations: AtomicU32::new(u32::try_from(replicas.len())?),
            replicas,
            stop: CancellationToken::new(),
            start: Instant::now(),
            calls: Mutex::default(),
            watches: Mutex::default(),
        })
    }

    /// Returns the time on the shared clock.
    pub(super) fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Starts a new incarnation of the replica. Call it while the replica is down.
    pub(super) fn new_incarnation(&self, name: &str) -> TestResult<()> {
        let replica = self.replicas.iter().find(|replica| replica.name == name);
        let replica = replica.ok_or_else(|| TestError::new(format!("unknown replica `{name}`")))?;
        replica
            .incarnation
            .store(self.next_incarnation(), Ordering::SeqCst);
        Ok(())
    }

    /// Returns an unused incarnation number.
    fn next_incarnation(&self) -> u32 {
        self.incarnations.fetch_add(1, Ordering::SeqCst)
    }

    /// Returns the incarnation that served a call. If the replica restarted during the call, that
    /// is unknown, so a new number is used.
    pub(super) fn serving_incarnation(
        &self,
        replica: &TrackedReplica,
        before: ReplicaIncarnation,
    ) -> ReplicaIncarnation {
        if replica.incarnation() == before {
            before
        } else {
            ReplicaIncarnation(self.next_incarnation())
        }
    }

    pub(super) fn record(&self, call: RecordedCall) {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.push(call);
    }

    pub(super) fn record_watch(&self, watch: RecordedWatch) {
        let mut watches = self.watches.lock().unwrap_or_else(PoisonError::into_inner);
        watches.push(watch);
    }

    /// Returns the recorded history with this final state.
    pub(super) fn history(&self, final_state: FinalState) -> RecordedHistory {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        let mut watches = self.watches.lock().unwrap_or_else(PoisonError::into_inner);
        RecordedHistory {
            base: crate::check::history::HistorySnapshot::default(),
            calls: std::mem::take(&mut *calls),
            watches: std::mem::take(&mut *watches),
            final_state,
        }
    }
}

impl TrackedReplica {
    pub(super) fn incarnation(&self) -> ReplicaIncarnation {
        ReplicaIncarnation(self.incarnation.load(Ordering::SeqCst))
    }
}
