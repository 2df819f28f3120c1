//! openraft's state machine. It applies committed entries to the pure `KvState`, and publishes the
//! result.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::entry::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument;

use crate::command::{ApplyResponse, LogCommand, Proposal};
use crate::divergence::DigestSamples;
use crate::edge::checkpoint::Checkpointer;
use crate::edge::metrics::Metrics;
use crate::edge::published::PublishedState;
use crate::faults::{FailpointBehavior, Faults, Point};
use crate::history::HistoryRecord;
use crate::image::StateImage;
use crate::raft::{Entry, LogId, Membership, SnapshotMeta, Types};
use crate::txn::{Txn, TxnOp, TxnOutcome};
use crate::values::ValueReadError;

type ImageSnapshot = openraft::type_config::alias::SnapshotOf<Types, Arc<StateImage>>;

/// The replica's state and the position up to which entries are applied.
#[derive(Debug)]
pub(crate) struct StoreStateMachine {
    image: StateImage,
    published: Arc<PublishedState>,
    checkpointer: Arc<Checkpointer>,
    faults: Faults,
    metrics: Metrics,
    /// A failpoint has requested that the next put be corrupted.
    corrupt_next_put: bool,
    /// Local callers and their outcomes, held until the batch is published.
    waiters: Vec<(oneshot::Sender<TxnOutcome>, TxnOutcome)>,
}

impl StoreStateMachine {
    /// Starts from a checkpoint's image, or from an empty one.
    pub(crate) fn new(
        image: StateImage,
        published: Arc<PublishedState>,
        checkpointer: Arc<Checkpointer>,
    ) -> Self {
        published.reset(&image);
        Self {
            image,
            published,
            checkpointer,
            faults: Faults::default(),
            metrics: Metrics::default(),
            corrupt_next_put: false,
            waiters: Vec::new(),
        }
    }

    /// Sets the failpoints and metrics.
    pub(crate) fn with_faults_and_metrics(self, faults: Faults, metrics: Metrics) -> Self {
        metrics.state_replaced(self.image.state.view());
        Self {
            faults,
            metrics,
            ..self
        }
    }

    /// Applies one entry. Returns its response and size.
    fn apply_entry(
        &mut self,
        entry: Entry,
        steps: &mut Vec<HistoryRecord>,
    ) -> io::Result<(ApplyResponse, usize)> {
        self.image.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Ok((ApplyResponse::None, 0)),
            EntryPayload::Normal(proposal) => {
                let term = entry.log_id.leader_id.term;
                let response = self.apply_proposal(term, &proposal, steps);
                let response = response.map_err(|reason| reason.into_io_error(entry.log_id))?;
                Ok((response, proposal.0.len()))
            }
            EntryPayload::Membership(membership) => {
                membership
                    .nodes()
                    .for_each(|(id, _)| self.image.state.reserve_node_id(*id));
                self.image.membership = Membership::new(Some(entry.log_id), membership);
                Ok((ApplyResponse::None, 0))
            }
        }
    }

    fn apply_proposal(
        &mut self,
        term: u64,
        proposal: &Proposal,
        steps: &mut Vec<HistoryRecord>,
    ) -> Result<ApplyResponse, EntryApplyError> {
        let txns = match proposal.command().map_err(EntryApplyError::Undecodable)? {
            LogCommand::Txns(txns) => txns,
            LogCommand::AllocateNode => {
                return Ok(ApplyResponse::Node(self.image.state.allocate_node()));
            }
        };
        let mut outcomes = Vec::new();
        for txn in txns {
            let mut txn = txn.map_err(|error| EntryApplyError::Undecodable(error.to_string()))?;
            if self.corrupt_next_put {
                self.corrupt_next_put = !corrupt(&mut txn);
            }
            let outcome = self.image.state.apply(term, &txn, steps);
            let outcome = outcome.map_err(EntryApplyError::ValueUnreadable)?;
            if let Some(waiter) = self.published.awaited.take(txn.request_id) {
                self.waiters.push((waiter, outcome.clone()));
            }
            outcomes.push(outcome);
        }
        Ok(ApplyResponse::Txns(outcomes))
    }

    async fn apply_batch<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let started = Instant::now();
        self.corrupt_next_put |=
            self.faults.hit_async(Point::Apply).await? == FailpointBehavior::Lie;
        let mut steps = Vec::new();
        let mut responses: Vec<(ApplyResponder<Types>, ApplyResponse)> = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            let (response, size) = self.apply_entry(entry, &mut steps)?;
            if DigestSamples::is_due(index) {
                self.published.record_milestone(&self.image);
            }
            count += 1;
            bytes += size as u64;
            responses.extend(responder.map(|responder| (responder, response)));
        }
        self.checkpointer
            .record_applied(&self.image, &steps, count, bytes);
        self.metrics.values_changed(&steps);
        self.conceal(&steps).await?;
        // Publish before responding, so that a writer can read its own write.
        self.published.advance(&self.image, steps);
        self.metrics.applied(count, started.elapsed());
        for (responder, response) in responses {
            responder.send(response);
        }
        for (waiter, outcome) in self.waiters.drain(..) {
            // The caller may have given up.
            waiter.send(outcome).ok();
        }
        Ok(())
    }

    /// Hides the last change from watchers, if a failpoint says so.
    async fn conceal(&self, steps: &[HistoryRecord]) -> io::Result<()> {
        if let Some(last) = steps.last()
            && self.faults.hit_async(Point::History).await? == FailpointBehavior::Lie
        {
            self.published.conceal(last.revision);
        }
        Ok(())
    }

    async fn install(&mut self, image: StateImage) -> io::Result<()> {
        // On disk before it is used, because openraft purges the log behind it next.
        self.checkpointer.replace(image.clone()).await?;
        self.published.reset(&image);
        self.metrics.state_replaced(image.state.view());
        self.image = image;
        Ok(())
    }
}

/// Why an entry could not be applied.
enum EntryApplyError {
    Undecodable(String),
    /// It replaces or returns a value that cannot be read.
    ValueUnreadable(ValueReadError),
}

impl EntryApplyError {
    fn into_io_error(self, entry: LogId) -> io::Error {
        match self {
            Self::Undecodable(reason) => io::Error::new(
                io::ErrorKind::InvalidData,
                format!("entry {entry} cannot be decoded: {reason}"),
            ),
            Self::ValueUnreadable(unread) => unread.into(),
        }
    }
}

/// Turns the first put into a deletion. False if there is none.
fn corrupt(txn: &mut Txn<&[u8]>) -> bool {
    for op in &mut txn.ops {
        if let TxnOp::Put { key, .. } = *op {
            *op = TxnOp::Delete { key };
            return true;
        }
    }
    false
}

impl RaftStateMachine<Types> for StoreStateMachine {
    type SnapshotData = Arc<StateImage>;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.image.applied, self.image.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let after = self.image.applied_index();
        let span = tracing::trace_span!("apply", after);
        self.apply_batch(entries).instrument(span).await
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<CheckpointBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder {
            image: self.image.clone(),
            checkpointer: Arc::clone(&self.checkpointer),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Arc<StateImage>,
    ) -> io::Result<()> {
        let mut image = StateImage::clone(&snapshot);
        image.applied = meta.last_log_id;
        image.membership = meta.last_membership.clone();
        let index = image.applied_index();
        let span = tracing::info_span!("install snapshot", index);
        let installed = self.install(image).instrument(span).await;
        self.metrics.snapshot_installed(installed.is_ok());
        installed
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<ImageSnapshot>> {
        Ok(self.checkpointer.current().map(as_snapshot))
    }
}

/// Makes a checkpoint of the state as it was when the builder was created.
#[derive(Debug)]
pub(crate) struct CheckpointBuilder {
    image: StateImage,
    checkpointer: Arc<Checkpointer>,
}

impl RaftSnapshotBuilder<Types> for CheckpointBuilder {
    type SnapshotData = Arc<StateImage>;

    async fn build_snapshot(&mut self) -> io::Result<ImageSnapshot> {
        self.checkpointer
            .build(self.image.clone())
            .await
            .map(as_snapshot)
    }
}

fn as_snapshot(image: Arc<StateImage>) -> ImageSnapshot {
    let meta = SnapshotMeta {
        last_log_id: image.applied,
        last_membership: image.membership.clone(),
    };
    Snapshot {
        meta,
        snapshot: image,
    }
}

pub(crate) type RaftHandle = openraft::Raft<Types, StoreStateMachine>;

#[cfg(test)]
mod tests {
    use futures::stream;
    use tempfile::TempDir;

    use super::*;
    use crate::edge::state::ValueMemoryPolicy;
    use crate::raft::{EntryPayload, log_id};

    /// So that replicas that batch differently still have digest samples in common.
    #[tokio::test(flavor = "multi_thread")]
    async fn milestones_are_sampled_within_a_batch() {
        let dir = TempDir::new().unwrap();
        let checkpointer = Arc::new(Checkpointer::in_dir(
            dir.path(),
            1,
            &Faults::default(),
            &ValueMemoryPolicy::default(),
        ));
        let published = Arc::new(PublishedState::new(1 << 20, 1 << 20));
        let mut host =
            StoreStateMachine::new(StateImage::default(), Arc::clone(&published), checkpointer);
        for batch in [1..=1500, 1501..=2048, 2049..=2050] {
            let blank = |index| {
                let entry = Entry {
                    log_id: log_id(1, index),
                    payload: EntryPayload::Blank,
                };
                Ok((entry, None))
            };
            let entries = batch.map(blank).collect::<Vec<_>>();
            host.apply(stream::iter(entries)).await.unwrap();
        }
        let marks = published.digest_samples();
        let indexes: Vec<u64> = marks.iter().map(|mark| mark.index).collect();
        assert_eq!(indexes, [1024, 2048, 1500, 2048, 2050]);
        host.install_snapshot(&SnapshotMeta::default(), Arc::default())
            .await
            .unwrap();
        assert!(published.digest_samples().is_empty());
    }
}
