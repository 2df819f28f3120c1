//! Idle polling: keeps CPUs from halting between the steps of lone (unbatched) writes and reads.
//!
//! Such a request is a chain of threads that wake each other, and the CPUs are idle in between.
//! They halt, and waking a halted vCPU takes about 50 µs, half a dozen times per write. While lone
//! requests arrive in quick succession, one `SCHED_IDLE` thread therefore spins on each CPU. It
//! keeps the CPU awake, and any runnable thread preempts it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

use thread_priority::ThreadPriority;
use thread_priority::unix::{
    NormalThreadSchedulePolicy, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id,
};
use tokio::time::Instant;

use crate::edge::metrics::Metrics;

/// If two lone requests are no further apart than this, a third is expected within the same time.
const CLOSE: Duration = Duration::from_millis(2);
/// With more CPUs than this, the next step would land on another halted one.
const CPUS_MAX: usize = 4;

/// A poller that was descheduled for more than AWAY nanoseconds yields, at most once per APART
/// nanoseconds. Otherwise two pollers would pass a CPU back and forth.
const AWAY: u64 = 2_000;
const APART: u64 = 20_000;

/// Clones share the threads, which end with the last clone. `Default` has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdlePoll(Option<Arc<Pollers>>);

#[derive(Debug)]
struct Pollers {
    shared: Arc<IdlePollState>,
    threads: Vec<Thread>,
}

#[derive(Debug)]
struct IdlePollState {
    began: Instant,
    rhythm: ArrivalTracker,
    /// Number of threads that sleep, or are about to.
    resting: AtomicUsize,
    ended: AtomicBool,
}

/// Tracks how closely lone requests follow each other. Times are nanoseconds on any clock.
#[derive(Debug, Default)]
struct ArrivalTracker {
    /// The time of the last lone request; 0 if several shared an entry or read since.
    last: AtomicU64,
    until: AtomicU64,
}

impl IdlePoll {
    /// Starts the threads where they can help.
    pub(crate) fn start(metrics: &Metrics) -> Self {
        Self::start_on(cpus_to_poll(), metrics)
    }

    fn start_on(cpus: usize, metrics: &Metrics) -> Self {
        let shared = Arc::new(IdlePollState {
            began: Instant::now(),
            rhythm: ArrivalTracker::default(),
            resting: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
        });
        let spawn = |_cpu| {
            let (turning, metrics) = (Arc::clone(&shared), metrics.clone());
            let spawned = thread::Builder::new()
                .name("stoa-idle-poll".into())
                .spawn(move || turning.run(&metrics));
            let refused = |error: &_| tracing::debug!(%error, "no thread for idle polling");
            spawned.inspect_err(refused).ok()
        };
        let handles = (0..cpus).filter_map(spawn);
        let threads: Vec<Thread> = handles.map(|handle| handle.thread().clone()).collect();
        Self((!threads.is_empty()).then(|| Arc::new(Pollers { shared, threads })))
    }

    /// Records a lone request.
    pub(crate) fn lone(&self) {
        let Some(Pollers { shared, threads }) = self.0.as_deref() else {
            return;
        };
        if shared.rhythm.lone(shared.now()) && shared.resting.load(Ordering::SeqCst) > 0 {
            threads.iter().for_each(Thread::unpark);
        }
    }

    /// Records a batched request, which means that the CPUs are busy anyway.
    pub(crate) fn batched(&self) {
        if let Some(pollers) = &self.0 {
            pollers.shared.rhythm.batched();
        }
    }
}

/// Returns the number of CPUs to poll on: all or none. A process with a CPU quota needs its time
/// for work.
fn cpus_to_poll() -> usize {
    let affinity = rustix::thread::sched_getaffinity(None);
    let cpus = affinity.map_or(0, |set| set.count() as usize);
    let granted = thread::available_parallelism().map_or(0, usize::from);
    match cpus <= CPUS_MAX && granted == cpus {
        true => cpus,
        false => 0,
    }
}

impl Drop for Pollers {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::SeqCst);
        self.threads.iter().for_each(Thread::unpark);
    }
}

impl IdlePollState {
    fn run(&self, metrics: &Metrics) {
        let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
        let set = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, idle);
        if let Err(error) = set {
            tracing::debug!(?error, "no idle scheduling class; lone writes are slower");
            return;
        }
        while !self.ended.load(Ordering::SeqCst) {
            metrics.idle_polled(self.spin());
            self.resting.fetch_add(1, Ordering::SeqCst);
            // Re-check after incrementing `resting`, so that a wake-up cannot be missed.
            while !self.rhythm.lasts(self.now()) && !self.ended.load(Ordering::SeqCst) {
                thread::park();
            }
            self.resting.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Spins while lone requests are expected, and returns for how long.
    ///
    /// `SCHED_IDLE` has a low weight, not strictly the lowest priority: the scheduler occasionally
    /// owes it a time slice, which would delay other threads. So it yields whenever it finds that
    /// it was descheduled, after which it is owed nothing for a long time.
    ///
    /// It avoids the PAUSE instruction, because a hypervisor treats a PAUSE loop as a contended
    /// spinlock and runs another vCPU instead.
    fn spin(&self) -> Duration {
        let began = self.now();
        let (mut seen, mut gave_way) = (0, 0);
        let mut now = began;
        while self.rhythm.lasts(now) && !self.ended.load(Ordering::Relaxed) {
            if now - seen > AWAY && now - gave_way > APART {
                thread::yield_now();
                gave_way = self.now();
            }
            seen = now;
            now = self.now();
        }
        Duration::from_nanos(now - began)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

impl ArrivalTracker {
    /// True if another lone request is expected soon.
    fn lone(&self, now: u64) -> bool {
        let close = CLOSE.as_nanos() as u64;
        let last = self.last.swap(now, Ordering::Relaxed);
        let expected = last > 0 && now.saturating_sub(last) <= close;
        if expected {
            self.until.store(now + close, Ordering::SeqCst);
        }
        expected
    }

    fn batched(&self) {
        // Usually there is nothing to clear, and a write would invalidate the cache line on other
        // CPUs.
        for known in [&self.last, &self.until] {
            if known.load(Ordering::Relaxed) > 0 {
                known.store(0, Ordering::Relaxed);
            }
        }
    }

    fn lasts(&self, now: u64) -> bool {
        now < self.until.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    enum Arrival {
        Lone,
        Crowd,
    }

    #[test]
    fn close_lone_requests_keep_the_cpu_awake() {
        use Arrival::{Crowd, Lone};
        // The arrivals, and how long the CPU then stays awake.
        let table = [
            (10 * MS, Lone, 0),
            (12 * MS, Lone, 14 * MS),
            (13 * MS, Lone, 15 * MS),
            // Too late to continue the old sequence, so it starts a new one.
            (16 * MS, Lone, 15 * MS),
            (17 * MS, Lone, 19 * MS),
            (18 * MS, Crowd, 0),
            // The last request was batched.
            (19 * MS, Lone, 0),
            (20 * MS, Lone, 22 * MS),
            // Another CPU's clock may be slightly behind.
            (20 * MS - 1, Lone, 22 * MS - 1),
        ];
        let rhythm = ArrivalTracker::default();
        for (now, came, until) in table {
            match came {
                Lone => assert_eq!(rhythm.lone(now), until > now, "at {now}"),
                Crowd => rhythm.batched(),
            }
            assert_eq!(rhythm.until.load(Ordering::SeqCst), until, "at {now}");
            assert_eq!(rhythm.lasts(now), until > now, "at {now}");
        }
    }

    #[test]
    fn the_threads_turn_rest_and_end() {
        let metrics = Metrics::default();
        // Use as many threads as a small host gets, regardless of this one.
        let poll = IdlePoll::start_on(2, &metrics);
        let pollers = poll.0.clone().expect("threads can be started");
        let Pollers { shared, threads } = &*pollers;
        let bound = Instant::now() + Duration::from_secs(20);
        let rest = || shared.resting.load(Ordering::SeqCst) == threads.len();
        // Other tests may occupy the CPUs for a while.
        while metrics.idle_poll_seconds() < CLOSE.as_secs_f64() / 4.0 {
            assert!(Instant::now() < bound, "they never turned");
            poll.lone();
            poll.lone();
            while shared.rhythm.lasts(shared.now()) || !rest() {
                assert!(Instant::now() < bound, "they never rested");
                thread::yield_now();
            }
        }
        let shared = Arc::downgrade(shared);
        drop((pollers, poll));
        while shared.strong_count() > 0 {
            assert!(Instant::now() < bound, "they never ended");
            thread::yield_now();
        }
    }
}
