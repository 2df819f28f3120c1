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
    fn from(source: RevisionSource<'_>) -> Self {
        match source {
            RevisionSource::Call(call) => Self::Call(CallLabel::from_call(call)),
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
    source: RevisionSource<'h>,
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
    pub(super) fn from_history(history: &'h RecordedHistory) -> Self {
        let last = history.final_state.snapshot.revision;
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
                revision, source, ..
            }) = before
            {
                (observation.revision, observation.source) = (revision, source);
            }
            highest = Some(*observation);
        }
        Self { base, observations }
    }

    /// Returns the highest revision seen before `began`.
    pub(super) fn before(&self, started_at: Nanos) -> HistoryRevision {
        self.highest(started_at)
            .map_or(self.base, |observation| observation.revision.max(self.base))
    }

    fn highest(&self, started_at: Nanos) -> Option<&RevisionObservation<'h>> {
        let count = self
            .observations
            .partition_point(|observation| observation.at < started_at);
        count.checked_sub(1).map(|last| &self.observations[last])
    }

    fn observer_before(&self, started_at: Nanos) -> PriorObserver {
        self.highest(started_at)
            .map_or(PriorObserver::Base, |observation| observation.source.into())
    }

    /// Checks every linearizable read and every transaction result against the watermark.
    pub(super) fn check(
        &self,
        history: &RecordedHistory,
        requests: &[TxnRequest<'_>],
        spans: &[Option<RevisionSpan>],
        violations: &mut Violations,
    ) {
        for call in &history.calls {
            if let Some(revision) = linearizable_revision(call) {
                let span = RevisionSpan {
                    before: revision,
                    after: revision,
                };
                self.check_call(call, call.started_at, span, violations);
            }
        }
        for (request, span) in requests.iter().zip(spans) {
            if let Some(span) = span {
                self.check_call(request.call, request.started_at, *span, violations);
            }
        }
    }

    fn check_call(
        &self,
        call: &RecordedCall,
        started_at: Nanos,
        span: RevisionSpan,
        violations: &mut Violations,
    ) {
        let seen = self.before(started_at);
        if span.before >= seen {
            return;
        }
        let by = self.observer_before(started_at);
        let violation = if span.after < seen {
            RealTimeViolation::Backwards {
                at: span.after,
                seen,
                by,
            }
        } else {
            RealTimeViolation::Future {
                at: span.after,
                seen,
                by,
            }
        };
        violations.add(Violation::RealTime(CallLabel::from_call(call), violation));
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
        let watermark =
            RevisionWatermark::new(0, calls.iter().copied().filter_map(observation).collect());
        for call in calls
            .iter()
            .filter(|call| mode(call) == Some(ReadConsistency::Stale))
        {
            let Some(revision) = response_revision(call) else {
                continue;
            };
            let seen = watermark.before(call.started_at);
            if revision < seen {
                let by = watermark.observer_before(call.started_at);
                let violation = RealTimeViolation::ReplicaBackwards {
                    at: revision,
                    seen,
                    by,
                };
                violations.add(Violation::RealTime(CallLabel::from_call(call), violation));
            }
        }
    }
}

fn observation(call: &RecordedCall) -> Option<RevisionObservation<'_>> {
    Some(RevisionObservation {
        at: call.ended_at?,
        revision: response_revision(call)?,
        source: RevisionSource::Call(call),
    })
}

fn events(watch: &RecordedWatch) -> impl Iterator<Item = RevisionObservation<'_>> {
    let notes = watch
        .segments
        .iter()
        .flat_map(|segment| &segment.notifications);
    notes.filter_map(|notification| match notification {
        WatchNotification::Event(event) => Some(RevisionObservation {
            at: event.at,
            revision: event.revision,
            source: RevisionSource::Watch(watch),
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

fn linearizable_revision(call: &RecordedCall) -> Option<HistoryRevision> {
    response_revision(call).filter(|_| mode(call) == Some(ReadConsistency::Linearizable))
}
