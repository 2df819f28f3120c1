//! A few threads for long polls. Tokio's own blocking pool would spread them over dozens of threads, and
//! the allocator keeps megabytes for each thread.

use std::panic::resume_unwind;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

/// The blocking pool of a runtime that runs no task. Idle threads end.
#[derive(Debug)]
pub(super) struct LongPollThreads(Option<Runtime>);

impl LongPollThreads {
    pub(super) fn new(threads: usize) -> Self {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(threads)
            .thread_name("stoa-request")
            .thread_stack_size(stoa_manifests::decode::STACK_BYTES_MIN)
            .build();
        Self(Some(
            runtime.expect("a runtime without I/O needs no resources"),
        ))
    }

    /// Computes on one of the threads, in the context of the caller's runtime. A panic reaches the caller.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let caller = Handle::current();
        let (sender, result) = oneshot::channel();
        if let Some(runtime) = &self.0 {
            runtime.spawn_blocking(move || {
                // If the caller is gone, the result is dropped in that context too.
                let _context = caller.enter();
                _ = sender.send(compute());
            });
        }
        result
            .await
            .unwrap_or_else(|panicked| resume_unwind(Box::new(panicked)))
    }
}

impl Drop for LongPollThreads {
    fn drop(&mut self) {
        // Async code drops this, and must not block.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
