//! `FrameworkStream`: the event stream of a subscribed framework. It watches the framework's
//! objects and executes the session's effects.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::{Backoff, ListWatchUpdate, ListWatcher, ObjectSource, chain};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kube::api::{GetParams, Patch, PatchParams};
use kube::{Api, Client};
use manifests::kinds::{Agent, Framework, Offer, Task};
use mesos::wire::{self, MesosMessageType, MesosWireFormat};
use mesos_listener::RecordSender;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::subresources::{SubresourceClient, code};
use super::{now_ms, subscribe};
use crate::auth::MesosCaller;
use crate::scheduler::events;
use crate::scheduler::session::{MaintenanceWindowsByAgent, SchedulerSession, SessionEffect};

/// Maximum concurrent writes per framework.
const WRITE_CONCURRENCY: usize = 32;

/// Maximum queued writes. A write that does not fit is dropped and happens later, when its event is
/// resent.
const QUEUED_WRITES_MAX: usize = 8_192;

/// How long the stream stays open after an ERROR event, because clients would reconnect
/// immediately.
const ERROR_LINGER: Duration = Duration::from_secs(3);

/// After a resubscription, status updates are held back until the first offer, for at most this
/// long.
const OFFERS_FIRST: Duration = Duration::from_secs(2);

/// Maximum backoff between watch attempts.
const BACKOFF_MAX_MS: u64 = 1_000;

/// The event stream of a subscribed framework.
#[derive(Debug)]
pub(crate) struct FrameworkStream {
    /// Namespace of the framework.
    pub namespace: String,
    /// The framework's id.
    pub framework: String,
    /// `Mesos-Stream-Id`.
    pub stream: String,
    /// The caller that subscribed.
    pub caller: MesosCaller,
    format: MesosWireFormat,
    session: Mutex<SchedulerSession>,
    sender: RecordSender,
    writes: mpsc::Sender<SessionWrite>,
    /// Cancelled once the session has seen the initial list of tasks.
    listed: CancellationToken,
    /// Cancelled once the last event has been sent.
    ended: CancellationToken,
}

/// An API write that a session requests.
#[derive(Debug)]
pub(super) enum SessionWrite {
    Dequeue {
        task: String,
        list: &'static str,
        field: &'static str,
        value: String,
    },
    Kill(String),
    /// Marks the framework as connected, if its resourceVersion is unchanged.
    MarkConnected {
        framework: String,
        version: String,
    },
}

/// The parameters of a new stream.
pub(super) struct FrameworkStreamParams {
    pub(super) namespace: String,
    pub(super) framework: String,
    pub(super) stream: String,
    pub(super) caller: MesosCaller,
    pub(super) format: MesosWireFormat,
    pub(super) info: Value,
}

impl FrameworkStream {
    pub(super) fn new(
        opening: FrameworkStreamParams,
        sender: RecordSender,
    ) -> (Arc<Self>, mpsc::Receiver<SessionWrite>) {
        let (writes, waiting) = mpsc::channel(QUEUED_WRITES_MAX);
        let stream = Self {
            session: Mutex::new(SchedulerSession::new(&opening.stream, &opening.info)),
            namespace: opening.namespace,
            framework: opening.framework,
            stream: opening.stream,
            caller: opening.caller,
            format: opening.format,
            sender,
            writes,
            listed: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        (Arc::new(stream), waiting)
    }

    /// Calls `update` on the session and executes the resulting effects.
    pub(crate) fn act<O: IntoIterator<Item = SessionEffect>>(
        &self,
        update: impl FnOnce(&mut SchedulerSession) -> O,
    ) {
        // Hold the lock while sending, so that events go out in the order in which they were
        // produced.
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        for out in update(&mut session) {
            self.perform(out);
        }
    }

    /// Reads from the session.
    pub(crate) fn with_session<T>(&self, read: impl FnOnce(&SchedulerSession) -> T) -> T {
        read(&self.session.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn perform(&self, out: SessionEffect) {
        let write = match out {
            SessionEffect::Send(event) => return self.send_event(&event),
            SessionEffect::End(event) => {
                self.send_event(&event);
                return self.ended.cancel();
            }
            SessionEffect::Acknowledge { task, uuid } => return self.acknowledge(task, uuid),
            SessionEffect::Delivered { task, message_id } => SessionWrite::Dequeue {
                task,
                list: "outbox",
                field: "id",
                value: message_id,
            },
            SessionEffect::Kill(task) => SessionWrite::Kill(task),
            SessionEffect::MarkConnected(version) => SessionWrite::MarkConnected {
                framework: self.framework.clone(),
                version,
            },
        };
        self.put(write);
    }

    /// Records that the framework has acknowledged this status update.
    pub(crate) fn acknowledge(&self, task: String, uuid: String) {
        self.put(SessionWrite::Dequeue {
            task,
            list: "updates",
            field: "uuid",
            value: uuid,
        });
    }

    fn put(&self, write: SessionWrite) {
        if let Err(error) = self.writes.try_send(write) {
            tracing::warn!(framework = self.framework, %error, "cannot queue a write; it will be retried later");
        }
    }

    /// Sends an event, unless the stream has ended.
    pub(crate) fn send_event(&self, event: &Value) {
        if self.ended.is_cancelled() {
            return;
        }
        if !self.is_permitted() {
            return self.close();
        }
        let message = wire::encode(MesosMessageType::SchedulerEvent, self.format, event);
        // `run` detects a closed stream.
        _ = self.sender.send(Bytes::from(wire::record(&message)));
    }

    fn is_permitted(&self) -> bool {
        subscribe::authorize(&self.caller, &self.framework).is_ok()
    }

    /// Ends the stream with an ERROR event, for example when a new subscription replaces it.
    pub(crate) fn end(&self, message: &str) {
        self.send_event(&events::error(message));
        self.ended.cancel();
    }

    /// Ends the stream without an ERROR event, because many clients would not resubscribe after
    /// one.
    pub(crate) fn close(&self) {
        self.ended.cancel();
        self.sender.close();
    }

    /// Waits for the initial list of the framework's tasks. A resubscribing framework reconciles
    /// immediately, and would relaunch any task reported as lost.
    pub(crate) async fn listed(&self) {
        tokio::select! {
            () = self.listed.cancelled() => {}
            () = self.ended.cancelled() => {}
        }
    }

    /// Handles a list-watch update for the framework's tasks.
    fn task(&self, change: ListWatchUpdate<Task>) {
        match change {
            ListWatchUpdate::Reset => self.act(|session| {
                session.start_task_list();
                None
            }),
            ListWatchUpdate::Item(task) => self.act(|session| session.task(&task, now_ms())),
            ListWatchUpdate::Deleted(task) => {
                let name = task.metadata.name.unwrap_or_default();
                self.act(|session| session.task_gone(&name));
            }
            ListWatchUpdate::Synced(_) => {
                self.act(SchedulerSession::finish_task_list);
                self.listed.cancel();
            }
        }
    }

    /// Called once per second.
    fn tick(&self, windows: &MaintenanceWindowsByAgent) {
        self.act(|session| session.tick(now_ms()));
        let framework = json!({"value": self.framework});
        self.act(|session| session.update_inverse_offers(&framework, windows, now_ms()));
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
    windows: watch::Receiver<Arc<MaintenanceWindowsByAgent>>,
    client: Client,
    stop: CancellationToken,
) {
    // The writer exits after the stream is dropped and all queued writes are done.
    tokio::spawn(run_writes(
        SubresourceClient::new(client.clone(), &stream.namespace),
        Api::namespaced(stream.caller.client.clone(), &stream.namespace),
        Api::namespaced(client.clone(), &stream.namespace),
        writes,
    ));
    tokio::select! {
        () = stream.sender.closed() => {}
        () = stop.cancelled() => {}
        () = stream.caller.access_ended(|| stream.is_permitted()) => stream.close(),
        () = watch_objects(&stream, &windows, &client) => {}
    }
    let was_ended = stream.ended.is_cancelled();
    stream.ended.cancel();
    if was_ended {
        tokio::select! {
            () = stream.sender.closed() => {}
            () = stop.cancelled() => {}
            () = tokio::time::sleep(ERROR_LINGER) => {}
        }
    }
}

/// Watches the framework, its tasks and its offers until the session ends.
async fn watch_objects(
    stream: &FrameworkStream,
    windows: &watch::Receiver<Arc<MaintenanceWindowsByAgent>>,
    client: &Client,
) {
    let (namespace, framework) = (&stream.namespace, &stream.framework);
    let own = format!("spec.framework={framework}");
    let backoff = Backoff::doubling(20, BACKOFF_MAX_MS);
    let tasks = ObjectSource::with_field_selector(
        Api::<Task>::namespaced(client.clone(), namespace),
        own.clone(),
    );
    let mut tasks = ListWatcher::new(tasks, backoff);
    let offers =
        ObjectSource::with_field_selector(Api::<Offer>::namespaced(client.clone(), namespace), own);
    let mut offers = ListWatcher::new(offers, backoff);
    let itself = Api::<Framework>::namespaced(client.clone(), namespace);
    let mut itself = ListWatcher::new(
        ObjectSource::with_field_selector(itself, format!("metadata.name={framework}")),
        backoff,
    );
    let mut addresses = AgentAddressCache::new(client.clone());
    let mut listed: Option<BTreeSet<String>> = None;
    let mut exists = false;
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut beat = tokio::time::interval(Duration::from_secs(u64::from(events::HEARTBEAT_S)));
    let mut quiet = std::pin::pin!(tokio::time::sleep(OFFERS_FIRST));
    let mut is_quiet = true;
    loop {
        tokio::select! {
            () = stream.ended.cancelled() => return,
            () = &mut quiet, if is_quiet => {
                is_quiet = false;
                stream.act(|session| session.release_updates(now_ms()));
            }
            _ = beat.tick() => stream.send_event(&events::heartbeat()),
            _ = tick.tick() => stream.tick(&windows.borrow()),
            change = itself.next() => match change {
                Ok(ListWatchUpdate::Reset) => exists = false,
                Ok(ListWatchUpdate::Item(framework)) => {
                    exists = true;
                    stream.act(|session| session.framework(&framework));
                }
                Ok(ListWatchUpdate::Synced(_)) if exists => {}
                Ok(ListWatchUpdate::Synced(_) | ListWatchUpdate::Deleted(_)) => stream.end("Framework has been removed"),
                Err(error) => tracing::debug!(error = %chain(&error), "cannot watch a framework"),
            },
            change = tasks.next() => match change {
                Ok(change) => stream.task(change),
                Err(error) => tracing::debug!(error = %chain(&error), "cannot watch a framework's tasks"),
            },
            change = offers.next() => match change {
                Ok(ListWatchUpdate::Reset) => listed = Some(BTreeSet::new()),
                Ok(ListWatchUpdate::Item(offer)) => {
                    if let Some(listed) = &mut listed {
                        listed.extend(offer.metadata.name.clone());
                    }
                    let address = addresses.of(&offer.spec.agent).await;
                    stream.act(|session| session.offer(&offer, &address));
                    stream.act(|session| session.release_updates(now_ms()));
                }
                Ok(ListWatchUpdate::Deleted(offer)) => {
                    let name = offer.metadata.name.unwrap_or_default();
                    stream.act(|session| session.offer_gone(&name));
                }
                Ok(ListWatchUpdate::Synced(_)) => if let Some(listed) = listed.take() {
                    stream.act(|session| session.offers_listed(&listed));
                },
                Err(error) => tracing::debug!(error = %chain(&error), "cannot watch a framework's offers"),
            },
        }
    }
}

/// A cache of agent addresses.
struct AgentAddressCache {
    api: Api<Agent>,
    known: HashMap<String, (Instant, String)>,
}

impl AgentAddressCache {
    /// How long an address is cached. An agent's address can change.
    const TTL: Duration = Duration::from_secs(30);

    fn new(client: Client) -> Self {
        Self {
            api: Api::all(client),
            known: HashMap::new(),
        }
    }

    async fn of(&mut self, agent: &str) -> String {
        if let Some((at, address)) = self.known.get(agent)
            && at.elapsed() < Self::TTL
        {
            return address.clone();
        }
        // Read locally. Otherwise each agent would cost a round trip to the leader, which delays
        // status updates.
        let found = self.api.get_with(agent, &GetParams::any()).await.ok();
        let address = found
            .and_then(|agent| agent.status)
            .and_then(|status| status.address);
        let address = address.unwrap_or_default();
        self.known
            .insert(agent.to_owned(), (Instant::now(), address.clone()));
        address
    }
}

/// Executes the session's writes concurrently.
async fn run_writes(
    subresources: SubresourceClient,
    tasks: Api<Task>,
    frameworks: Api<Framework>,
    mut writes: mpsc::Receiver<SessionWrite>,
) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            write = writes.recv(), if running.len() < WRITE_CONCURRENCY => match write {
                Some(write) => running.push(perform(&subresources, &tasks, &frameworks, write)),
                None => break,
            },
            Some(()) = running.next() => {}
        }
    }
    while running.next().await.is_some() {}
}

async fn perform(
    subresources: &SubresourceClient,
    tasks: &Api<Task>,
    frameworks: &Api<Framework>,
    write: SessionWrite,
) {
    let done = match &write {
        SessionWrite::Dequeue {
            task,
            list,
            field,
            value,
        } => subresources.dequeue(task, list, field, value).await,
        SessionWrite::Kill(task) => kill(tasks, task, &json!({"spec": {"killed": true}})).await,
        SessionWrite::MarkConnected { framework, version } => {
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": version}, "status": {"connection": {"connected": true}},
            }));
            let params = PatchParams::default();
            let written = frameworks.patch_status(framework, &params, &patch);
            written.await.map(drop)
        }
    };
    match done {
        Ok(()) => {}
        // The object is gone, or the update was already acknowledged.
        Err(error) if matches!(code(&error), 404 | 422) => {}
        Err(error) => {
            tracing::debug!(%error, ?write, "a task write failed; it will be retried")
        }
    }
}

/// Requests that a task be killed.
pub(super) async fn kill(tasks: &Api<Task>, name: &str, patch: &Value) -> kube::Result<()> {
    let params = PatchParams::default();
    tasks
        .patch(name, &params, &Patch::Merge(patch))
        .await
        .map(drop)
}
