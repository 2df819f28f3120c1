//! This replica's usage history: the thread that owns its files. `usage_collector.rs` feeds it.
//!
//! Every replica records by itself, so a change of leader does not concern the history (decision 045).

mod metered;

use std::path::Path;
use std::sync::Arc;

use stoa_objects::status::StatusError;
use stoa_usage_history::{UsageHistory, UsageInterval, UsageQuery, UsageWorker};
use tokio::sync::{Semaphore, mpsc, oneshot};

pub(crate) use metered::{ClusterMeter, namespace_uid};

/// Jobs that wait for the thread.
const JOBS_MAX: usize = 16;

/// How many of them may be queries. The rest is for intervals, so that queries cannot cause a gap.
const QUERIES_MAX: usize = 4;

type UsageJob = Box<dyn FnOnce(&mut UsageWorker) + Send>;

/// Sends work to the history's thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct UsageHistoryHandle {
    server: String,
    jobs: mpsc::Sender<UsageJob>,
    queries: Arc<Semaphore>,
}

impl UsageHistoryHandle {
    pub(crate) fn start(server: &str, directory: &Path, bytes_max: u64) -> std::io::Result<Self> {
        let options = stoa_usage_history::Options::new(directory.to_owned(), bytes_max);
        let (jobs, mut receiver) = mpsc::channel::<UsageJob>(JOBS_MAX);
        let thread = std::thread::Builder::new().name("usage-history".to_owned());
        thread.spawn(move || {
            let mut worker = UsageWorker::new(options);
            while let Some(job) = receiver.blocking_recv() {
                job(&mut worker);
            }
        })?;
        Ok(Self {
            server: server.to_owned(),
            jobs,
            queries: Arc::new(Semaphore::new(QUERIES_MAX)),
        })
    }

    /// An interval that cannot be queued or written is a gap, which the coverage shows.
    pub(crate) fn record(&self, interval: UsageInterval) {
        let job = move |worker: &mut UsageWorker| _ = worker.record(&interval);
        _ = self.jobs.try_send(Box::new(job));
    }

    /// # Errors
    /// 503 if the files cannot be read.
    pub(crate) async fn query(&self, query: UsageQuery) -> Result<UsageHistory, StatusError> {
        let permit = Arc::clone(&self.queries).acquire_owned().await;
        let (sender, receiver) = oneshot::channel();
        let job = move |worker: &mut UsageWorker| {
            _ = sender.send(worker.query(&query));
            drop(permit);
        };
        // If the thread is gone, the job is dropped, and so is the sender.
        _ = self.jobs.send(Box::new(job)).await;
        let server = self.server.clone();
        match receiver.await.map_err(StatusError::internal)? {
            Ok(history) => Ok(UsageHistory { server, ..history }),
            // Clients take 503 for a cluster without a leader.
            Err(error) => Err(StatusError::internal(format!(
                "server {server} cannot use its usage history: {error}; try another server"
            ))),
        }
    }
}
