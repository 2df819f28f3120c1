//! Benchmarks one durable log write against a bare write to the same disk, which is the lower bound
//! for every latency that the benchmarks print.
//!
//! `STOA_ROUNDS=1000 STOA_DIR=<disk> cargo test -p stoa-store --release --lib log_latency -- --nocapture`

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

#[test]
fn batches_of_every_size_become_durable() -> io::Result<()> {
    let rounds = std::env::var("STOA_ROUNDS").map_or(1, |text| text.parse().unwrap());
    let dir = std::env::var_os("STOA_DIR").map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
    let (path, bare_path) = (dir.path().join("log"), dir.path().join("baseline"));
    wal::ensure(&path, SEGMENT_BYTES, None)?;
    let open = || {
        let wal = wal::open(&path, &Faults::default())?;
        LogStore::new(wal, Arc::new(|_| {}), Metrics::default())
    };
    let log = open()?;
    let mut bench = LogBench {
        baseline: BaselineFile::new(&bare_path)?,
        log: BenchLog { log, next: 0 },
    };
    eprintln!("bytes  writers  floor p50 µs  log p50 µs  ratio");
    for bytes in [256, 1024] {
        for writers in [1, 16, 128] {
            let [floor, log] = bench.measure(writers, bytes, rounds)?;
            let ratio = log / floor;
            eprintln!("{bytes:>5}  {writers:>7}  {floor:>12.0}  {log:>10.0}  {ratio:>5.2}");
        }
    }
    bench.log.log.close();
    futures::executor::block_on(bench.log.log.closed());
    let last = (1, bench.log.next - 1);
    drop(bench);
    assert_eq!(open()?.state().last, Some(last));
    Ok(())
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
    /// Returns the median µs of a bare write and of an append. `writers` entries share one sync.
    fn measure(&mut self, writers: usize, bytes: usize, rounds: usize) -> io::Result<[f64; 2]> {
        let (mut baseline, mut log) = (Vec::new(), Vec::new());
        let payload = Bytes::from(vec![0x5a; bytes]);
        let bare = vec![0x5a; bytes * writers];
        for _ in 0..WARM_UP_ROUNDS + rounds {
            baseline.push(timed(|| self.baseline.write(&bare))?);
            log.push(timed(|| self.log.write(&payload, writers))?);
            self.log.purge()?;
        }
        Ok([baseline, log].map(|mut times| median_us(times.split_off(WARM_UP_ROUNDS))))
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
