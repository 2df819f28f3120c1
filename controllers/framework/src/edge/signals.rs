//! Delays the exit on SIGTERM and SIGINT until the drivers have released their Leases.
//!
//! The process still ends as a failure, and `run` does not return, so no program takes a signal for the end of its work.

use std::sync::LazyLock;

use futures::future::BoxFuture;
use tokio::sync::watch;

/// Whether a signal has arrived. Each running driver has a receiver.
static IS_SIGNALLED: LazyLock<watch::Sender<bool>> = LazyLock::new(|| {
    // A thread of its own still ends the process if a scheduler blocks, or the program's runtime has stopped.
    #[cfg(target_os = "linux")]
    std::thread::spawn(linux::exit_on_signal);
    watch::Sender::new(false)
});

/// Calls `run` with a future that completes at a signal. After one, it never returns.
pub(super) async fn delay_exit<F: Future>(
    run: impl FnOnce(BoxFuture<'static, ()>) -> F,
) -> F::Output {
    let running = IS_SIGNALLED.subscribe();
    let mut signalled = running.clone();
    let output = run(Box::pin(
        async move { _ = signalled.wait_for(|it| *it).await },
    ))
    .await;
    drop(running);
    if *IS_SIGNALLED.borrow() {
        std::future::pending::<()>().await;
    }
    output
}

#[cfg(target_os = "linux")]
mod linux {
    use std::time::Duration;

    use futures::StreamExt;
    use futures::stream::FuturesUnordered;
    use tokio::signal::unix::{SignalKind, signal};

    use super::IS_SIGNALLED;

    /// Enough for the driver's last write and its release to time out.
    const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

    pub(super) fn exit_on_signal() -> Option<()> {
        let taken = handled_signals()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .ok()?;
        runtime.block_on(async {
            let kinds = [SignalKind::terminate(), SignalKind::interrupt()].into_iter();
            let free = kinds.filter(|it| taken & (1 << (it.as_raw_value() - 1)) == 0);
            let arrivals = free.map(async |kind| signal(kind).ok()?.recv().await.map(|()| kind));
            let kind = FuturesUnordered::from_iter(arrivals).next().await??;
            IS_SIGNALLED.send_replace(true);
            let _may_fail = tokio::time::timeout(EXIT_TIMEOUT, IS_SIGNALLED.closed()).await;
            std::process::exit(128 + kind.as_raw_value())
        })
    }

    /// Returns the mask of the signals that the program catches or ignores.
    fn handled_signals() -> Option<u64> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let mask = |field| {
            let text = status.lines().find_map(|line| line.strip_prefix(field))?;
            u64::from_str_radix(text.trim(), 16).ok()
        };
        Some(mask("SigCgt:")? | mask("SigIgn:")?)
    }
}
