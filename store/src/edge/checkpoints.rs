//! Schedules checkpoints, and log compaction after them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use stoa_log_throttle::LogThrottle;
use tokio::time::Instant;
use tracing::Instrument;

use crate::edge::core::ReplicaCore;
use crate::edge::wal::pool::LogSpace;
use crate::values::value_budget;

/// Backoff after a failed checkpoint, e.g. for lack of space.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);
/// How often the task checks whether a checkpoint is due. Checking after every batch would wake it
/// as often as the state machine.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checkpoints while the log is almost out of space.
const LOW_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// How long deletions still cause compactions after the first of them have ended a shortage of space.
const CLEANUP_PERIOD: Duration = Duration::from_secs(300);

/// After this long without a write, a checkpoint is written to free memory: values over the budget,
/// and keys that only one generation lacks.
const IDLE_AFTER: Duration = Duration::from_secs(2);
const MISSING_KEYS_MAX: usize = 20_000;

/// Writes a checkpoint after enough entries or bytes, when the log is short of space, and when idle
/// if that frees memory.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    allocate_reserve(&core).await;
    let mut last = None;
    let mut full_at = None;
    let mut idle = IdleTimer::new(Instant::now());
    let mut throttle = LogThrottle::new();
    loop {
        while !is_compaction_due(&core, last, &mut full_at) && !is_due(&core, last, &mut idle) {
            tokio::time::sleep(POLL_INTERVAL).await;
            allocate_reserve_if_missing(&core).await;
        }
        last = Some(Instant::now());
        let written = checkpoint_with_metrics(&core).await;
        let now = Instant::now().into_std();
        match written {
            Ok(()) => {
                if let Some(lasted) = throttle.clear(now) {
                    tracing::info!(lasted_s = lasted.as_secs(), "checkpoints succeed again");
                }
                allocate_reserve(&core).await;
            }
            Err(error) => {
                if let Some(lasts) = throttle.observe((), now) {
                    let lasts_s = lasts.as_secs();
                    tracing::error!(%error, lasts_s, "checkpoint failed; the log keeps growing until one succeeds");
                }
                back_off(&core).await;
            }
        }
    }
}

/// Waits before retrying: for the backoff, or until there is space again.
async fn back_off(core: &ReplicaCore) {
    let was_missing = core.checkpointer.is_reserve_missing();
    let until = Instant::now() + RETRY_BACKOFF;
    while Instant::now() < until && core.checkpointer.is_reserve_missing() == was_missing {
        tokio::time::sleep(POLL_INTERVAL).await;
        allocate_reserve_if_missing(core).await;
    }
}

/// Tracks the time since the last write.
struct IdleTimer {
    entries: u64,
    since: Instant,
}

impl IdleTimer {
    fn new(now: Instant) -> Self {
        Self {
            entries: 0,
            since: now,
        }
    }

    /// Returns true if the store has been idle long enough. `entries` is the number of entries not
    /// yet checkpointed.
    fn has_elapsed(&mut self, entries: u64, now: Instant) -> bool {
        if std::mem::replace(&mut self.entries, entries) != entries {
            self.since = now;
        }
        now.duration_since(self.since) >= IDLE_AFTER
    }
}

/// A full disk takes too few writes to ever reach the next regular checkpoint. `full_at` is when it
/// was last seen full.
fn is_compaction_due(
    core: &ReplicaCore,
    last: Option<Instant>,
    full_at: &mut Option<Instant>,
) -> bool {
    if *core.space.borrow() != LogSpace::Ample {
        *full_at = Some(Instant::now());
    }
    full_at.is_some_and(|at| at.elapsed() < CLEANUP_PERIOD)
        && last.is_none_or(|last| last.elapsed() >= LOW_SPACE_INTERVAL)
        && core.checkpointer.request_compaction()
}

fn is_due(core: &ReplicaCore, last: Option<Instant>, idle: &mut IdleTimer) -> bool {
    let (entries, bytes) = core.checkpointer.pending();
    let allowed = value_budget(core.limits.resident_bytes, core.published.items());
    // An eighth above the budget, so that not every small write causes a checkpoint.
    let too_many = core.checkpointer.resident_bytes() > allowed + allowed / 8;
    let frees = too_many && entries > 0 || core.checkpointer.missing_keys() > MISSING_KEYS_MAX;
    idle.has_elapsed(entries, Instant::now()) && frees
        || entries >= core.limits.checkpoint_entries
        || bytes >= core.limits.checkpoint_bytes
        || is_urgent(*core.space.borrow(), last.map(|last| last.elapsed()))
            && (entries > 0 || core.checkpointer.has_lagging_generation())
}

/// Returns true if low log space makes a checkpoint due. `since_last` is the time since the last
/// one.
fn is_urgent(space: LogSpace, since_last: Option<Duration>) -> bool {
    match space {
        LogSpace::Ample | LogSpace::Tight => false,
        // Many small checkpoints would soon take more space than the disk has.
        LogSpace::Low => since_last.is_none_or(|since_last| since_last >= LOW_SPACE_INTERVAL),
        LogSpace::Exhausted => true,
    }
}

async fn checkpoint_with_metrics(core: &ReplicaCore) -> io::Result<()> {
    let started = Instant::now();
    let (entries, bytes) = core.checkpointer.pending();
    let span = tracing::debug_span!("checkpoint", entries, bytes);
    let written = checkpoint(core).instrument(span).await;
    core.metrics
        .checkpointed(written.is_ok(), bytes, started.elapsed());
    written
}

async fn checkpoint(core: &ReplicaCore) -> io::Result<()> {
    let Some(latest) = core.checkpointer.latest() else {
        return Ok(());
    };
    let written = core.checkpointer.checkpoint(latest).await?;
    core.checkpointer.announce(written);
    let raft = core.raft.trigger();
    raft.snapshot().await.map_err(io::Error::other)?;
    match core
        .checkpointer
        .purgeable_index()
        .and_then(|at| purge_index(core, at))
    {
        Some(upto) => raft.purge_log(upto).await.map_err(io::Error::other),
        None => Ok(()),
    }
}

/// Returns the last entry that can be purged, given checkpoints up to `at`.
fn purge_index(core: &ReplicaCore, at: u64) -> Option<u64> {
    // Short of space, it is better to send lagging followers the state than to keep the log for
    // them.
    if *core.space.borrow() != LogSpace::Ample {
        return Some(at);
    }
    let many = at.checked_sub(core.limits.keep_entries);
    let large = core.log.index_bytes_before(at, core.limits.keep_bytes);
    let spare = many.max(large).filter(|upto| *upto > 0)?;
    let too_far = core.log.index_bytes_before(at, core.limits.pinned_bytes);
    Some(limit_by_pins(
        spare,
        core.log_pins.last_unpinned(Instant::now()),
        too_far,
    ))
}

/// Returns the last entry to purge, at most `wanted`. Snapshots in transfer pin the entries after
/// `last_unpinned`, but none up to `too_far`.
fn limit_by_pins(wanted: u64, last_unpinned: Option<u64>, too_far: Option<u64>) -> u64 {
    last_unpinned.map_or(wanted, |last_unpinned| {
        wanted.min(last_unpinned.max(too_far.unwrap_or(0)))
    })
}

/// Allocates the reserve, if there is space.
async fn allocate_reserve(core: &ReplicaCore) {
    let checkpointer = Arc::clone(&core.checkpointer);
    if let Err(error) = tokio::task::spawn_blocking(move || checkpointer.allocate_reserve()).await {
        tracing::warn!(%error, "cannot reserve disk space");
    }
}

async fn allocate_reserve_if_missing(core: &ReplicaCore) {
    if core.checkpointer.is_reserve_missing() {
        allocate_reserve(core).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_log_space_makes_a_checkpoint_urgent() {
        let soon = LOW_SPACE_INTERVAL / 2;
        let table = [
            (LogSpace::Ample, None, false),
            (LogSpace::Tight, None, false),
            (LogSpace::Low, None, true),
            (LogSpace::Low, Some(soon), false),
            (LogSpace::Low, Some(LOW_SPACE_INTERVAL), true),
            (LogSpace::Exhausted, Some(soon), true),
        ];
        for (space, rested, expected) in table {
            assert_eq!(is_urgent(space, rested), expected, "{space:?} {rested:?}");
        }
    }

    #[tokio::test]
    async fn the_idle_timer_elapses_without_writes() {
        let start = Instant::now();
        let mut pause = IdleTimer::new(start);
        let table = [
            (0, 0, false),
            (5, 1, false),
            (5, 2, false),
            (5, 3, true),
            (6, 4, false),
            (6, 6, true),
        ];
        for (entries, second, long) in table {
            let now = start + Duration::from_secs(second);
            assert_eq!(pause.has_elapsed(entries, now), long, "{second}");
        }
    }

    #[test]
    fn pinned_entries_are_kept_up_to_a_limit() {
        let table = [
            (50, None, None, 50),
            (50, None, Some(20), 50),
            (50, Some(30), None, 30),
            (50, Some(30), Some(20), 30),
            (50, Some(30), Some(40), 40),
            (50, Some(70), Some(20), 50),
            // Snapshots pin more of the log than allowed.
            (50, Some(30), Some(60), 50),
        ];
        for (spare, free, too_far, expected) in table {
            assert_eq!(
                limit_by_pins(spare, free, too_far),
                expected,
                "{spare} {free:?} {too_far:?}"
            );
        }
    }
}
