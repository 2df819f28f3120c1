//! Benchmarks one durable log write against a bare write to the same disk, which is the lower bound
//! for every latency that the benchmarks print.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::edge::log::LogStore;
use crate::edge::metrics::Metrics;
use crate::edge::wal::{self, waiter::DurabilityWaiter};
use crate::faults::Faults;

const SEGMENT_BYTES: u64 = 16 << 20;
/// Length of the baseline file. Writes wrap around in it.
const BASELINE_BYTES: u64 = 16 << 20;
/// The first writes find cold caches and do not count.
const WARM_UP_ROUNDS: usize = 20;
/// Entries that stay in the log. The others are purged, so that segments are recycled.
const KEPT_ENTRIES: u64 = 1000;

/// One measurement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogBenchResult {
    /// Entries that share one sync, as with this number of concurrent writers.
    pub writers: usize,
    /// Bytes of each entry.
    pub bytes: usize,
    /// Median of one pwrite and one fdatasync of as many bytes, on a file that was filled with
    /// zeros.
    pub baseline_p50_us: f64,
    /// Median of one append to the log, until its callback.
    pub log_p50_us: f64,
}

/// Measures the baseline and the log alternately in this directory, and leaves it empty. Blocks.
/// Each row takes `rounds` pairs of writes.
///
/// # Errors
/// The directory cannot be written.
pub fn compare_log_with_baseline(
    dir: &Path,
    sizes: &[(usize, usize)],
    rounds: usize,
) -> io::Result<Vec<LogBenchResult>> {
    let (path, bare_path) = (dir.join("bench-log"), dir.join("bench-floor"));
    wal::ensure(&path, SEGMENT_BYTES, None)?;
    let log = LogStore::new(
        wal::open(&path, &Faults::default())?,
        Arc::new(|_| {}),
        Metrics::default(),
    )?;
    let mut bench = LogBench {
        baseline: BaselineFile::new(&bare_path)?,
        log: BenchLog { log, next: 0 },
    };
    let rows = sizes
        .iter()
        .map(|(writers, bytes)| bench.measure(*writers, *bytes, rounds));
    let rows = rows.collect();
    bench.log.log.close();
    futures::executor::block_on(bench.log.log.closed());
    std::fs::remove_dir_all(path)?;
    std::fs::remove_file(bare_path)?;
    rows
}

struct LogBench {
    baseline: BaselineFile,
    log: BenchLog,
}

struct BaselineFile {
    file: File,
    offset: u64,
}

struct BenchLog {
    log: LogStore,
    next: u64,
}

impl LogBench {
    fn measure(
        &mut self,
        writers: usize,
        bytes: usize,
        rounds: usize,
    ) -> io::Result<LogBenchResult> {
        let (mut baseline, mut log) = (Vec::new(), Vec::new());
        let payload = Bytes::from(vec![0x5a; bytes]);
        let bare = vec![0x5a; bytes * writers];
        for _ in 0..WARM_UP_ROUNDS + rounds {
            baseline.push(timed(|| self.baseline.write(&bare))?);
            log.push(timed(|| self.log.write(&payload, writers))?);
            self.log.purge()?;
        }
        Ok(LogBenchResult {
            writers,
            bytes,
            baseline_p50_us: median_us(baseline.split_off(WARM_UP_ROUNDS)),
            log_p50_us: median_us(log.split_off(WARM_UP_ROUNDS)),
        })
    }
}

impl BaselineFile {
    fn new(path: &Path) -> io::Result<Self> {
        let file = File::create(path)?;
        for offset in (0..BASELINE_BYTES).step_by(1 << 20) {
            file.write_all_at(&vec![0; 1 << 20], offset)?;
        }
        file.sync_all()?;
        Ok(Self { file, offset: 0 })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.offset + bytes.len() as u64 > BASELINE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        self.file.sync_data()
    }
}

impl BenchLog {
    fn write(&mut self, payload: &Bytes, count: usize) -> io::Result<()> {
        let indexes = self.next..self.next + count as u64;
        let entries: Vec<_> = indexes.map(|index| ((1, index), payload.clone())).collect();
        self.next += count as u64;
        let (done, wait) = oneshot::channel();
        self.log
            .append_then(&entries, DurabilityWaiter::Caller(done))?;
        wait.blocking_recv().map_err(io::Error::other)?
    }

    /// Purges now and then, outside the measured time, as checkpoints do.
    fn purge(&self) -> io::Result<()> {
        let purged = self.log.state().purged.map_or(0, |(_, index)| index);
        if self.next - purged > 10 * KEPT_ENTRIES {
            self.log.purge_nowait((1, self.next - KEPT_ENTRIES))?;
        }
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
    let start = std::time::Instant::now();
    work()?;
    Ok(start.elapsed())
}

fn median_us(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    median.as_secs_f64() * 1e6
}
