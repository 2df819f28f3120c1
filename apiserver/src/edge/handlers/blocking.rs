//! Runs a handler that computes for milliseconds, without stopping other requests and watches.

use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::thread::available_parallelism;
use std::time::Duration;

use futures::future::{FutureExt, poll_fn};
use objects::user::{AGENTS, User};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

use crate::edge::flow_control::RequestLimiter;
use crate::fair::FairQueueLimits;

/// The additional threads of users, and those of the cluster's own components. Each may use half of
/// the cores. More would take the CPUs from the store and from small requests.
static THREADS: LazyLock<[Arc<RequestLimiter>; 2]> = LazyLock::new(|| {
    let permits = available_parallelism().map_or(1, usize::from).div_ceil(2);
    // The limits and the timeout of the requests themselves bound these queues.
    let limits = FairQueueLimits {
        permits,
        flow_permits: permits,
        waiting: usize::MAX,
        flow_waiting: usize::MAX,
    };
    [(); 2].map(|()| RequestLimiter::new(limits, None, Duration::MAX))
});

/// Polls `future` while another thread takes over this worker's other tasks. Each poll waits for one
/// of the additional threads, so that no worker is ever occupied and small requests go first. Users
/// take turns.
pub(super) async fn poll_blocking<F: Future + Unpin>(mut future: F, user: &User) -> F::Output {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return future.await;
    }
    let threads = &THREADS[usize::from(user.is_system() || user.is_in(AGENTS))];
    loop {
        let permit = threads.acquire(&user.name).await;
        let poll = poll_fn(|cx| Poll::Ready(block_in_place(|| future.poll_unpin(cx))));
        if let Poll::Ready(output) = poll.await {
            return output;
        }
        drop(permit);
        // The future has registered this task's waker.
        futures::pending!();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};

    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_flood_delays_neither_the_worker_nor_the_cluster_and_users_take_turns() {
        // Each message ends one computation of the flood, and dropping the sender ends all.
        let (release, released) = mpsc::channel::<()>();
        let released = Arc::new(Mutex::new(released));
        for _ in 0..available_parallelism().unwrap().get() + 8 {
            let released = Arc::clone(&released);
            let work = async move { released.lock().unwrap().recv() }.boxed();
            tokio::spawn(async { poll_blocking(work, &User::new("flood", "users")).await });
        }
        let has_queue = async {
            while THREADS[0].load().1 < 8 {
                yield_now().await;
            }
        };
        timeout(TIMEOUT, has_queue).await.unwrap();
        let run = |user| tokio::spawn(async move { poll_blocking(async {}.boxed(), &user).await });
        let other_user = run(User::new("ann", "users"));
        timeout(TIMEOUT, run(User::controllers()))
            .await
            .unwrap()
            .unwrap();
        (0..2).for_each(|_| release.send(()).unwrap());
        timeout(TIMEOUT, other_user).await.unwrap().unwrap();
    }
}
