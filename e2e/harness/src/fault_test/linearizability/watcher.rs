//! Watch clients. Some hop between replicas and resume from their last revision. One, the log
//! recorder, records every change from first to last.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::check::history::{
    ClientId, HistoryRevision, RecordedEvent, RecordedWatch, SegmentEnd, WatchNotification,
    WatchSegment,
};
use crate::fault_test::linearizability::convert;
use crate::fault_test::linearizability::recorder::HistoryRecorder;
use crate::node::wire::NodeResponse;
use crate::node::{self, CallError};
use crate::{TestError, TestResult};

/// Maximum time that a watcher stays on one replica.
const STAY_MAX_MS: u64 = 3_000;
/// Backoff after a replica fails to respond.
const BACKOFF: Duration = Duration::from_millis(30);
/// Timeout for the log recorder to catch up after all faults are healed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// Consecutive compaction errors, across all replicas, after which the log recorder gives up.
const COMPACTION_ERRORS_MAX: u32 = 300;

/// Watches until the test stops, and records the watch.
pub(super) async fn run(recorder: Arc<HistoryRecorder>, id: u32, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed ^ u64::from(id));
    let mut watch = RecordedWatch {
        client: ClientId(id),
        number: 1,
        prefix: convert::key(b""),
        segments: Vec::new(),
    };
    let mut after = 0;
    while !recorder.stop.is_cancelled() {
        let index = random.random_range(0..recorder.replicas.len());
        let stay = Duration::from_millis(random.random_range(50..STAY_MAX_MS));
        match watch_segment(&recorder, index, after, stay).await {
            Some(part) => {
                after = resume_revision(&part);
                watch.segments.push(part);
            }
            None => tokio::time::sleep(BACKOFF).await,
        }
    }
    recorder.record_watch(watch);
}

/// Watches one replica for a while. Returns `None` if it does not respond.
async fn watch_segment(
    recorder: &HistoryRecorder,
    index: usize,
    after: HistoryRevision,
    stay: Duration,
) -> Option<WatchSegment> {
    let replica = &recorder.replicas[index];
    let before = replica.incarnation();
    let mut changes = replica.client.watch(after).await.ok()?;
    let mut notifications = Vec::new();
    let leave = tokio::time::sleep(stay);
    tokio::pin!(leave);
    let end = loop {
        let next = tokio::select! {
            next = changes.next() => next,
            () = &mut leave => break SegmentEnd::Disconnected,
            () = recorder.stop.cancelled() => break SegmentEnd::Disconnected,
        };
        match next {
            Ok(changes) => {
                let at = recorder.now();
                let events = changes.iter().map(|change| convert::event(change, at));
                notifications.extend(events.map(WatchNotification::Event));
            }
            Err(error) => break segment_end(&error),
        }
    };
    Some(WatchSegment {
        replica: recorder.serving_incarnation(replica, before),
        after,
        notifications,
        end,
    })
}

fn segment_end(error: &CallError) -> SegmentEnd {
    match compacted(error) {
        Some(oldest) => SegmentEnd::Compacted { oldest },
        None => SegmentEnd::Disconnected,
    }
}

fn compacted(error: &CallError) -> Option<HistoryRevision> {
    match error {
        CallError::Refused(response) => {
            if let NodeResponse::Compacted { oldest } = **response {
                Some(oldest)
            } else {
                None
            }
        }
        CallError::NotSent(_) | CallError::Unknown(_) | CallError::Store(_) => None,
    }
}

/// Returns the revision from which to resume after this segment.
fn resume_revision(part: &WatchSegment) -> HistoryRevision {
    let seen = part.notifications.iter().map(|note| match note {
        WatchNotification::Event(event) => event.revision,
        WatchNotification::Progress(revision) => *revision,
    });
    let seen = seen.max().unwrap_or(part.after);
    match part.end {
        SegmentEnd::Disconnected => seen,
        SegmentEnd::Compacted { oldest } => oldest,
    }
}

/// Records every change.
pub(super) struct ChangeLogRecorder {
    position: watch::Receiver<HistoryRevision>,
    task: JoinHandle<Vec<RecordedEvent>>,
    close: CancellationToken,
}

impl ChangeLogRecorder {
    pub(super) fn start(recorder: Arc<HistoryRecorder>) -> Self {
        let (progress, position) = watch::channel(0);
        let close = CancellationToken::new();
        let task = tokio::spawn(record_changes(recorder, progress, close.clone()));
        Self {
            position,
            task,
            close,
        }
    }

    /// Returns the changes up to this revision, or as far as they were recorded. The checker
    /// reports a short log.
    pub(super) async fn finish(mut self, upto: HistoryRevision) -> TestResult<Vec<RecordedEvent>> {
        let reached = self.position.wait_for(|seen| *seen >= upto);
        let reached = tokio::time::timeout(CATCH_UP_TIMEOUT, reached).await;
        let is_lost = matches!(reached, Ok(Err(_)));
        self.close.cancel();
        let log = self.task.await?;
        if is_lost {
            let last = log.last().map_or(0, |event| event.revision);
            return Err(TestError::new(format!(
                "every replica has compacted the changes after revision {last}, so the history \
                 cannot be checked"
            )));
        }
        Ok(log)
    }
}

async fn record_changes(
    recorder: Arc<HistoryRecorder>,
    progress: watch::Sender<HistoryRevision>,
    close: CancellationToken,
) -> Vec<RecordedEvent> {
    let mut log = Vec::new();
    let mut refusals = 0;
    for replica in recorder.replicas.iter().cycle() {
        let after = *progress.borrow();
        if let Ok(changes) = replica.client.watch(after).await {
            let note = |event: RecordedEvent| {
                progress.send_replace(event.revision);
                log.push(event);
            };
            let end = tokio::select! {
                end = follow(&recorder, changes, note) => end,
                () = close.cancelled() => return log,
            };
            let is_refusal = compacted(&end).is_some();
            refusals = if is_refusal { refusals + 1 } else { 0 };
        }
        if close.is_cancelled() || refusals > COMPACTION_ERRORS_MAX {
            break;
        }
        tokio::time::sleep(BACKOFF).await;
    }
    log
}

/// Records events until the watch ends.
async fn follow(
    recorder: &HistoryRecorder,
    mut changes: node::StoreNodeWatch,
    mut note: impl FnMut(RecordedEvent),
) -> CallError {
    loop {
        match changes.next().await {
            Ok(changes) => {
                let at = recorder.now();
                let events = changes.iter().map(|change| convert::event(change, at));
                events.for_each(&mut note);
            }
            Err(error) => return error,
        }
    }
}
