//! Groups transaction attempts by request ID. The store decides each request once.

use crate::check::history::{
    CallOperation, CallResult, HistoryOutcome, HistoryRevision, HistoryTxn, Nanos, RecordedCall,
    RequestId,
};
use crate::check::violation::{CallLabel, Violation, Violations, WriteViolation};

/// The outcome of a request, combined from all its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestOutcome<'h> {
    Applied {
        revision: HistoryRevision,
        revisions: &'h [HistoryRevision],
    },
    Refused {
        guard: usize,
        revision: HistoryRevision,
    },
    Failed,
    Unknown,
}

/// All attempts of one request.
#[derive(Debug)]
pub(super) struct TxnRequest<'h> {
    pub(super) txn: &'h HistoryTxn,
    /// The attempt that got a response, or else the first.
    pub(super) call: &'h RecordedCall,
    /// Start of the first attempt. The request cannot have taken effect earlier.
    pub(super) started_at: Nanos,
    pub(super) outcome: RequestOutcome<'h>,
}

impl TxnRequest<'_> {
    /// For an applied request, returns the lowest revision at which it can have started, and its
    /// final revision. Trailing operation revisions may be its own changes or unchanged values;
    /// only the replay can distinguish them.
    pub(super) fn revision_bounds(&self) -> Option<(HistoryRevision, HistoryRevision)> {
        let RequestOutcome::Applied {
            revision,
            revisions,
        } = self.outcome
        else {
            return None;
        };
        let mut sorted = revisions.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let mut start = revision;
        for reported in sorted.into_iter().rev() {
            if reported == 0 || reported != start {
                break;
            }
            start -= 1;
        }
        Some((start, revision))
    }
}

struct TxnAttempt<'h> {
    id: RequestId,
    call: &'h RecordedCall,
    txn: &'h HistoryTxn,
    response: &'h CallResult<HistoryOutcome>,
}

impl TxnAttempt<'_> {
    /// Returns true for attempts of one request. A transaction without operations is evaluated on
    /// every attempt, so each counts as its own request.
    fn is_same_request(&self, other: &Self) -> bool {
        self.id == other.id && !self.txn.ops.is_empty()
    }
}

/// Returns all requests of the history, in no particular order.
pub(super) fn group<'h>(
    calls: &'h [RecordedCall],
    violations: &mut Violations,
) -> Vec<TxnRequest<'h>> {
    let mut attempts: Vec<_> = calls.iter().filter_map(attempt).collect();
    attempts.sort_by_key(|attempt| (attempt.id, attempt.call.started_at));
    attempts
        .chunk_by(TxnAttempt::is_same_request)
        .map(|attempts| merge_attempts(attempts, violations))
        .collect()
}

fn attempt(call: &RecordedCall) -> Option<TxnAttempt<'_>> {
    match &call.operation {
        CallOperation::Txn {
            request: id,
            txn,
            response,
        } => Some(TxnAttempt {
            id: *id,
            call,
            txn,
            response,
        }),
        CallOperation::Read { .. } => None,
    }
}

fn merge_attempts<'h>(attempts: &[TxnAttempt<'h>], violations: &mut Violations) -> TxnRequest<'h> {
    let first = &attempts[0];
    let mut known = attempts
        .iter()
        .filter_map(|attempt| match attempt.response {
            CallResult::Known(outcome) => Some((attempt.call, outcome)),
            CallResult::Failed | CallResult::Unknown => None,
        });
    let reported = known.next();
    if let Some((call, outcome)) = reported
        && let Some((other, _)) = known.find(|(_, other)| *other != outcome)
    {
        let violation = WriteViolation::InconsistentRetry {
            before: CallLabel::from_call(call),
        };
        violations.add(Violation::Write(CallLabel::from_call(other), violation));
    }
    TxnRequest {
        txn: first.txn,
        call: reported.map_or(first.call, |(call, _)| call),
        started_at: first.call.started_at,
        outcome: reported.map_or_else(
            || unacknowledged_outcome(attempts),
            |(_, outcome)| known_outcome(outcome),
        ),
    }
}

fn known_outcome(outcome: &HistoryOutcome) -> RequestOutcome<'_> {
    match outcome {
        HistoryOutcome::Applied {
            revision,
            revisions,
        } => RequestOutcome::Applied {
            revision: *revision,
            revisions,
        },
        HistoryOutcome::Refused { guard, revision } => RequestOutcome::Refused {
            guard: *guard,
            revision: *revision,
        },
    }
}

fn unacknowledged_outcome<'h>(attempts: &[TxnAttempt<'h>]) -> RequestOutcome<'h> {
    if attempts
        .iter()
        .all(|attempt| *attempt.response == CallResult::Failed)
    {
        RequestOutcome::Failed
    } else {
        RequestOutcome::Unknown
    }
}
