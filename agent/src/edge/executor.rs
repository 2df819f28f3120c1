//! The executor API: a port on loopback where executors subscribe, and where tools ask about this agent.
//!
//! `api.rs` hears the calls, and the loop here takes them in turn: it asks the core (`crate::executor`), writes the
//! journal, and only then answers, speaks to executors, and hands statuses to the servers.

mod api;
mod files;
mod journal;
mod pages;
mod peers;
mod scope;
mod streams;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use manifests::bundle::Operation;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::files::home::Home;
use super::files::write_atomic;
use super::kernel::clock;
use super::server::report::{Stated, patch, settle};
use crate::executor::{Effect, Event, Hosts, Key, Now, Place, Record, Refusal, Reply, Wish, Write};
use crate::task::{self, Happening, Stop, Surroundings};
use api::Desk;
use journal::Journal;
pub(crate) use streams::Streams;

/// Heartbeats on every stream. Some clients handle an event only when the next one begins.
const BEAT: Duration = Duration::from_secs(15);

/// Bound of each queue into the loop.
const QUEUE_MAX: usize = 1_024;

/// Events taken before the journal is written: they share the fsync.
const BURST_MAX: usize = 256;

/// Grace of an executor that is stopped for not having subscribed.
const LATE_GRACE_MS: u64 = 3_000;

/// Executors that still run know no other port than the last agent's. A connection of some other program may begin at it
/// for a moment, so it is asked for this often, with this pause.
const PORT_TRIES: u32 = 50;
const PORT_PAUSE: Duration = Duration::from_millis(100);

/// The port of the executor API, and what the secrets of executors are made from. Both stay the same for as long as
/// the data directory does: executors outlive the agent, and come back to them.
#[derive(Debug)]
pub(crate) struct Endpoint {
    listener: TcpListener,
    pub(crate) port: u16,
    key: String,
}

impl Endpoint {
    /// Takes the port that an earlier agent had here, or any.
    pub(crate) async fn open(home: &Home) -> io::Result<Self> {
        let folder = home.executors();
        let (port, key) = (folder.join("port"), folder.join("key"));
        let before = read(&port)?.and_then(|text| text.trim().parse::<u16>().ok());
        let listener = listen(before).await?;
        let bound = listener.local_addr()?.port();
        if before != Some(bound) {
            keep(&port, &bound.to_string());
        }
        let key = match read(&key)? {
            Some(key) if !key.is_empty() => key,
            Some(_) | None => {
                let drawn = format!("{}{}", clock::uuid()?, clock::uuid()?);
                keep(&key, &drawn);
                drawn
            }
        };
        Ok(Self {
            listener,
            port: bound,
            key,
        })
    }

    /// What runs of Mesos frameworks are told of this agent.
    pub(crate) fn surroundings(&self) -> Surroundings {
        let program = std::env::current_exe().ok();
        let library = program.and_then(|program| Some(program.parent()?.join("libmesos.so")));
        let library = library.filter(|library| library.exists());
        Surroundings {
            endpoint: format!("127.0.0.1:{}", self.port),
            library: library.and_then(|library| library.into_os_string().into_string().ok()),
            key: self.key.clone(),
        }
    }
}

/// Listens on the port that an earlier agent had, or on any.
async fn listen(before: Option<u16>) -> io::Result<TcpListener> {
    let address = (Ipv4Addr::LOCALHOST, before.unwrap_or(0));
    let mut tries = 0;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && tries < PORT_TRIES => {
                tries += 1;
                sleep(PORT_PAUSE).await;
            }
            Err(error) if before.is_some() => {
                warn!(
                    %error,
                    "cannot listen for executors where the last agent did: those that still run are on their own"
                );
                return TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
            }
            bound => return bound,
        }
    }
}

/// On a full disk the agent starts all the same: it only tells its executors something else the next time.
fn keep(path: &Path, text: &str) {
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

/// A call on its way to the loop.
#[derive(Debug)]
struct Asking {
    call: u64,
    host: Key,
    wish: Wish,
    reply: oneshot::Sender<Reply>,
}

/// The executors of this agent, ready to be served.
#[derive(Debug)]
pub(crate) struct Executors {
    endpoint: Endpoint,
    core: Arc<Mutex<Hosts>>,
    journal: Arc<Mutex<Journal>>,
    streams: Arc<Streams>,
    home: Arc<Home>,
    events: mpsc::Sender<Event>,
    inbox: mpsc::Receiver<Event>,
}

impl Executors {
    /// Reads what an earlier agent process knew of its executors.
    pub(crate) async fn recover(
        endpoint: Endpoint,
        home: Arc<Home>,
        place: Place,
        streams: Arc<Streams>,
    ) -> io::Result<Self> {
        let path = home.executors().join("journal");
        let recalled = spawn_blocking(move || recall(&path, Hosts::new(place)));
        let (core, journal) = recalled.await.map_err(io::Error::other).flatten()?;
        let (events, inbox) = mpsc::channel(QUEUE_MAX);
        Ok(Self {
            endpoint,
            core: Arc::new(Mutex::new(core)),
            journal: Arc::new(Mutex::new(journal)),
            streams,
            home,
            events,
            inbox,
        })
    }

    /// Where news of tasks go.
    pub(crate) fn events(&self) -> mpsc::Sender<Event> {
        self.events.clone()
    }

    /// Serves executors for ever. Their statuses go to `batches`, and the order to stop one to `runs`.
    pub(crate) async fn serve(
        self,
        batches: mpsc::Sender<Vec<Write>>,
        runs: mpsc::Sender<task::Event>,
    ) {
        let (asking, calls) = mpsc::channel(QUEUE_MAX);
        let desk = Desk::new(
            Arc::clone(&self.core),
            Arc::clone(&self.streams),
            self.home,
            self.endpoint.surroundings(),
            asking,
            self.events,
        );
        let stop = CancellationToken::new();
        // The streams end with the agent.
        let _ends = stop.clone().drop_guard();
        let door = door::serve(self.endpoint.listener, api::options(), Arc::new(desk), stop);
        let turning = Turning {
            core: self.core,
            journal: self.journal,
            streams: self.streams,
            batches,
            runs,
        };
        tokio::select! {
            () = door => {}
            () = turning.turn(self.inbox, calls) => {}
        }
    }
}

fn recall(path: &Path, mut core: Hosts) -> io::Result<(Hosts, Journal)> {
    let (mut journal, records) = Journal::open(path)?;
    if !records.is_empty() {
        info!(records = records.len(), "took up what executors had said");
        for record in records {
            core.recall(record, now());
        }
        // On a full disk the old one stays, and says the same.
        if let Err(error) = journal.rewrite(&core.records()) {
            warn!(%error, "cannot shorten the executors' journal");
        }
    }
    Ok((core, journal))
}

/// The loop, and all that it acts on.
#[derive(Debug)]
struct Turning {
    core: Arc<Mutex<Hosts>>,
    journal: Arc<Mutex<Journal>>,
    streams: Arc<Streams>,
    batches: mpsc::Sender<Vec<Write>>,
    runs: mpsc::Sender<task::Event>,
}

impl Turning {
    async fn turn(self, mut inbox: mpsc::Receiver<Event>, mut calls: mpsc::Receiver<Asking>) {
        let mut beats = interval(BEAT);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (mut events, mut asked) = (Vec::new(), Vec::new());
            let wake_ms = lock(&self.core).wake_ms();
            tokio::select! {
                count = inbox.recv_many(&mut events, BURST_MAX) => if count == 0 { return },
                count = calls.recv_many(&mut asked, BURST_MAX) => if count == 0 { return },
                () = clock::until(wake_ms) => events.push(Event::Tick),
                _ = beats.tick() => self.streams.beat(),
            }
            let mut replies = BTreeMap::new();
            for Asking {
                call,
                host,
                wish,
                reply,
            } in asked
            {
                if matches!(wish, Wish::Subscribe { .. }) && reply.is_closed() {
                    // The executor has hung up: tasks would be launched over a stream that nobody reads.
                    continue;
                }
                replies.insert(call, reply);
                events.push(Event::Called { call, host, wish });
            }
            let effects = self.handle(events);
            let is_kept = self.keep(&effects).await;
            for effect in effects {
                self.perform(effect, is_kept, &mut replies).await;
            }
            let batch = lock(&self.core).take_writes(now());
            if let Some(batch) = batch {
                // There is room: one batch is under way at a time.
                let _stopping = self.batches.send(batch).await;
            }
        }
    }

    fn handle(&self, events: Vec<Event>) -> Vec<Effect> {
        let mut core = lock(&self.core);
        let events = events.into_iter();
        events.flat_map(|event| core.handle(event, now())).collect()
    }

    /// Writes the records among the effects to disk; false if it takes none. They are in memory then, and are written
    /// with the next.
    async fn keep(&self, effects: &[Effect]) -> bool {
        let records = effects.iter().filter_map(|effect| match effect {
            Effect::Keep(record) => Some(record.clone()),
            Effect::Answer(..) | Effect::Send(..) | Effect::Close(_) | Effect::Stop(_) => None,
        });
        let records: Vec<Record> = records.collect();
        let is_taken = |effect: &Effect| matches!(effect, Effect::Answer(_, Reply::Taken));
        // A call may say again what the disk did not take the first time, which makes no new record.
        let is_owed = effects.iter().any(is_taken) && lock(&self.journal).is_behind();
        if records.is_empty() && !is_owed {
            return true;
        }
        let (journal, core) = (Arc::clone(&self.journal), Arc::clone(&self.core));
        let written = spawn_blocking(move || {
            let mut journal = lock(&journal);
            if journal.is_due() {
                let all = lock(&core).records();
                journal.rewrite(&all)
            } else {
                journal.append(&records)
            }
        });
        let written = written.await.map_err(io::Error::other).flatten();
        if let Err(error) = &written {
            warn!(%error, "cannot keep what executors said on disk");
        }
        written.is_ok()
    }

    async fn perform(
        &self,
        effect: Effect,
        is_kept: bool,
        replies: &mut BTreeMap<u64, oneshot::Sender<Reply>>,
    ) {
        match effect {
            // Done before.
            Effect::Keep(_) => {}
            Effect::Answer(call, reply) => {
                let reply = if reply == Reply::Taken && !is_kept {
                    let why =
                        "the disk of this agent takes nothing: it may forget this if it ends now";
                    Reply::Refused(Refusal::new(503, why))
                } else {
                    reply
                };
                if let Some(asking) = replies.remove(&call) {
                    // Whoever asked may have left.
                    asking.send(reply).ok();
                }
            }
            Effect::Send(stream, event) => self.streams.send(stream, &event),
            Effect::Close(stream) => self.streams.close(stream),
            Effect::Stop(run) => {
                warn!(%run, "an executor did not subscribe within a minute of its start, and is stopped");
                let kill = Happening::Kill {
                    grace_ms: LATE_GRACE_MS,
                    stop: Stop::Requested,
                };
                let _stopping = self.runs.send(task::Event::Run(run, kill)).await;
            }
        }
    }
}

impl Stated for Write {
    fn operation(&self) -> Operation {
        let Key { namespace, name } = &self.key;
        patch(namespace, name, &self.run, self.version, &self.status)
    }
}

/// Brings statuses to the servers for as long as there are any.
pub(crate) async fn write(
    client: kube::Client,
    mut batches: mpsc::Receiver<Vec<Write>>,
    events: mpsc::Sender<Event>,
) {
    while let Some(batch) = batches.recv().await {
        let answers = settle(&client, batch).await;
        if events.send(Event::Answered(answers)).await.is_err() {
            return;
        }
    }
}

fn now() -> Now {
    Now {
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
    async fn what_the_disk_did_not_take_is_written_before_a_call_is_answered() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("executors");
        fs::create_dir(&folder).unwrap();
        let (mut journal, _) = Journal::open(&folder.join("journal")).unwrap();
        fs::remove_dir_all(&folder).unwrap();
        journal.rewrite(&[]).unwrap_err();
        let turning = Turning {
            core: Arc::new(Mutex::new(Hosts::new(Place::default()))),
            journal: Arc::new(Mutex::new(journal)),
            streams: Arc::default(),
            batches: mpsc::channel(1).0,
            runs: mpsc::channel(1).0,
        };
        let taken = [Effect::Answer(1, Reply::Taken)];
        assert!(!turning.keep(&taken).await);
        fs::create_dir(&folder).unwrap();
        assert!(turning.keep(&taken).await);
        assert!(folder.join("journal").exists());
    }
}
