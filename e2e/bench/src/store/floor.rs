//! The lower bound on durable write latency: a raw pwrite and fdatasync of the same size.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::fdatasync;
use rustix::io::pwrite;
use stoa_harness::TestResult;
use stoa_harness::measurement::{milliseconds, percentile};

/// Latency of one raw durable write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskLatency {
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
}

/// Appends `rounds` batches of `bytes` to a zero-filled file, so that fdatasync writes no metadata.
/// This is the best case for a preallocated log.
pub(crate) fn measure(dir: &Path, bytes: usize, rounds: usize) -> TestResult<DiskLatency> {
    let path = dir.join("floor");
    std::fs::write(&path, vec![0; bytes * rounds])?;
    let file = File::options().write(true).open(&path)?;
    file.sync_all()?;
    let batch = vec![0xa5; bytes];
    let mut samples = Vec::with_capacity(rounds);
    for round in 0..rounds {
        samples.push(time_write(&file, &batch, (round * bytes) as u64)?);
    }
    std::fs::remove_file(&path)?;
    Ok(DiskLatency {
        p50_ms: milliseconds(percentile(&samples, 50)),
        p99_ms: milliseconds(percentile(&samples, 99)),
    })
}

fn time_write(file: &File, batch: &[u8], offset: u64) -> TestResult<Duration> {
    let start = Instant::now();
    let mut written = 0;
    while written < batch.len() {
        written += pwrite(file, &batch[written..], offset + written as u64)?;
    }
    fdatasync(file)?;
    Ok(start.elapsed())
}
