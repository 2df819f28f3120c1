//! Copies the output of a run's processes from pipes to log files. The copying happens whenever the
//! supervisor waits for an event.
//!
//! Pipes are read in the order in which they became readable, which epoll reports and poll does
//! not. That is the order of the writes, unless a process writes to the same pipe again before the
//! supervisor has read it.

use std::io::{self, PipeReader, PipeWriter};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::thread;
use std::time::Duration;

use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use stoa_client::channel::{STDERR, STDOUT};
use stoa_client::pipe::CHUNK_BYTES;

use super::LogWriter;
use super::attached::AttachedClient;
use crate::LogRotation;
use crate::edge::files::segments::{LogPosition, LogSegments};
use crate::edge::kernel::clock;

/// Maximum number of reads after a process has exited. This is enough to drain the
/// largest pipe. Any further data must come from a process outside the run that was given the
/// pipe's write end.
const DRAIN_READS_MAX: usize = 64;

/// Delay before polling again after ENOMEM.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A pipe is rearmed after each read. It thereby leaves epoll's ready list, and its next write puts
/// it at the end of that list.
const PIPE_EVENTS: EventFlags = EventFlags::IN.union(EventFlags::ONESHOT);

/// Maximum number of pipes that are read before other events are handled.
const READY_PIPES_MAX: usize = 16;

/// The output streams of a run: stdout and stderr of each process.
#[derive(Debug, Default)]
pub struct LogPump {
    /// Each process's stdout, followed by its stderr.
    pipes: Vec<LogPipe>,
    /// Watches all pipes. Each is registered with its index.
    epoll: Option<OwnedFd>,
    /// The client that also gets the output of one process, with the index of that process.
    client: Option<(usize, AttachedClient)>,
}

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
    pub fn open(&mut self, outputs: [LogSegments; 2], limits: LogRotation) -> io::Result<()> {
        let epoll = match &self.epoll {
            Some(epoll) => epoll,
            None => &*self.epoll.insert(epoll::create(CreateFlags::CLOEXEC)?),
        };
        let [stdout, stderr] = outputs.map(|segments| {
            let output = LogWriter::open(segments, limits)?;
            let (pipe, writer) = io::pipe()?;
            io::Result::Ok(LogPipe {
                pipe,
                writer,
                output,
            })
        });
        for source in [stdout?, stderr?] {
            let index = EventData::new_u64(self.pipes.len() as u64);
            epoll::add(epoll, &source.pipe, index, PIPE_EVENTS)?;
            self.pipes.push(source);
        }
        Ok(())
    }

    /// Connects a process's standard streams to a client.
    pub(crate) fn attach(&mut self, index: usize, client: AttachedClient) {
        self.client = Some((index, client));
    }

    pub(crate) fn client(&self) -> Option<&AttachedClient> {
        self.client.as_ref().map(|(_, client)| client)
    }

    /// Returns a process's stdin, if the client provides it.
    pub(crate) fn client_stdin(&self, index: usize) -> io::Result<Option<OwnedFd>> {
        let own = self.client.as_ref().filter(|(own, _)| *own == index);
        own.map_or(Ok(None), |(_, client)| client.stdin())
    }

    /// Returns the write ends of a process's stdout and stderr pipes. `index` is the process's
    /// position in the order of [`Self::open`] calls.
    pub fn write_ends(&self, index: usize) -> io::Result<[OwnedFd; 2]> {
        let end = |number: usize| {
            let source = self.pipes.get(number);
            let source =
                source.ok_or_else(|| io::Error::other("the process has no output pipes"))?;
            source.writer.as_fd().try_clone_to_owned()
        };
        Ok([end(2 * index)?, end(2 * index + 1)?])
    }

    /// Appends output that did not come through a pipe to a process's stdout log.
    pub(crate) fn append_stdout(&mut self, index: usize, bytes: &[u8]) {
        if let Some(source) = self.pipes.get_mut(2 * index) {
            source.output.append(bytes, clock::now_us());
        }
    }

    /// Blocks until one of the descriptors in `others` is readable, `timeout` elapses, or a process
    /// produces output. Any output is written to the process's log.
    pub fn wait(&mut self, others: &[BorrowedFd<'_>], timeout: Option<Duration>) {
        match self.poll_once(others, timeout) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(_no_memory) => thread::sleep(RETRY_DELAY),
        }
        if let Some((_, client)) = &mut self.client {
            client.exchange(clock::now_ms());
        }
    }

    /// Copies all pending output, and returns the ends of a process's stdout and stderr logs. Call
    /// it while the process is not running.
    pub fn flush(&mut self, index: usize) -> [LogPosition; 2] {
        self.drain();
        [2 * index, 2 * index + 1].map(|number| {
            self.pipes.get_mut(number).map_or((0, 0), |source| {
                source.output.end_time_entry();
                source.output.position()
            })
        })
    }

    /// Drains the pipes into the log files. Call it after all processes of the run have exited.
    /// Returns how many bytes are missing from the logs.
    pub fn finish(mut self) -> u64 {
        self.drain();
        if let Some((_, client)) = self.client.take() {
            client.finish();
        }
        for source in &mut self.pipes {
            source.output.mark_dropped();
        }
        let outputs = self.pipes.iter().map(|source| &source.output);
        outputs.map(|output| output.dropped_bytes).sum()
    }

    fn drain(&mut self) {
        for _ in 0..DRAIN_READS_MAX {
            match self.copy_ready() {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(_no_memory) => thread::sleep(RETRY_DELAY),
            }
        }
    }

    /// Polls all file descriptors once. Returns the number of output pipes that were readable.
    fn poll_once(
        &mut self,
        others: &[BorrowedFd<'_>],
        timeout: Option<Duration>,
    ) -> rustix::io::Result<usize> {
        let client = self.client();
        let client_timeout = client.and_then(|client| client.timeout(clock::now_ms()));
        let timeout = timeout.into_iter().chain(client_timeout).min();
        let timeout = timeout.map(|time| Timespec {
            tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: time.subsec_nanos().into(),
        });
        // While the pipes are not read, they fill up and block the command.
        let is_held = client.is_some_and(AttachedClient::is_behind);
        let all = self.epoll.iter().filter(|_| !is_held).map(AsFd::as_fd);
        let mut all: Vec<PollFd<'_>> = all
            .chain(others.iter().copied())
            .map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN))
            .chain(client.into_iter().flat_map(AttachedClient::watched))
            .collect();
        poll(&mut all, timeout.as_ref())?;
        drop(all);
        if is_held { Ok(0) } else { self.copy_ready() }
    }

    /// Copies one chunk from each readable pipe. Returns the number of those pipes.
    fn copy_ready(&mut self) -> rustix::io::Result<usize> {
        let Some(epoll) = &self.epoll else {
            return Ok(0);
        };
        let mut events = [const { MaybeUninit::<epoll::Event>::uninit() }; READY_PIPES_MAX];
        let (ready, _rest) = epoll::wait(epoll, &mut events, Some(&Timespec::default()))?;
        for event in &*ready {
            let data = event.data;
            let number = usize::try_from(data.u64()).unwrap_or_default();
            let client = self.client.as_mut().filter(|(own, _)| *own == number / 2);
            self.pipes[number].copy_chunk(|bytes| {
                if let Some((_, client)) = client {
                    client.push_output([STDOUT, STDERR][number % 2], bytes);
                }
            });
            // The process's other stream.
            self.pipes[number ^ 1].output.end_time_entry();
            epoll::modify(epoll, &self.pipes[number].pipe, data, PIPE_EVENTS)?;
        }
        Ok(ready.len())
    }
}

impl LogPipe {
    /// Copies one chunk from the pipe to the log and to `also`. Blocks if the pipe is empty.
    fn copy_chunk(&mut self, also: impl FnOnce(&[u8])) {
        let mut buffer = [const { MaybeUninit::<u8>::uninit() }; CHUNK_BYTES];
        // If a signal interrupts the read, the next poll retries it.
        if let Ok((bytes, _rest)) = rustix::io::read(&self.pipe, buffer.as_mut_slice()) {
            self.output.append(bytes, clock::now_us());
            also(bytes);
        }
    }
}
