//! Reads the journals of pilots, and passes what is new to the task manager.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_runtime::edge::files::journal::{JournalReader, journal_path};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::inotify::FileWatcher;
use stoa_runtime::pilot::{IndexRunId, JournalUpdate};
use stoa_runtime::{RunId, RunSpec, StopReason};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::task::{Event, RunFailure, RunNote};

/// The time between two reads, unless the supervisor asks for one. A read that finds anything costs
/// syncs here and two writes on the servers, however many indexes have ended.
const READ_INTERVAL: Duration = Duration::from_millis(500);

/// The readers of the journals of all pilots that may run.
#[derive(Debug)]
pub(crate) struct PilotJournals {
    events: mpsc::Sender<Event>,
    followers: Mutex<BTreeMap<RunId, (CancellationToken, JoinHandle<()>)>>,
}

/// How much of a pilot's journal has been read.
struct JournalCursor {
    dir: RunDir,
    spec: RunSpec,
    reader: Option<JournalReader>,
    rows: u32,
    running: Option<(IndexRunId, i64)>,
    closed_serial: u32,
}

impl PilotJournals {
    pub(super) fn new(events: mpsc::Sender<Event>) -> Self {
        Self {
            events,
            followers: Mutex::default(),
        }
    }

    /// Reads a pilot's journal from its start, until [`Self::finish`]. Idempotent.
    pub(super) fn follow(&self, id: &RunId, dir: &RunDir, spec: &RunSpec) {
        self.followers().entry(id.clone()).or_insert_with(|| {
            let cursor = JournalCursor::new(dir.clone(), spec.clone());
            let ended = CancellationToken::new();
            let follower = follow_journal(id.clone(), cursor, self.events.clone(), ended.clone());
            (ended, tokio::spawn(follower))
        });
    }

    /// Sends the rest of the journal, if the run has one. Call it after the run's exit, while its
    /// volumes can still be synced.
    pub(crate) async fn finish(&self, id: &RunId, dir: &RunDir) {
        let follower = self.followers().remove(id);
        let note = if let Some((ended, follower)) = follower {
            ended.cancel();
            follower.await.err().map(|error| fault(&error.into()))
        } else if has_journal(dir) {
            let dir = dir.clone();
            let read = spawn_blocking(move || read_ended_pilot(&dir)).await;
            read.unwrap_or_else(|error| Some(fault(&error.into())))
        } else {
            None
        };
        if let Some(note) = note {
            let _stopping = self.events.send(Event::Note(id.clone(), note)).await;
        }
    }

    fn followers(&self) -> MutexGuard<'_, BTreeMap<RunId, (CancellationToken, JoinHandle<()>)>> {
        self.followers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the whole journal of a run that has ended, if it has one.
pub(crate) fn read_ended_pilot(dir: &RunDir) -> Option<RunNote> {
    if !has_journal(dir) {
        return None;
    }
    let spec = dir.spec_or_default();
    // After a reboot, the reader itself leaves out the ends that cannot be trusted.
    let read = spec.and_then(|spec| JournalCursor::new(dir.clone(), spec).read());
    read.unwrap_or_else(|error| Some(fault(&error)))
}

/// The checkpoint does not tell, because a power cut may have taken it.
fn has_journal(dir: &RunDir) -> bool {
    journal_path(dir).exists()
}

/// Reads until `ended` is cancelled, and once more after that. It is never aborted, because the
/// rows of a read that is not sent would be lost.
async fn follow_journal(
    id: RunId,
    mut cursor: JournalCursor,
    events: mpsc::Sender<Event>,
    ended: CancellationToken,
) {
    let notices = FileWatcher::new();
    if let Err(error) = notices.add_entries(cursor.dir.path(), RunDir::PILOT_PROGRESS_FILES) {
        warn!(run = %id, %error, "cannot watch the pilot; its reports will be late");
    }
    let error = loop {
        let is_last = ended.is_cancelled();
        let read = spawn_blocking(move || cursor.read().map(|note| (cursor, note))).await;
        let note;
        (cursor, note) = match read.map_err(io::Error::other).flatten() {
            Ok(read) => read,
            // Linux reports a failed sync once, so a second attempt would succeed without the data.
            Err(error) => break error,
        };
        if let Some(note) = note {
            let _stopping = events.send(Event::Note(id.clone(), note)).await;
        }
        if is_last {
            return;
        }
        tokio::select! {
            () = ended.cancelled() => {}
            () = notices.wait() => {}
            () = sleep(READ_INTERVAL) => {}
            () = events.closed() => return,
        }
    };

    warn!(run = %id, %error, "cannot read or sync the pilot's journal; stopping the pilot");
    let failure = RunFailure {
        stop: StopReason::Evicted,
        message: fault_message(&error),
        grace_ms: None,
    };
    let _stopping = events.send(Event::Note(id.clone(), fault(&error))).await;
    // The task manager ignores the failure of a run that has not been launched yet.
    while events
        .send(Event::Failing(id.clone(), failure.clone()))
        .await
        .is_ok()
    {
        if timeout(READ_INTERVAL, ended.cancelled()).await.is_ok() {
            return;
        }
    }
}

impl JournalCursor {
    const fn new(dir: RunDir, spec: RunSpec) -> Self {
        Self {
            dir,
            spec,
            reader: None,
            rows: 0,
            running: None,
            closed_serial: 0,
        }
    }

    /// Returns what is new, if anything is. The ends in it are durable.
    fn read(&mut self) -> io::Result<Option<RunNote>> {
        if self.reader.is_none() {
            self.reader = JournalReader::open(&self.dir)?;
        }
        let Some(reader) = &mut self.reader else {
            return Ok(None);
        };
        let update = reader.read_durably(&self.spec)?;
        Ok(self.advance(update))
    }

    fn advance(&mut self, update: JournalUpdate) -> Option<RunNote> {
        if update.ended.is_empty()
            && update.running == self.running
            && update.closed_serial == self.closed_serial
        {
            return None;
        }
        let first_row = self.rows;
        let added = u32::try_from(update.ended.len()).unwrap_or(u32::MAX);
        self.rows = first_row.saturating_add(added);
        self.running = update.running;
        self.closed_serial = update.closed_serial;
        Some(RunNote::Journal(first_row, update))
    }
}

fn fault(error: &io::Error) -> RunNote {
    RunNote::JournalFault(fault_message(error))
}

fn fault_message(error: &io::Error) -> String {
    format!("the agent cannot read or sync the results of the pilot's indexes: {error}")
}
