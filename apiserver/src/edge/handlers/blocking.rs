//! Runs a handler that computes for milliseconds, without stopping other requests and watches.

use std::sync::{Arc, LazyLock};
use std::task::ready;
use std::thread::available_parallelism;

use futures::future::{FutureExt, poll_fn};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;
use tokio_util::sync::PollSemaphore;

/// The additional threads of the cluster's own components, and those of all other users. Each may
/// use half of the cores. More would take the CPUs from the store and from small requests.
static THREADS: LazyLock<[Arc<Semaphore>; 2]> = LazyLock::new(|| {
    let cores = available_parallelism().map_or(1, usize::from);
    [(); 2].map(|()| Semaphore::new(cores.div_ceil(2)).into())
});

/// Polls `future` while another thread takes over this worker's other tasks. Each poll waits for one
/// of the additional threads, so that no worker is ever occupied and small requests go first.
pub(super) async fn poll_blocking<F: Future + Unpin>(mut future: F, is_cluster: bool) -> F::Output {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return future.await;
    }
    let mut threads = PollSemaphore::new(Arc::clone(&THREADS[usize::from(is_cluster)]));
    poll_fn(|cx| {
        let _permit = ready!(threads.poll_acquire(cx));
        block_in_place(|| future.poll_unpin(cx))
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
        let received = tokio::spawn(poll_blocking(compute.boxed(), true)).await;
        assert_eq!(received.unwrap(), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_flood_from_users_delays_neither_the_workers_nor_the_cluster() {
        let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
        let (mut flood, mut releases) = (tokio::task::JoinSet::new(), Vec::new());
        for _ in 0..=available_parallelism().unwrap().get() {
            let ((release, released), started) = (mpsc::channel(), started.clone());
            let compute = async move {
                started.send(()).unwrap();
                released.recv_timeout(Duration::from_secs(30))
            };
            flood.spawn(poll_blocking(compute.boxed(), false));
            releases.push(release);
        }
        starts.recv().await;
        tokio::spawn(poll_blocking(async {}.boxed(), true))
            .await
            .unwrap();
        releases
            .iter()
            .for_each(|release| release.send(()).unwrap());
        assert!(flood.join_all().await.iter().all(Result::is_ok));
    }
}
