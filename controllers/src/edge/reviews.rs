//! `ReviewInbox`: passes the accepts that servers are about to commit, and requests for scores, to the running allocator.

use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use stoa_manifests::accept::{LaunchReview, LaunchVerdict, PlacementScores};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::core::{ControllerCore, ScoreScope};
use crate::model::ObjectKey;
use crate::time::UnixMillis;

/// Further reviews wait in their requests.
pub(super) const REVIEWS_MAX: usize = 64;

/// Is called with the core and the time.
pub(super) type QueuedReview = Box<dyn FnOnce(&mut ControllerCore, UnixMillis) + Send>;

/// The way to whichever run of the controllers is current. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ReviewInbox {
    sender: Arc<Mutex<Option<mpsc::Sender<QueuedReview>>>>,
    /// Queues one request for scores at a time, so that many cannot delay accepts or allocation. It holds the
    /// earliest time for the next one.
    scoring: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl ReviewInbox {
    /// Returns the allocator's verdict, which is `Unavailable` if none runs.
    pub fn review(&self, review: LaunchReview) -> BoxFuture<'static, LaunchVerdict> {
        let verdict = self
            .clone()
            .call(|core, now| core.review_launch(review, now));
        Box::pin(async move { verdict.await.unwrap_or(LaunchVerdict::Unavailable) })
    }

    /// Returns a framework's scores, if an allocator runs.
    pub fn score(
        &self,
        namespace: &str,
        name: &str,
        scope: ScoreScope,
    ) -> BoxFuture<'static, Option<PlacementScores>> {
        let key = ObjectKey::new(namespace, name);
        let inbox = self.clone();
        Box::pin(async move {
            let mut next_at = Arc::clone(&inbox.scoring).lock_owned().await;
            if let Some(at) = next_at.filter(|at| *at > Instant::now()) {
                sleep_until(at).await;
            }
            // The turn moves into the call, so a client that disconnects does not end it early.
            let score = move |core: &mut ControllerCore, now| {
                let started = Instant::now();
                let scores = core.scores(&key, scope, now);
                // Scores get at most half of the allocator's time, however large the cluster is.
                *next_at = Some(Instant::now() + started.elapsed());
                scores
            };
            inbox.call(score).await?
        })
    }

    async fn call<T: Send + 'static>(
        self,
        run: impl FnOnce(&mut ControllerCore, UnixMillis) -> T + Send + 'static,
    ) -> Option<T> {
        let sender = self
            .sender
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()?;
        let (respond, response) = oneshot::channel();
        // If a review has timed out, its offer is rescinded like that of any accept that never commits.
        let queued: QueuedReview = Box::new(|core, now| _ = respond.send(run(core, now)));
        sender.send(queued).await.ok()?;
        response.await.ok()
    }

    /// Directs further reviews to a new run.
    pub(super) fn open(&self) -> mpsc::Receiver<QueuedReview> {
        let (sender, receiver) = mpsc::channel(REVIEWS_MAX);
        *self.sender.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }
}
