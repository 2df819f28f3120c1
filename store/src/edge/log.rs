//! openraft's log storage over the write-ahead log, with group commit.
//!
//! `append` returns as soon as the entries can be read. Its callback runs when they are durable.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::{oneshot, watch};

use crate::edge::idle_poll::IdlePoll;
use crate::edge::metrics::Metrics;
use crate::edge::outbox::{DELAYED_ENTRIES_MAX, is_lone};
use crate::edge::wal::OpenedWal;
use crate::edge::wal::group::{GroupCommit, OnFault};
use crate::edge::wal::pool::{DiskSpaceClaim, LogSpace};
use crate::edge::wal::waiter::DurabilityWaiter;
use crate::faults::{FailpointBehavior, Point};
use crate::raft::{self, Entry, EntryPayload, LogId, Types, Vote};
use crate::wal::writer::{PayloadSource, WalWriter};
use crate::wal::{self, Position, WalState};

/// One AppendEntries carries about this much. The first entry is always sent whole.
const READ_BYTES_MAX: usize = 1 << 20;

/// Clones share one log.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: Arc<GroupCommit>,
    idle_poll: IdlePoll,
}

/// Closes the log when it is dropped, unless `keep_open` was called.
pub(crate) struct CloseLogOnDrop(Option<LogStore>);

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore").finish_non_exhaustive()
    }
}

impl CloseLogOnDrop {
    pub(crate) fn keep_open(mut self) {
        self.0 = None;
    }
}

impl Drop for CloseLogOnDrop {
    fn drop(&mut self) {
        if let Some(log) = &self.0 {
            log.close();
        }
    }
}

impl LogStore {
    /// Takes the log and starts its threads. They end after `close`.
    pub(crate) fn new(opened: OpenedWal, on_fault: OnFault, metrics: Metrics) -> io::Result<Self> {
        GroupCommit::start(opened, on_fault, metrics).map(|group| Self {
            group,
            idle_poll: IdlePoll::default(),
        })
    }

    /// Returns the same log, reporting lone entries to `idle_poll`.
    pub(crate) fn with_idle_poll(self, idle_poll: IdlePoll) -> Self {
        Self { idle_poll, ..self }
    }

    /// Ends the log's threads once everything written is durable, or cannot become so for lack of
    /// space.
    pub(crate) fn close(&self) {
        self.group.close();
    }

    /// Waits until the log's directory is free after `close`.
    pub(crate) async fn closed(&self) {
        self.group.closed().await;
    }

    pub(crate) fn close_on_drop(&self) -> CloseLogOnDrop {
        CloseLogOnDrop(Some(self.clone()))
    }

    /// Returns the log's bounds, the vote and the commit position.
    pub(crate) fn state(&self) -> WalState {
        self.group.state()
    }

    /// The last entry with more than `bytes` of log between it and the entry `at`.
    pub(crate) fn index_bytes_before(&self, at: u64, bytes: u64) -> Option<u64> {
        self.group.index_bytes_before(at, bytes)
    }

    /// Watches how much disk space the log has. Without space it blocks, which is not an error.
    pub(crate) fn space(&self) -> watch::Receiver<LogSpace> {
        self.group.space()
    }

    /// Sets leader mode, in which an entry is replicated before it is synced locally.
    pub(crate) fn set_leader_mode(&self, is_leader: bool) {
        self.group.set_leader_mode(is_leader);
    }

    /// The last durable entry, of those appended since the start.
    pub(crate) fn durable(&self) -> watch::Receiver<Position> {
        self.group.durable()
    }

    /// Releases disk space for other users.
    pub(crate) fn yield_space(&self, claim: DiskSpaceClaim) {
        self.group.yield_space(claim);
    }

    /// Aligns the log with a state received from a peer: drops entries that conflict with it or
    /// that it covers.
    pub(crate) async fn align(&self, applied: Option<LogId>) -> io::Result<()> {
        let Some(applied) = applied.map(position) else {
            return Ok(());
        };
        let state = self.state();
        let here = self.group.find(applied.1, applied.1 + 1, 1);
        let contradicts = here.first().is_some_and(|(at, _)| *at != applied);
        self.write_durably(|log| {
            if contradicts {
                log.truncate(state.purged.map_or(0, |(_, index)| index + 1))
                    .map_err(invalid_input)?;
            }
            log.purge(applied).map_err(invalid_input)
        })
        .await
    }

    /// Appends the entries, and notifies the waiter when they are durable.
    pub(crate) fn append_then(
        &self,
        entries: &[(Position, Bytes)],
        waiter: DurabilityWaiter,
    ) -> io::Result<()> {
        self.group.write(Some(waiter), |log| {
            log.append(entries).map_err(invalid_input)
        })
    }

    /// Purges, and does not wait until that is durable.
    pub(crate) fn purge_nowait(&self, upto: Position) -> io::Result<()> {
        self.group
            .write(None, |log| log.purge(upto).map_err(invalid_input))
    }

    async fn write_durably(
        &self,
        write: impl FnOnce(&mut WalWriter) -> io::Result<()>,
    ) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.group
            .write(Some(DurabilityWaiter::Caller(done)), write)?;
        wait.await.map_err(io::Error::other)?
    }

    async fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (from, to) = half_open(&range);
        drop(range);
        self.group.faults().hit_async(Point::WalRead).await?;
        let found = self.group.find(from, to, bytes_max);
        let in_memory =
            |(_, source): &(_, PayloadSource)| matches!(source, PayloadSource::Memory(_));
        if found.iter().all(in_memory) {
            return load(&self.group, found);
        }
        let group = Arc::clone(&self.group);
        tokio::task::spawn_blocking(move || load(&group, found))
            .await
            .map_err(io::Error::other)?
    }
}

fn load(group: &GroupCommit, found: Vec<(Position, PayloadSource)>) -> io::Result<Vec<Entry>> {
    let entry = |(at, source)| decode(at, &group.load(at, source)?);
    found.into_iter().map(entry).collect()
}

fn invalid_input(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to.max(from))
}

pub(crate) fn position(id: LogId) -> Position {
    (id.leader_id.term, id.index)
}

pub(crate) fn log_id_at((term, index): Position) -> LogId {
    raft::log_id(term, index)
}

fn encode(entry: &Entry) -> io::Result<(Position, Bytes)> {
    let bytes = postcard::to_vec(&entry.payload).map_err(io::Error::other)?;
    Ok((position(entry.log_id), Bytes::from(bytes)))
}

fn decode(at: Position, bytes: &[u8]) -> io::Result<Entry> {
    let payload: EntryPayload = postcard::from_bytes(bytes).map_err(|error| {
        let message = format!("cannot decode a log entry: {error:?}");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })?;
    Ok(Entry {
        log_id: log_id_at(at),
        payload,
    })
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.read(range, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().vote.map(|vote| {
            if vote.committed {
                Vote::new_committed(vote.term, vote.node)
            } else {
                Vote::new(vote.term, vote.node)
            }
        }))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, READ_BYTES_MAX).await
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id_at),
            last_log_id: state.last.map(log_id_at),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = wal::WalVote {
            term: vote.leader_id.term,
            committed: vote.committed,
            node: vote.leader_id.voted_for,
        };
        match self.group.faults().hit_async(Point::WalVote).await {
            Ok(FailpointBehavior::Normal) => {}
            Ok(FailpointBehavior::Lie) => {
                self.group.delay_vote(vote);
                return Ok(());
            }
            Err(error) => return Err(self.group.fail(error)),
        }
        self.write_durably(|log| {
            log.vote(vote);
            Ok(())
        })
        .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.group.note_commit(position(committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.state().committed.map(log_id_at))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut lone = true;
        for entry in entries {
            lone &= is_lone(&entry);
            encoded.push(encode(&entry)?);
        }
        // A follower may get several lone entries at once, because the leader sent them to others
        // first.
        lone &= encoded.len() <= DELAYED_ENTRIES_MAX;
        let Some(&(last, _)) = encoded.last() else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let waiter = DurabilityWaiter::Raft(callback, last);
        if lone {
            self.idle_poll.record_lone();
            let bytes = encoded.iter().map(|(_, payload)| payload.len()).sum();
            let append = |log: &mut WalWriter| log.append(&encoded).map_err(invalid_input);
            self.group.write_lone(waiter, bytes, append)
        } else {
            self.idle_poll.record_batched();
            self.append_then(&encoded, waiter)
        }
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |last| last.index + 1);
        self.write_durably(|log| log.truncate(from).map(drop).map_err(invalid_input))
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.purge_nowait(position(log_id))
    }
}
