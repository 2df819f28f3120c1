//! This server's connection to its allocator, and the requests that other servers send to it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use stoa_manifests::accept::{LaunchReview, LaunchVerdict, PlacementScores};
use stoa_manifests::codec;

/// These distinguish a review and a request for scores from the other requests to the leader.
pub(super) const PREFIX: &[u8] = b"review ";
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
    pub(super) fn encode(self) -> Bytes {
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
pub(crate) struct LocalAllocator(pub(super) Arc<OnceLock<(LaunchReviewer, ScoreSource)>>);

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
