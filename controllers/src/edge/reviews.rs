//! `ReviewInbox`: passes the accepts that servers are about to commit to the running allocator.

use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use manifests::accept::{LaunchReview, LaunchVerdict};
use tokio::sync::{mpsc, oneshot};

/// Further reviews wait in their requests.
pub(super) const REVIEWS_MAX: usize = 64;

pub(super) type QueuedReview = (LaunchReview, oneshot::Sender<LaunchVerdict>);

/// The way to whichever run of the controllers is current. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ReviewInbox(Arc<Mutex<Option<mpsc::Sender<QueuedReview>>>>);

impl ReviewInbox {
    /// Returns the allocator's verdict, which is `Unavailable` if none runs.
    #[must_use]
    pub fn review(&self, review: LaunchReview) -> BoxFuture<'static, LaunchVerdict> {
        let sender = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let verdict = async move {
            let (respond, response) = oneshot::channel();
            sender?.send((review, respond)).await.ok()?;
            response.await.ok()
        };
        Box::pin(async move { verdict.await.unwrap_or(LaunchVerdict::Unavailable) })
    }

    /// Directs further reviews to a new run.
    pub(super) fn open(&self) -> mpsc::Receiver<QueuedReview> {
        let (sender, receiver) = mpsc::channel(REVIEWS_MAX);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }
}
