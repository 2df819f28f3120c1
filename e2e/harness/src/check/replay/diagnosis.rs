//! Works out which request to report, and for which violation, when the replay does not match the
//! history.

use crate::check::attribution::RequestIndex;
use crate::check::change_log::ObservedLog;
use crate::check::history::{
    HistoryKey, HistoryOp, HistoryRevision, KeySelection, RecordedHistory,
};
use crate::check::model::{ModelChange, ModelDecision};
use crate::check::replay::reads::first_difference;
use crate::check::replay::{Replayer, UnplacedRequest};
use crate::check::requests::RequestOutcome;
use crate::check::violation::{CallLabel, ChangeLogViolation, Violation, WriteViolation};

/// Why an acknowledged request did not fit at its revision.
#[derive(Clone, Debug)]
pub(super) enum PlacementFailure {
    /// A guard did not hold.
    Guard { guard: usize, at: HistoryRevision },
    /// Its operations take different revisions than its response says.
    WrongRevisions { expected: Vec<HistoryRevision> },
    /// Only `present` of its changes are in the log.
    Content {
        first: HistoryRevision,
        present: usize,
        total: usize,
    },
}

impl PlacementFailure {
    pub(super) fn content(log: &ObservedLog<'_>, changes: &[ModelChange]) -> Self {
        Self::Content {
            first: changes.first().map_or(0, |change| change.revision),
            present: changes.iter().filter(|change| log.contains(change)).count(),
            total: changes.len(),
        }
    }
}

impl<'h> Replayer<'_, 'h> {
    /// Reports an acknowledged request whose revision has passed without a match.
    pub(super) fn report_unplaced(&mut self, waiting: &UnplacedRequest) {
        self.report_duplicate_revision(waiting);
        if std::mem::replace(&mut self.is_resolved[waiting.request], true) {
            return;
        }
        let reported = waiting.revision;
        let violation = match &waiting.reason {
            Some(PlacementFailure::Guard { guard, at }) => WriteViolation::DespiteGuard {
                guard: *guard,
                at: *at,
            },
            Some(PlacementFailure::WrongRevisions { expected }) => WriteViolation::WrongRevisions {
                reported: self.acknowledged_revisions(waiting.request),
                expected: expected.clone(),
            },
            Some(PlacementFailure::Content {
                first,
                present,
                total,
            }) if *present > 0 => WriteViolation::Partial {
                first: *first,
                present: *present,
                total: *total,
            },
            Some(PlacementFailure::Content { .. }) | None => WriteViolation::Lost {
                reported,
                instead: self
                    .log
                    .at(reported)
                    .map(|logged| HistoryKey::clone(logged.key)),
            },
        };
        self.report(waiting.request, violation);
    }

    /// Reports two requests that were acknowledged with the same revision.
    fn report_duplicate_revision(&mut self, waiting: &UnplacedRequest) {
        let base = self.model.revision - self.authors.len() as u64;
        let rival = (waiting.earliest + 1..=waiting.revision).find_map(|revision| {
            let index = usize::try_from(revision.checked_sub(base + 1)?).ok()?;
            let other = self.authors.get(index).copied().flatten()?;
            matches!(self.requests[other].outcome, RequestOutcome::Applied { .. })
                .then_some((revision, other))
        });
        if let Some((revision, other)) = rival {
            let other = CallLabel::from_call(self.requests[other].call);
            self.report(
                waiting.request,
                WriteViolation::DuplicateRevision { revision, other },
            );
        }
    }

    /// Reports a change that no request explains at this revision.
    pub(super) fn report_unexplained(&mut self, change: &ModelChange) {
        let culprit = self
            .unplaced
            .iter()
            .position(|waiting| self.claims_change(waiting, change));
        if let Some(culprit) = culprit {
            // It is reported once its revision has passed.
            self.unplaced[culprit].is_misplaced = true;
            return;
        }
        let matches = self.candidates(change);
        let Some(candidate) = matches.first().copied() else {
            self.violations
                .add(Violation::ChangeLog(ChangeLogViolation::Unexplained {
                    revision: change.revision,
                    key: HistoryKey::clone(&change.key),
                    value: change.value().cloned(),
                }));
            return;
        };
        if let Some(violation) = self.violation_of(candidate, change.revision) {
            self.is_resolved[candidate] = true;
            self.report(candidate, violation);
        }
    }

    fn claims_change(&self, waiting: &UnplacedRequest, change: &ModelChange) -> bool {
        let claimed = waiting.earliest < change.revision && change.revision <= waiting.revision;
        claimed && self.writes_change(waiting.request, change)
    }

    fn writes_change(&self, request: RequestIndex, change: &ModelChange) -> bool {
        self.requests[request].txn.ops.iter().any(|op| match op {
            HistoryOp::Put { key, value } => *key == change.key && Some(value) == change.value(),
            HistoryOp::Delete { key } => *key == change.key && change.new.is_none(),
        })
    }

    /// Returns the requests that wrote the value. For a delete, returns those that were already
    /// applied or reported.
    fn candidates(&mut self, change: &ModelChange) -> Vec<RequestIndex> {
        let writers = self.writers();
        let mut matches: Vec<RequestIndex> = match change.value() {
            Some(value) => writers.writers_of_put(&change.key, value).collect(),
            None => writers.writers_of_delete(&change.key).to_vec(),
        };
        let is_deletion = change.new.is_none();
        matches.retain(|candidate| {
            self.writes_change(*candidate, change) && (!is_deletion || self.is_resolved[*candidate])
        });
        matches
    }

    /// Returns the request's violation, or `None` if it was already reported.
    fn violation_of(
        &self,
        candidate: RequestIndex,
        revision: HistoryRevision,
    ) -> Option<WriteViolation> {
        let request = &self.requests[candidate];
        let has_moved = matches!(
            request.outcome,
            RequestOutcome::Applied { .. } | RequestOutcome::Unknown
        );
        if let Some(span) = self.result.spans[candidate].filter(|_| has_moved) {
            return Some(WriteViolation::AppliedTwice {
                first: span.before + 1,
                again: revision,
            });
        }
        if self.is_resolved[candidate] {
            return None;
        }
        Some(match request.outcome {
            RequestOutcome::Refused { .. } => WriteViolation::DespiteRefusal { revision },
            RequestOutcome::Failed => WriteViolation::DespiteFailure { revision },
            RequestOutcome::Applied {
                revision: reported, ..
            } => {
                let near = revision..revision + request.txn.ops.len() as u64;
                if near.contains(&reported) {
                    // Its response is inconsistent, which `report_unplaced` reports.
                    return None;
                }
                WriteViolation::AppliedAtOtherRevision {
                    reported,
                    actual: revision,
                }
            }
            RequestOutcome::Unknown => match self.model.decide(request.txn) {
                ModelDecision::Refused { guard } => WriteViolation::DespiteGuard {
                    guard,
                    at: self.model.revision,
                },
                ModelDecision::Applied { changes, .. } => WriteViolation::Partial {
                    first: revision,
                    present: changes
                        .iter()
                        .filter(|change| self.log.contains(change))
                        .count(),
                    total: changes.len(),
                },
            },
        })
    }

    /// Finishes the replay: reports the requests that were never placed, and checks the final
    /// state.
    pub(super) fn finish(&mut self, history: &'h RecordedHistory) {
        let mut left = std::mem::take(&mut self.unplaced);
        left.extend(std::mem::take(&mut self.queue).into_iter().rev());
        left.iter()
            .for_each(|waiting| self.report_unplaced(waiting));
        let observations = std::mem::take(&mut self.read_checks);
        observations.finish(self.last, self.requests, self.violations);
        let everything = KeySelection::Prefix(HistoryKey::from([]));
        let expected = self.model.select(&everything);
        if let Some((key, reported, expected)) =
            first_difference(&history.final_state.snapshot.items, &expected)
        {
            let violation = ChangeLogViolation::FinalStateMismatch {
                key,
                reported,
                expected,
            };
            self.violations.add(Violation::ChangeLog(violation));
        }
    }

    fn acknowledged_revisions(&self, request: RequestIndex) -> Vec<HistoryRevision> {
        match self.requests[request].outcome {
            RequestOutcome::Applied { revisions, .. } => revisions.to_vec(),
            RequestOutcome::Refused { .. } | RequestOutcome::Failed | RequestOutcome::Unknown => {
                Vec::new()
            }
        }
    }

    fn report(&mut self, request: RequestIndex, fault: WriteViolation) {
        let name = CallLabel::from_call(self.requests[request].call);
        self.violations.add(Violation::Write(name, fault));
    }
}
