//! Shares a job's CPUs and GPUs among its steps. Scripts start hundreds of steps in the background, and
//! rely on `srun` to wait. Each CPU and GPU is a file, which a step locks while it lives.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use crate::slurm::srun::{Share, StepPlan, Variables};

/// How often the first waiting step looks for free slots. No call waits for any of several locks.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// What a step holds.
#[derive(Debug)]
pub(super) struct StepSlots {
    /// Its number in the job.
    pub(super) step: u32,
    /// Its GPUs, as positions among the job's.
    pub(super) gpus: Vec<u32>,
    _locks: Vec<File>,
}

impl StepSlots {
    /// Waits until the step's CPUs and GPUs are free.
    pub(super) fn acquire(plan: &StepPlan, env: &Variables) -> io::Result<Self> {
        // The image of a Pod has no sandbox, but a /tmp of its own.
        let dir = Path::new(env.get("STOA_SANDBOX").map_or("/tmp", String::as_str)).join(".steps");
        fs::create_dir_all(&dir)?;
        let mut locks = Vec::new();
        let mut gpus = Vec::from_iter(0..plan.gpus.wanted);
        if !plan.overlaps {
            // One step collects slots at a time, so that two cannot each hold a part of what both need.
            let queue = open(&dir.join("queue"))?;
            queue.lock()?;
            collect(&dir, "cpu", plan.cpus, &mut locks)?;
            gpus = collect(&dir, "gpu", plan.gpus, &mut locks)?;
        }
        Ok(Self {
            step: next_step(&dir)?,
            gpus,
            _locks: locks,
        })
    }
}

/// Locks the wanted number of slots, and returns their positions.
fn collect(dir: &Path, kind: &str, share: Share, locks: &mut Vec<File>) -> io::Result<Vec<u32>> {
    let mut held = Vec::new();
    loop {
        for position in 0..share.total {
            if held.len() == share.wanted as usize {
                break;
            }
            let file = open(&dir.join(format!("{kind}-{position}")))?;
            match file.try_lock() {
                Ok(()) => {
                    held.push(position);
                    locks.push(file);
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        if held.len() == share.wanted as usize {
            return Ok(held);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn next_step(dir: &Path) -> io::Result<u32> {
    let mut counter = open(&dir.join("count"))?;
    counter.lock()?;
    let mut text = String::new();
    counter.read_to_string(&mut text)?;
    let step: u32 = text.parse().unwrap_or(0);
    counter.rewind()?;
    write!(counter, "{}", step.saturating_add(1))?;
    Ok(step)
}

fn open(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
}
