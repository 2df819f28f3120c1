//! Linearizability checker: verifies that a recorded history is linearizable and lost no write.
//!
//! It shares no code with the store, so that both cannot have the same bug, and it reads only the
//! history. Revisions totally order all changes, so no search is needed. The checker rebuilds the
//! change log from what clients observed, replays it on a model, and checks every other observation
//! against it in near-linear time.
//!
//! Start reading at `history.rs` (the input), then `replay.rs` (transactions, reads and the final
//! state), `real_time.rs` (real-time order), `watch.rs` (watches) and `violation.rs` (the
//! findings).
//!
//! It cannot detect that a delete of unknown outcome was applied twice if another delete of the
//! same key explains the second change. It does not check the order of no-op transactions at one
//! revision.
//!
//! False positives are possible in two cases: if two requests of unknown outcome put the same value
//! under the same key; and if nearly half of all calls on a handful of keys have unknown outcomes,
//! when it may attribute the deletes of two requests to one (1 in 10,000 simulated histories).

pub(crate) mod history;

mod attribution;
mod change_log;
mod model;
mod real_time;
mod replay;
mod requests;
pub(crate) mod violation;
mod watch;

use history::{CallOperation, CallResult, HistoryRevision, RecordedHistory, WatchNotification};
use requests::{RequestOutcome, TxnRequest};
pub(crate) use violation::Violation;
use violation::Violations;

/// Statistics of a valid history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistorySummary {
    /// Requests reported as applied.
    pub applied: usize,
    /// Requests reported as refused.
    pub refused: usize,
    /// Requests of unknown outcome whose changes were found.
    pub unknown_applied: usize,
    /// Requests that failed, or of unknown outcome whose changes were not found or cannot be
    /// attributed.
    pub without_effect: usize,
    /// Reads that got a response.
    pub reads: usize,
    /// Events delivered to watchers, excluding the final log.
    pub events: usize,
    /// Total number of changes.
    pub changes: usize,
    /// The last revision.
    pub revision: HistoryRevision,
}

/// Checks a history. Reports the first few violations of each category.
pub(crate) fn verify(history: &RecordedHistory) -> Result<HistorySummary, Vec<Violation>> {
    let mut violations = Violations::default();
    let requests = requests::group(&history.calls, &mut violations);
    let watermark = real_time::RevisionWatermark::from_history(history);
    let replayed = replay::replay(history, &requests, &watermark, &mut violations);
    watermark.check(history, &requests, &replayed.spans, &mut violations);
    real_time::check_replicas(history, &mut violations);
    watch::check(history, &replayed, &mut violations);
    let violations = violations.into_vec();
    if violations.is_empty() {
        Ok(summarize(history, &requests, &replayed))
    } else {
        Err(violations)
    }
}

fn summarize(
    history: &RecordedHistory,
    requests: &[TxnRequest<'_>],
    replayed: &replay::ReplayResult,
) -> HistorySummary {
    let mut summary = HistorySummary {
        reads: history
            .calls
            .iter()
            .filter(|call| is_completed_read(&call.operation))
            .count(),
        events: count_events(history),
        changes: replayed.changes.len(),
        revision: history.final_state.snapshot.revision,
        ..HistorySummary::default()
    };
    for (request, span) in requests.iter().zip(&replayed.spans) {
        let count = match (request.outcome, span) {
            (RequestOutcome::Applied { .. }, _) => &mut summary.applied,
            (RequestOutcome::Refused { .. }, _) => &mut summary.refused,
            (RequestOutcome::Failed | RequestOutcome::Unknown, Some(_)) => {
                &mut summary.unknown_applied
            }
            (RequestOutcome::Failed | RequestOutcome::Unknown, None) => &mut summary.without_effect,
        };
        *count += 1;
    }
    summary
}

fn is_completed_read(operation: &CallOperation) -> bool {
    matches!(
        operation,
        CallOperation::Read {
            response: CallResult::Known(_),
            ..
        }
    )
}

fn count_events(history: &RecordedHistory) -> usize {
    let segments = history.watches.iter().flat_map(|watch| &watch.segments);
    segments
        .flat_map(|segment| &segment.notifications)
        .filter(|notification| matches!(notification, WatchNotification::Event(_)))
        .count()
}

#[cfg(test)]
mod tests;
