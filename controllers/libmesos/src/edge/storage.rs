//! The client of a State or Log: a thread that runs operations in the order of their submission,
//! so that the application can stop waiting at any time.

mod operations;
mod session;

use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub(super) use operations::{StateVariable, StorageOutput};
pub(super) use session::{StorageSession, StorageTarget};

/// Number of queued operations at which the application has to wait.
const QUEUE_MAX: usize = 1024;

/// How long an operation without a timeout of its own is retried. This covers a restart of all
/// servers.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

/// Applications pass huge timeouts to mean none, which would overflow a deadline.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Why an operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum StorageFailure {
    /// A write may still be committed.
    #[error("timed out: {0}")]
    Timeout(String),
    #[error("{0}")]
    Failed(String),
}

/// The result of an operation.
pub(super) type StorageResult = Result<StorageOutput, StorageFailure>;

type StorageJob = Box<dyn FnOnce(&mut StorageSession) + Send>;

/// The queue of one thread. The thread exits once this is dropped and the queue is empty.
#[derive(Debug)]
pub(super) struct StorageWorker(SyncSender<StorageJob>);

/// The result of an operation, once it has one.
#[derive(Debug, Default)]
pub(super) struct StorageFuture {
    result: Mutex<Option<StorageResult>>,
    completed: Condvar,
}

impl StorageWorker {
    pub(super) fn start(target: StorageTarget) -> Result<Self, StorageFailure> {
        let (sender, jobs) = mpsc::sync_channel::<StorageJob>(QUEUE_MAX);
        let mut session = StorageSession::new(target);
        std::thread::Builder::new()
            .name("mesos-storage".to_owned())
            .spawn(move || jobs.into_iter().for_each(|job| job(&mut session)))
            .map_err(|error| StorageFailure::Failed(format!("cannot start a thread: {error}")))?;
        Ok(Self(sender))
    }

    /// Queues an operation. It starts no new attempt after `timeout`.
    pub(super) fn submit(
        &self,
        timeout: Duration,
        operation: impl FnOnce(&mut StorageSession) -> StorageResult + Send + 'static,
    ) -> Arc<StorageFuture> {
        let future = Arc::new(StorageFuture::default());
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        let promise = Arc::clone(&future);
        let job = move |session: &mut StorageSession| {
            session.deadline = deadline;
            promise.complete(operation(session));
        };
        if self.0.send(Box::new(job)).is_err() {
            let problem = "the storage thread of libmesos has stopped".to_owned();
            future.complete(Err(StorageFailure::Failed(problem)));
        }
        future
    }

    /// Runs an operation and waits for it, up to `timeout`.
    pub(super) fn run(
        &self,
        timeout: Duration,
        operation: impl FnOnce(&mut StorageSession) -> StorageResult + Send + 'static,
    ) -> StorageResult {
        let result = self.submit(timeout, operation).wait(timeout);
        let late = || StorageFailure::Timeout(format!("no result within {timeout:?}"));
        result.unwrap_or_else(|| Err(late()))
    }
}

impl StorageFuture {
    /// Returns the result, or `None` if there is none within `timeout`.
    pub(super) fn wait(&self, timeout: Duration) -> Option<StorageResult> {
        let result = self.result.lock().unwrap_or_else(PoisonError::into_inner);
        let is_pending = |result: &mut Option<StorageResult>| result.is_none();
        let woken = self
            .completed
            .wait_timeout_while(result, timeout, is_pending);
        woken.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    fn complete(&self, result: StorageResult) {
        *self.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
        self.completed.notify_all();
    }
}
