//! The Mesos executor API: a loopback port where executors subscribe and where Mesos tools query
//! this agent.
//!
//! `api.rs` receives the calls and passes them to the event loop in this file. The loop runs the
//! state machine (`crate::executor`) and writes the journal. Only then does it respond, send events
//! to executors and report statuses to the servers.

pub(crate) mod api;
pub(crate) mod endpoints;
pub(crate) mod files;
mod journal;
pub(crate) mod objects;
mod peers;
mod resize;
pub(crate) mod scope;
mod streams;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_manifests::bundle::TransactionOperation;
use stoa_runtime::StopReason;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::write_atomic;
use stoa_runtime::edge::kernel::clock;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::api::ExecutorApiState;
use self::journal::ExecutorJournal;
pub(crate) use self::streams::ExecutorStreams;
use super::sync::report::{StatusUpdate, status_patch, submit_batch};
use crate::executor::{
    CallRejection, Effect, Event, EventTime, ExecutorCallKind, ExecutorManager, ExecutorRecord,
    ExecutorReply, ExecutorStatusWrite, LocalAgentInfo, MesosTaskKey,
};
use crate::task;
use crate::task::{MesosEnvironment, RunEvent};

/// Interval between heartbeats on every JSON stream. Some clients only handle an event once the next one
/// arrives.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// Capacity of each channel into the event loop.
const QUEUE_MAX: usize = 1_024;

/// Maximum number of events handled per journal write. Their records share one fsync.
const BURST_MAX: usize = 256;

/// Grace period of an executor that is stopped because it did not subscribe.
const LATE_GRACE_MS: u64 = 3_000;

/// Number of retries, and the interval between them, for binding the port used before the agent
/// restarted. Running executors know only that port, and another program may briefly hold it as an
/// ephemeral source port.
const PORT_TRIES: u32 = 50;
const PORT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The executor API's listener and the key from which executor tokens are derived. Port and key are
/// stored in the data directory, because executors outlive the agent and reconnect with them.
#[derive(Debug)]
pub(crate) struct ExecutorEndpoint {
    listener: TcpListener,
    pub(crate) port: u16,
    key: String,
}

impl ExecutorEndpoint {
    /// Binds the port used before the agent restarted, or else any free port.
    pub(crate) async fn open(data_dir: &AgentDataDir) -> io::Result<Self> {
        let dir = data_dir.executors();
        let port = dir.join("port");
        let key = dir.join("key");
        let previous_port = read(&port)?.and_then(|text| text.trim().parse::<u16>().ok());
        let listener = listen(previous_port).await?;
        let bound = listener.local_addr()?.port();
        if previous_port != Some(bound) {
            write_or_warn(&port, &bound.to_string());
        }
        let key = match read(&key)? {
            Some(key) if !key.is_empty() => key,
            Some(_) | None => {
                let generated = format!("{}{}", clock::uuid()?, clock::uuid()?);
                write_or_warn(&key, &generated);
                generated
            }
        };
        Ok(Self {
            listener,
            port: bound,
            key,
        })
    }

    /// Returns the agent settings that are passed to runs of Mesos frameworks.
    pub(crate) fn mesos_environment(&self) -> MesosEnvironment {
        let program = std::env::current_exe().ok();
        let library = program.and_then(|program| Some(program.parent()?.join("libmesos.so")));
        let library = library.filter(|library| library.exists());
        MesosEnvironment {
            endpoint: format!("127.0.0.1:{}", self.port),
            library: library.and_then(|library| library.into_os_string().into_string().ok()),
            key: self.key.clone(),
        }
    }
}

/// Listens on the port used before the agent restarted, or else on any free port.
async fn listen(previous_port: Option<u16>) -> io::Result<TcpListener> {
    let address = (Ipv4Addr::LOCALHOST, previous_port.unwrap_or(0));
    let mut tries = 0;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && tries < PORT_TRIES => {
                tries += 1;
                sleep(PORT_RETRY_INTERVAL).await;
            }
            Err(error) if previous_port.is_some() => {
                warn!(
                    %error,
                    "cannot bind the previous executor API port; running executors will not be \
                     able to reconnect"
                );
                return TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
            }
            bound => return bound,
        }
    }
}

/// Writes the port file or key file. A failure is only logged, so that the agent can start on a
/// full disk. After such a failure, the agent uses a different port or key at its next restart.
fn write_or_warn(path: &Path, text: &str) {
    if let Err(error) = write_atomic(path, text.as_bytes()) {
        warn!(%error, "cannot write {}", path.display());
    }
}

fn read(path: &Path) -> io::Result<Option<String>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// An executor call queued for the event loop.
#[derive(Debug)]
struct PendingCall {
    call: u64,
    task: MesosTaskKey,
    request: ExecutorCallKind,
    reply: oneshot::Sender<ExecutorReply>,
}

/// The executor API server and its state.
#[derive(Debug)]
pub(crate) struct ExecutorServer {
    endpoint: ExecutorEndpoint,
    core: Arc<Mutex<ExecutorManager>>,
    journal: Arc<Mutex<ExecutorJournal>>,
    streams: Arc<ExecutorStreams>,
    data_dir: Arc<AgentDataDir>,
    events: mpsc::Sender<Event>,
    inbox: mpsc::Receiver<Event>,
}

impl ExecutorServer {
    /// Restores the executors' state from the journal.
    pub(crate) async fn recover(
        endpoint: ExecutorEndpoint,
        data_dir: Arc<AgentDataDir>,
        agent_info: LocalAgentInfo,
        streams: Arc<ExecutorStreams>,
    ) -> io::Result<Self> {
        let path = data_dir.executors().join("journal");
        let replayed =
            spawn_blocking(move || replay_journal(&path, ExecutorManager::new(agent_info)));
        let (core, journal) = replayed.await.map_err(io::Error::other).flatten()?;
        let (events, inbox) = mpsc::channel(QUEUE_MAX);
        Ok(Self {
            endpoint,
            core: Arc::new(Mutex::new(core)),
            journal: Arc::new(Mutex::new(journal)),
            streams,
            data_dir,
            events,
            inbox,
        })
    }

    /// Returns the sender for task events.
    pub(crate) fn events(&self) -> mpsc::Sender<Event> {
        self.events.clone()
    }

    /// Serves the executor API forever. Sends status updates to `batches` and kill requests to
    /// `runs`.
    pub(crate) async fn serve(
        self,
        batches: mpsc::Sender<Vec<ExecutorStatusWrite>>,
        runs: mpsc::Sender<task::Event>,
    ) {
        let (call_sender, calls) = mpsc::channel(QUEUE_MAX);
        let state = ExecutorApiState::new(
            Arc::clone(&self.core),
            Arc::clone(&self.streams),
            Arc::clone(&self.data_dir),
            self.endpoint.mesos_environment(),
            call_sender,
            self.events,
        );
        let stop = CancellationToken::new();
        // Close the streams when the agent stops.
        let _stop_guard = stop.clone().drop_guard();
        let listener = stoa_mesos_listener::serve(
            self.endpoint.listener,
            api::options(),
            Arc::new(state),
            stop,
        );
        let event_loop = ExecutorLoop {
            core: self.core,
            journal: self.journal,
            streams: self.streams,
            data_dir: self.data_dir,
            batches,
            runs,
        };
        tokio::select! {
            () = listener => {}
            () = event_loop.run(self.inbox, calls) => {}
        }
    }
}

fn replay_journal(
    path: &Path,
    mut core: ExecutorManager,
) -> io::Result<(ExecutorManager, ExecutorJournal)> {
    let (mut journal, records) = ExecutorJournal::open(path)?;
    if !records.is_empty() {
        info!(records = records.len(), "replayed the executor journal");
        for record in records {
            core.replay(record, now());
        }
        // A failure, such as a full disk, is not fatal: the old journal remains valid.
        if let Err(error) = journal.rewrite(&core.records()) {
            warn!(%error, "cannot compact the executor journal");
        }
    }
    Ok((core, journal))
}

/// The executor API's event loop.
#[derive(Debug)]
struct ExecutorLoop {
    core: Arc<Mutex<ExecutorManager>>,
    journal: Arc<Mutex<ExecutorJournal>>,
    streams: Arc<ExecutorStreams>,
    data_dir: Arc<AgentDataDir>,
    batches: mpsc::Sender<Vec<ExecutorStatusWrite>>,
    runs: mpsc::Sender<task::Event>,
}

impl ExecutorLoop {
    async fn run(self, mut inbox: mpsc::Receiver<Event>, mut calls: mpsc::Receiver<PendingCall>) {
        let mut heartbeats = interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut events = Vec::new();
            let mut pending = Vec::new();
            let wake_ms = lock(&self.core).wake_ms();
            tokio::select! {
                count = inbox.recv_many(&mut events, BURST_MAX) => if count == 0 { return },
                count = calls.recv_many(&mut pending, BURST_MAX) => if count == 0 { return },
                () = clock::sleep_until(wake_ms) => events.push(Event::Tick),
                _ = heartbeats.tick() => {
                    self.streams.heartbeat();
                    resize::resize(&self.data_dir, None).await;
                }
            }
            let mut replies = BTreeMap::new();
            for PendingCall {
                call,
                task: executor,
                request: kind,
                reply,
            } in pending
            {
                if matches!(kind, ExecutorCallKind::Subscribe { .. }) && reply.is_closed() {
                    // The executor disconnected. Subscribing it would launch tasks on a stream that
                    // has no reader.
                    continue;
                }
                replies.insert(call, reply);
                events.push(Event::Call {
                    call,
                    executor,
                    kind,
                });
            }
            let effects = self.handle(events);
            let is_persisted = self.persist(&effects).await;
            for effect in effects {
                self.perform(effect, is_persisted, &mut replies).await;
            }
            let batch = lock(&self.core).take_writes(now());
            if let Some(batch) = batch {
                // This send never blocks, because only one status batch is in flight at a time.
                let _stopping = self.batches.send(batch).await;
            }
        }
    }

    fn handle(&self, events: Vec<Event>) -> Vec<Effect> {
        let mut core = lock(&self.core);
        let events = events.into_iter();
        events.flat_map(|event| core.handle(event, now())).collect()
    }

    /// Writes the records in `effects` to the journal. Returns false if the write fails. The
    /// unwritten state then stays in memory and is included in the next write.
    async fn persist(&self, effects: &[Effect]) -> bool {
        let records = effects.iter().filter_map(|effect| match effect {
            Effect::Persist(record) => Some(record.clone()),
            Effect::Respond(..)
            | Effect::Send(..)
            | Effect::Close(_)
            | Effect::Stop(_)
            | Effect::Resize(..) => None,
        });
        let records: Vec<ExecutorRecord> = records.collect();
        let is_accepted =
            |effect: &Effect| matches!(effect, Effect::Respond(_, ExecutorReply::Accepted));
        // A retried call produces no new record, but the record from its first attempt may not have
        // reached the journal.
        let must_flush = effects.iter().any(is_accepted) && lock(&self.journal).is_behind();
        if records.is_empty() && !must_flush {
            return true;
        }
        let journal = Arc::clone(&self.journal);
        let core = Arc::clone(&self.core);
        let written = spawn_blocking(move || {
            let mut journal = lock(&journal);
            if journal.needs_rewrite() {
                let all = lock(&core).records();
                journal.rewrite(&all)
            } else {
                journal.append(&records)
            }
        });
        let written = written.await.map_err(io::Error::other).flatten();
        if let Err(error) = &written {
            warn!(%error, "cannot write the executor journal");
        }
        written.is_ok()
    }

    async fn perform(
        &self,
        effect: Effect,
        is_persisted: bool,
        replies: &mut BTreeMap<u64, oneshot::Sender<ExecutorReply>>,
    ) {
        match effect {
            // `persist` has already written this record to the journal.
            Effect::Persist(_) => {}
            Effect::Respond(call, reply) => {
                let reply = if reply == ExecutorReply::Accepted && !is_persisted {
                    let reason = "the agent cannot write to its disk; this call may be lost if the agent \
                         restarts";
                    ExecutorReply::Refused(CallRejection::new(503, reason))
                } else {
                    reply
                };
                if let Some(sender) = replies.remove(&call) {
                    // The client may have disconnected.
                    sender.send(reply).ok();
                }
            }
            Effect::Send(stream, event) => self.streams.send(stream, &event),
            Effect::Close(stream) => self.streams.close(stream),
            Effect::Resize(run, to) => resize::resize(&self.data_dir, Some((run, to))).await,
            Effect::Stop(run) => {
                warn!(%run, "stopping an executor that did not subscribe within a minute of starting");
                let kill = RunEvent::Kill {
                    grace_ms: LATE_GRACE_MS,
                    stop: StopReason::Requested,
                };
                let _stopping = self.runs.send(task::Event::Run(run, kill)).await;
            }
        }
    }
}

impl StatusUpdate for ExecutorStatusWrite {
    fn operation(&self) -> TransactionOperation {
        let MesosTaskKey { namespace, name } = &self.key;
        status_patch(namespace, name, &self.run, Some(self.version), &self.status)
    }
}

/// Sends status batches to the servers until the channel closes.
pub(crate) async fn write_statuses(
    client: kube::Client,
    mut batches: mpsc::Receiver<Vec<ExecutorStatusWrite>>,
    events: mpsc::Sender<Event>,
) {
    while let Some(batch) = batches.recv().await {
        let responses = submit_batch(&client, batch).await;
        if events.send(Event::WriteResponses(responses)).await.is_err() {
            return;
        }
    }
}

fn now() -> EventTime {
    EventTime {
        ms: clock::now_ms(),
        us: clock::now_us(),
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn failed_journal_write_is_retried_before_responding() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("executors");
        fs::create_dir(&dir).unwrap();
        let (mut journal, _) = ExecutorJournal::open(&dir.join("journal")).unwrap();
        fs::remove_dir_all(&dir).unwrap();
        journal.rewrite(&[]).unwrap_err();
        let turning = ExecutorLoop {
            core: Arc::new(Mutex::new(ExecutorManager::new(LocalAgentInfo::default()))),
            journal: Arc::new(Mutex::new(journal)),
            streams: Arc::default(),
            data_dir: Arc::new(AgentDataDir::open(&root.path().join("data")).unwrap()),
            batches: mpsc::channel(1).0,
            runs: mpsc::channel(1).0,
        };
        let taken = [Effect::Respond(1, ExecutorReply::Accepted)];
        assert!(!turning.persist(&taken).await);
        fs::create_dir(&dir).unwrap();
        assert!(turning.persist(&taken).await);
        assert!(dir.join("journal").exists());
    }
}
