//! `FrameworkStream`: the event stream of a subscribed framework. It watches the framework's
//! objects and executes the session's effects.

mod acknowledgements;
mod offers;
mod writes;

use std::iter;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kube::Client;
use serde_json::{Value, json};
use stoa_client::Api;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher, Reflector};
use stoa_manifests::kinds::{Framework, Offer, Task};
use stoa_mesos_listener::RecordSender;
use stoa_mesos_types::message::FrameworkInfo;
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::offers::{AgentAddressCache, on_offer_changes};
pub(super) use self::writes::kill;
use self::writes::{SessionWrite, run_writes};
use super::agent_watch::AgentWatch;
use super::now_ms;
use super::subresources::{Dequeue, SubresourceClient};
use crate::auth::MesosCaller;
use crate::scheduler::events;
use crate::scheduler::session::{MaintenanceWindowsByAgent, SchedulerSession, SessionEffect};

/// Maximum number of queued API writes. When the queue is full, a write is dropped. It is requested
/// again when the event that caused it is resent.
const QUEUED_WRITES_MAX: usize = 8_192;

/// How long the stream stays open after an ERROR event. If it closed at once, clients would
/// reconnect immediately.
const ERROR_LINGER: Duration = Duration::from_secs(3);

/// How long the stream stays open after the response to TEARDOWN. A client that sees the end of the
/// stream first subscribes again, and gets an ERROR event.
const TEARDOWN_LINGER: Duration = Duration::from_millis(500);

/// After a framework resubscribes, its status updates are delayed until the first offer is sent,
/// but for at most this long.
const FIRST_OFFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of offers in one event.
const OFFER_BATCH_MAX: usize = 128;

/// Maximum backoff between watch attempts.
const BACKOFF_MAX_MS: u64 = 1_000;

/// The event stream of a subscribed framework.
#[derive(Debug)]
pub(crate) struct FrameworkStream {
    /// Namespace of the framework.
    pub namespace: String,
    /// Name of the Framework.
    pub framework: String,
    /// The framework's Mesos id.
    pub id: String,
    /// The value of the `Mesos-Stream-Id` header.
    pub stream: String,
    /// The caller that subscribed.
    pub caller: MesosCaller,
    format: MesosWireFormat,
    session: Mutex<SchedulerSession>,
    sender: RecordSender,
    writes: mpsc::Sender<SessionWrite>,
    /// The removals of updates and messages that are not stored yet.
    pending_removals: TaskTracker,
    /// Cancelled once the session has seen the initial list of tasks.
    tasks_synced: CancellationToken,
    /// Cancelled once the last event has been sent.
    ended: CancellationToken,
    /// True while the framework's TEARDOWN is being written. No event may follow that call.
    is_muted: AtomicBool,
}

/// The parameters of a new stream.
pub(super) struct FrameworkStreamParams {
    pub(super) namespace: String,
    pub(super) framework: String,
    pub(super) stream: String,
    pub(super) caller: MesosCaller,
    pub(super) format: MesosWireFormat,
    pub(super) info: FrameworkInfo,
    pub(super) acknowledged: u64,
}

impl FrameworkStream {
    pub(super) fn new(
        params: FrameworkStreamParams,
        sender: RecordSender,
    ) -> (Arc<Self>, mpsc::Receiver<SessionWrite>) {
        let (writes, waiting) = mpsc::channel(QUEUED_WRITES_MAX);
        let session = SchedulerSession::new(&params.stream, &params.info)
            .with_acknowledged(params.acknowledged);
        let stream = Self {
            session: Mutex::new(session),
            id: params.info.id.unwrap_or_default().0,
            is_muted: AtomicBool::new(false),
            namespace: params.namespace,
            framework: params.framework,
            stream: params.stream,
            caller: params.caller,
            format: params.format,
            sender,
            writes,
            pending_removals: TaskTracker::new(),
            tasks_synced: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        (Arc::new(stream), waiting)
    }

    /// Calls `update` on the session and executes the resulting effects.
    pub(crate) fn update_session<O: IntoIterator<Item = SessionEffect>>(
        &self,
        update: impl FnOnce(&mut SchedulerSession) -> O,
    ) {
        // Hold the lock while sending, so that events go out in the order in which they were
        // produced.
        let mut session = self.lock_session();
        for effect in update(&mut session) {
            self.execute_effect(effect);
        }
    }

    /// Reads from the session.
    pub(crate) fn with_session<T>(&self, read: impl FnOnce(&SchedulerSession) -> T) -> T {
        read(&self.lock_session())
    }

    fn lock_session(&self) -> MutexGuard<'_, SchedulerSession> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn execute_effect(&self, effect: SessionEffect) {
        let write = match effect {
            SessionEffect::Send(event) => return self.send_event(&event),
            SessionEffect::End(event) => {
                self.send_event(&event);
                return self.ended.cancel();
            }
            SessionEffect::Close => return self.ended.cancel(),
            SessionEffect::RemoveUpdate { task, uuid } => SessionWrite::Dequeue(Dequeue {
                task,
                list: "updates",
                field: "uuid",
                value: uuid,
                _pending: self.pending_removals.token(),
            }),
            SessionEffect::Delivered { task, message_id } => SessionWrite::Dequeue(Dequeue {
                task,
                list: "outbox",
                field: "id",
                value: message_id,
                _pending: self.pending_removals.token(),
            }),
            SessionEffect::Kill(task) => SessionWrite::Kill(task),
            SessionEffect::MarkConnected(version) => SessionWrite::MarkConnected {
                framework: self.framework.clone(),
                version,
            },
        };
        self.queue_write(write);
    }

    fn queue_write(&self, write: SessionWrite) {
        if let Err(error) = self.writes.try_send(write) {
            tracing::warn!(framework = self.framework, %error, "cannot queue a write; it will be retried later");
        }
    }

    /// Sends an event, unless the stream has ended.
    pub(crate) fn send_event(&self, event: &Value) {
        if self.ended.is_cancelled() || self.is_muted.load(Ordering::SeqCst) {
            return;
        }
        if !self.is_permitted() {
            return self.close();
        }
        let message = wire::encode(MesosMessageType::SchedulerEvent, self.format, event);
        // A send error can be ignored, because `run` detects that the stream has closed.
        _ = self.sender.send(Bytes::from(wire::record(&message)));
    }

    fn is_permitted(&self) -> bool {
        authorize(&self.caller, &self.framework).is_ok()
    }

    /// Ends the stream with an ERROR event, for example when a new subscription replaces it.
    pub(crate) fn end_with_error(&self, message: &str) {
        self.send_event(&events::error(message));
        self.ended.cancel();
    }

    /// Ends the stream without an ERROR event, because many clients would not resubscribe after
    /// one.
    pub(crate) fn close(&self) {
        self.ended.cancel();
        self.sender.close();
    }

    /// Runs the write that ends the framework at its own request, and ends the stream if it
    /// succeeds. The watches may see the write before its response arrives.
    pub(super) async fn tear_down(
        &self,
        write: impl Future<Output = kube::Result<()>>,
    ) -> kube::Result<()> {
        self.update_session(|session| {
            session.on_teardown_call();
            self.is_muted.store(true, Ordering::SeqCst);
            None
        });
        let unmute = |_: &kube::Error| self.is_muted.store(false, Ordering::SeqCst);
        write.await.inspect_err(unmute)?;
        self.ended.cancel();
        let sender = self.sender.clone();
        tokio::spawn(async move {
            tokio::time::sleep(TEARDOWN_LINGER).await;
            sender.close();
        });
        Ok(())
    }

    /// Waits for the initial list of the framework's tasks. A framework reconciles as soon as it
    /// resubscribes. Without the list, its tasks could be reported as lost, and it would launch
    /// them again.
    pub(crate) async fn wait_for_task_list(&self) {
        tokio::select! {
            () = self.tasks_synced.cancelled() => {}
            () = self.ended.cancelled() => {}
        }
    }

    /// Handles a list-watch update for the framework's tasks.
    fn on_task_change(&self, change: ListWatchUpdate<Task>) {
        match change {
            ListWatchUpdate::Reset => self.update_session(|session| {
                session.start_task_list();
                None
            }),
            ListWatchUpdate::Item(task) => {
                self.update_session(|session| session.on_task(&task, now_ms()))
            }
            ListWatchUpdate::Deleted(task) => {
                let name = task.metadata.name.unwrap_or_default();
                self.update_session(|session| session.on_task_deleted(&name));
            }
            ListWatchUpdate::Synced(_) => {
                self.update_session(SchedulerSession::finish_task_list);
                self.tasks_synced.cancel();
            }
        }
    }

    /// Called once per second.
    fn tick(&self, windows: &MaintenanceWindowsByAgent) {
        self.update_session(|session| session.tick(now_ms()));
        let framework = json!({"value": self.id});
        self.update_session(|session| session.update_inverse_offers(&framework, windows, now_ms()));
    }

    /// Returns true until the stream has ended.
    #[must_use]
    pub(crate) fn is_open(&self) -> bool {
        !self.ended.is_cancelled()
    }
}

/// Serves the stream until the client disconnects or a new subscription replaces it.
pub(super) async fn run(
    stream: Arc<FrameworkStream>,
    writes: mpsc::Receiver<SessionWrite>,
    mut agents: AgentWatch,
    client: Client,
    stop: CancellationToken,
) {
    let subresources = SubresourceClient::new(client.clone(), &stream.namespace);
    // The writer exits after the stream is dropped and all queued writes are done.
    tokio::spawn(run_writes(
        subresources.clone(),
        Api::namespaced(stream.caller.client.clone(), &stream.namespace),
        Api::namespaced(client.clone(), &stream.namespace),
        writes,
    ));
    tokio::select! {
        () = stream.sender.closed() => {}
        () = stop.cancelled() => {}
        () = stream.caller.access_ended(|| stream.is_permitted()) => stream.close(),
        () = watch_objects(&stream, &agents.windows, &client) => {}
        () = stream.record_acknowledgements(&subresources) => {}
        () = report_losses(&stream, &mut agents.losses) => {}
    }
    let was_ended = stream.ended.is_cancelled();
    stream.ended.cancel();
    if was_ended {
        let sender = stream.sender.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = stop.cancelled() => {}
                () = tokio::time::sleep(ERROR_LINGER) => {}
            }
        });
    }
}

/// Sends FAILURE for each lost agent, until the server stops.
async fn report_losses(stream: &FrameworkStream, losses: &mut broadcast::Receiver<String>) {
    loop {
        match losses.recv().await {
            Ok(agent) => stream.send_event(&events::agent_lost(&agent)),
            // Mesos does not guarantee the delivery of this event either.
            Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

/// Watches the framework, its tasks and its offers until the session ends.
async fn watch_objects(
    stream: &FrameworkStream,
    windows: &watch::Receiver<Arc<MaintenanceWindowsByAgent>>,
    client: &Client,
) {
    let namespace = Some(stream.namespace.as_str());
    let framework = &stream.framework;
    let own = format!("spec.framework={framework}");
    let backoff = Backoff::exponential(20, BACKOFF_MAX_MS);
    let mut tasks = ObjectWatcher::<Task>::selected(client, namespace, &own, backoff);
    let mut offers = ObjectWatcher::<Offer>::selected(client, namespace, &own, backoff);
    let named = format!("metadata.name={framework}");
    let mut frameworks = ObjectWatcher::<Framework>::selected(client, namespace, &named, backoff);
    let mut addresses = AgentAddressCache::new(client.clone());
    let mut known_framework = Reflector::default();
    let mut known_offers = Reflector::default();
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let period = Duration::from_secs(u64::from(events::HEARTBEAT_INTERVAL_S));
    let mut heartbeat = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    let mut hold_timer = std::pin::pin!(tokio::time::sleep(FIRST_OFFER_TIMEOUT));
    let mut holds_updates = true;
    loop {
        tokio::select! {
            () = stream.ended.cancelled() => return,
            () = &mut hold_timer, if holds_updates => {
                holds_updates = false;
                stream.update_session(|session| session.release_updates(now_ms()));
            }
            _ = heartbeat.tick() => stream.send_event(&events::heartbeat()),
            _ = tick.tick() => stream.tick(&windows.borrow()),
            change = frameworks.next_retrying() => {
                known_framework.apply(&change, |_| Some(()));
                if let ListWatchUpdate::Item(framework) = change {
                    stream.update_session(|session| session.on_framework(&framework));
                    stream.update_session(|session| session.on_operation_results(&framework, now_ms()));
                } else if known_framework.is_synced() && known_framework.records().is_empty() {
                    stream.update_session(|session| Some(session.on_removed()));
                }
            }
            change = tasks.next_retrying() => stream.on_task_change(change),
            change = offers.next_retrying() => {
                let more = iter::from_fn(|| offers.try_next());
                let changes = Vec::from_iter(iter::once(change).chain(more).take(OFFER_BATCH_MAX));
                on_offer_changes(stream, changes, &mut known_offers, &mut addresses).await;
            }
        }
    }
}

/// Checks that the caller has the permissions that a subscription and its calls need.
///
/// After this check, the server uses its own client to read the framework's objects and to record
/// the framework's connection and acknowledgements. Both are stored in statuses that users may not
/// write.
pub(super) fn authorize(caller: &MesosCaller, framework: &str) -> Result<(), String> {
    caller.require("update", "frameworks", framework)?;
    caller.require("watch", "frameworks", framework)?;
    caller.require("watch", "tasks", "")?;
    caller.require("watch", "offers", "")
}
