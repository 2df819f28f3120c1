//! Replays the reconstructed change log on the model, request by request.
//!
//! An acknowledged request is tried at the revision in its response. A change that no acknowledged
//! request explains must come from a request of unknown outcome; otherwise it is a violation.

use crate::check::attribution::{DeleteMatching, RequestIndex, WriterIndex};
use crate::check::change_log::{LoggedChange, ObservedLog};
use crate::check::history::{HistoryOp, HistoryRevision, RecordedHistory};
use crate::check::model::{ModelChange, ModelDecision, StoreModel};
use crate::check::real_time::{RevisionWatermark, is_exact, response_revision};
use crate::check::requests::{RequestOutcome, TxnRequest};
use crate::check::violation::{ChangeLogViolation, Violation, Violations};

mod diagnosis;
mod reads;

use diagnosis::PlacementFailure;
use reads::PendingReadChecks;

/// The store's revision before and after a request. They are equal for a no-op.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RevisionSpan {
    pub(super) before: HistoryRevision,
    pub(super) after: HistoryRevision,
}

/// The result of the replay.
#[derive(Debug)]
pub(super) struct ReplayResult {
    /// Every change since the base.
    pub(super) changes: Vec<ModelChange>,
    /// For each request, where it took effect, if that could be determined.
    pub(super) spans: Vec<Option<RevisionSpan>>,
    /// False if the replay stopped at a revision that no client observed.
    pub(super) complete: bool,
}

/// Replays the history and checks the contents of transactions, reads and the final state.
pub(super) fn replay<'h>(
    history: &'h RecordedHistory,
    requests: &[TxnRequest<'h>],
    watermark: &RevisionWatermark<'h>,
    violations: &mut Violations,
) -> ReplayResult {
    let replay = Replayer {
        last: history.final_state.snapshot.revision,
        boundaries: boundaries(history),
        deleted: deleted_revisions(requests),
        log: ObservedLog::from_history(history, requests),
        model: StoreModel::new(&history.base),
        read_checks: PendingReadChecks::from_history(history, requests),
        queue: unplaced_requests(requests),
        unplaced: Vec::new(),
        next_step: None,
        fallback_step: None,
        writers: None,
        delete_matching: DeleteMatching::default(),
        is_resolved: vec![false; requests.len()],
        authors: Vec::new(),
        result: ReplayResult {
            changes: Vec::new(),
            spans: vec![None; requests.len()],
            complete: true,
        },
        requests,
        watermark,
        violations,
    };
    replay.run(history)
}

/// An acknowledged request that has not been placed in the log yet.
#[derive(Debug)]
struct UnplacedRequest {
    request: RequestIndex,
    /// The lowest revision at which it can have been applied.
    earliest: HistoryRevision,
    /// The revision in its response.
    revision: HistoryRevision,
    /// Why it did not fit at the first revision tried.
    reason: Option<PlacementFailure>,
    /// One of its changes was found in the wrong place, so it can no longer count as a no-op.
    is_misplaced: bool,
}

/// Returns the acknowledged requests, latest first, so that `pop` yields the next.
fn unplaced_requests(requests: &[TxnRequest<'_>]) -> Vec<UnplacedRequest> {
    let mut queue: Vec<_> = (requests.iter().enumerate())
        .filter_map(|(request, known)| {
            let (earliest, revision) = known.revision_bounds()?;
            Some(UnplacedRequest {
                request,
                earliest,
                revision,
                reason: None,
                is_misplaced: false,
            })
        })
        .collect();
    queue.sort_by_key(|waiting| std::cmp::Reverse((waiting.earliest, waiting.revision)));
    queue
}

fn boundaries(history: &RecordedHistory) -> Vec<HistoryRevision> {
    let calls = history.calls.iter().filter(|call| !is_exact(call));
    let mut boundaries: Vec<_> = calls.filter_map(response_revision).collect();
    boundaries.sort_unstable();
    boundaries.dedup();
    boundaries
}

fn deleted_revisions(requests: &[TxnRequest<'_>]) -> Vec<HistoryRevision> {
    let mut deleted = Vec::new();
    for request in requests {
        if let RequestOutcome::Applied { revisions, .. } = request.outcome {
            let reported = request.txn.ops.iter().zip(revisions);
            let deletions = reported.filter(|(op, _)| matches!(op, HistoryOp::Delete { .. }));
            deleted.extend(deletions.map(|(_, revision)| *revision));
        }
    }
    deleted.sort_unstable();
    deleted
}

/// A request and the changes that it would make next.
type ReplayStep = (RequestIndex, Vec<ModelChange>);

struct Replayer<'r, 'h> {
    last: HistoryRevision,
    requests: &'r [TxnRequest<'h>],
    watermark: &'r RevisionWatermark<'h>,
    /// Observed transaction boundaries, ascending.
    boundaries: Vec<HistoryRevision>,
    /// Revisions of acknowledged deletes, ascending.
    deleted: Vec<HistoryRevision>,
    log: ObservedLog<'h>,
    model: StoreModel,
    read_checks: PendingReadChecks<'h>,
    queue: Vec<UnplacedRequest>,
    unplaced: Vec<UnplacedRequest>,
    /// The request that explains the next changes, found while trying the unplaced requests.
    next_step: Option<ReplayStep>,
    /// A fallback that also explains them, but would violate another guarantee.
    fallback_step: Option<ReplayStep>,
    /// Built on first use.
    writers: Option<WriterIndex>,
    delete_matching: DeleteMatching,
    /// For each request, whether it has been applied or already reported.
    is_resolved: Vec<bool>,
    /// For each change, the request that made it, if known.
    authors: Vec<Option<RequestIndex>>,
    result: ReplayResult,
    violations: &'r mut Violations,
}

impl<'h> Replayer<'_, 'h> {
    fn run(mut self, history: &'h RecordedHistory) -> ReplayResult {
        self.visit(true);
        while self.model.revision < self.last {
            if !self.step() {
                let revision = self.model.revision + 1;
                self.violations
                    .add(Violation::ChangeLog(ChangeLogViolation::Gap { revision }));
                self.result.complete = false;
                return self.result;
            }
        }
        self.finish(history);
        self.result
    }

    /// Applies the next changes. Returns false if no client observed them.
    fn step(&mut self) -> bool {
        let Some(observed) = self.log.at(self.model.revision + 1) else {
            return false;
        };
        if let Some(next) = self.next_step.take() {
            self.apply_step(next);
            return true;
        }
        let (likely, unlikely) = self.unknown_steps(observed);
        if let Some(next) = self.pick_put_step(&likely) {
            self.apply_step(next);
        } else if let Some(changes) = self.pick_delete_step(likely) {
            self.advance(changes, None);
        } else if let Some(next) = self
            .fallback_step
            .take()
            .or_else(|| self.pick_put_step(&unlikely))
        {
            self.unplaced.retain(|waiting| waiting.request != next.0);
            self.apply_step(next);
        } else {
            let change = self.model.change(observed.key, observed.value);
            self.report_unexplained(&change);
            self.advance(vec![change], None);
        }
        true
    }

    fn apply_step(&mut self, (request, changes): ReplayStep) {
        self.record_span(request, &changes);
        self.advance(changes, Some(request));
    }

    fn record_span(&mut self, request: RequestIndex, changes: &[ModelChange]) {
        let before = self.model.revision;
        let after = before + changes.len() as u64;
        self.result.spans[request] = Some(RevisionSpan { before, after });
        self.is_resolved[request] = true;
    }

    fn advance(&mut self, changes: Vec<ModelChange>, author: Option<RequestIndex>) {
        let last = changes.len().saturating_sub(1);
        for (number, change) in changes.into_iter().enumerate() {
            self.model.apply(&change);
            self.result.changes.push(change);
            self.authors.push(author);
            self.visit(number == last);
        }
    }

    /// Runs at every revision. `is_boundary` is true between transactions.
    fn visit(&mut self, is_boundary: bool) {
        self.read_checks
            .check_reads(&self.model, is_boundary, self.violations);
        if !is_boundary {
            return;
        }
        self.read_checks.check_refusals(
            &self.model,
            self.requests,
            &mut self.result.spans,
            self.violations,
        );
        let now = self.model.revision;
        while let Some(next) = self.queue.pop_if(|next| next.earliest <= now) {
            self.unplaced.push(next);
        }
        self.fallback_step = None;
        let mut tried = std::mem::take(&mut self.unplaced);
        // If two requests put the same value, the later one was a no-op.
        tried.sort_by_key(|waiting| self.requests[waiting.request].started_at);
        for mut waiting in tried {
            if !waiting.is_misplaced && self.try_place(&mut waiting) {
                continue;
            }
            if waiting.revision <= now {
                self.report_unplaced(&waiting);
            } else {
                self.unplaced.push(waiting);
            }
        }
    }

    /// Tries an acknowledged request at this revision. Returns true if it is placed or chosen as
    /// the next step.
    fn try_place(&mut self, waiting: &mut UnplacedRequest) -> bool {
        let request = &self.requests[waiting.request];
        let RequestOutcome::Applied {
            revision,
            revisions: reported,
        } = request.outcome
        else {
            return true;
        };
        let reason = match self.model.decide(request.txn) {
            ModelDecision::Refused { guard } => PlacementFailure::Guard {
                guard,
                at: self.model.revision,
            },
            ModelDecision::Applied { revisions, changes } => {
                let after = self.model.revision + changes.len() as u64;
                if after != revision || revisions != reported {
                    PlacementFailure::WrongRevisions {
                        expected: revisions,
                    }
                } else if changes.is_empty() {
                    self.record_span(waiting.request, &changes);
                    return true;
                } else if self.next_step.is_none() && self.matches_log(&changes) {
                    return self.choose_step((waiting.request, changes));
                } else {
                    PlacementFailure::content(&self.log, &changes)
                }
            }
        };
        waiting.reason.get_or_insert(reason);
        false
    }

    /// Returns true if the step is chosen as the next. A step that would violate another guarantee
    /// is only kept as a fallback: it may have been a no-op after another request's put.
    fn choose_step(&mut self, next: ReplayStep) -> bool {
        let is_likely = self.is_plausible(&next);
        if is_likely {
            self.next_step = Some(next);
        } else {
            self.fallback_step = Some(next);
        }
        is_likely
    }

    fn matches_log(&self, changes: &[ModelChange]) -> bool {
        changes.iter().all(|change| self.log.contains(change))
    }

    fn writers(&mut self) -> &WriterIndex {
        let requests = self.requests;
        self.writers
            .get_or_insert_with(|| WriterIndex::from_requests(requests))
    }

    /// Picks the step that is identified by a put. If two put the same value, the later one was a
    /// no-op.
    fn pick_put_step(&self, steps: &[ReplayStep]) -> Option<ReplayStep> {
        let puts = |changes: &[ModelChange]| changes.iter().any(|change| change.new.is_some());
        steps
            .iter()
            .filter(|(_, changes)| puts(changes))
            .min_by_key(|(request, _)| self.requests[*request].started_at)
            .cloned()
    }

    /// Returns the next changes if they are deletes and can be matched to a request that explains
    /// no other change.
    fn pick_delete_step(&mut self, mut steps: Vec<ReplayStep>) -> Option<Vec<ModelChange>> {
        let longest = steps.iter().map(|(_, changes)| changes.len()).max()?;
        steps.retain(|(_, changes)| changes.len() == longest);
        let claimants = steps.iter().map(|(request, _)| *request).collect();
        let (_, changes) = steps.pop()?;
        self.delete_matching.add_run(claimants).then_some(changes)
    }

    /// Returns the requests of unknown outcome that would make exactly the next changes, split into
    /// plausible ones and those that would violate another guarantee.
    fn unknown_steps(&mut self, observed: LoggedChange<'h>) -> (Vec<ReplayStep>, Vec<ReplayStep>) {
        let writers = self.writers();
        let indices: Vec<RequestIndex> = match observed.value {
            Some(value) => writers.writers_of_put(observed.key, value).collect(),
            None => writers.writers_of_delete(observed.key).to_vec(),
        };
        indices
            .into_iter()
            .filter_map(|request| self.step_for(request))
            .partition(|next| self.is_plausible(next) && !self.includes_acked_delete(next))
    }

    /// Returns true if the step includes a delete that was acknowledged to another request.
    fn includes_acked_delete(&self, (_, changes): &ReplayStep) -> bool {
        let revisions = changes.iter().map(|change| &change.revision);
        let mut deleted = revisions.filter(|revision| self.deleted.binary_search(revision).is_ok());
        deleted.next().is_some()
    }

    /// Returns true if the request started before any client saw its changes, and no client saw
    /// only some of them.
    fn is_plausible(&self, (request, changes): &ReplayStep) -> bool {
        let before = self.model.revision;
        let after = before + changes.len() as u64;
        let seen = self
            .boundaries
            .partition_point(|boundary| *boundary <= before);
        let is_atomic = self
            .boundaries
            .get(seen)
            .is_none_or(|boundary| *boundary >= after);
        is_atomic && self.watermark.before(self.requests[*request].started_at) <= before
    }

    fn step_for(&self, index: RequestIndex) -> Option<ReplayStep> {
        let request = &self.requests[index];
        if self.is_resolved[index] || request.outcome != RequestOutcome::Unknown {
            return None;
        }
        match self.model.decide(request.txn) {
            ModelDecision::Applied { changes, .. }
                if !changes.is_empty() && self.matches_log(&changes) =>
            {
                Some((index, changes))
            }
            ModelDecision::Applied { .. } | ModelDecision::Refused { .. } => None,
        }
    }
}
