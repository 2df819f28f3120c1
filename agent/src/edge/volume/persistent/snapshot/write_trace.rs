//! Finds the blocks that are written to a loop device, with the kernel's tracepoint `block_rq_complete`.
//!
//! Every write passes it, whether from `mmap`, `O_DIRECT` or the journal, and only once the image has
//! the data. A full trace buffer loses events, so their sum is compared with the device's own counter.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, major, minor, open};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::volume::extents::{ExtentSet, SECTOR_BYTES, written_extent};

const TRACEFS: &str = "/sys/kernel/tracing";

/// The kernel buffers about 25,000 events for each CPU, far more than a device completes in this time.
const READ_INTERVAL: Duration = Duration::from_millis(20);

/// Ends a read that a fast writer would keep going, so that others get the lock.
const EVENTS_PER_READ_MAX: usize = 100_000;

/// The positions of the written and the discarded sectors in a block device's `stat`.
const SECTOR_COLUMNS: [usize; 2] = [6, 13];

/// The trace buffer of one volume. It does not affect other users of tracefs.
pub(super) struct TraceInstance {
    /// Keeps `path` valid.
    _tracefs: OwnedFd,
    path: PathBuf,
}

pub(super) struct WriteTrace {
    /// The device's counters in sysfs.
    stat: PathBuf,
    writes: Mutex<TracedWrites>,
}

struct TracedWrites {
    pipe: BufReader<File>,
    /// The part of an event that has been read.
    line: String,
    extents: ExtentSet,
    /// What the device's counter must show, or `None` after a lost event.
    sectors: Option<u64>,
}

impl TraceInstance {
    /// Locates the instance of the volume with this directory.
    pub(super) fn of(volume: &Path) -> io::Result<Self> {
        let tracefs: OwnedFd = if Path::new(TRACEFS).join("instances").exists() {
            File::open(TRACEFS)?.into()
        } else {
            let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
            fsconfig_create(&context)?;
            let flags = FsMountFlags::FSMOUNT_CLOEXEC;
            fsmount(&context, flags, MountAttrFlags::empty())?
        };
        let dir = fs::metadata(volume)?;
        let name = format!("stoa-export-{}-{}", dir.dev(), dir.ino());
        Ok(Self {
            path: format!("/proc/self/fd/{}/instances/{name}", tracefs.as_raw_fd()).into(),
            _tracefs: tracefs,
        })
    }

    /// Creates the instance. It traces the device until [`Self::remove`].
    pub(super) fn start(&self, device: u64) -> io::Result<WriteTrace> {
        fs::create_dir_all(&self.path)?;
        // The context has the name of a process, which a task can choose.
        fs::write(self.path.join("options/context-info"), "0")?;
        let event = self.path.join("events/block/block_rq_complete");
        let kernel_device = (major(device) << 20) | minor(device);
        let filter = format!(r#"dev == {kernel_device} && nr_sector > 0 && !(rwbs ~ "R*")"#);
        fs::write(event.join("filter"), filter)?;
        fs::write(event.join("enable"), "1")?;
        let flags = OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe = open(self.path.join("trace_pipe"), flags, Mode::empty())?;
        Ok(WriteTrace {
            stat: format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)).into(),
            writes: Mutex::new(TracedWrites {
                pipe: BufReader::new(pipe.into()),
                line: String::new(),
                extents: ExtentSet::default(),
                sectors: None,
            }),
        })
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        fs::remove_dir(&self.path)
    }
}

impl WriteTrace {
    /// Runs `work` while another thread keeps the kernel's buffer from filling up.
    pub(super) fn while_reading<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        thread::scope(|scope| {
            let (_working, done) = mpsc::channel::<()>();
            thread::Builder::new().spawn_scoped(scope, move || {
                while done.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    drop(self.read());
                }
            })?;
            work()
        })
    }

    /// Forgets the writes so far. The file system must be frozen.
    pub(super) fn reset(&self) {
        let mut writes = self.read();
        writes.extents = ExtentSet::default();
        // The mount has written to the device, so zero means that its counters are switched off.
        writes.sectors = self.device_sectors().filter(|count| *count > 0);
    }

    /// Returns what was written since the last call.
    pub(super) fn take(&self) -> Vec<Range<u64>> {
        let extents = std::mem::take(&mut self.read().extents);
        extents.into_sorted()
    }

    /// Whether every write since [`Self::reset`] was traced. The file system must be frozen.
    pub(super) fn is_complete(&self) -> bool {
        let traced = self.read().sectors;
        traced.is_some() && traced == self.device_sectors()
    }

    fn device_sectors(&self) -> Option<u64> {
        let stat = fs::read_to_string(&self.stat).ok()?;
        let column = |at| stat.split_whitespace().nth(at)?.parse::<u64>().ok();
        SECTOR_COLUMNS.into_iter().map(column).sum()
    }

    fn read(&self) -> MutexGuard<'_, TracedWrites> {
        let mut writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        if writes.read_events().is_none() {
            writes.sectors = None;
        }
        writes
    }
}

impl TracedWrites {
    /// Returns `None` at anything but a write, such as the kernel's notice of lost events.
    fn read_events(&mut self) -> Option<()> {
        for _ in 0..EVENTS_PER_READ_MAX {
            match self.pipe.read_line(&mut self.line) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                read => read.ok()?,
            };
            let extent = written_extent(&std::mem::take(&mut self.line))?;
            let count = (extent.end - extent.start) / SECTOR_BYTES;
            self.sectors = self.sectors.map(|sum| sum + count);
            self.extents.insert(extent);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_trace_is_complete_only_if_it_adds_up_to_the_devices_counter() {
        for (events, written, is_complete) in [
            ("W () 8 + 16 [0]\n", 16, true),
            ("W () 8 + 16 [0]\n", 24, false),
            ("CPU:0 [LOST 1 EVENTS]\n", 0, false),
        ] {
            let stat = tempfile::NamedTempFile::new().unwrap();
            let count = |sectors| fs::write(&stat, format!("0 0 0 0 0 0 {sectors} 0 0 0 0 0 0 0"));
            let (mut kernel, pipe) = UnixStream::pair().unwrap();
            pipe.set_nonblocking(true).unwrap();
            let trace = WriteTrace {
                stat: stat.path().to_owned(),
                writes: Mutex::new(TracedWrites {
                    pipe: BufReader::new(OwnedFd::from(pipe).into()),
                    line: String::new(),
                    extents: ExtentSet::default(),
                    sectors: None,
                }),
            };
            count(100).unwrap();
            trace.reset();
            kernel.write_all(events.as_bytes()).unwrap();
            count(100 + written).unwrap();
            assert_eq!(trace.is_complete(), is_complete, "{events} {written}");
        }
    }
}
