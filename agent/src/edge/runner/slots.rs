//! Concurrency limits for blocking disk and process jobs. Each kind of job has its own, so that a
//! kill never waits for launches or slow jobs.

use std::io;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::task::LAUNCHES_MAX;

/// A class of blocking jobs. Jobs of one kind get their slots in FIFO order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockingJobKind {
    /// Stops processes.
    Kill,
    /// Prevents the start of a run that was killed before it launched. Thousands of queued runs may
    /// be killed at once.
    Forbid,
    /// Writes a checkpoint or starts a supervisor.
    Launch,
    /// Determines or records how a run finished.
    End,
    /// Deletes files, which can take arbitrarily long.
    Slow,
}

/// One semaphore per kind of job.
#[derive(Debug)]
pub(super) struct BlockingJobSlots {
    kill: Semaphore,
    forbid: Semaphore,
    launch: Semaphore,
    end: Semaphore,
    slow: Semaphore,
}

impl BlockingJobSlots {
    pub(super) const fn new() -> Self {
        Self {
            kill: Semaphore::const_new(BlockingJobKind::Kill.count()),
            forbid: Semaphore::const_new(BlockingJobKind::Forbid.count()),
            launch: Semaphore::const_new(BlockingJobKind::Launch.count()),
            end: Semaphore::const_new(BlockingJobKind::End.count()),
            slow: Semaphore::const_new(BlockingJobKind::Slow.count()),
        }
    }

    /// Runs a job on a blocking thread once a slot of its kind is free.
    pub(super) async fn run<T, F>(&self, kind: BlockingJobKind, job: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce() -> io::Result<T> + Send + 'static,
    {
        let slots = match kind {
            BlockingJobKind::Kill => &self.kill,
            BlockingJobKind::Forbid => &self.forbid,
            BlockingJobKind::Launch => &self.launch,
            BlockingJobKind::End => &self.end,
            BlockingJobKind::Slow => &self.slow,
        };
        let _slot = slots.acquire().await.map_err(io::Error::other)?;
        spawn_blocking(job).await.map_err(io::Error::other)?
    }
}

impl BlockingJobKind {
    /// Returns the concurrency limit of this kind. The total is far below the size of the runtime's
    /// blocking pool.
    pub(super) const fn count(self) -> usize {
        match self {
            // Enough for fsyncs to share a journal commit.
            Self::Kill | Self::Forbid | Self::End => 8,
            // Matches the task manager's launch limit, so that no admitted launch waits here.
            Self::Launch => LAUNCHES_MAX,
            // Slow jobs share one disk.
            Self::Slow => 2,
        }
    }
}
