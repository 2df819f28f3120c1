//! Responses that are computed from many objects, and computed again when those change: views and
//! the overview. All their work runs on blocking threads, and none of it on the write path.

mod index_cache;
mod key_feed;

use std::sync::Arc;
use std::time::Duration;

use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use tokio::sync::Semaphore;

use crate::fair::FairQueueLimits;
use crate::flow_control::RequestLimiter;
use crate::overview::agents::AgentIndex;
use crate::overview::pools::PoolIndex;
use crate::overview::tasks::TaskSums;
use crate::view::ViewQuery;
use crate::view::index::ViewIndex;
pub(crate) use index_cache::{IndexCache, SharedIndex, served_items};
pub(crate) use key_feed::KeyFeed;

/// How many views and overviews may be open. A page of the console has about four.
const OPEN_MAX: FairQueueLimits = FairQueueLimits {
    permits: 1_024,
    flow_permits: 128,
    waiting: 0,
    flow_waiting: 0,
};

/// Views and overviews share half of the cores, so that writes have the others, up to this many.
const THREADS_MAX: usize = 4;

/// What all views and overviews of a server share.
#[derive(Debug)]
pub(crate) struct LiveState {
    views: IndexCache<ViewIndex>,
    pub(crate) tasks: IndexCache<TaskSums>,
    pub(crate) agents: IndexCache<AgentIndex>,
    pub(crate) pools: IndexCache<PoolIndex>,
    pub(crate) open: Arc<RequestLimiter>,
    threads: Arc<Semaphore>,
    /// For work that may wait for a conversion webhook.
    webhook_threads: Arc<Semaphore>,
}

impl Default for LiveState {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            views: IndexCache::default(),
            tasks: IndexCache::default(),
            agents: IndexCache::default(),
            pools: IndexCache::default(),
            open: RequestLimiter::new(OPEN_MAX, Duration::ZERO),
            threads: Arc::new(Semaphore::new((cores / 2).clamp(1, THREADS_MAX))),
            webhook_threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }
}

impl LiveState {
    /// Returns the index of a view.
    pub(crate) fn open_view(
        &self,
        resource: &Arc<ResourceDescriptor>,
        namespace: Option<&str>,
        query: &ViewQuery,
    ) -> Arc<SharedIndex<ViewIndex>> {
        let empty = || ViewIndex::new(Arc::clone(resource), query.clone());
        self.views
            .open((resource, namespace), &format!("{query:?}"), empty)
    }

    /// Runs a short piece of work on a blocking thread. Pieces run in the order of their arrival, so
    /// a large index that is being built delays others by one batch at most.
    ///
    /// # Errors
    /// 500 if the work panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        resource: &ResourceDescriptor,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let threads = match resource.webhook() {
            Some(_) => &self.webhook_threads,
            None => &self.threads,
        };
        let permit = Arc::clone(threads).acquire_owned().await;
        let done = tokio::task::spawn_blocking(move || (work(), permit).0);
        done.await.map_err(StatusError::internal)
    }
}
