//! Has the leader's allocator check what a plan launches (decision 071), and score offers (decision 072).

use bytes::Bytes;
use stoa_manifests::accept::LaunchVerdict;
use stoa_manifests::codec;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;

use super::ApiEngine;
use super::local_allocator::{PREFIX, ScoreRequest};
use super::write::{ReplanReason, WriteJob};

impl ApiEngine {
    /// Returns a framework's `PlacementScores` as JSON.
    ///
    /// # Errors
    /// 503 without an allocator that has them.
    pub(crate) async fn scores(&self, request: ScoreRequest<'_>) -> Result<Bytes, StatusError> {
        let response = self.store.call_leader(request.encode()).await?;
        if response.is_empty() {
            return Err(StatusError::unavailable(
                "the leader's allocator has no scores yet; try again",
            ));
        }
        Ok(response)
    }

    /// Returns the allocator's verdict on the plan's launches.
    ///
    /// # Errors
    /// 503 without a leader.
    pub(super) async fn review_launches(
        &self,
        job: &WriteJob<'_>,
        staged: &mut StagedTxn,
    ) -> Result<LaunchVerdict, StatusError> {
        let launches = &mut staged.launches;
        launches.review.dry_run = job.request.dry_run;
        let is_leader = self.store.leadership().borrow().is_local;
        if is_leader && let Some((reviewer, _)) = self.allocator.0.get() {
            return Ok(reviewer(std::mem::take(&mut launches.review)).await);
        }
        let mut payload = PREFIX.to_vec();
        serde_json::to_writer(&mut payload, &launches.review).map_err(StatusError::internal)?;
        let response = match self.store.call_leader(payload.into()).await {
            // A review writes nothing, so one that was cut off by a change of leader can be repeated.
            Err(stoa_store::TxnError::Timeout) => return Ok(LaunchVerdict::Unavailable),
            response => response?,
        };
        codec::from_slice(&response).map_err(StatusError::internal)
    }
}

impl WriteJob<'_> {
    /// Prepares an allowed plan for its commit, or returns why it must be planned again.
    ///
    /// # Errors
    /// The refusal.
    pub(crate) fn apply_verdict(
        &mut self,
        staged: &mut StagedTxn,
        verdict: LaunchVerdict,
    ) -> Result<Option<ReplanReason>, StatusError> {
        match verdict {
            LaunchVerdict::Allowed { terms, .. } if terms != self.launch_terms => {
                self.launch_terms = terms;
                Ok(Some(ReplanReason::NewTerms))
            }
            LaunchVerdict::Allowed { epoch, .. } => {
                staged.require_allocator(epoch);
                Ok(None)
            }
            LaunchVerdict::Refused(refusals) => {
                let capped = staged.launches.capped(&refusals);
                if capped.is_empty() {
                    return Err(staged.launches.failure(&refusals));
                }
                self.capped_launches.extend(capped);
                Ok(Some(ReplanReason::CapReached))
            }
            LaunchVerdict::Unavailable => Ok(Some(ReplanReason::NoVerdict)),
        }
    }
}
