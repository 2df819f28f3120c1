//! Returns the free pages of the heap to the kernel, and gives a busy server with a large heap
//! transparent huge pages (docs/decisions/013-allocator.md).

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use stoa_malloc::HeapMode;

/// Delay before the first release. By then the process has registered and started its watches.
const FIRST_RELEASE_DELAY: Duration = Duration::from_secs(3);

const RELEASE_INTERVAL: Duration = Duration::from_secs(60);

/// A blocking thread releases its free pages only by ending. With tokio's default of 10 s, periodic
/// work would keep several alive for ever.
pub(crate) const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(2);

/// The number of releases so far.
static RELEASES: AtomicU64 = AtomicU64::new(0);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// A server is busy if it takes this much CPU time per interval: half of a core. Below that, it has
/// CPU time to spare, and under a long load huge pages double its memory.
const BUSY_CPU_TIME: Duration = Duration::from_millis(250);

/// Each thread fills huge pages only in part, which would double a smaller heap.
const LARGE_HEAP_KIB: u64 = 64 << 10;

/// Bursts that are less than ten seconds apart reuse the same pages.
const IDLE_SAMPLES_MAX: u32 = 20;

/// Chooses the heap's mode from samples of the load.
#[derive(Debug, Default)]
struct HeapPolicy {
    /// In the fast mode, the number of samples since the server was last busy.
    idle_samples: Option<u32>,
}

impl HeapPolicy {
    /// Takes the CPU time of one interval. Returns the new mode if it changes.
    fn sample(&mut self, cpu_time: Duration, heap_kib: impl FnOnce() -> u64) -> Option<HeapMode> {
        let is_busy = cpu_time >= BUSY_CPU_TIME;
        let (idle_samples, mode) = match self.idle_samples {
            None if is_busy && heap_kib() >= LARGE_HEAP_KIB => (Some(0), Some(HeapMode::Fast)),
            None => (None, None),
            Some(_) if is_busy => (Some(0), None),
            Some(count) if count < IDLE_SAMPLES_MAX => (Some(count + 1), None),
            Some(_) => (None, Some(HeapMode::Compact)),
        };
        self.idle_samples = idle_samples;
        mode
    }
}

/// Adapts the heap's mode to the load. Never returns.
pub(crate) async fn follow_load() {
    let mut policy = HeapPolicy::default();
    loop {
        let before = cpu_time();
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let used = cpu_time().saturating_sub(before);
        if let Some(mode) = policy.sample(used, || anonymous_kib().unwrap_or(0)) {
            tracing::debug!(?mode, "changing the heap's mode");
            mode.apply();
            if mode == HeapMode::Compact {
                release();
            }
        }
    }
}

/// Releases free pages at intervals. Never returns.
pub(crate) async fn release_periodically() {
    tokio::time::sleep(FIRST_RELEASE_DELAY).await;
    loop {
        release();
        tokio::time::sleep(RELEASE_INTERVAL).await;
    }
}

/// Releases the free pages of this thread's heap, once for each `release`. Only the thread itself
/// can do that, so each worker calls this before it sleeps.
pub(crate) fn release_if_due() {
    thread_local!(static SEEN: Cell<u64> = const { Cell::new(0) });
    let releases = RELEASES.load(Ordering::Relaxed);
    if SEEN.replace(releases) != releases {
        stoa_usage_history::release_free_pages();
    }
}

/// Makes all workers release the free pages of their heaps.
fn release() {
    RELEASES.fetch_add(1, Ordering::Relaxed);
    release_if_due();
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

fn anonymous_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_heap_under_load_is_fast() {
        let mut policy = HeapPolicy::default();
        assert_eq!(policy.sample(BUSY_CPU_TIME, || LARGE_HEAP_KIB - 1), None);
        let mut sample = |cpu_time| policy.sample(cpu_time, || LARGE_HEAP_KIB);
        assert_eq!(sample(Duration::ZERO), None);
        assert_eq!(sample(BUSY_CPU_TIME), Some(HeapMode::Fast));
        for _burst in 0..2 {
            assert_eq!(sample(BUSY_CPU_TIME), None);
            assert!((0..IDLE_SAMPLES_MAX).all(|_| sample(Duration::ZERO).is_none()));
        }
        assert_eq!(sample(Duration::ZERO), Some(HeapMode::Compact));
        assert_eq!(sample(Duration::ZERO), None);
    }

    #[test]
    fn the_kernel_reports_the_load() {
        assert!(anonymous_kib() > Some(0));
        assert!(cpu_time() > Duration::ZERO);
    }
}
