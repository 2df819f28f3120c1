//! Turns a plan into one store transaction: a guard for each object it read and an operation for
//! each it writes. Also recovers the result of an earlier attempt with the same request id.

use bytes::Bytes;
use futures::future::join_all;
use stoa_objects::status::StatusError;
use stoa_registry::ids::IdSequence;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::PlannedResult;
use stoa_store::{Txn, TxnError, TxnGuard, TxnOutcome};

use super::ApiEngine;
use super::results::{CommittedResults, committed_results, earlier_attempt_results};
use super::turns::WriteTurns;
use super::write::{ReplanReason, WriteJob};

/// From this attempt on, the first guard of a commit with a client's request id always holds. So
/// a lookup that fails there has found an unused id. All servers must agree on the number.
const FIRST_MARKED_ATTEMPT: u32 = 5;

/// A key that never exists.
const NEVER: &[u8] = b"/never";

impl ApiEngine {
    /// Commits a plan. Returns the reason to plan again if a guard has failed.
    ///
    /// # Errors
    /// 409 if the leadership epoch that it requires has ended, 413 if an object is too large, 503
    /// without a leader, 504 if the outcome is unknown.
    pub(super) async fn commit(
        &self,
        job: &WriteJob<'_>,
        staged: StagedTxn,
        results: &[PlannedResult],
        turns: &mut WriteTurns<'_>,
    ) -> Result<Result<CommittedResults, ReplanReason>, StatusError> {
        turns.before_commit(&staged).await;
        let mut commit = staged.commit(job.id(), job.request.stamp_ms())?;
        if commit.is_empty() && commit.txn.guards.is_empty() {
            let revision = commit.view_revision;
            return Ok(Ok(committed_results(&commit, &[], results, &[], revision)));
        }
        let ops = commit.txn.ops.clone();
        let mut txn = std::mem::replace(&mut commit.txn, empty_txn(0, 0));
        let epochs = txn
            .guards
            .iter()
            .take_while(|it| matches!(it, TxnGuard::Epoch(_)))
            .count();
        let is_marked = job.request.has_request_id && job.attempt >= FIRST_MARKED_ATTEMPT;
        if is_marked {
            txn.guards
                .insert(0, TxnGuard::Absent(Bytes::from_static(NEVER)));
        }
        // An earlier attempt has used this id if the outcome is older than the plan, or equally old
        // although the plan creates something. The store then returns that attempt's outcome.
        let creates = results.iter().any(|response| response.code == 201);
        let is_earlier = |revision| {
            if creates {
                revision <= commit.view_revision
            } else {
                revision < commit.view_revision
            }
        };
        match self.store.txn(txn).await.map_err(commit_failure)? {
            TxnOutcome::Applied {
                revision,
                revisions,
            } if is_earlier(revision) => Ok(Ok(self.earlier_results(
                job,
                (revision, &revisions),
                results,
            ))),
            TxnOutcome::Applied {
                revision,
                revisions,
            } => Ok(Ok(committed_results(
                &commit, &ops, results, &revisions, revision,
            ))),
            TxnOutcome::Refused { guard, current, .. } => {
                match guard.checked_sub(usize::from(is_marked)) {
                    Some(guard) if commit.is_epoch_guard(guard) => Err(epoch_ended(guard)),
                    Some(guard) if guard < epochs => Ok(Err(ReplanReason::NewAllocator)),
                    Some(_) | None => {
                        turns.on_conflict(current.as_ref().map(|item| &*item.key));
                        Ok(Err(ReplanReason::Conflict))
                    }
                }
            }
        }
    }

    /// Handles a write whose planning failed. If the client sent the same request id before, that
    /// attempt may have succeeded and its response may have been lost; in that case this returns
    /// its result.
    pub(super) async fn recover_earlier_result(
        &self,
        job: &WriteJob<'_>,
        failure: StatusError,
    ) -> Result<CommittedResults, StatusError> {
        if !job.request.has_request_id || job.request.dry_run {
            return Err(failure);
        }
        let ids = IdSequence::new(job.request.seed);
        let look_up = |attempt| {
            // The guard always fails, so this writes nothing. The id is then used, and an attempt
            // that is still under way cannot commit with it.
            let mut txn = empty_txn(ids.request_id(attempt), job.request.stamp_ms());
            txn.guards.push(TxnGuard::Exists(Bytes::from_static(NEVER)));
            self.store.txn(txn)
        };

        // Every rejected transaction of a controller gets here, and needs all lookups up to the first
        // marked one. Sent together, they share an entry of the log and a sync.
        let mut attempts = 0..=FIRST_MARKED_ATTEMPT;
        loop {
            let next = attempts.end() + 1;
            let mut is_unused = false;
            for outcome in join_all(attempts.map(look_up)).await {
                match outcome? {
                    TxnOutcome::Applied {
                        revision,
                        revisions,
                    } => return Ok(self.earlier_results(job, (revision, &revisions), &[])),
                    TxnOutcome::Refused { guard, .. } => is_unused = guard == 0,
                }
            }
            if is_unused {
                return Err(failure);
            }
            attempts = next..=next;
        }
    }

    /// Rebuilds the result of an earlier attempt by planning on the state before it, because the
    /// names that it generated are now taken. Falls back to `results` if that state has been
    /// compacted.
    fn earlier_results(
        &self,
        job: &WriteJob<'_>,
        (revision, revisions): (u64, &[u64]),
        results: &[PlannedResult],
    ) -> CommittedResults {
        let view = self.store.view_at(revision_before(revision, revisions));
        let planned = view.ok().and_then(|view| self.plan(job, view).1.ok());
        let view = self.store.view_at(revision);
        let view = view.unwrap_or_else(|_compacted| self.store.view());
        let results = planned.as_deref().unwrap_or(results);
        earlier_attempt_results((&view, &self.vault), results, revision)
    }
}

/// Returns the failure of the epoch guard with this index.
pub(crate) fn epoch_ended(guard: usize) -> StatusError {
    const TEXT: &str = "the leadership epoch of this request has ended";
    StatusError::conflict_text(TEXT).with_path_prefix(&format!("guards[{guard}]"))
}

/// A replica that stops during a write cannot know its outcome, because the others may still commit
/// it. So it must not return 503, which means that nothing was written.
fn commit_failure(error: TxnError) -> StatusError {
    match error {
        TxnError::Stopped(_) | TxnError::DiskFull | TxnError::Diverged(_) | TxnError::Left(_) => {
            StatusError::timeout(format!("{error}; the write may have happened"))
        }
        TxnError::NoLeader
        | TxnError::Timeout
        | TxnError::TooLarge { .. }
        | TxnError::UnknownMember(_)
        | TxnError::Membership(_)
        | TxnError::LowSpace
        | TxnError::Split(_)
        | TxnError::CutOff { .. } => error.into(),
    }
}

fn empty_txn(request_id: u128, stamp_ms: u64) -> Txn {
    Txn {
        request_id,
        stamp_ms,
        guards: Vec::new(),
        ops: Vec::new(),
    }
}

/// The revision before a commit that ended at `revision`. Its changes took consecutive revisions.
fn revision_before(revision: u64, revisions: &[u64]) -> u64 {
    let mut at = revision;
    while at > 0 && revisions.contains(&at) {
        at -= 1;
    }
    at
}
