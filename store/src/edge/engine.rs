//! The store's dedicated Tokio runtime, so that no caller can delay a heartbeat.
//!
//! A caller that blocks or computes for long delays other tasks on the process's main runtime. Raft
//! must not be among them, because a leader with late heartbeats is replaced.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Raft is one task, and a second thread encrypts and decodes. With only two CPUs, which also serve
/// the API and other replicas, a second thread costs more than it gains: 50 µs of CPU time per
/// write instead of 42, and higher latency for a single writer.
fn threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores > 2 { 2 } else { 1 }
}

/// The blocking jobs are opening the log and writing one checkpoint at a time.
const BLOCKING_THREADS_MAX: usize = 4;

/// A runtime. Dropping it ends its tasks at their next await, and does not wait for them.
#[derive(Debug)]
pub(crate) struct StoreRuntime(Option<Runtime>);

impl StoreRuntime {
    pub(crate) fn start(on_park: fn()) -> io::Result<Self> {
        Builder::new_multi_thread()
            .worker_threads(threads())
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("stoa-store")
            .on_thread_park(on_park)
            .enable_all()
            .build()
            .map(|runtime| Self(Some(runtime)))
    }

    /// Runs the future on this runtime. It is cancelled when the runtime is dropped.
    pub(crate) async fn run<F>(&self, work: F) -> io::Result<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let handle = self.handle().ok_or_else(|| io::Error::other("stopped"))?;
        handle.spawn(work).await.map_err(io::Error::other)
    }

    fn handle(&self) -> Option<&Handle> {
        self.0.as_ref().map(Runtime::handle)
    }
}

impl Drop for StoreRuntime {
    fn drop(&mut self) {
        // Async code may drop the runtime, and must not block.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
