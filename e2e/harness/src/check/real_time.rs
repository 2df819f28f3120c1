//! Checks real-time order: a call that starts after any client has seen a revision must observe
//! that revision or a later one.

use std::collections::BTreeMap;

use crate::check::history::{
    CallOperation, CallResult, ClientId, HistoryRevision, Nanos, ReadConsistency, RecordedCall,
    RecordedHistory, RecordedWatch, ReplicaIncarnation, WatchNotification,
};
use crate::check::replay::RevisionSpan;
use crate::check::requests::TxnRequest;
use crate::check::violation::{CallLabel, PriorObserver, RealTimeViolation, Violation, Violations};

/// The call or watch that saw a revision.
#[derive(Clone, Copy, Debug)]
enum RevisionSource<'h> {
    Call(&'h RecordedCall),
    Watch(&'h RecordedWatch),
}

impl From<RevisionSource<'_>> for PriorObserver {
    fn from(witness: RevisionSource<'_>) -> Self {
        match witness {
            RevisionSource::Call(call) => Self::Call(CallLabel::of(call)),
            RevisionSource::Watch(watch) => Self::Watch {
                client: watch.client,
                number: watch.number,
            },
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct RevisionObservation<'h> {
    at: Nanos,
    revision: HistoryRevision,
    witness: RevisionSource<'h>,
}

/// The highest revision that any client had seen, as a function of time.
#[derive(Debug)]
pub(super) struct RevisionWatermark<'h> {
    base: HistoryRevision,
    observations: Vec<RevisionObservation<'h>>,
}

impl<'h> RevisionWatermark<'h> {
    /// Builds the watermark from the whole history. Revisions beyond the final one are bogus and
    /// ignored.
    pub(super) fn of(history: &'h RecordedHistory) -> Self {
        let last = history.end.snapshot.revision;
        let calls = history.calls.iter().filter_map(observation);
        let events = history.watches.iter().flat_map(events);
        let observations = calls
            .chain(events)
            .filter(|observation| observation.revision <= last);
        Self::new(history.base.revision, observations.collect())
    }

    fn new(base: HistoryRevision, mut observations: Vec<RevisionObservation<'h>>) -> Self {
        observations.sort_by_key(|observation| observation.at);
        let mut highest: Option<RevisionObservation<'h>> = None;
        for observation in &mut observations {
            let before = highest.filter(|highest| highest.revision >= observation.revision);
            if let Some(RevisionObservation {
                revision, witness, ..
            }) = before
            {
                (observation.revision, observation.witness) = (revision, witness);
            }
            highest = Some(*observation);
        }
        Self { base, observations }
    }

    /// Returns the highest revision seen before `began`.
    pub(super) fn before(&self, began: Nanos) -> HistoryRevision {
        self.highest(began)
            .map_or(self.base, |observation| observation.revision.max(self.base))
    }

    fn highest(&self, began: Nanos) -> Option<&RevisionObservation<'h>> {
        let count = self
            .observations
            .partition_point(|observation| observation.at < began);
        count.checked_sub(1).map(|last| &self.observations[last])
    }

    fn witness(&self, began: Nanos) -> PriorObserver {
        self.highest(began)
            .map_or(PriorObserver::Base, |observation| {
                observation.witness.into()
            })
    }

    /// Checks every linearizable read and every transaction result against the watermark.
    pub(super) fn check(
        &self,
        history: &RecordedHistory,
        requests: &[TxnRequest<'_>],
        places: &[Option<RevisionSpan>],
        violations: &mut Violations,
    ) {
        for call in &history.calls {
            if let Some(revision) = linearizable(call) {
                let place = RevisionSpan {
                    before: revision,
                    after: revision,
                };
                self.check_call(call, call.started_at, place, violations);
            }
        }
        for (request, place) in requests.iter().zip(places) {
            if let Some(place) = place {
                self.check_call(request.call, request.started_at, *place, violations);
            }
        }
    }

    fn check_call(
        &self,
        call: &RecordedCall,
        began: Nanos,
        place: RevisionSpan,
        violations: &mut Violations,
    ) {
        let seen = self.before(began);
        if place.before >= seen {
            return;
        }
        let by = self.witness(began);
        let fault = if place.after < seen {
            RealTimeViolation::Backwards {
                at: place.after,
                seen,
                by,
            }
        } else {
            RealTimeViolation::Future {
                at: place.after,
                seen,
                by,
            }
        };
        violations.add(Violation::Time(CallLabel::of(call), fault));
    }
}

/// Checks that no replica shows a client an older revision than it showed that client before.
pub(super) fn check_replicas(history: &RecordedHistory, violations: &mut Violations) {
    let mut shown: BTreeMap<(ClientId, ReplicaIncarnation), Vec<&RecordedCall>> = BTreeMap::new();
    for call in &history.calls {
        shown
            .entry((call.client, call.replica))
            .or_default()
            .push(call);
    }
    for calls in shown.values() {
        let floor =
            RevisionWatermark::new(0, calls.iter().copied().filter_map(observation).collect());
        for call in calls
            .iter()
            .filter(|call| mode(call) == Some(ReadConsistency::Stale))
        {
            let Some(revision) = response_revision(call) else {
                continue;
            };
            let seen = floor.before(call.started_at);
            if revision < seen {
                let by = floor.witness(call.started_at);
                let fault = RealTimeViolation::ReplicaBackwards {
                    at: revision,
                    seen,
                    by,
                };
                violations.add(Violation::Time(CallLabel::of(call), fault));
            }
        }
    }
}

fn observation(call: &RecordedCall) -> Option<RevisionObservation<'_>> {
    Some(RevisionObservation {
        at: call.ended?,
        revision: response_revision(call)?,
        witness: RevisionSource::Call(call),
    })
}

fn events(watch: &RecordedWatch) -> impl Iterator<Item = RevisionObservation<'_>> {
    let notes = watch.parts.iter().flat_map(|part| &part.notes);
    notes.filter_map(|note| match note {
        WatchNotification::Event(event) => Some(RevisionObservation {
            at: event.at,
            revision: event.revision,
            witness: RevisionSource::Watch(watch),
        }),
        WatchNotification::Progress(_) => None,
    })
}

/// Returns the revision in the call's response.
pub(super) fn response_revision(call: &RecordedCall) -> Option<HistoryRevision> {
    match &call.operation {
        CallOperation::Txn {
            response: CallResult::Known(outcome),
            ..
        } => Some(outcome.revision()),
        CallOperation::Read {
            response: CallResult::Known(seen),
            ..
        } => Some(seen.revision),
        CallOperation::Txn {
            response: CallResult::Failed | CallResult::Unknown,
            ..
        }
        | CallOperation::Read {
            response: CallResult::Failed | CallResult::Unknown,
            ..
        } => None,
    }
}

/// Returns true for a read at an exact revision, which may lie inside a transaction.
pub(super) fn is_exact(call: &RecordedCall) -> bool {
    matches!(mode(call), Some(ReadConsistency::Exact(_)))
}

fn mode(call: &RecordedCall) -> Option<ReadConsistency> {
    match call.operation {
        CallOperation::Read { mode, .. } => Some(mode),
        CallOperation::Txn { .. } => None,
    }
}

fn linearizable(call: &RecordedCall) -> Option<HistoryRevision> {
    response_revision(call).filter(|_| mode(call) == Some(ReadConsistency::Linearizable))
}
