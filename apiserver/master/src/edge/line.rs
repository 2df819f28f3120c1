//! `Line`: a framework's stream while it stands. It follows the framework's objects and performs what its
//! session asks for.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::{Backoff, Change, Follow, Objects, chain};
use door::Feed;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kube::api::{GetParams, Patch, PatchParams};
use kube::{Api, Client};
use manifests::kinds::{Agent, Framework, Offer, Task};
use mesos::wire::{self, Format, Message};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::objects::{Shelf, code};
use super::{now_ms, subscribe};
use crate::callers::Caller;
use crate::scheduler::events;
use crate::scheduler::session::{Out, Session, Windows};

/// Writes under way for one framework.
const CHORES_AT_ONCE: usize = 32;

/// Writes that wait; what finds no room is told, and done, again later.
const CHORES_MAX: usize = 8_192;

/// A client that has been told of an error would come back at once: it is held for so long.
const FAREWELL: Duration = Duration::from_secs(3);

/// Updates of a framework that has just come back wait for its first offer, and at most so long.
const OFFERS_FIRST: Duration = Duration::from_secs(2);

/// Longest pause between tries to follow objects.
const PAUSE_MAX_MS: u64 = 1_000;

/// A framework's stream.
#[derive(Debug)]
pub struct Line {
    /// Namespace of the framework.
    pub namespace: String,
    /// Its id.
    pub framework: String,
    /// `Mesos-Stream-Id`.
    pub stream: String,
    /// Who subscribed.
    pub caller: Caller,
    format: Format,
    session: Mutex<Session>,
    feed: Feed,
    chores: mpsc::Sender<Chore>,
    /// The session has seen all tasks that there were when it began.
    listed: CancellationToken,
    /// The last event was sent.
    over: CancellationToken,
}

/// A write that a session asks for.
#[derive(Debug)]
pub(super) enum Chore {
    Take {
        task: String,
        list: &'static str,
        field: &'static str,
        value: String,
    },
    Kill(String),
    /// Says that the framework is connected, if this is still its version.
    Stay {
        framework: String,
        version: String,
    },
}

/// What a new line begins with.
pub(super) struct Opening {
    pub(super) namespace: String,
    pub(super) framework: String,
    pub(super) stream: String,
    pub(super) caller: Caller,
    pub(super) format: Format,
    pub(super) info: Value,
}

impl Line {
    pub(super) fn new(opening: Opening, feed: Feed) -> (Arc<Self>, mpsc::Receiver<Chore>) {
        let (chores, waiting) = mpsc::channel(CHORES_MAX);
        let line = Self {
            session: Mutex::new(Session::new(&opening.stream, &opening.info)),
            namespace: opening.namespace,
            framework: opening.framework,
            stream: opening.stream,
            caller: opening.caller,
            format: opening.format,
            feed,
            chores,
            listed: CancellationToken::new(),
            over: CancellationToken::new(),
        };
        (Arc::new(line), waiting)
    }

    /// Asks the session, or tells it something, and does what it wants.
    pub fn act<O: IntoIterator<Item = Out>>(&self, ask: impl FnOnce(&mut Session) -> O) {
        // Held while events are handed over, so that they leave in the order in which they were decided.
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        for out in ask(&mut session) {
            self.perform(out);
        }
    }

    /// Asks the session a question.
    pub fn ask<T>(&self, question: impl FnOnce(&Session) -> T) -> T {
        question(&self.session.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn perform(&self, out: Out) {
        let chore = match out {
            Out::Tell(event) => return self.tell(&event),
            Out::End(event) => {
                self.tell(&event);
                return self.over.cancel();
            }
            Out::Acknowledge { task, uuid } => return self.acknowledge(task, uuid),
            Out::Delivered { task, letter } => Chore::Take {
                task,
                list: "outbox",
                field: "id",
                value: letter,
            },
            Out::Kill(task) => Chore::Kill(task),
            Out::Stay(version) => Chore::Stay {
                framework: self.framework.clone(),
                version,
            },
        };
        self.put(chore);
    }

    /// The framework has this update of a task.
    pub fn acknowledge(&self, task: String, uuid: String) {
        self.put(Chore::Take {
            task,
            list: "updates",
            field: "uuid",
            value: uuid,
        });
    }

    fn put(&self, chore: Chore) {
        if let Err(error) = self.chores.try_send(chore) {
            tracing::warn!(framework = self.framework, %error, "a write waits for a later chance");
        }
    }

    /// Sends an event, unless the stream has ended.
    pub fn tell(&self, event: &Value) {
        if self.over.is_cancelled() {
            return;
        }
        if !self.is_permitted() {
            return self.close();
        }
        let message = wire::encode(Message::SchedulerEvent, self.format, event);
        // A closed stream is noticed by whoever runs it.
        _ = self.feed.send(Bytes::from(wire::record(&message)));
    }

    fn is_permitted(&self) -> bool {
        subscribe::authorize(&self.caller, &self.framework).is_ok()
    }

    /// Ends the stream with an error, in favour of another.
    pub fn end(&self, message: &str) {
        self.tell(&events::error(message));
        self.over.cancel();
    }

    /// Ends the stream without an error event, after which many clients would not subscribe again.
    pub fn close(&self) {
        self.over.cancel();
        self.feed.close();
    }

    /// Waits until the session knows the framework's tasks. A framework that comes back asks for them at once, and
    /// would start again what it is told is lost.
    pub async fn listed(&self) {
        tokio::select! {
            () = self.listed.cancelled() => {}
            () = self.over.cancelled() => {}
        }
    }

    /// One of the framework's tasks has changed, or they are listed.
    fn task(&self, change: Change<Task>) {
        match change {
            Change::Reset => self.act(|session| {
                session.tasks_begin();
                None
            }),
            Change::Item(task) => self.act(|session| session.task(&task, now_ms())),
            Change::Gone(task) => {
                let name = task.metadata.name.unwrap_or_default();
                self.act(|session| session.task_gone(&name));
            }
            Change::Synced(_) => {
                self.act(Session::tasks_end);
                self.listed.cancel();
            }
        }
    }

    /// A second has passed.
    fn tick(&self, windows: &Windows) {
        self.act(|session| session.tick(now_ms()));
        let framework = json!({"value": self.framework});
        self.act(|session| session.warn(&framework, windows, now_ms()));
    }

    /// Whether it still stands.
    #[must_use]
    pub fn stands(&self) -> bool {
        !self.over.is_cancelled()
    }
}

/// Serves the stream until its reader is gone, or another has taken its place.
pub(super) async fn run(
    line: Arc<Line>,
    chores: mpsc::Receiver<Chore>,
    windows: watch::Receiver<Arc<Windows>>,
    client: Client,
    stop: CancellationToken,
) {
    // It ends with the line, once everything is written that was asked for.
    tokio::spawn(work(
        Shelf::new(client.clone(), &line.namespace),
        Api::namespaced(line.caller.client.clone(), &line.namespace),
        Api::namespaced(client.clone(), &line.namespace),
        chores,
    ));
    tokio::select! {
        () = line.feed.closed() => {}
        () = stop.cancelled() => {}
        () = line.caller.access_ended(|| line.is_permitted()) => line.close(),
        () = follow(&line, &windows, &client) => {}
    }
    let was_ended = line.over.is_cancelled();
    line.over.cancel();
    if was_ended {
        tokio::select! {
            () = line.feed.closed() => {}
            () = stop.cancelled() => {}
            () = tokio::time::sleep(FAREWELL) => {}
        }
    }
}

/// Follows what the framework has, until the session is over.
async fn follow(line: &Line, windows: &watch::Receiver<Arc<Windows>>, client: &Client) {
    let (namespace, framework) = (&line.namespace, &line.framework);
    let own = format!("spec.framework={framework}");
    let pauses = Backoff::doubling(20, PAUSE_MAX_MS);
    let tasks = Objects::chosen(
        Api::<Task>::namespaced(client.clone(), namespace),
        own.clone(),
    );
    let mut tasks = Follow::new(tasks, pauses);
    let offers = Objects::chosen(Api::<Offer>::namespaced(client.clone(), namespace), own);
    let mut offers = Follow::new(offers, pauses);
    let itself = Api::<Framework>::namespaced(client.clone(), namespace);
    let mut itself = Follow::new(
        Objects::chosen(itself, format!("metadata.name={framework}")),
        pauses,
    );
    let mut addresses = Addresses::new(client.clone());
    let mut listed: Option<BTreeSet<String>> = None;
    let mut exists = false;
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut beat = tokio::time::interval(Duration::from_secs(u64::from(events::HEARTBEAT_S)));
    let mut quiet = std::pin::pin!(tokio::time::sleep(OFFERS_FIRST));
    let mut is_quiet = true;
    loop {
        tokio::select! {
            () = line.over.cancelled() => return,
            () = &mut quiet, if is_quiet => {
                is_quiet = false;
                line.act(|session| session.speak(now_ms()));
            }
            _ = beat.tick() => line.tell(&events::heartbeat()),
            _ = tick.tick() => line.tick(&windows.borrow()),
            change = itself.next() => match change {
                Ok(Change::Reset) => exists = false,
                Ok(Change::Item(framework)) => {
                    exists = true;
                    line.act(|session| session.framework(&framework));
                }
                Ok(Change::Synced(_)) if exists => {}
                Ok(Change::Synced(_) | Change::Gone(_)) => line.end("Framework has been removed"),
                Err(error) => tracing::debug!(error = %chain(&error), "cannot follow a framework"),
            },
            change = tasks.next() => match change {
                Ok(change) => line.task(change),
                Err(error) => tracing::debug!(error = %chain(&error), "cannot follow a framework's tasks"),
            },
            change = offers.next() => match change {
                Ok(Change::Reset) => listed = Some(BTreeSet::new()),
                Ok(Change::Item(offer)) => {
                    if let Some(listed) = &mut listed {
                        listed.extend(offer.metadata.name.clone());
                    }
                    let address = addresses.of(&offer.spec.agent).await;
                    line.act(|session| session.offer(&offer, &address));
                    line.act(|session| session.speak(now_ms()));
                }
                Ok(Change::Gone(offer)) => {
                    let name = offer.metadata.name.unwrap_or_default();
                    line.act(|session| session.offer_gone(&name));
                }
                Ok(Change::Synced(_)) => if let Some(listed) = listed.take() {
                    line.act(|session| session.offers_are(&listed));
                },
                Err(error) => tracing::debug!(error = %chain(&error), "cannot follow a framework's offers"),
            },
        }
    }
}

/// Where agents are reached, looked up once in a while.
struct Addresses {
    api: Api<Agent>,
    known: HashMap<String, (Instant, String)>,
}

impl Addresses {
    /// An agent may move: its address is looked up again after this.
    const FRESH: Duration = Duration::from_secs(30);

    fn new(client: Client) -> Self {
        Self {
            api: Api::all(client),
            known: HashMap::new(),
        }
    }

    async fn of(&mut self, agent: &str) -> String {
        if let Some((at, address)) = self.known.get(agent)
            && at.elapsed() < Self::FRESH
        {
            return address.clone();
        }
        // As this server knows it: the leader would have to answer for each agent otherwise, and updates wait meanwhile.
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

/// Performs the writes that the session asks for, several at a time.
async fn work(
    shelf: Shelf,
    tasks: Api<Task>,
    frameworks: Api<Framework>,
    mut chores: mpsc::Receiver<Chore>,
) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            chore = chores.recv(), if running.len() < CHORES_AT_ONCE => match chore {
                Some(chore) => running.push(perform(&shelf, &tasks, &frameworks, chore)),
                None => break,
            },
            Some(()) = running.next() => {}
        }
    }
    while running.next().await.is_some() {}
}

async fn perform(shelf: &Shelf, tasks: &Api<Task>, frameworks: &Api<Framework>, chore: Chore) {
    let done = match &chore {
        Chore::Take {
            task,
            list,
            field,
            value,
        } => shelf.take(task, list, field, value).await,
        Chore::Kill(task) => kill(tasks, task, &json!({"spec": {"killed": true}})).await,
        Chore::Stay { framework, version } => {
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
        // Gone, or acknowledged before.
        Err(error) if matches!(code(&error), 404 | 422) => {}
        Err(error) => {
            tracing::debug!(%error, ?chore, "a write about a task failed; it is asked for again")
        }
    }
}

/// Asks for the end of a task.
pub(super) async fn kill(tasks: &Api<Task>, name: &str, patch: &Value) -> kube::Result<()> {
    let params = PatchParams::default();
    tasks
        .patch(name, &params, &Patch::Merge(patch))
        .await
        .map(drop)
}
