//! Works out which request to report, and for which violation, when the replay does not match the
//! history.

use crate::check::attribution::RequestIndex;
use crate::check::change_log::ObservedLog;
use crate::check::history::{
    HistoryKey, HistoryOp, HistoryRevision, KeySelection, RecordedHistory,
};
use crate::check::model::{ModelChange, ModelDecision};
use crate::check::replay::reads::difference;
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
        of: usize,
    },
}

impl PlacementFailure {
    pub(super) fn content(truth: &ObservedLog<'_>, changes: &[ModelChange]) -> Self {
        Self::Content {
            first: changes.first().map_or(0, |change| change.revision),
            present: changes.iter().filter(|change| truth.agrees(change)).count(),
            of: changes.len(),
        }
    }
}

impl<'h> Replayer<'_, 'h> {
    /// Reports an acknowledged request whose revision has passed without a match.
    pub(super) fn expire(&mut self, waiting: &UnplacedRequest) {
        self.report_duplicate_revision(waiting);
        if std::mem::replace(&mut self.spent[waiting.request], true) {
            return;
        }
        let reported = waiting.revision;
        let fault = match &waiting.reason {
            Some(PlacementFailure::Guard { guard, at }) => WriteViolation::DespiteGuard {
                guard: *guard,
                at: *at,
            },
            Some(PlacementFailure::WrongRevisions { expected }) => WriteViolation::WrongRevisions {
                reported: self.acknowledged_revisions(waiting.request),
                expected: expected.clone(),
            },
            Some(PlacementFailure::Content { first, present, of }) if *present > 0 => {
                WriteViolation::Partial {
                    first: *first,
                    present: *present,
                    of: *of,
                }
            }
            Some(PlacementFailure::Content { .. }) | None => WriteViolation::Lost {
                reported,
                instead: self
                    .truth
                    .at(reported)
                    .map(|stands| HistoryKey::clone(stands.key)),
            },
        };
        self.fault(waiting.request, fault);
    }

    /// Reports two requests that were acknowledged with the same revision.
    fn report_duplicate_revision(&mut self, waiting: &UnplacedRequest) {
        let base = self.model.revision - self.authors.len() as u64;
        let rival = (waiting.earliest + 1..=waiting.revision).find_map(|revision| {
            let index = usize::try_from(revision.checked_sub(base + 1)?).ok()?;
            let other = self.authors.get(index).copied().flatten()?;
            matches!(self.requests[other].verdict, RequestOutcome::Applied { .. })
                .then_some((revision, other))
        });
        if let Some((revision, other)) = rival {
            let other = CallLabel::of(self.requests[other].call);
            self.fault(
                waiting.request,
                WriteViolation::DuplicateRevision { revision, other },
            );
        }
    }

    /// Reports a change that no request explains at this revision.
    pub(super) fn blame(&mut self, change: &ModelChange) {
        let culprit = self
            .waiting
            .iter()
            .position(|waiting| self.belongs(waiting, change));
        if let Some(culprit) = culprit {
            // It is reported once its revision has passed.
            self.waiting[culprit].is_misplaced = true;
            return;
        }
        let suspects = self.candidates(change);
        let Some(suspect) = suspects.first().copied() else {
            self.violations
                .add(Violation::Sequence(ChangeLogViolation::Unexplained {
                    revision: change.revision,
                    key: HistoryKey::clone(&change.key),
                    value: change.value().cloned(),
                }));
            return;
        };
        if let Some(fault) = self.violation_of(suspect, change.revision) {
            self.spent[suspect] = true;
            self.fault(suspect, fault);
        }
    }

    fn belongs(&self, waiting: &UnplacedRequest, change: &ModelChange) -> bool {
        let claimed = waiting.earliest < change.revision && change.revision <= waiting.revision;
        claimed && self.makes(waiting.request, change)
    }

    fn makes(&self, request: RequestIndex, change: &ModelChange) -> bool {
        self.requests[request].txn.ops.iter().any(|op| match op {
            HistoryOp::Put { key, value } => *key == change.key && Some(value) == change.value(),
            HistoryOp::Delete { key } => *key == change.key && change.new.is_none(),
        })
    }

    /// Returns the requests that wrote the value. For a delete, returns those that were already
    /// applied or reported.
    fn candidates(&mut self, change: &ModelChange) -> Vec<RequestIndex> {
        let writers = self.writers();
        let mut suspects: Vec<RequestIndex> = match change.value() {
            Some(value) => writers.put(&change.key, value).collect(),
            None => writers.delete(&change.key).to_vec(),
        };
        let is_deletion = change.new.is_none();
        suspects.retain(|suspect| {
            self.makes(*suspect, change) && (!is_deletion || self.spent[*suspect])
        });
        suspects
    }

    /// Returns the request's violation, or `None` if it was already reported.
    fn violation_of(
        &self,
        suspect: RequestIndex,
        revision: HistoryRevision,
    ) -> Option<WriteViolation> {
        let request = &self.requests[suspect];
        let has_moved = matches!(
            request.verdict,
            RequestOutcome::Applied { .. } | RequestOutcome::Unknown
        );
        if let Some(place) = self.result.places[suspect].filter(|_| has_moved) {
            return Some(WriteViolation::Twice {
                first: place.before + 1,
                again: revision,
            });
        }
        if self.spent[suspect] {
            return None;
        }
        Some(match request.verdict {
            RequestOutcome::Refused { .. } => WriteViolation::DespiteRefusal { revision },
            RequestOutcome::Failed => WriteViolation::DespiteFailure { revision },
            RequestOutcome::Applied {
                revision: reported, ..
            } => {
                let near = revision..revision + request.txn.ops.len() as u64;
                if near.contains(&reported) {
                    // Its response is inconsistent, which `expire` reports.
                    return None;
                }
                WriteViolation::Elsewhere {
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
                        .filter(|change| self.truth.agrees(change))
                        .count(),
                    of: changes.len(),
                },
            },
        })
    }

    /// Finishes the replay: reports the requests that were never placed, and checks the final
    /// state.
    pub(super) fn finish(&mut self, history: &'h RecordedHistory) {
        let mut left = std::mem::take(&mut self.waiting);
        left.extend(std::mem::take(&mut self.queue).into_iter().rev());
        left.iter().for_each(|waiting| self.expire(waiting));
        let observations = std::mem::take(&mut self.observations);
        observations.finish(self.last, self.requests, self.violations);
        let everything = KeySelection::Prefix(HistoryKey::from([]));
        let expected = self.model.select(&everything);
        if let Some((key, reported, expected)) = difference(&history.end.snapshot.items, &expected)
        {
            let fault = ChangeLogViolation::Final {
                key,
                reported,
                expected,
            };
            self.violations.add(Violation::Sequence(fault));
        }
    }

    fn acknowledged_revisions(&self, request: RequestIndex) -> Vec<HistoryRevision> {
        match self.requests[request].verdict {
            RequestOutcome::Applied { revisions, .. } => revisions.to_vec(),
            RequestOutcome::Refused { .. } | RequestOutcome::Failed | RequestOutcome::Unknown => {
                Vec::new()
            }
        }
    }

    fn fault(&mut self, request: RequestIndex, fault: WriteViolation) {
        let name = CallLabel::of(self.requests[request].call);
        self.violations.add(Violation::Write(name, fault));
    }
}
