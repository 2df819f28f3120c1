//! Writes one state file durably, throttled so that it does not delay the log.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::edge::files;
use crate::faults::{Faults, Point};
use crate::values::ValueReadError;

/// Dirty pages never exceed this, because the log's fdatasync would have to wait for them.
const UNSYNCED_BYTES: usize = 512 << 10;
/// Sleep after each sync, as a multiple of the sync's duration.
const SLEEP_FACTOR: u32 = 3;
/// Maximum sleep between two syncs.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// Throttles checkpoint writes to a quarter of the disk's time, unless they are urgent.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckpointThrottle(Arc<AtomicBool>);

impl CheckpointThrottle {
    pub(crate) fn set_urgent(&self, hurry: bool) {
        self.0.store(hurry, Ordering::Relaxed);
    }

    pub(super) fn sleep_after(&self, worked: Duration) {
        if !self.0.load(Ordering::Relaxed) {
            std::thread::sleep((worked * SLEEP_FACTOR).min(SLEEP_MAX));
        }
    }
}

/// Writes the file. Returns its length once file and directory entry are durable. Blocks.
pub(super) fn write(
    path: &Path,
    blocks: impl Iterator<Item = Result<Vec<u8>, ValueReadError>>,
    faults: &Faults,
    throttle: &CheckpointThrottle,
) -> io::Result<u64> {
    let mut out = File::create(path)?;
    let mut bytes = 0;
    let mut unsynced = 0;
    let mut began = Instant::now();
    for block in blocks {
        let block = block?;
        faults.hit(Point::CheckpointWrite)?;
        out.write_all(&block)?;
        bytes += block.len() as u64;
        unsynced += block.len();
        if unsynced >= UNSYNCED_BYTES {
            out.sync_data()?;
            unsynced = 0;
            throttle.sleep_after(began.elapsed());
            began = Instant::now();
        }
    }
    faults.hit(Point::CheckpointSync)?;
    out.sync_all()?;
    files::sync_dir(files::parent(path))?;
    Ok(bytes)
}
