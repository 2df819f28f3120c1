//! `Service`: runs the controllers while this replica is the leader.

use std::any::TypeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kube::Client;
use stoa_client::ObjectWatcher;
use stoa_client::transaction::controller_path;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Task;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::clock::{MonotonicClock, wall_time};
use super::fence::{Fence, FenceError};
use super::reviews::{QueuedReview, REVIEWS_MAX, ReviewInbox};
use super::send::Deposed;
use super::{expire, heartbeats, metadata_watch, purge_namespace, send, watch};
use crate::core::{ControllerCore, CoreSettings};
use crate::effect::{BatchId, Effect};
use crate::event::Event;
use crate::model::{Cacheable, OwnerRef};
use crate::object_cache::{KindVisitor, ListWatchEvent, WatchedEvent, follow_all};
use crate::time::UnixMillis;
use crate::write_operation::WriteOperation;

/// Capacity of the core's event channel, sized for a burst of tasks. When it is full, the watches
/// block.
const INBOX_CAPACITY: usize = 4_096;

/// Maximum number of events handled between two steps.
const EVENTS_PER_STEP: usize = 1_024;

/// First batch number used for deleting expired Events. It is far above any batch number that the
/// core uses.
const SWEEP_BATCH_BASE: u64 = 1 << 40;

/// Loading takes longer than this only after a fault, which is no reason to delay the cleanup further.
const CLEANUP_DELAY_MAX: Duration = Duration::from_secs(5);

/// Configuration of the controllers.
#[derive(Clone)]
pub struct Options {
    /// API client, authenticated as `stoa:controllers`.
    pub client: Client,
    /// The current leader's epoch. It fences every write.
    pub epoch: u64,
    /// Time without a heartbeat after which an agent is unreachable.
    pub agent_timeout_ms: u64,
    /// Offer timeout for frameworks that do not set one.
    pub offer_timeout_ms: u64,
    /// Resources that are excluded from fair sharing.
    pub unshared: BTreeSet<String>,
    /// Receives the accepts to check.
    pub reviews: ReviewInbox,
    /// Called after each step with a complete cache, and so at least once a second.
    pub on_step: Arc<dyn Fn() + Send + Sync>,
}

impl Options {
    /// Returns the defaults: an agent timeout of 75 s, as in Mesos, and an offer timeout of 30 s.
    #[must_use]
    pub fn new(client: Client, epoch: u64) -> Self {
        Self {
            client,
            epoch,
            agent_timeout_ms: 75_000,
            offer_timeout_ms: 30_000,
            unshared: BTreeSet::new(),
            reviews: ReviewInbox::default(),
            on_step: Arc::new(|| {}),
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("epoch", &self.epoch)
            .field("agent_timeout_ms", &self.agent_timeout_ms)
            .field("offer_timeout_ms", &self.offer_timeout_ms)
            .field("unshared", &self.unshared)
            .finish_non_exhaustive()
    }
}

/// Why the controllers stopped on their own.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    /// Another replica is the leader.
    #[error(
        "the controllers of epoch {epoch} were superseded: another replica is the leader, or the \
         controllers were restarted"
    )]
    Deposed {
        /// The epoch.
        epoch: u64,
    },
    /// The Lease that fences off earlier runs of the same epoch could not be written.
    #[error("cannot write the controllers' Lease: {message}")]
    FenceFailed {
        /// The server's error message.
        message: String,
    },
    /// A watch or another background task panicked. Without that task, the cache would go stale.
    #[error("a background task of the controllers panicked: {message}")]
    Panicked {
        /// The message of the panic.
        message: String,
    },
}

/// The controllers for one leadership term.
#[derive(Debug)]
pub struct Service {
    options: Options,
}

impl Service {
    /// Creates the controllers for one leadership term.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options }
    }

    /// Runs until `shutdown` is cancelled. All spawned tasks have stopped when it returns.
    ///
    /// # Errors
    /// Fails if a write is rejected because the epoch has ended.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            loop {
                match run_once(&self.options, MonotonicClock::start(), &shutdown).await? {
                    ControllerExit::Stopped => return Ok(()),
                    ControllerExit::ClockStepped => tracing::warn!(
                        epoch = self.options.epoch,
                        "the system clock was stepped; restarting the controllers"
                    ),
                }
            }
        })
    }
}

/// Why a controller run ended without an error.
#[derive(Debug, PartialEq, Eq)]
enum ControllerExit {
    Stopped,
    ClockStepped,
}

/// Performs one controller run: acquires the fence, then runs the event loop.
async fn run_once(
    options: &Options,
    clock: MonotonicClock,
    shutdown: &CancellationToken,
) -> Result<ControllerExit, Error> {
    let epoch = options.epoch;
    // Distinguishes the offers and request ids of this controller run from those of other runs.
    let run_id = wall_time().as_nanosecond().unsigned_abs();
    let now = crate::txn::format_micro_time(clock.now());
    let request_id = request_id(run_id, epoch, BatchId(0));
    let acquired = tokio::select! {
        () = shutdown.cancelled() => return Ok(ControllerExit::Stopped),
        acquired = Fence::acquire(&options.client, epoch, request_id, &now) => acquired,
    };
    let fence = acquired.map_err(|failed| match failed {
        FenceError::Deposed => Error::Deposed { epoch },
        FenceError::Rejected(message) => Error::FenceFailed { message },
    })?;
    let mut runner = ControllerLoop::start(options.clone(), clock, run_id, fence);
    let outcome = runner.run(shutdown).await;
    // In-flight writes are not awaited: the next run's fence rejects them.
    runner.tasks.shutdown().await;
    outcome
}

/// The event loop and the tasks it spawned.
struct ControllerLoop {
    options: Options,
    clock: MonotonicClock,
    core: Box<ControllerCore>,
    events: mpsc::Receiver<Event>,
    reviews: mpsc::Receiver<QueuedReview>,
    inbox: mpsc::Sender<Event>,
    heartbeat_interval: tokio::sync::watch::Sender<Duration>,
    fence: Fence,
    deposed: CancellationToken,
    tasks: JoinSet<()>,
    run_id: u128,
}

impl ControllerLoop {
    fn start(options: Options, clock: MonotonicClock, run_id: u128, fence: Fence) -> Self {
        let (inbox, events) = mpsc::channel(INBOX_CAPACITY);
        let (heartbeat_interval, interval_rx) = tokio::sync::watch::channel(Duration::from_secs(1));
        let mut tasks = JoinSet::new();
        follow_all(&mut WatchSpawner {
            tasks: &mut tasks,
            client: &options.client,
            inbox: &inbox,
            clock: &clock,
        });
        tasks.spawn(heartbeats::poll(
            options.client.clone(),
            options.epoch,
            inbox.clone(),
            interval_rx,
        ));
        let mut core = ControllerCore::new(CoreSettings {
            epoch: options.epoch,
            run: u64::try_from(run_id / 1_000_000).unwrap_or(0),
            agent_timeout_ms: options.agent_timeout_ms,
            offer_timeout_ms: options.offer_timeout_ms,
        });
        core.require_heartbeat_reports();
        let unshared = options.unshared.clone();
        core.allocator.shares_mut().exclude(unshared);
        let deposed = CancellationToken::new();
        Self {
            reviews: options.reviews.open(),
            options,
            clock,
            core: Box::new(core),
            events,
            inbox,
            heartbeat_interval,
            fence,
            deposed,
            tasks,
            run_id,
        }
    }

    async fn run(&mut self, shutdown: &CancellationToken) -> Result<ControllerExit, Error> {
        let mut wake_at: Option<UnixMillis> = None;
        let mut loading_since = Some(self.clock.now());
        let mut batch = Vec::with_capacity(EVENTS_PER_STEP);
        loop {
            let mut first_review = None;
            let timer = sleep_until(wake_at, &self.clock);
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(ControllerExit::Stopped),
                () = self.deposed.cancelled() => return Err(Error::Deposed { epoch: self.options.epoch }),
                Some(joined) = self.tasks.join_next() => match joined {
                    Ok(()) => continue,
                    Err(panic) => return Err(Error::Panicked { message: panic.to_string() }),
                },
                count = self.events.recv_many(&mut batch, EVENTS_PER_STEP) => {
                    assert!(count > 0, "the loop holds a sender itself");
                }
                Some(review) = self.reviews.recv() => first_review = Some(review),
                () = timer => batch.push(Event::Tick),
            }
            if loading_since.is_some() && batch.len() == EVENTS_PER_STEP {
                // A watch that has waited for the inbox parses its next page meanwhile.
                watch::yield_to_woken().await;
            }
            if self.clock.was_stepped() {
                return Ok(ControllerExit::ClockStepped);
            }
            let now = self.clock.now();
            for event in batch.drain(..) {
                self.core.handle(event, now.ms());
            }
            // A stream of events must not keep reviews waiting.
            let queued = std::iter::from_fn(|| self.reviews.try_recv().ok());
            let reviews = first_review.into_iter().chain(queued).take(REVIEWS_MAX);
            for review in Vec::from_iter(reviews) {
                review(&mut self.core, now);
            }
            let step = self.core.step(now.ms());
            if self.core.is_synced(now) {
                (self.options.on_step)();
                if let Some(since) = loading_since.take() {
                    self.start_cleanup((now - since).as_duration());
                }
            }
            wake_at = step.wake_ms.map(UnixMillis::from_ms);
            for effect in step.effects {
                self.perform(effect);
            }
        }
    }

    /// Starts the garbage collector's watches and the expiry of Events. They read every Pod and every
    /// Event, so the work that has waited for this leader first gets as much time as loading took.
    fn start_cleanup(&mut self, load_time: Duration) {
        let client = &self.options.client;
        let epoch = self.options.epoch;
        let run_id = self.run_id;
        let sweep_id = move |number| request_id(run_id, epoch, BatchId(SWEEP_BATCH_BASE + number));
        for cleanup in [
            metadata_watch::watch_all(client.clone(), self.inbox.clone()).boxed(),
            expire::sweep(
                client.clone(),
                self.fence.clone(),
                self.inbox.clone(),
                sweep_id,
            )
            .boxed(),
        ] {
            self.tasks.spawn(async move {
                tokio::time::sleep(load_time.min(CLEANUP_DELAY_MAX)).await;
                cleanup.await;
            });
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Submit(batch, operations) => self.submit(batch, operations),
            Effect::VerifyOwners(owners) => self.verify(owners),
            Effect::PurgeNamespace(namespace) => self.purge_namespace(namespace),
            // Cannot fail: the heartbeat poller outlives this loop.
            Effect::SetHeartbeatInterval(interval) => {
                _ = self.heartbeat_interval.send(interval.as_duration())
            }
        }
    }

    fn submit(&mut self, batch: BatchId, operations: Arc<[WriteOperation]>) {
        let client = self.options.client.clone();
        let epoch = self.options.epoch;
        let fence = self.fence.clone();
        let inbox = self.inbox.clone();
        let deposed = self.deposed.clone();
        let request_id = request_id(self.run_id, epoch, batch);
        let path = controller_path(self.core.avoids_slow_webhooks(batch));
        self.tasks.spawn(async move {
            match send::submit_to(&client, &path, fence.guards(), request_id, &operations).await {
                Ok(response) => {
                    // If the channel is closed, the loop has ended and the response is not needed.
                    inbox
                        .send(Event::BatchCompleted(batch, response))
                        .await
                        .ok();
                }
                Err(Deposed) => deposed.cancel(),
            }
        });
    }

    fn verify(&mut self, owners: Vec<OwnerRef>) {
        let client = self.options.client.clone();
        let inbox = self.inbox.clone();
        self.tasks.spawn(async move {
            let seen = metadata_watch::verify_owners(&client, owners).await;
            inbox.send(Event::OwnersVerified(seen)).await.ok();
        });
    }

    fn purge_namespace(&mut self, namespace: String) {
        let client = self.options.client.clone();
        let inbox = self.inbox.clone();
        self.tasks.spawn(async move {
            let left = purge_namespace::purge(&client, &namespace).await;
            inbox
                .send(Event::NamespacePurged(namespace, left))
                .await
                .ok();
        });
    }
}

/// Spawns a watch for each kind.
struct WatchSpawner<'a> {
    tasks: &'a mut JoinSet<()>,
    client: &'a Client,
    inbox: &'a mpsc::Sender<Event>,
    clock: &'a MonotonicClock,
}

impl KindVisitor for WatchSpawner<'_> {
    fn follow<T: Cacheable>(&mut self, wrap: fn(ListWatchEvent<T::Kind>) -> WatchedEvent) {
        if TypeId::of::<T::Kind>() == TypeId::of::<Task>() {
            let watch =
                watch::watch_tasks(self.client.clone(), self.inbox.clone(), self.clock.clone());
            self.tasks.spawn(watch);
            return;
        }
        let objects = ObjectWatcher::all(self.client, watch::BACKOFF);
        let wrap = move |seen| Event::Watched(wrap(seen));
        self.tasks.spawn(watch::watch_kind(
            objects,
            wrap,
            self.inbox.clone(),
            Duration::ZERO,
        ));
    }
}

/// Returns a UUID that is unique to this batch of this run.
fn request_id(run: u128, epoch: u64, batch: BatchId) -> String {
    let time = u64::try_from(run & u128::from(u64::MAX)).unwrap_or(u64::MAX);
    format!(
        "{:08x}-{:04x}-8{:03x}-8{:03x}-{:04x}{:08x}",
        time >> 32,
        (time >> 16) & 0xffff,
        time & 0xfff,
        epoch & 0xfff,
        (batch.0 >> 32) & 0xffff,
        batch.0 & 0xffff_ffff,
    )
}

async fn sleep_until(wake_at: Option<UnixMillis>, clock: &MonotonicClock) {
    match wake_at {
        // Sleep at least 1 ms, so that an overdue timer cannot cause a busy loop.
        Some(at) => {
            let delay = at.saturating_since(clock.now()).max(Span::from_ms(1));
            tokio::time::sleep(delay.as_duration()).await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
