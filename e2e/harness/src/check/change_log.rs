//! Reconstructs the change log: the change at each revision, from any client that observed it.

use crate::check::history::{
    HistoryKey, HistoryOp, HistoryRevision, HistoryValue, RecordedEvent, RecordedHistory,
    WatchNotification,
};
use crate::check::model::ModelChange;
use crate::check::requests::{RequestOutcome, TxnRequest};

/// The change observed at one revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoggedChange<'h> {
    pub(super) key: &'h HistoryKey,
    pub(super) value: Option<&'h HistoryValue>,
}

/// The changes in `(base, last]`. If observations conflict, the first wins and the others are
/// reported later.
#[derive(Debug)]
pub(super) struct ObservedLog<'h> {
    base: HistoryRevision,
    at: Vec<Option<LoggedChange<'h>>>,
}

impl<'h> ObservedLog<'h> {
    /// Builds the log from the final log, then the watches, then the write responses.
    pub(super) fn of(history: &'h RecordedHistory, requests: &[TxnRequest<'h>]) -> Self {
        let base = history.base.revision;
        let length = history.end.snapshot.revision.saturating_sub(base);
        // Bound the length by the number of observations, whatever the final revision claims.
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let mut truth = Self {
            base,
            at: vec![None; length.min(observed_max(history, requests))],
        };
        history.end.log.iter().for_each(|event| truth.event(event));
        let parts = history.watches.iter().flat_map(|watch| &watch.parts);
        for note in parts.flat_map(|part| &part.notes) {
            match note {
                WatchNotification::Event(event) => truth.event(event),
                WatchNotification::Progress(_) => {}
            }
        }
        requests.iter().for_each(|request| truth.request(request));
        truth
    }

    /// Returns the change at this revision, if any client observed it.
    pub(super) fn at(&self, revision: HistoryRevision) -> Option<LoggedChange<'h>> {
        self.index(revision).and_then(|index| self.at[index])
    }

    /// Returns true if the log has exactly this change at its revision.
    pub(super) fn agrees(&self, change: &ModelChange) -> bool {
        self.at(change.revision)
            .is_some_and(|stands| *stands.key == change.key && stands.value == change.value())
    }

    fn index(&self, revision: HistoryRevision) -> Option<usize> {
        let index = usize::try_from(revision.checked_sub(self.base + 1)?).ok()?;
        (index < self.at.len()).then_some(index)
    }

    fn record(
        &mut self,
        revision: HistoryRevision,
        key: &'h HistoryKey,
        value: Option<&'h HistoryValue>,
    ) {
        if let Some(index) = self.index(revision) {
            self.at[index].get_or_insert(LoggedChange { key, value });
        }
    }

    fn event(&mut self, event: &'h RecordedEvent) {
        self.record(event.revision, &event.key, event.new.as_ref());
    }

    fn request(&mut self, request: &TxnRequest<'h>) {
        let RequestOutcome::Applied { revisions, .. } = request.verdict else {
            return;
        };
        for (op, revision) in request.txn.ops.iter().zip(revisions) {
            match op {
                HistoryOp::Put { key, value } => self.record(*revision, key, Some(value)),
                HistoryOp::Delete { key } => self.record(*revision, key, None),
            }
        }
    }
}

/// Returns an upper bound on the number of observed changes.
fn observed_max(history: &RecordedHistory, requests: &[TxnRequest<'_>]) -> usize {
    let parts = history.watches.iter().flat_map(|watch| &watch.parts);
    let notes: usize = parts.map(|part| part.notes.len()).sum();
    let ops: usize = requests.iter().map(|request| request.txn.ops.len()).sum();
    history.end.log.len() + notes + ops
}
