//! Checks reads and refused transactions against the model state at their revision.

use std::cmp::Reverse;

use crate::check::attribution::RequestIndex;
use crate::check::history::{
    CallOperation, CallResult, HistoryItem, HistoryKey, HistoryRevision, HistorySnapshot,
    KeySelection, ReadConsistency, RecordedCall, RecordedHistory,
};
use crate::check::model::StoreModel;
use crate::check::replay::RevisionSpan;
use crate::check::requests::{RequestOutcome, TxnRequest};
use crate::check::violation::{CallLabel, ReadViolation, Violation, Violations, WriteViolation};

/// Reads and refusals that are not checked yet, in descending order of revision.
#[derive(Debug, Default)]
pub(super) struct PendingReadChecks<'h> {
    reads: Vec<ObservedRead<'h>>,
    refusals: Vec<(HistoryRevision, RequestIndex)>,
}

#[derive(Clone, Copy, Debug)]
struct ObservedRead<'h> {
    call: &'h RecordedCall,
    mode: ReadConsistency,
    select: &'h KeySelection,
    seen: &'h HistorySnapshot,
}

impl<'h> PendingReadChecks<'h> {
    pub(super) fn from_history(history: &'h RecordedHistory, requests: &[TxnRequest<'h>]) -> Self {
        let mut reads: Vec<_> = history.calls.iter().filter_map(read).collect();
        reads.sort_by_key(|read| Reverse(read.seen.revision));
        let mut refusals: Vec<_> = (requests.iter().enumerate())
            .filter_map(|(index, request)| Some((refusal_revision(request)?, index)))
            .collect();
        refusals.sort_unstable_by_key(|refusal| Reverse(*refusal));
        Self { reads, refusals }
    }

    /// Checks the reads at the model's revision.
    pub(super) fn check_reads(
        &mut self,
        model: &StoreModel,
        is_boundary: bool,
        violations: &mut Violations,
    ) {
        let now = model.revision;
        while let Some(read) = self.reads.pop_if(|read| read.seen.revision <= now) {
            // Reads older than the base cannot be checked.
            if read.seen.revision == now
                && let Some(violation) = read.find_violation(model, is_boundary)
            {
                violations.add(Violation::Read(CallLabel::from_call(read.call), violation));
            }
        }
    }

    /// Checks the refusals at this boundary and since the previous one.
    pub(super) fn check_refusals(
        &mut self,
        model: &StoreModel,
        requests: &[TxnRequest<'_>],
        spans: &mut [Option<RevisionSpan>],
        violations: &mut Violations,
    ) {
        let now = model.revision;
        while let Some((revision, index)) = self.refusals.pop_if(|(revision, _)| *revision <= now) {
            spans[index] = Some(RevisionSpan {
                before: revision,
                after: revision,
            });
            if let Some(violation) = refusal_violation(&requests[index], revision, model) {
                violations.add(Violation::Write(
                    CallLabel::from_call(requests[index].call),
                    violation,
                ));
            }
        }
    }

    /// Reports the remaining reads and refusals, whose revisions are beyond the final one.
    pub(super) fn finish(
        self,
        last: HistoryRevision,
        requests: &[TxnRequest<'_>],
        violations: &mut Violations,
    ) {
        for read in self.reads.iter().rev() {
            let violation = ReadViolation::BeyondFinalRevision {
                at: read.seen.revision,
                last,
            };
            violations.add(Violation::Read(CallLabel::from_call(read.call), violation));
        }
        for (at, index) in self.refusals.into_iter().rev() {
            let violation = WriteViolation::BeyondFinalRevision { at, last };
            violations.add(Violation::Write(
                CallLabel::from_call(requests[index].call),
                violation,
            ));
        }
    }
}

impl ObservedRead<'_> {
    fn find_violation(&self, model: &StoreModel, is_boundary: bool) -> Option<ReadViolation> {
        let reported = self.seen.revision;
        match self.mode {
            ReadConsistency::Exact(requested) if requested != reported => {
                return Some(ReadViolation::WrongRevision {
                    requested,
                    reported,
                });
            }
            // An exact read may name a revision inside a transaction.
            ReadConsistency::Exact(_) => {}
            ReadConsistency::Linearizable | ReadConsistency::Stale if !is_boundary => {
                return Some(ReadViolation::Torn { at: reported });
            }
            ReadConsistency::Linearizable | ReadConsistency::Stale => {}
        }
        let (key, reported, expected) =
            first_difference(&self.seen.items, &model.select(self.select))?;
        Some(ReadViolation::Content {
            at: self.seen.revision,
            key,
            reported,
            expected,
        })
    }
}

fn refusal_violation(
    request: &TxnRequest<'_>,
    at: HistoryRevision,
    model: &StoreModel,
) -> Option<WriteViolation> {
    let RequestOutcome::Refused { guard, .. } = request.outcome else {
        return None;
    };
    if at < model.revision {
        return Some(WriteViolation::Torn { at });
    }
    match model.failed_guard(request.txn) {
        None => Some(WriteViolation::SpuriousRefusal { guard, at }),
        Some(failed) if failed != guard => Some(WriteViolation::WrongGuard {
            reported: guard,
            failed,
            at,
        }),
        Some(_) => None,
    }
}

/// Returns the first key that differs, with the observed and the expected item.
pub(super) fn first_difference(
    reported: &[(HistoryKey, HistoryItem)],
    expected: &[(&HistoryKey, &HistoryItem)],
) -> Option<(HistoryKey, Option<HistoryItem>, Option<HistoryItem>)> {
    let pairs = reported.iter().zip(expected);
    let same = pairs
        .take_while(|((key, item), (right, wanted))| key == *right && item == *wanted)
        .count();
    match (reported.get(same), expected.get(same)) {
        (None, None) => None,
        (Some((key, item)), Some((wanted, right))) if key == *wanted => Some((
            HistoryKey::clone(key),
            Some(item.clone()),
            Some((*right).clone()),
        )),
        (_, Some((key, right))) => Some((HistoryKey::clone(key), None, Some((*right).clone()))),
        (Some((key, item)), None) => Some((HistoryKey::clone(key), Some(item.clone()), None)),
    }
}

fn read(call: &RecordedCall) -> Option<ObservedRead<'_>> {
    match &call.operation {
        CallOperation::Read {
            mode,
            select,
            response: CallResult::Known(seen),
        } => Some(ObservedRead {
            call,
            mode: *mode,
            select,
            seen,
        }),
        CallOperation::Read {
            response: CallResult::Failed | CallResult::Unknown,
            ..
        }
        | CallOperation::Txn { .. } => None,
    }
}

fn refusal_revision(request: &TxnRequest<'_>) -> Option<HistoryRevision> {
    match request.outcome {
        RequestOutcome::Refused { revision, .. } => Some(revision),
        RequestOutcome::Applied { .. } | RequestOutcome::Failed | RequestOutcome::Unknown => None,
    }
}
