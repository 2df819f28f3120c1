//! Responses that are computed from many objects, and computed again when those change: views and
//! the overview. All their work runs on blocking threads, and none of it on the write path.

mod index_cache;
mod key_feed;
pub(crate) mod prefetch;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::auth::reauthorizer::ReauthorizationGuard;
use super::context::ApiContext;
use super::handlers::resources::RequestInfo;
use super::handlers::watch;
use super::transport::{response, websocket};
use crate::fair::FairQueueLimits;
use crate::flow_control::{RequestLimiter, current, flow_name};
use crate::overview::agents::AgentIndex;
use crate::overview::pools::PoolIndex;
use crate::overview::tasks::TaskSums;
use crate::view::ViewQuery;
use crate::view::index::ViewIndex;
pub(crate) use index_cache::{IndexCache, SharedIndex, served_items};
pub(crate) use key_feed::KeyFeed;

/// The shortest time between two messages of a watch.
const INTERVAL: Duration = Duration::from_millis(100);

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
    /// Starts `prefetch.rs`.
    pub(crate) console_used: Notify,
    open: Arc<RequestLimiter>,
    threads: Arc<Semaphore>,
    /// For work that may wait for a conversion webhook.
    webhook_threads: Arc<Semaphore>,
}

/// A response that can be computed again.
pub(crate) trait LiveSource: Send + 'static {
    /// Returns the next line, or `None` if it has nothing new. The first call returns a line.
    fn next_line(&mut self) -> impl Future<Output = Result<Option<Bytes>, StatusError>> + Send;

    /// Completes when there may be something new.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

impl Default for LiveState {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            views: IndexCache::default(),
            tasks: IndexCache::default(),
            agents: IndexCache::default(),
            pools: IndexCache::default(),
            console_used: Notify::new(),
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

/// Responds with the first line of a source, and for a watch with all further ones. A watch also
/// ends, without an error, when the permission of one of `guards` is lost.
///
/// # Errors
/// 429 if too many are open, or the error of the first line.
pub(crate) async fn respond<S: LiveSource>(
    context: &Arc<ApiContext>,
    (info, request): (RequestInfo, Request),
    guards: Vec<ReauthorizationGuard>,
    open: impl FnOnce() -> S,
) -> Result<Response, StatusError> {
    let is_watch = info.verb == "watch";
    let upgrade = is_watch.then(|| websocket::upgrade_request(&request));
    let upgrade = upgrade.transpose()?.flatten();
    let permit = if is_watch {
        Some(context.watches.try_acquire(flow_name(&info.user))?)
    } else {
        current::acquire_permit().await?
    };
    let permits = (
        permit,
        context.live.open.try_acquire(flow_name(&info.user))?,
    );
    let mut source = open();
    let late = |_elapsed| StatusError::timeout("the request took too long; try it again");
    let first = timeout(context.limits.request_timeout, source.next_line()).await;
    let first = first.map_err(late)??.unwrap_or_default();
    if !is_watch {
        return Ok(response::bytes(
            200,
            response::JSON,
            current::charge_response(first),
        ));
    }
    // A task of its own is always polled. A body is not, and must not hold a lock that others need.
    let (sender, mut lines) = mpsc::channel(1);
    let shutdown = context.shutdown.clone();
    let duration = watch::duration(&info.params);
    tokio::spawn(async move {
        tokio::select! {
            _ended = send_lines(first, source, &sender) => {}
            () = sender.closed() => {}
            () = shutdown.cancelled() => {}
            () = tokio::time::sleep(duration) => {}
        }
        drop(permits);
    });
    let lines = futures::stream::poll_fn(move |cx| {
        lines
            .poll_recv(cx)
            .map(|line| line.map(Ok::<_, Infallible>))
    });
    let wrap = |body, guard: ReauthorizationGuard| Body::new(guard.wrap(body, |_| Bytes::new()));
    let body = guards
        .into_iter()
        .fold(current::fair_body(Body::from_stream(lines)), wrap);
    let body = context
        .reauthorizer
        .register(info.grant)
        .wrap(body, watch::encoder::error);
    let response = response::bytes(200, response::JSON, Body::new(body));
    Ok(match upgrade {
        Some(upgrade) => upgrade.serve(response, context.limits.header_timeout),
        None => response,
    })
}

/// Sends lines until one fails or the client is gone. A slow client gets fewer lines, not a queue.
async fn send_lines(
    first: Bytes,
    mut source: impl LiveSource,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    sender.send(first).await.ok()?;
    loop {
        source.changed().await;
        let slot = sender.reserve().await.ok()?;
        let started = Instant::now();
        match source.next_line().await {
            Ok(Some(line)) => slot.send(line),
            Ok(None) => drop(slot),
            Err(failure) => {
                slot.send(watch::encoder::error(&failure));
                return None;
            }
        }
        sleep_until(started + INTERVAL).await;
    }
}
