//! Copies the output of a run's processes from pipes to log files. The copying happens whenever the
//! supervisor waits for an event.

use std::io::{self, PipeReader, PipeWriter};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::LogWriter;
use crate::edge::files::segments::LogSegments;
use crate::edge::kernel::clock;
use crate::task::LogRotation;

/// Read buffer size: the default pipe capacity.
const CHUNK_BYTES: usize = 64 * 1024;

/// Maximum number of reads after the run's last process has exited. This is enough to drain the
/// largest pipe. Any further data must come from a process outside the run that was given the
/// pipe's write end.
const DRAIN_READS_MAX: usize = 64;

/// Delay before polling again after ENOMEM.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The output streams of a run: stdout and stderr of each process.
#[derive(Debug, Default)]
pub(crate) struct LogPump(Vec<LogPipe>);

/// The pipe of one output stream and its log writer.
#[derive(Debug)]
struct LogPipe {
    pipe: PipeReader,
    /// The write end of the pipe. It stays open across restarts of the process, so that the pipe
    /// never reaches EOF.
    writer: PipeWriter,
    output: LogWriter,
}

impl LogPump {
    /// Opens stdout and stderr for the next process.
    ///
    /// # Errors
    /// A log file cannot be opened or a pipe cannot be created.
    pub(crate) fn open(
        &mut self,
        outputs: [LogSegments; 2],
        limits: LogRotation,
    ) -> io::Result<()> {
        for segments in outputs {
            let output = LogWriter::open(segments, limits)?;
            let (pipe, writer) = io::pipe()?;
            self.0.push(LogPipe {
                pipe,
                writer,
                output,
            });
        }
        Ok(())
    }

    /// Returns the write ends of a process's stdout and stderr pipes. `index` is the process's
    /// position in the order of [`Self::open`] calls.
    pub(crate) fn write_ends(&self, index: usize) -> io::Result<[OwnedFd; 2]> {
        let end = |number: usize| {
            let source = self.0.get(number);
            let source =
                source.ok_or_else(|| io::Error::other("the process has no output pipes"))?;
            source.writer.as_fd().try_clone_to_owned()
        };
        Ok([end(2 * index)?, end(2 * index + 1)?])
    }

    /// Blocks until one of the descriptors in `others` is readable, `timeout` elapses, or a process
    /// produces output. Any output is written to the process's log.
    pub(crate) fn wait(&mut self, others: &[BorrowedFd<'_>], timeout: Option<Duration>) {
        match self.poll_once(others, timeout) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(_no_memory) => thread::sleep(RETRY_DELAY),
        }
    }

    /// Drains the pipes into the log files. Call it after all processes of the run have exited.
    pub(crate) fn finish(mut self) {
        for _ in 0..DRAIN_READS_MAX {
            match self.poll_once(&[], Some(Duration::ZERO)) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(_no_memory) => thread::sleep(RETRY_DELAY),
            }
        }
        for source in &mut self.0 {
            source.output.report_dropped(now_s());
        }
    }

    /// Polls all file descriptors once. Returns the number of output pipes that were readable.
    fn poll_once(
        &mut self,
        others: &[BorrowedFd<'_>],
        timeout: Option<Duration>,
    ) -> rustix::io::Result<usize> {
        let timeout = timeout.map(|time| Timespec {
            tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: time.subsec_nanos().into(),
        });
        let pipes = self.0.iter().map(|source| source.pipe.as_fd());
        let all = pipes.chain(others.iter().copied());
        let mut all: Vec<PollFd<'_>> = all
            .map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN))
            .collect();
        poll(&mut all, timeout.as_ref())?;
        let ready: Vec<bool> = all.iter().map(|one| !one.revents().is_empty()).collect();
        drop(all);
        let mut count = 0;
        for (source, _) in self.0.iter_mut().zip(ready).filter(|both| both.1) {
            source.copy_chunk();
            count += 1;
        }
        Ok(count)
    }
}

impl LogPipe {
    /// Copies one chunk from the pipe to the log. Blocks if the pipe is empty.
    fn copy_chunk(&mut self) {
        let mut buffer = [const { MaybeUninit::<u8>::uninit() }; CHUNK_BYTES];
        // If a signal interrupts the read, the next poll retries it.
        if let Ok((bytes, _rest)) = rustix::io::read(&self.pipe, buffer.as_mut_slice()) {
            self.output.append(bytes, now_s());
        }
    }
}

fn now_s() -> u32 {
    u32::try_from(clock::now_us() / 1_000_000).unwrap_or(0)
}
