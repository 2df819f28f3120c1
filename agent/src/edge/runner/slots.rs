//! Concurrency limits for blocking disk and process jobs. Each kind of job has its own limit, so
//! that a kill never waits for launches or deletions.

use std::io;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::task::LAUNCHES_MAX;

/// A launch that hangs for longer, as in the lookup of its user, gives its slot to the next.
const LAUNCH_SLOT_TIMEOUT: Duration = Duration::from_secs(5);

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
    Exit,
    /// Deletes files, which can take arbitrarily long.
    Delete,
}

/// One semaphore per kind of job.
#[derive(Debug)]
pub(super) struct BlockingJobSlots {
    kill: Semaphore,
    forbid: Semaphore,
    launch: Semaphore,
    exit: Semaphore,
    delete: Semaphore,
}

impl BlockingJobSlots {
    pub(super) const fn new() -> Self {
        Self {
            kill: Semaphore::const_new(BlockingJobKind::Kill.max_concurrent()),
            forbid: Semaphore::const_new(BlockingJobKind::Forbid.max_concurrent()),
            launch: Semaphore::const_new(BlockingJobKind::Launch.max_concurrent()),
            exit: Semaphore::const_new(BlockingJobKind::Exit.max_concurrent()),
            delete: Semaphore::const_new(BlockingJobKind::Delete.max_concurrent()),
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
            BlockingJobKind::Exit => &self.exit,
            BlockingJobKind::Delete => &self.delete,
        };
        let slot = slots.acquire().await.map_err(io::Error::other)?;
        let mut job = spawn_blocking(job);
        if kind == BlockingJobKind::Launch {
            if let Ok(done) = timeout(LAUNCH_SLOT_TIMEOUT, &mut job).await {
                return done.map_err(io::Error::other)?;
            }
            drop(slot);
        }
        job.await.map_err(io::Error::other)?
    }
}

impl BlockingJobKind {
    /// Returns the concurrency limit for this kind of job. The sum of all limits is far below the
    /// size of Tokio's blocking thread pool.
    pub(super) const fn max_concurrent(self) -> usize {
        match self {
            // Enough concurrent jobs that their fsyncs can share a journal commit.
            Self::Kill | Self::Forbid | Self::Exit => 8,
            // Matches the task manager's launch limit.
            Self::Launch => LAUNCHES_MAX,
            // All deletions use the same disk, so more concurrency would not help.
            Self::Delete => 2,
        }
    }
}
