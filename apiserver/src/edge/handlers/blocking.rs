//! Runs a handler that computes for milliseconds, without stopping other requests and watches.

use std::sync::LazyLock;
use std::thread::available_parallelism;

use futures::future::{FutureExt, poll_fn};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;

/// One additional thread for each core. Without a limit, a flood of requests would take the CPUs
/// from the store's threads, and cause an election.
static THREADS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, usize::from)));

/// Polls `future` while another thread takes over this worker's other tasks. If no thread is left,
/// it is polled as any other future.
pub(super) async fn poll_blocking<F: Future + Unpin>(mut future: F) -> F::Output {
    let has_workers = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    poll_fn(|cx| match THREADS.try_acquire() {
        Ok(_permit) if has_workers => block_in_place(|| future.poll_unpin(cx)),
        Ok(_) | Err(_) => future.poll_unpin(cx),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_the_only_worker_computes() {
        let compute = async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(30))
        };
        let received = tokio::spawn(poll_blocking(compute.boxed())).await;
        assert_eq!(received.unwrap(), Ok(()));
    }
}
