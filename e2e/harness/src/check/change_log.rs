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
    changes: Vec<Option<LoggedChange<'h>>>,
}

impl<'h> ObservedLog<'h> {
    /// Builds the log from the final log, then the watches, then the write responses.
    pub(super) fn from_history(history: &'h RecordedHistory, requests: &[TxnRequest<'h>]) -> Self {
        let base = history.base.revision;
        let length = history.final_state.snapshot.revision.saturating_sub(base);
        // Bound the length by the number of observations, whatever the final revision claims.
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let mut log = Self {
            base,
            changes: vec![None; length.min(observed_max(history, requests))],
        };
        history
            .final_state
            .log
            .iter()
            .for_each(|event| log.record_event(event));
        let segments = history.watches.iter().flat_map(|watch| &watch.segments);
        for notification in segments.flat_map(|segment| &segment.notifications) {
            match notification {
                WatchNotification::Event(event) => log.record_event(event),
                WatchNotification::Progress(_) => {}
            }
        }
        requests
            .iter()
            .for_each(|request| log.record_request(request));
        log
    }

    /// Returns the change at this revision, if any client observed it.
    pub(super) fn at(&self, revision: HistoryRevision) -> Option<LoggedChange<'h>> {
        self.index(revision).and_then(|index| self.changes[index])
    }

    /// Returns true if the log has exactly this change at its revision.
    pub(super) fn contains(&self, change: &ModelChange) -> bool {
        self.at(change.revision)
            .is_some_and(|logged| *logged.key == change.key && logged.value == change.value())
    }

    fn index(&self, revision: HistoryRevision) -> Option<usize> {
        let index = usize::try_from(revision.checked_sub(self.base + 1)?).ok()?;
        (index < self.changes.len()).then_some(index)
    }

    fn record(
        &mut self,
        revision: HistoryRevision,
        key: &'h HistoryKey,
        value: Option<&'h HistoryValue>,
    ) {
        if let Some(index) = self.index(revision) {
            self.changes[index].get_or_insert(LoggedChange { key, value });
        }
    }

    fn record_event(&mut self, event: &'h RecordedEvent) {
        self.record(event.revision, &event.key, event.new.as_ref());
    }

    fn record_request(&mut self, request: &TxnRequest<'h>) {
        let RequestOutcome::Applied { revisions, .. } = request.outcome else {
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
    let segments = history.watches.iter().flat_map(|watch| &watch.segments);
    let notes: usize = segments.map(|segment| segment.notifications.len()).sum();
    let ops: usize = requests.iter().map(|request| request.txn.ops.len()).sum();
    history.final_state.log.len() + notes + ops
}
