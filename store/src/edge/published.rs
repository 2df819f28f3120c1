//! The state that readers see: the latest view, the change history, and notifications of progress.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::watch;

use crate::divergence::{DigestSample, DigestSamples};
use crate::edge::awaited::AwaitedTxns;
use crate::edge::metrics::Metrics;
use crate::edge::watermark::Watermark;
use crate::history::{ChangeHistory, Compacted, HistoryRecord, KeyChange};
use crate::image::StateImage;
use crate::item::Revision;
use crate::member::Reachability;
use crate::snapshot::StoreView;

/// Rebuilt views that are kept for the next page of the same list.
const REBUILT_MAX: usize = 8;
/// Changes returned at once, so that no reader holds the lock for long.
const CHANGES_MAX: usize = 1024;

/// How far the state has advanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyProgress {
    /// Index of the last applied entry plus one; 0 before the first.
    pub(crate) applied_next: u64,
    pub(crate) revision: Revision,
    pub(crate) digest: u128,
}

/// The state machine writes it, and all readers share it.
#[derive(Debug)]
pub(crate) struct PublishedState {
    latest: RwLock<LatestState>,
    rebuilt: Mutex<VecDeque<StoreView>>,
    progress: watch::Sender<ApplyProgress>,
    /// Waiters for revisions.
    revisions: Watermark,
    /// Waiters for applied indexes, plus one.
    applied: Watermark,
    digest_samples: Mutex<DigestSamples>,
    metrics: Metrics,
    /// Local callers that wait for the outcomes of forwarded transactions.
    pub(crate) awaited: AwaitedTxns,
    /// Which members this replica can reach.
    pub(crate) reach: watch::Sender<Reachability>,
    /// The API addresses of all members.
    pub(crate) servers: watch::Sender<Vec<String>>,
}

#[derive(Debug)]
struct LatestState {
    view: StoreView,
    history: ChangeHistory,
    /// Changes that a failpoint hides from watchers. Always empty outside tests.
    concealed: BTreeSet<Revision>,
}

/// How often the history is checked for changes that have expired.
const HISTORY_CHECK_MS: u64 = 5_000;

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistorySize {
    pub(crate) changes: usize,
    pub(crate) bytes: usize,
    pub(crate) oldest: Revision,
}

impl PublishedState {
    pub(crate) fn new(history_bytes: usize, history_age_ms: u64) -> Self {
        let history = ChangeHistory::new(0, history_bytes, history_age_ms);
        Self {
            latest: RwLock::new(LatestState {
                view: StoreView::default(),
                history,
                concealed: BTreeSet::new(),
            }),
            rebuilt: Mutex::default(),
            progress: watch::Sender::default(),
            revisions: Watermark::default(),
            applied: Watermark::default(),
            digest_samples: Mutex::default(),
            metrics: Metrics::default(),
            awaited: AwaitedTxns::default(),
            reach: watch::Sender::default(),
            servers: watch::Sender::default(),
        }
    }

    /// Sets the metrics.
    pub(crate) fn with_metrics(self, metrics: Metrics) -> Self {
        Self { metrics, ..self }
    }

    /// Replaces the state with this image, and clears the history.
    pub(crate) fn reset(&self, image: &StateImage) {
        self.write(|latest| {
            latest.view = image.state.view().clone();
            latest.history.reset(latest.view.revision());
        });
        // Digest samples of the old state would falsely flag the new, possibly repaired one as
        // diverged.
        *self.lock_digest_samples() = DigestSamples::default();
        self.prune_rebuilt();
        self.publish_progress(image);
    }

    /// Advances the state to this image through these changes.
    pub(crate) fn advance(&self, image: &StateImage, steps: Vec<HistoryRecord>) {
        self.write(|latest| {
            latest.view = image.state.view().clone();
            steps.into_iter().for_each(|step| latest.history.push(step));
        });
        self.prune_rebuilt();
        self.publish_progress(image);
    }

    /// Expires the history while no change arrives. Never returns.
    pub(crate) async fn expire_history(self: Arc<Self>) {
        loop {
            let revision = self.progress().revision;
            tokio::time::sleep(Duration::from_millis(HISTORY_CHECK_MS)).await;
            self.write(|latest| {
                let is_quiet = latest.view.revision() == revision;
                let quiet_ms = if is_quiet { HISTORY_CHECK_MS } else { 0 };
                latest.history.pass_time(quiet_ms);
            });
            self.prune_rebuilt();
        }
    }

    /// Records the digest right after the image's last entry.
    pub(crate) fn record_milestone(&self, image: &StateImage) {
        if let Some(index) = image.applied_index() {
            let digest = image.state.digest();
            self.lock_digest_samples()
                .push_milestone(DigestSample { index, digest });
        }
    }

    /// The digests that this replica still remembers.
    pub(crate) fn digest_samples(&self) -> Vec<DigestSample> {
        self.lock_digest_samples().all()
    }

    /// Hides the change from watchers. Only for fault injection.
    pub(crate) fn conceal(&self, revision: Revision) {
        self.write(|latest| {
            latest.concealed.insert(revision);
        });
    }

    pub(crate) fn history_size(&self) -> HistorySize {
        let latest = self.latest.read().unwrap_or_else(PoisonError::into_inner);
        HistorySize {
            changes: latest.history.len(),
            bytes: latest.history.bytes(),
            oldest: latest.history.oldest(),
        }
    }

    /// Number of items.
    pub(crate) fn items(&self) -> usize {
        let latest = self.latest.read().unwrap_or_else(PoisonError::into_inner);
        latest.view.len()
    }

    pub(crate) fn view(&self) -> StoreView {
        self.latest
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .view
            .clone()
    }

    pub(crate) fn view_at(&self, revision: Revision) -> Result<StoreView, Compacted> {
        let (view, steps) = {
            let latest = self.latest.read().unwrap_or_else(PoisonError::into_inner);
            if revision >= latest.view.revision() {
                return Ok(latest.view.clone());
            }
            (
                latest.view.clone(),
                latest.history.after(revision, usize::MAX)?,
            )
        };
        if let Some(rebuilt) = self.cached_view(revision) {
            return Ok(rebuilt);
        }
        let rebuilt = ChangeHistory::rewind(&view, revision, &steps);
        self.cache_view(rebuilt.clone());
        Ok(rebuilt)
    }

    pub(crate) fn progress(&self) -> ApplyProgress {
        *self.progress.borrow()
    }

    pub(crate) fn oldest(&self) -> Revision {
        self.latest
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .history
            .oldest()
    }

    pub(crate) fn changes(self: &Arc<Self>, after: Revision) -> Result<ChangeCursor, Compacted> {
        let oldest = self.oldest();
        if after < oldest {
            return Err(Compacted { oldest });
        }
        let progress = self.progress.subscribe();
        Ok(ChangeCursor {
            published: Arc::clone(self),
            position: after,
            progress,
        })
    }

    /// Waits until the revision is reached. False after `limit`.
    pub(crate) async fn wait_revision(&self, at_least: Revision, limit: Duration) -> bool {
        self.revisions.wait_for(at_least, limit).await
    }

    /// Waits until the entry is applied here. False after `limit`.
    pub(crate) async fn wait_applied(&self, index: u64, limit: Duration) -> bool {
        self.applied.wait_for(index + 1, limit).await
    }

    fn write(&self, change: impl FnOnce(&mut LatestState)) {
        change(&mut self.latest.write().unwrap_or_else(PoisonError::into_inner));
    }

    fn lock_digest_samples(&self) -> MutexGuard<'_, DigestSamples> {
        self.digest_samples
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn publish_progress(&self, image: &StateImage) {
        let digest = image.state.digest();
        if let Some(index) = image.applied_index() {
            self.lock_digest_samples()
                .push_batch_end(DigestSample { index, digest });
        }
        let progress = ApplyProgress {
            applied_next: image.applied_index().map_or(0, |index| index + 1),
            revision: image.state.view().revision(),
            digest,
        };
        self.progress.send_replace(progress);
        self.revisions.raise(progress.revision);
        self.applied.raise(progress.applied_next);
    }

    /// Drops rebuilt views of compacted revisions, because each keeps old values alive.
    fn prune_rebuilt(&self) {
        let oldest = self.oldest();
        self.rebuilt
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|view| view.revision() >= oldest);
    }

    fn cached_view(&self, revision: Revision) -> Option<StoreView> {
        let rebuilt = self.rebuilt.lock().unwrap_or_else(PoisonError::into_inner);
        rebuilt
            .iter()
            .find(|view| view.revision() == revision)
            .cloned()
    }

    fn cache_view(&self, view: StoreView) {
        let mut rebuilt = self.rebuilt.lock().unwrap_or_else(PoisonError::into_inner);
        rebuilt.push_back(view);
        if rebuilt.len() > REBUILT_MAX {
            rebuilt.pop_front();
        }
    }
}

/// Reads changes in order. It holds only a position, so a waiting reader costs no memory.
#[derive(Debug)]
pub struct ChangeCursor {
    published: Arc<PublishedState>,
    position: Revision,
    progress: watch::Receiver<ApplyProgress>,
}

impl ChangeCursor {
    /// The last revision whose changes were returned.
    pub fn position(&self) -> Revision {
        self.position
    }

    /// The changes after the position, in order and without a gap, about a thousand at most. Waits
    /// while there are none. Fails once the history no longer reaches back to the position.
    /// Cancelling loses nothing.
    pub async fn next(&mut self) -> Result<Vec<Arc<KeyChange>>, Compacted> {
        let records = self.next_records().await?;
        Ok(records.iter().map(|it| Arc::new(it.change())).collect())
    }

    /// Like [`Self::next`], but loads no value. For readers that ignore most changes.
    pub async fn next_records(&mut self) -> Result<Vec<HistoryRecord>, Compacted> {
        loop {
            self.progress.borrow_and_update();
            let changes = self.take()?;
            if !changes.is_empty() {
                return Ok(changes);
            }
            if self.progress.changed().await.is_err() {
                // This cursor holds `published`, which owns the sender.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns the available changes and advances the position past them.
    fn take(&mut self) -> Result<Vec<HistoryRecord>, Compacted> {
        let published = Arc::clone(&self.published);
        let latest = published
            .latest
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        let found = latest.history.after(self.position, CHANGES_MAX);
        let mut steps = found.inspect_err(|_compacted| published.metrics.watch_compacted())?;
        if let Some(last) = steps.last() {
            let behind = latest.view.revision().saturating_sub(self.position);
            published.metrics.watch_lagged(behind);
            self.position = last.revision;
        }
        if !latest.concealed.is_empty() {
            steps.retain(|step| !latest.concealed.contains(&step.revision));
        }
        Ok(steps)
    }
}
