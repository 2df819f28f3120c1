//! Prometheus metrics for every stage of a write or read. Cheap to clone.
//!
//! Positions and sizes are sampled on each scrape, in `gauges.rs`.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::history::HistoryRecord;
use crate::item::NodeId;
use crate::snapshot::StoreView;

/// Latency buckets, from a fast disk's fsync to ten seconds.
const LATENCY_BUCKETS: [f64; 17] = [
    0.000_05, 0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0,
    2.0, 5.0, 10.0,
];
/// Buckets for batch sizes.
const BATCH_BUCKETS: [f64; 11] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0,
];
/// Buckets for watcher lag in revisions. The last is about the size of the history.
const LAG_BUCKETS: [f64; 7] = [0.0, 1.0, 10.0, 100.0, 1_000.0, 10_000.0, 100_000.0];

pub(crate) type Label<T> = [(&'static str, T); 1];
type Outcomes = Family<Label<&'static str>, Counter>;
type PerPeerHistogram = Family<Label<NodeId>, Histogram, fn() -> Histogram>;

/// One replica's metrics. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics(Arc<StoreMetricsInner>);

#[derive(Debug)]
struct StoreMetricsInner {
    proposals: Outcomes,
    batch_txns: Histogram,
    propose: Histogram,
    commit: Histogram,
    log_bytes: Counter,
    log_batches: Counter,
    log_waiters: Histogram,
    log_sync: Histogram,
    log_sync_started: Mutex<Option<Instant>>,
    idle_poll: Counter<f64, AtomicU64>,
    replicate: PerPeerHistogram,
    apply: Histogram,
    apply_entries: Histogram,
    value_bytes: Gauge,
    read_round: Histogram,
    read_readers: Histogram,
    watch_behind: Histogram,
    watch_compacted: Counter,
    leader_changes: Counter,
    checkpoints: Outcomes,
    checkpoint: Histogram,
    checkpoint_bytes: Counter,
    snapshots_sent: Outcomes,
    snapshots_installed: Outcomes,
    alarms: Counter,
}

impl Default for StoreMetricsInner {
    fn default() -> Self {
        Self {
            proposals: Family::default(),
            batch_txns: Histogram::new(BATCH_BUCKETS),
            propose: latency_histogram(),
            commit: latency_histogram(),
            log_bytes: Counter::default(),
            log_batches: Counter::default(),
            log_waiters: Histogram::new(BATCH_BUCKETS),
            log_sync: latency_histogram(),
            log_sync_started: Mutex::default(),
            idle_poll: Counter::default(),
            replicate: Family::new_with_constructor(latency_histogram),
            apply: latency_histogram(),
            apply_entries: Histogram::new(BATCH_BUCKETS),
            value_bytes: Gauge::default(),
            read_round: latency_histogram(),
            read_readers: Histogram::new(BATCH_BUCKETS),
            watch_behind: Histogram::new(LAG_BUCKETS),
            watch_compacted: Counter::default(),
            leader_changes: Counter::default(),
            checkpoints: Family::default(),
            checkpoint: latency_histogram(),
            checkpoint_bytes: Counter::default(),
            snapshots_sent: Family::default(),
            snapshots_installed: Family::default(),
            alarms: Counter::default(),
        }
    }
}

fn latency_histogram() -> Histogram {
    Histogram::new(LATENCY_BUCKETS)
}

fn outcome(ok: bool) -> Label<&'static str> {
    [("outcome", if ok { "ok" } else { "failed" })]
}

/// One method per event, in the order of a write.
impl Metrics {
    /// `txns` transactions of an entry had this outcome.
    pub(crate) fn proposed(&self, outcome: &'static str, txns: u64) {
        let outcomes = self.0.proposals.get_or_create(&[("outcome", outcome)]);
        outcomes.inc_by(txns);
    }

    /// A transaction completed this long after it arrived.
    pub(crate) fn completed(&self, took: Duration) {
        self.0.propose.observe(took.as_secs_f64());
    }

    /// An entry with `txns` transactions was proposed and applied.
    pub(crate) fn committed(&self, txns: usize, took: Duration) {
        self.0.batch_txns.observe(txns as f64);
        self.0.commit.observe(took.as_secs_f64());
    }

    /// The log has begun to write a batch.
    pub(crate) fn log_syncing(&self, started: Instant) {
        *self.log_sync_started() = Some(started);
    }

    /// How long the present batch has taken so far. The histogram misses one that never finishes.
    pub(crate) fn log_sync_pending(&self) -> Duration {
        let started = *self.log_sync_started();
        started.map_or(Duration::ZERO, |at| at.elapsed())
    }

    fn log_sync_started(&self) -> MutexGuard<'_, Option<Instant>> {
        let started = self.0.log_sync_started.lock();
        started.unwrap_or_else(PoisonError::into_inner)
    }

    /// Records of `bytes` bytes, for which `waiters` callers waited, became durable.
    pub(crate) fn log_synced(&self, took: Duration, bytes: u64, waiters: usize) {
        *self.log_sync_started() = None;
        self.0.log_sync.observe(took.as_secs_f64());
        self.0.log_bytes.inc_by(bytes);
        self.0.log_batches.inc();
        self.0.log_waiters.observe(waiters as f64);
    }

    /// Idle polling kept a CPU awake for this long.
    pub(crate) fn idle_polled(&self, took: Duration) {
        self.0.idle_poll.inc_by(took.as_secs_f64());
    }

    #[cfg(test)]
    pub(crate) fn idle_poll_seconds(&self) -> f64 {
        self.0.idle_poll.get()
    }

    /// A follower acknowledged an append.
    pub(crate) fn replicated(&self, peer: NodeId, took: Duration) {
        let histogram = self.0.replicate.get_or_create(&[("peer", peer)]);
        histogram.observe(took.as_secs_f64());
    }

    /// A batch of committed entries was applied and published.
    pub(crate) fn applied(&self, entries: u64, took: Duration) {
        self.0.apply.observe(took.as_secs_f64());
        self.0.apply_entries.observe(entries as f64);
    }

    /// Adjusts the total size of values by these changes.
    pub(crate) fn values_changed(&self, steps: &[HistoryRecord]) {
        let grown = steps.iter();
        let grown = grown.map(|it| i64::from(it.new_len) - i64::from(it.old_len));
        let grown = grown.sum();
        self.0.value_bytes.inc_by(grown);
    }

    /// The state was replaced by this one.
    pub(crate) fn state_replaced(&self, view: &StoreView) {
        let bytes = view.iter().map(|slot| slot.value_len() as i64);
        self.0.value_bytes.set(bytes.sum());
    }

    /// One round confirmed `readers` reads.
    pub(crate) fn reads_confirmed(&self, readers: usize, took: Duration) {
        self.0.read_round.observe(took.as_secs_f64());
        self.0.read_readers.observe(readers as f64);
    }

    /// A watcher read changes while `behind` revisions behind.
    pub(crate) fn watch_lagged(&self, behind: u64) {
        self.0.watch_behind.observe(behind as f64);
    }

    /// A watcher fell behind the kept history.
    pub(crate) fn watch_compacted(&self) {
        self.0.watch_compacted.inc();
    }

    pub(crate) fn leader_changed(&self) {
        self.0.leader_changes.inc();
    }

    /// A checkpoint covering `bytes` of log was written, or failed.
    pub(crate) fn checkpointed(&self, ok: bool, bytes: u64, took: Duration) {
        self.0.checkpoints.get_or_create(&outcome(ok)).inc();
        if ok {
            self.0.checkpoint.observe(took.as_secs_f64());
            self.0.checkpoint_bytes.inc_by(bytes);
        }
    }

    pub(crate) fn snapshot_sent(&self, ok: bool) {
        self.0.snapshots_sent.get_or_create(&outcome(ok)).inc();
    }

    pub(crate) fn snapshot_installed(&self, ok: bool) {
        self.0.snapshots_installed.get_or_create(&outcome(ok)).inc();
    }

    /// Replicas differ.
    pub(crate) fn divergence_detected(&self) {
        self.0.alarms.inc();
    }
}

/// Metric names and help texts.
impl Metrics {
    pub(crate) fn register(&self, to: &mut Registry) {
        self.register_writes(to);
        self.register_log(to);
        self.register_reads(to);
        self.register_state(to);
    }

    fn register_writes(&self, to: &mut Registry) {
        let StoreMetricsInner {
            proposals,
            batch_txns,
            propose,
            commit,
            replicate,
            apply,
            apply_entries,
            ..
        } = &*self.0;
        let help = "Transactions proposed on this replica, by outcome";
        to.register("proposals", help, proposals.clone());
        let help = "Transactions that shared a log entry";
        to.register("batch_transactions", help, batch_txns.clone());
        let help = "Time from a transaction's arrival at the leader until it is applied there";
        to.register("propose_seconds", help, propose.clone());
        let help = "Time from proposing an entry to Raft until it is applied";
        to.register("commit_seconds", help, commit.clone());
        let help = "Time from sending an append to a follower until its response";
        to.register("replicate_seconds", help, replicate.clone());
        let help = "Time to apply and publish a batch of committed entries";
        to.register("apply_seconds", help, apply.clone());
        let help = "Entries applied together";
        to.register("apply_entries", help, apply_entries.clone());
    }

    fn register_log(&self, to: &mut Registry) {
        let StoreMetricsInner {
            log_bytes,
            log_batches,
            log_waiters,
            log_sync,
            idle_poll,
            ..
        } = &*self.0;
        to.register(
            "log_append_bytes",
            "Bytes appended to the log",
            log_bytes.clone(),
        );
        let help = "Batches of records made durable together";
        to.register("log_batches", help, log_batches.clone());
        let help = "Appends that waited for the same sync";
        to.register("log_batch_waiters", help, log_waiters.clone());
        to.register(
            "log_sync_seconds",
            "Time to make a batch durable",
            log_sync.clone(),
        );
        let help = "Time spent polling to keep a CPU awake between unbatched writes or reads";
        to.register("idle_poll_seconds", help, idle_poll.clone());
    }

    fn register_reads(&self, to: &mut Registry) {
        let StoreMetricsInner {
            read_round,
            read_readers,
            watch_behind,
            watch_compacted,
            ..
        } = &*self.0;
        let help = "Time to confirm a linearizable read index";
        to.register("read_index_seconds", help, read_round.clone());
        let help = "Reads that shared a confirmation";
        to.register("read_index_readers", help, read_readers.clone());
        let help = "Revisions by which a watcher lagged when it read changes";
        to.register("watch_behind_revisions", help, watch_behind.clone());
        let help = "Watches terminated because their revision was compacted";
        to.register("watch_compacted", help, watch_compacted.clone());
    }

    fn register_state(&self, to: &mut Registry) {
        let StoreMetricsInner {
            value_bytes,
            leader_changes,
            checkpoints,
            checkpoint,
            checkpoint_bytes,
            snapshots_sent,
            snapshots_installed,
            alarms,
            ..
        } = &*self.0;
        to.register("value_bytes", "Bytes of all values", value_bytes.clone());
        let help = "Changes of leader this replica saw";
        to.register("leader_changes", help, leader_changes.clone());
        to.register(
            "checkpoints",
            "Checkpoints, by outcome",
            checkpoints.clone(),
        );
        to.register(
            "checkpoint_seconds",
            "Time to write a checkpoint",
            checkpoint.clone(),
        );
        let help = "Log bytes covered by checkpoints";
        to.register("checkpoint_log_bytes", help, checkpoint_bytes.clone());
        let help = "Snapshots sent to followers, by outcome";
        to.register("snapshots_sent", help, snapshots_sent.clone());
        let help = "Snapshots received from a leader for installation, by outcome";
        to.register("snapshots_installed", help, snapshots_installed.clone());
        let help = "Rounds in which replicas were seen to hold different states";
        to.register("divergence_alarms", help, alarms.clone());
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text;

    use super::*;

    #[test]
    fn recorded_metrics_are_exported() {
        let metrics = Metrics::default();
        metrics.proposed("applied", 1);
        metrics.completed(Duration::from_micros(40));
        metrics.log_synced(Duration::from_millis(3), 700, 5);
        metrics.idle_polled(Duration::from_millis(250));
        metrics.replicated(2, Duration::from_secs(20));
        let mut registry = Registry::with_prefix("stoa_store");
        metrics.register(&mut registry);
        let mut shown = String::new();
        text::encode(&mut shown, &registry).unwrap();
        for line in [
            "stoa_store_proposals_total{outcome=\"applied\"} 1",
            "stoa_store_propose_seconds_bucket{le=\"0.00005\"} 1",
            "stoa_store_log_append_bytes_total 700",
            "stoa_store_log_sync_seconds_bucket{le=\"0.002\"} 0",
            "stoa_store_log_sync_seconds_bucket{le=\"0.005\"} 1",
            "stoa_store_log_batch_waiters_sum 5.0",
            "stoa_store_idle_poll_seconds_total 0.25",
            "stoa_store_replicate_seconds_bucket{le=\"10.0\",peer=\"2\"} 0",
            "stoa_store_replicate_seconds_count{peer=\"2\"} 1",
        ] {
            assert!(shown.lines().any(|it| it == line), "{line}\n{shown}");
        }
    }
}
