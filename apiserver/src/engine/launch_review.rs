//! Has the leader's allocator check what a plan launches (decision 071), and score offers (decision 072).

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use stoa_manifests::accept::{LaunchReview, LaunchVerdict, PlacementScores};
use stoa_manifests::codec;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;

use super::ApiEngine;
use super::write::{ReplanReason, WriteJob};

/// These distinguish a review and a request for scores from the other requests to the leader.
const PREFIX: &[u8] = b"review ";
const SCORES_PREFIX: &[u8] = b"scores ";
const ALL_SCORES_PREFIX: &[u8] = b"all-scores ";

/// Passes a review to the allocator of this process.
pub type LaunchReviewer =
    Box<dyn Fn(LaunchReview) -> BoxFuture<'static, LaunchVerdict> + Send + Sync>;

/// Passes a request for scores to the allocator of this process.
pub type ScoreSource =
    Box<dyn Fn(ScoreRequest<'_>) -> BoxFuture<'static, Option<PlacementScores>> + Send + Sync>;

/// A request for the scores of a framework.
#[derive(Clone, Copy, Debug)]
pub struct ScoreRequest<'a> {
    /// The framework's namespace.
    pub namespace: &'a str,
    /// The framework's name.
    pub name: &'a str,
    /// Whether the scores cover all agents with free capacity, and not only those of its offers.
    pub all_agents: bool,
}

impl<'a> ScoreRequest<'a> {
    fn encode(self) -> Bytes {
        let prefix = if self.all_agents {
            ALL_SCORES_PREFIX
        } else {
            SCORES_PREFIX
        };
        let key = format!("{}/{}", self.namespace, self.name);
        [prefix, key.as_bytes()].concat().into()
    }

    fn decode(payload: &'a [u8]) -> Option<Self> {
        let of_all = payload.strip_prefix(ALL_SCORES_PREFIX);
        let key = of_all.or_else(|| payload.strip_prefix(SCORES_PREFIX))?;
        let (namespace, name) = str::from_utf8(key).ok()?.split_once('/')?;
        Some(Self {
            namespace,
            name,
            all_agents: of_all.is_some(),
        })
    }
}

/// This server's connection to its allocator. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LocalAllocator(Arc<OnceLock<(LaunchReviewer, ScoreSource)>>);

impl std::fmt::Debug for LocalAllocator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalAllocator")
    }
}

impl LocalAllocator {
    pub(crate) fn connect(&self, reviewer: LaunchReviewer, scores: ScoreSource) {
        self.0.get_or_init(|| (reviewer, scores));
    }

    /// Responds to another replica. Returns `None` if the request is not for the allocator.
    pub(crate) fn serve(&self, payload: &[u8]) -> Option<BoxFuture<'static, Bytes>> {
        if let Some(request) = ScoreRequest::decode(payload) {
            let pending = self.0.get().map(|(_, source)| source(request))?;
            let encode = |scores| serde_json::to_vec(&scores).ok();
            return Some(Box::pin(async move {
                pending.await.and_then(encode).unwrap_or_default().into()
            }));
        }
        let review = codec::from_slice(payload.strip_prefix(PREFIX)?).ok();
        let pending = self
            .0
            .get()
            .zip(review)
            .map(|((reviewer, _), review)| reviewer(review));
        Some(Box::pin(async move {
            let verdict = match pending {
                Some(pending) => pending.await,
                None => LaunchVerdict::Unavailable,
            };
            serde_json::to_vec(&verdict)
                .expect("a verdict is plain data")
                .into()
        }))
    }
}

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
